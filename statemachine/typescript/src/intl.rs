//! Exposes ICU4X's algorithms to the `Intl` implementation. `runtime/globals/intl/icu.js` documents these functions.
//!
//! The JavaScript runtime validates options according to ECMA-402, and assembles the results. For "1.234,50 €", it
//! rounds the amount with [`numbers`], and gets the separators, the symbol and their order from [`texts`].

mod collation;
mod numbers;
mod texts;
mod zones;

use std::fmt;

use icu_calendar::{Date, cal::Persian, types::RataDie, week::WeekInformation};
use icu_casemap::CaseMapper;
use icu_list::{
    ListFormatter,
    options::{ListFormatterOptions, ListLength},
};
use icu_locale::{Locale, LocaleCanonicalizer, LocaleDirectionality, LocaleExpander};
use writeable::{Part, PartsWrite, Writeable as _};

use crate::{
    binding::{Arguments, add_functions},
    js::{Result, Thrown, Value},
};

/// Rata Die day number of 1970-01-01, where 0001-01-01 is day 1.
const EPOCH_DAY: i64 = 719_163;

pub(crate) fn install(native: &Value) {
    let icu = Value::object();
    collation::install(&icu);
    add_functions(
        &icu,
        &[
            (c"canonicalize", canonicalize),
            (c"withLikelySubtags", with_likely_subtags),
            (c"isRightToLeft", is_right_to_left),
            (c"week", week),
            (c"changeCase", change_case),
            (c"listLiterals", list_literals),
            (c"persianDate", persian_date),
            (c"round", numbers::round),
            (c"plural", numbers::plural),
            (c"pluralCategories", numbers::plural_categories),
            (c"pluralOfRange", numbers::plural_of_range),
            (c"hasTexts", texts::has_texts),
            (c"text", texts::text),
            (c"findZone", zones::find),
            (c"zones", zones::list),
            (c"zoneKeys", zones::keys),
        ],
    );
    native.set("icu", icu);
}

/// Reads the first argument as a locale.
fn locale(arguments: &Arguments<'_>) -> Result<Locale> {
    arguments.text(0)?.parse().map_err(|_| Thrown::type_error("the locale is invalid"))
}

fn canonicalize(arguments: &Arguments<'_>) -> Result<Value> {
    let Ok(mut locale) = arguments.text(0)?.parse() else { return Ok(Value::NULL) };
    LocaleCanonicalizer::new_extended().canonicalize(&mut locale);
    Ok(locale.to_string().as_str().into())
}

fn with_likely_subtags(arguments: &Arguments<'_>) -> Result<Value> {
    let (mut locale, expander) = (locale(arguments)?, LocaleExpander::new_extended());
    match arguments.get(1).is_true() {
        true => expander.maximize(&mut locale.id),
        false => expander.minimize(&mut locale.id),
    };
    Ok(locale.to_string().as_str().into())
}

fn is_right_to_left(arguments: &Arguments<'_>) -> Result<Value> {
    Ok(LocaleDirectionality::new_extended().is_right_to_left(&locale(arguments)?.id).into())
}

fn week(arguments: &Arguments<'_>) -> Result<Value> {
    let week = WeekInformation::try_new((&locale(arguments)?).into()).expect("each locale has a week");
    let days = [week.first_weekday].into_iter().chain(week.weekend());
    Ok(Value::array(days.map(|day| f64::from(day as i8).into()).collect()))
}

fn change_case(arguments: &Arguments<'_>) -> Result<Value> {
    let (language, text) = (locale(arguments)?.id, arguments.text(1)?);
    let changed = match arguments.get(2).is_true() {
        true => CaseMapper::new().uppercase_to_string(&text, &language),
        false => CaseMapper::new().lowercase_to_string(&text, &language),
    };
    Ok((&*changed).into())
}

fn list_literals(arguments: &Arguments<'_>) -> Result<Value> {
    let create = match &*arguments.text(1)? {
        "conjunction" => ListFormatter::try_new_and,
        "disjunction" => ListFormatter::try_new_or,
        _ => ListFormatter::try_new_unit,
    };
    let options = ListFormatterOptions::default().with_length(match &*arguments.text(2)? {
        "long" => ListLength::Wide,
        "short" => ListLength::Short,
        _ => ListLength::Narrow,
    });
    let formatter = create((&locale(arguments)?).into(), options).expect("each locale has lists");
    let items = arguments.get(3).elements()?;
    let texts = items.iter().map(Value::to_text).collect::<Result<Vec<_>>>()?;
    let mut literals = Literals(vec![String::new()]);
    formatter.format(texts.iter().map(|text| &**text)).write_to_parts(&mut literals).expect("a string takes any text");
    Ok(Value::array(literals.0.iter().map(|text| text.as_str().into()).collect()))
}

/// Collects the texts before, between and after the elements of a list.
struct Literals(Vec<String>);

impl fmt::Write for Literals {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.last_mut().ok_or(fmt::Error)?.write_str(text)
    }
}

impl PartsWrite for Literals {
    type SubPartsWrite = Self;

    fn with_part(&mut self, part: Part, mut write: impl FnMut(&mut Self) -> fmt::Result) -> fmt::Result {
        if part != icu_list::parts::ELEMENT {
            return write(self);
        }
        self.0.push(String::new());
        Ok(())
    }
}

fn persian_date(arguments: &Arguments<'_>) -> Result<Value> {
    let date = Date::from_rata_die(RataDie::new(EPOCH_DAY + arguments.number(0)? as i64), Persian);
    let numbers = [date.era_year().year, date.month().ordinal.into(), date.day_of_month().0.into()];
    Ok(Value::array(numbers.map(|number| f64::from(number).into()).into()))
}
