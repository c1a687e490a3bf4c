//! Clients that stay with one node, whatever happens to it. A node that is cut off from the others could give them
//! wrong answers.
//!
//! Each replica has a writer with a counter of its own, and a reader of all these counters. A read must show everything
//! that was acknowledged or read before it began, and nothing that nobody had requested when it ended.

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use replicator_client::{
    CallChannel, Consistency, ErrorReason,
    proto::{QueryRequest, replicator_service_client::ReplicatorServiceClient},
};
use test_harness::load::{self, Application, Load};
use tokio::task::JoinSet;
use tonic::{Code, Status};

use crate::{Cluster, DEFAULT_TIMEOUT, reason, within};

/// Pause between two requests of one resident, so that the logs stay short.
const PACE: Duration = Duration::from_millis(2);
/// Pause before a refused request is repeated, so that refusals don't become the load.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// How long a node may take to answer a read.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a write is repeated.
const WRITE_DEADLINE: Duration = DEFAULT_TIMEOUT.saturating_mul(4);

/// Counts the starts of residents, so that each start uses new counters.
static STARTS: AtomicU64 = AtomicU64::new(0);

/// The clients of one node.
#[derive(Debug, Default)]
struct Resident {
    /// Name of the counter and of the reader.
    name: String,
    /// The node's index in the cluster.
    node: usize,
    /// How many calls the node has refused or left unanswered.
    refusals: AtomicU64,
    /// How many of these it refused because the primary's disk was full.
    disk_full: AtomicU64,
    last_refusal: Mutex<String>,
}

impl Resident {
    /// Counts a call that failed. Returns an error unless a missing connection, a missing primary or a full disk
    /// explains it.
    fn record_refusal(&self, status: &Status) -> Result<()> {
        let is_full = status.code() == Code::ResourceExhausted && reason(status) == Some(ErrorReason::DiskFull);
        // tonic itself reports "transport error" when a connection breaks during a call.
        let is_excused = matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled)
            || (status.code() == Code::Unknown && status.message() == "transport error");
        ensure!(is_excused || is_full, "{}: {status:?}", self.name);
        self.disk_full.fetch_add(u64::from(is_full), Ordering::AcqRel);
        self.refusals.fetch_add(1, Ordering::AcqRel);
        status.message().clone_into(&mut self.last_refusal.lock().unwrap_or_else(PoisonError::into_inner));
        Ok(())
    }
}

/// The residents of a cluster's replicas.
#[derive(Debug)]
pub struct Residents {
    load: Load,
    /// In the order of the ledger's writers.
    residents: Arc<[Resident]>,
    tasks: JoinSet<Result<()>>,
}

impl Residents {
    /// Starts residents at all replicas.
    pub async fn start(cluster: &Cluster) -> Result<Self> {
        Self::start_at(cluster, &cluster.replicas().collect::<Vec<_>>(), Consistency::Linearizable).await
    }

    /// Starts residents at some replicas. Reads request this consistency, and must be linearizable all the same.
    pub async fn start_at(cluster: &Cluster, replicas: &[usize], consistency: Consistency) -> Result<Self> {
        let start = STARTS.fetch_add(1, Ordering::Relaxed);
        let resident = |&node: &usize| {
            let name = format!("resident-{start}-{}", cluster[node].name);
            Resident { name, node, ..Resident::default() }
        };
        let residents: Arc<[Resident]> = replicas.iter().map(resident).collect();
        let load = Load::new(residents.len(), Application::Counter { start: 0 });
        let mut tasks = JoinSet::new();
        for (index, &node) in replicas.iter().enumerate() {
            let writer = load::Writer {
                load: load.clone(),
                index,
                name: residents[index].name.clone(),
                pace: PACE,
                session_ttl: None,
                is_strict: true,
            };
            let (client, endpoint) = (cluster.client_of(node)?, cluster[node].client_address.clone());
            let of_writer = residents.clone();
            tasks.spawn(async move {
                let on_refusal = |_: &str, status: &Status| of_writer[index].record_refusal(status);
                writer.send_copies(&client, &[endpoint], WRITE_DEADLINE, on_refusal).await
            });
            tasks.spawn(read(load.clone(), residents.clone(), index, cluster.node(node).await?, consistency));
        }
        Ok(Self { load, residents, tasks })
    }

    /// The residents of these replicas, with their indexes in the ledger.
    fn of(&self, replicas: &[usize]) -> impl Iterator<Item = (usize, &Resident)> {
        self.residents.iter().enumerate().filter(|(_, resident)| replicas.contains(&resident.node))
    }

    /// Acknowledged writes and answered reads of a resident.
    fn progress(&self, (index, resident): (usize, &Resident)) -> (u64, u64) {
        let ledger = self.load.ledger();
        let reads = ledger.answered_reads().get(&resident.name).copied();
        (ledger.acknowledged()[index], reads.unwrap_or_default())
    }

