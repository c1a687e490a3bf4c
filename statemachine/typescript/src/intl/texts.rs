//! Looks up localized strings. `intl/build.rs` compresses them, and documents their format.

use std::{cell::RefCell, collections::VecDeque, iter};

use miniz_oxide::inflate::decompress_to_vec;

use crate::{
    binding::Arguments,
    js::{Result, Value},
};

struct Locale {
    tag: &'static str,
    /// Tag of the fallback locale. Empty for the root locale.
    parent: &'static str,
    /// False for a locale of CLDR that ICU4X lacks.
    has_texts: bool,
    /// The name and the compressed lines of each section.
    sections: &'static [(&'static str, &'static [u8])],
}

/// All locales, sorted by their tags.
static LOCALES: &[Locale] = &include!(concat!(env!("OUT_DIR"), "/locales.rs"));

/// Capacity of the cache of inflated sections. Most sections take a few kilobytes.
const INFLATED_MAX: usize = 128;

thread_local! {
    /// FIFO cache of inflated sections, newest first, keyed by the address of the compressed data.
    static INFLATED: RefCell<VecDeque<(*const u8, String)>> = const { RefCell::new(VecDeque::new()) };
}

fn find(tag: &str) -> Option<&'static Locale> {
    LOCALES.binary_search_by_key(&tag, |locale| locale.tag).ok().map(|at| &LOCALES[at])
}

pub(super) fn has_texts(arguments: &Arguments<'_>) -> Result<Value> {
    Ok(find(&arguments.text(0)?).map(|locale| locale.has_texts).into())
}

pub(super) fn text(arguments: &Arguments<'_>) -> Result<Value> {
    let (section, start) = (arguments.text(1)?, ["\n", &arguments.text(2)?, "\t"].concat());
    let locales = iter::successors(find(&arguments.text(0)?), |locale| find(locale.parent));
    let mut sections = locales.flat_map(|locale| locale.sections).filter(|(name, _)| *name == section);
    Ok(sections.find_map(|(_, compressed)| rest_of_line(compressed, &start)).unwrap_or_else(|| "".into()))
}

fn rest_of_line(compressed: &'static [u8], start: &str) -> Option<Value> {
    INFLATED.with_borrow_mut(|inflated| {
        let at = inflated.iter().position(|(address, _)| *address == compressed.as_ptr()).unwrap_or_else(|| {
            let lines = decompress_to_vec(compressed).ok().and_then(|bytes| String::from_utf8(bytes).ok());
            inflated.truncate(INFLATED_MAX - 1);
            inflated.push_front((compressed.as_ptr(), lines.expect("the build has compressed text")));
            0
        });
        inflated[at].1.split_once(start)?.1.split('\n').next().map(Value::from)
    })
}
