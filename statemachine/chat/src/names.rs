//! Rules for the names of accounts and groups. An account's name can have letters of every script, as in RFC 8265, and
//! also symbols such as emoji.

use unicode_security::skeleton;

use crate::refusal::Refusal;

pub(crate) const NAME_BYTES_MAX: usize = 64;
const GROUP_NAME_BYTES_MAX: usize = 128;
/// The FNV-1a offset basis.
const HASH_START: u64 = 0xcbf2_9ce4_8422_2325;
/// The zero-width joiner, which joins letters or emoji that would otherwise be separate.
const JOINER: char = '\u{200d}';
/// The zero-width non-joiner, which separates letters that would otherwise be joined. Persian words need it.
const NON_JOINER: char = '\u{200c}';

/// Checks the rules for the names of all accounts, including those restored from a snapshot.
pub(crate) fn check_name(name: &str) -> Result<(), Refusal> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        return Err(Refusal::invalid("an account's name has 1 to 64 bytes"));
    }
    if name.contains(|c: char| c.is_whitespace() || c.is_control() || c == '*' || c == '?') {
        return Err(Refusal::invalid("an account's name has no white space, control characters, * and ?"));
    }
    Ok(())
}

/// Refuses invisible characters, which would make a name look like another one. Older accounts may keep such names.
pub(crate) fn check_visible(name: &str) -> Result<(), Refusal> {
    let mut before = None;
    let mut rest = name.chars();
    while let Some(c) = rest.next() {
        if is_invisible(c) && !before.is_some_and(|before| is_seen_between(c, before, rest.clone().next())) {
            let code = u32::from(c);
            let why = format!("an account's name has no invisible characters; leave out U+{code:04X}");
            return Err(Refusal::invalid(why));
        }
        before = Some(c);
    }
    Ok(())
}

/// Returns two hashes of the visual appearance of `name`. Two names are confusable if they share a hash.
///
/// The first hash ignores case, so `Bob` is confusable with `bob`. The second hash is needed because `I` resembles `l`,
/// which lower-casing would hide.
pub(crate) fn looks(name: &str) -> [u64; 2] {
    let lower_case = name.to_lowercase();
    let look = hash_of_look(&lower_case);
    [look, if lower_case == name { look } else { hash_of_look(name) }]
}

/// Hashes the lower-cased confusable skeleton (Unicode TS #39) of `name`.
fn hash_of_look(name: &str) -> u64 {
    name.chars().fold(HASH_START, |hash, c| match c {
        // Fast path that avoids the large confusables table, so that restoring many accounts stays within the fuel
        // limit.
        '0' => hash_with(hash, 'o'),
        '1' | 'I' => hash_with(hash, 'l'),
        'm' => hash_with(hash_with(hash, 'r'), 'n'),
        'a'..='z' | 'A'..='Z' | '2'..='9' | '-' | '.' | '_' => hash_with(hash, c.to_ascii_lowercase()),
        _ => skeleton(c.encode_utf8(&mut [0; 4])).flat_map(char::to_lowercase).fold(hash, hash_with),
    })
}

/// Adds a character to a hash: FNV-1a, with characters instead of bytes.
fn hash_with(hash: u64, c: char) -> u64 {
    (hash ^ u64::from(c)).wrapping_mul(0x100_0000_01b3)
}

pub(crate) fn check_group_name(name: &str) -> Result<(), Refusal> {
    if name.trim().is_empty() || name.len() > GROUP_NAME_BYTES_MAX || name.contains(char::is_control) {
        return Err(Refusal::invalid(
            "a group's name has 1 to 128 bytes, no control characters, and not only white space",
        ));
    }
    Ok(())
}

/// Whether the zero-width joiner or non-joiner `c` has a visible effect between `before` and `after` (RFC 5892,
/// appendix A). The rule for emoji is our addition.
fn is_seen_between(c: char, before: char, after: Option<char>) -> bool {
    let after = after.unwrap_or(' ');
    match c {
        JOINER => is_virama(before) || (is_emoji(before) && is_emoji(after)),
        NON_JOINER => is_virama(before) || (joins_next(before) && is_arabic(after)),
        _ => false,
    }
}

/// Whether the character is a virama, which joins the consonants around it in the scripts of India and its neighbours.
const fn is_virama(c: char) -> bool {
    matches!(
        c,
        '\u{94d}'
            | '\u{9cd}'
            | '\u{a4d}'
            | '\u{acd}'
            | '\u{b4d}'
            | '\u{bcd}'
            | '\u{c4d}'
            | '\u{ccd}'
            | '\u{d4d}'
            | '\u{dca}'
            | '\u{1039}'
            | '\u{17d2}'
    )
}

const fn is_emoji(c: char) -> bool {
    matches!(c, '\u{2600}'..='\u{27bf}' | '\u{2b00}'..='\u{2bff}' | '\u{1f000}'..='\u{1faff}')
}

