//! Streams a snapshot within a single wasm call, for state machines that can't suspend between records.
//!
//! A serialiser such as serde writes or reads a whole state in one function call. With [`StateMachine::snapshot`] and
//! [`StateMachine::restore`], all records would then be in the module's memory at once. Here the module calls the host
//! for each record instead, through the *pipe* of `docs/reference/guest-abi.md`. The format is the same as in
//! [`crate::stream`], so the old and the new module of a swap can each use either interface.

use crate::{StateMachine, stream::END};

/// A state machine that streams its whole snapshot in one call, and restores it in one call. Export it with
/// `export!(Machine, piped)`.
///
/// Clusters below feature level 5 use only the methods of [`StateMachine`].
pub trait Piped: StateMachine {
    /// Passes the records of [`StateMachine::snapshot`] to `write`.
    fn write_state(&self, write: &mut dyn FnMut(&[u8]));

    /// Restores the state from all of `records`, whose format is `schema`.
    ///
    /// # Errors
    /// As for [`StateMachine::restore`].
    fn read_state(&mut self, schema: u32, records: RecordReader) -> Result<(), String>;
}

/// Writes the machine's state to `write`, as a stream.
#[cfg_attr(not(target_arch = "wasm32"), allow(dead_code))]
pub(crate) fn write_stream<M: Piped>(machine: &M, mut write: impl FnMut(&[u8])) {
    let mut count = 0_u64;
    machine.write_state(&mut |record| {
        write(&u32::try_from(record.len()).expect("a record is smaller than the memory").to_le_bytes());
        write(record);
        count += 1;
    });
    write(&END.to_le_bytes());
    write(&count.to_le_bytes());
}

/// Reads the records of the previous module's state.
#[derive(Debug)]
pub struct RecordReader {
    read: fn(&mut [u8]) -> usize,
    count: u64,
    has_ended: bool,
}

impl RecordReader {
    /// Creates a reader over `read`, which works like `io::Read::read`: it returns the number of bytes read, and 0 at
    /// the end.
    #[must_use]
    pub const fn new(read: fn(&mut [u8]) -> usize) -> Self {
        Self { read, count: 0, has_ended: false }
    }

    /// Reads the next record into `record`, overwriting its content. Returns false at the end of the snapshot.
    ///
    /// # Errors
    /// If the stream is incomplete.
    pub fn read(&mut self, record: &mut Vec<u8>) -> Result<bool, String> {
        if self.has_ended {
            return Ok(false);
        }
        let mut len = [0; 4];
        self.fill(&mut len)?;
        if u32::from_le_bytes(len) == END {
            return self.end().map(|()| false);
        }
        let len = u32::from_le_bytes(len) as usize;
        let more = len.saturating_sub(record.len());
        record.try_reserve_exact(more).map_err(|_| format!("the snapshot has a record of {len} bytes"))?;
        record.resize(len, 0);
        self.fill(record)?;
        self.count += 1;
        Ok(true)
    }

    fn end(&mut self) -> Result<(), String> {
        let mut count = [0; 8];
        self.fill(&mut count)?;
        self.has_ended = true;
        match u64::from_le_bytes(count) {
            count if count != self.count => Err(format!("the snapshot has {} records and claims {count}", self.count)),
            _ if (self.read)(&mut [0]) > 0 => Err("the snapshot goes on after its end".to_owned()),
            _ => Ok(()),
        }
    }

    fn fill(&self, mut buffer: &mut [u8]) -> Result<(), String> {
        while !buffer.is_empty() {
            match (self.read)(buffer) {
                0 => return Err(format!("the snapshot breaks off after {} records", self.count)),
                len => buffer = &mut buffer[len..],
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, collections::VecDeque, io::Read as _};

    use super::*;
    use crate::stream::SnapshotStream;

    thread_local! {
        static STREAM: RefCell<VecDeque<u8>> = RefCell::default();
    }

    /// Reads `stream` in pieces of three bytes.
    fn read_all(stream: &[u8]) -> Result<Vec<Vec<u8>>, String> {
        STREAM.set(stream.iter().copied().collect());
        let mut reader = RecordReader::new(|buffer| STREAM.with_borrow_mut(|left| left.take(3).read(buffer).unwrap()));
        let (mut records, mut record) = (Vec::new(), Vec::new());
        while reader.read(&mut record)? {
            records.push(record.clone());
        }
        Ok(records)
    }

    #[test]
    fn only_a_whole_stream_is_accepted() {
        let (records, mut stream) = (vec![vec![1; 20], vec![], vec![2; 5]], Vec::new());
        SnapshotStream::new(records.iter().cloned()).fill(&mut stream, 1_000);
        assert_eq!(read_all(&stream), Ok(records));
        for len in 0..stream.len() {
            assert!(read_all(&stream[..len]).unwrap_err().contains("breaks off"), "cut at {len}");
        }
        assert_eq!(read_all(&stream[24..]), Err("the snapshot has 2 records and claims 3".to_owned()));
        stream.push(0);
        assert_eq!(read_all(&stream), Err("the snapshot goes on after its end".to_owned()));
    }
}
