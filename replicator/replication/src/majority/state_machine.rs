//! The state machine that openraft sees, which executes nothing.
//!
//! While openraft waits for a state machine, it also stops heartbeats and votes. So this adapter reports entries as
//! applied as soon as they commit, and the real state machine consumes them at its own pace
//! ([`ApplyFeeder`](crate::applying::ApplyFeeder)). Likewise, the node takes the images (snapshots), and openraft only
//! sees their metadata.

use std::{
    io, mem,
    sync::{Arc, Mutex, PoisonError},
};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder, SnapshotMeta, StoredMembership,
    alias::{SnapshotMetaOf, SnapshotOf, StoredMembershipOf},
    storage::{EntryResponder, RaftStateMachine},
};
use replicator_storage::Log;
use replicator_types::{
    Position,
    codec::{self, CodecError},
};
use tokio::sync::watch;

use super::{
    log_store::invalid,
    types::{ImageMembership, LogId, TypeConfig, encoded_command, log_id, members, position},
};
use crate::{
    CommittedEntry, Image, Images,
    applying::{ApplyTarget, ReadAhead},
};

/// `apply` yields to other tasks after this many entries, or `BATCH_BYTES_MAX` bytes. At startup, a single call may
/// cover the whole log.
const BATCH_ENTRIES_MAX: usize = 1_024;
const BATCH_BYTES_MAX: usize = 1 << 20;

type Members = StoredMembershipOf<TypeConfig>;

/// The applied memberships in log order. Old memberships are kept because an image needs the membership as of its own
/// position.
#[derive(Clone, Default)]
pub(super) struct Memberships(Arc<Mutex<Vec<Members>>>);

impl Memberships {
    fn push(&self, membership: Members) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(membership);
    }

    fn last(&self) -> Members {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).last().cloned().unwrap_or_default()
    }

    /// Returns true if a membership after position `after` has exactly one node that isn't a witness. Learners count.
    pub(super) fn had_one_replica(&self, after: Option<Position>) -> bool {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut later = all.iter().rev().take_while(|stored| stored.log_id().as_ref().map(position) > after);
        later.any(|stored| members(stored.membership()).iter().filter(|member| !member.witness).count() == 1)
    }

    /// Returns the encoded membership as of position `at`, for an image. Discards older memberships, so `at` must not
    /// decrease between calls.
    pub(super) fn at(&self, at: Position) -> Vec<u8> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let later = all.partition_point(|membership| membership.log_id().as_ref().map(position) <= Some(at));
        all.drain(..later.saturating_sub(1));
        let held = all.first().filter(|_| later > 0).cloned().unwrap_or_default();
        codec::encode(&ImageMembership(held))
    }
}

/// Converts an image's metadata to openraft's snapshot metadata.
pub(super) fn snapshot_meta(image: &Image) -> Result<SnapshotMetaOf<TypeConfig>, CodecError> {
    let ImageMembership(last_membership) = codec::decode(&image.group)?;
    Ok(SnapshotMeta { last_log_id: Some(log_id(image.position)), last_membership })
}

/// The state machine that openraft sees. It only publishes the position up to which the real state machine may apply
/// the log.
pub(super) struct StateMachine {
    pub(super) committable: watch::Sender<ApplyTarget>,
    /// Committed entries that openraft has already read, so that the real state machine needn't read them again.
    pub(super) ahead: ReadAhead,
    pub(super) memberships: Memberships,
    pub(super) snapshots: Snapshots,
    applied: Option<LogId>,
}

impl StateMachine {
    /// Resumes from the newest image, which the real state machine has already loaded. `images` is `None` if `log` is
    /// never purged.
    pub(super) fn new(log: Arc<dyn Log>, images: Option<Arc<dyn Images>>) -> Result<Self, CodecError> {
        let memberships = Memberships::default();
        let mut applied = None;
        if let Some(image) = images.as_ref().and_then(|images| images.newest()) {
            let meta = snapshot_meta(&image)?;
            applied = meta.last_log_id;
            memberships.push(meta.last_membership);
        }
        let committable = watch::Sender::new(ApplyTarget::of_image(applied.as_ref().map(position)));
        let snapshots = Snapshots {
            log,
            images,
            memberships: memberships.clone(),
            applied: committable.subscribe(),
            purging: Arc::default(),
        };
        Ok(Self { committable, ahead: ReadAhead::default(), memberships, snapshots, applied })
    }

