//! A three-node cluster behind latency-injecting proxies, with one interface for majority mode, chain mode and etcd.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail};
use clap::ValueEnum;
use futures::future::{select_ok, try_join_all};
use replicator_bench::load::{self, LoadMeasurement};
use replicator_client::Session;
use replicator_cluster::{Cluster, LinkFault};
use replicator_dev::{
    cluster_layout::ClusterLayout,
    local_cluster::{self, bundled_module, found_cluster},
};
use replicator_proto::replicator::v1::StatusResponse;

use crate::{
    bench::{
        against::{OtherSystem as _, etcd::Etcd},
        work::Load,
    },
    nodes::replicator_program,
};

/// Timeout for the first write after the primary is killed.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Time to live of the sessions, which stay idle while other clusters start.
const SESSION_TTL: Duration = Duration::from_secs(3_600);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum System {
    /// Three replicas in majority mode
    Majority,
    /// A chain of three replicas
    Chain,
    /// Three nodes of etcd
    Etcd,
}

impl System {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Majority => "majority",
            Self::Chain => "chain",
            Self::Etcd => "etcd",
        }
    }
}

/// A running cluster with injected latency between its nodes. Dropping it kills the nodes, but keeps their data
/// directories.
pub(super) struct FarCluster {
    system: System,
    round_trip: Duration,
    dir: PathBuf,
    nodes: Nodes,
}

enum Nodes {
    /// A replicator cluster, with one client session per node.
    Replicator(Cluster, Vec<Session>),
    Etcd(Etcd),
}

impl FarCluster {
    /// Starts the nodes in a new subdirectory of `within`, with no added latency yet.
    pub(super) async fn start(system: System, within: &Path) -> anyhow::Result<Self> {
        let dir = within.join(format!("{}-{}", system.name(), fs::read_dir(within)?.count()));
        let nodes = match system {
            System::Majority => start_replicator(&ClusterLayout::majority(3), &dir).await?,
            System::Chain => start_replicator(&ClusterLayout::chain(3), &dir).await?,
            System::Etcd => Nodes::Etcd(Etcd::start_linked(&dir).await?),
        };
        Ok(Self { system, round_trip: Duration::ZERO, dir, nodes })
    }

    /// Raises the round-trip time between all nodes to `round_trip`, and waits for them to adapt.
    pub(super) async fn move_apart(&mut self, round_trip: Duration) {
        self.round_trip = round_trip;
        let links: Vec<_> = match &self.nodes {
            Nodes::Replicator(cluster, _) => cluster.iter().filter_map(|node| node.link.as_ref()).collect(),
            Nodes::Etcd(etcd) => etcd.links.iter().collect(),
        };
        // Ramp up gradually, because a sudden jump would look like lost heartbeats and trigger an election.
        for step in 1..=10 {
            links.iter().for_each(|link| link.set_round_trip(round_trip * step / 10));
            tokio::time::sleep(round_trip / 4).await;
        }
        tokio::time::sleep(Duration::from_secs(1) + 2 * round_trip).await;
    }

    /// Adds a non-voting replica with this round-trip time to the other nodes, and waits until it has caught up.
    pub(super) async fn add_far_replica(&mut self, round_trip: Duration) -> anyhow::Result<()> {
        let Nodes::Replicator(cluster, _) = &mut self.nodes else { bail!("only majority mode has such replicas") };
        let index = cluster.add_linked_node("n4").await?;
        let link = cluster[index].link.as_ref().context("the replica has no proxy")?;
        link.set_link_fault(LinkFault { is_cut: false, delay: round_trip / 2 });
        cluster[index].start(&["--votes", "false"])?;
        self.wait_for_far_replica().await
    }

