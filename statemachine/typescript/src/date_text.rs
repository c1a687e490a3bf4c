//! Parses date strings with the same results as V8, the JavaScript engine of Node.js.
//!
//! ECMAScript defines only the ISO format. Other formats, such as `27 Dec 2026 8:00 pm EST`, have no grammar: each
//! number is assigned to the date, the time or the UTC offset, depending on adjacent tokens and on which fields are
//! still unset. A string without an offset is in UTC, the local time zone of every service.

use std::ops::RangeInclusive;

use Token::{End, Mark, Number, Word};

const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];

/// Maximum distance of a `Date` from the Unix epoch, in either direction.
const DISTANCE_MS_MAX: i64 = 8_640_000_000_000_000;

/// Returns the milliseconds since 1970, or None for an invalid date.
pub(crate) fn parse(text: &str) -> Option<i64> {
    let text = text.split('\0').next()?.to_ascii_lowercase();
    let mut parser = Parser { rest: &text, ..Parser::default() };
    parser.advance();
    let is_iso = parser.read_iso_day() && matches!(parser.next, End | Word("t"));
    if is_iso && parser.skip(Word("t")) {
        parser.read_iso_time()?;
    }
    parser.read_free_form()?;
    let ms = parser.days_since_1970(is_iso)? * 86_400_000 + parser.time_ms()? - parser.offset_ms()?;
    (ms.abs() <= DISTANCE_MS_MAX).then_some(ms)
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Token<'a> {
    Number(&'a str),
    Word(&'a str),
    /// Any other character. All white space is `' '`, and a whole comment in parentheses is `'('`.
    Mark(char),
    #[default]
    End,
}

#[derive(Default)]
struct Parser<'a> {
    next: Token<'a>,
    /// The text after `next`.
    rest: &'a str,
    /// Year, month and day, in the order of the text.
    day: Vec<i64>,
    named_month: Option<i64>,
    /// Hour, minute, second and millisecond, as far as they were read.
    time: Vec<i64>,
    is_pm: Option<bool>,
    offset: Option<Offset>,
}

#[derive(Clone, Copy)]
struct Offset {
    sign: i64,
    hours: i64,
    /// `None` after `+01:`, until the minutes have been parsed.
    minutes: Option<i64>,
}

impl<'a> Parser<'a> {
    /// Consumes the longest prefix of an ISO date such as `2026-12-27`. Returns false if a component is malformed.
    fn read_iso_day(&mut self) -> bool {
        let year = match self.take_sign() {
            Some(sign) => self.take_digits(6, 0..=999_999).filter(|year| sign > 0 || *year > 0).map(|year| sign * year),
            None => self.take_digits(4, 0..=9999),
        };
        let Some(year) = year else { return false };
        self.day.push(year);
        for max in [12, 31] {
            if self.skip(Mark('-')) {
                let Some(number) = self.take_digits(2, 1..=max) else { return false };
                self.day.push(number);
            }
        }
        true
    }

    /// Parses the ISO time and UTC offset after the `T`, up to the end of the input.
    fn read_iso_time(&mut self) -> Option<()> {
        self.time = vec![self.take_digits(2, 0..=24)?, self.take_sixtieths()?, 0, 0];
        if self.next == Mark(':') {
            self.time[2] = self.take_sixtieths()?;
            if self.skip(Mark('.')) {
                let fraction = self.take_number().filter(|digits| self.time[0] < 24 || value_of(digits) == 0)?;
                self.time[3] = fraction_ms(fraction);
            }
        }
        if let Some(sign) = self.take_sign() {
            let (hours, minutes) = match self.take_digits(4, 0..=2359) {
                Some(both) => (both / 100, both % 100),
                None => (self.take_digits(2, 0..=23)?, self.take_sixtieths()?),
            };
            require(minutes < 60)?;
            self.offset = Some(Offset { sign, hours, minutes: Some(minutes) });
        } else {
            self.skip(Word("z"));
        }
        require(self.next == End)
    }

    fn read_free_form(&mut self) -> Option<()> {
        loop {
            // Before the first number, anything is allowed, such as a weekday.
            let has_begun = !self.day.is_empty() || !self.time.is_empty();
            let is_utc = matches!(self.offset, Some(Offset { hours: 0, minutes: Some(0), .. }));
            match self.advance() {
                End => return Some(()),
                Number(digits) => self.place_number(value_of(digits))?,
                Word(word) => self.place_word(word, has_begun)?,
                Mark('+') if is_utc || !self.time.is_empty() => self.read_offset(1)?,
                Mark('-') if is_utc || !self.time.is_empty() => self.read_offset(-1)?,
                Mark(mark) => require(!has_begun || !"+-)".contains(mark))?,
            }
        }
    }

    fn place_number(&mut self, number: i64) -> Option<()> {
        if self.skip(Mark(':')) {
            self.time.push(number);
            if self.skip(Mark(':')) {
                self.time.push(0);
                return require(self.time.len() == 2);
            }
            self.skip(Mark('.'));
            return require(self.time.len() <= 4);
        }
        let ends_time = matches!((self.time.len(), number), (1 | 2, ..60) | (3, ..1000));
        match (self.skip(Mark('.')), &mut self.offset) {
            (true, _) if ends_time => {
                let fraction = fraction_ms(self.take_number()?);
                self.time.extend([number, fraction]);
                self.time.resize(4, 0);
            }
            (_, Some(Offset { minutes: minutes @ None, .. })) if number < 60 => *minutes = Some(number),
            _ if ends_time => {
                self.time.push(number);
                self.time.resize(4, 0);
                require(matches!(self.next, End | Word("z") | Mark(' ' | '+' | '-')))?;
            }
            _ => {
                self.day.push(number);
                self.skip(Mark('-'));
            }
        }
        require(self.day.len() <= 3)
    }

    fn place_word(&mut self, word: &str, has_begun: bool) -> Option<()> {
        if let Some(index) = MONTHS.iter().position(|month| word.starts_with(month)) {
            self.named_month = Some(index as i64 + 1);
            self.skip(Mark('-'));
        } else if !has_begun {
            require(!matches!(self.next, Number(_)))?;
        } else if matches!(word, "am" | "pm") && !self.time.is_empty() {
            self.is_pm = Some(word == "pm");
        } else {
            let hours = match word {
                "z" | "ut" | "utc" | "gmt" => 0,
                "edt" => 4,
                "est" | "cdt" => 5,
                "cst" | "mdt" => 6,
                "mst" | "pdt" => 7,
                "pst" => 8,
                _ => return None,
            };
            self.offset = Some(Offset { sign: -1, hours, minutes: Some(0) });
        }
        Some(())
    }

    fn read_offset(&mut self, sign: i64) -> Option<()> {
        let digits = self.take_number().unwrap_or_default();
        let number = value_of(digits);
        let (hours, minutes) = match digits.len() {
            _ if self.next == Mark(':') => (number, None),
            1 | 2 => (number, Some(0)),
            3 | 4 => (number / 100, Some(number % 100)),
            _ => return None,
        };
        self.offset = Some(Offset { sign, hours, minutes });
        Some(())
    }

    /// Converts the parsed date to days since the epoch. Every month accepts 31 days: 30 February overflows into March.
    fn days_since_1970(&self, is_iso: bool) -> Option<i64> {
        let [first, second, third] = [0, 1, 2].map(|at| self.day.get(at).copied().unwrap_or(1));
        let is_year_first = is_iso || !(1..=31).contains(self.day.first()?);
        let (year, month, day) = match (self.named_month, is_year_first) {
            (None, true) => (first, second, third),
            (None, false) => (third, first, second),
            (Some(month), true) => (first, month, second),
            (Some(month), false) => (second, month, first),
        };
        require((1..=12).contains(&month) && (1..=31).contains(&day) && year < 1_000_000)?;
        let year = if !is_iso && (0..100).contains(&year) { 1950 + (year + 50) % 100 } else { year };
        // Let years start in March, so that the leap day comes last.
        let (year, month) = if month < 3 { (year - 1, month + 9) } else { (year, month - 3) };
        let leap_days = year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400);
        Some(year * 365 + leap_days + (month * 153 + 2) / 5 + day - 719_469)
    }

    fn time_ms(&self) -> Option<i64> {
        let [mut hour, minute, second, ms] = [0, 1, 2, 3].map(|at| self.time.get(at).copied().unwrap_or(0));
        if let Some(is_pm) = self.is_pm {
            require(hour <= 12)?;
            hour = hour % 12 + 12 * i64::from(is_pm);
        }
        let total = ((hour * 60 + minute) * 60 + second) * 1000 + ms;
        (minute < 60 && second < 60 && ms < 1000 && total <= 86_400_000).then_some(total)
    }

    fn offset_ms(&self) -> Option<i64> {
        let Some(Offset { sign, hours, minutes }) = self.offset else { return Some(0) };
        // V8 computes the offset's seconds in 32 bits, so wrap the same way.
        let seconds = (hours * 3600 + minutes.unwrap_or(0) * 60) as i32;
        (seconds >= 0).then_some(sign * i64::from(seconds) * 1000)
    }

    fn take_sign(&mut self) -> Option<i64> {
        if self.skip(Mark('-')) { Some(-1) } else { self.skip(Mark('+')).then_some(1) }
    }

    /// Consumes minutes or seconds with their colon: `:00` to `:59`.
    fn take_sixtieths(&mut self) -> Option<i64> {
        require(self.skip(Mark(':')))?;
        self.take_digits(2, 0..=59)
    }

    fn take_digits(&mut self, count: usize, range: RangeInclusive<i64>) -> Option<i64> {
        let Number(digits) = self.next else { return None };
        let number = value_of(digits);
        require(digits.len() == count && range.contains(&number))?;
        self.advance();
        Some(number)
    }

    fn take_number(&mut self) -> Option<&'a str> {
        let Number(digits) = self.next else { return None };
        self.advance();
        Some(digits)
    }

    fn skip(&mut self, token: Token<'_>) -> bool {
        let is_next = self.next == token;
        if is_next {
            self.advance();
        }
        is_next
    }

    /// Takes the next token.
    fn advance(&mut self) -> Token<'a> {
        let (token, length) = first_token(self.rest);
        self.rest = &self.rest[length..];
        std::mem::replace(&mut self.next, token)
    }
}

