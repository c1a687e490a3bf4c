//! Differential testing of a candidate module against the recorded module: both apply the same entries from the same
//! state.
//!
//! The *old* state machine applies the log as the replicas did, with all module swaps (*activations*). The *new* state
//! machine restores the old module's logical snapshot, as in a swap, and then applies the same entries. Only
//! client-visible results are compared: outcomes and pushes. At the end, the new module also restores the old module's
//! final snapshot. Comparing that state with the new state machine's reveals divergence, and comparing it with the old
//! snapshot reveals data loss.

use std::{
    ops::RangeInclusive,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use replicator_machine::{ActivationRefusal, AppliedEntry, Command, Entry, Machine, Outcome, Presenter};
use replicator_types::{LogIndex, ModuleHash, Position};

use crate::{
    CostliestCall, History, Losses, ModuleState, Modules, OfflineError, Progress, Replay, ShownEntry, StateDifferences,
    StrandedRuns, Tally,
    check::{find_lost_variables, is_typescript},
    client_response,
    history::first_entry,
    rehearsal::{assess_takeover, take_over},
    replay::READ_BYTES_MAX,
    spool::Spool,
    state::{active_module, find_unknown_timers},
    workflows::WaitingRuns,
};

/// From this state size on, the final restore is skipped if the first restore covered at least 95% of the final size,
/// no workflows are waiting, and both modules end with identical snapshots.
const LARGE_STATE_BYTES: u64 = 16 << 20;
/// Limit on the examples of each kind of difference.
pub const EXAMPLES_MAX: usize = 5;

/// How the results of an entry differ between the two modules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DifferenceKind {
    /// Both modules replied, differently.
    Response,
    /// Only one module trapped, or both did with different messages.
    Trap,
    /// The host's own outcome differs, typically because it rejected the request with only one of the modules.
    Refusal,
    /// The replies are equal, but the pushes differ.
    Pushes,
}

impl DifferenceKind {
    /// All kinds, in the order of their discriminants.
    pub const ALL: [Self; 4] = [Self::Response, Self::Trap, Self::Refusal, Self::Pushes];

    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Response => "response",
            Self::Trap => "trap",
            Self::Refusal => "refusal",
            Self::Pushes => "pushes",
        }
    }
}

/// A log entry whose result differs between the old and the new module.
#[derive(Debug, Clone)]
pub struct DifferingEntry {
    pub kind: DifferenceKind,
    pub position: Position,
    pub entry: Entry,
    /// The entry's result with the old module.
    pub old: AppliedEntry,
    /// The entry's result with the new module.
    pub new: AppliedEntry,
}

/// Counts differing results by kind, and keeps the first examples.
#[derive(Debug, Clone, Default)]
pub struct Differences {
    counts: [u64; DifferenceKind::ALL.len()],
    examples: Vec<DifferingEntry>,
}

impl Differences {
    #[must_use]
    pub const fn count(&self, kind: DifferenceKind) -> u64 {
        self.counts[kind as usize]
    }

