//! Imports from the wasm host (`replicator module build`), and the resolver's file system on top of them.

use std::{
    io,
    path::{Path, PathBuf},
};

use oxc_resolver::{FileMetadata, FileSystem, ResolveError};
use statemachine_wire::compiler::FileRequest;

// The host has a single buffer, which holds the latest message in either direction.
#[link(wasm_import_module = "host")]
unsafe extern "C" {
    fn read_buffer(target: *mut u8);
    fn write_buffer(source: *const u8, length: usize);
    /// Handles the [`FileRequest`] and path in the host's buffer, and overwrites them with the response. Returns the
    /// response's length, or -1 on error.
    safe fn ask_file() -> isize;
}

pub(crate) fn send(message: &[u8]) {
    // SAFETY: the host only reads these bytes.
    unsafe { write_buffer(message.as_ptr(), message.len()) }
}

/// Copies the message out of the host's buffer. `length` must be the length that the host has just reported.
pub(crate) fn receive(length: usize) -> Vec<u8> {
    let mut message = vec![0; length];
    // SAFETY: the host writes `length` bytes.
    unsafe { read_buffer(message.as_mut_ptr()) };
    message
}

/// Replaces `#` and `?` in `path` with Unicode noncharacters. Otherwise the resolver would parse the `#` in a directory
/// such as `C#` as the start of a URL fragment.
pub(crate) fn escape(path: &str) -> String {
    path.replace('#', "\u{fdd0}").replace('?', "\u{fdd1}")
}

pub(crate) fn unescape(path: &Path) -> PathBuf {
    path.to_string_lossy().replace('\u{fdd0}', "#").replace('\u{fdd1}', "?").into()
}

fn ask(request: FileRequest, path: &Path) -> io::Result<String> {
    send(&serde_json::to_vec(&(request, unescape(path)))?);
    let length = usize::try_from(ask_file()).map_err(|_| io::ErrorKind::NotFound)?;
    String::from_utf8(receive(length)).map_err(io::Error::other)
}

fn ask_kind(path: &Path, follows_links: bool) -> io::Result<FileMetadata> {
    let kind = ask(FileRequest::Kind { follows_links }, path)?;
    Ok(FileMetadata::new(kind == "file", kind == "folder", kind == "link"))
}

/// The host's file system, addressed by paths from [`escape`]. The host converts file contents to UTF-8.
pub(crate) struct Files;

impl FileSystem for Files {
    fn new() -> Self {
        Self
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.read_to_string(path).map(String::into_bytes)
    }

    fn read_to_string(&self, path: &Path) -> io::Result<String> {
        ask(FileRequest::Read, path)
    }

    fn metadata(&self, path: &Path) -> io::Result<FileMetadata> {
        ask_kind(path, true)
    }

    fn symlink_metadata(&self, path: &Path) -> io::Result<FileMetadata> {
        ask_kind(path, false)
    }

    fn read_link(&self, path: &Path) -> Result<PathBuf, ResolveError> {
        Ok(self.canonicalize(path)?)
    }

    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(escape(&ask(FileRequest::RealPath, path)?).into())
    }
}
