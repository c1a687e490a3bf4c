//! The static files of the console's web page, which are embedded in the binary.

use std::{fs, path::Path};

use bytes::Bytes;
use include_dir::{Dir, include_dir};

const PAGE: Dir<'_> = include_dir!("$CARGO_MANIFEST_DIR/web/generated");

/// Returns the content and media type of a static file. An empty `path` means `index.html`. If `folder` is given, files
/// are read from there instead of from the binary.
pub(crate) fn file(folder: Option<&Path>, path: &str) -> Option<(Bytes, &'static str)> {
    let path = if path.is_empty() { "index.html" } else { path };
    let media_type = match path.rsplit('.').next()? {
        "html" => "text/html; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "json" => "application/json",
        _ => "text/plain; charset=utf-8",
    };
    let content = match folder {
        Some(_) if path.starts_with('/') || path.contains("..") => return None,
        Some(folder) => fs::read(folder.join(path)).ok()?.into(),
        None => Bytes::from_static(PAGE.get_file(path)?.contents()),
    };
    Some((content, media_type))
}