    fn offer_entries(&self, entries: Vec<CommittedEntry>) {
        if let Some(&(to, _)) = entries.last() {
            self.ahead.offer(entries);
            self.committable.send_modify(|committable| committable.to = Some(to));
        }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = ();
    type SnapshotBuilder = NewestImage;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Members), io::Error> {
        Ok((self.applied, self.memberships.last()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let command = match entry.payload {
                EntryPayload::Normal(command) => Some(encoded_command(&command)),
                EntryPayload::Membership(membership) => {
                    self.memberships.push(StoredMembership::new(Some(entry.log_id), membership));
                    None
                }
                EntryPayload::Blank => None,
            };
            bytes += command.as_ref().map_or(0, Bytes::len);
            batch.push((position(&entry.log_id), command));
            self.applied = Some(entry.log_id);
            responder.into_iter().for_each(|responder| responder.send(()));
            if batch.len() >= BATCH_ENTRIES_MAX || bytes >= BATCH_BYTES_MAX {
                self.offer_entries(mem::take(&mut batch));
                bytes = 0;
                tokio::task::yield_now().await;
            }
        }
        self.offer_entries(batch);
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> NewestImage {
        NewestImage(self.snapshots.newest())
    }

    /// Returns `None` if there is no image, unless `force` is set, because a failed snapshot build is fatal.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<NewestImage> {
        let newest = self.get_snapshot_builder().await;
        (force || newest.0.is_some()).then_some(newest)
    }

    /// Only tells the real state machine which image to load. The image is already in the data directory.
    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<TypeConfig>, (): ()) -> Result<(), io::Error> {
        self.committable.send_replace(ApplyTarget::of_image(meta.last_log_id.as_ref().map(position)));
        self.applied = meta.last_log_id;
        self.memberships.push(meta.last_membership.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<TypeConfig, ()>>, io::Error> {
        Ok(self.snapshots.for_followers())
    }
}

/// Presents the node's images to openraft as snapshots.
#[derive(Clone)]
pub(super) struct Snapshots {
    log: Arc<dyn Log>,
    images: Option<Arc<dyn Images>>,
    memberships: Memberships,
    applied: watch::Receiver<ApplyTarget>,
    /// The position through which openraft was asked to purge the log. openraft postpones the purge while it replicates
    /// those entries.
    purging: Arc<Mutex<Option<Position>>>,
}

impl Snapshots {
    /// Returns the newest image, or `None` if it is ahead of openraft's commit position. Such an image would make
    /// openraft purge entries that it doesn't have.
    fn newest(&self) -> Option<Image> {
        let committed = self.committed();
        let newest = self.images.as_ref().and_then(|images| images.newest());
        newest.filter(|newest| Some(newest.position) <= committed)
    }

    /// Returns the last committed position that openraft has passed to the state machine.
    pub(super) fn committed(&self) -> Option<Position> {
        self.applied.borrow().committed()
    }

    /// Records that openraft will purge the log through `position`.
    pub(super) fn purge_through(&self, position: Position) {
        let mut purging = self.purging.lock().unwrap_or_else(PoisonError::into_inner);
        *purging = (*purging).max(Some(position));
    }

    /// Returns the snapshot for a follower that needs purged entries. Its position is the purge point, and the follower
    /// may download any image at or after it. openraft calls this for each attempt, so naming the newest image would
    /// restart the download whenever the leader takes another image.
    fn for_followers(&self) -> Option<SnapshotOf<TypeConfig, ()>> {
        let purging = *self.purging.lock().unwrap_or_else(PoisonError::into_inner);
        let begins_after = self.log.ends().purged.max(purging)?;
        let meta = SnapshotMeta { last_log_id: Some(log_id(begins_after)), last_membership: self.memberships.last() };
        Some(SnapshotOf::<TypeConfig, ()> { meta, snapshot: () })
    }
}

/// A snapshot builder that builds nothing, and returns the metadata of the node's newest image.
pub(super) struct NewestImage(Option<Image>);

impl RaftSnapshotBuilder<TypeConfig> for NewestImage {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, ()>, io::Error> {
        let newest = self.0.as_ref().ok_or_else(|| io::Error::other("there is no image"))?;
        Ok(SnapshotOf::<TypeConfig, ()> { meta: snapshot_meta(newest).map_err(invalid)?, snapshot: () })
    }
}

#[cfg(test)]
mod tests {
    use futures::{future::BoxFuture, stream};
    use replicator_storage::LogRecord;

    use super::{super::types::Entry, *};
    use crate::{ImagesError, Member, applying::tests::MemoryLog};

    /// The images of a node whose newest one is at this position.
    struct ImagesUpTo(Position);

    impl Images for ImagesUpTo {
        fn newest(&self) -> Option<Image> {
            let group = codec::encode(&ImageMembership(Members::default()));
            Some(Image { position: self.0, group })
        }

        fn get(self: Arc<Self>, _: Position, _: Vec<Member>) -> BoxFuture<'static, Result<Image, ImagesError>> {
            unreachable!("a state machine fetches nothing")
        }

        fn enter(self: Arc<Self>, _: Position) -> BoxFuture<'static, Result<(), ImagesError>> {
            unreachable!("the machine's own thread enters images")
        }
    }

