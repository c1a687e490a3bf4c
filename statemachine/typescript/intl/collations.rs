//! Extracts ICU4X's collation tailorings: the differences between a language's sort order and the root order.

use icu_collator::provider::{Baked, CollationMetadataV1, CollationTailoringV1};
use icu_provider::prelude::*;

use crate::{Texts, load};

/// The values of `Intl.Collator`'s option `collation`. The empty string is the default collation.
const NAMES: [&str; 13] = [
    "", "compat", "dict", "emoji", "eor", "phonebk", "phonetic", "pinyin", "searchjl", "stroke", "trad", "unihan",
    "zhuyin",
];

/// Maps each collation of `locale` to its index in `tailorings`, or to `-` if it needs no tailoring. Appends new
/// tailorings to `tailorings`.
pub(crate) fn positions(locale: &DataLocale, tailorings: &mut Vec<Vec<u8>>) -> Texts {
    let mut position = |name| {
        let tailoring = load::<CollationTailoringV1>(&Baked, locale, name)?;
        let bytes = postcard::to_allocvec(tailoring.get()).expect("ICU4X can encode its data");
        if !tailorings.contains(&bytes) {
            tailorings.push(bytes.clone());
        }
        tailorings.iter().position(|known| *known == bytes)
    };
    let names = NAMES.into_iter().filter(|name| load::<CollationMetadataV1>(&Baked, locale, name).is_some());
    names.map(|name| (name.to_owned(), position(name).map_or("-".to_owned(), |at| at.to_string()))).collect()
}
