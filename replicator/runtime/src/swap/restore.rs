//! Passes the logical state to the new module of a swap.

use replicator_module::{
    activation::ActivationRefusal,
    trap::{Trap, TrapKind},
};

use super::{Allowance, Export, SwapError, out_of_memory};
use crate::guest::{Failure, Fuel, Guest, Pipe};

/// Has `guest` restore the whole `export`, whose format is `schema`. Returns the finished export.
pub(super) fn restore(
    guest: &mut Guest,
    export: Export,
    schema: u32,
    allowance: Allowance,
) -> Result<Export, SwapError> {
    let fuel = allowance.fuel(guest.limits.restore_fuel);
    if allowance.may_use_pipe && guest.has_pipe() {
        restore_through_pipe(guest, export, schema, fuel)
    } else {
        restore_chunks(guest, export, schema, fuel)
    }
}

/// Calls `rsm_restore` for each chunk, or for its pieces if it is longer than the input buffer.
fn restore_chunks(guest: &mut Guest, mut export: Export, schema: u32, mut fuel: Fuel) -> Result<Export, SwapError> {
    loop {
        let bytes_before = export.consumed_bytes;
        let unread = export.unread()?;
        let len = unread.len().min(guest.input_capacity());
        guest.put(&unread[..len]);
        export.consume(len);
        let is_last = export.unread()?.is_empty();
        fuel.add_bytes(len);
        guest.take_limit_reached(); // Reset the flag: the module survived any earlier failure to grow.
        let restored = guest.restore_piece(len, schema, is_last, &mut fuel.left);
        check_restored(guest, restored, bytes_before)?;
        if is_last {
            return Ok(export);
        }
    }
}

fn restore_through_pipe(guest: &mut Guest, export: Export, schema: u32, fuel: Fuel) -> Result<Export, SwapError> {
    guest.take_limit_reached();
    let (reader, restored) = guest.read_state(schema, ChunkReader { export, failure: None }, fuel);
    let ChunkReader { mut export, failure } = reader;
    failure.map_or(Ok(()), Err)?;
    let bytes = export.consumed_bytes;
    check_restored(guest, restored, bytes)?;
    if !export.unread()?.is_empty() {
        let reason = "it has left a part of the state unread".to_owned();
        return Err(ActivationRefusal::RestoreRefused { bytes, code: 0, reason }.into());
    }
    Ok(export)
}

/// Converts the result of a restore call to the swap's result. `bytes` is the position in the state to report on error.
fn check_restored(
    guest: &mut Guest,
    restored: Result<Result<(), (u32, String)>, Failure>,
    bytes: u64,
) -> Result<(), SwapError> {
    match restored {
        Ok(Ok(())) => Ok(()),
        Ok(Err((code, reason))) => Err(ActivationRefusal::RestoreRefused { bytes, code, reason }.into()),
        Err(Failure::Halt(halt)) => Err(SwapError::Halt(halt)),
        Err(Failure::Trap(Trap { kind: TrapKind::OutOfFuel, .. })) => {
            Err(ActivationRefusal::RestoreOutOfFuel { bytes, fuel: guest.limits.restore_fuel }.into())
        }
        Err(Failure::Trap(_)) if guest.take_limit_reached() => Err(out_of_memory(bytes, &guest.limits)),
        Err(Failure::Trap(trap)) => Err(ActivationRefusal::RestoreTrapped { bytes, trap }.into()),
    }
}

/// The host's end of the new module's pipe.
struct ChunkReader {
    export: Export,
    /// Why the export has failed.
    failure: Option<SwapError>,
}

impl Pipe for ChunkReader {
    fn transfer(&mut self, buffer: &mut [u8]) -> Option<usize> {
        self.export.read(buffer).map_err(|error| self.failure = Some(error)).ok()
    }
}
