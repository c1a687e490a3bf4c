//! Detects nondeterminism: applies the same entries to several state machines in lockstep, and compares each with the
//! reference, `first`.
//!
//! ```text
//!            entries ──▶ ...... middle ...................................... end
//! first      ──────────────────┬───────────────────────────────────────────▶ digest, state, logical state
//! again      ───────────────── │ ──────────────────────────────────────────▶ must be equal in everything
//! elsewhere  ───────────────── │ ──────────────────────────────────────────▶ all results must be equal
//! image                        ├─ image, read back ─────────────────────────▶ must be equal in everything
//! restored                     └─ snapshot, restored, snapshot ─────────────▶ all results must be equal
//! ```
//!
//! *elsewhere* has an input buffer of a different size, which shifts the addresses of the module's later allocations.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use replicator_machine::{
    ActivationRefusal, AppliedEntry, Command, Entry, Genesis, Halt, Limits, Machine, Outcome, QueryOutcome,
    RequestRefusal,
};
use replicator_types::{LogIndex, ModuleHash, Position, User};

use super::{
    Finding, Report, Workload, coverage::Coverage, generated_log, hazards, mixed_values, statics, tables, variables,
};
use crate::{
    CostliestCall, History, ModuleState, Modules, OfflineError, Progress, Replay, StateDifferences,
    module_comparison::{Differences, copy},
    rehearsal::take_over,
};

/// Number of recent requests that are re-sent as queries, in the middle of the log and at its end.
const QUERIES_MAX: usize = 256;
/// Amount by which the input buffer is resized to shift heap addresses. Deliberately not a multiple of the page size.
const SHIFT_BYTES: u32 = (64 << 10) + 48;

pub(super) fn check(
    module: &Bytes,
    interface: &str,
    workload: &Workload<'_>,
    progress: Progress<'_>,
    report: &mut Report,
) -> Result<(), OfflineError> {
    let generated;
    let history: &dyn History = match workload {
        Workload::Generated { requests, given, config } => {
            let (history, invalid) = match generated_log::log(module, interface, *requests, given, config) {
                Err(OfflineError::Halt { source: Halt::ModuleRefused(error), .. }) => {
                    let mut told = error.to_string();
                    if !told.contains(".sql") {
                        told += "; if it wants a configuration, give it with --app-config";
                    }
                    report.add("begin", Finding::Refused, told);
                    return Ok(());
                }
                made => made?,
            };
            if let Some((line, why)) = invalid.first() {
                let (count, given) = (invalid.len(), given.len());
                let told =
                    format!("{count} of the {given} given requests can't be read; the first, in line {line}: {why}");
                report.add("requests", Finding::Warn, told);
            }
            generated = history;
            &generated
        }
        Workload::Log(history) => *history,
    };
    match Comparison::run(history, module, Coverage::new(interface), progress) {
        Err(OfflineError::Halt { source: Halt::RollbackDiffers { index }, .. }) => {
            let told = format!("after a trap, entry {index} came to something else than the first time");
            report.add("rollback", Finding::Nondeterministic, told);
        }
        run => {
            let (mut first, mut others) = run?;
            others.coverage.judge(&mut first, workload, report);
            if let Some(fresh) = others.fresh.take() {
                statics::check(interface, fresh, others.queries.iter(), report)?;
            }
            mixed_values::check(interface, || start_replay(history, others.hash, &others.modules), report)?;
            variables::check(first.machine(), || start_replay(history, others.hash, &others.modules), report)?;
            others.judge(&mut first, report);
            tables::check_statements(interface, first.machine(), report)?;
        }
    }
    Ok(())
}

/// Starts a replay at the earliest available point of `history`, with the module `hash` in place of the recorded
/// module.
fn start_replay<'h>(
    history: &'h dyn History,
    hash: ModuleHash,
    modules: &Arc<Modules>,
) -> Result<Replay<'h>, OfflineError> {
    let mut replay = match history.purged() {
        // Start from the genesis entry, because images contain the memory of the recorded module.
        None => Replay::new(history, modules.clone()),
        Some(_) => {
            let first = history.images().first().map_or(LogIndex(0), |image| image.index);
            Replay::begin(history, first, modules.clone())?
        }
    };
    if let Some(position) = replay.image()
        && replay.machine().active_module() != Some(hash)
    {
        replay.machine().replace_module(hash).map_err(OfflineError::at(position))?;
    }
    Ok(replay.with_module(hash, false))
}

