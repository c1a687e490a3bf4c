//! Compares another module with the one that ran: over the same entries, from the same state, entry by entry.
//!
//! There are two machines. The *old* one applies the log as replicas did, with all activations. The *new* one gets the
//! old module's logical snapshot, like at an activation, and then the same entries. The results that clients see are
//! compared: outcomes and pushes, without the running digest. At the end, the new module restores the old machine's
//! snapshot once more, and the result is compared with the state that the new machine has reached by itself, and with
//! what the old module has written.

use std::{
    ops::RangeInclusive,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use replicator_machine::{ActivationRefusal, AppliedEntry, Command, Entry, Machine, Outcome, Presenter};
use replicator_types::{LogIndex, ModuleHash, Position};

use crate::{
    DearestCall, History, Losses, ModuleState, Modules, OfflineError, Progress, Replay, ShownEntry, StateDifferences,
    StrandedRuns, Tally, client_response,
    history::first_entry,
    rehearsal::{assess_takeover, take_over},
    replay::READ_BYTES_MAX,
    spool::Spool,
    state::active_module,
    workflows::WaitingRuns,
};

/// From this size of the state on, the new module takes it over a second time only if that can show something new.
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
    /// With only one of the two modules, the host refused the request.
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

/// An entry with different results.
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

/// Counts the differences, and keeps the first examples.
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

/// How two results of an entry differ for clients, if they do.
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
    /// The new module has reached the same state by applying the log as by taking over the old module's last state.
    Equal {
        /// Size of the logical snapshot.
        bytes: u64,
    },
    /// The two states differ.
    Differ {
        /// Snapshot size of the state that the new module took over from the old module at the end.
        old_bytes: u64,
        /// Snapshot size of the state that the new module has reached by applying the log.
        new_bytes: u64,
        /// Offset of the first differing byte.
        at: u64,
    },
    /// The new module refuses the old module's last state.
    Refused(ActivationRefusal),
}

/// The result of [`compare_modules`].
#[derive(Debug)]
pub struct ModuleComparison {
    /// The last entry before the new module took over: that of the image, or of the last activation.
    pub from: Position,
    pub to: Position,
    /// Hash and description of the active module.
    pub old: (ModuleHash, String),
    /// Hash and description of the new module.
    pub new: (ModuleHash, String),
    /// Size of the logical state that the new module took over.
    pub state_bytes: u64,
    /// Counts the entries, and their results with the old module.
    pub tally: Tally,
    /// How many calls trapped, with the old and the new module.
    pub traps: (u64, u64),
    pub differences: Differences,
    /// Each of the [examples](Differences::examples), with its old and its new result. The new module translates both,
    /// because two translations could differ where the bytes don't.
    pub shown_examples: Vec<[ShownEntry; 2]>,
    pub states: StateComparison,
    /// The differences between the two states at the end, from the one that the new module has taken over. None if they
    /// are equal, or not [readable](ModuleState::readable).
    pub state_differences: Option<StateDifferences>,
    /// What an activation at the end would lose.
    pub losses: Losses,
    /// The waiting workflow runs that the new module couldn't continue if it were activated after the last entry.
    pub stranded: StrandedRuns,
    /// The request for which the new module has used the most fuel.
    pub dearest_call: Option<DearestCall>,
    /// How long the new module took to take over the state at the end. An activation would stop the state machine for
    /// that long.
    pub takeover: Duration,
    /// Problems that didn't stop the replay, such as damaged images.
    pub notes: Vec<String>,
}

/// Compares the results of `module` with those of the module that ran, up to the end of `entries`. The new module takes
/// over at the latest of: the start of `entries`, the newest image, the genesis entry, and the last activation. `began`
/// is called when the new module has taken over and the comparison begins.
///
/// # Errors
/// If the history can't be replayed, or the cluster would refuse the module.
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
        // That activation was refused, so the comparison can begin earlier.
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

/// Begins a replay that can reach `until`, with a machine that has a module.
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

