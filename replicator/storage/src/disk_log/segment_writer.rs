//! Writes batches of records into segments, in whole blocks. A batch costs one flush per segment that it touches,
//! whatever its size, so even a high-latency disk reaches a high throughput.

use std::{fs::File, mem, os::unix::fs::FileExt, sync::Arc};

use super::{
    block_file::{BLOCK_BYTES, BlockBuffer, BlockFile, Durability},
    preparation::{FIRST_BYTES_MAX, PreallocatedSegment, SegmentCreator},
    record,
    replay::Ends,
    segment::{self, Header, SEGMENT_HEADER_BYTES, Segment},
};
use crate::{StorageError, meta::LogTag};

/// Maximum size of a single write.
const WRITE_BYTES: usize = 1 << 20;
/// Initial size of the write buffer. It grows to [`WRITE_BYTES`] on demand, so that a quiet log takes little memory.
const FIRST_BUFFER_BYTES: usize = 16 << 10;

/// Appends records to the last segment, and starts the next one when it is full.
pub(crate) struct SegmentWriter {
    tag: LogTag,
    /// The segment that is being written. `None` until the log has its first record.
    current: Option<CurrentSegment>,
    preallocated: PreallocatedSegment,
    tail: Tail,
    /// Global offset at which the log ends.
    end: u64,
    ends: Ends,
}

/// The write position in the current segment, with the write buffer.
struct Tail {
    /// Starts with the file's partly filled last block, or with the header of a new segment. New records are copied
    /// after it.
    buffer: BlockBuffer,
    /// How many bytes of the buffer are filled.
    filled: usize,
    /// File offset at which the buffer is written: a multiple of the block size.
    at: u64,
}

/// How much of a batch is written. Lets [`SegmentWriter::write`] resume after the disk was full.
#[derive(Default)]
pub(crate) struct Progress {
    /// How many bytes of the batch are durable.
    written: usize,
    /// How many bytes of the batch are assigned to a segment. Invariant: `written <= placed`.
    placed: usize,
    /// The segments that were started for the batch.
    pub(crate) begun: Vec<Arc<Segment>>,
}

struct CurrentSegment {
    segment: Arc<Segment>,
    file: BlockFile,
    /// True if a rollover was requested. The segment then accepts records only until the next segment is preallocated.
    is_ending: bool,
}

impl SegmentWriter {
    /// Creates a writer that appends to the segment `last`, at the global offset `end`. `ends` are the log's bounds
    /// there. `preallocated` is the capacity of the preallocated next segment, if any.
    pub(crate) fn resume(
        creator: SegmentCreator,
        tag: LogTag,
        last: Option<&Arc<Segment>>,
        preallocated: Option<u64>,
        end: u64,
        ends: Ends,
    ) -> Result<Self, StorageError> {
        let preallocated = PreallocatedSegment::new(creator, preallocated);
        let tail = Tail { buffer: BlockBuffer::new(FIRST_BUFFER_BYTES), filled: 0, at: 0 };
        let mut writer = Self { tag, current: None, preallocated, tail, end, ends };
        if let Some(segment) = last {
            let (byte, tail) = (segment.byte_of(end), &mut writer.tail);
            tail.filled = (byte % BLOCK_BYTES as u64) as usize;
            tail.at = byte - tail.filled as u64;
            File::open(&segment.path)
                .and_then(|file| file.read_exact_at(&mut tail.buffer[..tail.filled], tail.at))
                .map_err(StorageError::io("read", &segment.path))?;
            let file = BlockFile::open(&segment.path, writer.preallocated.creator.direct, Durability::EachWrite)?;
            writer.current = Some(CurrentSegment { segment: segment.clone(), file, is_ending: false });
        } else {
            // Allocate the first segment now, so that a full disk is reported when the log is opened.
            let capacity = writer.preallocated.obtain_segment(0, None, 0)?;
            writer.preallocated = PreallocatedSegment::new(writer.preallocated.creator.clone(), Some(capacity));
        }
        writer.update_gauge();
        Ok(writer)
    }

