//! Opens, closes and renews client sessions, through log entries.
//!
//! When the session limit is reached, abandoned (long idle) sessions are evicted, also through log entries. A client
//! that returns to an evicted session is told that it has expired, so its requests never execute twice.
//!
//! When the limit on stored replies is reached, shared sessions with large replies are closed.

use std::{
    sync::{Arc, PoisonError},
    time::{Duration, Instant},
};

use futures::future::join_all;
use replicator_machine::{Command, Outcome, RequestRefusal};
use replicator_types::{LogIndex, SessionId};
use tokio::{runtime::Handle, sync::Mutex};

use super::{CurrentState, Requests};
use crate::error::NodeError;

/// One eviction closes up to `max(1, session limit / CLOSED_AT_ONCE)` abandoned sessions. Evicting singly would scan
/// the whole session table for each new session.
const CLOSED_AT_ONCE: usize = 64;
/// Delay before another scan of the whole session table for sessions to close.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// Maximum number of orphaned sessions that are closed concurrently.
const ORPHANS_AT_ONCE: usize = 256;
/// Timeout for one attempt to close orphaned sessions. The measured write latency is added.
const CLOSE_MAX: Duration = Duration::from_secs(10);
/// Delay before retrying to close orphaned sessions.
const CLOSE_AGAIN: Duration = Duration::from_secs(1);

/// How long `status` reports that the session limit rejected a new session. The report expires because sessions may
/// have become evictable since.
const REFUSED_LATELY: Duration = Duration::from_secs(60);

/// A new session: (id, granted TTL in microseconds, number of outcomes that it stores, log index of its opening).
type OpenedSession = (SessionId, u64, u32, LogIndex);

/// Opens, renews and closes the sessions of this node's clients.
pub struct Sessions {
    requests: Arc<Requests>,
    /// Serializes evictions. Holds the time of the last scan, if that scan found no abandoned session.
    eviction: Mutex<Option<Instant>>,
    /// When the session limit last rejected a new session.
    refused_session_at: std::sync::Mutex<Option<Instant>>,
}

impl Sessions {
    pub(crate) fn new(requests: Arc<Requests>) -> Arc<Self> {
        Arc::new(Self { requests, eviction: Mutex::default(), refused_session_at: std::sync::Mutex::default() })
    }

    /// Starts the tasks that close sessions in the background, on the replication runtime.
    pub(crate) fn start_closing(self: &Arc<Self>, group: &Handle) {
        group.spawn(self.clone().close_orphans());
        group.spawn(self.clone().evict_large_replies());
    }

    /// Opens a session. If the session limit is reached, evicts abandoned sessions and retries.
    ///
    /// # Errors
    /// As [`Requests::execute`].
    pub async fn open_session(&self, ttl_us: u64, deadline: Instant) -> Result<OpenedSession, NodeError> {
        self.open(Command::OpenSession { ttl_us }, deadline).await
    }

    /// Opens a session that this node shares among many callers. The session is invisible to the module if
    /// [`CurrentState::hides_shared_sessions`] is set.
    ///
    /// # Errors
    /// As [`Requests::execute`].
    pub async fn open_shared_session(&self, state: &CurrentState, deadline: Instant) -> Result<SessionId, NodeError> {
        let command = match state.hides_shared_sessions {
            true => Command::OpenSharedSession,
            false => Command::OpenSession { ttl_us: 0 },
        };
        self.open(command, deadline).await.map(|opened| opened.0)
    }

    async fn open(&self, command: Command, deadline: Instant) -> Result<OpenedSession, NodeError> {
        let opened = self.open_or_evict(command, deadline).await;
        if let Err(NodeError::Refused(RequestRefusal::SessionsFull { .. })) = opened {
            *self.refused_session_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        }
        opened
    }

    /// Returns true if the session limit has rejected a new session within [`REFUSED_LATELY`].
    pub(crate) fn refuses_sessions(&self) -> bool {
        let refused_at = *self.refused_session_at.lock().unwrap_or_else(PoisonError::into_inner);
        refused_at.is_some_and(|at| at.elapsed() < REFUSED_LATELY)
    }

