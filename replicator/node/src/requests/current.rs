//! Makes authorization decisions wait until this replica has caught up (safety rule 24).
//!
//! The applied state may be very stale: during the replay after a start, after loading an image, and during and after a
//! network partition. So the servers get the active module and the limits only as a [`CurrentState`], which only this
//! module constructs.
//!
//! [`Requests::latest`] is a linearizable read, for rare and long-lived decisions: subscriptions and logins.
//! [`Requests::current`] is for per-call decisions. It needs no round trip while the node is in [`Contact`] with a
//! primary, and otherwise falls back to `latest`. So the contact's timeouts never fail a call on a slow network.

use std::time::{Duration, Instant};

use replicator_types::{LogIndex, ModuleHash, Position, is_planted};
use tokio::sync::watch;

use super::{Requests, health::Contact};
use crate::{
    apply::{AppliedState, Swap},
    error::NodeError,
};

/// How long a linearizable read waits for its read index to be applied before it requests another read index.
const READ_INDEX_RETRY: Duration = Duration::from_secs(1);

/// How recent this replica's state must be before it answers a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadConsistency {
    /// The state must include every write that was acknowledged before the read, so the read is linearizable.
    Acknowledged,
    /// The state must include the entry at this log index.
    Index(LogIndex),
    /// Any state is acceptable, however stale.
    Anything,
}

/// The state on which servers base authorization decisions, from a replica that has caught up. Get a new value for each
/// decision.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct CurrentState {
    pub module: ModuleHash,
    /// The module that was active before `module`.
    pub previous_module: Option<ModuleHash>,
    pub request_bytes_max: u64,
    pub sessions_max: u64,
    /// True if sessions that a node shares among many callers are hidden from the module.
    pub hides_shared_sessions: bool,
    pub rules: RulesVersion,
}

/// The version of the access rules. It changes with each module activation, and whenever the node regains contact with
/// a primary or replaces its state machine. Long-lived authorization decisions must then be made again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RulesVersion {
    activation: Position,
    contacts: u64,
}

impl CurrentState {
    /// Returns None before the genesis entry, and below the feature level `level_floor`.
    fn of(state: &AppliedState, contact: &Contact, level_floor: u8) -> Option<Self> {
        let (active, limits) = (state.modules.last()?, &state.genesis.as_ref()?.limits);
        (state.level >= level_floor).then_some(Self {
            module: active.module,
            previous_module: state.previous_module(),
            request_bytes_max: limits.request_bytes.into(),
            sessions_max: limits.sessions.into(),
            hides_shared_sessions: state.hides_shared_sessions,
            rules: RulesVersion { activation: active.from, contacts: contact.count() },
        })
    }
}

impl Requests {
    /// Returns the state for an authorization decision. Falls back to [`Self::latest`] unless this replica is known to
    /// be caught up.
    ///
    /// # Errors
    /// If the node can't serve clients, has no primary, or is still behind at `deadline`.
    pub async fn current(&self, deadline: Instant) -> Result<CurrentState, NodeError> {
        if let Some(state) = self.try_current() {
            return Ok(state);
        }
        self.running_replica()?;
        self.replica.check_primary()?;
        Box::pin(self.latest(deadline)).await // Boxed to keep the future small on the fast path.
    }

    /// Like [`Self::current`], but returns `None` instead of waiting or failing.
    #[must_use]
    pub fn try_current(&self) -> Option<CurrentState> {
        self.applier.quarantine.check().ok()?;
        let (state, contact) = (self.applier.state.borrow(), self.health.contact());
        let is_current = contact.is_current(&state, Instant::now()) || is_planted("always-current");
        CurrentState::of(&state, &contact, self.health.level_floor).filter(|_| is_current)
    }

    /// Returns the state, once it includes every write that was acknowledged before this call.
    ///
    /// # Errors
    /// As [`Self::current`].
    pub async fn latest(&self, deadline: Instant) -> Result<CurrentState, NodeError> {
        self.running_replica()?;
        if !is_planted("old-rules") {
            self.wait_for_consistency(ReadConsistency::Acknowledged, deadline).await?;
        }
        let state = self.applier.state.borrow();
        let current = CurrentState::of(&state, &self.health.contact(), self.health.level_floor);
        current.ok_or_else(|| NodeError::NotReady("this node runs no module now".to_owned()))
    }

