//! The state machine of a simulated node, and its images. Its state is how far it has applied the log.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::{FutureExt, future::BoxFuture};
use replicator_replication::{ApplySink, CommittedEntry, Image, Images, ImagesError, Member, Strategy};
use replicator_storage::Log as _;
use replicator_types::{LogIndex, Position};
use tokio::sync::watch;

use crate::{
    disk::{self, Disk},
    events::{self, fail},
    history, ways,
};

static TAKES_IMAGES: AtomicBool = AtomicBool::new(true);

/// Lets no machine take images, so that all logs stay complete.
pub(crate) fn forbid_images() {
    TAKES_IMAGES.store(false, Relaxed);
}

/// A machine on a disk. It begins with the disk's image.
pub(crate) struct Machine {
    disk: Arc<Disk>,
    applied: watch::Sender<Option<Position>>,
}

impl Machine {
    pub(crate) fn new(disk: Arc<Disk>) -> Arc<Self> {
        let applied = watch::Sender::new(disk.image().map(|image| image.position));
        Arc::new(Self { disk, applied })
    }

    /// Watches the last applied entry.
    pub(crate) fn applied(&self) -> watch::Receiver<Option<Position>> {
        self.applied.subscribe()
    }

    /// Takes an image from time to time, and purges the log before it, or before the last one.
    pub(crate) async fn take_images(self: Arc<Self>, strategy: Arc<dyn Strategy>) {
        while TAKES_IMAGES.load(Relaxed) {
            tokio::time::sleep(events::random_ms(500..=20_000)).await;
            let Some(position) = *self.applied.borrow() else { continue };
            let before = self.disk.image().map(|image| image.position);
            if before == Some(position) {
                continue;
            }
            let group = strategy.group_state_at(position);
            self.disk.clone().save_image(Image { position, group }).await;
            history::on_image_stored(self.disk.id, position);
            let through = if events::one_in(2) { Some(position) } else { before };
            if through > Some(position) {
                // As in a real node, a received image replaces no entries until the machine has loaded it.
                tracing::debug!(?through, %position, "the stored image is ahead of the machine");
            } else if let Some(through) = through.filter(|through| self.disk.log.holds(*through).unwrap_or(false)) {
                strategy.imaged(through.index).await;
            }
        }
    }
}

impl ApplySink for Machine {
    fn apply(&self, batch: Vec<CommittedEntry>) -> BoxFuture<'static, ()> {
        for (position, payload) in batch {
            let last = *self.applied.borrow();
            if position.index != LogIndex::after(last) {
                fail(&format!("the machine of disk {} gets entry {position} after {last:?}", self.disk.id));
            }
            history::on_applied(self.disk.id, position, payload.as_ref());
            self.applied.send_replace(Some(position));
        }
        std::future::ready(()).boxed()
    }
}

impl Images for Machine {
    fn newest(&self) -> Option<Image> {
        self.disk.image()
    }

    fn get(self: Arc<Self>, at_least: Position, _: Vec<Member>) -> BoxFuture<'static, Result<Image, ImagesError>> {
        async move {
            if let Some(own) = self.disk.image().filter(|own| own.position >= at_least) {
                return Ok(own);
            }
            let Some((from, image)) = disk::find_image(self.disk.host, at_least) else {
                return Err(ImagesError::Unsuitable("no node has such an image".into()));
            };
            let start = events::starts(from);
            let delay = ways::get(from, self.disk.host).draw_delay() + events::random_ms(1..=3_000);
            tokio::time::sleep(delay.min(Duration::from_secs(10))).await;
            if events::starts(from) != start || delay > Duration::from_secs(10) {
                return Err(ImagesError::Unsuitable("the transfer was interrupted".into()));
            }
            self.disk.clone().save_image(image.clone()).await;
            history::on_image_stored(self.disk.id, image.position);
            Ok(image)
        }
        .boxed()
    }

    fn enter(self: Arc<Self>, at: Position) -> BoxFuture<'static, Result<(), ImagesError>> {
        async move {
            tokio::time::sleep(events::random_ms(0..=200)).await;
            history::on_image_entered(self.disk.id, at);
            self.applied.send_replace(Some(at));
            Ok(())
        }
        .boxed()
    }
}
