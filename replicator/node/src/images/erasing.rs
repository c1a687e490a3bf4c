//! Removes erased data from this node's data directory.
//!
//! After an erasure, the node takes an image. Once the retention time `history` has passed, it deletes everything
//! before that image, even if no other image remains: older images, the log, and a partially received image. Each step
//! is derived from the state machine's last erasure and the files on disk, so the process survives a restart or a state
//! transfer from a peer.

use std::{sync::Arc, time::Duration};

use replicator_machine::Erasure;
use replicator_replication::Images as _;
use replicator_storage::{Log as _, StorageError};
use replicator_types::{LogIndex, Position};
use tokio::time::{Instant, sleep_until, timeout};

use super::{NodeImages, TakeImageError, taking::IMAGE_INTERVAL_MIN};
use crate::replica::RunningReplica;

/// Delay after a failure. Also the longest sleep while `history` elapses, because the wall clock may be adjusted.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The boundary between the images that must be deleted after an erasure and the images that stay.
#[derive(Debug, PartialEq, Eq)]
struct Expiry {
    /// The oldest image that stays. `None` if nothing has expired.
    floor: Option<Position>,
    /// The time until `floor` may advance. `None` if `floor` already includes the last erasure.
    next_in: Option<Duration>,
}

impl NodeImages {
    /// After each erasure, deletes the older images and log as soon as the retention time `history` allows.
    pub(super) async fn follow_erasures(self: Arc<Self>, running: Arc<RunningReplica>) {
        let mut slow_state = self.applier.slow_state.clone();
        let (mut erasure, mut pause) = (Erasure::default(), None);
        loop {
            let another = async { slow_state.wait_for(|now| now.last_erasure != erasure).await.is_ok() };
            let is_running = match pause {
                Some(pause) => timeout(PAUSE_MAX.min(pause), another).await.unwrap_or(true),
                None => another.await,
            };
            if !is_running {
                return;
            }
            erasure = slow_state.borrow().last_erasure;
            let not_before = Instant::now() + IMAGE_INTERVAL_MIN;
            pause = match self.remove_erased(&running, erasure).await {
                Ok(pause) => pause.map(|pause| pause.saturating_sub(IMAGE_INTERVAL_MIN)),
                Err(TakeImageError::Halted) => return,
                Err(error) if error.is_busy() => Some(Duration::ZERO),
                Err(error) => {
                    tracing::warn!(%error, "erased data can't be removed from this node's data directory yet");
                    Some(PAUSE_MAX)
                }
            };
            sleep_until(not_before).await;
        }
    }

    /// Deletes what has expired. Returns the delay until the next pass, or `None` if nothing from before `erasure` is
    /// left.
    async fn remove_erased(
        self: &Arc<Self>,
        running: &Arc<RunningReplica>,
        erasure: Erasure,
    ) -> Result<Option<Duration>, TakeImageError> {
        if erasure.index == LogIndex(0) {
            return Ok(None); // The machine was replaced by one that begins before the first erasure.
        }
        if self.applier.quarantine.is_silent() {
            return Err(TakeImageError::Quarantined);
        }
        if self.newest().is_none_or(|image| image.position.index < erasure.index) {
            self.log.end_segment(); // Start a new segment, so that trimming the log copies little.
            self.take_image_and_purge(running).await?;
        }
        let images = self.with_files(Self::list_replayable_images).await?;
        let images = Vec::from_iter(images.iter().map(|image| (image.position(), image.info.created_us)));
        let Expiry { floor, next_in } = expiry(&images, erasure, self.config.history, self.environment.clock.now_us());
        let Some(floor) = floor else { return Ok(next_in) };
        if self.log.ends().purged.max(*self.purgeable.borrow()) < Some(floor) {
            self.ensure_readable_image(running).await?;
            self.purgeable.send_modify(|through| *through = Some(floor).max(*through));
        }
        let reserved = running.strategy.group().reserved_log().after(std::time::Instant::now());
        let are_images_gone = self.with_files(move |images| images.remove_images_before(floor, &reserved)).await?;
        self.purge_log(running).await;
        let is_purged = self.log.ends().purged >= Some(floor);
        let is_trimmed = self.with_files(|images| images.log.trim()).await?;
        Ok(if are_images_gone && is_purged && is_trimmed { next_in } else { Some(Duration::ZERO) })
    }

