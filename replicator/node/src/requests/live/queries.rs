//! Keeps the live queries, and finds those that a change outdates. The scheduler decides when they are evaluated.
//!
//! A query with a result is either *current*, and listed under everything that it depends on, or *outdated*, and queued
//! for its next evaluation. So a change costs time only for the queries that it outdates.
//!
//! No change is missed, because one task takes turns at two steps: it applies all changes so far to the lists, and it
//! evaluates queries and lists them anew. A change during an evaluation waits for the next step. Long queries end
//! at any time, so the changes are remembered while one of them runs.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    mem,
    time::Instant,
};

use bytes::Bytes;
use replicator_scheduler::{CallerId, LiveId, LiveQueue};
use replicator_types::LogIndex;
use tokio::sync::{oneshot, watch};

use super::{
    watched::{Newcomer, Watched},
    watcher::Results,
};
use crate::{
    apply::{Dependency, EvaluatedQuery, QueryRequest, TakenChanges},
    error::NodeError,
};

/// Maximum number of different live queries on a node.
const QUERIES_MAX: usize = 16_384;
/// How many changes are remembered for long queries. Beyond that, those that run count as outdated.
const REMEMBERED_MAX: usize = 16_384;

/// The next step of the task that evaluates live queries.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Evaluate(Group),
    /// Wait until the machine applies an entry, or until this time, when an outdated query may be evaluated.
    Wait(Option<Instant>),
    /// End the task, because there are no watchers.
    End,
}

/// Queries that are sent to the machine together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Group {
    pub(super) queries: Vec<QueryRequest>,
    /// Whether the results are for all watchers, and not only for new ones.
    pub(super) is_update: bool,
}

/// The evaluation of a query that has turned out to be long.
pub(super) struct LongEvaluation {
    pub(super) id: LiveId,
    pub(super) query: QueryRequest,
    /// Queries that don't read the time must not advance it: two long ones would outdate each other for ever.
    pub(super) may_read_time: bool,
    /// For whom the query runs. Closed when the query has no watcher any more.
    pub(super) caller: watch::Receiver<CallerId>,
}

/// What the result of a [`LongEvaluation`] is stored with.
struct PendingResult {
    applied: LogIndex,
    is_update: bool,
    /// Whether something has happened meanwhile that outdates every result.
    is_outdated: bool,
    /// The other end of [`LongEvaluation::caller`].
    caller: watch::Sender<CallerId>,
}

#[derive(Default)]
pub(super) struct Queries {
    ids: HashMap<QueryRequest, LiveId>,
    watched: BTreeMap<LiveId, Watched>,
    next_id: LiveId,
    /// The current queries, by what they depend on.
    current: BTreeSet<(Dependency, LiveId)>,
    pub(super) turns: LiveQueue,
    long: BTreeMap<LiveId, PendingResult>,
    /// The index of the last entry that the queries without parts were outdated for.
    applied: LogIndex,
    /// The index of the last entry whose changes are forgotten. A result from before it may have missed them.
    changed: LogIndex,
    /// The last change of everything that has changed after the entry `changed`.
    remembered: BTreeMap<Dependency, LogIndex>,
    /// The memory of all queries with their results, in bytes. Invariant: `bytes <= bytes_max`.
    pub(super) bytes: usize,
    bytes_max: usize,
    /// Whether the task that evaluates the queries is running.
    pub(super) is_evaluated: bool,
}

impl Queries {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// Drops all queries, which sends their watchers away.
    pub(super) fn clear(&mut self) {
        *self = Self { next_id: self.next_id, ..Self::new(self.bytes_max) };
    }

    /// Drops a query, which sends its watchers away.
    pub(super) fn remove(&mut self, id: LiveId) {
        self.unlist(id);
        if let Some(watched) = self.watched.remove(&id) {
            self.turns.remove(id);
            self.long.remove(&id);
            self.ids.remove(&watched.query);
            self.bytes -= watched.bytes();
        }
    }

    /// Takes a query out of `current`.
    fn unlist(&mut self, id: LiveId) {
        let Some(watched) = self.watched.get(&id) else { return };
        if self.turns.is_current(id) {
            for dependency in watched.dependencies() {
                self.current.remove(&(dependency, id));
            }
        }
    }

