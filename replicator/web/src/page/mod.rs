//! A module's *page*: the static website that is embedded in a wasm custom section (docs/reference/guest-abi.md).

mod inline;
mod names;
mod policy;
mod section;

use std::{collections::BTreeMap, io::Read as _, sync::OnceLock};

use bytes::Bytes;
use flate2::read::GzDecoder;
use sha2::{Digest as _, Sha256};
use unicode_normalization::UnicodeNormalization as _;

/// The custom section of a wasm module that holds the files of its web page.
const SECTION: &str = "rsm_web";
/// The format version, stored in the section's first byte.
const FORMAT: u8 = 1;
/// A file with directives for the Content-Security-Policy. It isn't served.
const POLICY_FILE: &str = "content-security-policy.txt";
/// Maximum decompressed size of one file. Also the total budget for a page's audio, video and PDF files that are kept
/// decompressed.
const PLAIN_BYTES_MAX: u64 = 64 << 20;
/// The file that is served for a folder.
const INDEX: &str = "index.html";

/// A module's web page.
#[derive(Debug)]
pub struct Page {
    /// Hash of the whole page's content.
    pub id: String,
    policy: policy::Directives,
    files: BTreeMap<String, File>,
    /// Maps the [`folded`] form of each file name to the actual name.
    names: BTreeMap<String, String>,
}

/// A file of a module's web page.
#[derive(Debug)]
pub struct File {
    stored: Bytes,
    /// Whether the stored bytes are gzip.
    pub is_compressed: bool,
    /// Hash of the file's bytes as embedded in the module, for the `ETag` header.
    pub tag: String,
    pub content_type: &'static str,
    /// True if the content under this name never changes, so that browsers can cache the file without revalidating.
    pub is_immutable: bool,
    /// The CSP `script-src` sources that allow this HTML file's inline scripts. Computed on first use.
    script_sources: OnceLock<String>,
}

/// The result of resolving a URL path within a page.
#[derive(Debug)]
pub enum Found<'a> {
    File(&'a File),
    /// A directory, requested without a trailing `/`. Needs a redirect, or relative URLs in its index would break.
    Folder,
    /// An HTML file, requested with a trailing `/`. Needs a redirect that removes the slash.
    NoFolder,
}

impl Page {
    /// Reads the page embedded in `module`. Returns None if there is no page.
    ///
    /// # Errors
    /// If the section is malformed or has an unknown format version.
    pub fn of(module: &Bytes) -> Result<Option<Self>, String> {
        section::find(module, SECTION).map(|content| Self::read(&content)).transpose()
    }

    fn read(content: &Bytes) -> Result<Self, String> {
        // Copy the content, so that the rest of the module doesn't stay in memory.
        let content = Bytes::copy_from_slice(content);
        match content.first() {
            Some(&FORMAT) => {}
            other => {
                return Err(format!(
                    "the web page in the module has the format {other:?}, which this program doesn't know"
                ));
            }
        }
        let (mut rest, mut files) = (content.slice(1..), BTreeMap::new());
        let mut media_bytes_left = PLAIN_BYTES_MAX;
        while !rest.is_empty() {
            let (name, mut file) = next_file(&mut rest).ok_or("the web page in the module is corrupt")?;
            file.decompress_media(&mut media_bytes_left);
            files.insert(name, file);
        }
        let policy = files.remove(POLICY_FILE).and_then(|file: File| file.plain()).unwrap_or_default();
        let names = files.keys().rev().map(|name| (folded(name), name.clone())).collect();
        Ok(Self { id: digest(&content), policy: policy::parse(&String::from_utf8_lossy(&policy)), files, names })
    }

    /// Returns the name and the content of each file that is a script, or HTML with possibly inline scripts.
    pub fn scripts(&self) -> impl Iterator<Item = (&str, Bytes)> {
        let has_script =
            |file: &File| ["text/javascript", "text/html"].iter().any(|it| file.content_type.starts_with(it));
        let files = self.files.iter().filter(move |(_, file)| has_script(file));
        files.filter_map(|(name, file)| Some((name.as_str(), file.plain()?)))
    }

