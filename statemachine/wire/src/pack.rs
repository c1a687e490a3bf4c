//! Packs a folder of built web files into the content of a module's custom section `rsm_web` (docs/reference/guest-abi.md).

use std::{
    borrow::Cow,
    fs,
    io::Write as _,
    path::{Path, PathBuf},
};

use flate2::{Compression, write::GzEncoder};

use crate::text::{NotText, UTF_8, decode_as};

/// Format version: the first byte of the content.
const FORMAT: u8 = 1;
/// Maximum depth of nested folders. Stops the recursion if symlinks form a cycle.
const DEPTH_MAX: usize = 32;

/// A packed folder.
pub struct Packed {
    /// The content of the custom section `rsm_web`.
    pub bytes: Vec<u8>,
    /// The source paths of the packed files.
    pub files: Vec<PathBuf>,
}

/// Packs a folder, without its [hidden](is_hidden) files and folders. Equal files produce equal bytes.
///
/// # Errors
/// If the folder has no index page, a file can't be read, or a source file isn't text.
pub fn pack(folder: &Path) -> Result<Packed, String> {
    if !folder.join("index.html").is_file() {
        return Err(format!(
            "{} has no index.html: build the page first, or name the folder with its files",
            folder.display()
        ));
    }
    let mut packed = Packed { bytes: vec![FORMAT], files: Vec::new() };
    add_folder(&mut packed, folder, "", DEPTH_MAX)?;
    Ok(packed)
}

fn add_folder(packed: &mut Packed, folder: &Path, prefix: &str, depth: usize) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("can't read {}: {error}", folder.display());
    let deeper =
        depth.checked_sub(1).ok_or_else(|| format!("{} has too many folders within folders", folder.display()))?;
    let mut paths = Vec::new();
    for entry in fs::read_dir(folder).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        if !is_hidden(&entry.file_name().to_string_lossy()) {
            paths.push(entry.path());
        }
    }
    paths.sort();
    for path in paths {
        let name = path.file_name().and_then(|name| name.to_str());
        let name = name.ok_or_else(|| format!("the name of {} isn't UTF-8", path.display()))?;
        let name = format!("{prefix}{name}");
        if path.is_dir() {
            add_folder(packed, &path, &format!("{name}/"), deeper)?;
        } else {
            let content = fs::read(&path).map_err(|error| format!("can't read {}: {error}", path.display()))?;
            let content =
                to_utf8(&name, &content).map_err(|error| format!("can't read {}: {error}", path.display()))?;
            add_file(&mut packed.bytes, &name, &content)?;
            packed.files.push(path);
        }
    }
    Ok(())
}

/// True for the name of a file or folder that isn't meant for visitors, such as `.env` or `.git`. RFC 8615 reserves
/// `.well-known` for public files.
fn is_hidden(name: &str) -> bool {
    name.starts_with('.') && name != ".well-known"
}

/// Converts a page's source files to UTF-8, the charset that nodes declare and that browsers expect of JavaScript
/// modules and JSON. Other files stay unchanged. So do sources that are already UTF-8, as a page may check their
/// hashes.
fn to_utf8<'a>(name: &str, content: &'a [u8]) -> Result<Cow<'a, [u8]>, NotText> {
    let extension = name.rsplit_once('.').unwrap_or_default().1.to_ascii_lowercase();
    let is_source = ["html", "htm", "js", "mjs", "css", "json", "webmanifest"].contains(&&*extension);
    if !is_source && name != "content-security-policy.txt" {
        return Ok(content.into());
    }
    Ok(match decode_as(content, UTF_8)? {
        Cow::Borrowed(_) if is_source => content.into(),
        text => text.into_owned().into_bytes().into(),
    })
}

/// Appends a file's entry to `bytes`. The content is gzipped only if that makes it smaller.
fn add_file(bytes: &mut Vec<u8>, name: &str, content: &[u8]) -> Result<(), String> {
    let too_long = |_| format!("{name} is too long");
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    let compressed =
        encoder.write_all(content).and_then(|()| encoder.finish()).map_err(|error| format!("{name}: {error}"))?;
    let is_compressed = compressed.len() < content.len();
    let stored = if is_compressed { &compressed } else { content };
    bytes.extend(u16::try_from(name.len()).map_err(too_long)?.to_le_bytes());
    bytes.extend(name.as_bytes());
    bytes.push(is_compressed.into());
    bytes.extend(u32::try_from(stored.len()).map_err(too_long)?.to_le_bytes());
    bytes.extend(stored);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_become_utf8_and_downloads_stay() {
        let (wide, marked) = (b"\xff\xfe\xe4\0", "\u{feff}ä".as_bytes());
        for name in ["index.HTML", "app/main.js", "content-security-policy.txt"] {
            assert_eq!(to_utf8(name, wide).unwrap(), "ä".as_bytes(), "{name}");
            assert!(to_utf8(name, b"M\xfcller").is_err(), "{name}");
        }
        assert_eq!(to_utf8("content-security-policy.txt", marked).unwrap(), "ä".as_bytes());
        assert_eq!(to_utf8("library.js", marked).unwrap(), marked);
        assert_eq!(to_utf8("prices.csv", wide).unwrap(), &wide[..]);
    }
}
