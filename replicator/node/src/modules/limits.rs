//! Reads and changes the limits for the application, such as its memory and its sessions. A change is a log entry.

use std::time::Instant;

use replicator_machine::{
    Command, LimitsRefusal, Outcome, Rules,
    limits::{Limit, LimitUse},
};
use replicator_types::LogIndex;

use super::{
    Modules,
    rehearsal::{Change, RehearsalError},
};
use crate::error::NodeError;

/// Why limits weren't changed.
#[derive(Debug, thiserror::Error)]
pub enum SetLimitsError {
    /// This node can't propose the change, or doesn't know its outcome.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// Some members run programs that don't know how to change limits.
    #[error("limits can be changed once every member runs a program that knows how{lacking}. Nothing was done")]
    Unsupported {
        /// Names the members whose programs are too old, or that don't answer. Begins with a comma, or is empty.
        lacking: String,
    },
    /// A limit is out of range, or too low for the application's state.
    #[error("{0}. Nothing was done")]
    Refused(LimitsRefusal),
    /// A new instance of the module would have to take over the state, and a replica lacks the memory for that.
    #[error("{0}")]
    Unable(String),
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

    /// Changes limits on all replicas, either all of the given ones or none. Returns the log index of the change.
    ///
    /// # Errors
    /// After [`NodeError::OutcomeUnknown`], read the limits before you repeat the call. After any other error nothing
    /// has changed.
    pub async fn set_limits(&self, changes: Vec<(Limit, u64)>, deadline: Instant) -> Result<LogIndex, SetLimitsError> {
        let level = self.caught_up(deadline).await?.level;
        if !Rules::at(level).changes_limits {
            let running = self.replica.running()?;
            let lacking = self.lacking_level(&running, Rules::level_of(|rules| rules.changes_limits)).await;
            return Err(SetLimitsError::Unsupported { lacking });
        }
        // Only this limit needs a new instance. Other changes mustn't wait for a rehearsal that is running.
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
}
