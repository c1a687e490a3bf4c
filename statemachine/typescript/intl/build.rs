//! Compresses the data of all locales for `src/intl`. In ICU4X's own format, the data would take several megabytes.
//!
//! A locale's data is split into sections, such as `numbers` and `zones`, so that a call inflates only the sections it
//! needs. A section has one `KEY<tab>TEXT` line per text, where `|` separates list items. A locale stores only the
//! lines that differ from its parent's, so a lookup tries en-GB, en-001, en and und in turn. An empty text overrides
//! the parent's text.
//!
//! `generated/cldr.json` lists the locales, each with its parent and the lines that ICU4X lacks.

mod collations;
mod dates;
mod numbers;

use std::{collections::BTreeMap, env, error::Error, fmt::Write as _, fs, path::PathBuf};

use icu_provider::prelude::*;
use miniz_oxide::deflate::compress_to_vec;

/// One section of a locale's data, such as `numbers`: a map from lookup key to text.
type Texts = BTreeMap<String, String>;
type Sections = BTreeMap<String, Texts>;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=intl/generated");
    let locales: BTreeMap<String, (String, Sections)> = serde_json::from_slice(&fs::read("intl/generated/cldr.json")?)?;
    let (mut complete, mut tailorings) = (BTreeMap::new(), Vec::new());
    for (tag, (parent, added)) in &locales {
        let locale = DataLocale::try_from_str(tag)?;
        let inherited = locales.get(parent).map_or(added, |(_, inherited)| inherited);
        if locale.is_unknown() || dates::has_names(&locale) {
            let mut sections =
                dates::sections(&locale, |name| added.contains_key(name) || inherited.contains_key(name));
            sections.extend(numbers::sections(&locale));
            sections.push(("collations", collations::positions(&locale, &mut tailorings)));
            complete.insert(tag, Sections::from_iter(sections.into_iter().map(|(name, texts)| (name.into(), texts))));
        }
    }
    let mut code = String::new();
    for (tag, (parent, added)) in &locales {
        let own = complete.get(tag);
        write!(code, "Locale {{ tag: {tag:?}, parent: {parent:?}, has_texts: {}, sections: &[", own.is_some())?;
        for (name, texts) in own.map(|own| differences(own, complete.get(parent), added)).unwrap_or_default() {
            let lines: Vec<_> = texts.iter().map(|(key, text)| format!("\n{key}\t{text}")).collect();
            write!(code, "({name:?}, {}),", compressed(lines.concat().as_bytes()))?;
        }
        code += "] },\n";
    }
    let folder = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(folder.join("locales.rs"), format!("[{code}]"))?;
    let tailorings: Vec<_> = tailorings.iter().map(|bytes| compressed(bytes)).collect();
    Ok(fs::write(folder.join("tailorings.rs"), format!("[{}]", tailorings.join(",\n")))?)
}

/// Compresses `bytes`, and formats the result as a Rust byte string literal.
fn compressed(bytes: &[u8]) -> String {
    format!("b\"{}\"", compress_to_vec(bytes, 10).escape_ascii())
}

/// Returns the texts in which `own` differs from `parent`, together with `added`.
fn differences(own: &Sections, parent: Option<&Sections>, added: &Sections) -> Sections {
    let (mut differences, empty) = (added.clone(), Texts::new());
    for (name, texts) in own {
        let inherited = parent.and_then(|parent| parent.get(name)).unwrap_or(&empty);
        for key in texts.keys().chain(inherited.keys()).filter(|key| texts.get(*key) != inherited.get(*key)) {
            let text = texts.get(key).cloned().unwrap_or_default();
            differences.entry(name.clone()).or_default().insert(key.clone(), text);
        }
    }
    differences
}

/// Loads ICU4X's data for the marker `M`. `attributes` selects a variant, such as a width or a currency.
fn load<M: DataMarker>(source: &impl DataProvider<M>, locale: &DataLocale, attributes: &str) -> Option<DataPayload<M>> {
    respond(source, locale, attributes).map(|response| response.payload)
}

/// Like [`load`], but the response also names the fallback locale that supplied the data.
fn respond<M: DataMarker>(
    source: &impl DataProvider<M>,
    locale: &DataLocale,
    attributes: &str,
) -> Option<DataResponse<M>> {
    let attributes = DataMarkerAttributes::from_str_or_panic(attributes);
    let id = DataIdentifierBorrowed::for_marker_attributes_and_locale(attributes, locale);
    let mut request = DataRequest { id, ..Default::default() };
    request.metadata.silent = true;
    source.load(request).ok()
}

fn join<'a>(items: impl IntoIterator<Item = &'a str>) -> String {
    Vec::from_iter(items).join("|")
}
