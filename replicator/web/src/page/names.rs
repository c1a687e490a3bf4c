//! Infers from a file's name its content type, and whether the name contains a bundler's content hash.

use std::collections::BTreeSet;

/// Content types by file extension.
const TYPES: [(&str, &str); 42] = [
    ("html", "text/html; charset=utf-8"),
    ("htm", "text/html; charset=utf-8"),
    ("js", "text/javascript; charset=utf-8"),
    ("mjs", "text/javascript; charset=utf-8"),
    ("css", "text/css; charset=utf-8"),
    ("json", "application/json"),
    ("map", "application/json"),
    ("webmanifest", "application/manifest+json"),
    ("txt", "text/plain; charset=utf-8"),
    ("md", "text/markdown; charset=utf-8"),
    ("csv", "text/csv; charset=utf-8"),
    ("vtt", "text/vtt; charset=utf-8"),
    ("xml", "application/xml"),
    ("wasm", "application/wasm"),
    ("pdf", "application/pdf"),
    ("svg", "image/svg+xml"),
    ("png", "image/png"),
    ("jpg", "image/jpeg"),
    ("jpeg", "image/jpeg"),
    ("gif", "image/gif"),
    ("webp", "image/webp"),
    ("avif", "image/avif"),
    ("ico", "image/x-icon"),
    ("woff", "font/woff"),
    ("woff2", "font/woff2"),
    ("ttf", "font/ttf"),
    ("otf", "font/otf"),
    ("mp3", "audio/mpeg"),
    ("m4a", "audio/mp4"),
    ("aac", "audio/aac"),
    ("wav", "audio/wav"),
    ("flac", "audio/flac"),
    ("ogg", "audio/ogg"),
    ("oga", "audio/ogg"),
    ("opus", "audio/ogg"),
    ("mp4", "video/mp4"),
    ("m4v", "video/mp4"),
    ("mov", "video/quicktime"),
    ("webm", "video/webm"),
    ("ogv", "video/ogg"),
    ("zip", "application/zip"),
    ("glb", "model/gltf-binary"),
];

/// Directories in which Next.js, SvelteKit, Nuxt and Astro put only content-hashed files.
const HASHED_FOLDERS: [&str; 4] = ["_next/static/", "_app/immutable/", "_nuxt/", "_astro/"];
/// The length of the shortest hashes that bundlers write.
const HASH_LENGTH: usize = 8;
/// Minimum length at which a mix of hexadecimal digits and letters counts as a hash, regardless of other files.
const CERTAIN_HASH_LENGTH: usize = 16;

/// The character set of a candidate hash, which depends on the bundler.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Alphabet {
    /// In hashes of webpack, Parcel and older versions of Vite.
    Hexadecimal,
    /// In hashes of esbuild and Angular.
    Base32,
    /// In hashes of Vite, Rollup and Blazor.
    Base64,
}

/// The candidate hash at the end of a file's stem: `BfLcVOUl` in `assets/index-BfLcVOUl.js`.
#[derive(Debug, Clone, Copy)]
struct LastPart<'a> {
    text: &'a str,
    alphabet: Alphabet,
    folder: &'a str,
    separator: u8,
}

pub(super) fn content_type(name: &str) -> &'static str {
    let ending = name.rsplit_once('.').map(|(_, ending)| ending.to_ascii_lowercase()).unwrap_or_default();
    TYPES.iter().find(|(known, _)| *known == ending).map_or("application/octet-stream", |(_, kind)| kind)
}

/// Returns the `names` that contain a bundler's content hash.
///
/// Browsers cache such files for a year without revalidating, so false positives like `og-1200x630.png` must be
/// avoided. Except for long hexadecimal hashes and `HASHED_FOLDERS`, a suffix therefore counts as a hash only if a
/// script or stylesheet in the same directory has a random suffix of the same form.
pub(super) fn with_hash<'a>(names: impl Iterator<Item = &'a str> + Clone) -> BTreeSet<String> {
    let code = names.clone().filter(|name| is_code(content_type(name)));
    let forms: BTreeSet<_> =
        code.filter_map(LastPart::of).filter(LastPart::is_evidence).map(|part| part.form()).collect();
    let is_hashed = |name: &&str| {
        let kind = content_type(name);
        if !is_code(kind) && !kind.starts_with("image/") && !kind.starts_with("font/") {
            return false;
        }
        HASHED_FOLDERS.iter().any(|folder| name.starts_with(folder))
            || LastPart::of(name).is_some_and(|part| {
                let is_likely = if is_code(kind) { part.is_likely() } else { is_random(part.text) };
                part.is_certain() || is_likely && forms.contains(&part.form())
            })
    };
    names.filter(is_hashed).map(str::to_owned).collect()
}

fn is_code(kind: &str) -> bool {
    ["text/javascript", "text/css", "application/wasm"].iter().any(|code| kind.starts_with(code))
}

