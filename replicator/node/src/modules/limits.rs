//! Reads and changes the application's resource limits, such as memory and sessions. A change is a log entry.
//! A chain's minimum length is a limit too, but is stored by the chain's configuration group.

use std::time::Instant;

use replicator_machine::{
    Command, LimitsRefusal, Outcome,
    limits::{Limit, LimitUse},
};
use replicator_replication::ChangeError;
use replicator_types::LogIndex;

use super::{
    Modules,
    rehearsal::{Change, RehearsalError},
};
use crate::{config::check_least_length, error::NodeError};

/// Why limits weren't changed.
#[derive(Debug, thiserror::Error)]
pub enum SetLimitsError {
    /// This node can't propose the change, or doesn't know its outcome.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// A limit is out of range, or too low for the application's state.
    #[error("{0}. Nothing was done")]
    Refused(LimitsRefusal),
    /// The change needs a new module instance, and its dry run couldn't finish, for example for lack of memory.
    #[error("{0}")]
    Unable(String),
    /// The chain's minimum length can't have this value, or can't be changed now.
    #[error("{0}. Nothing was done")]
    LeastLength(String),
}

impl Modules {
    /// Returns all limits with their current use, and the cluster's feature level. The use includes every write that
    /// was acknowledged before the call.
    ///
    /// # Errors
    /// If the node can't serve.
    pub async fn limits(&self, deadline: Instant) -> Result<(Vec<LimitUse>, u8), NodeError> {
        self.caught_up(deadline).await?;
        self.requests
            .ask_machine(false, |machine, _| (machine.limits_in_use(), machine.level().unwrap_or_default()))
            .await
    }

    /// Applies `changes` atomically on all replicas. Returns the entry's log index.
    ///
    /// # Errors
    /// After [`NodeError::OutcomeUnknown`], read the limits before retrying. After any other error nothing has changed.
    pub async fn set_limits(&self, changes: Vec<(Limit, u64)>, deadline: Instant) -> Result<LogIndex, SetLimitsError> {
        self.caught_up(deadline).await?;
        // Only `RequestBytes` needs a new module instance, and so a dry run. Other changes shouldn't wait for a running
        // dry run.
        if changes.iter().any(|(limit, _)| *limit == Limit::RequestBytes) {
            self.rehearse(Change::Limits(changes.clone()), deadline).await.map_err(|error| match error {
                RehearsalError::Node(error) => error.into(),
                RehearsalError::Refused(refusal) => SetLimitsError::Refused(LimitsRefusal::Module(refusal)),
                RehearsalError::Unable(why) => SetLimitsError::Unable(why),
            })?;
        }
        let done = self.requests.submit(Command::SetLimits { changes }, deadline).await?;
        match done.outcome {
            Outcome::LimitsSet => Ok(done.position.index),
            Outcome::LimitsRefused(refusal) => Err(SetLimitsError::Refused(refusal)),
            Outcome::Refused(refusal) => Err(NodeError::from(refusal).into()),
            other => unreachable!("a change of limits became {other:?}"),
        }
    }

    /// Returns the minimum chain length for accepting writes. `None` in majority mode.
    #[must_use]
    pub fn least_length(&self) -> Option<u32> {
        Some(self.replica.running().ok()?.strategy.chain()?.least_length)
    }

    /// Changes the minimum chain length for accepting writes. Works while the chain is too short for writes.
    ///
    /// # Errors
    /// As [`Self::set_limits`].
    pub async fn set_least_length(&self, length: u32) -> Result<(), SetLimitsError> {
        let (running, refused) = (self.replica.running()?, SetLimitsError::LeastLength);
        let replicas = running.members().iter().filter(|member| !member.witness).count();
        check_least_length(length, replicas).map_err(|error| refused(error.to_string()))?;
        if self.holds_upgrade() {
            let why = "an older program can't read this change: first end the hold with `replicator upgrade --finish`";
            return Err(refused(why.into()));
        }
        running.strategy.set_least_length(length).await.map_err(|error| match error {
            ChangeError::Refused(why) => refused(why),
            _ => NodeError::OutcomeUnknown.into(),
        })
    }
}
