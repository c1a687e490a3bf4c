//! Splits JavaScript into tokens, exactly enough to find imports and declarations. The engine parses it later, and reports
//! syntax errors.

/// Words after which a `/` begins a regular expression, and not a division.
const BEFORE_EXPRESSION: [&str; 14] = [
    "return",
    "typeof",
    "instanceof",
    "in",
    "of",
    "new",
    "delete",
    "void",
    "throw",
    "case",
    "do",
    "else",
    "yield",
    "await",
];
/// Words whose parentheses are followed by a statement.
const BEFORE_CONDITION: [&str; 3] = ["if", "while", "for"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Kind<'a> {
    /// A name, a keyword or a number.
    Word,
    /// A string. The token's text lacks the quotes.
    Quoted,
    /// A template, with the raw texts between its expressions. The tokens of the expressions follow it.
    Template(Vec<&'a str>),
    RegularExpression,
    /// One character of an operator, or a bracket.
    Mark,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Token<'a> {
    pub(super) kind: Kind<'a>,
    pub(super) text: &'a str,
    /// Line of the token's first character, from 1.
    pub(super) line: usize,
    /// Number of the brackets and templates around the token.
    pub(super) depth: usize,
}

impl Token<'_> {
    /// Whether the token is this word or mark.
    pub(super) fn is(&self, text: &str) -> bool {
        matches!(self.kind, Kind::Word | Kind::Mark) && self.text == text
    }
}

/// A bracket or template that isn't closed yet.
enum Open {
    Bracket,
    /// The parentheses after `if`, `while` or `for`.
    Condition,
    /// The `${` of the template with this index among the tokens.
    Template(usize),
}

struct Lexer<'a> {
    rest: &'a str,
    line: usize,
    open: Vec<Open>,
    tokens: Vec<Token<'a>>,
    /// Whether the last token has ended a value, so that a `/` divides.
    is_after_value: bool,
}

/// Returns the tokens of a script, without its comments.
pub(super) fn tokens(script: &str) -> Vec<Token<'_>> {
    let mut lexer = Lexer { rest: script, line: 1, open: Vec::new(), tokens: Vec::new(), is_after_value: false };
    while let Some(first) = lexer.rest.chars().next() {
        lexer.read(first);
    }
    lexer.tokens
}

fn is_in_word(character: char) -> bool {
    character.is_ascii_alphanumeric()
        || matches!(character, '_' | '$' | '#' | '\\')
        || !(character.is_ascii() || character.is_whitespace())
}

