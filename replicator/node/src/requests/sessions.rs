//! Opens, closes and renews sessions, by log entries.
//!
//! The number of sessions is limited. If a new one doesn't fit, abandoned sessions are closed early, also by log
//! entries. A client that returns to such a session is told that it has expired, so its requests are never executed
//! twice.
//!
//! The stored replies are limited too. If a new one doesn't fit, shared sessions with long replies are closed.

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

/// At the limit on sessions, abandoned ones are closed together: up to the limit divided by this. Closing them one by
/// one would mean reading the whole session table for each.
const CLOSED_AT_ONCE: usize = 64;
/// The pause between two searches for sessions to close, each of which reads the whole session table.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// How many sessions that nobody uses are closed together.
const ORPHANS_AT_ONCE: usize = 256;
/// How long one attempt to close them may take. The measured time of a write is added.
const CLOSE_MAX: Duration = Duration::from_secs(10);
/// The pause after a failed attempt.
const CLOSE_AGAIN: Duration = Duration::from_secs(1);

/// For how long `status` reports that a new session was refused. After that, sessions may have been abandoned, which
/// the next attempt would close.
const REFUSED_LATELY: Duration = Duration::from_secs(60);

/// A new session: its id, its granted time to live in microseconds, how many outcomes it stores, and its log index.
type OpenedSession = (SessionId, u64, u32, LogIndex);

/// Opens, renews and closes the sessions of this node's clients.
pub struct Sessions {
    requests: Arc<Requests>,
    /// Locked while making room for new sessions. Contains the time of the last search that found no abandoned session.
    making_room: Mutex<Option<Instant>>,
    /// When a new session was last refused, because all that the limit allows are in use.
    refused_session_at: std::sync::Mutex<Option<Instant>>,
}

impl Sessions {
    pub(crate) fn new(requests: Arc<Requests>) -> Arc<Self> {
        Arc::new(Self { requests, making_room: Mutex::default(), refused_session_at: std::sync::Mutex::default() })
    }

    /// Starts the tasks that close sessions in the background, on the replication runtime.
    pub(crate) fn start_closing(self: &Arc<Self>, group: &Handle) {
        group.spawn(self.clone().close_orphans());
        group.spawn(self.clone().make_room_for_replies());
    }

    /// Opens a session. If the limit is reached, abandoned sessions are closed to make room.
    ///
    /// # Errors
    /// As [`Requests::execute`].
    pub async fn open_session(&self, ttl_us: u64, deadline: Instant) -> Result<OpenedSession, NodeError> {
        self.open(Command::OpenSession { ttl_us }, deadline).await
    }

    /// Opens a session in which this node executes requests of many callers. The module doesn't learn of it if
    /// `state` hides shared sessions.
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
        let opened = self.open_or_make_room(command, deadline).await;
        if let Err(NodeError::Refused(RequestRefusal::SessionsFull { .. })) = opened {
            *self.refused_session_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        }
        opened
    }

    /// Whether a new session was refused lately, because all that the limit allows are in use.
    pub(crate) fn refuses_sessions(&self) -> bool {
        let refused_at = *self.refused_session_at.lock().unwrap_or_else(PoisonError::into_inner);
        refused_at.is_some_and(|at| at.elapsed() < REFUSED_LATELY)
    }

    async fn open_or_make_room(&self, command: Command, deadline: Instant) -> Result<OpenedSession, NodeError> {
        let opened = self.try_open(&command, deadline).await;
        if !matches!(opened, Err(NodeError::Refused(RequestRefusal::SessionsFull { .. }))) {
            return opened;
        }
        let making_room = tokio::time::timeout_at(deadline.into(), self.making_room.lock()).await;
        let Ok(mut fruitless) = making_room else { return opened };
        // The previous caller may have made room for others too.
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
                // A collision of 96 random bits. The next attempt has another seed.
                Outcome::Refused(RequestRefusal::SessionIdTaken) => {}
                Outcome::Refused(refusal) => return Err(refusal.into()),
                other => unreachable!("an open session became {other:?}"),
            }
        }
    }

    /// Whether this replica knows the session.
    ///
    /// # Errors
    /// If the node can't serve clients.
    pub async fn has_session(&self, session: SessionId) -> Result<bool, NodeError> {
        self.requests.ask_machine(false, move |machine, _| machine.has_session(&session)).await
    }

    /// Closes a session in the background, as soon as the cluster takes writes.
    pub fn close_later(&self, session: SessionId) {
        self.requests.applier.waiters.add_orphan(session);
    }

    /// Closes the sessions of [`Self::close_later`], and those that were opened after their callers had given up.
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

    /// Closes the shared sessions with long replies whenever a reply doesn't fit. Their callers never ask again, but only
    /// the next call in such a session drops its reply, and its node may be idle or dead. That node opens a new session.
    async fn make_room_for_replies(self: Arc<Self>) {
        loop {
            self.requests.applier.waiters.replies_full.notified().await;
            let found =
                self.requests.ask_machine(false, |machine, _| machine.shared_sessions_with_long_replies()).await;
            found.into_iter().flatten().for_each(|session| self.close_later(session));
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    /// Closes a session, or keeps it from expiring.
    ///
    /// # Errors
    /// As [`Requests::execute`]. Keeping an unknown session alive fails; closing one succeeds.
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
