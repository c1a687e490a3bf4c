//! Reports the backup's progress to all replicas, and learns from their responses where to read the log.
//!
//! A node acknowledges only writes that it has applied, so the most advanced replica has all acknowledged writes.
//! Polling all replicas each time means that a dead, frozen or partitioned node causes no delay.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc, time::Duration};

use anyhow::bail;
use futures::{StreamExt as _, stream::FuturesUnordered};
use replicator_client::proto as pb;
use replicator_node::backup_stores::{BackupStores, StoreRecord, Verification, Verifications};
use replicator_types::{Lineage, codec};
use tokio::time::{Instant, timeout, timeout_at};

use super::{Cluster, Job};
use crate::{HistoryId, error::describe, label::Label};

/// Timeout of a replica's response, allowing for a new intercontinental connection.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a poll waits for the remaining replicas after the first useful response.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(100);
/// How long the replicas retain log entries for a failing store. Afterwards they purge their logs as usual.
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

/// One replica's response to a poll: its log position and its records of the backup stores.
#[derive(Clone)]
pub(super) struct Offer {
    pub(super) endpoint: String,
    pub(super) log: pb::ReportBackupResponse,
    /// The replica's records of the backup stores, from before it processed this poll.
    pub(super) stores: BackupStores,
    history: HistoryId,
}

/// The responses to one poll, from replicas with the same cluster id and lineage.
#[derive(Clone)]
pub(super) struct Offers {
    pub(super) cluster: Arc<dyn Cluster>,
    pub(super) asked_at: Instant,
    answered_at: Instant,
    /// The log index for which the replicas were asked for their digests.
    asked_index: u64,
    /// The addresses that were asked.
    endpoints: BTreeSet<String>,
    /// The cluster's id and lineage. After a fork, its history in the store has another name.
    pub(super) history: HistoryId,
    /// The responses, in descending order of applied index. Never empty.
    pub(super) all: Vec<Offer>,
}

impl Offers {
    pub(super) fn best(&self) -> &pb::ReportBackupResponse {
        &self.all[0].log
    }

    pub(super) fn applied(&self) -> u64 {
        self.best().applied_log_index
    }

    /// Returns the highest commit index reported. `None` if no replica is ready, i.e. in contact with a primary.
    pub(super) fn committed(&self) -> Option<u64> {
        let is_known = self.all.iter().any(|offer| offer.log.ready);
        self.all.iter().map(|offer| offer.log.committed_log_index).max().filter(|_| is_known)
    }

    /// Returns the time by a node's clock, in microseconds since 1970.
    pub(super) fn now_us(&self) -> i64 {
        self.best().time_us.saturating_add(self.answered_at.elapsed().as_micros() as i64)
    }

    /// Returns the cluster's original lineage, from before any restore or recovery.
    pub(super) fn root(&self) -> Lineage {
        let first = self.all.iter().find_map(|offer| offer.log.lineages.first());
        first.map_or(self.history.lineage, |lineage| Lineage(*lineage))
    }

    /// Whether a stored history descends from the same original cluster as this cluster.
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

    /// Whether `index` is certainly uncommitted: all replicas are ready, and report a lower commit index.
    pub(super) fn never_had(&self, index: u64) -> bool {
        let is_ready = |address: &String| self.all.iter().any(|offer| offer.endpoint == *address && offer.log.ready);
        let addresses = &self.best().replica_addresses;
        // A single node may be reached at a different address than it advertises.
        self.committed().is_some_and(|committed| committed < index)
            && (addresses.len() == 1 || addresses.iter().all(is_ready))
    }

    /// Whether any replica has the digest `digest` at `index`. `None` if there is nothing to compare.
    pub(super) fn has_digest(&self, index: u64, digest: Option<u64>) -> Option<bool> {
        let digest = digest.filter(|_| index == self.asked_index)?;
        self.all.iter().filter_map(|offer| Some(offer.log.stored_digest? == digest)).max()
    }

    /// Polls the replicas for their digests at `index`, without reporting progress.
    pub(super) async fn ask_about(&self, index: u64) -> anyhow::Result<Self> {
        let request = pb::ReportBackupRequest { stored_log_index: index, ..Default::default() };
        let endpoints = self.endpoints.iter().chain(&self.best().replica_addresses).cloned().collect();
        let straggler_timeout =
            |offer: &Offer| match offer.history == self.history && offer.log.applied_log_index >= index {
                true if offer.log.stored_digest.is_some() => STRAGGLER_TIMEOUT,
                true => super::PERIOD,
                false => REPORT_TIMEOUT,
            };
        let (offers, failures) = Self::collect(self.cluster.clone(), endpoints, request, straggler_timeout).await;
        offers.of_history(self.history, failures)
    }

    /// Sends `request` to all `endpoints`. Each response limits the remaining wait to `straggler_timeout(response)`.
    /// Returns the responses of any lineage, and the errors.
    async fn collect(
        cluster: Arc<dyn Cluster>,
        endpoints: BTreeSet<String>,
        request: pb::ReportBackupRequest,
        straggler_timeout: impl Fn(&Offer) -> Duration,
    ) -> (Self, BTreeSet<String>) {
        // Spawn each call, so that a distant replica still gets the report after the poll has stopped waiting.
        let call = |endpoint: &String| tokio::spawn(ask(cluster.clone(), endpoint.clone(), request.clone()));
        let (asked_at, mut calls) = (Instant::now(), FuturesUnordered::from_iter(endpoints.iter().map(call)));
        let (mut all, mut failures, mut deadline) = (Vec::new(), BTreeSet::new(), asked_at + 2 * REPORT_TIMEOUT);
        while let Ok(Some(answer)) = timeout_at(deadline, calls.next()).await {
            match answer.unwrap_or_else(|error| Err(error.to_string())) {
                Ok(offer) => {
                    deadline = deadline.min(Instant::now() + straggler_timeout(&offer));
                    all.push(offer);
                }
                Err(failure) => drop(failures.insert(failure)),
            }
        }
        let (asked_index, history) = (request.stored_log_index, HistoryId::default());
        (Self { cluster, asked_at, answered_at: Instant::now(), asked_index, endpoints, history, all }, failures)
    }

