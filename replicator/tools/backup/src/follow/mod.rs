//! `backup follow`: continuously backs up a running cluster to a store. This *follower* is a client, not a Raft
//! follower.
//!
//! Each second, it polls all [replicas] for their progress, [reads](reading) the new entries from the most advanced
//! replica, and uploads them as a log piece. Uploads of [bases], [pruning] and an [audit] of the store run
//! concurrently.
//!
//! The follower keeps no local state. At startup and after any inconsistency, it [resumes](resuming): it
//! [chooses](choosing) a history using the cluster's record of the store, and finds the *tail*, the end of the stored
//! log, from the object names. Its progress and faults go through the [ledger] to the replicas, and from there to
//! `status`.

mod audit;
mod bases;
mod choosing;
mod cluster;
mod comparing;
mod early_bases;
mod ledger;
mod losses;
mod pruning;
mod reading;
mod replicas;
mod resuming;
mod tail;

use std::{sync::Arc, time::Duration};

use anyhow::ensure;
use replicator_client::Client;
use replicator_environment::Environment;
use replicator_node::backup_stores::FaultKind;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};

pub(crate) use self::cluster::Cluster;
#[cfg(test)]
pub(crate) use self::cluster::LogBatches;
pub use self::pruning::{Keep, before};
use self::{
    audit::{Audit, Doubt},
    bases::Bases,
    ledger::Ledger,
    reading::{NewEntries, Reading, read_from_any},
    replicas::{Offers, Replicas, Report},
    tail::Tail,
};
use crate::{BackupError, HistoryId, Store, check_key, names::engine_id};

/// Interval between polls of the replicas, and the minimum interval between log uploads once caught up.
const PERIOD: Duration = Duration::from_secs(1);
/// Interval between log uploads while the cluster has no writes. It is long because providers charge per upload.
const IDLE_PERIOD: Duration = Duration::from_mins(1);
/// Lower bound on the time for a cloned VM to boot and upload. If the last stored entry is more recent, no clone can
/// have appended to the stored log.
const CLONING_MIN: Duration = Duration::from_millis(2_500);
/// Timeout of the final upload at shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A callback for log messages to the operator, one sentence each.
pub type Notes = Arc<dyn Fn(&str) + Send + Sync>;

/// The operator's choices for a continuous backup.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The name that identifies the store in the cluster's records.
    pub name: String,
    pub keep: Keep,
    /// Whether this process deletes objects older than `keep`. If false, a bucket lifecycle rule may do so.
    pub prunes: bool,
    /// The interval between log uploads while there are writes.
    pub interval: Duration,
}

/// Backs up the cluster until `stop` completes.
///
/// # Errors
/// If the encryption key is wrong, or the store rejects the first request. All other errors are reported as faults and
/// retried.
pub async fn follow(
    client: Client,
    store: Store,
    settings: Settings,
    notes: Notes,
    stop: impl Future,
) -> anyhow::Result<()> {
    Follower::new(Arc::new(client), store, settings, notes, Environment::real()).run_until(stop).await
}

/// State shared by the tasks of a backup process.
struct Job {
    store: Store,
    settings: Settings,
    ledger: Ledger,
    environment: Environment,
}

/// When the next step is due.
#[derive(PartialEq)]
enum Next {
    AtOnce,
    AfterPeriod,
    /// Like `AfterPeriod`, but nothing can be uploaded until an operator intervenes.
    Blocked,
}