/// A state machine whose results are compared with the reference state machine's.
pub(super) struct OtherMachine {
    machine: Machine,
    pub(super) differences: Differences,
    pub(super) query: Option<DifferingQuery>,
}

/// A query whose result differs between the reference state machine (`first`) and another.
pub(super) struct DifferingQuery {
    pub(super) query: Query,
    pub(super) first: QueryOutcome,
    pub(super) other: QueryOutcome,
}

/// A request of the log that is also sent as a query.
#[derive(Clone)]
pub(super) struct Query {
    pub(super) user: Option<User>,
    pub(super) request: Bytes,
}

impl Query {
    fn send(&self, machine: &mut Machine) -> Result<QueryOutcome, OfflineError> {
        machine.query_as(self.user.as_ref(), None, &self.request).map_err(OfflineError::Query)
    }
}

impl OtherMachine {
    fn new(machine: Machine) -> Self {
        Self { machine, differences: Differences::default(), query: None }
    }

    fn apply(&mut self, position: Position, entry: &Entry, first: &AppliedEntry) -> Result<(), OfflineError> {
        let applied = self.machine.apply(position, entry).map(AppliedEntry::without_parts);
        let applied = applied.map_err(|source| OfflineError::Halt { position, source })?;
        // Skip oversized requests, because the size limit differs on the state machine with the resized input buffer.
        if !matches!(first.outcome, Outcome::Refused(RequestRefusal::TooLarge { .. })) {
            self.differences.compare(position, entry, first, applied);
        }
        Ok(())
    }

    fn ask(&mut self, query: &Query, first: &QueryOutcome) -> Result<(), OfflineError> {
        let other = query.send(&mut self.machine)?;
        if other != *first && self.query.is_none() {
            self.query = Some(DifferingQuery { query: query.clone(), first: first.clone(), other });
        }
        Ok(())
    }
}

/// Result of a snapshot round trip: the snapshot's size and the location of the first difference after restoring, or
/// the reason why the module rejected the snapshot.
type RestoreOutcome = Result<(u64, Option<String>), ActivationRefusal>;

/// Describes the first difference between two logical states, if there is one.
fn describe_difference(before: &ModuleState, after: &ModuleState) -> Result<Option<String>, OfflineError> {
    let Some(at) = before.first_difference(after) else { return Ok(None) };
    let place = format!("from byte {at} of {} on", before.bytes());
    let field = StateDifferences::between(before, after)?.and_then(|differences| differences.first.into_iter().next());
    Ok(Some(field.map_or_else(|| place.clone(), |field| format!("{place}, in {}", field.path))))
}

struct Comparison {
    hash: ModuleHash,
    modules: Arc<Modules>,
    again: OtherMachine,
    /// The state machine with shifted heap addresses. `None` if the run starts from an image, or the input buffer can't
    /// be resized.
    elsewhere: Option<OtherMachine>,
    image: Option<OtherMachine>,
    restored: Option<OtherMachine>,
    /// A state machine that has restored the final snapshot, and has executed nothing since.
    fresh: Option<Machine>,
    /// The results of restoring a snapshot in the middle of the log and at its end.
    snapshots: Vec<RestoreOutcome>,
    coverage: Coverage,
    /// The last `QUERIES_MAX` requests, to be re-sent as queries.
    queries: VecDeque<Query>,
}