    /// Drops the largest queries until the rest fits into the limit.
    fn shrink(&mut self) {
        while self.bytes > self.bytes_max {
            let largest = self.watched.iter().max_by_key(|(_, watched)| watched.bytes());
            self.remove(*largest.expect("only queries take memory").0);
        }
    }

    /// Adds a watcher, whose results must include all entries up to `must_see`. None if a limit is reached.
    pub(super) fn add(&mut self, caller: CallerId, query: QueryRequest, must_see: LogIndex) -> Option<Results> {
        let id = match self.ids.get(&query) {
            Some(id) => *id,
            None if self.watched.len() >= QUERIES_MAX => return None,
            None => self.insert(caller, query),
        };
        let watched = self.watched.get_mut(&id)?;
        watched.watchers += 1;
        self.turns.watch(id, caller);
        if let Some(pending) = self.long.get(&id) {
            let new = self.turns.long_caller(id);
            pending.caller.send_if_modified(|caller| std::mem::replace(caller, new) != new);
        }
        let updates = watched.result.subscribe();
        let has_old_time = watched.may_read_time && !self.turns.is_current(id);
        if watched.evaluated() >= Some(must_see) && !has_old_time {
            return Some(Results { id, first: None, updates });
        }
        let (result, first) = oneshot::channel();
        watched.newcomers.push(Newcomer { must_see, result });
        self.turns.await_result(id);
        Some(Results { id, first: Some(first), updates })
    }

    /// Adds a query without watchers. It is dropped at once if it is the largest one and the memory is full.
    fn insert(&mut self, caller: CallerId, query: QueryRequest) -> LiveId {
        // The request may be a small part of a large message, which it would keep in memory.
        let watched = Watched::new(QueryRequest { request: Bytes::copy_from_slice(&query.request), ..query });
        let id = self.next_id;
        self.next_id += 1;
        self.bytes += watched.bytes();
        self.ids.insert(watched.query.clone(), id);
        self.watched.insert(id, watched);
        self.turns.watch(id, caller);
        self.shrink();
        id
    }

    /// Removes a watcher, and its query if that has no other one. Returns whether no query is left.
    pub(super) fn leave(&mut self, id: LiveId) -> bool {
        if let Some(watched) = self.watched.get_mut(&id) {
            watched.watchers -= 1;
            if watched.watchers == 0 {
                self.remove(id);
            }
        }
        self.watched.is_empty()
    }

    /// Outdates the queries that depend on these changes.
    pub(super) fn outdate(&mut self, changes: TakenChanges) {
        if self.long.is_empty() || changes.is_everything || self.remembered.len() >= REMEMBERED_MAX {
            self.changed = mem::take(&mut self.remembered).into_values().fold(self.changed.max(changes.last), Ord::max);
        } else {
            self.remembered.extend(changes.named.iter().copied());
        }
        if changes.is_everything {
            self.long.values_mut().for_each(|pending| pending.is_outdated = true);
            for (_, id) in mem::take(&mut self.current) {
                self.turns.outdate(id);
            }
        }
        for (dependency, index) in changes.named {
            self.outdate_dependents(dependency, index);
        }
    }

    /// Outdates the queries that may read the time.
    pub(super) fn outdate_time(&mut self) {
        self.outdate_dependents(Dependency::Time, LogIndex(u64::MAX));
    }

    /// Whether a current query may read the time.
    pub(super) fn depends_on_time(&self) -> bool {
        self.current.range((Dependency::Time, 0)..=(Dependency::Time, LiveId::MAX)).next().is_some()
    }

    /// Outdates the queries that depend on something, unless their results include its change at `index`.
    fn outdate_dependents(&mut self, dependency: Dependency, index: LogIndex) {
        let dependents = self.current.range((dependency, 0)..=(dependency, LiveId::MAX)).map(|(_, id)| *id);
        let outdated: Vec<LiveId> = dependents.filter(|id| self.watched[id].evaluated() < Some(index)).collect();
        for id in outdated {
            self.unlist(id);
            self.turns.outdate(id);
        }
    }

