//! Tells all replicas how far the backup is, and learns from their answers where to read.
//!
//! A node acknowledges only what it has applied, so the most advanced replica has all acknowledged writes. Asking all of
//! them each time means that a dead, frozen or cut-off node is passed over at once.

use std::{cmp::Reverse, collections::BTreeSet, time::Duration};

use anyhow::{Context as _, bail};
use futures::{StreamExt as _, stream::FuturesUnordered};
use replicator_client::{Client, proto as pb};
use replicator_environment::Environment;
use replicator_types::Lineage;
use tokio::time::{Instant, timeout, timeout_at};

use crate::{HistoryId, error::describe, transfers::Admin};

/// How long a replica may take to answer, with a new connection across the world.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// How long a poll waits for the other replicas once it has a useful answer.
const STRAGGLERS_MAX: Duration = Duration::from_millis(100);

/// The progress of the backup.
#[derive(Clone, Copy, Default)]
pub(super) struct Report {
    /// All zeros until the first poll.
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
    pub(super) admin: Admin,
    pub(super) log: pb::ReportBackupResponse,
    history: HistoryId,
}

/// The answers of the replicas of one history.
#[derive(Clone)]
pub(super) struct Offers {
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
}

pub(super) struct Replicas {
    client: Client,
    /// The operator's endpoints. Only these decide which history is followed.
    configured: Vec<String>,
    /// The addresses of the history's replicas.
    members: Vec<String>,
    reader_id: u64,
    /// How long a poll waits after an answer that isn't useful. It grows while none is, as the ready replicas may be far.
    patience: Duration,
}

impl Replicas {
    pub(super) fn new(client: Client) -> Self {
        let reader_id = u64::from_le_bytes(Environment::real().random());
        Self { configured: client.endpoints(), client, members: Vec::new(), reader_id, patience: super::PERIOD }
    }

    /// Sends `report` to all replicas. The offers are of another history if the cluster was recovered or restored.
    pub(super) async fn poll(&mut self, report: Report, waits_for_all: bool) -> anyhow::Result<Offers> {
        let request = pb::ReportBackupRequest {
            cluster_id: report.history.cluster.0.to_vec().into(),
            lineage: report.history.lineage.0,
            reader_id: self.reader_id,
            stored_log_index: report.stored,
            age_ms: report.complete_at.map(|at| at.elapsed().as_millis() as u64),
        };
        let endpoints = BTreeSet::from_iter(self.configured.iter().chain(&self.members).cloned());
        // Each call is a task, so that a far replica gets its report although nobody waits for the answer.
        let call = |endpoint| tokio::spawn(ask(self.client.clone(), endpoint, request.clone()));
        let mut calls: FuturesUnordered<_> = endpoints.into_iter().map(call).collect();
        let (mut all, mut failures, mut deadline) = (Vec::new(), BTreeSet::new(), Instant::now() + 2 * ANSWER_MAX);
        while let Ok(Some(answer)) = timeout_at(deadline, calls.next()).await {
            match answer? {
                Ok(offer) => {
                    let is_useful = offer.history == report.history && offer.log.ready;
                    if !waits_for_all {
                        deadline =
                            deadline.min(Instant::now() + if is_useful { STRAGGLERS_MAX } else { self.patience });
                    }
                    all.push(offer);
                }
                Err(failure) => drop(failures.insert(failure)),
            }
        }
        let history = self.choose_history(report.history, &all)?;
        all.retain(|offer| offer.history == history);
        all.sort_by_key(|offer| Reverse(offer.log.applied_log_index));
        let is_ready = all.iter().any(|offer| offer.log.ready);
        self.patience = if is_ready { 2 * STRAGGLERS_MAX } else { ANSWER_MAX.min(2 * self.patience) };
        let best = all.first().with_context(|| {
            failures.into_iter().fold("no replica is ready".to_owned(), |text, why| text + "; " + &why)
        })?;
        self.members.clone_from(&best.log.replica_addresses);
        Ok(Offers { history, all })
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

async fn ask(client: Client, endpoint: String, request: pb::ReportBackupRequest) -> Result<Offer, String> {
    let asking = async {
        let mut admin = client.admin(&endpoint).await?;
        let log = admin.report_backup(request).await?.into_inner();
        let history = HistoryId { cluster: log.cluster_id[..].try_into()?, lineage: Lineage(log.lineage) };
        anyhow::Ok(Offer { endpoint: endpoint.clone(), admin, log, history })
    };
    let answer = timeout(ANSWER_MAX, asking).await.map_err(|_| format!("{endpoint}: no answer in time"))?;
    answer.map_err(|error| format!("{endpoint}: {}", describe(&*error)))
}
