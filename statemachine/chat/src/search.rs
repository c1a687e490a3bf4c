//! Searches messages for words, without regard to case, accents and the order of the words.

use unicode_normalization::UnicodeNormalization as _;

use crate::message::StoredMessage;

/// Fixed search cost of a message, in bytes, which is charged in addition to its text.
const MESSAGE_BYTES: usize = 64;
/// Cost factor for searching non-ASCII text, relative to ASCII text of the same size.
const UNICODE_COST: usize = 4;

/// The words to search for. Without any, every message matches.
pub(crate) struct Search {
    words: Vec<String>,
}

impl Search {
    pub(crate) fn new(text: &str) -> Self {
        Self { words: simplified(text).split_whitespace().map(str::to_owned).collect() }
    }

    /// Whether the message's text and the name of its file together contain all words. Adds the cost to `searched`, in
    /// bytes of ASCII text.
    pub(crate) fn matches(&self, message: &StoredMessage<'_>, searched: &mut usize) -> bool {
        if self.words.is_empty() {
            return true;
        }
        let name = message.extras.file.as_ref().map_or("", |file| &file.name);
        let is_ascii = message.text.is_ascii() && name.is_ascii();
        *searched += MESSAGE_BYTES + (message.text.len() + name.len()) * if is_ascii { 1 } else { UNICODE_COST };
        let (text, name) = (simplified(&message.text), simplified(name));
        self.words.iter().all(|word| text.contains(word) || name.contains(word))
    }
}

/// Reduces a name to its letters and digits, without case, accents and width.
pub(crate) fn letters(name: &str) -> String {
    name.nfkd().flat_map(char::to_lowercase).flat_map(char::to_uppercase).filter(|c| c.is_alphanumeric()).collect()
}

/// Folds `text` for searching: converts it to lower case and normal width, and strips accents, in any Unicode normalization form.
fn simplified(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let mut simplified = String::with_capacity(text.len());
    // Most words of a Latin text are ASCII, and needn't be normalized. No rule of Unicode looks across a space.
    for word in text.split_inclusive(' ') {
        if word.is_ascii() {
            simplified.push_str(word);
        } else {
            push_simplified(&mut simplified, word);
        }
    }
    simplified.make_ascii_lowercase();
    simplified
}

fn push_simplified(simplified: &mut String, text: &str) {
    // NFKD would turn the acute accent, which people type for an apostrophe, into a space.
    for c in text.chars().map(|c| if c == '\u{b4}' { '\'' } else { c }).nfkd().flat_map(char::to_lowercase) {
        match c {
            // Accents, and the optional vowel marks of Hebrew and Arabic.
            '\u{300}'..='\u{36f}' | '\u{591}'..='\u{5bd}' | '\u{5bf}' | '\u{5c1}' | '\u{5c2}' | '\u{5c7}' => {}
            '\u{64b}'..='\u{65f}' | '\u{670}' => {}
            // The soft hyphen, Arabic's tatweel, and the variation selectors of emoji.
            '\u{ad}' | '\u{640}' | '\u{fe0e}' | '\u{fe0f}' => {}
            // Greek's final sigma, and the typographic apostrophe.
            '\u{3c2}' => simplified.push('\u{3c3}'),
            '\u{2019}' => simplified.push('\''),
            // These letters have no Unicode decomposition, so map them by hand.
            '\u{e6}' => simplified.push_str("ae"),
            '\u{153}' => simplified.push_str("oe"),
            '\u{df}' => simplified.push_str("ss"),
            '\u{f8}' => simplified.push('o'),
            '\u{111}' => simplified.push('d'),
            '\u{131}' => simplified.push('i'),
            '\u{142}' => simplified.push('l'),
            _ => simplified.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use replicator_proto::chat::v1::File;

    use super::*;
    use crate::accounts::Identity;

    fn finds(search: &str, text: &str) -> bool {
        let from = Identity { id: 1, name: "a".into() };
        let mut message = StoredMessage::new(&from, 2, text, 0);
        message.extras.file = Some(File { name: "Plan\u{f3}w.pdf".to_owned(), ..File::default() });
        Search::new(search).matches(&message, &mut 0)
    }

    #[test]
    fn words_are_found_without_accents_and_in_any_order() {
        let text = "Caf\u{e9} cr\u{e8}me in \u{141}\u{f3}d\u{17a}, Stra\u{df}e 7";
        for search in
            ["", " ", "cafe", "CAFE\u{301}", "cr\u{e8}me caf\u{e9}", "lodz", "strasse 7", "planow", "pdf cafe"]
        {
            assert!(finds(search, text), "{search}");
        }
        for search in ["tea", "cafe tea", "7 8"] {
            assert!(!finds(search, text), "{search}");
        }
    }

    #[test]
    fn other_spellings_of_a_word_are_found() {
        for (search, text) in [
            ("\u{39a}\u{39f}\u{3a3}", "\u{39a}\u{39f}\u{3a3}\u{39c}\u{39f}\u{3a3}"), // A sigma ends the search.
            ("\u{3bf}\u{3c3}", "\u{3bf}\u{3c2}"),
            ("\u{627}\u{62d}\u{645}\u{62f}", "\u{623}\u{64e}\u{62d}\u{652}\u{645}\u{64e}\u{62f}"),
            ("\u{5e9}\u{5dc}", "\u{5e9}\u{5b8}\u{5c1}\u{5dc}"),
            ("ab", "\u{ff21}\u{ff22}"),
            ("file", "\u{fb01}le"),
            ("don't", "don\u{2019}t"),
            ("don't", "don\u{b4}t"),
            ("donaudampf", "Donau\u{ad}dampf"),
            ("\u{2764}\u{fe0f}", "\u{2764}"),
        ] {
            assert!(finds(search, text), "{search}");
        }
    }

    #[test]
    fn letters_of_other_scripts_keep_their_marks() {
        assert!(finds("\u{304c}", "\u{304c}") && finds("\u{d55c}", "\u{d55c}\u{ad6d}"));
        assert!(!finds("\u{304c}", "\u{304b}"), "the letters ga and ka differ");
    }
}
