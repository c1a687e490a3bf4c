//! The database's snapshot format: a record with [`MAGIC`] and the file size, followed by records with the file's
//! bytes.

use std::iter;

use statemachine::setup;

use super::{
    erasure,
    pages::{PAGE_BYTES, Pages},
    traces::{HEADER_BYTES, Traces},
    vfs::File,
};
use crate::sql::{Error, Result};

const MAGIC: &[u8; 8] = b"rsm-sql1";
const RECORD_BYTES: usize = 16 * PAGE_BYTES;

/// Passes the records of a database to `write`.
pub(crate) fn write(file: &File, write: &mut dyn FnMut(&[u8])) {
    let traces = prepare(file);
    let file = &*file.borrow();
    write(&first_record(file));
    let mut record = Vec::new();
    for offset in (0..file.len()).step_by(RECORD_BYTES) {
        fill_record(file, &traces, offset, &mut record);
        write(&record);
    }
}

/// Returns the same records as [`write()`], one at a time.
pub(crate) fn records(file: File) -> impl Iterator<Item = Vec<u8>> {
    let traces = prepare(&file);
    let (first, len) = (first_record(&file.borrow()), file.borrow().len());
    iter::once(first).chain((0..len).step_by(RECORD_BYTES).map(move |offset| {
        let mut record = Vec::new();
        fill_record(&file.borrow(), &traces, offset, &mut record);
        record
    }))
}

/// Locates the unused bytes that may hold deleted data. For a data erasure, first purges SQLite's internal tables.
fn prepare(file: &File) -> Traces {
    let is_erasure = setup::erasure().is_some();
    if is_erasure && let Err(error) = erasure::clean(file) {
        panic!("deleted data can't be erased: {error}");
    }
    Traces::find(&file.borrow(), is_erasure)
}

fn first_record(file: &Pages) -> Vec<u8> {
    [*MAGIC, (file.len() as u64).to_le_bytes()].concat()
}

/// Copies the pages at `offset` into `record`, resetting the header's counters and zeroing remnants of deleted rows.
fn fill_record(file: &Pages, traces: &Traces, offset: usize, record: &mut Vec<u8>) {
    record.resize(RECORD_BYTES.min(file.len() - offset), 0);
    file.read(offset, record);
    for (index, page) in (offset / PAGE_BYTES..).zip(record.as_chunks_mut().0) {
        if index == 0 {
            reset_counters(page, file.len() / PAGE_BYTES);
        }
        traces.clear(file, index, page);
    }
}

/// Normalises the header's change counter, which depends on the number of past connections, and the fields that SQLite
/// updates with it.
fn reset_counters(header: &mut [u8; PAGE_BYTES], page_count: usize) {
    for (at, value) in [(24, 1), (28, page_count as u32), (92, 1), (96, rusqlite::version_number() as u32)] {
        header[at..at + 4].copy_from_slice(&value.to_be_bytes());
    }
}

/// Reads the database file from the first records of a snapshot.
#[derive(Default)]
pub(crate) struct Reader {
    file: Pages,
    /// Size of the file, or 0 if the snapshot has no database. None before the first record.
    len: Option<u64>,
}

impl Reader {
    /// Consumes the next snapshot record. Returns false if the record doesn't belong to the database.
    pub(crate) fn take(&mut self, record: &[u8]) -> Result<bool> {
        let Some(len) = self.len else {
            let len = record.strip_prefix(MAGIC).and_then(|len| len.try_into().ok()).map(u64::from_le_bytes);
            self.len = len.or(Some(0));
            return Ok(len.is_some());
        };
        if self.file.len() as u64 >= len {
            return Ok(false);
        }
        // Don't allocate memory for all-zero records. Free pages are zeros, so a swap reclaims most of a dropped
        // table's memory.
        match record.as_chunks::<8>() {
            (words, []) if words.iter().all(|word| *word == [0; 8]) => self.file.resize(self.file.len() + record.len()),
            _ => self.file.write(self.file.len(), record).map_err(|_| Error::memory_full())?,
        }
        Ok(true)
    }

    /// Returns the file, which is empty if the state has no database.
    pub(crate) fn finish(self) -> Result<Pages> {
        match self.len.unwrap_or_default() {
            len if len == self.file.len() as u64 => Ok(self.file),
            len => Err(Error::new(format!("the database has {} bytes and claims {len}", self.file.len()))),
        }
    }
}

/// Checks that an imported file is a SQLite database with 4096-byte pages, and not in WAL mode.
pub(crate) fn check_format(file: &Pages) -> Result<()> {
    let mut header = [0; HEADER_BYTES];
    file.read(0, &mut header);
    let fault = if !header.starts_with(b"SQLite format 3\0") {
        "is no SQLite database"
    } else if header[16..18] != (PAGE_BYTES as u16).to_be_bytes() || !file.len().is_multiple_of(PAGE_BYTES) {
        "doesn't consist of pages of 4096 bytes"
    } else if header[18..20] != [1, 1] {
        "is in WAL mode"
    } else {
        return Ok(());
    };
    Err(Error::new(format!("the file {fault}")))
}
