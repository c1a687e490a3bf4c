//! Exports a module's logical state on a separate thread.
//!
//! A module with a pipe (a host function for streaming) writes or reads its whole state in one call, so the two modules
//! of a swap each need a stack. Two threads also let them run concurrently, which shortens the swap's pause.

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

/// Streams the logical state that the module exports. Dropping the reader cancels the export.
///
/// As a [`Read`], it wraps a [`SwapError`] in [`io::Error::other`].
pub struct StateReader<'machine> {
    export: Export,
    /// Borrows the state machine, whose memory must not change during the export.
    machine: PhantomData<&'machine mut ()>,
}

impl StateReader<'_> {
    /// Starts exporting `fork`, with the newest feature level's allowance, and at least the default `snapshot_fuel`.
    pub(crate) fn start(mut fork: Guest) -> Result<Self, Halt> {
        fork.limits.snapshot_fuel = fork.limits.snapshot_fuel.max(Limits::default().snapshot_fuel);
        let allowance = Allowance::grant(&mut fork, Rules::NEWEST, Rank::Swap);
        Ok(Self { export: Export::start(fork, allowance)?, machine: PhantomData })
    }

    /// Returns the next bytes of the state, at most 1 MiB. None at the end.
    ///
    /// # Errors
    /// If the module traps or exceeds the fuel or size limit, or if the host lacks memory.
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

/// The consumer's end of a running export.
pub(super) struct Export {
    /// The channel of non-empty chunks, and the exporting thread, which returns `memory_bytes` or its error. `None`
    /// after the end.
    running: Option<(Receiver<Vec<u8>>, ExportThread)>,
    chunk: Vec<u8>,
    /// How many bytes of `chunk` were consumed.
    offset: usize,
    pub(super) consumed_bytes: u64,
    /// Estimated host memory that the export needed. 0 until the export has ended.
    pub(super) memory_bytes: u64,
}

type ExportThread = JoinHandle<Result<u64, SwapError>>;

impl Export {
    pub(super) fn start(fork: Guest, allowance: Allowance) -> Result<Self, Halt> {
        // A failed spawn drops its closure, so send `fork` to the thread only after it has started.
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

    /// Reads into `buffer`, and returns the number of bytes read: 0 at the end.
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
    /// Cancels the export, which stops at its next chunk, and joins the thread, so that it sees no later state changes.
    fn drop(&mut self) {
        let Some((chunks, thread)) = self.running.take() else { return };
        drop(chunks);
        let joined = thread.join();
        if !thread::panicking() {
            drop(stack::repeat_panic(joined));
        }
    }
}

/// Sends the logical snapshot of `fork` to `chunks`. Returns an estimate of the host memory that this needed.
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
        // The module may build its snapshot in freed heap memory, which needs private pages but no `memory.grow`.
        free_bytes = size - fork.allocated_bytes().unwrap_or(size);
        written = write_chunks(&mut fork, &mut writer, allowance.fuel(limit));
    }
    let bytes = writer.bytes;
    match written {
        _ if bytes > max => Err(ActivationRefusal::SnapshotTooLong { max }.into()),
        Ok(()) => {
            writer.flush();
            // Each page that the module dirties becomes a private copy. In an erasure, that may be a whole index.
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

/// Calls `rsm_snapshot` until the snapshot ends or `writer` stops the export. Preserves the module's chunk boundaries.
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
            let capacity = self.chunk_bytes - self.pending.len();
            let (now, later) = bytes.split_at(bytes.len().min(capacity));
            self.pending.extend_from_slice(now);
            if now.len() == capacity {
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
