//! Splits SQL text into statements and tokens. Splitting with SQLite would copy the rest of the text for each
//! statement.

use std::{borrow::Cow, ffi::CString, iter};

use rusqlite::ffi;

use crate::sql::schema::unquoted;

/// Returns the statements of a script, each with its byte offset. The last statement needs no semicolon.
pub(crate) fn statements(script: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut tokens = tokens(script);
    iter::from_fn(move || {
        let (start, first) = tokens.find(|(_, token)| *token != ";")?;
        // Only the body of a trigger has semicolons that don't end the statement.
        let may_be_trigger = ["create", "explain"].iter().any(|word| word.eq_ignore_ascii_case(first));
        let end = tokens.find(|&(at, token)| token == ";" && (!may_be_trigger || is_complete(&script[start..=at])));
        Some((start, &script[start..end.map_or(script.len(), |(at, _)| at)]))
    })
}

fn is_complete(statement: &str) -> bool {
    // SAFETY: the text ends with a zero byte.
    CString::new(statement).is_ok_and(|text| unsafe { ffi::sqlite3_complete(text.as_ptr()) } != 0)
}

/// Returns the words, quoted strings and punctuation characters of `sql`, each with its byte offset. Skips comments.
pub(crate) fn tokens(sql: &str) -> impl Iterator<Item = (usize, &str)> {
    tokens_and_comments(sql).filter(|(_, token)| !token.starts_with("--") && !token.starts_with("/*"))
}

pub(crate) fn line_comments(sql: &str) -> impl Iterator<Item = (usize, &str)> {
    tokens_and_comments(sql).filter(|(_, token)| token.starts_with("--"))
}

/// Returns the top-level tokens. A parenthesised group yields only its closing `)`. Stops at an unmatched `)`.
pub(crate) fn outer_tokens(sql: &str) -> impl Iterator<Item = (usize, &str)> {
    let outer = tokens(sql).scan(0_usize, |depth, token| {
        *depth = (*depth + usize::from(token.1 == "(")).checked_sub(usize::from(token.1 == ")"))?;
        Some((*depth == 0).then_some(token))
    });
    outer.flatten()
}

pub(crate) fn has_word(sql: &str, word: &str) -> bool {
    tokens(sql).any(|(_, token)| token.eq_ignore_ascii_case(word))
}

/// Whether two statements differ only in spaces, comments, semicolons, and the letter case outside of quotes.
pub(crate) fn are_alike(one: &str, other: &str) -> bool {
    fn words(sql: &str) -> impl Iterator<Item = String> {
        let fold = |word: &str| if word.starts_with(['\'', '"']) { word.to_owned() } else { word.to_ascii_lowercase() };
        tokens(sql).filter(|(_, word)| *word != ";").map(move |(_, word)| fold(word))
    }
    words(one).eq(words(other))
}

/// Whether one of the `tokens` is this name, in any letter case and with or without quotes.
pub(crate) fn has_name<'a>(tokens: impl IntoIterator<Item = (usize, &'a str)>, name: &str) -> bool {
    tokens.into_iter().any(|(_, token)| unquoted(token).eq_ignore_ascii_case(name))
}

pub(crate) fn begins_with(sql: &str, words: &[&str]) -> bool {
    tokens(sql).next().is_some_and(|(_, first)| words.iter().any(|word| first.eq_ignore_ascii_case(word)))
}

/// Writes `limit ?` as `limit +?`. SQLite would otherwise prepare the statement again for each call.
pub(crate) fn hide_limits(sql: &str) -> Cow<'_, str> {
    let mut hidden = Cow::Borrowed(sql);
    if !sql.as_bytes().windows(5).any(|word| word.eq_ignore_ascii_case(b"limit")) {
        return hidden;
    }
    for pair in Vec::from_iter(tokens(sql)).windows(2).rev() {
        if pair[1].1 == "?" && pair[0].1.eq_ignore_ascii_case("limit") {
            hidden.to_mut().insert(pair[1].0, '+');
        }
    }
    hidden
}

fn tokens_and_comments(sql: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut end = 0;
    iter::from_fn(move || {
        let rest = sql[end..].trim_start_matches(|c: char| c.is_ascii_whitespace() || c == '\u{feff}');
        let start = sql.len() - rest.len();
        let up_to = |from: usize, text: &str| rest[from..].find(text).map_or(rest.len(), |at| from + at + text.len());
        let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..);
        let len = match rest.as_bytes() {
            [] => return None,
            [b'-', b'-', ..] => up_to(2, "\n"),
            [b'/', b'*', ..] => up_to(2, "*/"),
            [b'[', ..] => up_to(1, "]"),
            [b'\'' | b'"' | b'`', ..] => {
                let mut len = up_to(1, &rest[..1]);
                while rest[len..].starts_with(&rest[..1]) {
                    len = up_to(len + 1, &rest[..1]);
                }
                len
            }
            bytes => bytes.iter().take_while(|byte| is_word(byte)).count().max(1),
        };
        end = start + len;
        Some((start, &sql[start..end]))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn semicolons_in_texts_comments_and_triggers_end_no_statement() {
        let trigger = "CREATE trigger t after insert on a begin select 1; select case 1 when 1 then 2 end; end";
        let script = format!("\u{feff}-- a;\n select ';''ä;', [;] /* ; */;; {trigger};\nselect \"é;");
        let found: Vec<&str> = statements(&script).map(|(_, statement)| statement).collect();
        assert_eq!(found, ["select ';''ä;', [;] /* ; */", trigger, "select \"é;"]);
    }
}
