//! A client's view of a live query, and the results that it gets.

use std::{
    borrow::Cow,
    mem,
    sync::{Arc, OnceLock},
    time::Instant,
};

use bytes::Bytes;
use replicator_scheduler::{CallerId, LiveId};
use replicator_types::LogIndex;
use tokio::sync::{OwnedSemaphorePermit, oneshot, watch};

use super::{LiveQueries, pool::Pool};
use crate::{apply::QueryRequest, error::NodeError};

/// A hash of a live query's reply or error. Equal results have equal tags on all nodes.
pub type ResultTag = [u8; 16];

/// A result of a live query.
#[derive(Debug, Clone)]
pub struct LiveResult {
    /// The module's reply, or an error. Errors are results too: after a later write, the query may succeed.
    pub reply: Result<Bytes, NodeError>,
    /// The log index of the state that the query read. For an error, a lower bound.
    pub index: LogIndex,
    /// The hash of the reply.
    pub tag: ResultTag,
    /// True if the reply is known to be the same for all users.
    pub(super) is_for_all: bool,
    /// Caches the reply's text encoding for all watchers.
    pub(super) text: Arc<OnceLock<String>>,
}

impl LiveResult {
    /// Returns the reply's text encoding. On a cache miss, calls `write`, and caches the text for all watchers unless
    /// it is longer than the reply. The text of an error depends on the watcher's rights, so it is never cached.
    pub fn text(&self, write: impl FnOnce() -> String) -> Cow<'_, str> {
        if let Some(text) = self.text.get() {
            return text.into();
        }
        let mut text = write();
        if self.reply.is_err() || text.len() > self.reply_bytes() {
            return text.into();
        }
        text.shrink_to_fit();
        self.text.get_or_init(|| text).into()
    }

    /// Returns the bytes to charge for this result: the reply, and as much again for its cached text.
    pub(super) fn bytes(&self) -> usize {
        2 * self.reply_bytes()
    }

    fn reply_bytes(&self) -> usize {
        match &self.reply {
            Ok(reply) => reply.len(),
            Err(NodeError::QueryTrapped { trap, .. }) => trap.message.len(),
            Err(error) => error.to_string().len(),
        }
    }

    pub(super) fn has_reply(&self, reply: &Result<Bytes, NodeError>, is_for_all: bool) -> bool {
        let is_same = match (&self.reply, reply) {
            (Ok(one), Ok(other)) => one == other,
            (Err(NodeError::QueryTrapped { trap: one, .. }), Err(NodeError::QueryTrapped { trap: other, .. })) => {
                one == other
            }
            (Err(one), Err(other)) => one.to_string() == other.to_string(),
            _ => false,
        };
        is_same && self.is_for_all == is_for_all
    }
}

/// The channels on which one watcher receives a query's results.
pub(super) struct Results {
    pub(super) id: LiveId,
    /// Receives the first result. `None` once it is received, or if `updates` already had a recent enough result.
    pub(super) first: Option<oneshot::Receiver<LiveResult>>,
    /// The results for all watchers.
    pub(super) updates: watch::Receiver<Option<LiveResult>>,
}

impl Results {
    /// Waits for the first result, or afterwards for an update that satisfies `is_new`. Returns `None` if this node no
    /// longer evaluates the query.
    async fn next(&mut self, is_new: impl Fn(&LiveResult) -> bool) -> Option<LiveResult> {
        let result = match &mut self.first {
            Some(first) => first.await.ok()?,
            None => self.updates.wait_for(|result| result.as_ref().is_some_and(&is_new)).await.ok()?.clone()?,
        };
        self.first = None;
        Some(result)
    }
}

/// A client's view of a live query.
pub struct LiveQuery {
    pub(super) live: Arc<LiveQueries>,
    pub(super) pool: Pool,
    pub(super) caller: CallerId,
    pub(super) results: Results,
    /// The minimum log index of the next result. Initially covers all writes acknowledged before the watch began.
    /// Afterwards it is the last result's index, so results never go back in time.
    pub(super) must_see: LogIndex,
    /// The hash of the reply that the client already has.
    pub(super) known: Option<ResultTag>,
    /// The query with the client's user, to which the watcher switches if a reply turns out to be user-dependent. Until
    /// then it shares the anonymous query's `results`. `None` after the switch, or for an anonymous client.
    pub(super) own: Option<QueryRequest>,
    /// Counts this watcher against the limit of `pool`.
    pub(super) _permit: OwnedSemaphorePermit,
}

impl LiveQuery {
    /// Waits for the first result, or for one that differs from the last one. None if this node no longer evaluates the
    /// query; the client should then use another node.
    ///
    /// Cancel safe.
    pub async fn next(&mut self) -> Option<LiveResult> {
        loop {
            let (must_see, known, has_user) = (self.must_see, self.known, self.own.is_some());
            let is_new = |result: &LiveResult| {
                result.index >= must_see && (Some(result.tag) != known || has_user && !result.is_for_all)
            };
            let result = self.results.next(is_new).await?;
            if self.accept(&result)? && self.known.replace(result.tag) != Some(result.tag) {
                return Some(result);
            }
        }
    }

    /// Returns a result that holds at the log index `index` or later, even if it equals the last result. That costs an
    /// evaluation only if an entry has changed something that the query depends on, or the last evaluation was before
    /// `since`. The evaluation skips the query's cooldown. None as for [`Self::next`].
    ///
    /// Waits for ever if this replica never applies `index`.
    pub async fn result_at(&mut self, index: LogIndex, since: Instant) -> Option<LiveResult> {
        loop {
            self.live.catch_up(&mut self.results, index, since).await?;
            let result = self.results.next(|_| true).await?;
            if self.accept(&result)? {
                self.known = Some(result.tag);
                return Some(result);
            }
        }
    }

    /// Returns true if `result` applies to this watcher's user. Otherwise switches to the user's own query. None if a
    /// limit prevents that.
    fn accept(&mut self, result: &LiveResult) -> Option<bool> {
        self.must_see = result.index;
        let Some(query) = self.own.take_if(|_| !result.is_for_all) else { return Some(true) };
        let anonymous = mem::replace(&mut self.results, self.live.add(self.pool, self.caller, query, result.index)?);
        self.live.leave(anonymous.id);
        Some(false)
    }
}

impl Drop for LiveQuery {
    fn drop(&mut self) {
        self.live.leave(self.results.id);
    }
}
