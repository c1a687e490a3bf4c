//! Tells all replicas how far the backup is, and learns from their answers where to read.
//!
//! A node acknowledges only what it has applied, so the most advanced replica has all acknowledged writes. Asking all of
//! them each time means that a dead, frozen or cut-off node is passed over at once.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc, time::Duration};

use anyhow::bail;
use futures::{StreamExt as _, stream::FuturesUnordered};
use replicator_client::proto as pb;
use replicator_node::backup_stores::{BackupStores, StoreRecord};
use replicator_types::{Lineage, codec};
use tokio::time::{Instant, timeout, timeout_at};

use super::{Cluster, Job};
use crate::{HistoryId, error::describe, label::Label};

/// How long a replica may take to answer, with a new connection across the world.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// How long a poll waits for the other replicas once it has a useful answer.
const STRAGGLERS_MAX: Duration = Duration::from_millis(100);
/// How long the replicas keep their logs for a store that fails. Afterwards they purge them as usual.
const RESERVATION_MAX: Duration = Duration::from_mins(1);

/// The progress of the backup.
#[derive(Clone, Copy, Default)]
pub(super) struct Report {
    /// The cluster's id and lineage. All zeros until the first poll.
    pub(super) history: HistoryId,
    /// Index of the last stored entry.
    pub(super) stored: u64,
    /// The store has all writes that were acknowledged before this moment.
    pub(super) complete_at: Option<Instant>,
}

/// The answer of one replica.
#[derive(Clone)]
pub(super) struct Offer {
    pub(super) endpoint: String,
    pub(super) log: pb::ReportBackupResponse,
    /// The stores that the replica has remembered before the report.
    pub(super) stores: BackupStores,
    history: HistoryId,
}

/// The answers of the replicas of one history.
#[derive(Clone)]
pub(super) struct Offers {
    pub(super) cluster: Arc<dyn Cluster>,
    pub(super) asked_at: Instant,
    answered_at: Instant,
    /// The index for which the replicas have given their digests.
    asked_index: u64,
    /// The addresses that were asked.
    endpoints: BTreeSet<String>,
    /// The cluster's id and lineage. After a fork, its history in the store has another name.
    pub(super) history: HistoryId,
    /// At least one answer, that of the most advanced replica first.
    pub(super) all: Vec<Offer>,
}

impl Offers {
    pub(super) fn best(&self) -> &pb::ReportBackupResponse {
        &self.all[0].log
    }

    pub(super) fn applied(&self) -> u64 {
        self.best().applied_log_index
    }

    /// Returns the cluster's commit index. None if no replica is in touch with a primary.
    pub(super) fn committed(&self) -> Option<u64> {
        let is_known = self.all.iter().any(|offer| offer.log.ready);
        self.all.iter().map(|offer| offer.log.committed_log_index).max().filter(|_| is_known)
    }

    /// Returns the time by a node's clock, in microseconds since 1970.
    pub(super) fn now_us(&self) -> i64 {
        self.best().time_us.saturating_add(self.answered_at.elapsed().as_micros() as i64)
    }

    /// Returns the first lineage of the cluster's state.
    pub(super) fn root(&self) -> Lineage {
        let first = self.all.iter().find_map(|offer| offer.log.lineages.first());
        first.map_or(self.history.lineage, |lineage| Lineage(*lineage))
    }

    /// Whether a stored history goes back to the same first cluster as this one.
    pub(super) fn is_related_to(&self, history: HistoryId, label: Option<Label>) -> bool {
        history.cluster == self.history.cluster
            || label.is_some_and(|label| label.root == self.root())
            || self.all.iter().any(|offer| offer.log.lineages.contains(&history.lineage.0))
    }

    /// Returns the newest record that any replica has of the store `name`.
    pub(super) fn record_of(&self, name: &str) -> Option<&StoreRecord> {
        let records = self.all.iter().filter_map(|offer| Some(&offer.stores.get(name)?.record));
        records.max_by_key(|record| (&record.terms, record.span.map(|span| span.last_index)))
    }

    /// Whether all replicas are ready, and none has the entry `index`.
    pub(super) fn never_had(&self, index: u64) -> bool {
        let is_ready = |address: &String| self.all.iter().any(|offer| offer.endpoint == *address && offer.log.ready);
        let addresses = &self.best().replica_addresses;
        // A single node may be reached under another address than the one that it knows.
        self.committed().is_some_and(|committed| committed < index)
            && (addresses.len() == 1 || addresses.iter().all(is_ready))
    }

