//! The status of the state machine, which the apply loop publishes to other tasks.

use std::{sync::Arc, time::Duration};

use replicator_machine::{
    CopyDuration, CostlyTimer, Erasure, Genesis, LogTime, LoginTable, ModuleSpan, Outcome, PendingFetches,
    RequestResult, TrapKind, host_memory_limit,
    limits::{Fullness, Limits},
};
use replicator_types::{Digest, Lineage, LogIndex, ModuleHash, Position};

use super::{ApplyLoop, Swap};

/// The status of the state machine, as last published by the apply loop.
#[derive(Debug, Clone, Default)]
pub struct AppliedState {
    pub position: Option<Position>,
    pub digest: Digest,
    /// The genesis entry, updated with the current limits. `None` until the genesis entry is applied.
    pub(crate) genesis: Option<Arc<Genesis>>,
    /// The ids of all histories so far, oldest first. Each recovery or restore adds a lineage.
    pub lineages: Arc<[Lineage]>,
    /// The time according to the applied entries. `None` before the genesis entry.
    pub time: Option<LogTime>,
    pub wants_ticks: bool,
    /// Number of times that this process has replaced the state machine, from an image or by a rebuild.
    pub(crate) replacements: u64,
    /// True if sessions that a node shares among many callers are hidden from the module.
    pub(crate) hides_shared_sessions: bool,
    pub sessions: u64,
    /// Browser logins.
    pub(crate) logins: LoginTable,
    /// The module's outgoing HTTP requests whose responses aren't logged yet.
    pub fetches: PendingFetches,
    /// True if the module's HTTP requests are suspended until an operator releases them.
    pub holds_fetches: bool,
    /// Number of the module's timers that keep failing.
    pub failing_timers: u64,
    pub(crate) costly_timer: Option<CostlyTimer>,
    /// Size of the module's linear memory.
    pub memory_bytes: u64,
    /// Number of wasm traps since this state machine was created, excluding replayed entries.
    pub traps: u64,
    /// Fuel consumed since this state machine was created, excluding entries that trapped.
    pub fuel: u64,
    /// The longest pause for copying the module's memory since the last image was started.
    pub longest_copy: CopyDuration,
    /// The active module's own description.
    pub module: String,
    /// All modules so far, oldest first, with the positions of their activations. The last module is active.
    pub modules: Arc<[ModuleSpan]>,
    /// The swap that blocks the apply loop now.
    pub swap: Option<Swap>,
    /// Log index and duration of the last successful activation that this state machine executed.
    pub last_switch: Option<(LogIndex, Duration)>,
    /// Log index and time of the last erasure, which removes the traces of deleted data.
    pub last_erasure: Erasure,
    /// The missing module that blocks the apply loop until it is fetched from a peer.
    pub awaited_module: Option<ModuleHash>,
    /// The wasm engine to which the cluster was upgraded, if this binary has a different engine. No further entries are
    /// applied then.
    pub awaited_engine: Option<String>,
    /// Bytes of log applied since the last image was started, or since the state machine was created. An entry counts
    /// as `max(size, fuel / FUEL_PER_BYTE)`.
    pub bytes_since_image: u64,
    /// Index of the last module swap or limit change that was slow enough to trigger an image, so that restarts don't
    /// replay it.
    pub last_costly_swap: Option<LogIndex>,
    /// The cluster's feature level; 0 before the genesis entry.
    pub level: u8,
    /// Usage of each limit that the application's data can exhaust.
    pub fullness: Vec<Fullness>,
    /// Number of consecutive requests, up to the latest, that trapped because the module's memory is full.
    pub memory_refusals: u32,
    /// Why the state machine has halted, if it has.
    pub halted: Option<String>,
}

/// The fields of [`AppliedState`] that rarely change, so that watchers don't wake up for every batch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SlowState {
    pub(crate) modules: Arc<[ModuleSpan]>,
    pub(crate) awaited_engine: Option<String>,
    /// [`AppliedState::bytes_since_image`], rounded down so that the value rarely changes.
    pub(crate) bytes_since_image: u64,
    pub(crate) last_costly_swap: Option<LogIndex>,
    pub(crate) fetches: PendingFetches,
    pub(crate) holds_fetches: bool,
    pub(crate) last_erasure: Erasure,
}

impl SlowState {
    pub(super) fn of(state: &AppliedState) -> Self {
        let bytes = state.bytes_since_image;
        // Keep the five most significant bits, so the result is less than 1/16 too low.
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

    /// Returns the modules that this node must be able to run: the active module and, for a rollback, the previous
    /// module.
    pub(crate) fn runnable(&self) -> Vec<ModuleHash> {
        self.active_module().into_iter().chain(self.previous_module()).collect()
    }

    /// Updates `memory_refusals` with the `outcome` of the entry at `at`.
    #[inline]
    pub(super) fn count_memory_refusal(&mut self, at: Position, outcome: &Outcome) {
        match outcome {
            // A client has resent a slow request, and gets the stored result again.
            Outcome::Executed { position, .. } if *position != at => {}
            Outcome::Executed { result: RequestResult::Trap(trap), .. } if trap.kind == TrapKind::OutOfMemory => {
                self.memory_refusals = self.memory_refusals.saturating_add(1);
            }
            // A request didn't run out of memory, or a new instance or limit may have made memory available.
            Outcome::Executed { .. }
            | Outcome::Activated { .. }
            | Outcome::LimitsSet
            | Outcome::Erased
            | Outcome::AppConfigSet => self.memory_refusals = 0,
            _ => {}
        }
    }

    /// Records a successful activation in `last_switch`. Logs success or rejection, unless `was_logged`.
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
        // The published copy shares the configuration's buffer, so comparing addresses suffices.
        let is_same = |(now, published): (&Genesis, &Genesis)| {
            now.limits == published.limits && std::ptr::eq(&*now.app_config, &*published.app_config)
        };
        if !machine.genesis().zip(state.genesis.as_deref()).is_some_and(is_same) {
            state.genesis = machine.genesis().cloned().map(Arc::new);
            state.genesis.iter().for_each(|genesis| warn_of_memory(&genesis.limits));
        }
        if state.lineages.len() != machine.lineages().len() {
            state.lineages = machine.lineages().into();
        }
        if *state.modules != *machine.modules() {
            state.modules = machine.modules().into();
        }
        self.module_log.set_applied(machine.applied().unwrap_or_default().index);
        if state.last_erasure != machine.last_erasure() {
            self.module_log.erase_before(machine.last_erasure().index);
        }
        // Replacing the state machine resets `state`, so this holds even if the replacement is behind its predecessor.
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
        state.traps = stats.traps.saturating_sub(self.old_traps);
        state.fuel = machine.fuel();
        state.longest_copy = machine.longest_copy();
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

/// Logs a warning if the module's memory limit exceeds 3/4 of this process's cgroup memory limit.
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

#[cfg(test)]
mod tests {
    use replicator_machine::Trap;

    use super::*;

    #[test]
    fn resent_request_counts_as_one_memory_refusal() {
        let (mut state, position) = (AppliedState::default(), Position::new(1, 7));
        let result = RequestResult::Trap(Trap::of(TrapKind::OutOfMemory));
        let outcome = Outcome::Executed { result, position, digest: Digest::default() };
        (7..10).for_each(|index| state.count_memory_refusal(Position::new(1, index), &outcome));
        assert_eq!(state.memory_refusals, 1);
    }
}
