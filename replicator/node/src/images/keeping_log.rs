//! Decides how much of the log this node keeps: everything after its older image, and more while another node catches
//! up or an operator's tool copies the log ([`ReservedLog`](replicator_replication::majority::ReservedLog)).

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use replicator_replication::Images as _;
use replicator_storage::Log as _;
use replicator_types::{LogIndex, Position};

use super::NodeImages;
use crate::replica::RunningReplica;

/// The interval at which a node that catches up reserves log entries at the others, and at which these try to purge the
/// entries that were reserved.
const PERIOD: Duration = Duration::from_secs(5);

/// How long a node that catches up, but makes no progress, continues to reserve log entries at the other nodes.
const PATIENCE: Duration = Duration::from_secs(60);

/// How far this node has come with catching up. If this stays equal, the node makes no progress.
#[derive(PartialEq)]
struct CatchUpProgress {
    /// The position of the last image that was or is being received.
    image: Option<Position>,
    image_bytes: u64,
    log: Option<Position>,
}

/// Keeps this node's log after `after` for another minute, because an operator's tool is copying it or the image before
/// it.
pub(super) fn reserve_for_tool(running: &RunningReplica, after: LogIndex) {
    running.strategy.group().reserved_log().renew(running.envelope.from, after, Instant::now());
}

impl NodeImages {
    /// Purges the log up to the position that the images allow, unless another node needs the entries and there is
    /// space for them.
    pub(super) async fn purge_log(&self, running: &RunningReplica) {
        let Some(through) = *self.purgeable.borrow() else { return };
        let reserved = running.strategy.group().reserved_log();
        if let Some(newest) = self.newest() {
            reserved.set_newest_image(newest.position.index);
        }
        let needed = [reserved, &self.backup.reserved].map(|reserved| reserved.after(Instant::now()));
        if needed.iter().flatten().any(|after| *after < through.index) {
            match self.log.file_bytes() {
                Ok(bytes) if bytes <= self.config.reserved_log_bytes => return,
                Ok(bytes) => tracing::warn!(
                    bytes,
                    "purging the log although a node or a backup still needs it: it exceeds `reserved_log_bytes`"
                ),
                Err(error) => tracing::warn!(%error, "can't determine the size of the log; purging it"),
            }
        }
        // A machine that was rebuilt from a peer's image may be ahead of this node's log.
        match self.log.holds(through) {
            Ok(true) => running.strategy.imaged(through.index).await,
            Ok(false) => {}
            Err(error) => tracing::warn!(%error, "can't purge the log"),
        }
    }

    /// Repeats attempts to purge the log, since other nodes may have needed its entries when the last image was taken.
    pub(super) async fn keep_purging(self: Arc<Self>, running: Arc<RunningReplica>) {
        let mut purgeable = self.purgeable.subscribe();
        while purgeable.wait_for(|through| *through > self.log.ends().purged).await.is_ok() {
            tokio::time::sleep(PERIOD).await;
            self.purge_log(&running).await;
        }
    }

    /// While this node catches up, makes all other nodes keep the log entries that it needs.
    pub(super) async fn keep_reserving(self: Arc<Self>, running: Arc<RunningReplica>) {
        let mut coming = self.catch_up.subscribe();
        loop {
            self.reserve_until_caught_up(&running).await;
            if coming.changed().await.is_err() {
                return;
            }
        }
    }

    /// Makes the other nodes keep the log entries that this node still needs. Completes when this node has caught up
    /// with the other nodes' images, or makes no progress.
    async fn reserve_until_caught_up(&self, running: &RunningReplica) {
        let mut coming = self.catch_up.subscribe();
        let (mut before, mut progressed_at) = (None, Instant::now());
        loop {
            let image = coming.borrow_and_update().as_ref().map(|catch_up| catch_up.position);
            let now = CatchUpProgress { image, image_bytes: self.store.received_bytes(), log: self.log.ends().last };
            if before.as_ref() != Some(&now) {
                let Some(after) = now.image.max(now.log) else { return };
                let newest = running.strategy.group().reserve_log(after.index).await;
                if now.log >= now.image && newest <= Some(after.index) {
                    // End the reservation. Otherwise the other nodes would keep their logs until it expires.
                    running.strategy.group().reserve_log(LogIndex(u64::MAX)).await;
                    return;
                }
                (before, progressed_at) = (Some(now), Instant::now());
            } else if progressed_at.elapsed() > PATIENCE {
                return;
            }
            let another = coming.wait_for(|coming| coming.as_ref().map(|coming| coming.position) != image);
            let _ = tokio::time::timeout(PERIOD, another).await;
        }
    }
}
