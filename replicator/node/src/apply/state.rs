//! The state that the apply loop publishes about its machine.

use std::{sync::Arc, time::Duration};

use replicator_machine::{
    CopyDuration, CostlyTimer, Erasure, Genesis, LogTime, LoginTable, ModuleSpan, Outcome, PendingFetches,
    RequestResult, TrapKind, host_memory_limit,
    limits::{Fullness, Limits},
};
use replicator_types::{Digest, Lineage, LogIndex, ModuleHash, Position};

use super::ApplyLoop;

/// The state of the machine after a batch.
#[derive(Debug, Clone, Default)]
pub struct AppliedState {
    pub position: Option<Position>,
    pub digest: Digest,
    /// The genesis entry with the current limits. None until it is applied.
    pub(crate) genesis: Option<Arc<Genesis>>,
    /// All lineages so far, oldest first.
    pub lineages: Arc<[Lineage]>,
    /// The log's time. None before the genesis entry.
    pub time: Option<LogTime>,
    pub wants_ticks: bool,
    /// How often the machine was replaced, by one from an image or a rebuilt one.
    pub(crate) replacements: u64,
    /// Whether sessions that many callers share are hidden from the module.
    pub(crate) hides_shared_sessions: bool,
    /// Whether the module's description has the word `sdk`.
    pub(crate) module_names_sdk: bool,
    pub sessions: u64,
    /// The logins of browsers. Empty before feature level 3.
    pub(crate) logins: LoginTable,
    /// The module's HTTP requests that have no answer yet.
    pub fetches: PendingFetches,
    /// Whether the module's HTTP requests wait until an operator releases them.
    pub holds_fetches: bool,
    /// Number of the module's timers that keep failing.
    pub failing_timers: u64,
    pub(crate) costly_timer: Option<CostlyTimer>,
    /// The size of the module's memory.
    pub memory_bytes: u64,
    /// Traps since this machine was created, without those in replayed entries.
    pub traps: u64,
    /// Fuel used by log entries that didn't trap, since the machine was created.
    pub fuel: u64,
    /// The longest pause for a copy of the module's memory since the last image was started.
    pub longest_copy: CopyDuration,
    /// The active module's own description.
    pub module: String,
    /// All modules so far and where each became active. The last one is active now.
    pub modules: Arc<[ModuleSpan]>,
    /// The last successful activation by this machine, and how long it paused the machine.
    pub last_switch: Option<(LogIndex, Duration)>,
    /// When the traces of deleted data were last erased.
    pub last_erasure: Erasure,
    /// The module that must be fetched from a peer before the machine can continue.
    pub awaited_module: Option<ModuleHash>,
    /// The wasm engine to which the cluster was upgraded, if this program has another one. The machine then applies
    /// nothing more.
    pub awaited_engine: Option<String>,
    /// Bytes of entries applied since the last image was started, or since the machine was created. An entry that has
    /// used much fuel counts as more bytes than it has (`FUEL_PER_BYTE` in `executing.rs`).
    pub bytes_since_image: u64,
    /// The last entry whose swap has taken so long that a restart shouldn't repeat it.
    pub last_costly_swap: Option<LogIndex>,
    /// The cluster's feature level; 0 before the genesis entry.
    pub level: u8,
    /// How much is in use of each limit that the application's data can exhaust.
    pub fullness: Vec<Fullness>,
    /// How many requests in a row, up to the last one, have failed because the module's memory is full.
    pub memory_refusals: u32,
    /// Why the machine has halted, or None.
    pub halted: Option<String>,
}

/// The fields of [`AppliedState`] that rarely change, so that watchers don't wake up for every batch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SlowState {
    pub(crate) modules: Arc<[ModuleSpan]>,
    pub(crate) awaited_engine: Option<String>,
    /// The bytes of entries applied since the last image was started, rounded down so that the value rarely changes.
    pub(crate) bytes_since_image: u64,
    pub(crate) last_costly_swap: Option<LogIndex>,
    pub(crate) fetches: PendingFetches,
    pub(crate) holds_fetches: bool,
    pub(crate) last_erasure: Erasure,
}

impl SlowState {
    pub(super) fn of(state: &AppliedState) -> Self {
        let bytes = state.bytes_since_image;
        // Keep five binary digits, so the result is at most 6 % too low.
        let beyond = (u64::BITS - bytes.leading_zeros()).saturating_sub(5);
        Self {
            modules: state.modules.clone(),
            awaited_engine: state.awaited_engine.clone(),
            bytes_since_image: bytes >> beyond << beyond,
            last_costly_swap: state.last_costly_swap,
            fetches: state.fetches.clone(),
            holds_fetches: state.holds_fetches,
            last_erasure: state.last_erasure,
        }
    }
}

impl AppliedState {
    #[must_use]
    pub fn index(&self) -> Option<LogIndex> {
        self.position.map(|position| position.index)
    }

    #[must_use]
    pub fn active_module(&self) -> Option<ModuleHash> {
        self.modules.last().map(|span| span.module)
    }