    /// Waits until this replica's applied state satisfies `must_see` and, unless any state will do, has reached the level
    /// floor.
    ///
    /// # Errors
    /// If `deadline` passes, the state machine has halted or is quarantined, this node is a witness, or no primary
    /// confirms a required read index.
    pub async fn wait_for_consistency(&self, must_see: ReadConsistency, deadline: Instant) -> Result<(), NodeError> {
        if self.is_witness {
            self.running_replica()?; // A witness applies nothing, so it redirects the client instead of waiting.
        }
        let index = match must_see {
            ReadConsistency::Acknowledged => self.health.read_index(deadline).await?,
            ReadConsistency::Index(index) => index,
            ReadConsistency::Anything => return Ok(()),
        };
        let next_index = || async move {
            let is_read_index = must_see == ReadConsistency::Acknowledged;
            if is_read_index { Box::pin(self.health.read_index(deadline)).await.ok() } else { None }
        };
        let reached = wait_until_applied(self.applied(), index, next_index);
        let in_time = tokio::time::timeout_at(deadline.into(), reached).await.unwrap_or(false);
        self.check_halted()?;
        if in_time {
            return if self.has_reached_floor() { Ok(()) } else { Box::pin(self.wait_for_floor(deadline)).await };
        }
        let applied = self.applier.state.borrow().index().unwrap_or_default();
        Err(NodeError::NotReady(match self.swap() {
            Some(_) => format!("this replica hasn't applied the log index {index} yet"),
            None => format!("this replica is behind: it has applied {applied}, not {index}"),
        }))
    }

    /// Returns the swap that this replica is executing, for which all calls wait.
    #[must_use]
    pub fn swap(&self) -> Option<Swap> {
        self.applier.state.borrow().swap
    }

    /// Waits until this replica has caught up once since it started. Stale reads need no primary, but must not be
    /// served by an old module that is only active during the replay.
    pub(super) async fn wait_for_replay(&self, deadline: Instant) -> Result<(), NodeError> {
        if !self.serves_stale_reads() {
            Box::pin(self.current(deadline)).await?;
        }
        Ok(())
    }

    fn serves_stale_reads(&self) -> bool {
        self.has_replayed() && self.has_reached_floor()
    }

    pub(super) fn has_replayed(&self) -> bool {
        let applied = self.applier.state.borrow().index();
        self.health.contact().has_replayed(applied)
    }

    /// Returns the module that serves local (possibly stale) reads, so that clients can encode them even while this
    /// node is partitioned.
    ///
    /// # Errors
    /// As [`Self::current`], but only until this replica has caught up once.
    pub async fn module_for_local_reads(&self, deadline: Instant) -> Result<ModuleHash, NodeError> {
        self.current(deadline).await.map(|state| state.module).or_else(|error| {
            self.serves_stale_reads().then(|| self.applier.state.borrow().active_module()).flatten().ok_or(error)
        })
    }

    /// Returns this replica's applied index, without exposing the possibly stale state.
    #[must_use]
    pub fn applied_index(&self) -> LogIndex {
        self.applier.state.borrow().index().unwrap_or_default()
    }
}

/// Waits until `state` has reached `index` or has halted. Returns false if the apply loop has exited.
///
/// A new Raft leader's read index points to its first entry, which may be uncommitted. If the next leader's log is
/// shorter, an idle cluster never reaches that index. Any read index requested later is valid too, so the wait also
/// ends at a lower index from `next_index`.
async fn wait_until_applied<F: Future<Output = Option<LogIndex>>>(
    mut state: watch::Receiver<AppliedState>,
    mut index: LogIndex,
    next_index: impl Fn() -> F,
) -> bool {
    loop {
        let retry = async {
            tokio::time::sleep(READ_INDEX_RETRY).await;
            next_index().await
        };
        let reached =
            async { state.wait_for(|state| state.halted.is_some() || state.index() >= Some(index)).await.is_ok() };
        index = tokio::select! {
            biased;
            is_running = reached => return is_running,
            next = retry => next.map_or(index, |next| next.min(index)),
        };
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    /// Returns whether a wait for index 101 ends on a replica that stays at index 51, if later read indexes are `next`.
    async fn wait_ends(next: Option<u64>) -> bool {
        let position = Some(Position::new(3, 51));
        let (_apply_loop, state) = watch::channel(AppliedState { position, ..AppliedState::default() });
        let reached = wait_until_applied(state, LogIndex(101), || ready(next.map(LogIndex)));
        tokio::time::timeout(10 * READ_INDEX_RETRY, reached).await.unwrap_or(false)
    }

    #[tokio::test(start_paused = true)]
    async fn read_ends_at_the_read_index_of_a_leader_with_a_shorter_log() {
        assert!(wait_ends(Some(51)).await);
        assert!(!wait_ends(Some(52)).await);
        assert!(!wait_ends(None).await);
    }
}
