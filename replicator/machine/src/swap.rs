//! Module activation: a new instance takes over the logical state of the running one (safety rule 21,
//! `docs/reference/guest-abi.md`).
//!
//! The old module exports its snapshot in a copy, a private view of the live memory, so that the calls change nothing.
//! The chunks are passed directly to the new module, which has its own memory. The live instance is unchanged until
//! everything has succeeded. After any failure, the copy and the new instance are dropped.

use std::sync::Arc;

use crate::{
    activation::ActivationRefusal,
    engine::CompiledModule,
    guest::{Failure, Guest},
    halt::Halt,
    limits::Limits,
    load::LoadError,
    outcome::{Trap, TrapKind},
};

/// Fuel that each byte of the state adds to the limits for snapshots and restores. So a large state may cost more, and
/// an endless call blocks the service no longer than a small state would.
pub(crate) const FUEL_PER_BYTE: u64 = 64;

/// Why a module couldn't take over the state.
#[derive(Debug, thiserror::Error)]
pub enum SwapError {
    /// One of the modules has failed, which is a result, and equal on every replica. Nothing has changed.
    #[error(transparent)]
    Refused(#[from] ActivationRefusal),
    /// This host has failed, which must not become a logged result.
    #[error(transparent)]
    Halt(#[from] Halt),
}

/// Creates an instance of `incoming` with the given `limits`, which takes over the logical state of `fork`, a copy of
/// the running instance. Also returns the size of that state.
pub(crate) fn successor(
    fork: &mut Guest,
    incoming: Arc<CompiledModule>,
    limits: &Limits,
    config: &[u8],
) -> Result<(Guest, u64), SwapError> {
    let live = create_instance(incoming, limits, config)?;
    let (schema, fuel) = (fork.info().schema(), live.limits.restore_fuel);
    let mut restore = StateReceiver { live, schema, fuel, restored_bytes: 0, pending_bytes: 0 };
    let state_bytes = for_each_chunk(fork, |chunk| restore.receive(chunk))?;
    restore.restore_pending(true)?;
    Ok((restore.live, state_bytes))
}

/// Returns the logical state that the module exports. `fork` is a copy of the running instance.
pub(crate) fn logical_state(fork: &mut Guest) -> Result<Vec<u8>, SwapError> {
    let mut state = Vec::new();
    for_each_chunk(fork, |chunk| {
        state.extend_from_slice(chunk);
        Ok(())
    })?;
    Ok(state)
}

/// Exports the snapshot of `fork`, and passes each chunk to `take`. Returns the total size.
fn for_each_chunk(fork: &mut Guest, mut take: impl FnMut(&[u8]) -> Result<(), SwapError>) -> Result<u64, SwapError> {
    let (max, fuel_max) = (fork.limits.memory_bytes() as u64, fork.limits.snapshot_fuel);
    let (mut bytes, mut fuel) = (0, fuel_max);
    loop {
        let chunk = fork.snapshot_chunk(&mut fuel).map_err(|failure| snapshot_failed(failure, bytes, fuel_max))?;
        if chunk.is_empty() {
            return Ok(bytes);
        }
        bytes += chunk.len() as u64;
        fuel = fuel.saturating_add(FUEL_PER_BYTE * chunk.len() as u64);
        if bytes > max {
            return Err(ActivationRefusal::SnapshotTooLong { max }.into());
        }
        take(chunk)?;
    }
}

/// Creates an instance of `incoming`, and initialises it with the application's configuration.
fn create_instance(incoming: Arc<CompiledModule>, limits: &Limits, config: &[u8]) -> Result<Guest, SwapError> {
    let mut live = Guest::live(incoming, limits).map_err(refused_at_begin)?;
    match live.begin(config) {
        Ok(()) => Ok(live),
        Err(Halt::ModuleRefused(_)) if live.take_limit_reached() => Err(out_of_memory(0, limits)),
        Err(halt) => Err(refused_at_begin(halt)),
    }
}

fn refused_at_begin(halt: Halt) -> SwapError {
    match halt {
        Halt::ModuleRefused(LoadError::Call { call, reason }) => {
            ActivationRefusal::Begin { call: call.to_owned(), reason }.into()
        }
        Halt::ModuleRefused(error) => ActivationRefusal::from(error).into(),
        halt => SwapError::Halt(halt),
    }
}

fn snapshot_failed(failure: Failure, bytes: u64, fuel: u64) -> SwapError {
    match failure {
        Failure::Trap(Trap { kind: TrapKind::OutOfFuel, .. }) => {
            ActivationRefusal::SnapshotOutOfFuel { bytes, fuel }.into()
        }
        Failure::Trap(trap) => ActivationRefusal::SnapshotTrapped { bytes, trap }.into(),
        Failure::Halt(halt) => SwapError::Halt(halt),
    }
}

fn out_of_memory(bytes: u64, limits: &Limits) -> SwapError {
    ActivationRefusal::OutOfMemory { bytes, pages: limits.memory_pages }.into()
}

/// The new instance while it receives the state.
struct StateReceiver {
    live: Guest,
    schema: u32,
    fuel: u64,
    /// How many bytes of the state the new instance has received.
    restored_bytes: u64,
    /// Size of the chunk that waits in the new instance's input buffer, or 0. It is restored only once the next chunk
    /// is known, because `rsm_restore` must be told which chunk is the last.
    pending_bytes: usize,
}

impl StateReceiver {
    fn receive(&mut self, chunk: &[u8]) -> Result<(), SwapError> {
        for piece in chunk.chunks(self.live.input_capacity()) {
            if self.pending_bytes > 0 {
                self.restore_pending(false)?;
            }
            self.live.put(piece);
            self.pending_bytes = piece.len();
        }
        Ok(())
    }

    fn restore_pending(&mut self, last: bool) -> Result<(), SwapError> {
        let bytes = self.restored_bytes;
        self.restored_bytes += self.pending_bytes as u64;
        self.fuel = self.fuel.saturating_add(FUEL_PER_BYTE * self.pending_bytes as u64);
        self.live.take_limit_reached(); // Reset the flag: earlier failures to grow didn't matter.
        match self.live.restore_piece(self.pending_bytes, self.schema, last, &mut self.fuel) {
            Ok(Ok(())) => Ok(()),
            Ok(Err((code, reason))) => Err(ActivationRefusal::RestoreRefused { bytes, code, reason }.into()),
            Err(Failure::Halt(halt)) => Err(SwapError::Halt(halt)),
            Err(Failure::Trap(Trap { kind: TrapKind::OutOfFuel, .. })) => {
                Err(ActivationRefusal::RestoreOutOfFuel { bytes, fuel: self.live.limits.restore_fuel }.into())
            }
            Err(Failure::Trap(_)) if self.live.take_limit_reached() => Err(out_of_memory(bytes, &self.live.limits)),
            Err(Failure::Trap(trap)) => Err(ActivationRefusal::RestoreTrapped { bytes, trap }.into()),
        }
    }
}