    /// Persists the part of `records` that `progress` doesn't cover yet, starting new segments as needed. The records
    /// must be encoded for the log's current end. `ends` are the log's bounds after them.
    ///
    /// # Errors
    /// If the disk is full ([`StorageError::is_full`]), retry with the same `progress`, which rewrites the same bytes
    /// at the same offsets. After any other error the disk's content is unknown, and nothing more may be written.
    pub(crate) fn write(&mut self, records: &[u8], ends: Ends, progress: &mut Progress) -> Result<(), StorageError> {
        while progress.written < records.len() {
            if progress.written == progress.placed {
                let rest = &records[progress.written..];
                let fitting = self.fitting(rest);
                if fitting == 0 {
                    progress.begun.push(self.begin_segment(rest)?);
                    continue;
                }
                progress.placed += fitting;
                if progress.placed < records.len() {
                    // The batch continues in a new segment, whose header needs the log's bounds at this point.
                    record::walk(&rest[..fitting]).for_each(|(_, change)| self.ends.apply(change));
                }
            }
            self.write_durably(&records[progress.written..progress.placed])?;
            progress.written = progress.placed;
        }
        self.ends = ends;
        Ok(())
    }

    /// Requests a rollover before the current segment is full. Call [`Self::prepare`] afterwards, to preallocate the
    /// next segment.
    pub(crate) fn end_segment(&mut self) {
        if let Some(current) = &mut self.current {
            current.is_ending = true;
        }
    }

    /// Starts to preallocate the next segment if the current one is half full or ending, or if the disk was full at the
    /// last attempt.
    ///
    /// # Errors
    /// If the previous attempt to create a segment failed for another reason than a full disk.
    pub(crate) fn prepare(&mut self) -> Result<(), StorageError> {
        let Some(CurrentSegment { segment, is_ending, .. }) = &self.current else { return Ok(()) };
        if *is_ending {
            // Size the next segment by the used part of this one, so that a quiet log's segments stay small.
            return self.preallocated.begin(segment.sequence + 1, self.byte().max(FIRST_BYTES_MAX / 2));
        }
        if self.byte() > segment.capacity / 2 || self.preallocated.is_unsettled() {
            return self.preallocated.begin(segment.sequence + 1, segment.capacity);
        }
        Ok(())
    }

    /// True if [`Self::prepare`] must be called again later, even if nothing is written, because the next segment isn't
    /// complete.
    pub(crate) fn is_unsettled(&self) -> bool {
        self.preallocated.is_unsettled()
    }

    fn update_gauge(&self) {
        let rest = self.current.as_ref().map_or(0, |current| current.segment.capacity - self.byte());
        self.preallocated.creator.gauge.set_current_free(rest);
    }

    /// Offset in the current file at which the next record is written.
    fn byte(&self) -> u64 {
        self.tail.at + self.tail.filled as u64
    }

    /// Returns the total size of the leading records that fit into the current segment, or 0 if a new segment must be
    /// started.
    fn fitting(&self, records: &[u8]) -> usize {
        let open = self.current.as_ref().filter(|current| !(current.is_ending && self.preallocated.is_ready()));
        let available = open.map_or(0, |current| current.segment.capacity - self.byte());
        if records.len() as u64 <= available {
            return records.len();
        }
        let mut fitting = 0;
        for (taken, _) in record::walk(records) {
            if (fitting + taken) as u64 > available {
                break;
            }
            fitting += taken;
        }
        fitting
    }

    /// Starts the next segment, with space for at least the first of `records`. The segment's header is written
    /// together with the records.
    fn begin_segment(&mut self, records: &[u8]) -> Result<Arc<Segment>, StorageError> {
        let before = self.current.as_ref().map(|current| &current.segment);
        let sequence = before.map_or(0, |before| before.sequence + 1);
        let need = record::walk(records).next().map_or(0, |(taken, _)| taken);
        let capacity = self.preallocated.obtain_segment(sequence, before.map(|before| before.capacity), need)?;
        let path = segment::path(&self.preallocated.creator.dir, sequence);
        let file = BlockFile::open(&path, self.preallocated.creator.direct, Durability::EachWrite)?;
        let header = Header { tag: self.tag, sequence, start: self.end, capacity, ends: self.ends };
        self.tail.buffer[..BLOCK_BYTES].copy_from_slice(&header.encode());
        (self.tail.at, self.tail.filled) = (0, SEGMENT_HEADER_BYTES as usize);
        let segment = Arc::new(Segment { path, sequence, start: self.end, capacity });
        self.current = Some(CurrentSegment { segment: segment.clone(), file, is_ending: false });
        Ok(segment)
    }

