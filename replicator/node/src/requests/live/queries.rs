//! The table of live queries, with an index for invalidating them. The scheduler decides when they are evaluated.
//!
//! A query with a result is either *current*, and indexed under each of its dependencies, or *outdated*, and queued for
//! re-evaluation. So a change costs time only for the queries that depend on it.
//!
//! No invalidation is missed, because one task alternates between two steps: it applies all recorded changes to the
//! index, and it evaluates and re-indexes queries. A change during an evaluation stays buffered until the next step.
//! Long queries finish asynchronously, so changes are remembered while any long query runs.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    mem,
    time::Instant,
};

use bytes::Bytes;
use replicator_scheduler::{CallerId, LiveId, LiveQueue};
use replicator_types::{LogIndex, Seed};
use tokio::sync::{oneshot, watch};

use super::{
    pool::Pool,
    watched::{Newcomer, Watched},
    watcher::{LiveResult, Results},
};
use crate::{
    apply::{Dependency, EvaluatedQuery, QueryRequest, TakenChanges},
    error::NodeError,
};

/// Maximum number of changed dependencies remembered for running long queries. On overflow, a result counts as outdated
/// if it precedes any forgotten change.
const REMEMBERED_MAX: usize = 16_384;
/// The node warns if this many consecutive updates leave a reply unchanged, and it has `MANY_QUERIES` live queries.
pub(super) const NEEDLESS_UPDATES_MAX: u32 = 20;
pub(super) const MANY_QUERIES: usize = 50;

/// The next step of the task that evaluates live queries.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Evaluate(Group),
    /// Wait for an applied entry or a watcher, or until the given time, at which an outdated query is due.
    Wait(Option<Instant>),
    /// End the task, because there are no watchers.
    End,
}

/// Live queries that are sent to the apply loop together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Group {
    pub(super) queries: Vec<QueryRequest>,
    /// True if the results go to all watchers, false if only to new watchers.
    pub(super) is_update: bool,
}

/// The input of the task that evaluates a long live query.
pub(super) struct LongEvaluation {
    pub(super) id: LiveId,
    pub(super) query: QueryRequest,
    /// Whether to refresh the query time first. That logs an entry, so two long queries that did so needlessly would
    /// invalidate each other forever.
    pub(super) may_read_time: bool,
    /// The caller that is charged for the query. The channel closes when the query is removed.
    pub(super) caller: watch::Receiver<CallerId>,
}

/// The context of a running [`LongEvaluation`], needed to store its result.
struct PendingResult {
    applied: LogIndex,
    is_update: bool,
    /// True if a change that invalidates all results happened during the evaluation.
    is_outdated: bool,
    /// The sender for [`LongEvaluation::caller`].
    caller: watch::Sender<CallerId>,
}

#[derive(Default)]
pub(super) struct Queries {
    ids: HashMap<QueryRequest, LiveId>,
    watched: BTreeMap<LiveId, Watched>,
    /// How many of the queries in `watched` are in each [`Pool`].
    counts: [usize; Pool::ALL.len()],
    next_id: LiveId,
    /// The invalidation index: one pair for each dependency of each current query.
    current: BTreeSet<(Dependency, LiveId)>,
    pub(super) turns: LiveQueue,
    long: BTreeMap<LiveId, PendingResult>,
    /// The applied index at which the queries that depend on [`Dependency::AnyEntry`] were last invalidated.
    applied: LogIndex,
    /// The highest index of a change that isn't in `remembered`. A result from an earlier index counts as outdated.
    changed: LogIndex,
    /// For each dependency that changed while a long query ran, the index of its last change.
    remembered: BTreeMap<Dependency, LogIndex>,
    /// The memory of all queries with their results, in bytes. Invariant: `bytes <= bytes_max`.
    pub(super) bytes: usize,
    bytes_max: usize,
    /// True while the evaluation task is running.
    pub(super) is_evaluated: bool,
    /// True if needless updates were logged since the last change that invalidated all results, such as a swap.
    pub(super) has_warned: bool,
}

