//! Module activation: a new instance takes over the logical state of the running one (safety rule 21,
//! `docs/reference/guest-abi.md`).
//!
//! The old module exports its snapshot in a copy, a private view of the live memory, so that the calls change nothing.
//! It runs on a thread of its own ([`export`]), while the new module restores the chunks in its own memory
//! ([`restore`]). The live instance is unchanged until everything has succeeded. After any failure, the copy and the
//! new instance are dropped.
//!
//! *Invariant:* the result doesn't depend on the timing of the two threads. The new module gets the same chunks in any
//! case, and a failure of the old module counts only once the new one has read everything before it.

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

/// Fuel that each byte of the state adds to the limits for snapshots and restores, without the rule `has_pipes`.
pub(crate) const FUEL_PER_BYTE: u64 = 64;
/// Fuel that each byte of the state adds with the rule `has_pipes`, and each byte of the active module's memory too. A
/// module may work through all of its memory before it writes the first byte, or after it has read the last one.
const GROWING_FUEL_PER_BYTE: u64 = 256;
/// Further fuel for the snapshot of an erasure, for each byte of the memory. The module may rewrite compressed indexes.
const ERASURE_FUEL_PER_BYTE: u64 = 2_048;
/// How many times as large as the module's memory a snapshot may be. Names of fields can outweigh their values.
const SNAPSHOT_GROWTH_MAX: u64 = 16;
/// The largest memory that a limit can allow.
const MEMORY_BYTES_MAX: u64 = 65_535 * PAGE_BYTES as u64;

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

/// What the two modules may use in a swap, in addition to the cluster's limits.
#[derive(Debug, Clone, Copy)]
struct Allowance {
    may_use_pipe: bool,
    /// Fuel for the snapshot, and as much for the restore.
    fuel: u64,
    fuel_per_byte: u64,
    snapshot_bytes_max: u64,
}

impl Allowance {
    /// Returns the allowance under these `rules` for taking over from `fork`. Lets the memory of `fork` grow beyond
    /// the limit if the rules allow that, as a module without a pipe may need room for its whole snapshot.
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

/// A swap that is about to run: the new module, and everything else that decides the result except the state.
pub struct Swap {
    incoming: Arc<CompiledModule>,
    /// The limits of the new instance.
    limits: Limits,
    config: Bytes,
    rules: Rules,
    setup: Setup,
    is_erasure: bool,
    /// Whether the swap fails at once if this host lacks memory. Otherwise it waits for some.
    is_rehearsal: bool,
}

/// The new instance, after it has taken over the state.
pub(crate) struct Successor {
    pub(crate) guest: Guest,
    /// Size of the logical state.
    pub(crate) state_bytes: u64,
    /// An estimate of the memory that the old module took to write the state.
    export_memory_bytes: u64,
}

impl Swap {
    /// Describes a swap to `incoming`, which gets these `limits` and the application's `config`.
    pub fn new(incoming: Arc<CompiledModule>, limits: Limits, config: Bytes, rules: Rules, setup: Setup) -> Self {
        Self { incoming, limits, config, rules, setup, is_erasure: false, is_rehearsal: false }
    }

    /// Makes this swap an erasure.
    pub fn erasing(self) -> Self {
        Self { is_erasure: true, ..self }
    }

    /// Creates an instance of the new module, which takes over the logical state of `fork`, a copy of the running one.
    pub(crate) fn run(self, mut fork: Guest) -> Result<Successor, SwapError> {
        let mut guest = self.create_instance()?;
        let rank = if self.is_rehearsal { Rank::Swap } else { Rank::Log };
        let (schema, mut allowance) = (fork.info().schema(), Allowance::grant(&mut fork, self.rules, rank));
        let mut export_allowance = allowance;
        if self.is_erasure && self.rules.gives_setup {
            fork.put_erasure(self.setup.time_us);
            export_allowance.fuel += ERASURE_FUEL_PER_BYTE * fork.memory().len() as u64;
        }
        if guest.planned_fuel > 0 {
            allowance.fuel += guest.planned_fuel + LONG_FUEL_PER_BYTE * fork.memory().len() as u64;
        }
        let export = restore::restore(&mut guest, Export::start(fork, export_allowance)?, schema, allowance)?;
        Ok(Successor { guest, state_bytes: export.consumed_bytes, export_memory_bytes: export.memory_bytes })
    }

    /// Creates an instance of the new module, and initialises it with the application's configuration.
    fn create_instance(&self) -> Result<Guest, SwapError> {
        let mut guest = Guest::live(Arc::clone(&self.incoming), &self.limits).map_err(refused_at_begin)?;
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
            Err(halt) => Err(refused_at_begin(halt)),
        }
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

fn out_of_memory(bytes: u64, limits: &Limits) -> SwapError {
    ActivationRefusal::OutOfMemory { bytes, pages: limits.memory_pages }.into()
}
