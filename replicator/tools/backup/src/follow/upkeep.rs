//! Uploads new bases and prunes, in tasks beside the one that uploads the log.
//!
//! A new base bounds the time of a restore, and lets older objects expire. It is first copied to a temporary file and
//! checked there, so a slow store keeps no node busy. Its last part waits for the log to reach it: if all machines were
//! lost in between, the backup would have a gap before the base.

use std::time::Duration;

use anyhow::{bail, ensure};
use replicator_client::proto as pb;
use replicator_environment::Environment;
use replicator_storage::SavedSnapshot;
use replicator_terminal::bytes;
use tokio::{
    sync::watch,
    task::{JoinSet, spawn_blocking},
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{Offers, PERIOD, Tail, Uploader};
use crate::{
    BackupError, Catalog, Fault, HistoryId,
    base::read_part,
    download_snapshot,
    error::describe,
    names::{BaseName, ObjectName, engine_id},
    prune::prune,
    transfers::Admin,
};

const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
/// A base is due when the pieces since the last one are larger than this, and than that base.
const LOG_BYTES_MIN: u64 = 128 << 20;
/// The longest pause after a failed base. Each attempt costs a node an image.
const BACKOFF_MAX: Duration = Duration::from_mins(10);

/// How often the objects since the newest base are listed, to notice one that was lost.
const AUDIT_PERIOD: Duration = Duration::from_mins(10);

/// How long a base waits for the log. If the log lags further, the newer state is worth more than the times before it.
const LOG_WAIT_MAX: Duration = Duration::from_secs(10);

/// The index up to which a base waits for the log to be stored.
type AwaitedLog = watch::Sender<Option<u64>>;

pub(super) struct Upkeep {
    /// Uploads only bases, so its failures are theirs.
    pub(super) uploader: Uploader,
    keep: Option<Duration>,
    /// At most one task, which returns a new base and its size.
    uploading: JoinSet<anyhow::Result<(BaseName, u64)>>,
    awaited_log: AwaitedLog,
    /// At most one task.
    pruning: JoinSet<()>,
    /// At most one task, which returns a fault that makes the newest state unreachable.
    auditing: JoinSet<Option<Fault>>,
    audited_at: Instant,
    /// When the running upload began.
    began_at: Instant,
    backoff: Duration,
    upload_not_before: Instant,
}

impl Upkeep {
    pub(super) fn new(uploader: Uploader, keep: Option<Duration>) -> Self {
        let (uploading, pruning, now) = (JoinSet::new(), JoinSet::new(), Instant::now());
        Self {
            uploader,
            keep,
            uploading,
            pruning,
            awaited_log: AwaitedLog::default(),
            auditing: JoinSet::new(),
            audited_at: now,
            began_at: now,
            backoff: PERIOD,
            upload_not_before: now,
        }
    }

    /// Abandons all tasks, because the tail is looked for again.
    pub(super) fn restart(&mut self, offers: &Offers) {
        (self.uploading, self.auditing) = (JoinSet::new(), JoinSet::new());
        self.awaited_log = AwaitedLog::default();
        self.keep_pruning(offers);
    }

    /// Whether a base waits for entries after `stored`.
    pub(super) fn awaits_log_after(&self, stored: u64) -> bool {
        *self.awaited_log.borrow() > Some(stored)
    }

    /// Lets a base finish if the store has the log up to it.
    pub(super) fn record_stored(&self, stored: u64) {
        self.awaited_log.send_if_modified(|awaited| awaited.take_if(|index| *index <= stored).is_some());
    }

    /// Whether a due base has failed, or doesn't end. The backup then doesn't count as complete, so that operators notice.
    pub(super) fn is_failing(&self) -> bool {
        self.backoff > PERIOD
            || !self.uploading.is_empty() && (self.uploader.is_failing() || self.began_at.elapsed() > HOUR)
    }

    /// Takes the results of finished work, and starts what is due.
    pub(super) fn advance(&mut self, tail: &mut Tail, offers: &Offers) {
        if let Some(Ok(uploaded)) = self.uploading.try_join_next() {
            match self.back_off(uploaded) {
                Ok((base, bytes)) => tail.set_base(base, bytes),
                Err(error) => self.uploader.note(&format!("{error:#}; trying again")),
            }
        }
        if let Some(Ok(Some(fault))) = self.auditing.try_join_next() {
            self.uploader.note(&fault.message);
            tail.wanted_base = Some(offers.applied());
        }
        if self.auditing.is_empty() && self.audited_at.elapsed() >= AUDIT_PERIOD {
            let (store, history, base, end) = (self.uploader.store.clone(), offers.history, tail.base, tail.end);
            self.audited_at = Instant::now();
            // If the store fails, the uploads report that.
            self.auditing
                .spawn(async move { Catalog::find_loss(&store, history, base.index, end.log_index).await.ok()? });
        }
        if self.uploading.is_empty()
            && Instant::now() >= self.upload_not_before
            && let Some(index_min) = self.due_base(tail, offers.best())
        {
            self.began_at = Instant::now();
            self.uploading.spawn(ensure_base(
                self.uploader.clone(),
                offers.clone(),
                index_min,
                Some(self.awaited_log.clone()),
            ));
        }
    }

    /// Returns the index that a new base must at least have. None if no base is due.
    fn due_base(&self, tail: &Tail, replica: &pb::ReportBackupResponse) -> Option<u64> {
        if tail.base.engine != engine_id(&replica.engine) {
            return Some(tail.base.index + 1); // A higher index would rule out the image of the upgrade.
        }
        let age = Duration::from_micros(tail.end.time_us.abs_diff(tail.base.time_us));
        let is_outdated = age >= self.keep.unwrap_or(DAY).clamp(HOUR, DAY)
            || tail.end.time_us < tail.base.time_us
            || tail.log_bytes > tail.base_bytes.max(LOG_BYTES_MIN);
        let after_base = (is_outdated && tail.end.log_index > tail.base.index).then_some(tail.base.index + 1);
        let after_erasure = Some(replica.erasure_log_index).filter(|index| *index > tail.base.index);
        after_base.max(after_erasure).max(tail.wanted_base)
    }

    /// Prunes in the background from now on, also while uploads fail: that may make room in a full store.
    fn keep_pruning(&mut self, offers: &Offers) {
        let Some(keep) = self.keep else { return };
        let (uploader, history) = (self.uploader.clone(), offers.history);
        let (node_us, asked_at) = (offers.best().time_us, Instant::now());
        self.pruning = JoinSet::new();
        self.pruning.spawn(async move {
            for round in 0_u64.. {
                // One clock that is ahead must not delete anything early.
                let now_us = Environment::real().clock.now_us().min(node_us + asked_at.elapsed().as_micros() as i64);
                match prune(&uploader.store, history, now_us - keep.as_micros() as i64, round == 0).await {
                    Ok(Some(first)) => uploader.note(&format!("pruned: the backup now begins at {first}")),
                    Ok(None) => {}
                    Err(error) => uploader.note(&format!("pruning is put off: {error}")),
                }
                sleep((keep / 4).clamp(PERIOD, HOUR)).await;
            }
        });
    }

    /// Uploads a base now, for a log that can't go on without it.
    pub(super) async fn upload_base(&mut self, offers: &Offers, index_min: u64) -> anyhow::Result<()> {
        sleep_until(self.upload_not_before).await;
        let uploaded = ensure_base(self.uploader.clone(), offers.clone(), index_min, None).await;
        self.back_off(uploaded).map(drop)
    }

    fn back_off<T>(&mut self, uploaded: anyhow::Result<T>) -> anyhow::Result<T> {
        self.backoff = if uploaded.is_ok() { PERIOD } else { BACKOFF_MAX.min(2 * self.backoff) };
        self.upload_not_before = Instant::now() + self.backoff;
        uploaded
    }
}

/// Returns an intact base with at least the entry `index_min`, and its size. Uploads one if the store has none.
async fn ensure_base(
    uploader: Uploader,
    offers: Offers,
    index_min: u64,
    awaited_log: Option<AwaitedLog>,
) -> anyhow::Result<(BaseName, u64)> {
    let catalog = Catalog::without_log(&uploader.store, offers.history).await?;
    let (mut bases, engine) = (catalog.complete_bases(), engine_id(&offers.best().engine));
    let is_upgraded = bases.last().is_some_and(|base| base.engine != engine);
    while let Some(base) = bases.pop_if(|base| base.index >= index_min) {
        match base.check(&uploader.store, offers.history).await {
            Err(BackupError::Damaged(fault)) => uploader.note(&fault),
            checked => return Ok(checked.map(|()| (base, catalog.bases[&base].bytes))?),
        }
    }
    // The least advanced of the ready replicas is rarely the primary.
    let mut replicas = offers.all;
    replicas.sort_by_key(|offer| (!offer.log.ready, offer.log.applied_log_index));
    let mut failures = Vec::new();
    for offer in replicas {
        // No program can replay across an upgrade of the engine. The image that nodes take there leaves no time out.
        let at_barrier =
            if is_upgraded { save(offer.admin.clone(), offers.history, index_min, true).await.ok() } else { None };
        let saved = match at_barrier.filter(|saved| engine_id(&saved.head().manifest.info.engine) == engine) {
            Some(saved) => Ok(saved),
            None => save(offer.admin, offers.history, index_min, false).await,
        };
        match saved {
            Ok(saved) => {
                let base = BaseName::of(&saved)?;
                for part in 1..=base.parts {
                    if let Some(awaited) = awaited_log.as_ref().filter(|_| part == base.parts) {
                        awaited.send_replace(Some(base.index));
                        drop(timeout(LOG_WAIT_MAX, awaited.subscribe().wait_for(Option::is_none)).await);
                    }
                    uploader.put(offers.history, ObjectName::Part(base, part), &read_part(&saved, part)?).await;
                }
                uploader.note(&format!("stored a base of {} at {}", bytes(saved.bytes()), base.moment()));
                return Ok((base, saved.bytes()));
            }
            Err(error) => failures.push(format!("{}: {}", offer.endpoint, describe(&*error))),
        }
    }
    bail!("can't get a new base from {}", failures.join("; "))
}

/// Copies and checks the current state of a replica, or its `newest` image.
async fn save(mut admin: Admin, history: HistoryId, index_min: u64, newest: bool) -> anyhow::Result<SavedSnapshot> {
    let saved =
        download_snapshot(&mut admin, pb::SaveSnapshotRequest { newest, ..Default::default() }, &|_, _| {}).await?;
    let info = &saved.head().manifest.info;
    ensure!(HistoryId { cluster: info.cluster, lineage: info.lineage } == history, "the node has another history now");
    ensure!(info.position.index.0 >= index_min, "the node lags behind");
    Ok(spawn_blocking(|| saved.verify().map(|()| saved)).await??)
}
