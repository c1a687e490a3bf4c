//! Rebuilds a divergent state machine. The replacement starts from a peer's image that no other replica contradicts, or
//! else from a trusted local image, or else empty if the log was never purged. It then replays the local log, which the
//! divergence can't have affected, because the log contains requests and no results.

use std::{
    error::Error,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::FutureExt as _;
use replicator_storage::Log as _;

use super::{Comparison, Rounds};
use crate::{
    apply::{ApplyHandle, CommittedLog, Work},
    images::NodeImages,
};

/// Initial backoff after a rebuild has failed or diverged again. Doubles with each attempt.
const REBUILD_AGAIN: Duration = Duration::from_secs(2);
const REBUILD_AGAIN_MAX: Duration = Duration::from_secs(300);

/// Describes the source of the rebuilt state, or why the rebuild failed, for the node's log and `status`.
pub(super) type RebuildResult = Result<String, Box<dyn Error + Send + Sync>>;

impl Comparison {
    /// Reports the result of a finished rebuild. Then starts a rebuild if this replica is outvoted, its state machine
    /// isn't replaced yet, and the backoff has elapsed.
    pub(super) fn rebuild_if_due(&mut self) {
        let (quarantine, rounds) = (&self.applier.quarantine, &mut self.rounds);
        if let Some(ended) = rounds.rebuilding.take_if(|rebuilding| rebuilding.is_finished()) {
            let ended = match ended.now_or_never() {
                Some(Ok(ended)) => ended,
                Some(Err(_)) | None => Err("it panicked".into()),
            };
            match ended {
                Ok(from) => {
                    tracing::warn!(from, "rebuilt this node's state; comparing it before any client is answered");
                    quarantine
                        .set_remedy(format!("its state was rebuilt from {from}, and is compared before it answers"));
                }
                Err(why) => {
                    let wait = rounds.schedule_retry();
                    tracing::warn!(%why, "can't rebuild this node's state yet");
                    quarantine.set_remedy(format!(
                        "its state can't be rebuilt yet: {why}; the next attempt comes within {} s. Or start it with --rejoin",
                        wait.as_secs()
                    ));
                }
            }
        }
        let wrong = quarantine.divergence().is_some_and(|found| found.outvoted);
        if wrong && !quarantine.is_renewed() && rounds.rebuilding.is_none() && Some(Instant::now()) >= rounds.rebuild_at
        {
            let log = CommittedLog { log: self.log.clone(), strategy: self.running.strategy.clone() };
            rounds.rebuilding = Some(tokio::spawn(rebuild(self.images.clone(), self.applier.clone(), log)));
        }
    }
}

impl Rounds {
    /// Schedules the next rebuild with exponential backoff, and returns the delay.
    pub(super) fn schedule_retry(&mut self) -> Duration {
        let wait = (REBUILD_AGAIN * 2_u32.saturating_pow(self.attempts)).min(REBUILD_AGAIN_MAX);
        self.attempts += 1;
        self.rebuild_at = Some(Instant::now() + wait);
        wait
    }
}

/// Creates a replacement state machine, and has the apply loop replay the log on it and install it.
async fn rebuild(images: Arc<NodeImages>, applier: ApplyHandle, log: CommittedLog) -> RebuildResult {
    let purged = log.log.ends().purged;
    let (machine, from) = images.create_replacement_machine(purged).await?;
    let renewed = applier.ask(|done| Work::Renew { machine: Box::new(machine), log, done }).await;
    renewed.ok_or("the state machine stands still")??;
    Ok(from)
}