    #[must_use]
    pub fn total(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The first [`EXAMPLES_MAX`] examples of each kind, in log order.
    #[must_use]
    pub fn examples(&self) -> &[DifferingEntry] {
        &self.examples
    }

    #[inline]
    pub(crate) fn compare(&mut self, position: Position, entry: &Entry, old: &AppliedEntry, new: AppliedEntry) {
        let Some(kind) = difference(old, &new) else { return };
        let count = &mut self.counts[kind as usize];
        *count += 1;
        if *count <= EXAMPLES_MAX as u64 {
            self.examples.push(DifferingEntry { kind, position, entry: entry.clone(), old: old.clone(), new });
        }
    }
}

/// Classifies the client-visible difference between two results of the same entry, if any.
#[inline]
fn difference(old: &AppliedEntry, new: &AppliedEntry) -> Option<DifferenceKind> {
    let kind = match (&old.outcome, &new.outcome) {
        (Outcome::Executed { result: a, .. }, Outcome::Executed { result: b, .. }) => {
            match (client_response(a), client_response(b)) {
                (a, b) if a == b => None,
                (Ok(_), Ok(_)) => Some(DifferenceKind::Response),
                _ => Some(DifferenceKind::Trap),
            }
        }
        (a, b) if a == b => None,
        _ => Some(DifferenceKind::Refusal),
    };
    kind.or_else(|| (old.pushes != new.pushes).then_some(DifferenceKind::Pushes))
}

/// The result of comparing the states of both modules at the end of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StateComparison {
    /// The new module reaches the same state by applying the log as by restoring the old module's final snapshot.
    Equal {
        /// Size of the logical snapshot.
        bytes: u64,
    },
    /// The two states differ.
    Differ {
        /// Size of the new module's snapshot after restoring the old module's final state.
        old_bytes: u64,
        /// Snapshot size of the state that the new module has reached by applying the log.
        new_bytes: u64,
        /// Offset of the first differing byte.
        at: u64,
    },
    /// The new module rejects the old module's final snapshot.
    Refused(ActivationRefusal),
}

/// The result of [`compare_modules`].
#[derive(Debug)]
pub struct ModuleComparison {
    /// Position at which the new module restored the old module's state. The comparison starts with the next entry.
    pub from: Position,
    pub to: Position,
    /// Hash and description of the active module.
    pub old: (ModuleHash, String),
    /// Hash and description of the new module.
    pub new: (ModuleHash, String),
    /// Size of the snapshot that the new module restored at `from`.
    pub state_bytes: u64,
    /// Statistics of the entries, and of their outcomes with the old module.
    pub tally: Tally,
    /// Number of traps, as `(old module, new module)`.
    pub traps: (u64, u64),
    pub differences: Differences,
    /// The [examples](Differences::examples) rendered as JSON, as `[old, new]`. The new module renders both, because
    /// two modules could render equal bytes differently.
    pub shown_examples: Vec<[ShownEntry; 2]>,
    pub states: StateComparison,
    /// Diff from the new module's state after restoring the final snapshot to its state after applying the log. `None`
    /// if the states are equal, or not [readable](ModuleState::readable).
    pub state_differences: Option<StateDifferences>,
    /// The data that a swap to the new module after the last entry would lose.
    pub losses: Losses,
    /// The waiting workflow runs that the new module couldn't continue if it were activated after the last entry.
    pub stranded: StrandedRuns,
    /// The request for which the new module has used the most fuel.
    pub costliest_call: Option<CostliestCall>,
    /// Time that the new module took to restore the old module's state. A real swap would pause the state machine that
    /// long.
    pub takeover: Duration,
    /// Problems that didn't stop the replay, such as corrupt images.
    pub notes: Vec<String>,
}

/// Compares the results of `module` with the recorded module's, up to the end of `entries`. The comparison starts after
/// the latest of: the start of `entries`, the newest image, the genesis entry, and the last module swap. `began` is
/// called at that point, once `module` has restored the state.
///
/// # Errors
/// If the history can't be replayed, or the cluster would reject the module.
pub fn compare_modules(
    history: &dyn History,
    module: Bytes,
    entries: RangeInclusive<LogIndex>,
    progress: Progress<'_>,
    began: &mut dyn FnMut(),
) -> Result<ModuleComparison, OfflineError> {
    let mut modules = Modules::with_fallback(history.modules());
    let hash = modules.add(module);
    let modules = Arc::new(modules);
    let (from, until) = entries.into_inner();
    let mut replay = begin_replay(history, until, &modules, progress)?;
    let activation = last_activation_entry(history, replay.next().max(from), until)?;
    replay.run_to(activation.unwrap_or(from), progress)?;
    let active_since = replay.machine().modules().last().map(|span| span.from.index);
    if activation.is_some() && activation != active_since {
        // The last swap was rejected, so restart from the last successful swap to compare more entries.
        drop(replay);
        replay = begin_replay(history, until, &modules, progress)?;
        replay.run_to(from.max(active_since.unwrap_or(from)), progress)?;
    }
    let mut new = NewMachine::of(replay.machine(), hash, &modules)?;
    began();
    replay.run(until, progress, |_, position, applied| new.apply(position, applied))?;
    let notes = replay.notes().to_vec();
    new.finish(replay.machine, hash, &modules, notes)
}