    /// Keeps only the responses from replicas of `history`. If none remain, fails with the other endpoints' `failures`.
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
    /// The configured endpoints. Only these decide which cluster and lineage is backed up.
    configured: Vec<String>,
    /// The addresses of the history's replicas.
    members: Vec<String>,
    reader_id: u64,
    /// How long a poll keeps waiting after a response from a replica that isn't ready. It doubles while no ready
    /// replica responds, as those may be distant.
    straggler_timeout: Duration,
    /// The highest applied index in the last poll.
    applied: u64,
    /// The store's verification times in the last poll, which the next poll relays to all replicas.
    verifications: Verifications,
}

impl Replicas {
    pub(super) fn new(cluster: Arc<dyn Cluster>, job: Arc<Job>) -> Self {
        let (reader_id, configured) = (u64::from_le_bytes(job.environment.random()), cluster.endpoints());
        let (members, verifications) = Default::default();
        Self {
            cluster,
            job,
            configured,
            members,
            reader_id,
            straggler_timeout: super::PERIOD,
            applied: 0,
            verifications,
        }
    }

    /// If the store has been failing for `RESERVATION_MAX`, reports the applied index as stored, so that replicas can
    /// purge their logs.
    pub(super) fn limit_reservation(&self, report: Report, failing_since: Option<Instant>) -> Report {
        let reserves = failing_since.is_none_or(|since| since.elapsed() < RESERVATION_MAX);
        Report { stored: if reserves { report.stored } else { self.applied }, ..report }
    }

    /// Sends `report` and the store's record to all replicas, and merges their records into the local copy. The
    /// responses have a new lineage if the cluster was recovered or restored.
    pub(super) async fn poll(&mut self, report: Report, waits_for_all: bool) -> anyhow::Result<Offers> {
        let request = pb::ReportBackupRequest {
            cluster_id: report.history.cluster.0.to_vec().into(),
            lineage: report.history.lineage.0,
            reader_id: self.reader_id,
            stored_log_index: report.stored,
            age_ms: report.complete_at.map(|at| at.elapsed().as_millis() as u64),
            store: codec::encode(&self.job.ledger.record()).into(),
            verifications: codec::encode(&self.verifications).into(),
        };
        let endpoints = BTreeSet::from_iter(self.configured.iter().chain(&self.members).cloned());
        let straggler_timeout = |offer: &Offer| match offer.history == report.history && offer.log.ready {
            _ if waits_for_all => REPORT_TIMEOUT,
            true => STRAGGLER_TIMEOUT,
            false => self.straggler_timeout,
        };
        let (offers, failures) = Offers::collect(self.cluster.clone(), endpoints, request, straggler_timeout).await;
        let history = self.choose_history(report.history, &offers.all)?;
        let is_ready = offers.all.iter().any(|offer| offer.history == history && offer.log.ready);
        self.straggler_timeout =
            if is_ready { 2 * STRAGGLER_TIMEOUT } else { REPORT_TIMEOUT.min(2 * self.straggler_timeout) };
        let offers = offers.of_history(history, failures)?;
        // A fresh clone briefly lists its original's address. Prefer a configured node's member list, so that the
        // original can't keep itself listed.
        let configured = offers.all.iter().find(|offer| offer.log.ready && self.configured.contains(&offer.endpoint));
        self.members.clone_from(&configured.unwrap_or(&offers.all[0]).log.replica_addresses);
        self.applied = offers.applied();
        if !offers.is_related_to(report.history, None) {
            self.job.ledger.clear();
        }
        self.job.ledger.hear(&offers);
        self.verifications = self.merge_verifications(&offers).unwrap_or_default();
        Ok(offers)
    }

    /// Merges the replicas' verification times of the current history. If they expect no verifications yet, they are
    /// to do so from now on.
    fn merge_verifications(&self, offers: &Offers) -> Option<Verifications> {
        let (name, history) = (&self.job.settings.name, self.job.ledger.history()?.to_string());
        let own = Verification { history: history.clone(), expected_since_us: Some(offers.now_us()), passed_us: None };
        let heard = offers.all.iter().filter_map(|offer| offer.stores.get(name)?.verification.as_ref());
        let merged = heard.filter(|heard| heard.history == history).fold(own, Verification::merge);
        Some(Verifications([(name.clone(), merged)].into()))
    }

    /// Returns the cluster id and lineage of the ready nodes among the configured endpoints, or else `current`.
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
        let stores: BackupStores = codec::decode(&log.stores)?;
        let stores = stores.with_verifications(&log.verifications);
        let history = HistoryId { cluster: log.cluster_id[..].try_into()?, lineage: Lineage(log.lineage) };
        anyhow::Ok(Offer { endpoint: endpoint.clone(), log, stores, history })
    };
    let answer = timeout(REPORT_TIMEOUT, asking).await.map_err(|_| format!("{endpoint}: no response in time"))?;
    answer.map_err(|error| format!("{endpoint}: {}", describe(&*error)))
}
