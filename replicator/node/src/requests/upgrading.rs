//! Engine upgrades: a barrier in the log, after which only programs with the new engine continue (safety rule 19).
//!
//! A module's results may depend on the engine, above all its use of fuel. So all replicas change engines at the same
//! index: the old programs apply the barrier, take an image there and halt, and the new programs continue from that
//! image. If an old program is started again, it finds an image of another engine and says so.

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
    /// The given engines are equal, or the new one is missing.
    #[error("{0}")]
    Bad(String),
    /// The cluster uses another engine than the operator expects.
    #[error("the current wasm engine is {0:?}, and not the given one: nothing was done")]
    Refused(String),
}

impl Requests {
    /// Logs an engine barrier and returns its index. Replicas with the old engine apply nothing after it.
    ///
    /// # Errors
    /// After [`NodeError::OutcomeUnknown`], ask for the `status`. After any other error nothing has changed.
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
