//! Module swap: a new instance takes over the logical state of the live instance (safety rule 21,
//! `docs/reference/guest-abi.md`).
//!
//! The old module exports its snapshot from a copy-on-write fork, on a separate thread ([`export`]). Concurrently, the
//! new module restores the chunks into its own memory ([`restore`]). The live instance is untouched until both have
//! succeeded, so a failure only has to drop the fork and the new instance.
//!
//! *Invariant:* the result doesn't depend on the timing of the two threads. The new module always gets the same chunks,
//! and an export failure is reported only after all earlier chunks have been consumed.

use std::sync::Arc;

use bytes::Bytes;
use replicator_module::{
    activation::ActivationRefusal,
    limits::{Limits, PAGE_BYTES},
    load::LoadError,
    rules::Rules,
};

use crate::{
    guest::{Fuel, Guest, LONG_FUEL_PER_BYTE, Setup},
    halt::Halt,
    host_memory::Rank,
    program::CompiledModule,
    stack,
};

mod export;
mod rehearsal;
mod restore;

use export::Export;
pub use export::StateReader;
pub use rehearsal::Rehearsal;

/// Extra snapshot and restore fuel per transferred byte, at feature levels without `Rules::has_pipes`.
pub(crate) const FUEL_PER_BYTE: u64 = 64;
/// Extra snapshot and restore fuel at feature levels with `Rules::has_pipes`, per transferred byte and per byte of the
/// old module's memory. A module may traverse its whole memory before writing the first byte, or after reading the
/// last.
const GROWING_FUEL_PER_BYTE: u64 = 256;
/// Extra snapshot fuel for an erasure, per byte of memory, because the module may rewrite compressed indexes.
const ERASURE_FUEL_PER_BYTE: u64 = 2_048;
/// With `Rules::has_pipes`, a snapshot may have `max(memory limit, SNAPSHOT_GROWTH_MAX * memory size)` bytes.
/// Serialized field names can outweigh their values.
const SNAPSHOT_GROWTH_MAX: u64 = 16;
/// The highest possible memory limit: 4 GiB minus one wasm page.
const MEMORY_BYTES_MAX: u64 = replicator_module::limits::MEMORY_PAGES_MAX as u64 * PAGE_BYTES as u64;