/// The new module's machine, and the differences found since it took over the old module's state.
struct NewMachine {
    machine: Machine,
    from: Position,
    state_bytes: u64,
    takeover: Duration,
    tally: Tally,
    differences: Differences,
    dearest_call: Option<DearestCall>,
    /// Number of traps on the old machine before the new module took over.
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
            dearest_call: None,
            traps,
        })
    }

    #[inline]
    fn apply(&mut self, position: Position, old: Option<(&Entry, &AppliedEntry)>) -> Result<(), OfflineError> {
        match old {
            None => {
                self.machine.skip(position);
                self.tally.add_own();
            }
            // The log has a refused activation, which changed nothing.
            Some((Entry { command: Command::Activate { .. }, .. }, _)) => self.machine.skip(position),
            Some((entry, old)) => {
                self.tally.add(entry, old);
                let new = self.machine.apply(position, entry).map(AppliedEntry::without_parts);
                let new = new.map_err(|source| OfflineError::Halt { position, source })?;
                DearestCall::update(&mut self.dearest_call, &self.machine, position, (entry, &new));
                self.differences.compare(position, entry, old, new);
            }
        }
        Ok(())
    }

    fn finish(
        self,
        old: Machine,
        hash: ModuleHash,
        modules: &Modules,
        notes: Vec<String>,
    ) -> Result<ModuleComparison, OfflineError> {
        let (old_stats, new_stats) = (old.stats(), self.machine.stats());
        let mut presenter = Presenter::new(active_module(&self.machine, modules)?);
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
            dearest_call: self.dearest_call,
            takeover: self.takeover,
            notes,
        };
        let reached = ModuleState::of(&mut { self.machine }, modules, &mut |_| {})?;
        compared.states = match compared.compare_states(old, &reached, modules) {
            Err(OfflineError::ModuleRefused(refusal)) => StateComparison::Refused(refusal),
            states => states?,
        };
        Ok(compared)
    }
}

impl ModuleComparison {
    /// Lets the new module take over the last state of the `old` machine. Compares the result with what the old module
    /// has written, and with the state that the new module has `reached` by applying the log.
    fn compare_states(
        &mut self,
        mut old: Machine,
        reached: &ModuleState,
        modules: &Modules,
    ) -> Result<StateComparison, OfflineError> {
        let written = ModuleState::of(&mut old, modules, &mut |_| {})?;
        let was_nearly_all = self.state_bytes >= LARGE_STATE_BYTES.max(written.bytes() - written.bytes() / 20);
        let waiting = WaitingRuns::list(&mut old)?;
        if was_nearly_all && waiting.all.count == 0 && written.first_difference(reached).is_none() {
            return Ok(StateComparison::Equal { bytes: reached.bytes() });
        }
        let kept;
        (kept, self.takeover) = take_over(&mut old, self.new.0, modules)?;
        (self.losses, self.stranded) = assess_takeover(old, &{ written }, waiting, &kept)?;
        let Some(at) = kept.first_difference(reached) else {
            return Ok(StateComparison::Equal { bytes: reached.bytes() });
        };
        let differences = StateDifferences::between(&kept, reached)?;
        // A migration before the entries puts the same rows on other pages than one after them.
        if kept.is_equal_beside_tables(reached) && differences.as_ref().is_some_and(|found| found.total == 0) {
            return Ok(StateComparison::Equal { bytes: reached.bytes() });
        }
        self.state_differences = differences;
        Ok(StateComparison::Differ { old_bytes: kept.bytes(), new_bytes: reached.bytes(), at })
    }
}

/// Copies a machine through an image.
pub(crate) fn copy(machine: &mut Machine, modules: &Arc<Modules>) -> Result<Machine, OfflineError> {
    let position = machine.applied().unwrap_or_default();
    let mut image = Spool::new();
    machine.image()?.write_to(&mut image).map_err(OfflineError::Scratch)?;
    let image = image.finish().map_err(OfflineError::Scratch)?;
    Machine::from_image(&mut &image[..], modules.clone()).map_err(|source| OfflineError::Image { position, source })
}
