//! Logs *erasures*: entries that remove the traces of deleted data from every replica's state machine. An erasure runs
//! on an operator's request, and at the interval `erase_every`. Each replica then takes an image ([`crate::images`]).

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use replicator_environment::Environment;
use replicator_machine::{ActivationRefusal, Command, Outcome};
use replicator_types::LogIndex;

use super::{
    Modules,
    rehearsal::{Change, RehearsalError},
};
use crate::error::NodeError;

/// Maximum interval at which the primary checks whether an erasure is due. A periodic erasure spares the replies and
/// pushes of the last interval, because clients may still be waiting for them.
const PERIOD: Duration = Duration::from_secs(60);
/// Delay before an operator's erasure, so that clients can still retry for replies that they just lost, as in a
/// failover.
const GRACE: Duration = Duration::from_secs(1);
/// Timeout for a periodic erasure, and the maximum backoff after a failure.
const ATTEMPT_MAX: Duration = Duration::from_secs(600);

/// Why nothing was erased.
#[derive(Debug, thiserror::Error)]
pub enum EraseError {
    /// This node can't propose the erasure, or doesn't know its outcome.
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error("a new instance of the module can't take over its state: {0}. Nothing was done")]
    Refused(ActivationRefusal),
    /// The dry run couldn't finish, for example because a replica lacks the memory for a second module instance.
    #[error("{0}")]
    Unable(String),
}

impl Modules {
    /// Erases the traces of all data that was deleted by writes acknowledged before this call. Returns the erasure's
    /// log index.
    ///
    /// # Errors
    /// After [`NodeError::OutcomeUnknown`], retrying is safe. After any other error nothing has changed.
    pub async fn erase(&self, deadline: Instant) -> Result<LogIndex, EraseError> {
        let before = LogIndex::after(self.caught_up(deadline).await?.position);
        if self.applier.state.borrow().sessions > 0 {
            tokio::time::sleep(GRACE.min(deadline.saturating_duration_since(Instant::now()) / 4)).await;
        }
        self.erase_before(before, deadline).await
    }

    async fn erase_before(&self, before: LogIndex, deadline: Instant) -> Result<LogIndex, EraseError> {
        self.rehearse(Change::Erasure, deadline).await.map_err(|error| match error {
            RehearsalError::Node(error) => error.into(),
            RehearsalError::Refused(refusal) => EraseError::Refused(refusal),
            RehearsalError::Unable(why) => EraseError::Unable(why),
        })?;
        let done = self.requests.submit(Command::Erase { before }, deadline).await?;
        match done.outcome {
            Outcome::Erased => Ok(done.position.index),
            Outcome::ActivationRefused(refusal) => Err(EraseError::Refused(refusal)),
            Outcome::Refused(refusal) => Err(NodeError::from(refusal).into()),
            other => unreachable!("an erasure became {other:?}"),
        }
    }

    /// While this node is the primary, logs an erasure whenever the last erasure is older than `every`.
    pub(crate) async fn erase_periodically(self: Arc<Self>, every: Duration, environment: Environment) {
        loop {
            let before = LogIndex::after(self.applier.state.borrow().position);
            tokio::time::sleep(PERIOD.min(every)).await;
            let erased_us = self.applier.state.borrow().last_erasure.time_us;
            let is_due = Duration::from_micros(environment.clock.now_us().abs_diff(erased_us)) >= every;
            if !is_due || !self.replica.running().is_ok_and(|running| running.is_primary()) {
                continue;
            }
            match self.erase_before(before, Instant::now() + ATTEMPT_MAX).await {
                Ok(index) => tracing::info!(index = index.0, "erased deleted data"),
                Err(error) => {
                    tracing::warn!(%error, "deleted data isn't erased yet");
                    tokio::time::sleep(ATTEMPT_MAX.min(every)).await;
                }
            }
        }
    }
}