    async fn open_or_evict(&self, command: Command, deadline: Instant) -> Result<OpenedSession, NodeError> {
        let opened = self.try_open(&command, deadline).await;
        if !matches!(opened, Err(NodeError::Refused(RequestRefusal::SessionsFull { .. }))) {
            return opened;
        }
        let eviction = tokio::time::timeout_at(deadline.into(), self.eviction.lock()).await;
        let Ok(mut fruitless) = eviction else { return opened };
        // Retry first: the previous lock holder may have evicted enough sessions.
        let opened = self.try_open(&command, deadline).await;
        let Err(NodeError::Refused(RequestRefusal::SessionsFull { max })) = opened else { return opened };
        if fruitless.is_some_and(|looked| looked.elapsed() < LOOK_AGAIN) {
            return opened;
        }
        let closed_at_once = (max as usize / CLOSED_AT_ONCE).max(1);
        let forgotten =
            self.requests.ask_machine(false, move |machine, _| machine.forgotten_sessions(closed_at_once)).await?;
        *fruitless = forgotten.is_empty().then(Instant::now);
        if forgotten.is_empty() {
            return opened;
        }
        tracing::warn!(count = forgotten.len(), max, "the limit on sessions is reached: closing abandoned ones");
        let closing =
            forgotten.into_iter().map(|session| self.requests.submit(Command::CloseSession { session }, deadline));
        join_all(closing).await;
        self.try_open(&command, deadline).await
    }

    async fn try_open(&self, command: &Command, deadline: Instant) -> Result<OpenedSession, NodeError> {
        loop {
            let done = self.requests.submit(command.clone(), deadline).await?;
            match done.outcome {
                Outcome::SessionOpened { session, ttl_us, window } => {
                    return Ok((session, ttl_us, window, done.position.index));
                }
                // The id's 96 random bits collided with an open session. The retry has a new seed.
                Outcome::Refused(RequestRefusal::SessionIdTaken) => {}
                Outcome::Refused(refusal) => return Err(refusal.into()),
                other => unreachable!("an open session became {other:?}"),
            }
        }
    }

    /// Returns true if `session` is open in this replica's applied state, which may be stale.
    ///
    /// # Errors
    /// If the node can't serve clients.
    pub async fn has_session(&self, session: SessionId) -> Result<bool, NodeError> {
        self.requests.ask_machine(false, move |machine, _| machine.has_session(&session)).await
    }

    /// Closes `session` in the background, retrying until the cluster accepts writes.
    pub fn close_later(&self, session: SessionId) {
        self.requests.applier.waiters.add_orphan(session);
    }

    /// Closes orphaned sessions: those passed to [`Self::close_later`], and those opened after their callers gave up.
    async fn close_orphans(self: Arc<Self>) {
        loop {
            let mut sessions = self.requests.applier.waiters.take_orphans(ORPHANS_AT_ONCE).await;
            while !sessions.is_empty() {
                let deadline = self.requests.deadline(CLOSE_MAX);
                let closing =
                    sessions.iter().map(|&session| self.requests.submit(Command::CloseSession { session }, deadline));
                let mut closed = join_all(closing).await.into_iter();
                sessions.retain(|_| closed.next().is_some_and(|closed| closed.is_err()));
                if !sessions.is_empty() {
                    tokio::time::sleep(CLOSE_AGAIN).await;
                }
            }
        }
    }

    /// Closes shared sessions with large stored replies whenever the reply limit rejects a request. No caller retries
    /// for such a reply, but only the session's next request releases it, and the session's node may be idle or dead.
    /// That node opens a new session when needed.
    async fn evict_large_replies(self: Arc<Self>) {
        loop {
            self.requests.applier.waiters.replies_full.notified().await;
            let found =
                self.requests.ask_machine(false, |machine, _| machine.shared_sessions_with_long_replies()).await;
            found.into_iter().flatten().for_each(|session| self.close_later(session));
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    /// Executes `command`, which must be a `CloseSession` or a `KeepAlive`. Returns the entry's log index.
    ///
    /// # Errors
    /// As [`Requests::execute`]. For an unknown session, a `KeepAlive` fails, but a `CloseSession` succeeds.
    pub async fn end_or_keep(&self, command: Command, deadline: Instant) -> Result<LogIndex, NodeError> {
        let done = self.requests.submit(command, deadline).await?;
        match done.outcome {
            Outcome::SessionClosed { .. } | Outcome::Kept { existed: true } => Ok(done.position.index),
            Outcome::Kept { existed: false } => Err(RequestRefusal::SessionExpired.into()),
            Outcome::Refused(refusal) => Err(refusal.into()),
            other => unreachable!("a session command became {other:?}"),
        }
    }
}

#[cfg(test)]
#[path = "sessions_tests.rs"]
mod tests;