    /// Looks up a file by `name`, without a leading `/`. Without an exact match, ignores case and Unicode
    /// normalization.
    #[must_use]
    pub fn file(&self, name: &str) -> Option<&File> {
        self.files.get(name).or_else(|| self.files.get(self.names.get(&folded(name))?))
    }

    /// Resolves `path`, without a leading `/`, as most static hosts do: `a` matches `a` or `a.html`, and `a/` matches
    /// `a/index.html`.
    #[must_use]
    pub fn find(&self, path: &str) -> Option<Found<'_>> {
        let Some(name) = path.strip_suffix('/').or(path.is_empty().then_some("")) else {
            let file = self.file(path).or_else(|| self.file(&format!("{path}.html")));
            let is_folder = || self.file(&format!("{path}/{INDEX}")).is_some();
            return file.map(Found::File).or_else(|| is_folder().then_some(Found::Folder));
        };
        let index = self.file(&format!("{path}{INDEX}")).map(Found::File);
        index.or_else(|| self.file(&format!("{name}.html")).map(|_| Found::NoFolder))
    }

    /// Finds the file `name` in the directory of `path`, or else in the nearest ancestor directory.
    #[must_use]
    pub fn closest(&self, path: &str, name: &str) -> Option<&File> {
        let folders = path.rmatch_indices('/').map(|(at, _)| &path[..=at]).chain([""]);
        folders.into_iter().find_map(|folder| self.file(&format!("{folder}{name}")))
    }

    /// Returns the Content-Security-Policy for a file. `nodes` are the URLs that the page may call.
    #[must_use]
    pub fn content_security_policy(&self, file: &File, nodes: &[String]) -> String {
        let is_html = file.content_type.starts_with("text/html");
        let find = || inline::script_sources(&file.plain().filter(|_| is_html).unwrap_or_default());
        policy::header(&self.policy, file.script_sources.get_or_init(find), nodes)
    }
}

impl File {
    /// Creates a file from its stored bytes.
    #[must_use]
    pub fn new(name: &str, stored: Bytes, is_compressed: bool) -> Self {
        let (tag, content_type, is_immutable) = (digest(&stored), names::content_type(name), names::is_immutable(name));
        Self { stored, is_compressed, tag, content_type, is_immutable, script_sources: OnceLock::new() }
    }

    #[must_use]
    pub fn stored(&self) -> Bytes {
        self.stored.clone()
    }

    /// Returns the uncompressed content. Returns None if the gzip data is corrupt or expands beyond `PLAIN_BYTES_MAX`.
    #[must_use]
    pub fn plain(&self) -> Option<Bytes> {
        self.decompressed(PLAIN_BYTES_MAX)
    }

    fn decompressed(&self, bytes_max: u64) -> Option<Bytes> {
        if !self.is_compressed {
            return Some(self.stored());
        }
        let mut plain = Vec::new();
        let read = GzDecoder::new(&*self.stored).take(bytes_max + 1).read_to_end(&mut plain).ok()?;
        (read as u64 <= bytes_max).then(|| plain.into())
    }

    /// Decompresses an audio, video or PDF file up front, because browsers send many range requests for it. Charges the
    /// budget `bytes_left`, and leaves the file compressed if it doesn't fit.
    fn decompress_media(&mut self, bytes_left: &mut u64) {
        let is_media = ["audio/", "video/", "application/pdf"].iter().any(|kind| self.content_type.starts_with(kind));
        if self.is_compressed
            && is_media
            && let Some(plain) = self.decompressed(*bytes_left)
        {
            *bytes_left -= plain.len() as u64;
            (self.stored, self.is_compressed) = (plain, false);
        }
    }
}

/// Returns `name` in Unicode NFC and lower case. macOS may store `ü` as two code points, and file names on Windows and
/// macOS are case-insensitive.
fn folded(name: &str) -> String {
    name.nfc().collect::<String>().to_lowercase()
}