    /// Whether a replica has `digest` after the entry `index`. None if either side has no digest there.
    pub(super) fn has_digest(&self, index: u64, digest: Option<u64>) -> Option<bool> {
        let digest = digest.filter(|_| index == self.asked_index)?;
        self.all.iter().filter_map(|offer| Some(offer.log.stored_digest? == digest)).max()
    }

    /// Asks the replicas again, for their digests after the entry `index`. Reports nothing to them.
    pub(super) async fn ask_about(&self, index: u64) -> anyhow::Result<Self> {
        let request = pb::ReportBackupRequest { stored_log_index: index, ..Default::default() };
        let endpoints = self.endpoints.iter().chain(&self.best().replica_addresses).cloned().collect();
        let patience = |offer: &Offer| match offer.history == self.history && offer.log.applied_log_index >= index {
            true if offer.log.stored_digest.is_some() => STRAGGLERS_MAX,
            true => super::PERIOD,
            false => ANSWER_MAX,
        };
        let (offers, failures) = Self::collect(self.cluster.clone(), endpoints, request, patience).await;
        offers.of_history(self.history, failures)
    }

    /// Sends `request` to all `endpoints`. After each answer, waits for the others as long as `patience` says. Returns
    /// the offers of any history, and the errors.
    async fn collect(
        cluster: Arc<dyn Cluster>,
        endpoints: BTreeSet<String>,
        request: pb::ReportBackupRequest,
        patience: impl Fn(&Offer) -> Duration,
    ) -> (Self, BTreeSet<String>) {
        // Each call is a task, so that a far replica gets its report although nobody waits for the answer.
        let call = |endpoint: &String| tokio::spawn(ask(cluster.clone(), endpoint.clone(), request.clone()));
        let (asked_at, mut calls) = (Instant::now(), FuturesUnordered::from_iter(endpoints.iter().map(call)));
        let (mut all, mut failures, mut deadline) = (Vec::new(), BTreeSet::new(), asked_at + 2 * ANSWER_MAX);
        while let Ok(Some(answer)) = timeout_at(deadline, calls.next()).await {
            match answer.unwrap_or_else(|error| Err(error.to_string())) {
                Ok(offer) => {
                    deadline = deadline.min(Instant::now() + patience(&offer));
                    all.push(offer);
                }
                Err(failure) => drop(failures.insert(failure)),
            }
        }
        let (asked_index, history) = (request.stored_log_index, HistoryId::default());
        (Self { cluster, asked_at, answered_at: Instant::now(), asked_index, endpoints, history, all }, failures)
    }

    /// Keeps the offers of `history`. If there are none, fails with the `failures` of the other endpoints.
    fn of_history(mut self, history: HistoryId, failures: BTreeSet<String>) -> anyhow::Result<Self> {
        self.all.retain(|offer| offer.history == history);
        self.all.sort_by_key(|offer| Reverse(offer.log.applied_log_index));
        if self.all.is_empty() {
            bail!(failures.into_iter().fold("no replica is ready".to_owned(), |text, why| text + "; " + &why));
        }
        Ok(Self { history, ..self })
    }
}

pub(super) struct Replicas {
    cluster: Arc<dyn Cluster>,
    job: Arc<Job>,
    /// The operator's endpoints. Only these decide which history is followed.
    configured: Vec<String>,
    /// The addresses of the history's replicas.
    members: Vec<String>,
    reader_id: u64,
    /// How long a poll waits after an answer that isn't useful. It grows while none is, as the ready replicas may be far.
    patience: Duration,
    /// The highest applied index in the last poll.
    applied: u64,
}

impl Replicas {
    pub(super) fn new(cluster: Arc<dyn Cluster>, job: Arc<Job>) -> Self {
        let (reader_id, configured) = (u64::from_le_bytes(job.environment.random()), cluster.endpoints());
        Self { cluster, job, configured, members: Vec::new(), reader_id, patience: super::PERIOD, applied: 0 }
    }

    /// Changes `report` so that the replicas keep no log for a store that has been failing for too long.
    pub(super) fn limit_reservation(&self, report: Report, failing_since: Option<Instant>) -> Report {
        let reserves = failing_since.is_none_or(|since| since.elapsed() < RESERVATION_MAX);
        Report { stored: if reserves { report.stored } else { self.applied }, ..report }
    }

