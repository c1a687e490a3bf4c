//! Watches a call whenever the engine finds its fuel, or a slice of it, used up.
//!
//! wasmtime's call hook runs before that is handled, with the module's stack still in place. The engine charges a unit
//! for each byte of `memory.fill` or `memory.copy`, and checks the fuel before it writes. So a slice that is far
//! overdrawn announces a large write, which no later check could interrupt.

use wasmtime::{CallHook, FrameInfo, StoreContextMut, WasmBacktrace};

use super::instance::Host;
use crate::host_memory::Lease;

/// The fuel after which a call in slices is suspended: some 15 µs of computing.
pub(super) const SLICE_FUEL: u64 = 1 << 16;
/// From this size on, a write is promised before it happens.
const LARGE_WRITE_BYTES: u64 = 1 << 20;

/// A call in slices, whose memory is a lease.
pub(super) struct Slices {
    pub(super) lease: Lease,
    /// The fuel that was left after the last slice.
    pub(super) fuel_left: u64,
    pub(super) promised_bytes: u64,
}

/// The call hook of all stores.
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
            // The call is suspended next, and isn't resumed if this revokes its lease.
            slices.lease.promise(bytes as usize);
        }
    }
    Ok(())
}