/// Consumes one file from `rest`: name length (u16 LE), name, gzip flag (u8), content length (u32 LE), content.
fn next_file(rest: &mut Bytes) -> Option<(String, File)> {
    let mut take = |bytes: usize| (bytes <= rest.len()).then(|| rest.split_to(bytes));
    let name_bytes = u16::from_le_bytes(take(2)?[..].try_into().ok()?);
    let name = String::from_utf8(take(name_bytes.into())?.to_vec()).ok()?;
    let is_compressed = match take(1)?[0] {
        0 => false,
        1 => true,
        _ => return None,
    };
    let bytes = u32::from_le_bytes(take(4)?[..].try_into().ok()?);
    let file = File::new(&name, take(usize::try_from(bytes).ok()?)?, is_compressed);
    Some((name, file))
}

fn digest(bytes: &[u8]) -> String {
    base16ct::lower::encode_string(&Sha256::digest(bytes)[..12])
}

/// Returns a copy of `module` in which `packed` replaces any existing page.
#[must_use]
pub fn embed(module: &[u8], packed: &[u8]) -> Vec<u8> {
    section::replace(module, SECTION, packed)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::{Compression, write::GzEncoder};

    use super::*;

    const MODULE: &[u8] = b"\0asm\x01\0\0\0";

    /// A page whose files have their own names as content.
    fn page(names: &[&str]) -> Page {
        let mut packed = vec![FORMAT];
        for name in names {
            add(&mut packed, name, name.as_bytes(), false);
        }
        Page::read(&packed.into()).unwrap()
    }

    fn add(packed: &mut Vec<u8>, name: &str, stored: &[u8], is_compressed: bool) {
        packed.extend(u16::try_from(name.len()).unwrap().to_le_bytes());
        packed.extend(name.as_bytes());
        packed.push(is_compressed.into());
        packed.extend(u32::try_from(stored.len()).unwrap().to_le_bytes());
        packed.extend(stored);
    }

    #[test]
    fn damaged_pages_are_refused() {
        for content in [&b""[..], b"\x02", b"\x01\x01", b"\x01\x01\0a\x01\x05\0\0\0x", b"\x01\x01\0a\x07\0\0\0\0"] {
            let module = embed(MODULE, content);
            assert!(Page::of(&module.into()).is_err(), "{content:?}");
        }
        assert!(Page::of(&Bytes::from_static(MODULE)).unwrap().is_none());
    }

    #[test]
    fn paths_are_found_as_on_other_hosts() {
        let page =
            page(&["index.html", "about/index.html", "team.html", "Fotos/u\u{308}ber uns.jpg", "README", "readme"]);
        let find = |path: &str| match page.find(path) {
            Some(Found::File(file)) => String::from_utf8(file.stored().to_vec()).unwrap(),
            Some(Found::Folder) => "add a slash".to_owned(),
            Some(Found::NoFolder) => "remove the slash".to_owned(),
            None => "nothing".to_owned(),
        };
        for (path, expected) in [
            ("", "index.html"),
            ("about/", "about/index.html"),
            ("about", "add a slash"),
            ("team", "team.html"),
            ("team/", "remove the slash"),
            ("team.html", "team.html"),
            ("fotos/\u{fc}ber uns.JPG", "Fotos/u\u{308}ber uns.jpg"),
            ("README", "README"),
            ("readme", "readme"),
            ("lots/7", "nothing"),
            ("team//", "nothing"),
        ] {
            assert_eq!(find(path), expected, "{path:?}");
        }
    }

    #[test]
    fn closest_file_is_found_in_the_folders_above() {
        let page = page(&["index.html", "404.html", "de/404.html"]);
        let closest = |path: &str| page.closest(path, "404.html").unwrap().stored();
        assert_eq!(
            (closest("de/a/b"), closest("fr/a"), closest("a")),
            ("de/404.html".into(), "404.html".into(), "404.html".into())
        );
    }

    #[test]
    fn sounds_are_decompressed_once() {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&[7; 1_000]).unwrap();
        let (stored, mut packed) = (encoder.finish().unwrap(), vec![FORMAT]);
        for name in ["a.mp3", "a.js"] {
            add(&mut packed, name, &stored, true);
        }
        let page = Page::read(&packed.into()).unwrap();
        let (sound, script) = (page.file("a.mp3").unwrap(), page.file("a.js").unwrap());
        assert_eq!((sound.is_compressed, sound.stored().len(), &sound.tag), (false, 1_000, &script.tag));
        assert!(script.is_compressed);
    }
}
