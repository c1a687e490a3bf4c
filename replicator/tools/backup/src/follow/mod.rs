//! Keeps a store up to date with a running cluster.
//!
//! Each second, the follower asks all [replicas] how far they are, [reads](reading) the new entries from the most
//! advanced one, and uploads them as a piece. New [bases], [pruning] and an [audit] of the store run beside that.
//!
//! The follower keeps nothing on its own disk. At its start and after any doubt, it [resumes](resuming): it
//! [chooses](choosing) a history by what the cluster remembers, and finds the *tail*, the end of the stored log, from the
//! names in the store. What it finds goes through the [ledger] to the replicas, and from there to `status`.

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
use replicator_node::backup_stores::{FaultKind, StoreHistories};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};

pub(crate) use self::cluster::Cluster;
#[cfg(test)]
pub(crate) use self::cluster::LogBatches;
pub use self::pruning::Keep;
use self::{
    audit::{Audit, Doubt},
    bases::Bases,
    ledger::Ledger,
    pruning::before,
    reading::{NewEntries, Reading, read_from_any},
    replicas::{Offers, Replicas, Report},
    tail::Tail,
};
use crate::{BackupError, HistoryId, Store, check_key, names::engine_id};

/// The time between two polls, and the shortest one between two pieces.
const PERIOD: Duration = Duration::from_secs(1);
/// The time between two pieces without writes, as providers charge for each upload.
const IDLE_PERIOD: Duration = Duration::from_mins(1);
/// No copy of a machine boots and uploads this quickly. So a tail with a younger entry can't have been continued by one.
const CLONING_MIN: Duration = Duration::from_millis(2_500);
/// How long the last upload may take when the follower is stopped.
const STOP_MAX: Duration = Duration::from_secs(5);

/// Gets what the operator should know, as one sentence each.
pub type Notes = Arc<dyn Fn(&str) + Send + Sync>;

/// The operator's choices for a continuous backup.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The name by which the cluster remembers the store.
    pub name: String,
    pub keep: Keep,
    /// Whether the follower deletes what `keep` doesn't need. Otherwise something else may, such as a lifecycle rule.
    pub prunes: bool,
    /// The time between two pieces while there are writes.
    pub interval: Duration,
}

/// Backs up the cluster until `stop` completes.
///
/// # Errors
/// If the store has another key, or refuses the first request. All other errors are faults, and the work is repeated.
pub async fn follow(
    client: Client,
    store: Store,
    settings: Settings,
    notes: Notes,
    stop: impl Future,
) -> anyhow::Result<()> {
    Follower::new(Arc::new(client), store, settings, notes, Environment::real()).run_until(stop).await
}

/// What the tasks of a follower share.
struct Job {
    store: Store,
    settings: Settings,
    ledger: Ledger,
    environment: Environment,
}

impl Job {
    /// Lists the cluster's stores, for a label of `history`.
    fn store_histories(&self, offers: &Offers, history: HistoryId) -> StoreHistories {
        let names = offers.all.iter().flat_map(|offer| offer.stores.expected()).map(|store| &store.record.name);
        let remembered = names.filter_map(|name| Some((name.clone(), offers.record_of(name)?.terms.history.clone()?)));
        let own = (self.settings.name.clone(), (history.to_string(), offers.history.lineage));
        StoreHistories(remembered.chain([own]).collect())
    }
}

/// When the next step is due.
#[derive(PartialEq)]
enum Next {
    AtOnce,
    AfterPeriod,
    /// After the period too, but nothing can be stored before an operator has acted.
    Blocked,
}

pub(crate) struct Follower {
    job: Arc<Job>,
    replicas: Replicas,
    bases: Bases,
    /// The history that is written to, and the task that prunes it.
    pruning: Option<(HistoryId, JoinSet<()>)>,
    /// None until the tail was found in the store, and whenever it is in doubt.
    tail: Option<(Tail, Audit)>,
    /// A history that has other entries than the cluster, and must be left.
    taken: Option<HistoryId>,
    /// What the replicas are told with the next poll.
    report: Report,
    /// An earlier moment, and the index that was committed then, which the store hasn't reached yet.
    awaited: Option<(Instant, u64)>,
    /// When the step began that last uploaded all entries that a replica had. None if entries are waiting.
    caught_up_at: Option<Instant>,
    /// Since when the store has taken nothing.
    failing_since: Option<Instant>,
    /// When the store was last found without its backup, and the revision of the terms then.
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
        match timeout(STOP_MAX, last_upload).await {
            Ok(Ok(true)) => drop(timeout(PERIOD, self.replicas.poll(self.report, false)).await),
            _ => self.job.ledger.note("stopped without a last upload, so the store may lack the newest writes"),
        }
        Ok(())
    }

    async fn run(&mut self) -> anyhow::Error {
        // Wrong settings end the command at once, even while no node answers.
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

    /// Reports to the replicas, and uploads at most one piece. The future may be dropped at any point.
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
            return Ok(Next::AfterPeriod); // Only replicas that lag have answered.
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

    /// Whether the last piece is about `interval` old.
    fn is_due(&self, interval: Duration) -> bool {
        self.caught_up_at.is_none_or(|at| at.elapsed() + PERIOD / 2 >= interval)
    }

    /// Reads the entries after the tail, and uploads them if they have writes or can't wait.
    async fn upload(&mut self, offers: &Offers, is_urgent: bool) -> anyhow::Result<Next> {
        let (is_urgent, has_paused) = (is_urgent || self.is_due(IDLE_PERIOD), self.is_due(2 * PERIOD));
        let Some((tail, audit)) = &mut self.tail else { return Ok(Next::AtOnce) };
        let mut reading = read_from_any(offers, tail).await?;
        if matches!(reading, Reading::Purged) {
            // A replica that answers late may still have the entries.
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

    /// Notes that the store has all writes up to the entry `reached`.
    fn record_progress(&mut self, reached: u64, offers: &Offers) {
        let Some((tail, _)) = &self.tail else { return };
        self.bases.record_stored(tail.end.log_index);
        // Nodes of release 0.6 show no faults, so the backup ages without a due base.
        if self.job.ledger.has_fault(FaultKind::Base) || tail.base.engine != engine_id(&offers.best().engine) {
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