/// Starts a replay that can reach `until`, and applies the genesis entry if needed, so that a module is loaded.
fn begin_replay<'h>(
    history: &'h dyn History,
    until: LogIndex,
    modules: &Arc<Modules>,
    progress: Progress<'_>,
) -> Result<Replay<'h>, OfflineError> {
    let mut replay = Replay::begin(history, until, modules.clone())?;
    if replay.machine().genesis().is_none() {
        let (genesis, _) = first_entry(history, replay.next(), until)?.ok_or(OfflineError::Empty)?;
        replay.run_to(genesis.index, progress)?;
    }
    Ok(replay)
}

/// Finds the last entry of `next..=until` that activates a module, or tries to.
fn last_activation_entry(
    history: &dyn History,
    mut next: LogIndex,
    until: LogIndex,
) -> Result<Option<LogIndex>, OfflineError> {
    let mut found = None;
    while next <= until {
        let batch = history.entries(next, until.next(), READ_BYTES_MAX)?;
        next = batch.last().ok_or(OfflineError::Missing(next))?.position.index.next();
        for logged in batch {
            if let Some(Entry { command: Command::Activate { .. }, .. }) = logged.decode()? {
                found = Some(logged.position.index);
            }
        }
    }
    Ok(found)
}

/// The state machine that runs the candidate module, and the differences found so far.
struct NewMachine {
    machine: Machine,
    from: Position,
    state_bytes: u64,
    takeover: Duration,
    tally: Tally,
    differences: Differences,
    costliest_call: Option<CostliestCall>,
    /// The old state machine's trap count when the comparison started.
    traps: u64,
}

impl NewMachine {
    fn of(old: &mut Machine, hash: ModuleHash, modules: &Arc<Modules>) -> Result<Self, OfflineError> {
        let from = old.applied().unwrap_or_default();
        if old.active_module() == Some(hash) {
            return Err(OfflineError::SameModule(hash));
        }
        let mut machine = copy(old, modules)?;
        let began = Instant::now();
        let state_bytes = machine.replace_module(hash).map_err(OfflineError::at(from))?;
        let (tally, differences, traps) = (Tally::default(), Differences::default(), old.stats().traps);
        Ok(Self {
            machine,
            from,
            state_bytes,
            takeover: began.elapsed(),
            tally,
            differences,
            costliest_call: None,
            traps,
        })
    }

    #[inline]
    fn apply(&mut self, position: Position, old: Option<(&Entry, &AppliedEntry)>) -> Result<(), OfflineError> {
        match old {
            None => {
                self.machine.skip(position);
                self.tally.add_internal();
            }
            // Any swap in the compared range was rejected, so it changed nothing.
            Some((Entry { command: Command::Activate { .. }, .. }, _)) => self.machine.skip(position),
            Some((entry, old)) => {
                self.tally.add(entry, old);
                let new = self.machine.apply(position, entry).map(AppliedEntry::without_parts);
                let new = new.map_err(|source| OfflineError::Halt { position, source })?;
                CostliestCall::update(&mut self.costliest_call, &self.machine, position, (entry, &new));
                self.differences.compare(position, entry, old, new);
            }
        }
        Ok(())
    }