impl Queries {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// Removes all queries, which ends their watchers' streams.
    pub(super) fn clear(&mut self) {
        *self = Self { next_id: self.next_id, ..Self::new(self.bytes_max) };
    }

    /// Removes a query, which ends its watchers' streams.
    pub(super) fn remove(&mut self, id: LiveId) {
        self.unlist(id);
        if let Some(watched) = self.watched.remove(&id) {
            self.turns.remove(id);
            self.long.remove(&id);
            self.ids.remove(&watched.query);
            self.counts[watched.pool as usize] -= 1;
            self.bytes -= watched.bytes();
        }
        let (queries, long) = (self.watched.len(), self.long.len());
        assert_eq!(self.ids.len(), queries, "each live query has one id");
        assert!(long <= queries, "{long} long evaluations run for {queries} live queries");
        if queries == 0 {
            assert_eq!(self.bytes, 0, "memory is charged without a live query");
        }
    }

    /// Removes a query from the invalidation index `current`.
    fn unlist(&mut self, id: LiveId) {
        let Some(watched) = self.watched.get(&id) else { return };
        if self.turns.is_current(id) {
            for dependency in watched.dependencies() {
                self.current.remove(&(dependency, id));
            }
        }
    }

    /// Evicts the largest queries until `bytes <= bytes_max`.
    fn shrink(&mut self) {
        while self.bytes > self.bytes_max {
            let largest = self.watched.iter().max_by_key(|(_, watched)| watched.bytes());
            self.remove(*largest.expect("only queries take memory").0);
        }
    }

