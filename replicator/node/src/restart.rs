//! Reports on a node's startup: its last log index, its peers' last indexes, and how it caught up.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use replicator_types::LogIndex;
use tokio::sync::watch;

use crate::{
    identity::NodeIdentity,
    images::{ImageTransfer, NodeImages},
};

/// Initial delay before the peers' log indexes are requested again, if no peer responded. Doubles with each retry.
const ASK_AGAIN: Duration = Duration::from_millis(100);
const ASK_AGAIN_MAX: Duration = Duration::from_secs(5);

/// Reports how far a node has caught up since its process started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StartReport {
    /// The last index in the local log at startup.
    pub own: LogIndex,
    /// The name and last log index of each peer that responded.
    pub peers: Vec<(String, LogIndex)>,
    /// Index of the local image (snapshot) from which the state machine started, or 0.
    pub image: LogIndex,
    /// Time taken to apply all entries up to the highest index in `own` and `peers`. `None` until then.
    pub caught_up_ms: Option<u64>,
    /// The transfer of an image from a peer. `None` if this node needed no image.
    pub fetched: Option<ImageTransfer>,
    /// Descriptions of the latest file repairs since startup.
    pub repaired: Vec<String>,
}

/// Tracks how far this node has caught up since its process started.
#[derive(Clone)]
pub struct StartProgress {
    pub(crate) identity: Arc<NodeIdentity>,
    pub(crate) images: Arc<NodeImages>,
    pub(crate) report: watch::Sender<StartReport>,
}

impl StartProgress {
    pub fn start_report(&self) -> StartReport {
        let (fetched, repaired) = (self.images.catch_up(), self.identity.folder.recent_repairs());
        StartReport { fetched, repaired, ..self.report.borrow().clone() }
    }

    /// Requests the peers' last log indexes until at least one peer responds, unless the stale-copy check has already
    /// collected them. A new node skips that check, because it has made no promises.
    async fn ask_log_indexes(&self) {
        let others = self.identity.addresses.others();
        let mut pause = ASK_AGAIN;
        while self.report.borrow().peers.is_empty() && !others.is_empty() {
            let answers = self.identity.send_hellos(&others, true).await.0.into_iter();
            let peers: Vec<_> = answers.map(|answer| (answer.node, answer.last_log_index)).collect();
            if peers.is_empty() {
                tokio::time::sleep(pause).await;
                pause = (2 * pause).min(ASK_AGAIN_MAX);
            }
            self.report.send_modify(|restart| restart.peers = peers);
        }
    }

    /// Waits until the state machine has applied the highest log index that this node or a responding peer had at
    /// startup. Reports how long that took.
    pub(crate) async fn watch_start(self) {
        if self.identity.config.witness {
            // A witness has no state machine, so it has nothing to catch up with.
            self.report.send_modify(|report| report.caught_up_ms = Some(0));
            return;
        }
        let began = Instant::now();
        self.ask_log_indexes().await;
        let goal = {
            let StartReport { own, peers, .. } = &*self.report.borrow();
            peers.iter().map(|(_, clock)| *clock).fold(*own, Ord::max)
        };
        let mut state = self.identity.requests.applied();
        if state.wait_for(|state| state.index().unwrap_or_default() >= goal).await.is_err() {
            return;
        }
        let took_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.report.send_modify(|restart| restart.caught_up_ms = Some(took_ms));
        if goal == LogIndex(0) {
            return; // There was nothing to catch up with.
        }
        let restart = self.start_report();
        let taken = restart.fetched.as_ref().filter(|fetched| fetched.is_loaded).map_or_else(
            || format!("{} entries of the log", goal.0.saturating_sub(restart.own.0)),
            |whole| format!("the whole state from {}, {} bytes", whole.from, whole.bytes.1),
        );
        let replayed = restart.own.0.saturating_sub(restart.image.0);
        tracing::info!(own = restart.own.0, goal = goal.0, replayed, took_ms, "caught up; taken from peers: {taken}");
    }
}
