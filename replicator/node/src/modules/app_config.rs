//! Reads and replaces the application's configuration. A change is a log entry, at which every replica *swaps* to a new
//! instance of the active module.

use std::time::{Duration, Instant};

use bytes::Bytes;
use replicator_machine::{ActivationRefusal, Command, Outcome, Rules};
use replicator_types::LogIndex;

use super::{
    Modules,
    rehearsal::{Change, RehearsalError},
};
use crate::error::NodeError;

/// How long a change waits for its feature level, which rises only after a poll in a new, restored or upgraded cluster.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(3);

/// Why the configuration wasn't changed.
#[derive(Debug, thiserror::Error)]
pub enum SetAppConfigError {
    /// This node can't propose the change, or doesn't know its outcome.
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(
        "changing the configuration needs feature level {needed}, and the cluster has level {level}. Upgrade all nodes, \
         and end a hold with `replicator upgrade --finish`. Nothing was done"
    )]
    Level { needed: u8, level: u8 },
    #[error(
        "the configuration has {bytes} bytes, at most {max} are taken; `replicator limits --request-bytes` changes that"
    )]
    TooLarge { bytes: usize, max: u32 },
    /// The module's initialization has failed, with this message.
    #[error("the module rejects the configuration: {0}. Nothing was done")]
    Invalid(String),
    #[error("with this configuration, the module can't take over its state: {0}. Nothing was done")]
    Refused(ActivationRefusal),
    /// The dry run couldn't finish, for example because a replica lacks the memory for a second module instance.
    #[error("{0}")]
    Unable(String),
}

impl From<ActivationRefusal> for SetAppConfigError {
    fn from(refusal: ActivationRefusal) -> Self {
        match refusal {
            ActivationRefusal::Begin { reason, .. } => Self::Invalid(reason),
            refusal => Self::Refused(refusal),
        }
    }
}

impl Modules {
    /// Returns the configuration, including every change that was acknowledged before the call.
    ///
    /// # Errors
    /// If the node can't serve.
    pub async fn app_config(&self, deadline: Instant) -> Result<Bytes, NodeError> {
        Ok(self.caught_up(deadline).await?.genesis.map(|genesis| genesis.app_config.clone()).unwrap_or_default())
    }

    /// Waits briefly for the cluster to reach the feature level `needed`. Returns the level that it has then.
    pub async fn wait_for_level(&self, needed: u8) -> u8 {
        let mut state = self.applier.state.clone();
        let raised = async { state.wait_for(|state| state.level >= needed).await.is_ok() };
        let _ = tokio::time::timeout(LEVEL_TIMEOUT, raised).await;
        state.borrow().level
    }

    /// Replaces the configuration on all replicas. Returns the entry's log index, or `None` if the cluster has this
    /// configuration already.
    ///
    /// # Errors
    /// After [`NodeError::OutcomeUnknown`], retrying is safe. After any other error nothing has changed.
    pub async fn set_app_config(
        &self,
        config: Bytes,
        deadline: Instant,
    ) -> Result<Option<LogIndex>, SetAppConfigError> {
        let applied = self.caught_up(deadline).await?;
        if let Some(genesis) = &applied.genesis {
            let (bytes, max) = (config.len(), genesis.limits.request_bytes);
            if bytes > max as usize {
                return Err(SetAppConfigError::TooLarge { bytes, max });
            }
            if genesis.app_config == config {
                return Ok(None);
            }
        }
        // Below this level, a member may run a program that can't decode the entry.
        let needed = Rules::level_of(|rules| rules.changes_app_config);
        let level = self.wait_for_level(needed).await;
        if level < needed {
            return Err(SetAppConfigError::Level { needed, level });
        }
        self.rehearse(Change::AppConfig(config.clone()), deadline).await.map_err(|error| match error {
            RehearsalError::Node(error) => error.into(),
            RehearsalError::Refused(refusal) => refusal.into(),
            RehearsalError::Unable(why) => SetAppConfigError::Unable(why),
        })?;
        let done = self.requests.submit(Command::SetAppConfig { config }, deadline).await?;
        match done.outcome {
            Outcome::AppConfigSet => Ok(Some(done.position.index)),
            Outcome::ActivationRefused(refusal) => Err(refusal.into()),
            Outcome::Refused(refusal) => Err(NodeError::from(refusal).into()),
            other => unreachable!("a change of the configuration became {other:?}"),
        }
    }
}
