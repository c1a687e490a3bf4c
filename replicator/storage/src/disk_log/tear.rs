//! Decides whether invalid bytes at the end of a log are a torn tail or corruption.

use std::path::PathBuf;

use super::{
    scanner::HeaderlessSegment,
    walk::{SegmentReader, UnreadableRest},
    window::Window,
};
use crate::{StorageError, meta::LogTag};

/// An incomplete write at the end of a log, which opening the log removes. Nothing on disk shows that it was ever
/// durable, so it counts as unacknowledged. `docs/formats.md` lists the corruption that can look the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TornTail {
    /// The file in which the torn tail began.
    pub file: PathBuf,
    /// File offset at which the torn tail began.
    pub offset: u64,
    /// Size of the torn tail up to its last nonzero byte, including bytes in the next file.
    pub bytes: u64,
    /// Number of intact records in the torn tail.
    pub records: u64,
}

/// The point in the last segment at which the valid records end, although nonzero bytes follow.
#[derive(Debug)]
pub(crate) struct LogTear {
    pub(crate) file: PathBuf,
    pub(crate) at: u64,
    /// True if the tear begins with an invalid record, and false if it begins with a zero size field.
    pub(crate) unreadable: bool,
    pub(crate) rest: UnreadableRest,
}

/// Returns the log's torn tail, if any: `tear` plus the nonzero `headerless` segments. `end` is the global offset at
/// which the valid records end.
///
/// # Errors
/// If a later segment or record proves that the invalid bytes were durable, which makes them corruption.
pub(crate) fn check_torn_tail(
    tag: LogTag,
    end: u64,
    tear: Option<LogTear>,
    headerless: &[HeaderlessSegment],
) -> Result<Option<TornTail>, StorageError> {
    let mut written =
        headerless.iter().filter(|file| file.written_end.is_some()).map(|file| file.window.path()).peekable();
    let mut parts = Vec::new();
    if let Some(LogTear { file, at, unreadable, rest }) = tear {
        if written.peek().is_some() {
            let what = if unreadable { "a record can't be read" } else { "the log ends here, before other bytes" };
            let what = format!("{what}, and the segment after it was written: so it was durable");
            return Err(StorageError::damaged(file, at, what));
        }
        parts.push((file, at, rest));
    }
    for path in written {
        // The previous segment was durable before this one was started, so the records of this one start where the log
        // ends.
        parts.push((path.to_owned(), 0, SegmentReader::new(Window::open(path)?, tag, end).rest(0)?));
    }
    let bytes = parts.iter().map(|(_, at, rest)| rest.to - at).sum();
    let records = parts.iter().map(|(.., rest)| rest.records).sum();
    let durable_end = parts.iter().map(|(.., rest)| rest.durable_end).max();
    let Some((file, offset, _)) = parts.into_iter().next() else { return Ok(None) };
    if durable_end > Some(end) {
        let what = "the log can't be read from here on, and later records say that it was durable";
        return Err(StorageError::damaged(file, offset, what));
    }
    Ok(Some(TornTail { file, offset, bytes, records }))
}
