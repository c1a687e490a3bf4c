//! Decides which live queries are evaluated next.
//!
//! A query with a result is either *current*, and listed under everything that it depends on, or *outdated*, and queued
//! for its next evaluation. So a change costs time only for the queries that it outdates.
//!
//! No change is missed, because one task takes turns at two steps: it applies all changes so far to the lists, and it
//! evaluates queries and lists them anew. A change during an evaluation waits for the next step.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    mem,
    time::{Duration, Instant},
};

use bytes::Bytes;
use replicator_types::LogIndex;
use tokio::sync::oneshot;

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
/// Maximum number of queries that are sent to the machine together.
const GROUP_MAX: usize = 256;
/// After results were evaluated and sent, live queries pause for this many times as long, to leave the node to others.
const REST: u32 = 9;

/// The number of a query. No other query ever gets it.
pub(super) type QueryId = u64;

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

#[derive(Default)]
pub(super) struct Queries {
    ids: HashMap<QueryRequest, QueryId>,
    watched: BTreeMap<QueryId, Watched>,
    next_id: QueryId,
    /// The current queries, by what they depend on.
    current: BTreeSet<(Dependency, QueryId)>,
    /// The outdated queries, by when they may be evaluated.
    outdated: BTreeSet<(Instant, QueryId)>,
    /// The index of the last entry that the queries without parts were outdated for.
    applied: LogIndex,
    /// The index of the last entry whose changes were taken. A result from before it may have missed them.
    changed: LogIndex,
    /// The queries with new watchers that wait for their first result, in the order in which they are evaluated. Some
    /// may have been removed.
    awaited: VecDeque<QueryId>,
    /// The memory of all queries with their results, in bytes. Invariant: `bytes <= bytes_max`.
    pub(super) bytes: usize,
    bytes_max: usize,
    /// Until this time, queries are evaluated only for new watchers.
    pub(super) rest_until: Option<Instant>,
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
    fn remove(&mut self, id: QueryId) {
        self.unlist(id);
        if let Some(watched) = self.watched.remove(&id) {
            self.ids.remove(&watched.query);
            self.bytes -= watched.bytes();
        }
    }

