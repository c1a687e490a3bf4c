//! Real followers, machines and records of stores, around a bucket in memory. Time is virtual, and a seed is the entropy.

use std::{
    io::Write as _,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, pending},
    stream,
};
use rand::{Rng as _, SeedableRng as _, rngs::ChaCha8Rng};
use replicator_client::proto as pb;
use replicator_environment::{Clock, Entropy, Environment};
use replicator_machine::{Command, Entry, Machine, engine_fingerprint};
use replicator_node::backup_stores::{BackupStores, FaultKind};
use replicator_storage::SavedSnapshot;
use replicator_types::{ClusterId, Digest, Lineage, ModuleHash, Position, Seed, codec};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};
use tonic::Status;

use super::{bucket::Bucket, genesis, new_machine, restore, saved_snapshot};
use crate::{
    Goal, HistoryId, Keep, Outline, Settings, Store,
    follow::{Cluster, Follower, LogBatches},
    transfers::open_nameless,
};

/// Longer than a follower needs to notice anything about a small bucket, and to react.
const SETTLING: Duration = Duration::from_secs(80);
const NAME: &str = "bucket";

struct VirtualClock(Instant);

impl Clock for VirtualClock {
    fn now_us(&self) -> i64 {
        1_800_000_000_000_000 + self.steady_us()
    }

    fn steady_us(&self) -> i64 {
        self.0.elapsed().as_micros() as i64
    }

    fn pause(&self, duration: Duration) -> BoxFuture<'static, ()> {
        sleep(duration).boxed()
    }
}

struct SeededEntropy(Mutex<ChaCha8Rng>);

impl Entropy for SeededEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.lock().unwrap().fill_bytes(bytes);
    }
}

pub(super) struct World {
    pub(super) bucket: Bucket,
    pub(super) store: Store,
    pub(super) environment: Environment,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let entropy = Arc::new(SeededEntropy(ChaCha8Rng::seed_from_u64(seed).into()));
        let environment = Environment { clock: Arc::new(VirtualClock(Instant::now())), entropy, ..Environment::real() };
        let bucket = Bucket::default();
        bucket.0.lock().unwrap().created = Some((Instant::now(), environment.clock.now_us()));
        Self { store: Store::with_objects(bucket.clone(), NAME.to_owned()), bucket, environment }
    }

    /// Returns a random number below `end`.
    pub(super) fn below(&self, end: usize) -> usize {
        usize::from_le_bytes(self.environment.random()) % end
    }

    pub(super) async fn settle(&self) {
        sleep(SETTLING + Duration::from_millis(self.below(1_000) as u64)).await;
    }

    fn new_history(&self) -> HistoryId {
        HistoryId { cluster: ClusterId(self.environment.random()), lineage: Lineage(self.below(usize::MAX) as u64) }
    }

    pub(super) async fn new_server(&self) -> Server {
        let history = self.new_history();
        let mut server = self.boot(Disk { history, lineages: vec![history.lineage.0], ..Disk::default() });
        server.apply(Command::Genesis(Box::new(genesis(history)))).await;
        server
    }

    /// Starts a server from a copy of a disk. It keeps its epoch, so its digests may stay those of the original.
    pub(super) fn boot(&self, disk: Disk) -> Server {
        let machine = disk.replay();
        let node = Arc::new(Node { disk: disk.into(), environment: self.environment.clone() });
        Server { node, machine, followers: JoinSet::new(), store: self.store.clone() }
    }

    /// Starts a new cluster with the state that `old` had after the entry `index`, as if restored from `source`.
    pub(super) async fn restore(&self, old: &Disk, index: u64, source: HistoryId) -> Server {
        let (history, log) = (self.new_history(), old.log[..=index as usize].to_vec());
        let stores = BackupStores::restored_from(source.to_string());
        let lineages = [&old.lineages[..], &[history.lineage.0]].concat();
        let mut server = self.boot(Disk { history, lineages, log, first_kept: index + 1, erased_at: 0, stores });
        server.apply(Command::Recover { replaces: old.history.lineage, lineage: history.lineage }).await;
        server
    }

    /// Returns the history that a restore takes without asking.
    pub(super) async fn choose(&self, goal: Goal) -> Option<HistoryId> {
        let mut outlines = Vec::new();
        for history in self.store.histories().await.unwrap() {
            outlines.push(Outline::read(&self.store, history).await.unwrap());
        }
        Outline::choose(&outlines, goal).map(|outline| outline.history)
    }
}