/// Error of a module swap or a state export.
#[derive(Debug, thiserror::Error)]
pub enum SwapError {
    /// The swap was rejected, for example because a module trapped or is incompatible. All replicas reach the same
    /// result, and the state is unchanged.
    #[error(transparent)]
    Refused(#[from] ActivationRefusal),
    /// The host failed. Other replicas may succeed, so this must never become the outcome of a log entry.
    #[error(transparent)]
    Halt(#[from] Halt),
}

/// The resources granted to a swap's snapshot or restore, beyond the cluster's limits.
#[derive(Debug, Clone, Copy)]
struct Allowance {
    /// True if a module may stream its whole state in one call, through a host function (the *pipe*).
    may_use_pipe: bool,
    /// Fuel added up front to the `snapshot_fuel` or `restore_fuel` limit.
    fuel: u64,
    /// Fuel added for each transferred byte.
    fuel_per_byte: u64,
    snapshot_bytes_max: u64,
}

impl Allowance {
    /// Returns the allowance for transferring the state of `fork` under `rules`, and sets the fork's stack budget. With
    /// `rules.has_pipes`, also raises the fork's memory limit, because a module without a pipe may buffer its whole
    /// snapshot.
    fn grant(fork: &mut Guest, rules: Rules, rank: Rank) -> Self {
        let (limit, memory) = (fork.limits.memory_bytes() as u64, fork.memory().len() as u64);
        fork.set_stack_budget(stack::budget_bytes(rules));
        if !rules.has_pipes {
            return Self { may_use_pipe: false, fuel: 0, fuel_per_byte: FUEL_PER_BYTE, snapshot_bytes_max: limit };
        }
        let snapshot_bytes_max = limit.max(SNAPSHOT_GROWTH_MAX * memory);
        fork.allow_growth((memory + snapshot_bytes_max).min(MEMORY_BYTES_MAX) as usize, rank);
        let fuel_per_byte = GROWING_FUEL_PER_BYTE;
        Self { may_use_pipe: true, fuel: fuel_per_byte * memory, fuel_per_byte, snapshot_bytes_max }
    }

    /// Returns the fuel for a snapshot or a restore, given the cluster's `limit` for it.
    const fn fuel(self, limit: u64) -> Fuel {
        Fuel { left: limit + self.fuel, per_byte: self.fuel_per_byte }
    }
}

/// A pending module swap: the new module, and all other inputs that determine the result, except the current state.
pub struct Swap {
    incoming: Arc<CompiledModule>,
    /// The limits of the new instance.
    limits: Limits,
    config: Bytes,
    rules: Rules,
    setup: Setup,
    is_erasure: bool,
    /// True for a dry run, which fails immediately if the host lacks memory. A real swap waits for memory.
    is_rehearsal: bool,
}

/// The new instance, after it has taken over the state.
pub(crate) struct Successor {
    pub(crate) guest: Guest,
    /// Size of the logical state.
    pub(crate) state_bytes: u64,
    /// Estimated host memory that the old module needed for the export.
    export_memory_bytes: u64,
}

impl Swap {
    /// Describes a swap to `incoming`, which gets these `limits` and the application's `config`.
    pub fn new(incoming: Arc<CompiledModule>, limits: Limits, config: Bytes, rules: Rules, setup: Setup) -> Self {
        Self { incoming, limits, config, rules, setup, is_erasure: false, is_rehearsal: false }
    }

    /// Marks this swap as an erasure: the old module should omit all remnants of deleted data from its snapshot.
    pub fn erasing(self) -> Self {
        Self { is_erasure: true, ..self }
    }

    /// Instantiates the new module, and transfers to it the logical state of `fork`, a copy of the live instance.
    pub(crate) fn run(self, mut fork: Guest) -> Result<Successor, SwapError> {
        let mut guest = self.create_instance()?;
        let rank = if self.is_rehearsal { Rank::Swap } else { Rank::Log };
        let (schema, mut allowance) = (fork.info().schema(), Allowance::grant(&mut fork, self.rules, rank));
        let mut export_allowance = allowance;
        if self.is_erasure && self.rules.gives_setup {
            fork.put_erasure(self.setup.time_us);
            export_allowance.fuel += ERASURE_FUEL_PER_BYTE * fork.memory().len() as u64;
        }
        // The new module asked for extra fuel through `rsm_plan`, for example for a migration. The export gets none.
        if guest.planned_fuel > 0 {
            allowance.fuel += guest.planned_fuel + LONG_FUEL_PER_BYTE * fork.memory().len() as u64;
        }
        let export = restore::restore(&mut guest, Export::start(fork, export_allowance)?, schema, allowance)?;
        Ok(Successor { guest, state_bytes: export.consumed_bytes, export_memory_bytes: export.memory_bytes })
    }

    /// Creates an instance of the new module, and initialises it with the application's configuration.
    fn create_instance(&self) -> Result<Guest, SwapError> {
        let mut guest = Guest::live(Arc::clone(&self.incoming), &self.limits).map_err(init_error)?;
        guest.set_stack_budget(stack::budget_bytes(self.rules));
        if self.is_rehearsal {
            guest.allow_growth(self.limits.memory_bytes(), Rank::Swap);
        }
        if self.rules.gives_setup {
            guest.put_setup(self.setup);
        }
        guest.allows_long_work = self.rules.allows_long_work;
        match guest.begin(&self.config, true) {
            Ok(()) => Ok(guest),
            Err(Halt::ModuleRefused(_)) if guest.take_limit_reached() => Err(out_of_memory(0, &self.limits)),
            Err(halt) => Err(init_error(halt)),
        }
    }
}

/// Classifies an error from instantiating or initializing the new module: a faulty module rejects the swap, and a host
/// failure remains a halt.
fn init_error(halt: Halt) -> SwapError {
    match halt {
        Halt::ModuleRefused(LoadError::Call { call, reason }) => {
            ActivationRefusal::Begin { call: call.to_owned(), reason }.into()
        }
        Halt::ModuleRefused(error) => ActivationRefusal::from(error).into(),
        halt => SwapError::Halt(halt),
    }
}

fn out_of_memory(bytes: u64, limits: &Limits) -> SwapError {
    ActivationRefusal::OutOfMemory { bytes, pages: limits.memory_pages }.into()
}