pub(crate) struct Follower {
    job: Arc<Job>,
    replicas: Replicas,
    bases: Bases,
    /// The history that is written to, and the task that prunes it.
    pruning: Option<(HistoryId, JoinSet<()>)>,
    /// The end of the stored log, and the task that audits it. `None` until found, and again after an inconsistency.
    tail: Option<(Tail, Audit)>,
    /// A stored history that has diverged from the cluster's log, and must not be continued.
    taken: Option<HistoryId>,
    /// The backup progress to send to the replicas in the next poll.
    report: Report,
    /// The time and commit index of an earlier poll that the stored log hasn't reached yet. Used to compute the
    /// backup's lag.
    awaited: Option<(Instant, u64)>,
    /// When the last poll started whose entries were all uploaded. `None` if there is a backlog.
    caught_up_at: Option<Instant>,
    /// Start of the current run of store failures, if any.
    failing_since: Option<Instant>,
    /// When the bucket was last found to have lost its backup, and the revision of the store's `Terms` at that time.
    blocked: Option<(Instant, u64)>,
}

impl Follower {
    pub(crate) fn new(
        cluster: Arc<dyn Cluster>,
        store: Store,
        settings: Settings,
        notes: Notes,
        environment: Environment,
    ) -> Self {
        let job = Arc::new(Job { store, ledger: Ledger::new(&settings, notes), settings, environment });
        Self {
            replicas: Replicas::new(cluster, job.clone()),
            bases: Bases::new(job.clone()),
            job,
            pruning: None,
            tail: None,
            taken: None,
            report: Report::default(),
            awaited: None,
            caught_up_at: None,
            failing_since: None,
            blocked: None,
        }
    }

    pub(crate) async fn run_until(mut self, stop: impl Future) -> anyhow::Result<()> {
        tokio::select! {
            biased;
            _ = stop => {}
            error = self.run() => return Err(error),
        }
        let last_upload = async {
            while self.tail.is_some() && self.step(true).await? == Next::AtOnce {}
            anyhow::Ok(self.tail.is_some())
        };
        match timeout(STOP_TIMEOUT, last_upload).await {
            Ok(Ok(true)) => drop(timeout(PERIOD, self.replicas.poll(self.report, false)).await),
            _ => self.job.ledger.note("stopped without a last upload, so the store may lack the newest writes"),
        }
        Ok(())
    }

    async fn run(&mut self) -> anyhow::Error {
        // Check the store first, so that wrong settings fail immediately, even if no node is reachable.
        match check_keys(&self.job.store).await {
            Ok(_) | Err(BackupError::Unavailable(_)) => {}
            Err(error) => return error.into(),
        }
        loop {
            let (began, stepped) = (Instant::now(), self.step(false).await);
            let is_failing = stepped.as_ref().map_or_else(anyhow::Error::is::<BackupError>, |it| *it == Next::Blocked);
            self.failing_since = is_failing.then(|| self.failing_since.unwrap_or(began));
            match stepped {
                Ok(Next::AtOnce) => continue,
                Ok(_) => self.job.ledger.resolve(FaultKind::Upload),
                Err(error) if matches!(error.downcast_ref(), Some(BackupError::Key(_))) => return error,
                Err(error) => self.job.ledger.raise(FaultKind::Upload, &format!("{error:#}; trying again"), None),
            }
            sleep_until(began + PERIOD).await;
        }
    }

    /// Polls the replicas, and uploads at most one log piece. Cancel safe.
    async fn step(&mut self, is_last: bool) -> anyhow::Result<Next> {
        let report = self.replicas.limit_reservation(self.report, self.failing_since);
        let offers = self.replicas.poll(report, false).await?;
        if offers.history != self.report.history {
            self.leave_history();
            self.report = Report { history: offers.history, ..Report::default() };
        }
        if self.pruning.as_ref().is_some_and(|(history, _)| Some(*history) != self.job.ledger.history()) {
            self.leave_history();
        }
        let Some((tail, audit)) = &mut self.tail else { return self.resume(&offers, None).await };
        let stored = tail.end.log_index;
        let is_contradicted = offers.never_had(stored) || offers.has_digest(stored, tail.digest) == Some(false);
        if let Some(doubt) = is_contradicted.then_some(Doubt::Forked).or_else(|| audit.doubt()) {
            return Ok(self.leave_tail(&doubt));
        }
        audit.update(&offers, tail, None);
        if offers.committed().is_some_and(|committed| committed < stored) {
            return Ok(Next::AfterPeriod); // Only lagging replicas have responded.
        }
        if !is_last {
            self.bases.advance(tail, &offers);
        }
        let is_urgent = is_last || self.bases.awaits_log_after(stored);
        if is_urgent || self.is_due(self.job.settings.interval) {
            return self.upload(&offers, is_urgent).await;
        }
        self.record_progress(stored, &offers);
        Ok(Next::AfterPeriod)
    }

