//! Unicode normalization of typed names and passwords (RFC 8265). Some devices produce an accented letter as one code
//! point, and others as two.
//!
//! New accounts use the normalized form. Older accounts use whatever form was typed, and are found by trying all forms.
//! Normalization happens in the client, because the chat module never sees a password, and would need Unicode tables.

use unicode_normalization::{UnicodeNormalization as _, char::decompose_compatible};

/// Some editors and shells write this invisible character at the start of a file.
const BYTE_ORDER_MARK: char = '\u{feff}';

/// Invisible characters that choose between the coloured and the plain form of the emoji before them. Some keyboards
/// write them, and others don't.
const VARIATION_SELECTORS: [char; 2] = ['\u{fe0e}', '\u{fe0f}'];

/// Normalizes a name with RFC 8265's profile UsernameCasePreserved, which keeps case. Doesn't reject any characters:
/// the chat module validates names, and older names may contain symbols.
pub(crate) fn name(typed: &str) -> String {
    let mut narrow = String::with_capacity(typed.len());
    for c in typed.chars().filter(|c| *c != BYTE_ORDER_MARK && !VARIATION_SELECTORS.contains(c)) {
        match c {
            '\u{ff01}'..='\u{ff9f}' => decompose_compatible(c, |c| narrow.push(c)), // Fullwidth and halfwidth letters.
            c => narrow.push(c),
        }
    }
    narrow.nfc().collect()
}

/// Whether two names differ at most in case and Unicode form.
pub(crate) fn is_same_name(one: &str, other: &str) -> bool {
    name(one).to_lowercase() == name(other).to_lowercase()
}

/// Normalizes a password with RFC 8265's profile OpaqueString.
pub(crate) fn password(typed: &str) -> String {
    let space = |c| match c {
        '\u{a0}' | '\u{1680}' | '\u{2000}'..='\u{200a}' | '\u{202f}' | '\u{205f}' | '\u{3000}' => ' ',
        c => c,
    };
    typed.trim_start_matches(BYTE_ORDER_MARK).chars().map(space).nfc().collect()
}

/// Returns the distinct Unicode forms in which a name may have been registered: as typed (as older clients sent it),
/// normalized, and decomposed. An ASCII name has only one form.
pub(crate) fn name_forms(typed: &str) -> Vec<String> {
    all_forms(typed, name(typed))
}

/// Returns the distinct Unicode forms in which a password may have been set: as typed, normalized, and decomposed.
pub(crate) fn password_forms(typed: &str) -> Vec<String> {
    all_forms(typed, password(typed))
}

fn all_forms(typed: &str, normal: String) -> Vec<String> {
    let decomposed: String = normal.nfd().collect();
    let mut forms = vec![typed.to_owned()];
    for form in [normal, decomposed] {
        if !forms.contains(&form) {
            forms.push(form);
        }
    }
    forms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_normalized_equally_on_all_devices() {
        for (typed, expected) in [
            ("alice", "alice"),
            ("Alice", "Alice"),
            ("Zoe\u{308}", "Zo\u{eb}"),
            ("Zo\u{eb}", "Zo\u{eb}"),
            ("\u{feff}bob", "bob"),
            ("\u{ff41}\u{ff42}\u{ff43}\u{ff11}", "abc1"),
            ("\u{ff76}\u{ff9e}", "\u{30ac}"),
            ("\u{1112}\u{1161}\u{11ab}", "\u{d55c}"),
            ("\u{212b}", "\u{c5}"),
            ("\u{fb01}", "\u{fb01}"),
            ("\u{1f980}", "\u{1f980}"),
            ("\u{2764}\u{fe0f}sam", "\u{2764}sam"),
        ] {
            assert_eq!(name(typed), expected, "{typed:?}");
            assert_eq!(name(&name(typed)), expected);
        }
    }

    #[test]
    fn passwords_are_normalized_equally_on_all_devices() {
        for (typed, expected) in [
            ("pass word ", "pass word "),
            ("pa\u{a0}ss\u{3000}", "pa ss "),
            ("\u{feff}secret", "secret"),
            ("se\u{feff}cret", "se\u{feff}cret"),
            ("u\u{308}ber", "\u{fc}ber"),
            ("\u{ff21}", "\u{ff21}"),
        ] {
            assert_eq!(password(typed), expected, "{typed:?}");
        }
    }

    #[test]
    fn all_forms_of_older_accounts_are_tried() {
        assert_eq!(name_forms("alice"), ["alice"]);
        assert_eq!(name_forms("\u{540d}\u{524d}"), ["\u{540d}\u{524d}"]);
        assert_eq!(name_forms("Zo\u{eb}"), ["Zo\u{eb}", "Zoe\u{308}"]);
        assert_eq!(name_forms("Zoe\u{308}"), ["Zoe\u{308}", "Zo\u{eb}"]);
        assert_eq!(name_forms("\u{ff41}\u{eb}"), ["\u{ff41}\u{eb}", "a\u{eb}", "ae\u{308}"]);
        assert_eq!(password_forms("\u{feff}secret"), ["\u{feff}secret", "secret"]);
    }
}
