//! Decides which live queries are evaluated next, and passes the results to the watchers.

use std::{
    collections::{HashMap, VecDeque},
    mem,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use replicator_types::LogIndex;
use sha2::{Digest as _, Sha256};
use tokio::sync::{oneshot, watch};

use super::watcher::{LiveResult, ResultTag, Results};
use crate::{
    apply::{EvaluatedQuery, QueryRequest},
    error::NodeError,
};

/// Maximum number of different live queries on a node.
const QUERIES_MAX: usize = 16_384;
/// What a query needs besides its request and its result, in bytes.
const QUERY_BYTES: usize = 1 << 10;
/// Minimum interval between two evaluations of a query.
pub(super) const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Maximum number of queries that are sent to the machine together.
const GROUP_MAX: usize = 256;
/// After results were evaluated and sent, live queries pause for this many times as long, to leave the node to others.
/// Each single query pauses even longer, so that a slow one rarely delays the others.
const REST: u32 = 9;
const REST_OF_QUERY: u32 = 20;

/// A watcher that waits for its first result.
struct Newcomer {
    /// The log index that the result must include.
    must_see: LogIndex,
    result: oneshot::Sender<LiveResult>,
}

/// A query with at least one watcher.
struct Watched {
    /// The latest result for all watchers. None until the first evaluation.
    result: watch::Sender<Option<LiveResult>>,
    /// Whether new watchers got a later result that differs from `result`. Then the next update must wake them, even if
    /// it equals `result`.
    is_behind: bool,
    newcomers: Vec<Newcomer>,
    /// Whether the query is in `Queries::awaited`, the queue of queries with new watchers.
    is_awaited: bool,
    /// When the query may be evaluated again because of changes.
    due: Instant,
}

impl Watched {
    fn new() -> Self {
        let result = watch::Sender::new(None);
        Self { result, is_behind: false, newcomers: Vec::new(), is_awaited: false, due: Instant::now() }
    }

    /// The log index of the latest result.
    fn evaluated(&self) -> Option<LogIndex> {
        self.result.borrow().as_ref().map(|result| result.index)
    }

    /// The memory of the latest result, in bytes.
    fn bytes(&self) -> usize {
        self.result.borrow().as_ref().map_or(0, LiveResult::bytes)
    }

    /// Passes a result to the new watchers that wait for one. An update also goes to the other watchers, unless they
    /// know the reply. The machine had applied at least the entries up to `applied`.
    fn publish(&mut self, evaluated: EvaluatedQuery, applied: LogIndex, is_update: bool, now: Instant) {
        let EvaluatedQuery { result, is_for_all, took } = evaluated;
        let (reply, index) = match result {
            Ok((reply, index)) => (Ok(reply), index),
            Err(error) => (Err(error), applied),
        };
        let is_update = is_update || self.evaluated().is_none();
        if is_update {
            self.due = now + INTERVAL_MIN.max(REST_OF_QUERY * took);
        }
        let known = self.result.borrow().clone().filter(|known| known.has_reply(&reply, is_for_all));
        let is_known = known.is_some() && !self.is_behind;
        let latest = match known {
            Some(known) => LiveResult { index, ..known },
            None => LiveResult { tag: tag_of(&reply), reply, index, is_for_all, text: Arc::default() },
        };
        self.is_behind = !is_update && !is_known;
        if !self.is_behind {
            self.result.send_if_modified(|result| {
                *result = Some(latest.clone());
                !is_known
            });
        }
        for newcomer in self.newcomers.extract_if(.., |newcomer| newcomer.must_see <= index) {
            let _ = newcomer.result.send(latest.clone()); // Fails only if the client has disconnected.
        }
    }
}

/// The next step of the task that evaluates live queries.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Evaluate(Group),
    /// Wait until this time, when an outdated query may be evaluated. None: wait until the machine applies an entry.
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
    watched: HashMap<QueryRequest, Watched>,
    /// The queries with new watchers that wait for their first result, in the order in which they are evaluated.
    awaited: VecDeque<QueryRequest>,
    /// The memory of all queries with their results, in bytes. Invariant: `bytes <= bytes_max`.
    pub(super) bytes: usize,
    bytes_max: usize,
    /// Until this time, queries are evaluated only for new watchers.
    pub(super) rest_until: Option<Instant>,
    /// Whether the task that evaluates the queries is running.
    pub(super) is_evaluated: bool,
}

/// Returns the memory of a query without its result, in bytes.
pub(super) fn query_bytes(query: &QueryRequest) -> usize {
    QUERY_BYTES + query.request.len()
}

impl Queries {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// Drops all queries, which sends their watchers away.
    pub(super) fn clear(&mut self) {
        *self = Self::new(self.bytes_max);
    }

    /// Drops a query, which sends its watchers away.
    fn remove(&mut self, query: &QueryRequest) {
        if let Some(watched) = self.watched.remove(query) {
            self.bytes -= query_bytes(query) + watched.bytes();
            if watched.is_awaited {
                self.awaited.retain(|awaited| awaited != query);
            }
        }
    }