    /// Sends `report` and the ledger to all replicas, and puts what they remember into the ledger. The offers are of
    /// another history if the cluster was recovered or restored.
    pub(super) async fn poll(&mut self, report: Report, waits_for_all: bool) -> anyhow::Result<Offers> {
        let request = pb::ReportBackupRequest {
            cluster_id: report.history.cluster.0.to_vec().into(),
            lineage: report.history.lineage.0,
            reader_id: self.reader_id,
            stored_log_index: report.stored,
            age_ms: report.complete_at.map(|at| at.elapsed().as_millis() as u64),
            store: codec::encode(&self.job.ledger.record()).into(),
        };
        let endpoints = BTreeSet::from_iter(self.configured.iter().chain(&self.members).cloned());
        let patience = |offer: &Offer| match offer.history == report.history && offer.log.ready {
            _ if waits_for_all => ANSWER_MAX,
            true => STRAGGLERS_MAX,
            false => self.patience,
        };
        let (offers, failures) = Offers::collect(self.cluster.clone(), endpoints, request.clone(), patience).await;
        let history = self.choose_history(report.history, &offers.all)?;
        let is_ready = offers.all.iter().any(|offer| offer.history == history && offer.log.ready);
        self.patience = if is_ready { 2 * STRAGGLERS_MAX } else { ANSWER_MAX.min(2 * self.patience) };
        let offers = offers.of_history(history, failures)?;
        // A clone names the original's address for a moment. The original must not keep itself in the list.
        let configured = offers.all.iter().find(|offer| offer.log.ready && self.configured.contains(&offer.endpoint));
        self.members.clone_from(&configured.unwrap_or(&offers.all[0]).log.replica_addresses);
        self.applied = offers.applied();
        if !offers.is_related_to(report.history, None) {
            self.job.ledger.clear();
        }
        self.job.ledger.hear(&offers);
        self.pass_on_other_stores(&offers, &request);
        Ok(offers)
    }

    /// Tells new replicas of the cluster's other stores, so that they report a store whose follower doesn't run.
    fn pass_on_other_stores(&self, offers: &Offers, report: &pb::ReportBackupRequest) {
        for known in offers.all.iter().flat_map(|offer| offer.stores.expected()) {
            let (record, name) = (&known.record, &known.record.name);
            if name.is_empty() || *name == self.job.settings.name || offers.record_of(name) != Some(record) {
                continue;
            }
            // A node of release 0.6 sends no list of stores, and would take the age for that of this follower's store.
            for new in offers.all.iter().filter(|it| !it.log.stores.is_empty() && it.stores.get(name).is_none()) {
                let age_ms = known.age(offers.now_us()).map(|age| age.as_millis() as u64);
                let report = pb::ReportBackupRequest { store: codec::encode(record).into(), age_ms, ..report.clone() };
                tokio::spawn(ask(self.cluster.clone(), new.endpoint.clone(), report));
            }
        }
    }

    /// Returns the history of the ready nodes among the operator's endpoints, or else the `current` one.
    fn choose_history(&self, current: HistoryId, offers: &[Offer]) -> anyhow::Result<HistoryId> {
        let ready = offers.iter().filter(|offer| offer.log.ready && self.configured.contains(&offer.endpoint));
        let histories: BTreeSet<_> = ready.map(|offer| offer.history).collect();
        match Vec::from_iter(&histories)[..] {
            [only] => Ok(*only),
            [one, other, ..] if !histories.contains(&current) => {
                bail!("the endpoints belong to several clusters: {one} and {other}")
            }
            _ => Ok(current),
        }
    }
}

async fn ask(cluster: Arc<dyn Cluster>, endpoint: String, request: pb::ReportBackupRequest) -> Result<Offer, String> {
    let asking = async {
        let log = cluster.report(&endpoint, request).await?;
        let stores = codec::decode(&log.stores).unwrap_or_default(); // Release 0.6 remembers none.
        let history = HistoryId { cluster: log.cluster_id[..].try_into()?, lineage: Lineage(log.lineage) };
        anyhow::Ok(Offer { endpoint: endpoint.clone(), log, stores, history })
    };
    let answer = timeout(ANSWER_MAX, asking).await.map_err(|_| format!("{endpoint}: no answer in time"))?;
    answer.map_err(|error| format!("{endpoint}: {}", describe(&*error)))
}
