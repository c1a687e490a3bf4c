//! Decides how much of the log this node retains: everything after its oldest retained image, and more while a lagging
//! peer or an operator's tool has reserved it ([`ReservedLog`](replicator_replication::majority::ReservedLog)).

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use replicator_replication::Images as _;
use replicator_storage::Log as _;
use replicator_types::{LogIndex, Position};

use super::NodeImages;
use crate::replica::RunningReplica;

/// Interval at which a lagging node renews its log reservations at its peers, and at which a deferred purge is retried.
const PERIOD: Duration = Duration::from_secs(5);

/// A lagging node stops renewing its log reservations after this long without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// This node's catch-up progress. Two equal samples mean that it made no progress in between.
#[derive(PartialEq)]
struct CatchUpProgress {
    /// The position of the last image that was or is being received.
    image: Option<Position>,
    image_bytes: u64,
    log: Option<Position>,
}

/// Reserves this node's log after `after` for another minute, for an operator's tool that is copying the log or the
/// image before it. All tools share one reservation.
pub(super) fn reserve_for_tool(running: &RunningReplica, after: LogIndex) {
    running.strategy.group().reserved_log().renew(running.envelope.from, after, Instant::now());
}

impl NodeImages {
    /// Purges the log up to `purgeable`. Does nothing if a peer, tool or backup has reserved some of these entries,
    /// unless the log exceeds `reserved_log_bytes`.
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
        // A state machine that was rebuilt from a peer's image may be ahead of this node's log.
        match self.log.holds(through) {
            Ok(true) => running.strategy.imaged(through.index).await,
            Ok(false) => {}
            Err(error) => tracing::warn!(%error, "can't purge the log"),
        }
    }

    /// Retries purging while purgeable entries remain, because a reservation may have deferred the last purge.
    pub(super) async fn keep_purging(self: Arc<Self>, running: Arc<RunningReplica>) {
        let mut purgeable = self.purgeable.subscribe();
        while purgeable.wait_for(|through| *through > self.log.ends().purged).await.is_ok() {
            tokio::time::sleep(PERIOD).await;
            self.purge_log(&running).await;
        }
    }

    /// Reserves the log at all peers while this node catches up: at startup, and with each image transfer.
    pub(super) async fn keep_reserving(self: Arc<Self>, running: Arc<RunningReplica>) {
        let mut coming = self.catch_up.subscribe();
        loop {
            self.reserve_until_caught_up(&running).await;
            if coming.changed().await.is_err() {
                return;
            }
        }
    }

    /// Reserves at all peers the log entries that this node still needs. Returns once this node's log has reached the
    /// peers' newest images, or after [`STALL_TIMEOUT`] without progress.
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
                    // Release the reservation, so that the peers needn't wait for it to expire.
                    running.strategy.group().reserve_log(LogIndex(u64::MAX)).await;
                    return;
                }
                (before, progressed_at) = (Some(now), Instant::now());
            } else if progressed_at.elapsed() > STALL_TIMEOUT {
                return;
            }
            let another = coming.wait_for(|coming| coming.as_ref().map(|coming| coming.position) != image);
            let _ = tokio::time::timeout(PERIOD, another).await;
        }
    }
}
