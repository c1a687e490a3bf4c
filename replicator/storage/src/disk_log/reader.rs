//! Reads entries that are no longer in memory back from their segments.

use std::{fs::File, io, os::unix::fs::FileExt, sync::Arc, thread, time::Duration};

use bytes::Bytes;
use replicator_types::Position;

use super::{
    index::Slot,
    record::{self, Change, HEADER_BYTES},
    segment::Segment,
};
use crate::{LogRecord, StorageError, atomic_file::retry_shortage, error::is_lost, meta::LogTag};

/// Maximum size of one read, which may cover several adjacent records. Their payloads share the buffer, so all of it
/// stays in memory as long as one of them does.
const RUN_BYTES: u64 = 256 << 10;

/// Delays before each retry of a read that failed with `EIO`. Their sum is far below an election timeout.
const READ_AGAIN_AFTER: [Duration; 3] =
    [Duration::from_millis(1), Duration::from_millis(10), Duration::from_millis(40)];

/// Reads the `wanted` entries from disk, and verifies each. `segments` contains all of their segments, in order.
pub(crate) fn read(
    wanted: &[(Position, Slot)],
    segments: &[Arc<Segment>],
    tag: LogTag,
) -> Result<Vec<LogRecord>, StorageError> {
    let mut records = Vec::with_capacity(wanted.len());
    let mut open: Option<(usize, File)> = None;
    let mut rest = wanted;
    while let Some((_, first)) = rest.first() {
        let at = segments.partition_point(|segment| segment.start <= first.offset) - 1;
        let segment = &segments[at];
        let end = segments.get(at + 1).map_or(u64::MAX, |next| next.start);
        let (count, run_end) = run(rest, end);
        let file = match open.take() {
            Some((of, file)) if of == at => file,
            _ => retry_shortage(|| File::open(&segment.path)).map_err(StorageError::io("open", &segment.path))?,
        };
        let mut bytes = vec![0; usize::try_from(run_end - first.offset).expect("a run fits in memory")];
        read_again_if_lost(|| retry_shortage(|| file.read_exact_at(&mut bytes, segment.byte_of(first.offset))))
            .map_err(StorageError::io("read", &segment.path))?;
        open = Some((at, file));
        let bytes = Bytes::from(bytes);
        for (position, slot) in &rest[..count] {
            let from = (slot.offset - first.offset) as usize;
            let taken = record::record_bytes(slot.length as usize);
            let record = record::whole(&bytes[from..from + taken], tag, slot.offset);
            if record.is_none_or(|record| record.change != Change::Append(*position)) {
                let what = format!("entry {position}, which was written here, can't be read");
                return Err(StorageError::damaged(&segment.path, segment.byte_of(slot.offset), what));
            }
            let payload = from + HEADER_BYTES;
            records
                .push(LogRecord { position: *position, payload: bytes.slice(payload..payload + slot.length as usize) });
        }
        rest = &rest[count..];
    }
    Ok(records)
}

/// Calls `read`, and retries it a few times on `EIO`, which may be transient.
fn read_again_if_lost(mut read: impl FnMut() -> io::Result<()>) -> io::Result<()> {
    for pause in READ_AGAIN_AFTER {
        match read() {
            Err(error) if is_lost(&error) => {
                tracing::warn!(%error, "the disk can't read old log entries; reading them again");
                thread::sleep(pause);
            }
            done => return done,
        }
    }
    read()
}

/// Finds the longest prefix of `wanted` that one read can cover: records that are adjacent on disk, start before the
/// global offset `end`, and total at most [`RUN_BYTES`] (or a single larger record). Returns their count and the global
/// offset at which they end.
fn run(wanted: &[(Position, Slot)], end: u64) -> (usize, u64) {
    let begin = wanted[0].1.offset;
    let mut count = 0;
    let mut at = begin;
    for (_, slot) in wanted {
        let to = slot.offset + record::record_bytes(slot.length as usize) as u64;
        if slot.offset != at || at >= end || (count > 0 && to - begin > RUN_BYTES) {
            break;
        }
        at = to;
        count += 1;
    }
    (count, at)
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn only_reads_of_lost_data_are_repeated() {
        for (failing, error, reads_expected) in [(2, Errno::IO, 3), (9, Errno::IO, 4), (2, Errno::NOENT, 1)] {
            let mut reads = 0;
            let done = read_again_if_lost(|| {
                reads += 1;
                if reads <= failing { Err(error.into()) } else { Ok(()) }
            });
            assert_eq!((reads, done.is_ok()), (reads_expected, reads_expected > failing), "{error}");
        }
    }
}