    /// Adds a watcher, whose results must include all entries up to `must_see`. None if a limit is reached.
    pub(super) fn add(
        &mut self,
        pool: Pool,
        caller: CallerId,
        query: QueryRequest,
        must_see: LogIndex,
    ) -> Option<Results> {
        let id = match self.ids.get(&query) {
            Some(id) => *id,
            None if self.counts[pool as usize] >= pool.queries_max() => return None,
            None => self.insert(pool, caller, query),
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
        Some(Results { id, first: Some(self.add_newcomer(id, must_see)), updates })
    }

    /// Treats a watcher as new, so that it needn't wait for the next update, unless the query's latest result holds at
    /// `index` or later. A result of an earlier index holds if it is current, and was stored at `since` or later. All
    /// entries up to `index` must have invalidated their queries. None if the query was removed.
    pub(super) fn catch_up(&mut self, results: &mut Results, index: LogIndex, since: Instant) -> Option<()> {
        let (id, watched) = (results.id, self.watched.get(&results.id)?);
        let is_trusted = self.turns.is_current(id) && watched.stored_at >= Some(since);
        let holds = watched.evaluated() >= Some(index) || is_trusted;
        results.first = (!holds).then(|| self.add_newcomer(id, index));
        Some(())
    }

    /// Queues a query for a watcher that waits for a result with all entries up to `must_see`.
    fn add_newcomer(&mut self, id: LiveId, must_see: LogIndex) -> oneshot::Receiver<LiveResult> {
        let (result, first) = oneshot::channel();
        self.watched.get_mut(&id).expect("each id has its query").newcomers.push(Newcomer { must_see, result });
        self.turns.await_result(id);
        first
    }

    /// Inserts a query that has no watchers yet. If the memory limit is exceeded, the new query may itself be evicted.
    fn insert(&mut self, pool: Pool, caller: CallerId, query: QueryRequest) -> LiveId {
        // Copy the request: it may be a slice of a large message, which it would keep alive.
        let watched = Watched::new(pool, QueryRequest { request: Bytes::copy_from_slice(&query.request), ..query });
        let id = self.next_id;
        self.next_id += 1;
        self.counts[pool as usize] += 1;
        self.bytes += watched.bytes();
        let replaced = self.ids.insert(watched.query.clone(), id);
        assert_eq!(replaced, None, "the live query {id} already has another id");
        self.watched.insert(id, watched);
        self.turns.watch(id, caller);
        self.shrink();
        id
    }

    /// Returns the seed of `query`. Calls `draw` for the first evaluation, or if the query has been removed.
    pub(super) fn seed(&mut self, query: &QueryRequest, draw: impl FnOnce() -> Seed) -> Seed {
        match self.ids.get(query).and_then(|id| self.watched.get_mut(id)) {
            Some(watched) => *watched.seed.get_or_insert_with(draw),
            None => draw(),
        }
    }

    /// Removes a watcher, and its query if no other watcher remains. Returns true if the table is now empty.
    pub(super) fn leave(&mut self, id: LiveId) -> bool {
        if let Some(watched) = self.watched.get_mut(&id) {
            watched.watchers -= 1;
            if watched.watchers == 0 {
                self.remove(id);
            }
        }
        self.watched.is_empty()
    }

    /// Invalidates the queries that depend on `changes`, and remembers the changes for running long queries.
    pub(super) fn outdate(&mut self, changes: TakenChanges) {
        if self.long.is_empty() || changes.is_everything || self.remembered.len() >= REMEMBERED_MAX {
            self.changed = mem::take(&mut self.remembered).into_values().fold(self.changed.max(changes.last), Ord::max);
        } else {
            self.remembered.extend(changes.named.iter().copied());
        }
        if changes.is_everything {
            self.has_warned = false;
            self.long.values_mut().for_each(|pending| pending.is_outdated = true);
            for (_, id) in mem::take(&mut self.current) {
                self.turns.outdate(id);
            }
        }
        for (dependency, index) in changes.named {
            self.outdate_dependents(dependency, index);
        }
    }

    /// Invalidates the queries that may read the time.
    pub(super) fn outdate_time(&mut self) {
        self.outdate_dependents(Dependency::Time, LogIndex(u64::MAX));
    }

    /// Whether a current query may read the time.
    pub(super) fn depends_on_time(&self) -> bool {
        self.current.range((Dependency::Time, 0)..=(Dependency::Time, LiveId::MAX)).next().is_some()
    }

    /// Invalidates the current queries that depend on `dependency` and were evaluated before the log index `index`.
    fn outdate_dependents(&mut self, dependency: Dependency, index: LogIndex) {
        let dependents = self.current.range((dependency, 0)..=(dependency, LiveId::MAX)).map(|(_, id)| *id);
        let outdated: Vec<LiveId> = dependents.filter(|id| self.watched[id].evaluated() < Some(index)).collect();
        for id in outdated {
            self.unlist(id);
            self.turns.outdate(id);
        }
    }

    /// Returns the evaluation task's next step. `applied` is the state machine's applied index.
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

    /// Stores `results`, which cover a prefix of `group`. `None` marks a long query. Returns the long queries, which
    /// the caller must evaluate.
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

    /// Publishes a query's result to its watchers. Re-indexes the query as current, or requeues it if the result is
    /// already outdated or hasn't reached all watchers.
    fn store(&mut self, id: LiveId, result: EvaluatedQuery, applied: LogIndex, is_update: bool, now: Instant) {
        if matches!(result.result, Err(NodeError::Overloaded)) {
            return self.remove(id); // The node has no memory for the reply.
        }
        self.unlist(id);
        self.turns.record_result(id, result.took, is_update, now);
        let watched = self.watched.get_mut(&id).expect("each id has its query");
        let bytes = watched.bytes();
        watched.publish(result, applied, is_update);
        watched.stored_at = Some(now);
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
        self.warn_of_needless_updates(id);
        self.queue_newcomers(id);
        self.shrink();
    }

    /// Logs a warning if a query's read set is much wider than its result, which delays the updates of all queries.
    fn warn_of_needless_updates(&mut self, id: LiveId) {
        let (live_queries, is_wasteful) =
            (self.watched.len(), self.watched[&id].needless_updates == NEEDLESS_UPDATES_MAX);
        if is_wasteful && live_queries >= MANY_QUERIES && !mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                live_queries,
                "live queries keep running again with the same results, probably as they scan a table for lack of an \
                 index; see docs/guide/live.md. `replicator module check` finds some such statements"
            );
        }
    }

    /// Queues a query again if new watchers still wait for a result.
    fn queue_newcomers(&mut self, id: LiveId) {
        if !self.watched[&id].newcomers.is_empty() {
            self.turns.await_result(id);
        }
    }
}
