//! A node's disk: its logs, votes, promises and images. It survives crashes of the node, but not `wipe`.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::{FutureExt, future::BoxFuture};
use replicator_chain::Promise;
use replicator_replication::{Image, PromiseStore};
use replicator_storage::StorageError;
use replicator_types::{DiskId, Incarnation, Position};
use tokio::sync::oneshot;

use crate::{
    bugs::is_planted,
    events,
    log::SimulatedLog,
    network,
    system::{now_ns, ns},
};

/// How fast a host's disk is at the moment.
#[derive(Default)]
pub(crate) struct DiskSpeed {
    /// The shortest and the longest time for a flush, in microseconds.
    flush_us: [AtomicU64; 2],
    /// Until when the disk is full, in virtual nanoseconds.
    full_until_ns: AtomicU64,
}

impl DiskSpeed {
    pub(crate) fn set_flush_ms(&self, shortest: u64, longest: u64) {
        self.flush_us[0].store(100 + 1_000 * shortest, Relaxed);
        self.flush_us[1].store(400 + 1_000 * longest, Relaxed);
    }

    /// Calls `done` at the host after a flush. On a full disk, the flush waits for space.
    pub(crate) fn flush(self: Arc<Self>, host: usize, done: Box<dyn FnOnce() + Send>) {
        if self.is_full() {
            return events::at(self.full_until_ns.load(Relaxed), host, move || self.flush(host, done));
        }
        let [shortest, longest] = [0, 1].map(|at: usize| self.flush_us[at].load(Relaxed));
        events::after(Duration::from_micros(events::random(shortest..=longest)), host, done);
    }

    pub(crate) fn typical_flush_time(&self) -> Duration {
        Duration::from_micros(self.flush_us[1].load(Relaxed))
    }

    pub(crate) fn fill_for(&self, time: Duration) {
        self.full_until_ns.store(now_ns() + ns(time), Relaxed);
    }

    /// Lets a full disk stay full for at least this long.
    pub(crate) fn keep_full(&self, time: Duration) {
        if self.is_full() {
            self.full_until_ns.fetch_max(now_ns() + ns(time), Relaxed);
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.full_until_ns.load(Relaxed) > now_ns()
    }
}

#[derive(Debug, Clone, Default)]
struct Notes {
    vote: Option<Vec<u8>>,
    /// The vote with which the disk continues if the last one is damaged.
    ceiling: Option<Vec<u8>>,
    promise: Promise,
    image: Option<Image>,
}

thread_local! {
    /// The disks that are in use, by their hosts.
    static DISKS: RefCell<BTreeMap<usize, Arc<Disk>>> = const { RefCell::new(BTreeMap::new()) };
}

/// Returns an image of at least this position from another host that runs, and the number of the host.
pub(crate) fn find_image(own: usize, at_least: Position) -> Option<(usize, Image)> {
    let mut images: Vec<_> = DISKS.with_borrow(|disks| {
        let others = disks.iter().filter(|(host, _)| **host != own && network::is_listening(**host));
        others.filter_map(|(host, disk)| Some((*host, disk.image()?))).collect()
    });
    images.retain(|(_, image)| image.position >= at_least);
    let last = images.len().checked_sub(1)? as u64;
    Some(images.swap_remove(usize::try_from(events::random(0..=last)).ok()?))
}

/// The disk of one host.
pub(crate) struct Disk {
    pub(crate) host: usize,
    pub(crate) id: DiskId,
    pub(crate) speed: Arc<DiskSpeed>,
    /// The application's log.
    pub(crate) log: SimulatedLog,
    /// The log of a chain's configuration group.
    pub(crate) group_log: SimulatedLog,
    /// Whether the machine that runs on this disk reports that it can't answer clients.
    pub(crate) has_unfit_machine: AtomicBool,
    incarnation: AtomicU64,
    notes: Mutex<Notes>,
}

impl Disk {
    /// Creates a blank disk, which replaces the host's last one.
    pub(crate) fn new(host: usize, id: DiskId, speed: Arc<DiskSpeed>) -> Arc<Self> {
        let log = |is_application| SimulatedLog::new(host, id, speed.clone(), is_application);
        let disk = Arc::new(Self {
            host,
            id,
            log: log(true),
            group_log: log(false),
            speed,
            has_unfit_machine: AtomicBool::default(),
            incarnation: AtomicU64::default(),
            notes: Mutex::default(),
        });
        DISKS.with_borrow_mut(|disks| disks.insert(host, disk.clone()));
        disk
    }

    fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a start of the node.
    pub(crate) fn next_incarnation(&self) -> Incarnation {
        Incarnation(self.incarnation.fetch_add(1, Relaxed) + 1)
    }

    /// Whether no node has ever taken part in a group with this disk.
    pub(crate) fn is_blank(&self) -> bool {
        self.notes().vote.is_none() && self.log.is_empty() && self.group_log.is_empty()
    }

    /// Loses what isn't flushed.
    pub(crate) fn crash(&self) {
        self.log.crash();
        self.group_log.crash();
        let mut notes = self.notes();
        if notes.vote.is_some() && events::one_in(20) {
            notes.vote = notes.ceiling.clone(); // The last vote is damaged.
        }
        if is_planted("forgotten-vote") {
            notes.vote = None;
        }
        if is_planted("forgotten-seal") {
            notes.promise = Promise::default();
        }
        if is_planted("unflushed-image") {
            notes.image = None;
        }
    }

    /// Whether the disk has stored a vote in its Raft group.
    pub(crate) fn has_voted(&self) -> bool {
        self.notes().vote.is_some()
    }

    /// Returns the last stored promise to end an epoch of the chain.
    pub(crate) fn promise(&self) -> Promise {
        self.notes().promise
    }

    pub(crate) fn image(&self) -> Option<Image> {
        self.notes().image.clone()
    }

    /// Stores an image, unless there is a later one.
    pub(crate) async fn save_image(self: Arc<Self>, image: Image) {
        let newer = move |notes: &mut Notes| {
            if notes.image.as_ref().is_none_or(|old| old.position < image.position) {
                notes.image = Some(image);
            }
        };
        self.save(newer).await;
    }

    /// Changes the notes when the disk has flushed the change.
    fn save(self: &Arc<Self>, change: impl FnOnce(&mut Notes) + Send + 'static) -> BoxFuture<'static, ()> {
        let (disk, (saved, waiting)) = (self.clone(), oneshot::channel());
        let save = move || {
            change(&mut disk.notes());
            let _ = saved.send(()); // Fails if the node has ended.
        };
        self.speed.clone().flush(self.host, Box::new(save));
        waiting.map(drop).boxed()
    }
}

/// The disk's votes and promises.
pub(crate) struct Promises(pub(crate) Arc<Disk>);

impl PromiseStore for Promises {
    fn vote(&self) -> Option<Vec<u8>> {
        self.0.notes().vote.clone()
    }

    fn save_vote(&self, vote: Vec<u8>, ceiling: Vec<u8>) -> BoxFuture<'static, Result<(), StorageError>> {
        let save = |notes: &mut Notes| (notes.vote, notes.ceiling) = (Some(vote), Some(ceiling));
        self.0.save(save).map(Ok).boxed()
    }

    fn promise(&self) -> Promise {
        self.0.promise()
    }

    fn save_promise(&self, promise: Promise) -> BoxFuture<'static, Result<(), StorageError>> {
        self.0.save(move |notes| notes.promise = notes.promise.max(promise)).map(Ok).boxed()
    }
}