    /// Returns the module that was active before the current one.
    #[must_use]
    pub fn previous_module(&self) -> Option<ModuleHash> {
        self.modules.iter().rev().nth(1).map(|span| span.module)
    }

    /// Returns the modules that this node must be able to run: the active one and the one for a rollback.
    pub(crate) fn runnable(&self) -> Vec<ModuleHash> {
        self.active_module().into_iter().chain(self.previous_module()).collect()
    }

    /// Counts the requests in a row that found the module's memory full. Call it for each entry.
    #[inline]
    pub(super) fn count_memory_refusal(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::Executed { result: RequestResult::Trap(trap), .. } if trap.kind == TrapKind::OutOfMemory => {
                self.memory_refusals = self.memory_refusals.saturating_add(1);
            }
            // Another module or limit may have enough memory.
            Outcome::Executed { .. } | Outcome::Activated { .. } | Outcome::LimitsSet | Outcome::Erased => {
                self.memory_refusals = 0
            }
            _ => {}
        }
    }

    /// Records an activation and its duration, and logs it unless that `was_logged` before.
    pub(super) fn activated(
        &mut self,
        module: ModuleHash,
        at: LogIndex,
        outcome: &Outcome,
        took: Duration,
        was_logged: bool,
    ) {
        if let Outcome::Activated { .. } = outcome {
            self.last_switch = Some((at, took));
        }
        match outcome {
            _ if was_logged => {}
            Outcome::Activated { previous, state_bytes, .. } => {
                let took_ms = took.as_millis();
                tracing::info!(%module, %previous, state_bytes, index = at.0, took_ms, "activated another module");
            }
            Outcome::ActivationRefused(refusal) => {
                tracing::warn!(%module, index = at.0, took_ms = took.as_millis(), %refusal, "refused an activation");
            }
            _ => {}
        }
    }
}

impl ApplyLoop {
    pub(super) fn publish(&mut self) {
        if self.machine_dropped {
            return; // The state published earlier remains valid.
        }
        let (machine, state) = (&self.machine, &mut self.state);
        let stats = machine.stats();
        let limits = machine.genesis().map(|genesis| &genesis.limits);
        if limits != state.genesis.as_ref().map(|genesis| &genesis.limits) {
            state.genesis = machine.genesis().cloned().map(Arc::new);
            state.genesis.iter().for_each(|genesis| warn_of_memory(&genesis.limits));
        }
        if state.lineages.len() != machine.lineages().len() {
            state.lineages = machine.lineages().into();
        }
        if *state.modules != *machine.modules() {
            state.modules = machine.modules().into();
        }
        let traps = stats.traps.saturating_sub(self.old_traps);
        if traps > state.traps {
            let last = machine.last_trap().map(tracing::field::display);
            tracing::warn!(traps, last, "the module trapped; its effects were rolled back");
        }
        // A new machine begins with an empty `state`, so it may be behind its predecessor.
        let (published, applied) = (state.index(), machine.applied().map(|at| at.index));
        assert!(applied >= published, "the applied index went back from {published:?} to {applied:?}");
        state.position = machine.applied();
        state.digest = machine.digest();
        state.time = machine.time();
        state.wants_ticks = machine.wants_ticks();
        state.hides_shared_sessions = machine.hides_shared_sessions();
        state.sessions = stats.sessions;
        state.logins = machine.logins();
        state.fetches = machine.pending_fetches();
        state.holds_fetches = machine.holds_fetches();
        state.last_erasure = machine.last_erasure();
        state.failing_timers = stats.failing_timers;
        if let Some(timer) = stats.costly_timer.as_ref().filter(|_| stats.costly_timer != state.costly_timer) {
            let description = String::from_utf8_lossy(&timer.description).replace(char::is_control, " ");
            tracing::warn!("a timer has used {} % of its fuel: {description:.300}", timer.percent);
        }
        state.costly_timer = stats.costly_timer;
        state.memory_bytes = stats.memory_bytes;
        state.traps = traps;
        state.fuel = machine.fuel();
        state.longest_copy = machine.longest_copy();
        if state.module != stats.module_description {
            state.module_names_sdk = replicator_machine::description::word(&stats.module_description, "sdk").is_some();
        }
        state.module = stats.module_description;
        state.fullness = stats.fullness;
        state.level = machine.level().unwrap_or_default();
        state.awaited_engine = machine.awaits_engine().map(str::to_owned);
        self.published.send_replace(state.clone());
        let slow_state = SlowState::of(state);
        self.published_slow_state.send_if_modified(|known| {
            let changed = *known != slow_state;
            *known = slow_state;
            changed
        });
    }
}

/// Logs a warning if the module's memory limit is higher than what this host allows.
fn warn_of_memory(limits: &Limits) {
    let Some(host) = host_memory_limit() else { return };
    if limits.memory_bytes() as u64 > host / 4 * 3 {
        tracing::warn!(
            "the cluster's module may have {} MiB of memory, and this node's container, or control group, is limited to {} MiB: should \
             the module come to need more than fits, this node halts; give it more memory before",
            limits.memory_bytes() >> 20,
            host >> 20
        );
    }
}
