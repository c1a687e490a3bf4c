//! A wasmtime call hook that runs whenever a call exhausts its fuel, or a *slice* of it (the async yield interval).
//!
//! The hook runs before wasmtime traps or yields, so it can still capture the guest's stack. wasmtime charges one unit
//! per byte of `memory.fill` or `memory.copy`, and checks the fuel before writing. So a heavily overdrawn slice
//! announces a large write, which no later check could interrupt.

use wasmtime::{CallHook, FrameInfo, StoreContextMut, WasmBacktrace};

use super::instance::Host;
use crate::host_memory::Lease;

/// Fuel after which a long query yields: about 15 µs of execution.
pub(super) const SLICE_FUEL: u64 = 1 << 16;
/// Minimum size of a bulk write that is reserved in the query's lease before it happens.
const LARGE_WRITE_BYTES: u64 = 1 << 20;

/// The state of a long query, which yields after each slice of fuel and holds its memory as a lease.
pub(super) struct Slices {
    pub(super) lease: Lease,
    /// The fuel that was left after the last slice.
    pub(super) fuel_left: u64,
    pub(super) promised_bytes: u64,
}

/// The call hook of every store. Records the stack when fuel runs out, and reserves memory for large bulk writes.
pub(super) fn watch_fuel(mut store: StoreContextMut<'_, Host>, hook: CallHook) -> wasmtime::Result<()> {
    if !matches!(hook, CallHook::CallingHost) {
        return Ok(());
    }
    let fuel_left = store.get_fuel()?;
    if fuel_left == 0 {
        let stack = WasmBacktrace::force_capture(&store).frames().iter().map(FrameInfo::func_index).collect();
        store.data_mut().exhausted_in = stack;
    } else if let Some(slices) = &mut store.data_mut().slices
        && let Some(overdrawn) = slices.fuel_left.checked_sub(fuel_left.saturating_add(SLICE_FUEL))
    {
        slices.fuel_left = fuel_left;
        let bytes = if overdrawn >= LARGE_WRITE_BYTES { overdrawn } else { 0 };
        if bytes > 0 || slices.promised_bytes > 0 {
            slices.promised_bytes = bytes;
            // The call yields next, and isn't resumed if this revokes its lease.
            slices.lease.promise(bytes as usize);
        }
    }
    Ok(())
}