impl Comparison {
    /// Replays all of `history` with `module` on the reference state machine, and on the other state machines in
    /// lockstep.
    fn run<'h>(
        history: &'h dyn History,
        module: &Bytes,
        coverage: Coverage,
        progress: Progress<'_>,
    ) -> Result<(Replay<'h>, Self), OfflineError> {
        let mut modules = Modules::with_fallback(history.modules());
        let hash = modules.add(module.clone());
        let modules = Arc::new(modules);
        let mut first = start_replay(history, hash, &modules)?;
        let (from, until) = (first.next(), history.committed().ok_or(OfflineError::Empty)?);
        let mut others = Self {
            hash,
            again: OtherMachine::new(start_replay(history, hash, &modules)?.machine),
            elsewhere: (from == LogIndex(0)).then(|| OtherMachine::new(Machine::new(modules.clone()))),
            modules,
            image: None,
            restored: None,
            fresh: None,
            snapshots: Vec::new(),
            coverage,
            queries: VecDeque::new(),
        };
        let middle = from.0 + (until.0 + 1 - from.0) / 2;
        if let Some(middle) = middle.checked_sub(1) {
            first.run(LogIndex(middle), progress, |machine, position, applied| {
                others.step(machine, position, applied)
            })?;
        }
        if middle <= until.0 && first.machine().genesis().is_some() {
            others.fork(first.machine())?;
        }
        first.run(until, progress, |machine, position, applied| others.step(machine, position, applied))?;
        others.ask(first.machine())?;
        others.fresh = others.snapshot(first.machine())?;
        Ok((first, others))
    }

    fn step(
        &mut self,
        first: &Machine,
        position: Position,
        result: Option<(&Entry, &AppliedEntry)>,
    ) -> Result<(), OfflineError> {
        let others = [Some(&mut self.again), self.image.as_mut(), self.restored.as_mut()].into_iter().flatten();
        let Some((entry, applied)) = result else {
            others.chain(&mut self.elsewhere).for_each(|other| other.machine.skip(position));
            return Ok(());
        };
        self.coverage.add_traps(first, entry);
        CostliestCall::update(&mut self.coverage.costliest_call, first, position, (entry, applied));
        for other in others {
            other.apply(position, entry, applied)?;
        }
        self.step_elsewhere(position, entry, applied)?;
        let (user, request) = match &entry.command {
            Command::Request { request, .. } => (None, request),
            Command::UserRequest { user, request, .. } => (Some(user), request),
            _ => return Ok(()),
        };
        if let Outcome::Executed { result, .. } = &applied.outcome {
            self.coverage.add_request(request, result);
        }
        if self.queries.len() == QUERIES_MAX {
            self.queries.pop_front();
        }
        self.queries.push_back(Query { user: user.cloned(), request: request.clone() });
        Ok(())
    }

    fn step_elsewhere(
        &mut self,
        position: Position,
        entry: &Entry,
        applied: &AppliedEntry,
    ) -> Result<(), OfflineError> {
        let Some(other) = &mut self.elsewhere else { return Ok(()) };
        let Command::Genesis(genesis) = &entry.command else { return other.apply(position, entry, applied) };
        // The genesis entry sets the size of the input buffer, so it is the only entry that must differ.
        let moved = with_other_input_size(&genesis.limits).map(|limits| {
            let command = Command::Genesis(Box::new(Genesis { limits, ..(**genesis).clone() }));
            other.apply(position, &Entry { command, ..entry.clone() }, applied)
        });
        match moved {
            None | Some(Err(OfflineError::Halt { source: Halt::ModuleRefused(_), .. })) => self.elsewhere = None,
            Some(applied) => applied?,
        }
        Ok(())
    }

    /// Forks two state machines from `first` in the middle of the log: one via an image, one via a logical snapshot.
    fn fork(&mut self, first: &mut Machine) -> Result<(), OfflineError> {
        self.ask(first)?;
        self.image = Some(OtherMachine::new(copy(first, &self.modules)?));
        self.restored = self.snapshot(first)?.map(OtherMachine::new);
        Ok(())
    }

    /// Snapshots `first`, restores the snapshot into a copy, and records whether the copy's snapshot is identical.
    /// Returns the copy, or `None` if the module rejects the snapshot or the genesis entry hasn't been applied.
    fn snapshot(&mut self, first: &mut Machine) -> Result<Option<Machine>, OfflineError> {
        if first.genesis().is_none() {
            return Ok(None);
        }
        let mut restored = || {
            let before = ModuleState::of(first, &*self.modules, &mut |_| {})?;
            let mut machine = copy(first, &self.modules)?;
            let (after, _) = take_over(&mut machine, self.hash, &*self.modules)?;
            Ok((machine, (before.bytes(), describe_difference(&before, &after)?)))
        };
        match restored() {
            Ok((machine, snapshot)) => {
                self.snapshots.push(Ok(snapshot));
                Ok(Some(machine))
            }
            Err(OfflineError::ModuleRefused(refusal)) => {
                self.snapshots.push(Err(refusal));
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    fn ask(&mut self, first: &mut Machine) -> Result<(), OfflineError> {
        for query in &self.queries {
            let first = query.send(first)?;
            let others = [Some(&mut self.again), self.elsewhere.as_mut(), self.image.as_mut(), self.restored.as_mut()];
            for other in others.into_iter().flatten() {
                other.ask(query, &first)?;
            }
        }
        Ok(())
    }

    fn judge(mut self, first: &mut Replay<'_>, report: &mut Report) {
        let state = (first.machine().digest(), first.machine().state_hash());
        let mut equal = |what, other: &mut OtherMachine, told: &str| {
            let found = (other.machine.digest(), other.machine.state_hash());
            match found == state && other.query.is_none() {
                true => report.add(what, Finding::Ok, told),
                false => report.add(what, Finding::Nondeterministic, hazards::unequal(other)),
            }
        };
        equal("twice", &mut self.again, "the same log twice gives the same digest and the same state");
        if let Some(image) = &mut self.image {
            equal("image", image, "a state machine restored from an image continues like the original one");
        }
        self.judge_snapshots(report);
        match self.restored.as_ref().map(hazards::describe_first_difference) {
            Some(None) => {
                report.add("restore", Finding::Ok, "after snapshot and restore everything is answered as without");
            }
            Some(Some(first)) => {
                self.report_swap_difference("restore", format!("{} {first}", hazards::RESTORED), report)
            }
            None => {}
        }
        match self.elsewhere.as_ref().map(hazards::describe_first_difference) {
            Some(None) => {
                report.add(
                    "layout",
                    Finding::Ok,
                    "in a memory that is laid out otherwise everything is answered alike",
                );
            }
            Some(Some(first)) => {
                report.add("layout", Finding::Nondeterministic, format!("{} {first}", hazards::ADDRESSES));
            }
            None => report.add(
                "layout",
                Finding::Warn,
                "not tried: the log begins with an image, or the module takes no input buffer of another size",
            ),
        }
    }

    /// Reports a `difference` between the module's behaviour before and after a snapshot and restore. If a timer has
    /// trapped, only warns: a restore makes failed timers due again, so even a correct module differs.
    fn report_swap_difference(&self, name: &'static str, difference: String, report: &mut Report) {
        let Some(trap) = &self.coverage.timer_trap else {
            return report.add(name, Finding::Nondeterministic, difference);
        };
        let why = format!("can't be compared, as a swap repeats failed timers at once. Correct this timer: {trap}");
        report.add(name, Finding::Warn, why);
    }

    fn judge_snapshots(&self, report: &mut Report) {
        for snapshot in &self.snapshots {
            match snapshot {
                Err(why) => return report.add("snapshot", Finding::Refused, why.to_string()),
                Ok((_, Some(place))) => {
                    let told = format!("{} It differs {place}", hazards::SNAPSHOT);
                    return self.report_swap_difference("snapshot", told, report);
                }
                Ok((_, None)) => {}
            }
        }
        if let Some(Ok((bytes, _))) = self.snapshots.last() {
            report.add("snapshot", Finding::Ok, format!("snapshot, restore, snapshot: {bytes} bytes, the same ones"));
        }
    }
}

/// Returns `limits` with `request_bytes` changed by `SHIFT_BYTES`, or `None` if neither direction is valid.
fn with_other_input_size(limits: &Limits) -> Option<Limits> {
    let bytes = limits.request_bytes;
    let sizes = [bytes.saturating_add(SHIFT_BYTES), bytes.saturating_sub(SHIFT_BYTES)];
    let mut moved = sizes.map(|request_bytes| Limits { request_bytes, ..limits.clone() }).into_iter();
    moved.find(|limits| limits.validate().is_ok())
}
