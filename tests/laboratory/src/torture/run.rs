//! State shared by the tasks of a torture run.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::anyhow;
use replicator_client::ClientBuilder;
use replicator_cluster::Cluster;
use test_harness::load::{Application, Load};
use tokio::{sync::watch, task::JoinSet};

use super::{pauses::PauseWatch, statistics::Statistics};

/// A torture run's workload, statistics and node addresses. Clones share all state.
#[derive(Clone)]
pub(super) struct Run {
    pub(super) load: Load,
    statistics: Arc<Mutex<Statistics>>,
    pauses: Arc<Mutex<PauseWatch>>,
    /// Number of continuous writers. The ledger has one more, the [`Probe`](super::probe::Probe).
    pub(super) writers: usize,
    /// Client addresses of the replicas, in the cluster's order.
    pub(super) endpoints: Arc<[String]>,
    builder: ClientBuilder,
    /// Tells the subscribers to reconnect to another node.
    pub(super) reconnect: watch::Sender<()>,
}

impl Run {
    pub(super) fn new(writers: usize, application: Application, cluster: &Cluster) -> Self {
        Self {
            load: Load::new(writers + 1, application),
            statistics: Arc::default(),
            pauses: Arc::default(),
            writers,
            endpoints: cluster.replica_endpoints().into(),
            builder: cluster.builder(),
            reconnect: watch::Sender::new(()),
        }
    }

    pub(super) fn statistics(&self) -> MutexGuard<'_, Statistics> {
        self.statistics.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn pauses(&self) -> MutexGuard<'_, PauseWatch> {
        self.pauses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How many requests are acknowledged.
    pub(super) fn acknowledged(&self) -> u64 {
        self.load.ledger().acknowledged().iter().sum()
    }

    /// Returns a client builder with all replicas as endpoints.
    pub(super) fn client(&self) -> ClientBuilder {
        self.builder.clone().endpoints(self.endpoints.iter().cloned())
    }

    /// Returns a client builder for replica `turn % endpoints.len()`. The client follows redirects to the primary.
    pub(super) fn client_of(&self, turn: usize) -> ClientBuilder {
        self.builder.clone().endpoints([&self.endpoints[turn % self.endpoints.len()]])
    }
}

/// The name under which the journal keeps a writer's requests.
pub(super) fn writer_name(writer: usize) -> String {
    format!("w{writer}")
}

/// Tasks that must not fail while the run lasts.
pub(super) type Tasks = JoinSet<anyhow::Result<()>>;

/// Waits until a task fails, and returns its error. Stays pending forever if none fails.
pub(super) async fn wait_for_failure(tasks: &mut Tasks) -> anyhow::Error {
    loop {
        match tasks.join_next().await {
            Some(Ok(Ok(()))) => {}
            Some(Ok(Err(error))) => return error,
            Some(Err(error)) => return anyhow!(error).context("a part of the load panicked"),
            None => std::future::pending().await,
        }
    }
}
