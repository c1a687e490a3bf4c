//! Uploads new bases, in a task beside the one that uploads the log.
//!
//! A new base bounds the time of a restore, and lets older objects expire. It is first copied to a temporary file and
//! checked there, so a slow store keeps no node busy. Its last part waits for the log to reach it: if all machines were
//! lost in between, the backup would have a gap before the base.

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
    base::read_part,
    error::describe,
    names::{BaseName, ObjectName, engine_id},
};

const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
/// A base is due when the pieces since the last one are larger than this, and than that base.
const LOG_BYTES_MIN: u64 = 128 << 20;
/// The longest pause after a failed base. Each attempt costs a node an image.
const BACKOFF_MAX: Duration = Duration::from_mins(10);

/// How long a base waits for the log. If the log lags further, the newer state is worth more than the times before it.
const LOG_WAIT_MAX: Duration = Duration::from_secs(10);

/// The index up to which a base waits for the log to be stored.
type AwaitedLog = watch::Sender<Option<u64>>;

pub(super) struct Bases {
    job: Arc<Job>,
    /// At most one task, which returns a new base and its size.
    uploading: JoinSet<anyhow::Result<(BaseName, u64)>>,
    awaited_log: AwaitedLog,
    /// When the running upload began.
    began_at: Instant,
    backoff: Duration,
    upload_not_before: Instant,
    /// The last failed verification that has led to a new base.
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

    /// Abandons the running upload, because the tail is looked for again.
    pub(super) fn abandon(&mut self) {
        (self.uploading, self.awaited_log) = Default::default();
    }

    /// Whether a base waits for entries after `stored`.
    pub(super) fn awaits_log_after(&self, stored: u64) -> bool {
        *self.awaited_log.borrow() > Some(stored)
    }

    /// Lets a base finish if the store has the log up to it.
    pub(super) fn record_stored(&self, stored: u64) {
        self.awaited_log.send_if_modified(|awaited| awaited.take_if(|index| *index <= stored).is_some());
    }

    /// Takes the result of a finished upload, and starts one that is due.
    pub(super) fn advance(&mut self, tail: &mut Tail, offers: &Offers) {
        if let Some(Ok(uploaded)) = self.uploading.try_join_next() {
            match self.back_off(uploaded) {
                Ok((base, bytes)) => tail.set_base(base, bytes),
                Err(error) => self.job.ledger.raise(FaultKind::Base, &format!("{error:#}; trying again"), None),
            }
        }
        let failed = self.job.ledger.terms().failed_verification;
        if failed.is_some() && failed != self.failed_verification {
            // From a new base on, no state needs the damaged object.
            tail.wanted_base = Some(offers.applied());
        }
        self.failed_verification = failed;
        if !self.uploading.is_empty() {
            if self.began_at.elapsed() > HOUR && !self.job.ledger.has_fault(FaultKind::Base) {
                self.job.ledger.raise(FaultKind::Base, "the upload of a new base takes over an hour", None);
            }
        } else if Instant::now() >= self.upload_not_before
            && let Some(index_min) = self.due_base(tail, offers.best())
        {
            let (job, awaited_log) = (self.job.clone(), Some(self.awaited_log.clone()));
            self.began_at = Instant::now();
            self.uploading.spawn(ensure_base(job, tail.history, offers.clone(), index_min, awaited_log));
        }
    }

    /// Returns the index that a new base must at least have. None if no base is due.
    fn due_base(&self, tail: &Tail, replica: &pb::ReportBackupResponse) -> Option<u64> {
        if tail.base.engine != engine_id(&replica.engine) {
            return Some(tail.base.index + 1); // A higher index would rule out the image of the upgrade.
        }
        let age = Duration::from_micros(tail.end.time_us.abs_diff(tail.base.time_us));
        let is_outdated = age >= self.job.ledger.terms().keep.unwrap_or(DAY).clamp(HOUR, DAY)
            || tail.end.time_us < tail.base.time_us
            || tail.log_bytes > tail.base_bytes.max(LOG_BYTES_MIN);
        let after_base = (is_outdated && tail.end.log_index > tail.base.index).then_some(tail.base.index + 1);
        let after_erasure = Some(replica.erasure_log_index).filter(|index| *index > tail.base.index);
        after_base.max(after_erasure).max(tail.wanted_base)
    }

    /// Uploads a base now, for a log that can't go on without it.
    pub(super) async fn upload_now(
        &mut self,
        history: HistoryId,
        offers: &Offers,
        index_min: u64,
    ) -> anyhow::Result<()> {
        sleep_until(self.upload_not_before).await;
        let uploaded = ensure_base(self.job.clone(), history, offers.clone(), index_min, None).await;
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

/// Returns an intact base with at least the entry `index_min`, and its size. Uploads one if the store has none.
async fn ensure_base(
    job: Arc<Job>,
    history: HistoryId,
    offers: Offers,
    index_min: u64,
    awaited_log: Option<AwaitedLog>,
) -> anyhow::Result<(BaseName, u64)> {
    let catalog = Catalog::without_log(&job.store, history).await?;
    let (mut bases, engine) = (catalog.complete_bases(), engine_id(&offers.best().engine));
    let is_upgraded = bases.last().is_some_and(|base| base.engine != engine);
    while let Some(base) = bases.pop_if(|base| base.index >= index_min) {
        match base.check(&job.store, history).await {
            Err(BackupError::Damaged(fault)) => job.ledger.note(&fault),
            checked => return Ok(checked.map(|()| (base, catalog.bases[&base].bytes))?),
        }
    }
    // The least advanced of the ready replicas is rarely the primary.
    let mut replicas = offers.all.clone();
    replicas.sort_by_key(|offer| (!offer.log.ready, offer.log.applied_log_index));
    let mut failures = Vec::new();
    for offer in replicas {
        // No program can replay across an upgrade of the engine. The image that nodes take there leaves no time out.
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
                return Ok((base, saved.bytes()));
            }
            Err(error) => failures.push(format!("{}: {}", offer.endpoint, describe(&*error))),
        }
    }
    bail!("can't get a new base from {}", failures.join("; "))
}

/// Repeats the upload of a part until the store takes it, as beginning again would cost a node another image.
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

/// Copies and checks the current state of a replica, or its `newest` image.
async fn save(offers: &Offers, node: &str, index_min: u64, newest: bool) -> anyhow::Result<SavedSnapshot> {
    let (saved, history) = (offers.cluster.save(node, newest).await?, offers.history);
    let info = &saved.head().manifest.info;
    ensure!(HistoryId { cluster: info.cluster, lineage: info.lineage } == history, "the node has another history now");
    ensure!(info.position.index.0 >= index_min, "the node lags behind");
    Ok(spawn_blocking(|| saved.verify().map(|()| saved)).await??)
}