    fn entry(index: u64) -> Entry {
        Entry { log_id: log_id(Position::new(1, index)), payload: EntryPayload::Blank }
    }

    fn last_log_id(snapshot: Option<SnapshotOf<TypeConfig, ()>>) -> Option<Position> {
        snapshot?.meta.last_log_id.as_ref().map(position)
    }

    #[tokio::test]
    async fn openraft_does_not_wait_for_the_machine() {
        let mut told = StateMachine::new(Arc::new(MemoryLog::default()), None).unwrap();
        let committable = told.committable.subscribe();
        told.apply(stream::iter((0..5_000).map(|index| Ok((entry(index), None))))).await.unwrap();
        assert_eq!(committable.borrow().to, Some(Position::new(1, 4_999)));
        let meta = SnapshotMeta { last_log_id: Some(log_id(Position::new(2, 9_000))), ..SnapshotMeta::default() };
        told.install_snapshot(&meta, ()).await.unwrap();
        assert_eq!(committable.borrow().image, Some(Position::new(2, 9_000)));
        assert_eq!(told.applied_state().await.unwrap().0, meta.last_log_id);
    }

    #[tokio::test]
    async fn image_beyond_the_applied_index_is_not_yet_a_snapshot() {
        let mut machine = StateMachine::new(Arc::new(MemoryLog::default()), None).unwrap();
        machine.snapshots.images = Some(Arc::new(ImagesUpTo(Position::new(1, 7))));
        machine.apply(stream::iter((0..7).map(|index| Ok((entry(index), None))))).await.unwrap();
        assert!(machine.try_create_snapshot_builder(false).await.is_none());
        machine.apply(stream::iter([Ok((entry(7), None))])).await.unwrap();
        let built = machine.try_create_snapshot_builder(false).await.unwrap().build_snapshot().await;
        assert_eq!(last_log_id(built.ok()), Some(Position::new(1, 7)));
    }

    #[tokio::test]
    async fn snapshot_is_the_latest_image_covered_by_the_log() {
        let log = Arc::new(MemoryLog::default());
        let record = |index| LogRecord { position: Position::new(1, index), payload: Bytes::new() };
        log.append((0..100).map(record).collect(), Box::new(|_| ())).unwrap();
        let mut leader = StateMachine::new(log.clone(), Some(Arc::new(ImagesUpTo(Position::new(1, 90))))).unwrap();
        assert_eq!(last_log_id(leader.get_current_snapshot().await.unwrap()), None, "the log has its beginning");
        log.purge_through(Position::new(1, 40)).unwrap();
        assert_eq!(last_log_id(leader.get_current_snapshot().await.unwrap()), Some(Position::new(1, 40)));
        // openraft may have postponed a purge, and still expects a snapshot that reaches up to there.
        leader.snapshots.purge_through(Position::new(1, 60));
        assert_eq!(last_log_id(leader.get_current_snapshot().await.unwrap()), Some(Position::new(1, 60)));
    }
}
