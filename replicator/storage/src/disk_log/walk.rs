//! Iterates over the records of a segment, and resynchronizes after invalid bytes.
//!
//! Resynchronizing is safe because a record's checksums are seeded with its global offset: whatever validates after a
//! gap was written as a record at that offset.

use super::{
    record::{self, ALIGNMENT, Decoded, Extent, SIZE_FIELD_BYTES},
    segment::SEGMENT_HEADER_BYTES,
    window::Window,
};
use crate::{StorageError, meta::LogTag};

/// An iterator over the records of a segment.
#[derive(Debug)]
pub(crate) struct SegmentReader {
    window: Window,
    tag: LogTag,
    /// Global offset of the segment's first record in the log.
    start: u64,
    /// File offset from which the next record is read.
    at: u64,
    /// File offset at which the last returned record or gap ends.
    written_end: u64,
}

/// An item of [`SegmentReader`]: an intact record, or a gap of invalid bytes.
#[derive(Debug)]
pub(crate) enum Step<'a> {
    /// An intact record.
    Record {
        /// Offset of the record in the file.
        at: u64,
        /// Global offset of the record in the log.
        offset: u64,
        /// Size of the record in bytes.
        bytes: u64,
        record: Decoded<'a>,
    },
    /// The file range `at..to` has no intact record. It ends at the next intact record, or else after the file's last
    /// nonzero byte.
    Gap { at: u64, to: u64 },
}

/// A summary of what a segment contains after its first gap.
#[derive(Debug, Default)]
pub(crate) struct UnreadableRest {
    /// File offset at which the last nonzero byte ends.
    pub(crate) to: u64,
    /// Number of intact records.
    pub(crate) records: u64,
    /// The highest `durable_end` among the intact records after the gap, or 0 if there are none.
    pub(crate) durable_end: u64,
}

impl SegmentReader {
    pub(crate) fn new(window: Window, tag: LogTag, start: u64) -> Self {
        Self { window, tag, start, at: SEGMENT_HEADER_BYTES, written_end: SEGMENT_HEADER_BYTES }
    }

    /// Returns the file offset up to which the segment was read. After the last step, that is the end of the records.
    pub(crate) fn at(&self) -> u64 {
        self.at
    }

    /// Returns the file offset at which the last returned record or gap ends.
    pub(crate) fn written_end(&self) -> u64 {
        self.written_end
    }

    pub(crate) fn window(&mut self) -> &mut Window {
        &mut self.window
    }

    /// Converts a file offset to a global offset.
    pub(crate) fn offset(&self, at: u64) -> u64 {
        self.start + (at - SEGMENT_HEADER_BYTES)
    }

    /// Returns the next record or gap, or `None` if only zeros are left.
    pub(crate) fn next(&mut self) -> Result<Option<Step<'_>>, StorageError> {
        let at = self.at;
        if let Some(bytes) = self.whole_record(at)? {
            self.at += bytes;
            self.written_end = self.at;
            let offset = self.offset(at);
            let record = record::parse(self.window.read(at, bytes as usize)?);
            let record = record.expect("it was whole a moment ago, and the window holds it still");
            return Ok(Some(Step::Record { at, offset, bytes, record }));
        }
        let Some(written_end) = self.window.written_end(at)? else { return Ok(None) };
        let mut to = at + ALIGNMENT as u64;
        while to < written_end && self.whole_record(to)?.is_none() {
            to += ALIGNMENT as u64;
        }
        self.at = to;
        self.written_end = to.min(written_end);
        Ok(Some(Step::Gap { at, to: self.written_end }))
    }

    /// Reads the remaining records, and summarizes the segment from the file offset `at` on.
    pub(crate) fn rest(mut self, at: u64) -> Result<UnreadableRest, StorageError> {
        let mut rest = UnreadableRest { to: self.window.written_end(at)?.unwrap_or(at), ..UnreadableRest::default() };
        while let Some(step) = self.next()? {
            if let Step::Record { record, .. } = step {
                rest.records += 1;
                rest.durable_end = rest.durable_end.max(record.durable_end);
            }
        }
        Ok(rest)
    }

    /// Returns the size of the intact record at the file offset `at`, or `None` if there is none.
    ///
    /// # Errors
    /// [`StorageError::Misread`] if the record has valid checksums but doesn't parse. Reporting it as a gap would get
    /// it overwritten, as a torn tail or as corruption.
    fn whole_record(&mut self, at: u64) -> Result<Option<u64>, StorageError> {
        let (tag, offset) = (self.tag, self.offset(at));
        let field = self.window.read(at, SIZE_FIELD_BYTES)?.first_chunk().copied().unwrap_or_default();
        let Extent::Record(taken) = record::extent(field, tag, offset) else { return Ok(None) };
        let bytes = self.window.read(at, taken)?;
        if bytes.len() != taken || !record::has_right_checksum(bytes, tag, offset) {
            return Ok(None);
        }
        if record::parse(bytes).is_none() {
            return Err(StorageError::misread(self.window.path(), format!("the record at byte {at} is unknown")));
        }
        Ok(Some(taken as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::{record::Change, *};

    #[test]
    fn unknown_record_with_a_right_checksum_is_no_gap() {
        let (scratch, tag) = (tempfile::tempdir().unwrap(), LogTag(4));
        let mut bytes = vec![0; SEGMENT_HEADER_BYTES as usize];
        record::encode(&mut bytes, tag, 0, 0, Change::TruncateAfter(None), b"only appends have a payload");
        let path = scratch.path().join("segment");
        std::fs::write(&path, bytes).unwrap();
        let mut reader = SegmentReader::new(Window::open(&path).unwrap(), tag, 0);
        let step = reader.next();
        assert!(matches!(step, Err(StorageError::Misread { .. })), "{step:?}");
    }
}