/// Returns the first token of `text`, and its length in bytes.
fn first_token(text: &str) -> (Token<'_>, usize) {
    // The line and paragraph separators of Unicode count as letters.
    let is_space = |c: char| c == '\u{feff}' || c.is_whitespace() && !matches!(c, '\u{85}' | '\u{2028}' | '\u{2029}');
    match text.chars().next() {
        None => (End, 0),
        Some('0'..='9') => {
            let length = text.bytes().take_while(u8::is_ascii_digit).count();
            (Number(&text[..length]), length)
        }
        Some(space) if is_space(space) => (Mark(' '), space.len_utf8()),
        Some('A'..) => {
            let length = text.find(|c| c < 'A' || is_space(c)).unwrap_or(text.len());
            (Word(&text[..length]), length)
        }
        Some('(') => {
            let mut depth = 0;
            let last = text.bytes().position(|byte| {
                depth += i32::from(byte == b'(') - i32::from(byte == b')');
                depth == 0
            });
            (Mark('('), last.map_or(text.len(), |at| at + 1))
        }
        Some(mark) => (Mark(mark), 1),
    }
}

/// Parses a decimal number. Like V8, uses only the first nine significant digits.
fn value_of(digits: &str) -> i64 {
    digits.bytes().skip_while(|digit| *digit == b'0').take(9).fold(0, |sum, digit| sum * 10 + i64::from(digit - b'0'))
}

fn fraction_ms(digits: &str) -> i64 {
    value_of(digits) * 1000 / 10_i64.pow(digits.len().min(9) as u32)
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}
