//! Validates and normalises account names. Names that differ only in case, spacing or Unicode form are equal.

use unicode_normalization::{UnicodeNormalization as _, char::is_combining_mark};

use super::TEXT_BYTES_MAX;
use crate::User;

/// The zero-width non-joiner and joiner. Some scripts need them, but they are invisible, so comparisons ignore them.
const JOINERS: [char; 2] = ['\u{200c}', '\u{200d}'];

/// A stem that no account has. Its highest ordinal is a floor for all names: a new user with a name gets a higher one.
/// A restore or a recovery raises the floor above the ordinals of the users that it may have lost.
pub(crate) const FLOOR_STEM: &str = "#";

/// Validates the name of a new account, and returns it in NFC with whitespace collapsed.
pub(crate) fn checked_name(typed: &str) -> Result<String, String> {
    let name: String = typed.split_whitespace().collect::<Vec<_>>().join(" ").nfc().collect();
    if !name.contains(char::is_alphanumeric) || name.len() > TEXT_BYTES_MAX {
        return Err(format!("a name has at least one letter or digit, and at most {TEXT_BYTES_MAX} bytes"));
    }
    let is_visible = |c: char| (c.is_alphanumeric() || is_combining_mark(c)) && !is_invisible(c);
    match name.chars().find(|c| !is_visible(*c) && !JOINERS.contains(c) && !" -_.'@+".contains(*c)) {
        Some(c) => Err(format!("a name has only letters, digits, spaces and -_.'@+, and not {c:?}")),
        None => Ok(name),
    }
}

/// Whether `c` is an invisible letter or mark, which could be used to spoof another name.
const fn is_invisible(c: char) -> bool {
    matches!(
        c,
        '\u{34f}'
            | '\u{115f}'..='\u{1160}'
            | '\u{17b4}'..='\u{17b5}'
            | '\u{180b}'..='\u{180f}'
            | '\u{3164}'
            | '\u{fe00}'..='\u{fe0f}'
            | '\u{ffa0}'
            | '\u{e0100}'..='\u{e01ef}'
    )
}

/// Returns the key by which names are compared: case-folded, in NFKC, without joiners, and with whitespace collapsed.
pub(crate) fn folded(name: &str) -> String {
    let words = name.split_whitespace().collect::<Vec<_>>().join(" ");
    let plain = words.nfkc().filter(|c| !JOINERS.contains(c));
    // Converting to upper case first makes `ß` equal to `ss`, and both lower-case forms of sigma equal.
    plain.flat_map(char::to_uppercase).flat_map(char::to_lowercase).nfkc().collect()
}

/// Returns the user of the `ordinal`-th account with this `stem`, counted from 1: `account:Ann`, `account:Ann#2`. Numbered
/// users have an empty stem: `account:#1`. Account names can't contain `#`, so this is unambiguous.
pub(crate) fn join_user(stem: &str, ordinal: i64) -> User {
    if ordinal == 1 && !stem.is_empty() { User::account(stem) } else { User::account(&format!("{stem}#{ordinal}")) }
}

/// Returns the stem and the ordinal of an account's user. The inverse of [`join_user`].
pub(crate) fn split_user(user: &User) -> (&str, i64) {
    let numbered = user.subject().split_once('#').and_then(|(stem, digits)| {
        Some((stem, digits.parse::<i64>().ok().filter(|ordinal| *ordinal > 0 && ordinal.to_string() == digits)?))
    });
    numbered.unwrap_or((user.subject(), 1))
}