impl<'a> LastPart<'a> {
    /// Extracts the candidate hash from `name`. Returns None if the suffix is too short or has invalid characters.
    fn of(name: &'a str) -> Option<Self> {
        let (folder, file) = name.rsplit_once('/').unwrap_or(("", name));
        let (stem, _) = file.rsplit_once('.')?;
        let stem = stem.strip_suffix(".chunk").unwrap_or(stem);
        let last = stem.rfind(['-', '.']).filter(|at| stem.len() - at > HASH_LENGTH);
        // The hash itself may contain `-`, so also try the last `HASH_LENGTH` characters.
        let at = last.or_else(|| stem.len().checked_sub(HASH_LENGTH + 1).filter(|&at| stem.as_bytes()[at] == b'-'))?;
        let text = stem.get(at + 1..)?;
        let is_good = |byte: u8| byte.is_ascii_alphanumeric() || last.is_none() && byte == b'-' || byte == b'_';
        let alphabet = if text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
            Alphabet::Hexadecimal
        } else if text.bytes().all(|byte| matches!(byte, b'2'..=b'7' | b'A'..=b'Z')) {
            Alphabet::Base32
        } else {
            text.bytes().all(is_good).then_some(Alphabet::Base64)?
        };
        Some(Self { text, alphabet, folder, separator: stem.as_bytes()[at] })
    }

    /// Returns the properties shared by all hashes that one bundler writes into one directory.
    fn form(&self) -> (&'a str, u8, usize, Alphabet) {
        (self.folder, self.separator, self.text.len(), self.alphabet)
    }

    fn is_certain(&self) -> bool {
        self.alphabet == Alphabet::Hexadecimal
            && self.text.len() >= CERTAIN_HASH_LENGTH
            && self.text.bytes().any(|byte| byte.is_ascii_digit())
            && self.text.bytes().any(|byte| byte.is_ascii_lowercase())
    }

    /// Returns true if this suffix of a script or stylesheet is random enough to prove that a bundler wrote it.
    fn is_evidence(&self) -> bool {
        // Base32 hashes have few digits, so `is_random` often misses them. Humans put digits only at the end of a word.
        let has_inner_digit = || {
            self.text.trim_end_matches(|last: char| last.is_ascii_digit()).contains(|one: char| one.is_ascii_digit())
        };
        is_random(self.text) || self.alphabet == Alphabet::Base32 && has_inner_digit()
    }

    /// Returns true if this suffix is a plausible hash, given evidence of the same form in its directory. Excludes
    /// `settings`, `DarkBlue` and dates.
    fn is_likely(&self) -> bool {
        let pieces_min = match self.alphabet {
            Alphabet::Base32 => 1,
            Alphabet::Hexadecimal => 2,
            Alphabet::Base64 => 3,
        };
        pieces(self.text) >= pieces_min
    }
}

/// Returns true if `text` switches between upper case, lower case and digits too often to be words, a date or a size.
fn is_random(text: &str) -> bool {
    let pieces = pieces(text);
    pieces >= 4 && pieces * 5 >= text.len() * 2
}

/// Counts the words, numbers and runs of punctuation in `text`: `PDFGuide2` has three.
fn pieces(text: &str) -> usize {
    let kind = |byte: u8| match byte {
        b'A'..=b'Z' => 'A',
        b'a'..=b'z' => 'a',
        b'0'..=b'9' => '0',
        _ => '-',
    };
    let kinds: Vec<char> = text.bytes().map(kind).collect();
    let begins_piece = |at: &usize| match (kinds[at - 1], kinds[*at]) {
        ('A', 'A') => kinds.get(at + 1) == Some(&'a'),
        ('A', 'a') => false,
        (previous, this) => previous != this,
    };
    1 + (1..kinds.len()).filter(begins_piece).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_hashed(hashed: &[&str], plain: &[&str]) {
        let found = with_hash(hashed.iter().chain(plain).copied());
        for name in hashed {
            assert!(found.contains(*name), "{name} has a hash");
        }
        for name in plain {
            assert!(!found.contains(*name), "{name} has no hash");
        }
    }

    #[test]
    fn hashes_of_bundlers_are_recognised() {
        let vite = [
            "assets/index-BfLcVOUl.js",
            "assets/index-CzqLbPxs.css",
            "assets/about-B-fLcVO1.js",
            "assets/logo-CHdo91hT.svg",
        ];
        assert_hashed(&vite, &["index.html", "favicon.ico", "assets/manifest-BfLcVOUl.json"]);
        assert_hashed(
            &["main-QK3L7ZPA.js", "chunk-FFHMD2TL.js", "styles-ORBTWHPG.css"],
            &["index.html", "config-settings.js"],
        );
        let webpack = [
            "static/js/main.3f2a1b9c.js",
            "static/js/787.20ce9a41.chunk.js",
            "static/media/logo.6ce24c58023cc2f8fd88.svg",
        ];
        assert_hashed(&webpack, &["asset-manifest.json", "static/js/main.3f2a1b9c.js.map"]);
        assert_hashed(
            &["_next/static/css/0f2c3d4e5a6b7c8d.css", "_app/immutable/chunks/BfLcVOUl.js"],
            &["_nuxt/builds/latest.json"],
        );
        assert_hashed(&["_framework/tally.8dkf93jdk2.wasm"], &["_framework/blazor.webassembly.js"]);
    }

    #[test]
    fn names_that_people_write_have_no_hash() {
        let names = [
            "og-1200x630.png",
            "hero-1920x1080.jpg",
            "guide-chapter1.pdf",
            "menu-summer2026.css",
            "report-20240101.js",
            "logo-original.png",
            "app-mainPage.js",
            "theme-DarkBlue.css",
            "team-iPhone15.png",
            "menu-5feb2026.css",
            "jquery-3.7.1.min.js",
            "polyfills-es2015.js",
            "card-RX7800XT.webp",
            "chip-LM317T8X.png",
            "BfLcVOUl.js",
            "a.b",
        ];
        assert_hashed(&[], &names);
        assert_hashed(&["index-BfLcVOUl.js", "main.3f2a1b9c.css", "main-QK3L7ZPA.js"], &names[..13]);
    }
}
