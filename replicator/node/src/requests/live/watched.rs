//! A live query with its latest result, which it passes to its watchers.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use replicator_machine::StatePart;
use replicator_types::{LogIndex, Seed};
use sha2::{Digest as _, Sha256};
use tokio::sync::{oneshot, watch};

use super::{
    pool::Pool,
    watcher::{LiveResult, ResultTag},
};
use crate::{
    apply::{Dependency, EvaluatedQuery, QueryRequest},
    error::NodeError,
};

/// Estimated memory overhead of a live query, excluding its request, result and read set.
const QUERY_BYTES: usize = 1 << 10;
/// Estimated memory for each part of the state in a query's read set.
const PART_BYTES: usize = 64;
/// Maximum size of a read set. A query that declares more parts is treated as depending on every entry.
pub(super) const PARTS_MAX: usize = 1_000;

/// A watcher that waits for its first result.
pub(super) struct Newcomer {
    /// The log index that the result must include.
    pub(super) must_see: LogIndex,
    pub(super) result: oneshot::Sender<LiveResult>,
}

/// A query with at least one watcher.
pub(super) struct Watched {
    pub(super) query: QueryRequest,
    /// The pool of the query's first watcher.
    pub(super) pool: Pool,
    /// The seed for the query's random numbers. None until the first evaluation.
    pub(super) seed: Option<Seed>,
    pub(super) watchers: usize,
    /// The latest result for all watchers. None until the first evaluation.
    pub(super) result: watch::Sender<Option<LiveResult>>,
    /// When the latest evaluation ended.
    pub(super) stored_at: Option<Instant>,
    /// True if only new watchers got the latest result, which may differ from `result`. The next update must then wake
    /// the watchers even if it equals `result`.
    pub(super) is_behind: bool,
    pub(super) newcomers: Vec<Newcomer>,
    /// The read set that the latest evaluation declared. Empty if it declared none or too many parts, or failed.
    parts: Vec<StatePart>,
    /// Whether the latest result may change as time passes. True until the first evaluation.
    pub(super) may_read_time: bool,
    /// Number of consecutive updates that left the reply unchanged, although the query declares a read set.
    pub(super) needless_updates: u32,
}

/// Returns the memory of a query without its result, in bytes.
pub(super) fn query_bytes(query: &QueryRequest) -> usize {
    QUERY_BYTES + query.request.len()
}

impl Watched {
    pub(super) fn new(pool: Pool, query: QueryRequest) -> Self {
        Self {
            query,
            pool,
            seed: None,
            watchers: 0,
            result: watch::Sender::new(None),
            stored_at: None,
            is_behind: false,
            newcomers: Vec::new(),
            parts: Vec::new(),
            may_read_time: true,
            needless_updates: 0,
        }
    }

    /// Returns the log index of `result`, or `None` before the first evaluation.
    pub(super) fn evaluated(&self) -> Option<LogIndex> {
        self.result.borrow().as_ref().map(|result| result.index)
    }

    /// The memory of the query with its latest result, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let result = self.result.borrow().as_ref().map_or(0, LiveResult::bytes);
        query_bytes(&self.query) + PART_BYTES * self.parts.len() + result
    }

    /// Returns what can change the latest result.
    pub(super) fn dependencies(&self) -> impl Iterator<Item = Dependency> {
        let general = if self.parts.is_empty() {
            Some(Dependency::AnyEntry)
        } else {
            self.query.session.map(|_| Dependency::SessionEnd)
        };
        self.parts
            .iter()
            .copied()
            .map(Dependency::Part)
            .chain(general)
            .chain(self.may_read_time.then_some(Dependency::Time))
    }

    /// Sends a result to each new watcher for which it is recent enough. If `is_update`, also wakes the other watchers,
    /// unless the reply is unchanged. `applied` is a lower bound of the index that the query read, and is used for
    /// errors.
    pub(super) fn publish(&mut self, evaluated: EvaluatedQuery, applied: LogIndex, is_update: bool) {
        let EvaluatedQuery { result, is_for_all, is_timeless, parts, .. } = evaluated;
        self.may_read_time = !is_timeless && parts.is_empty();
        self.parts = if result.is_ok() && parts.len() <= PARTS_MAX { parts } else { Vec::new() };
        let (reply, index) = match result {
            Ok((reply, index)) => (Ok(reply), index),
            Err(error) => (Err(error), applied),
        };
        let is_update = is_update || self.evaluated().is_none();
        let known = self.result.borrow().clone().filter(|known| known.has_reply(&reply, is_for_all));
        let is_known = known.is_some() && !self.is_behind;
        let is_needless = is_known && !self.parts.is_empty();
        self.needless_updates = if is_needless { self.needless_updates.saturating_add(is_update.into()) } else { 0 };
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

pub(super) fn tag_of(reply: &Result<Bytes, NodeError>) -> ResultTag {
    let hash = match reply {
        Ok(reply) => Sha256::digest(reply),
        // Clients get the tag, so it covers a trap's text only if they may read that text.
        Err(NodeError::QueryTrapped { trap, .. }) if trap.answer().is_some() => {
            Sha256::digest(format!("error: {trap}"))
        }
        Err(error) => Sha256::digest(format!("error: {error}")),
    };
    hash[..16].try_into().expect("a SHA-256 has 32 bytes")
}
