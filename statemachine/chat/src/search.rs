//! Searches messages for words, without regard to case, accents and the order of the words.

use unicode_normalization::{UnicodeNormalization as _, char::canonical_combining_class};

use crate::message::StoredMessage;

/// Fixed search cost of a message, in bytes, which is charged in addition to its text.
const MESSAGE_BYTES: usize = 64;
/// Cost factor for searching non-ASCII text, relative to ASCII text of the same size.
const UNICODE_COST: usize = 4;
/// The number of characters whose folded forms a search remembers. An alphabet's letters don't evict each other.
const FOLDED_MAX: usize = 256;

/// The words to search for. Without any, every message matches.
pub(crate) struct Search {
    words: Vec<String>,
    folder: Folder,
    /// The folded text of the last message. Its memory is reused.
    folded: String,
}

impl Search {
    pub(crate) fn new(text: &str) -> Self {
        let (mut folder, mut folded) = (Folder::default(), String::new());
        folder.push(&mut folded, text);
        Self { words: folded.split_whitespace().map(str::to_owned).collect(), folder, folded }
    }

    /// Whether the message's text and the name of its file together contain all words. Adds the cost to `searched`, in
    /// bytes of ASCII text.
    pub(crate) fn matches(&mut self, message: &StoredMessage<'_>, searched: &mut usize) -> bool {
        if self.words.is_empty() {
            return true;
        }
        let name = message.extras.file.as_ref().map_or("", |file| &file.name);
        let is_ascii = message.text.is_ascii() && name.is_ascii();
        *searched += MESSAGE_BYTES + (message.text.len() + name.len()) * if is_ascii { 1 } else { UNICODE_COST };
        self.folded.clear();
        [&message.text, " ", name].into_iter().for_each(|part| self.folder.push(&mut self.folded, part));
        self.words.iter().all(|word| self.folded.contains(word))
    }
}

/// Reduces a name to its letters and digits, without case, accents and width.
pub(crate) fn letters(name: &str) -> String {
    name.nfkd().flat_map(char::to_lowercase).flat_map(char::to_uppercase).filter(|c| c.is_alphanumeric()).collect()
}

/// Folds texts like [`push_folded`], but normalizes each distinct character only once.
#[derive(Default)]
struct Folder {
    /// Characters with their folded forms, indexed by `character % FOLDED_MAX`. A form is `None` if it has a combining
    /// mark, whose order depends on its neighbours.
    known: Vec<(char, Option<String>)>,
}

impl Folder {
    fn push(&mut self, folded: &mut String, text: &str) {
        let (start, mut rest) = (folded.len(), text);
        while let Some(at) = rest.bytes().position(|byte| !byte.is_ascii()) {
            let (ascii, mut others) = (&rest[..at], rest[at..].chars());
            let Some(form) = others.next().and_then(|c| self.form_of(c)) else {
                folded.truncate(start);
                return push_folded(folded, text);
            };
            folded.extend([ascii, form]);
            rest = others.as_str();
        }
        folded.push_str(rest);
        folded[start..].make_ascii_lowercase();
    }

    fn form_of(&mut self, c: char) -> Option<&str> {
        self.known.resize(FOLDED_MAX, ('\0', None));
        let known = &mut self.known[c as usize % FOLDED_MAX];
        if known.0 != c {
            let mut form = known.1.take().unwrap_or_default();
            form.clear();
            push_folded(&mut form, c.encode_utf8(&mut [0; 4]));
            *known = (c, form.chars().all(|c| canonical_combining_class(c) == 0).then_some(form));
        }
        known.1.as_deref()
    }
}

/// Appends `text` folded for searching: in lower case and normal width, and without accents, in any Unicode normalization
/// form.
fn push_folded(folded: &mut String, text: &str) {
    // NFKD would turn the acute accent, which people type for an apostrophe, into a space.
    for c in text.chars().map(|c| if c == '\u{b4}' { '\'' } else { c }).nfkd().flat_map(char::to_lowercase) {
        match c {
            // Accents, and the optional vowel marks of Hebrew and Arabic.
            '\u{300}'..='\u{36f}' | '\u{591}'..='\u{5bd}' | '\u{5bf}' | '\u{5c1}' | '\u{5c2}' | '\u{5c7}' => {}
            '\u{64b}'..='\u{65f}' | '\u{670}' => {}
            // The soft hyphen, Arabic's tatweel, and the variation selectors of emoji.
            '\u{ad}' | '\u{640}' | '\u{fe0e}' | '\u{fe0f}' => {}
            // Greek's final sigma, and the typographic apostrophe.
            '\u{3c2}' => folded.push('\u{3c3}'),
            '\u{2019}' => folded.push('\''),
            // These letters have no Unicode decomposition, so map them by hand.
            '\u{e6}' => folded.push_str("ae"),
            '\u{153}' => folded.push_str("oe"),
            '\u{df}' => folded.push_str("ss"),
            '\u{f8}' => folded.push('o'),
            '\u{111}' => folded.push('d'),
            '\u{131}' => folded.push('i'),
            '\u{142}' => folded.push('l'),
            _ => folded.push(c),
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

    proptest::proptest! {
        #![proptest_config(proptest::test_runner::Config { rng_seed: proptest::test_runner::RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

        #[test]
        fn remembered_forms_give_the_result_of_normalizing(texts in proptest::collection::vec(
            "[ A-z\u{a0}-\u{17f}\u{300}-\u{4ff}\u{5b0}-\u{5ea}\u{915}-\u{94d}\u{3041}-\u{309a}\u{ac00}-\u{ac10}\u{fb00}-\u{fb06}]{0,12}",
            1..20,
        )) {
            let (mut folder, mut fast, mut slow) = (Folder::default(), String::new(), String::new());
            for text in &texts {
                folder.push(&mut fast, text);
                push_folded(&mut slow, text);
            }
            assert_eq!(fast, slow);
        }
    }

    #[test]
    fn letters_of_other_scripts_keep_their_marks() {
        assert!(finds("\u{304c}", "\u{304c}") && finds("\u{d55c}", "\u{d55c}\u{ad6d}"));
        assert!(!finds("\u{304c}", "\u{304b}"), "the letters ga and ka differ");
    }
}
