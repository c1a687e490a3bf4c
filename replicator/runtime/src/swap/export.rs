//! Exports a module's logical state on a thread of its own.
//!
//! A module with a pipe writes or reads its whole state in one call, so the two modules of a swap each need a stack.
//! With two threads they also work at the same time, which shortens the pause.

use std::{
    io::{self, BufRead, Read},
    marker::PhantomData,
    mem,
    sync::mpsc::{Receiver, SyncSender, sync_channel},
    thread::{self, JoinHandle},
};

use replicator_module::{
    activation::ActivationRefusal,
    limits::Limits,
    rules::Rules,
    trap::{Trap, TrapKind},
};

use super::{Allowance, SwapError};
use crate::{
    guest::{Failure, Fuel, Guest, Pipe},
    halt::Halt,
    host_memory::Rank,
    patience::retry_shortage,
    stack,
};

/// How many chunks the exporting module may be ahead of the reader.
const QUEUED_CHUNKS_MAX: usize = 4;

/// Reads the logical state of a machine, as its module exports it. Dropping the reader ends the export.
///
/// As a [`Read`], it wraps a [`SwapError`] in [`io::Error::other`].
pub struct StateReader<'machine> {
    export: Export,
    /// The export reads the machine's memory, which mustn't change meanwhile.
    machine: PhantomData<&'machine mut ()>,
}

impl StateReader<'_> {
    /// Starts the export of `fork`, with the allowance of the newest rules, and at least the default fuel.
    pub(crate) fn start(mut fork: Guest) -> Result<Self, Halt> {
        fork.limits.snapshot_fuel = fork.limits.snapshot_fuel.max(Limits::default().snapshot_fuel);
        let allowance = Allowance::grant(&mut fork, Rules::NEWEST, Rank::Swap);
        Ok(Self { export: Export::start(fork, allowance)?, machine: PhantomData })
    }

    /// Returns the next bytes of the state, at most 1 MiB. None at the end.
    ///
    /// # Errors
    /// If the module traps or doesn't end, or if this host lacks the memory.
    pub fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, SwapError> {
        let chunk = self.export.unread()?.to_vec();
        self.export.consume(chunk.len());
        Ok((!chunk.is_empty()).then_some(chunk))
    }

    #[must_use]
    pub const fn bytes_read(&self) -> u64 {
        self.export.consumed_bytes
    }
}

impl BufRead for StateReader<'_> {
    #[inline]
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.export.unread().map_err(io::Error::other)
    }

    #[inline]
    fn consume(&mut self, bytes: usize) {
        self.export.consume(bytes);
    }
}

impl Read for StateReader<'_> {
    #[inline]
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.export.read(buffer).map_err(io::Error::other)
    }
}

/// A running export, as its reader sees it.
pub(super) struct Export {
    /// The chunks, none of which is empty, and the thread that sends them. It returns the memory that the module took,
    /// or why it has failed. None after the end.
    running: Option<(Receiver<Vec<u8>>, ExportThread)>,
    chunk: Vec<u8>,
    /// How many bytes of `chunk` were consumed.
    offset: usize,
    pub(super) consumed_bytes: u64,
    /// An estimate of the memory that the module took for the export. Known after the end.
    pub(super) memory_bytes: u64,
}

type ExportThread = JoinHandle<Result<u64, SwapError>>;

impl Export {
    pub(super) fn start(fork: Guest, allowance: Allowance) -> Result<Self, Halt> {
        // A thread that can't be started drops its closure, so the instance is sent to it afterwards.
        let start = || {
            let ((give, take), (sender, chunks)) = (sync_channel(1), sync_channel(QUEUED_CHUNKS_MAX));
            let run = move || export(take.recv().expect("the instance follows"), allowance, sender);
            stack::apply_stack_thread().spawn(run).map(|thread| (give, chunks, thread))
        };
        let started = retry_shortage(start, |_| true);
        let (give, chunks, thread) =
            started.map_err(|error| Halt::HostMemory(format!("the system gives no thread: {error}")))?;
        give.send(fork).expect("the thread waits for the instance");
        Ok(Self { running: Some((chunks, thread)), chunk: Vec::new(), offset: 0, consumed_bytes: 0, memory_bytes: 0 })
    }

    /// Returns the rest of the current chunk, or else waits for the next one. Empty at the end, and after an error.
    #[inline]
    pub(super) fn unread(&mut self) -> Result<&[u8], SwapError> {
        if self.offset == self.chunk.len() {
            self.receive()?;
        }
        Ok(&self.chunk[self.offset..])
    }

    #[inline]
    pub(super) const fn consume(&mut self, bytes: usize) {
        self.offset += bytes;
        self.consumed_bytes += bytes as u64;
    }