    /// Takes a query out of `current` and `outdated`.
    fn unlist(&mut self, id: QueryId) {
        let Some(watched) = self.watched.get(&id) else { return };
        if !self.outdated.remove(&(watched.due, id)) {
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
    pub(super) fn add(&mut self, query: QueryRequest, must_see: LogIndex) -> Option<Results> {
        let id = match self.ids.get(&query) {
            Some(id) => *id,
            None if self.watched.len() >= QUERIES_MAX => return None,
            None => self.insert(query),
        };
        let watched = self.watched.get_mut(&id)?;
        watched.watchers += 1;
        let updates = watched.result.subscribe();
        let has_old_time = watched.may_read_time && self.outdated.contains(&(watched.due, id));
        if watched.evaluated() >= Some(must_see) && !has_old_time {
            return Some(Results { id, first: None, updates });
        }
        let (result, first) = oneshot::channel();
        watched.newcomers.push(Newcomer { must_see, result });
        if !mem::replace(&mut watched.is_awaited, true) {
            self.awaited.push_back(id);
        }
        Some(Results { id, first: Some(first), updates })
    }

    /// Adds a query without watchers. It is dropped at once if it is the largest one and the memory is full.
    fn insert(&mut self, query: QueryRequest) -> QueryId {
        // The request may be a small part of a large message, which it would keep in memory.
        let watched = Watched::new(QueryRequest { request: Bytes::copy_from_slice(&query.request), ..query });
        let id = self.next_id;
        self.next_id += 1;
        self.bytes += watched.bytes();
        self.ids.insert(watched.query.clone(), id);
        self.watched.insert(id, watched);
        self.shrink();
        id
    }

    /// Removes a watcher, and its query if that has no other one. Returns whether no query is left.
    pub(super) fn leave(&mut self, id: QueryId) -> bool {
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
        self.changed = self.changed.max(changes.last);
        if changes.is_everything {
            for (_, id) in mem::take(&mut self.current) {
                self.outdated.insert((self.watched[&id].due, id));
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
        self.current.range((Dependency::Time, 0)..=(Dependency::Time, QueryId::MAX)).next().is_some()
    }

    /// Whether a query of `group` may read the time. The others must not advance it: two long ones would outdate each
    /// other for ever by their entries.
    pub(super) fn may_read_time(&self, group: &Group) -> bool {
        group.queries.iter().filter_map(|query| self.ids.get(query)).any(|id| self.watched[id].may_read_time)
    }

    /// Outdates the queries that depend on something, unless their results include its change at `index`.
    fn outdate_dependents(&mut self, dependency: Dependency, index: LogIndex) {
        let dependents = self.current.range((dependency, 0)..=(dependency, QueryId::MAX)).map(|(_, id)| *id);
        let outdated: Vec<QueryId> = dependents.filter(|id| self.watched[id].evaluated() < Some(index)).collect();
        for id in outdated {
            self.unlist(id);
            self.outdated.insert((self.watched[&id].due, id));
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
        let queries = self.next_awaited();
        if !queries.is_empty() {
            return Next::Evaluate(Group { queries, is_update: false });
        }
        let due = self.outdated.first().map(|(due, _)| self.rest_until.map_or(*due, |rest| rest.max(*due)));
        if due.is_none_or(|due| due > now) {
            return Next::Wait(due);
        }
        let due = self.outdated.iter().take(GROUP_MAX).take_while(|(due, _)| *due <= now);
        Next::Evaluate(Group { queries: due.map(|(_, id)| self.watched[id].query.clone()).collect(), is_update: true })
    }

    /// Takes the first queries with new watchers that still wait for a result.
    fn next_awaited(&mut self) -> Vec<QueryRequest> {
        let mut queries = Vec::new();
        while queries.len() < GROUP_MAX
            && let Some(id) = self.awaited.pop_front()
        {
            let Some(watched) = self.watched.get_mut(&id) else { continue };
            watched.is_awaited = false;
            watched.newcomers.retain(|newcomer| !newcomer.result.is_closed());
            if !watched.newcomers.is_empty() {
                queries.push(watched.query.clone());
            }
        }
        queries
    }

    /// Stores the results of a group, which may be missing for its last queries. Queries with new watchers that still
    /// wait for a result are evaluated again.
    pub(super) fn publish(&mut self, group: Group, results: Vec<EvaluatedQuery>, applied: LogIndex, now: Instant) {
        let mut results = results.into_iter();
        for query in group.queries {
            let result = results.next();
            let Some(&id) = self.ids.get(&query) else { continue };
            match result {
                // The node had no memory for the reply, or no thread or time for a long query.
                Some(EvaluatedQuery { result: Err(NodeError::Overloaded | NodeError::NotReady(_)), .. }) => {
                    self.remove(id);
                }
                Some(result) => self.store(id, result, applied, group.is_update, now),
                None => {}
            }
            let Some(watched) = self.watched.get_mut(&id) else { continue };
            if !watched.newcomers.is_empty() && !mem::replace(&mut watched.is_awaited, true) {
                self.awaited.push_back(id);
            }
            self.shrink();
        }
    }

    /// Passes a result to the watchers of a query, and lists the query anew.
    fn store(&mut self, id: QueryId, result: EvaluatedQuery, applied: LogIndex, is_update: bool, now: Instant) {
        self.unlist(id);
        let watched = self.watched.get_mut(&id).expect("each id has its query");
        let bytes = watched.bytes();
        watched.publish(result, applied, is_update, now);
        self.bytes = self.bytes + watched.bytes() - bytes;
        if watched.is_behind || watched.evaluated() < Some(self.changed.max(self.applied)) {
            self.outdated.insert((watched.due, id));
        } else {
            self.current.extend(watched.dependencies().map(|dependency| (dependency, id)));
        }
    }

    /// Delays the next updates, because the last ones have taken this long.
    pub(super) fn rest(&mut self, took: Duration) {
        self.rest_until = self.rest_until.max(Some(Instant::now() + REST * took));
    }
}