impl<'a> Lexer<'a> {
    fn read(&mut self, first: char) {
        let rest = self.rest;
        match first {
            _ if first.is_whitespace() => drop(self.take(first.len_utf8())),
            '/' if rest.starts_with("//") => drop(self.take(rest.find('\n').unwrap_or(rest.len()))),
            '/' if rest.starts_with("/*") => drop(self.take(rest[2..].find("*/").map_or(rest.len(), |at| at + 4))),
            '/' if !self.is_after_value => self.read_literal(Kind::RegularExpression, b'/'),
            '"' | '\'' => self.read_literal(Kind::Quoted, first as u8),
            '`' => {
                self.push(Kind::Template(Vec::new()), 1);
                self.read_template_text(self.tokens.len() - 1);
            }
            _ if is_in_word(first) => {
                let is_property = self.tokens.last().is_some_and(|last| last.is("."));
                let word = self.push(Kind::Word, rest.find(|next| !is_in_word(next)).unwrap_or(rest.len()));
                self.is_after_value = is_property || !BEFORE_EXPRESSION.contains(&word);
            }
            '(' | '[' | '{' => {
                let is_condition = first == '('
                    && matches!(&self.tokens[..], [.., last] if BEFORE_CONDITION.iter().any(|word| last.is(word)))
                    && !matches!(&self.tokens[..], [.., dot, _] if dot.is("."));
                self.push(Kind::Mark, 1);
                self.open.push(if is_condition { Open::Condition } else { Open::Bracket });
                self.is_after_value = false;
            }
            ')' | ']' | '}' => match self.open.pop() {
                Some(Open::Template(index)) => {
                    self.take(1);
                    self.read_template_text(index);
                }
                closed => {
                    self.push(Kind::Mark, 1);
                    // Far more blocks are followed by a regular expression than objects are divided.
                    self.is_after_value = first != '}' && !matches!(closed, Some(Open::Condition));
                }
            },
            // `++` and `--` leave a value a value.
            '+' | '-' if rest.as_bytes().get(1) == Some(&(first as u8)) => drop(self.push(Kind::Mark, 2)),
            _ => {
                self.push(Kind::Mark, 1);
                self.is_after_value = false;
            }
        }
    }

    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes.min(self.rest.len()));
        self.line += taken.bytes().filter(|byte| *byte == b'\n').count();
        self.rest = rest;
        taken
    }

    fn push(&mut self, kind: Kind<'a>, bytes: usize) -> &'a str {
        let (line, depth) = (self.line, self.open.len());
        let text = self.take(bytes);
        self.tokens.push(Token { kind, text, line, depth });
        text
    }

    /// Reads a string or a regular expression. Neither goes on in the next line, unless the line feed is escaped.
    fn read_literal(&mut self, kind: Kind<'a>, quote: u8) {
        self.take(1);
        let (bytes, mut at, mut is_in_class) = (self.rest.as_bytes(), 0, false);
        while let Some(&byte) = bytes.get(at) {
            match byte {
                b'\\' => at += 1,
                b'[' | b']' if quote == b'/' => is_in_class = byte == b'[',
                _ if byte == b'\n' || (byte == quote && !is_in_class) => break,
                _ => {}
            }
            at += 1;
        }
        self.push(kind, at);
        self.take(1);
        self.is_after_value = true;
    }

    /// Reads the text of a template up to its next expression or its end.
    fn read_template_text(&mut self, index: usize) {
        let (bytes, mut at) = (self.rest.as_bytes(), 0);
        while at < bytes.len() && bytes[at] != b'`' && !bytes[at..].starts_with(b"${") {
            at += if bytes[at] == b'\\' { 2 } else { 1 };
        }
        let text = self.take(at);
        if let Kind::Template(parts) = &mut self.tokens[index].kind {
            parts.push(text);
        }
        self.is_after_value = !self.rest.starts_with("${");
        if self.is_after_value {
            self.take(1);
        } else {
            self.take(2);
            self.open.push(Open::Template(index));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(script: &str) -> String {
        let words = tokens(script).into_iter().filter(|token| token.kind == Kind::Word);
        words.map(|token| token.text).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn comments_strings_and_regular_expressions_hide_words() {
        for (script, expected) in [
            ("a /* b */ c // d\ne", "a c e"),
            (r#"a "b\" c" 'd " e' größe"#, "a größe"),
            ("a = /b[/']c\\/d/; e", "a e"),
            ("a / b / c; (d) / e / f; g[0] / h / i; j++ / k / l", "a b c d e f g 0 h i j k l"),
            ("if (a) /b'/.test(c); return /d/", "if a test c return"),
            ("a.of / b / c; a.if(b) / c / d", "a of b c a if b c d"),
            ("`a ${b + `c ${{ d }.d}`} \\` \\${e} f` / g / h", "b d d g h"),
            ("'unfinished\na `unfinished\\", "a"),
        ] {
            assert_eq!(words(script), expected, "{script}");
        }
    }

    #[test]
    fn tokens_know_their_line_and_depth() {
        let found = tokens("/*\n*/ f(`a\n${b}c`,\n d)");
        assert_eq!(found[2], Token { kind: Kind::Template(vec!["a\n", "c"]), text: "`", line: 2, depth: 1 });
        let places: Vec<_> = found[3..].iter().map(|token| (token.text, token.line, token.depth)).collect();
        assert_eq!(places, [("b", 3, 2), (",", 3, 1), ("d", 4, 1), (")", 4, 0)]);
    }
}