    /// Drops queries until the rest fits into the limit: first those without watchers, then the largest ones.
    fn shrink(&mut self) {
        while self.bytes > self.bytes_max {
            let size = |(query, watched): &(&QueryRequest, &Watched)| {
                (watched.result.receiver_count() == 0, query_bytes(query) + watched.bytes())
            };
            let (largest, _) = self.watched.iter().max_by_key(size).expect("only queries take memory");
            self.remove(&largest.clone());
        }
    }

    /// Adds a watcher, whose results must include all entries up to `must_see`. None if a limit is reached.
    pub(super) fn add(&mut self, query: QueryRequest, must_see: LogIndex) -> Option<Results> {
        let query = match self.watched.get_key_value(&query) {
            Some((known, _)) => known.clone(),
            None if self.watched.len() >= QUERIES_MAX => return None,
            None => {
                self.bytes += query_bytes(&query);
                // The request may be a small part of a large message, which it would keep in memory.
                QueryRequest { request: Bytes::copy_from_slice(&query.request), ..query }
            }
        };
        let updates = self.watched.entry(query.clone()).or_insert_with(Watched::new).result.subscribe();
        self.shrink();
        let watched = self.watched.get_mut(&query)?;
        if watched.evaluated() >= Some(must_see) {
            return Some(Results { first: None, updates });
        }
        let (result, first) = oneshot::channel();
        watched.newcomers.push(Newcomer { must_see, result });
        if !mem::replace(&mut watched.is_awaited, true) {
            self.awaited.push_back(query);
        }
        Some(Results { first: Some(first), updates })
    }

    /// Chooses the queries to evaluate. The machine has applied all entries up to `applied`.
    pub(super) fn next(&mut self, applied: LogIndex, now: Instant) -> Next {
        // Don't look for outdated queries before `rest_until`, because that takes long if there are many.
        match (self.next_awaited(), self.rest_until.filter(|rest_until| *rest_until > now)) {
            (queries, _) if !queries.is_empty() => Next::Evaluate(Group { queries, is_update: false }),
            (_, Some(rest_until)) => Next::Wait(Some(rest_until)),
            (_, None) => self.next_outdated(applied, now),
        }
    }

    /// Takes the first queries with new watchers that still wait for a result.
    fn next_awaited(&mut self) -> Vec<QueryRequest> {
        let mut queries = Vec::new();
        while queries.len() < GROUP_MAX
            && let Some(query) = self.awaited.pop_front()
        {
            let Some(watched) = self.watched.get_mut(&query) else { continue };
            watched.is_awaited = false;
            watched.newcomers.retain(|newcomer| !newcomer.result.is_closed());
            if !watched.newcomers.is_empty() {
                queries.push(query);
            }
        }
        queries
    }

    /// Chooses the queries whose results are outdated and due. Removes queries without watchers.
    fn next_outdated(&mut self, applied: LogIndex, now: Instant) -> Next {
        self.watched.retain(|query, watched| {
            let is_watched = watched.result.receiver_count() > 0;
            self.bytes -= if is_watched { 0 } else { query_bytes(query) + watched.bytes() };
            is_watched
        });
        if self.watched.is_empty() {
            self.is_evaluated = false;
            return Next::End;
        }
        let outdated = self.watched.iter().filter(|(_, watched)| watched.evaluated() < Some(applied));
        let mut outdated: Vec<_> = outdated.map(|(query, watched)| (watched.due, query)).collect();
        outdated.sort_unstable_by_key(|(due, _)| *due);
        let due = outdated.iter().take(GROUP_MAX).take_while(|(due, _)| *due <= now);
        let queries: Vec<QueryRequest> = due.map(|(_, query)| (*query).clone()).collect();
        match queries.is_empty() {
            true => Next::Wait(outdated.first().map(|(due, _)| *due)),
            false => Next::Evaluate(Group { queries, is_update: true }),
        }
    }

    /// Stores the results of a group, which may be missing for its last queries. Queries with new watchers that still
    /// wait for a result are evaluated again.
    pub(super) fn publish(&mut self, group: Group, results: Vec<EvaluatedQuery>, applied: LogIndex, now: Instant) {
        let mut results = results.into_iter();
        for query in group.queries {
            let result = results.next();
            if result.as_ref().is_some_and(|result| matches!(result.result, Err(NodeError::Overloaded))) {
                self.remove(&query); // The node had no memory for the reply.
            }
            let Some(watched) = self.watched.get_mut(&query) else { continue };
            if let Some(result) = result {
                let bytes = watched.bytes();
                watched.publish(result, applied, group.is_update, now);
                self.bytes = self.bytes + watched.bytes() - bytes;
            }
            if !watched.newcomers.is_empty() && !mem::replace(&mut watched.is_awaited, true) {
                self.awaited.push_back(query);
            }
            self.shrink();
        }
    }

    /// Delays the next updates, because the last ones have taken this long.
    pub(super) fn rest(&mut self, took: Duration) {
        self.rest_until = self.rest_until.max(Some(Instant::now() + REST * took));
    }
}

pub(super) fn tag_of(reply: &Result<Bytes, NodeError>) -> ResultTag {
    let hash = match reply {
        Ok(reply) => Sha256::digest(reply),
        Err(error) => Sha256::digest(format!("error: {error}")),
    };
    hash[..16].try_into().expect("a SHA-256 has 32 bytes")
}