    /// Verifies the newest image, and takes a new image if that fails. It may be weeks old, and about to become the
    /// only image.
    async fn ensure_readable_image(self: &Arc<Self>, running: &Arc<RunningReplica>) -> Result<(), TakeImageError> {
        let position = self.newest().ok_or(TakeImageError::NoImage)?.position;
        if let Err(error) = self.with_files(move |images| images.store.verify(position)).await {
            tracing::warn!(%position, %error, "can't read the newest image; taking another one");
            self.take_image_and_purge(running).await?;
        }
        Ok(())
    }

    /// Deletes the images before `floor`, including a partially received image. Returns false if an image must stay for
    /// now, because it is reserved or being received.
    fn remove_images_before(&self, floor: Position, reserved: &[LogIndex]) -> Result<bool, StorageError> {
        let older = self.store.list()?.into_iter().map(|image| image.position).filter(|position| *position < floor);
        let (sent, unused): (Vec<_>, Vec<_>) = older.partition(|position| reserved.contains(&position.index));
        unused.into_iter().try_for_each(|position| self.store.remove(position))?;
        if self.store.received_bytes() > 0 && self.store.receiving().is_none_or(|image| image.position() < floor) {
            let Ok(mut receiver) = self.fetching.try_lock() else { return Ok(false) };
            *receiver = None;
            self.store.remove_received()?;
        }
        Ok(sent.is_empty())
    }

    /// Runs `work` on the blocking thread pool.
    async fn with_files<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, TakeImageError> {
        let images = self.clone();
        let result = self.runtime.spawn_blocking(move || work(&images)).await.map_err(|_| TakeImageError::Halted)?;
        Ok(result.map_err(|error| self.folder.stop_on_failed_fsync(error))?)
    }
}

/// Computes which images have expired at `now_us`. `images` holds each image's position and creation time, oldest
/// first.
fn expiry(images: &[(Position, i64)], erasure: Erasure, history: Duration, now_us: i64) -> Expiry {
    let left = |since_us: i64| {
        history.saturating_sub(Duration::from_micros(now_us.saturating_sub(since_us).try_into().unwrap_or(0)))
    };
    let (older, newer) = images.split_at(images.partition_point(|(position, _)| position.index < erasure.index));
    let Some(&(clean, taken_us)) = newer.first() else { return Expiry { floor: None, next_in: Some(Duration::ZERO) } };
    // Count from the erasure, because a node that was down took its image late. Use the image's time if that is
    // earlier, as the local clock may be behind the log's time.
    let erasure_left = left(erasure.time_us.min(taken_us));
    if erasure_left.is_zero() {
        return Expiry { floor: Some(clean), next_in: None };
    }
    // The state machine records only the last erasure. Any older image may be the first image after an earlier erasure,
    // so expire those in turn.
    let floor = older.iter().rfind(|(_, taken_us)| left(*taken_us).is_zero()).map(|(position, _)| *position);
    let pending = older.iter().map(|(_, taken_us)| left(*taken_us)).filter(|left| !left.is_zero());
    Expiry { floor, next_in: pending.chain([erasure_left]).min() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the floor's index and the time until the next expiry. Each image was taken at the time of its index.
    fn expired(erased_us: i64, history_us: u64, now_us: i64) -> (Option<u64>, Option<u128>) {
        let images = [10, 20, 50, 60].map(|index| (Position::new(1, index), index as i64));
        let erasure = Erasure { index: LogIndex(30), time_us: erased_us };
        let Expiry { floor, next_in } = expiry(&images, erasure, Duration::from_micros(history_us), now_us);
        (floor.map(|floor| floor.index.0), next_in.map(|next_in| next_in.as_micros()))
    }

    #[test]
    fn images_expire_one_by_one_up_to_the_first_after_the_erasure() {
        assert_eq!(expired(30, 100, 109), (None, Some(1)));
        assert_eq!(expired(30, 100, 110), (Some(10), Some(10)));
        assert_eq!(expired(30, 100, 129), (Some(20), Some(1)));
        assert_eq!(expired(30, 100, 130), (Some(50), None));
        assert_eq!(expired(30, 100, 999), (Some(50), None));
    }

    #[test]
    fn clock_behind_the_log_delays_nothing() {
        assert_eq!(expired(9_000, 100, 150), (Some(50), None));
        assert_eq!(expired(9_000, 0, 5), (Some(50), None));
    }
}