    /// Waits until the replica from [`Self::add_far_replica`] reaches the first node's current applied index.
    pub(super) async fn wait_for_far_replica(&self) -> anyhow::Result<()> {
        let Nodes::Replicator(cluster, _) = &self.nodes else { bail!("only majority mode has such replicas") };
        let applied = cluster.status(0).await?.applied_log_index;
        let has_caught_up = |status: &StatusResponse| status.applied_log_index >= applied;
        cluster.wait_status(cluster.len() - 1, "catches up", has_caught_up).await.map(drop)
    }

    /// Waits for a primary, and returns its epoch or term.
    pub(super) async fn epoch(&mut self) -> anyhow::Result<u64> {
        let epoch = match &mut self.nodes {
            Nodes::Replicator(cluster, _) => find_primary(cluster).await.map(|(_, epoch)| epoch),
            Nodes::Etcd(etcd) => etcd.find_leader().await,
        };
        epoch.with_context(|| self.to_string())
    }

    /// Runs a load at the primary.
    pub(super) async fn run(&mut self, load: &Load) -> anyhow::Result<LoadMeasurement> {
        match &mut self.nodes {
            Nodes::Replicator(cluster, _) => {
                cluster.check_none_ended()?;
                load::run(load, &cluster.builder_of(find_primary(cluster).await?.0), Arc::default()).await
            }
            Nodes::Etcd(etcd) => {
                etcd.find_leader().await?;
                etcd.run(load, Arc::default()).await
            }
        }
    }

    pub(super) async fn write(&self) -> anyhow::Result<()> {
        match &self.nodes {
            Nodes::Replicator(_, sessions) => Ok(sessions[0].execute("write").await.map(drop)?),
            Nodes::Etcd(etcd) => etcd.write_once().await,
        }
    }

    /// Kills the primary, and sends writes to the surviving nodes. Returns the time until the first acknowledgement, or
    /// `None` if there is none within [`PAUSE_MAX`].
    pub(super) async fn kill_primary(&mut self) -> anyhow::Result<Option<Duration>> {
        match &mut self.nodes {
            Nodes::Replicator(cluster, sessions) => {
                let (primary, _) = find_primary(cluster).await?;
                sessions.remove(primary);
                let died = Instant::now();
                cluster.kill(&[primary])?;
                let writes = sessions.iter().map(|session| Box::pin(session.execute("write")));
                Ok(select_ok(writes).await.ok().map(|_| died.elapsed()))
            }
            Nodes::Etcd(etcd) => {
                etcd.find_leader().await?;
                let died = Instant::now();
                etcd.kill_leader()?;
                Ok(etcd.write(PAUSE_MAX).await.ok().map(|()| died.elapsed()))
            }
        }
    }

    /// Kills the nodes, and deletes their data directories. Fails if a replicator node has exited unexpectedly.
    pub(super) fn remove(mut self) -> anyhow::Result<()> {
        if let Nodes::Replicator(cluster, _) = &mut self.nodes {
            cluster.check_none_ended()?;
        }
        drop(self.nodes);
        Ok(fs::remove_dir_all(self.dir)?)
    }
}

impl fmt::Display for FarCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {} ms", self.system.name(), self.round_trip.as_millis())
    }
}

async fn start_replicator(layout: &ClusterLayout, dir: &Path) -> anyhow::Result<Nodes> {
    let mut cluster = local_cluster::prepare_program(&replicator_program()?, layout, "", dir)?;
    cluster.link_by_proxies().await?;
    found_cluster(&mut cluster, &bundled_module("echo")?).await?;
    let open =
        async |index| cluster.builder_of(index).deadline(PAUSE_MAX).build()?.open_session(Some(SESSION_TTL)).await;
    let sessions = try_join_all(cluster.replicas().map(&open)).await?;
    Ok(Nodes::Replicator(cluster, sessions))
}

/// Returns the index and the epoch of the primary.
async fn find_primary(cluster: &Cluster) -> anyhow::Result<(usize, u64)> {
    let primary = cluster.wait_primary().await?;
    Ok((primary, cluster.wait_answers(primary).await?.epoch))
}