    /// Chooses the queries to evaluate. The machine has applied all entries up to `applied`.
    pub(super) fn next(&mut self, applied: LogIndex, now: Instant) -> Next {
        if self.watched.is_empty() {
            self.is_evaluated = false;
            return Next::End;
        }
        if mem::replace(&mut self.applied, applied) != applied {
            self.outdate_dependents(Dependency::AnyEntry, applied);
        }
        let has_newcomers = |id| {
            let newcomers = &mut self.watched.get_mut(&id).expect("each id has its query").newcomers;
            newcomers.retain(|newcomer| !newcomer.result.is_closed());
            !newcomers.is_empty()
        };
        match self.turns.next_group(now, has_newcomers) {
            Ok(group) => {
                let queries = group.ids.iter().map(|id| self.watched[id].query.clone()).collect();
                Next::Evaluate(Group { queries, is_update: group.is_update })
            }
            Err(due) => Next::Wait(due),
        }
    }

    /// Stores the results of a group, which may be missing for its last queries. None stands for a long query, whose
    /// evaluation is returned.
    pub(super) fn publish(
        &mut self,
        group: Group,
        results: Vec<Option<EvaluatedQuery>>,
        applied: LogIndex,
        now: Instant,
    ) -> Vec<LongEvaluation> {
        let (mut results, mut long) = (results.into_iter(), Vec::new());
        for query in group.queries {
            let result = results.next();
            let Some(&id) = self.ids.get(&query) else { continue };
            match result {
                Some(Some(result)) => self.store(id, result, applied, group.is_update, now),
                Some(None) => long.push(self.detach(id, applied, group.is_update)),
                None => self.queue_newcomers(id),
            }
        }
        long
    }

    fn detach(&mut self, id: LiveId, applied: LogIndex, is_update: bool) -> LongEvaluation {
        self.unlist(id);
        let ((caller, is_due), watched) = (self.turns.detach(id), &self.watched[&id]);
        let (sender, caller) = watch::channel(caller);
        self.long
            .insert(id, PendingResult { applied, is_update: is_update || is_due, is_outdated: false, caller: sender });
        let (query, may_read_time) = (watched.query.clone(), watched.may_read_time);
        LongEvaluation { id, caller, query, may_read_time }
    }

    /// Stores the result of a long query.
    pub(super) fn publish_long(&mut self, id: LiveId, result: EvaluatedQuery, now: Instant) {
        let Some(pending) = self.long.remove(&id) else { return };
        self.store(id, result, pending.applied, pending.is_update, now);
        if pending.is_outdated && self.watched.contains_key(&id) {
            self.unlist(id);
            self.turns.outdate(id);
        }
    }

    /// Passes a result to the watchers of a query, and lists the query anew.
    fn store(&mut self, id: LiveId, result: EvaluatedQuery, applied: LogIndex, is_update: bool, now: Instant) {
        if matches!(result.result, Err(NodeError::Overloaded)) {
            return self.remove(id); // The node has no memory for the reply.
        }
        self.unlist(id);
        self.turns.record_result(id, result.took, is_update, now);
        let watched = self.watched.get_mut(&id).expect("each id has its query");
        let bytes = watched.bytes();
        watched.publish(result, applied, is_update);
        self.bytes = self.bytes + watched.bytes() - bytes;
        let changes = watched.dependencies().filter_map(|dependency| match dependency {
            Dependency::AnyEntry => Some(self.applied),
            Dependency::Time | Dependency::SessionEnd | Dependency::Part(_) => {
                self.remembered.get(&dependency).copied()
            }
        });
        let last_change = changes.fold(self.changed, Ord::max);
        if watched.is_behind || watched.evaluated() < Some(last_change) {
            self.turns.outdate(id);
        } else {
            self.current.extend(watched.dependencies().map(|dependency| (dependency, id)));
        }
        self.queue_newcomers(id);
        self.shrink();
    }

    /// Queues a query again if new watchers still wait for a result.
    fn queue_newcomers(&mut self, id: LiveId) {
        if !self.watched[&id].newcomers.is_empty() {
            self.turns.await_result(id);
        }
    }
}
