//! Upgrades the wasm engine through a *barrier*: a log entry past which only binaries with the new engine continue
//! (safety rule 19).
//!
//! A module's results, above all its fuel use, may depend on the engine. So all replicas switch engines at the same
//! index: the old binaries apply the barrier, take an image there and halt, and the new binaries continue from that
//! image. A restarted old binary reports that the image belongs to another engine.

use std::time::Instant;

use replicator_machine::{Command, Outcome};
use replicator_types::LogIndex;

use super::Requests;
use crate::error::NodeError;

/// Why the cluster wasn't upgraded to another wasm engine.
#[derive(Debug, Clone, thiserror::Error)]
pub enum UpgradeError {
    /// This node can't check or propose the upgrade.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The new engine's name is empty, or equals the old engine's name.
    #[error("{0}")]
    Bad(String),
    /// The cluster's current engine, given here, isn't the engine that the operator expected.
    #[error("the current wasm engine is {0:?}, and not the given one: nothing was done")]
    Refused(String),
}

impl Requests {
    /// Logs a barrier that switches the wasm engine `from` to `to`, and returns its index. Replicas with the old engine
    /// apply nothing after the barrier.
    ///
    /// # Errors
    /// After [`NodeError::OutcomeUnknown`], check `status`. After any other error nothing has changed.
    pub async fn upgrade_engine(&self, from: String, to: String, deadline: Instant) -> Result<LogIndex, UpgradeError> {
        if from == to || to.is_empty() {
            return Err(UpgradeError::Bad(format!("the new wasm engine {to:?} must be another one than {from:?}")));
        }
        let done = self.submit(Command::Upgrade { from, to }, deadline).await?;
        match done.outcome {
            Outcome::Upgraded => Ok(done.position.index),
            Outcome::UpgradeRefused { engine } => Err(UpgradeError::Refused(engine)),
            Outcome::Refused(refusal) => Err(NodeError::from(refusal).into()),
            other => unreachable!("an upgrade became {other:?}"),
        }
    }
}