    fn finish(
        self,
        mut old: Machine,
        hash: ModuleHash,
        modules: &Arc<Modules>,
        notes: Vec<String>,
    ) -> Result<ModuleComparison, OfflineError> {
        let (old_stats, new_stats) = (old.stats(), self.machine.stats());
        let mut presenter = Presenter::new(active_module(&self.machine, &**modules)?);
        let shown_examples =
            self.differences.examples().iter().map(move |DifferingEntry { entry, old, new, .. }| {
                Ok([ShownEntry::new(&mut presenter, entry, old)?, ShownEntry::new(&mut presenter, entry, new)?])
            });
        let shown_examples = shown_examples.collect::<Result<_, OfflineError>>()?;
        let mut compared = ModuleComparison {
            from: self.from,
            to: old.applied().unwrap_or_default(),
            old: (old.active_module().unwrap_or_default(), old_stats.module_description),
            new: (hash, new_stats.module_description),
            state_bytes: self.state_bytes,
            tally: self.tally,
            traps: (old_stats.traps - self.traps, new_stats.traps),
            differences: self.differences,
            shown_examples,
            states: StateComparison::Equal { bytes: 0 },
            state_differences: None,
            losses: Losses::default(),
            stranded: StrandedRuns::default(),
            costliest_call: self.costliest_call,
            takeover: self.takeover,
            notes,
        };
        let mut machine = self.machine;
        let reached = ModuleState::of(&mut machine, &**modules, &mut |_| {})?;
        let can_run_timers = find_unknown_timers(&reached, &mut { machine })?.is_empty();
        // The search for variables changes the state, so it gets a copy.
        let variables = match is_typescript(&compared.old.1) {
            true => find_lost_variables(&mut copy(&mut old, modules)?)?,
            false => Vec::new(),
        };
        compared.states = match compared.compare_states(old, &reached, can_run_timers, modules) {
            Err(OfflineError::ModuleRefused(refusal)) => StateComparison::Refused(refusal),
            states => states?,
        };
        compared.losses.list.extend(variables);
        Ok(compared)
    }
}

impl ModuleComparison {
    /// Restores the `old` state machine's final snapshot with the new module. Compares the result with that snapshot to
    /// find data loss, and with `reached`, the new module's state after applying the log, to find divergence.
    /// `can_run_timers` is true if the new module can run all timers in `reached`.
    fn compare_states(
        &mut self,
        mut old: Machine,
        reached: &ModuleState,
        can_run_timers: bool,
        modules: &Modules,
    ) -> Result<StateComparison, OfflineError> {
        let written = ModuleState::of(&mut old, modules, &mut |_| {})?;
        let was_nearly_all = self.state_bytes >= LARGE_STATE_BYTES.max(written.bytes() - written.bytes() / 20);
        let waiting = WaitingRuns::list(&mut old)?;
        if was_nearly_all && can_run_timers && !waiting.has_runs && written.first_difference(reached).is_none() {
            return Ok(StateComparison::Equal { bytes: reached.bytes() });
        }
        let kept;
        (kept, self.takeover) = take_over(&mut old, self.new.0, modules)?;
        (self.losses, self.stranded) = assess_takeover(old, &{ written }, waiting, &kept)?;
        let Some(at) = kept.first_difference(reached) else {
            return Ok(StateComparison::Equal { bytes: reached.bytes() });
        };
        let differences = StateDifferences::between(&kept, reached)?;
        // Equal rows can be on different SQLite pages, depending on whether a migration ran before or after the
        // entries.
        if kept.is_equal_beside_tables(reached) && differences.as_ref().is_some_and(|found| found.total == 0) {
            return Ok(StateComparison::Equal { bytes: reached.bytes() });
        }
        self.state_differences = differences;
        Ok(StateComparison::Differ { old_bytes: kept.bytes(), new_bytes: reached.bytes(), at })
    }
}

/// Clones a state machine by writing an image and restoring it.
pub(crate) fn copy(machine: &mut Machine, modules: &Arc<Modules>) -> Result<Machine, OfflineError> {
    let position = machine.applied().unwrap_or_default();
    let mut image = Spool::new();
    machine.image()?.write_to(&mut image).map_err(OfflineError::Scratch)?;
    let image = image.finish().map_err(OfflineError::Scratch)?;
    Machine::from_image(&mut &image[..], modules.clone()).map_err(|source| OfflineError::Image { position, source })
}