    /// Waits until each of these replicas has acknowledged `writes` more writes, and answered `reads` more reads.
    pub async fn advance(&mut self, replicas: &[usize], writes: u64, reads: u64) -> Result<()> {
        let before: Vec<(u64, u64)> = self.of(replicas).map(|resident| self.progress(resident)).collect();
        let began = Instant::now();
        loop {
            self.check()?;
            let mut all = self.of(replicas).zip(&before);
            let behind = all.find(|(resident, before)| {
                let now = self.progress(*resident);
                now.0 < before.0 + writes || now.1 < before.1 + reads
            });
            match behind {
                None => return Ok(()),
                Some(((_, resident), _)) if began.elapsed() > DEFAULT_TIMEOUT => {
                    let refusal = resident.last_refusal.lock().unwrap_or_else(PoisonError::into_inner);
                    bail!("no progress: {}, whose node last said {refusal:?}", resident.name)
                }
                Some(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Returns an error if an answer was wrong.
    pub fn check(&mut self) -> Result<()> {
        if let Some(defect) = self.load.ledger().first_defect() {
            bail!("{defect}");
        }
        match self.tasks.try_join_next() {
            Some(ended) => ended.context("a resident panicked")?.and_then(|()| bail!("a resident has ended by itself")),
            None => Ok(()),
        }
    }

    /// The longest time between `from` and `to` in which no writer of these replicas got an acknowledgement.
    pub fn longest_silence(&self, replicas: &[usize], from: Instant, to: Instant) -> Duration {
        let mut times: Vec<Instant> = vec![from, to];
        let ledger = self.load.ledger();
        for (index, _) in self.of(replicas) {
            let all = ledger.acknowledged_at(index).iter().copied();
            times.extend(all.rev().take_while(|at| *at >= from).filter(|at| *at <= to));
        }
        times.sort_unstable();
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }

    /// How many calls were refused or left unanswered so far, at all replicas.
    pub fn failures(&self) -> u64 {
        self.residents.iter().map(|resident| resident.refusals.load(Ordering::Acquire)).sum()
    }

    /// How many calls were refused because the primary's disk was full, at all replicas.
    pub fn refused_for_full_disk(&self) -> u64 {
        self.residents.iter().map(|resident| resident.disk_full.load(Ordering::Acquire)).sum()
    }

    /// How many writes were acknowledged so far, at all replicas.
    pub fn acknowledged(&self) -> u64 {
        self.load.ledger().acknowledged().iter().sum()
    }

    /// Stops the residents after their last answers, and checks that every replica has exactly what was acknowledged.
    pub async fn settle(self, cluster: &Cluster) -> Result<()> {
        self.settle_at(cluster, &cluster.replicas().collect::<Vec<_>>()).await
    }

    /// [`Residents::settle`] in a cluster that has only these replicas left.
    pub async fn settle_at(mut self, cluster: &Cluster, replicas: &[usize]) -> Result<()> {
        self.check()?;
        self.load.stop();
        while let Some(ended) = self.tasks.join_next().await {
            ended.context("a resident panicked")??;
        }
        self.check()?;
        let acknowledged = self.load.ledger().acknowledged();
        for (Resident { name, .. }, acknowledged) in self.residents.iter().zip(acknowledged) {
            ensure!(acknowledged > 0, "nothing was acknowledged to {name}");
            for &index in replicas {
                let (found, node) = (cluster.counter_at(index, name).await?, &cluster[index].name);
                ensure!(found == acknowledged, "{name}: {acknowledged} were acknowledged, and {node} has {found}");
            }
        }
        Ok(())
    }
}

/// Reads all counters in turn at one node, until the load is stopped.
async fn read(
    load: Load,
    residents: Arc<[Resident]>,
    index: usize,
    mut node: ReplicatorServiceClient<CallChannel>,
    consistency: Consistency,
) -> Result<()> {
    let own = &residents[index];
    for turn in index + 1.. {
        if load.is_stopped() {
            break;
        }
        let writer = turn % residents.len();
        let read = load.ledger().begin_read(writer);
        let query = QueryRequest {
            request: load.application.query(&residents[writer].name).into(),
            consistency: consistency.into(),
            ..QueryRequest::default()
        };
        match node.query(within(READ_TIMEOUT, query)).await {
            Ok(answer) => {
                let answer = answer.into_inner();
                let executed = load.application.executed(&answer.response)?;
                {
                    let mut ledger = load.ledger();
                    ledger.end_read(read, &answer.node_id, answer.log_index, &executed);
                    ledger.count_answered_read(&own.name);
                }
                tokio::time::sleep(PACE).await;
            }
            Err(status) => {
                own.record_refusal(&status)?;
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
    Ok(())
}
