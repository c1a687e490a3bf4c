//! Escapes untrusted text, so that it can't control a terminal or forge log lines.
//!
//! Callers apply [`escape`] to text that comes from users. All output also passes through [`escape_output`], so text
//! that a caller forgot to escape can at worst add a line or a colour.

use std::fmt::Write as _;

/// The ANSI style codes that our own output uses: reset, bold, dim, italic, and six colours.
const OWN_STYLES: [&str; 10] = ["0m", "1m", "2m", "3m", "31m", "32m", "33m", "34m", "35m", "36m"];

/// Whether a character could control the terminal, end the line, or reverse the text after it. The direction marks of
/// Hebrew, Arabic and Persian keyboards are safe, because they affect only adjacent punctuation.
pub fn is_unsafe(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns a text as one line, in which all [unsafe](is_unsafe) characters but tabs are escaped. The escapes are those
/// of JSON, such as `\n` and `\u001b`, so a line of JSON keeps its meaning.
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\n' => escaped += "\\n",
            '\r' => escaped += "\\r",
            c if c == '\t' || !is_unsafe(c) => escaped.push(c),
            c => write!(escaped, "\\u{:04x}", u32::from(c)).expect("a string takes any text"),
        }
    }
    escaped
}

/// [Escapes](escape) each line of a text.
pub fn escape_lines(text: &str) -> String {
    text.split('\n').map(escape).collect::<Vec<_>>().join("\n")
}

/// [Escapes](escape) each line of a program's output, but keeps the program's own colours.
pub fn escape_output(text: &str) -> String {
    let mut parts = text.split("\x1b[");
    let mut escaped = escape_lines(parts.next().unwrap_or_default());
    for part in parts {
        let is_own = OWN_STYLES.iter().any(|style| part.starts_with(style));
        escaped += &if is_own { "\x1b[".to_owned() } else { escape("\x1b[") };
        escaped += &escape_lines(part);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use anstyle::AnsiColor;

    use super::*;
    use crate::paint;

    #[test]
    fn only_unsafe_characters_are_escaped() {
        assert_eq!(escape("a\x1b[31mb\r\n\u{202e}\u{9b}\x7f"), r"a\u001b[31mb\r\n\u202e\u009b\u007f");
        assert_eq!(escape("é\t\\ \u{5d0}\u{200f}!"), "é\t\\ \u{5d0}\u{200f}!");
        assert_eq!(escape_lines("a\x07\n\nb\n"), "a\\u0007\n\nb\n");
    }

    #[test]
    fn escaped_json_keeps_its_meaning() {
        let value = serde_json::json!({ "text": ('\0'..'\u{2100}').collect::<String>() });
        let escaped = escape_output(&format!("{value:#}"));
        assert!(!escaped.contains(|c| c != '\n' && is_unsafe(c)));
        assert_eq!(serde_json::from_str::<serde_json::Value>(&escaped).unwrap(), value);
    }

    #[test]
    fn output_keeps_colours_and_no_other_sequence() {
        let red = paint(AnsiColor::Red).bold();
        let own = format!("{red}error:{red:#} two\nlines");
        assert_eq!(escape_output(&own), own);
        for foreign in ["\x1b[2J", "\x1b]0;title\x07", "\x1b[8m", "\x1b[1;1H", "\x1b[", "\x1b\x1b[A", "\u{9b}2J"] {
            assert_eq!(escape_output(foreign), escape(foreign));
        }
    }
}