#[derive(Clone)]
pub(super) struct Logged {
    pub(super) entry: Entry,
    digest: u64,
    /// The hash of the whole state after the entry.
    pub(super) state: Digest,
}

/// All that the single node of a cluster has stored.
#[derive(Clone, Default)]
pub(super) struct Disk {
    history: HistoryId,
    lineages: Vec<u64>,
    /// All entries since the genesis, also the purged ones.
    pub(super) log: Vec<Logged>,
    /// The index of the first entry that isn't purged.
    first_kept: u64,
    erased_at: u64,
    pub(super) stores: BackupStores,
}

impl Disk {
    fn replay(&self) -> Machine {
        let mut machine = new_machine();
        for (index, logged) in (0..).zip(&self.log) {
            machine.apply(Position::new(1, index), &logged.entry).unwrap();
        }
        machine
    }

    pub(super) fn last_index(&self) -> u64 {
        self.log.len() as u64 - 1
    }

    pub(super) fn purge(&mut self) {
        self.first_kept = self.last_index() + 1;
    }
}

struct Node {
    disk: Mutex<Disk>,
    environment: Environment,
}

#[tonic::async_trait]
impl Cluster for Node {
    fn endpoints(&self) -> Vec<String> {
        vec!["n1".to_owned()]
    }

    async fn report(&self, _: &str, report: pb::ReportBackupRequest) -> anyhow::Result<pb::ReportBackupResponse> {
        let (mut disk, time_us) = (self.disk.lock().unwrap(), self.environment.clock.now_us());
        let (stores, verifications) =
            (codec::encode(&disk.stores).into(), codec::encode(&disk.stores.verifications()).into());
        if report.lineage == disk.history.lineage.0 {
            disk.stores.report(
                report.reader_id,
                codec::decode(&report.store)?,
                report.age_ms.map(Duration::from_millis),
                time_us,
            )?;
            disk.stores.relay_verification(NAME, &codec::decode(&report.verifications)?, time_us);
        }
        let stored = disk.log.get(report.stored_log_index as usize);
        Ok(pb::ReportBackupResponse {
            cluster_id: disk.history.cluster.0.to_vec().into(),
            lineage: disk.history.lineage.0,
            ready: true,
            committed_log_index: disk.last_index(),
            applied_log_index: disk.last_index(),
            stored_digest: stored.filter(|_| report.stored_log_index + 1 >= disk.first_kept).map(|it| it.digest),
            erasure_log_index: disk.erased_at,
            engine: engine_fingerprint(),
            replica_addresses: self.endpoints(),
            time_us,
            stores,
            verifications,
            lineages: disk.lineages.clone(),
        })
    }

    async fn read_log(&self, _: &str, _: HistoryId, from: u64) -> Result<LogBatches, Status> {
        let disk = self.disk.lock().unwrap();
        if from < disk.first_kept {
            return Err(Status::out_of_range("purged"));
        }
        let batches = (0..).zip(&disk.log).skip(from as usize).map(|(log_index, logged)| pb::ReadLogResponse {
            entries: vec![pb::LoggedEntry { log_index, epoch: 1, own: false, entry: logged.entry.encode().into() }],
            digests: vec![pb::LoggedDigest { log_index, digest: logged.digest, checkpoint_hash: None }],
            to_log_index: disk.last_index(),
        });
        Ok(stream::iter(Vec::from_iter(batches)).map(Ok).boxed())
    }