    /// Whether about `interval` has passed since the last log upload, or there is a backlog.
    fn is_due(&self, interval: Duration) -> bool {
        self.caught_up_at.is_none_or(|at| at.elapsed() + PERIOD / 2 >= interval)
    }

    /// Reads the entries after the stored log. Uploads them if they include writes or are part of a backlog, if
    /// `is_urgent`, or if the last upload was about `IDLE_PERIOD` ago.
    async fn upload(&mut self, offers: &Offers, is_urgent: bool) -> anyhow::Result<Next> {
        let (is_urgent, has_paused) = (is_urgent || self.is_due(IDLE_PERIOD), self.is_due(2 * PERIOD));
        let Some((tail, audit)) = &mut self.tail else { return Ok(Next::AtOnce) };
        let mut reading = read_from_any(offers, tail).await?;
        if matches!(reading, Reading::Purged) {
            // A slow replica may still have the entries, so wait for all replicas.
            let all = self.replicas.poll(self.report, true).await?;
            let is_same = all.history == offers.history && self.job.ledger.history() == Some(tail.history);
            ensure!(is_same, "the cluster has begun another history");
            reading = read_from_any(&all, tail).await?;
        }
        let stored = tail.end.log_index;
        let NewEntries { piece, name, has_writes, is_cut } = match reading {
            Reading::Entries(new) => new,
            Reading::Purged => return self.resume(offers, Some(stored)).await,
            Reading::OtherLog => return Ok(self.leave_tail(&Doubt::Forked)),
        };
        if !piece.entries.is_empty() && (has_writes || is_cut || is_urgent) {
            let may_be_taken = has_paused || tail.end.time_us < before(offers.now_us(), CLONING_MIN);
            if may_be_taken && tail.is_taken(&self.job.store, offers).await? {
                return Ok(self.leave_tail(&Doubt::Forked));
            }
            tail.append(&self.job.store, name, piece).await?;
            audit.update(offers, tail, Some(name));
            self.job.ledger.record_end(tail.end);
            self.job.ledger.resolve(FaultKind::Upload);
            (self.report.stored, self.caught_up_at) = (name.last, (!is_cut).then_some(offers.asked_at));
        }
        self.record_progress(name.last, offers);
        Ok(if is_cut { Next::AtOnce } else { Next::AfterPeriod })
    }

    /// Records that the store has all writes up to index `reached`, which updates the backup's reported lag.
    fn record_progress(&mut self, reached: u64, offers: &Offers) {
        let Some((tail, _)) = &self.tail else { return };
        self.bases.record_stored(tail.end.log_index);
        // After a change of the wasm engine, new writes can't be restored until a base snapshot of that engine is stored.
        if tail.base.name.engine != engine_id(&offers.best().engine) {
            return;
        }
        for (at, index) in
            self.awaited.take().into_iter().chain(offers.committed().map(|index| (offers.asked_at, index)))
        {
            if index <= reached {
                self.report.complete_at = Some(at);
            } else {
                self.awaited.get_or_insert((at, index));
            }
        }
    }
}

/// Lists the histories, and checks the key of each, so that a restored cluster isn't backed up unencrypted by mistake.
async fn check_keys(store: &Store) -> Result<Vec<HistoryId>, BackupError> {
    let histories = store.histories().await?;
    for history in &histories {
        check_key(store, *history).await?;
    }
    Ok(histories)
}