    /// Persists `bytes`, which must fit into the current segment, with one flush: a single synchronous write if they
    /// fit into the buffer, or else several writes and an `fdatasync`. An error leaves the write position unchanged.
    fn write_durably(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        let CurrentSegment { segment, file, .. } = self.current.as_mut().expect("only a segment has room");
        if self.tail.filled + bytes.len() <= WRITE_BYTES {
            self.tail.write_next(file, bytes)?;
        } else {
            let mut file = BlockFile::open(&segment.path, self.preallocated.creator.direct, Durability::OnceSynced)?;
            self.tail.write_all(&mut file, bytes)?;
        }
        self.end += bytes.len() as u64;
        self.update_gauge();
        Ok(())
    }
}

impl Tail {
    /// Appends `bytes` in several writes, and then syncs the file. After an error the tail is unchanged, because none
    /// of the writes is known to be durable.
    fn write_all(&mut self, file: &mut BlockFile, mut bytes: &[u8]) -> Result<(), StorageError> {
        let (at, last_block) = (self.at, self.buffer[..self.filled].to_vec());
        let mut write = || {
            while !bytes.is_empty() {
                bytes = &bytes[self.write_next(file, bytes)?..];
            }
            file.sync_data()
        };
        let written = write();
        if written.is_err() {
            (self.at, self.filled) = (at, last_block.len());
            self.buffer[..self.filled].copy_from_slice(&last_block);
        }
        written
    }

    /// Writes a prefix of `bytes` with a single write, which also covers the partly filled last block. Returns the
    /// prefix's length. An error leaves the tail unchanged.
    fn write_next(&mut self, file: &mut BlockFile, bytes: &[u8]) -> Result<usize, StorageError> {
        if self.buffer.len() < (self.filled + bytes.len()).min(WRITE_BYTES) {
            let small = mem::replace(&mut self.buffer, BlockBuffer::contiguous(WRITE_BYTES));
            self.buffer[..self.filled].copy_from_slice(&small[..self.filled]);
        }
        let taken = bytes.len().min(self.buffer.len() - self.filled);
        let filled = self.filled + taken;
        self.buffer[self.filled..filled].copy_from_slice(&bytes[..taken]);
        let blocks = filled.next_multiple_of(BLOCK_BYTES);
        self.buffer[filled..blocks].fill(0);
        file.write(&self.buffer[..blocks], self.at)?;
        // Keep the partly filled last block in the buffer: the next write must rewrite it.
        let done = filled / BLOCK_BYTES * BLOCK_BYTES;
        self.buffer.copy_within(done..filled, 0);
        self.filled = filled - done;
        self.at += done as u64;
        Ok(taken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_batch_is_written_again_from_its_start_after_a_failed_sync() {
        let scratch = tempfile::NamedTempFile::new().unwrap();
        let mut file = BlockFile::open(scratch.path(), true, Durability::OnceSynced).unwrap();
        let mut unsyncable = BlockFile::open("/dev/null".as_ref(), false, Durability::OnceSynced).unwrap();
        let mut tail = Tail { buffer: BlockBuffer::new(FIRST_BUFFER_BYTES), filled: 0, at: 0 };
        let bytes: Vec<u8> = (1..=251).cycle().take(2 * WRITE_BYTES + 7_000).collect();
        let (first, large) = bytes.split_at(5_000);
        assert_eq!(tail.write_next(&mut file, first).unwrap(), first.len());
        assert!(tail.write_all(&mut unsyncable, large).is_err());
        tail.write_all(&mut file, large).unwrap();
        assert!(std::fs::read(scratch.path()).unwrap().starts_with(&bytes));
        assert_eq!(tail.at + tail.filled as u64, bytes.len() as u64);
    }
}