    /// Fills the beginning of `buffer`, and returns how many bytes that were: 0 at the end.
    #[inline]
    pub(super) fn read(&mut self, buffer: &mut [u8]) -> Result<usize, SwapError> {
        let unread = self.unread()?;
        let bytes = unread.len().min(buffer.len());
        buffer[..bytes].copy_from_slice(&unread[..bytes]);
        self.consume(bytes);
        Ok(bytes)
    }

    fn receive(&mut self) -> Result<(), SwapError> {
        if let Some(chunk) = self.running.as_ref().and_then(|(chunks, _)| chunks.recv().ok()) {
            (self.chunk, self.offset) = (chunk, 0);
        } else if let Some((_, thread)) = self.running.take() {
            self.memory_bytes = stack::repeat_panic(thread.join())?;
        }
        Ok(())
    }
}

impl Drop for Export {
    /// Waits until the module has stopped, which it does at its next chunk. It mustn't see later changes of the state.
    fn drop(&mut self) {
        let Some((chunks, thread)) = self.running.take() else { return };
        drop(chunks);
        let joined = thread.join();
        if !thread::panicking() {
            drop(stack::repeat_panic(joined));
        }
    }
}

/// Sends the snapshot of `fork` to `chunks`. Returns an estimate of the memory that the module took for that.
fn export(mut fork: Guest, allowance: Allowance, chunks: SyncSender<Vec<u8>>) -> Result<u64, SwapError> {
    let (limit, max) = (fork.limits.snapshot_fuel, allowance.snapshot_bytes_max);
    let size = fork.memory().len() as u64;
    let chunk_bytes = fork.limits.chunk_bytes as usize;
    let mut writer = ChunkWriter { chunks, pending: Vec::new(), chunk_bytes, bytes: 0, bytes_max: max };
    let (written, free_bytes);
    if allowance.may_use_pipe && fork.has_pipe() {
        free_bytes = 0;
        (writer, written) = fork.write_state(writer, allowance.fuel(limit));
    } else {
        // The module may build its snapshot in memory that it has freed, and the host then copies those pages.
        free_bytes = size - fork.allocated_bytes().unwrap_or(size);
        written = write_chunks(&mut fork, &mut writer, allowance.fuel(limit));
    }
    let bytes = writer.bytes;
    match written {
        _ if bytes > max => Err(ActivationRefusal::SnapshotTooLong { max }.into()),
        Ok(()) => {
            writer.flush();
            // The host copies each page that the module changes. In an erasure, that may be a whole index.
            let changed_bytes: usize = fork.marks().ranges(size as usize).iter().map(|range| range.len()).sum();
            Ok(fork.memory().len() as u64 - size + free_bytes.min(bytes).max(changed_bytes as u64))
        }
        Err(Failure::Trap(Trap { kind: TrapKind::OutOfFuel, .. })) => {
            Err(ActivationRefusal::SnapshotOutOfFuel { bytes, fuel: limit }.into())
        }
        Err(Failure::Trap(trap)) => Err(ActivationRefusal::SnapshotTrapped { bytes, trap }.into()),
        Err(Failure::Halt(halt)) => Err(halt.into()),
    }
}

/// Calls `rsm_snapshot` until the snapshot ends, or `writer` takes no more. The chunks keep their sizes.
fn write_chunks(fork: &mut Guest, writer: &mut ChunkWriter, mut fuel: Fuel) -> Result<(), Failure> {
    loop {
        let chunk = fork.snapshot_chunk(&mut fuel.left)?;
        fuel.add_bytes(chunk.len());
        if chunk.is_empty() || writer.write(chunk).and_then(|()| writer.flush()).is_none() {
            return Ok(());
        }
    }
}

/// Collects a snapshot in chunks, and sends them to the reader. Its methods return None if the export must stop: the
/// snapshot is too long, or the reader is gone.
struct ChunkWriter {
    chunks: SyncSender<Vec<u8>>,
    /// The next chunk. Invariant: it is shorter than `chunk_bytes`.
    pending: Vec<u8>,
    chunk_bytes: usize,
    bytes: u64,
    bytes_max: u64,
}

impl ChunkWriter {
    fn write(&mut self, mut bytes: &[u8]) -> Option<()> {
        self.bytes += bytes.len() as u64;
        if self.bytes > self.bytes_max {
            return None;
        }
        while !bytes.is_empty() {
            let room = self.chunk_bytes - self.pending.len();
            let (now, later) = bytes.split_at(bytes.len().min(room));
            self.pending.extend_from_slice(now);
            if now.len() == room {
                self.flush()?;
            }
            bytes = later;
        }
        Some(())
    }

    fn flush(&mut self) -> Option<()> {
        if self.pending.is_empty() {
            return Some(());
        }
        let next = Vec::with_capacity(self.pending.len());
        self.chunks.send(mem::replace(&mut self.pending, next)).ok()
    }
}

impl Pipe for ChunkWriter {
    fn transfer(&mut self, buffer: &mut [u8]) -> Option<usize> {
        self.write(buffer).map(|()| buffer.len())
    }
}
