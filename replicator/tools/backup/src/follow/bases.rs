//! Uploads base snapshots, concurrently with the upload of the log.
//!
//! A new base bounds the duration of a restore, and lets older objects expire. An idle cluster gets a daily base
//! too, so that a lifecycle rule never takes the only base of a retained time. A base is first copied to a temporary
//! file and verified, so a slow store doesn't tie up a node. Its last part is uploaded only once the stored log has
//! reached the base; otherwise losing the whole cluster in between would leave a gap before the base.

use std::{sync::Arc, time::Duration};

use anyhow::{bail, ensure};
use replicator_client::proto as pb;
use replicator_node::backup_stores::FaultKind;
use replicator_storage::SavedSnapshot;
use replicator_terminal::bytes;
use tokio::{
    sync::watch,
    task::{JoinSet, spawn_blocking},
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{Job, Offers, PERIOD, Tail};
use crate::{
    BackupError, Catalog, HistoryId,
    base::{Base, read_part},
    error::describe,
    names::{BaseName, ObjectName, engine_id},
};

const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
/// A new base snapshot is due when the log since the last base exceeds `max(LOG_BYTES_MIN, size of that base)`.
const LOG_BYTES_MIN: u64 = 128 << 20;
/// Cap on the backoff after a failed base upload. Each attempt makes a node take a snapshot.
const BACKOFF_MAX: Duration = Duration::from_mins(10);

/// How long a base upload waits for the stored log to reach its index. After that, securing the newer state matters
/// more than avoiding a gap.
const LOG_WAIT_MAX: Duration = Duration::from_secs(10);

/// The log index that the stored log must reach before the current base upload completes.
type AwaitedLog = watch::Sender<Option<u64>>;

pub(super) struct Bases {
    job: Arc<Job>,
    /// At most one task, which returns a new base.
    uploading: JoinSet<anyhow::Result<Base>>,
    awaited_log: AwaitedLog,
    /// When the running upload began.
    began_at: Instant,
    backoff: Duration,
    upload_not_before: Instant,
    /// The last failed verification for which a new base snapshot was requested.
    failed_verification: Option<(u64, String)>,
}

impl Bases {
    pub(super) fn new(job: Arc<Job>) -> Self {
        Self {
            job,
            uploading: JoinSet::new(),
            awaited_log: AwaitedLog::default(),
            began_at: Instant::now(),
            backoff: PERIOD,
            upload_not_before: Instant::now(),
            failed_verification: None,
        }
    }

    /// Cancels the running base upload. Called when the end of the stored log must be determined again.
    pub(super) fn abandon(&mut self) {
        (self.uploading, self.awaited_log) = Default::default();
    }

    /// Whether a base upload is waiting for log entries after index `stored`.
    pub(super) fn awaits_log_after(&self, stored: u64) -> bool {
        *self.awaited_log.borrow() > Some(stored)
    }

    /// Unblocks a waiting base upload if the log is stored up to the base's index.
    pub(super) fn record_stored(&self, stored: u64) {
        self.awaited_log.send_if_modified(|awaited| awaited.take_if(|index| *index <= stored).is_some());
    }

    /// Collects the result of a finished base upload, and starts a new upload if one is due.
    pub(super) fn advance(&mut self, tail: &mut Tail, offers: &Offers) {
        if let Some(Ok(uploaded)) = self.uploading.try_join_next() {
            match self.back_off(uploaded) {
                Ok(base) => tail.set_base(base),
                Err(error) => self.job.ledger.raise(FaultKind::Base, &format!("{error:#}; trying again"), None),
            }
        }
        let failed = self.job.ledger.terms().failed_verification;
        if failed.is_some() && failed != self.failed_verification {
            // Request a new base, so that later states don't depend on the corrupt object.
            tail.wanted_base = Some(offers.applied());
        }
        self.failed_verification = failed;
        let is_outdated = self.is_outdated(tail, offers.now_us());
        if !self.uploading.is_empty() {
            if self.began_at.elapsed() > HOUR && !self.job.ledger.has_fault(FaultKind::Base) {
                self.job.ledger.raise(FaultKind::Base, "the upload of a new base takes over an hour", None);
            }
        } else if Instant::now() >= self.upload_not_before
            && let Some(index_min) = Self::due_base(tail, offers.best(), is_outdated)
        {
            let (job, awaited_log) = (self.job.clone(), Some(self.awaited_log.clone()));
            self.began_at = Instant::now();
            // Without new entries, the stored bases have the right state, but are too old as objects.
            let may_reuse = !is_outdated || index_min > tail.base.name.index;
            self.uploading.spawn(ensure_base(job, tail.history, offers.clone(), index_min, may_reuse, awaited_log));
        }
    }

    /// Whether the newest base is a day old, or `--keep` if that is shorter, but at least an hour. The younger of its
    /// upload and its last write counts, in case the store's clock is wrong.
    fn is_outdated(&self, tail: &Tail, now_us: i64) -> bool {
        let age_us = now_us.abs_diff(tail.base.name.time_us).min(now_us.abs_diff(tail.base.uploaded_us));
        Duration::from_micros(age_us) >= self.job.ledger.terms().keep.unwrap_or(DAY).clamp(HOUR, DAY)
    }

    /// Returns the minimum log index of the next base snapshot, or `None` if no base is due.
    fn due_base(tail: &Tail, replica: &pb::ReportBackupResponse, is_outdated: bool) -> Option<u64> {
        if tail.base.name.engine != engine_id(&replica.engine) {
            return Some(tail.base.name.index + 1); // A higher index would exclude the snapshot taken at the upgrade.
        }
        let has_entries = tail.end.log_index > tail.base.name.index;
        let is_log_unfit =
            tail.end.time_us < tail.base.name.time_us || tail.log_bytes > tail.base.bytes.max(LOG_BYTES_MIN);
        let after_base =
            (is_outdated || has_entries && is_log_unfit).then_some(tail.base.name.index + u64::from(has_entries));
        let after_erasure = Some(replica.erasure_log_index).filter(|index| *index > tail.base.name.index);
        after_base.max(after_erasure).max(tail.wanted_base)
    }

    /// Uploads a base snapshot in the foreground, when the stored log can't be continued without one.
    pub(super) async fn upload_now(
        &mut self,
        history: HistoryId,
        offers: &Offers,
        index_min: u64,
    ) -> anyhow::Result<()> {
        sleep_until(self.upload_not_before).await;
        let uploaded = ensure_base(self.job.clone(), history, offers.clone(), index_min, true, None).await;
        self.back_off(uploaded).map(drop)
    }

    fn back_off<T>(&mut self, uploaded: anyhow::Result<T>) -> anyhow::Result<T> {
        if uploaded.is_ok() {
            self.job.ledger.resolve(FaultKind::Base);
        }
        self.backoff = if uploaded.is_ok() { PERIOD } else { BACKOFF_MAX.min(2 * self.backoff) };
        self.upload_not_before = Instant::now() + self.backoff;
        uploaded
    }
}

/// Returns an intact base snapshot at `index_min` or later. Reuses a stored base only if `may_reuse`, and
/// otherwise uploads one.
async fn ensure_base(
    job: Arc<Job>,
    history: HistoryId,
    offers: Offers,
    index_min: u64,
    may_reuse: bool,
    awaited_log: Option<AwaitedLog>,
) -> anyhow::Result<Base> {
    let catalog = Catalog::without_log(&job.store, history).await?;
    let (mut bases, engine) = (catalog.complete_bases(), engine_id(&offers.best().engine));
    let is_upgraded = bases.last().is_some_and(|base| base.engine != engine);
    while let Some(base) = bases.pop_if(|base| may_reuse && base.index >= index_min) {
        match base.check(&job.store, history).await {
            Err(BackupError::Damaged(fault)) => job.ledger.note(&fault),
            checked => return Ok(checked.map(|()| catalog.bases[&base].clone())?),
        }
    }
    // Prefer the ready replica that lags most, because it is rarely the primary.
    let mut replicas = offers.all.clone();
    replicas.sort_by_key(|offer| (!offer.log.ready, offer.log.applied_log_index));
    let mut failures = Vec::new();
    for offer in replicas {
        // Replay can't cross a wasm engine upgrade. Prefer the snapshot that nodes take at the upgrade, which leaves no
        // gap.
        let at_barrier = if is_upgraded { save(&offers, &offer.endpoint, index_min, true).await.ok() } else { None };
        let saved = match at_barrier.filter(|saved| engine_id(&saved.head().manifest.info.engine) == engine) {
            Some(saved) => Ok(saved),
            None => save(&offers, &offer.endpoint, index_min, false).await,
        };
        match saved {
            Ok(saved) => {
                let base = BaseName::of(&saved)?;
                for part in 1..=base.parts {
                    if let Some(awaited) = awaited_log.as_ref().filter(|_| part == base.parts) {
                        awaited.send_replace(Some(base.index));
                        drop(timeout(LOG_WAIT_MAX, awaited.subscribe().wait_for(Option::is_none)).await);
                    }
                    put_part(&job, history, ObjectName::Part(base, part), &read_part(&saved, part)?).await?;
                }
                job.ledger.note(&format!("stored a base of {} at {}", bytes(saved.bytes()), base.moment()));
                return Ok(Base::new(base, saved.bytes(), offers.now_us()));
            }
            Err(error) => failures.push(format!("{}: {}", offer.endpoint, describe(&*error))),
        }
    }
    bail!("can't get a new base from {}", failures.join("; "))
}

/// Retries a part's upload until it succeeds, because starting over would make a node take another snapshot.
async fn put_part(job: &Job, history: HistoryId, name: ObjectName, content: &[u8]) -> Result<(), BackupError> {
    let mut has_failed = false;
    while let Err(error) = job.store.put(history, name, content).await {
        let (BackupError::Unavailable(why) | BackupError::Refused(why)) = error else { return Err(error) };
        job.ledger.raise(FaultKind::Base, &format!("{why}; trying again"), None);
        has_failed = true;
        sleep(PERIOD).await;
    }
    if has_failed {
        job.ledger.resolve(FaultKind::Base);
    }
    Ok(())
}

/// Downloads and verifies a snapshot of a replica's current state, or its newest existing snapshot if `newest`.
async fn save(offers: &Offers, node: &str, index_min: u64, newest: bool) -> anyhow::Result<SavedSnapshot> {
    let (saved, history) = (offers.cluster.save(node, newest).await?, offers.history);
    let info = &saved.head().manifest.info;
    ensure!(HistoryId { cluster: info.cluster, lineage: info.lineage } == history, "the node has another history now");
    ensure!(info.position.index.0 >= index_min, "the node lags behind");
    Ok(spawn_blocking(|| saved.verify().map(|()| saved)).await??)
}