const fn is_arabic(c: char) -> bool {
    matches!(c, '\u{620}' | '\u{622}'..='\u{63f}' | '\u{641}'..='\u{64a}' | '\u{66e}'..='\u{673}' | '\u{678}'..='\u{6d3}')
}

/// Whether `c` is an Arabic letter that joins the following letter. Some letters join only the preceding letter.
const fn joins_next(c: char) -> bool {
    is_arabic(c)
        && !matches!(c,
            '\u{622}'..='\u{625}' | '\u{627}' | '\u{629}' | '\u{62f}'..='\u{632}' | '\u{648}' | '\u{671}'..='\u{673}'
            | '\u{688}'..='\u{699}' | '\u{6c0}' | '\u{6c3}'..='\u{6cb}' | '\u{6cd}' | '\u{6cf}' | '\u{6d2}'..='\u{6d3}')
}

/// Whether a character has no visible glyph: Unicode 17's default ignorable characters, annotation marks, and the blank
/// Braille pattern.
const fn is_invisible(c: char) -> bool {
    matches!(c,
        '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{115f}'..='\u{1160}' | '\u{17b4}'..='\u{17b5}' | '\u{180b}'..='\u{180f}'
        | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{2800}' | '\u{3164}'
        | '\u{fe00}'..='\u{fe0f}' | '\u{feff}' | '\u{ffa0}' | '\u{fff0}'..='\u{fffb}' | '\u{1bca0}'..='\u{1bca3}'
        | '\u{1d173}'..='\u{1d17a}' | '\u{e0000}'..='\u{e0fff}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_names_are_refused() {
        for name in ["a", "Ünal", "a.b-c_d@e", &"x".repeat(64), "名前"] {
            assert_eq!(check_name(name), Ok(()), "{name:?}");
        }
        for name in ["", "a b", "a\u{a0}b", "a\n", "\u{7f}", "a*", "?", &"x".repeat(65), "\0"] {
            assert!(check_name(name).is_err(), "{name:?} was accepted");
        }
    }

    #[test]
    fn invisible_characters_are_refused_anywhere_in_a_name() {
        for name in [
            "a\u{200b}b",
            "\u{feff}a",
            "a\u{ad}",
            "a\u{200d}",
            "a\u{200d}b",
            "\u{200c}\u{639}",
            "\u{2764}\u{fe0f}",
            "a\u{202e}b",
            "\u{3164}",
            "a\u{e0041}",
            // Alef doesn't join the next letter, so the non-joiner after it is invisible.
            "\u{627}\u{200c}\u{644}",
        ] {
            assert!(check_visible(name).is_err(), "{name:?} was accepted");
        }
        for name in ["a", "\u{dc}nal", "U\u{308}nal", "\u{540d}\u{524d}", "\u{1f980}", "\u{645}\u{631}\u{6cc}\u{645}"] {
            assert_eq!(check_visible(name), Ok(()), "{name:?}");
        }
        let error = check_visible("a\u{200b}b").unwrap_err().to_string();
        assert!(error.ends_with("leave out U+200B"), "{error}");
    }

    #[test]
    fn joiners_are_part_of_a_name_where_they_are_seen() {
        for name in [
            "\u{639}\u{644}\u{6cc}\u{200c}\u{631}\u{636}\u{627}", // Ali-Reza, in Persian
            "\u{dc1}\u{dca}\u{200d}\u{dbb}\u{dd3}",               // Sri, in Sinhala
            "\u{1f469}\u{200d}\u{1f4bb}",                         // a programmer
        ] {
            assert_eq!(check_visible(name), Ok(()), "{name:?}");
        }
    }

    #[test]
    fn names_that_people_confuse_look_alike() {
        let look_alike = |one: &str, other: &str| {
            let other = looks(other);
            looks(one).iter().any(|look| other.contains(look))
        };
        for (one, other) in [
            ("bob", "Bob"),
            ("bob", "B0B"),
            ("paypal", "p\u{430}ypal"), // a Cyrillic letter
            ("Ivan", "lvan"),           // a small L
            ("zo\u{eb}", "zoe\u{308}"), // two Unicode forms
            ("al", "a1"),
        ] {
            assert!(look_alike(one, other), "{one} and {other}");
        }
        for (one, other) in [("bob", "rob"), ("user12", "user21"), ("\u{540d}", "\u{524d}"), ("ann", "ann2")] {
            assert!(!look_alike(one, other), "{one} and {other}");
        }
    }

    #[test]
    fn frequent_characters_look_as_in_the_large_table() {
        for c in (0x21..0x7f_u8).map(char::from) {
            let expected = skeleton(&c.to_string()).flat_map(char::to_lowercase).fold(HASH_START, hash_with);
            assert_eq!(hash_of_look(&c.to_string()), expected, "{c}");
        }
    }

    #[test]
    fn malformed_group_names_are_refused() {
        for name in ["", " ", "a\nb", &"x".repeat(129)] {
            assert!(check_group_name(name).is_err(), "{name:?} was accepted");
        }
        assert_eq!(check_group_name("Release 3 \u{1f680}"), Ok(()));
    }
}