    async fn read_module(&self, _: &str, _: ModuleHash) -> Result<Bytes, Status> {
        unreachable!("no entry activates a module")
    }

    async fn save(&self, _: &str, _: bool) -> anyhow::Result<SavedSnapshot> {
        let (disk, mut file) = (self.disk.lock().unwrap(), tempfile::tempfile()?);
        file.write_all(&saved_snapshot(&mut disk.replay(), disk.history))?;
        Ok(open_nameless(&file)?)
    }
}

/// A cluster of one node, and its followers.
pub(super) struct Server {
    node: Arc<Node>,
    machine: Machine,
    /// The store of the next follower.
    pub(super) store: Store,
    pub(super) followers: JoinSet<()>,
}

pub(super) fn settings(keep: &str) -> Settings {
    let keep = if keep.is_empty() { Keep::Everything } else { keep.parse().unwrap() };
    Settings { name: NAME.to_owned(), keep, prunes: true, interval: Duration::from_secs(1) }
}

impl Server {
    pub(super) fn disk(&self) -> MutexGuard<'_, Disk> {
        self.node.disk.lock().unwrap()
    }

    pub(super) fn follow(&mut self, settings: Settings) {
        let (notes, environment) = (Arc::new(|note: &str| println!("    {note}")), self.node.environment.clone());
        let follower = Follower::new(self.node.clone(), self.store.clone(), settings, notes, environment);
        self.followers.spawn(async { follower.run_until(pending::<()>()).await.unwrap() });
    }

    pub(super) fn unfollow(&mut self) {
        self.followers = JoinSet::new();
    }

    /// Puts `disk` into the server, while its followers go on.
    pub(super) fn set_back(&mut self, disk: Disk) {
        self.machine = disk.replay();
        *self.disk() = disk;
    }

    async fn apply(&mut self, command: Command) {
        sleep(Duration::from_millis(1)).await; // No two entries have the same time.
        let Node { disk, environment } = &*self.node;
        let entry = Entry { time_us: environment.clock.now_us(), seed: Seed(environment.random()), command };
        let log = &mut disk.lock().unwrap().log;
        self.machine.apply(Position::new(1, log.len() as u64), &entry).unwrap();
        log.push(Logged { entry, digest: self.machine.digest().0, state: self.machine.state_hash() });
    }

    pub(super) async fn write(&mut self) {
        self.apply(Command::OpenSession { ttl_us: 0 }).await;
    }

    /// Writes an entry after which a new base is due.
    pub(super) async fn erase(&mut self) {
        self.write().await;
        let mut disk = self.disk();
        disk.erased_at = disk.last_index();
    }

    /// Returns the kinds of fault that `status` shows.
    pub(super) fn faults(&self) -> Vec<FaultKind> {
        let now_us = self.node.environment.clock.now_us();
        self.disk().stores.expected().flat_map(|store| store.faults(now_us).into_keys()).collect()
    }

    pub(super) fn history(&self) -> Option<HistoryId> {
        HistoryId::parse(&self.disk().stores.get(NAME)?.record.terms.history.as_ref()?.0)
    }

    /// Does what `replicator backup accept` does.
    pub(super) fn accept(&self) {
        let stores = &mut self.disk().stores;
        if let Some(mut record) = stores.get(NAME).map(|store| store.record.clone()) {
            record.accept();
            stores.amend(&record);
        }
    }

    /// Does what a failed `replicator backup verify` does.
    pub(super) fn fail_verification(&self) {
        let stores = &mut self.disk().stores;
        let mut record = stores.get(NAME).unwrap().record.clone();
        record.terms.record_verification(Some("an old object is damaged".to_owned()));
        stores.amend(&record);
    }

    /// Whether the newest state of the server's history in the store is the server's own.
    pub(super) async fn is_restorable(&self) -> bool {
        let Some(history) = self.history() else { return false };
        let restored = restore(&self.store, history, Goal::Newest).await;
        restored.is_ok_and(|(_, state)| state == self.disk().log.last().unwrap().state)
    }
}
