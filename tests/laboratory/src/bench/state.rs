//! Fills the blocks module with a state of any size, and runs loads on it.

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use replicator_bench::{
    load::{self, LoadMeasurement},
    progress,
};
use replicator_client::ClientBuilder;
use replicator_cluster::{Cluster, DEFAULT_TIMEOUT};
use replicator_proto::replicator::v1 as pb;

use super::work::{Load, Work};

pub(super) const MODULE: &str = "blocks";
/// Blocks of 4 KiB in a MiB.
const BLOCKS_PER_MIB: u64 = 256;
/// State growth per `fill` request, in MiB.
const MIB_PER_REQUEST: u64 = 4;
/// A value for `[images] log_bytes` so large that nodes take images only on request.
pub(super) const NO_IMAGES: u64 = 9_000_000_000_000_000_000;
/// Default size of each write.
pub(super) const WRITE_BYTES: usize = 128;

/// Flags of experiments that run a load several times. Experiments can override the defaults.
#[derive(Debug, Clone, Copy, Args)]
pub(super) struct Trials {
    /// Size of the state in MiB. It can't be compressed
    #[arg(long, value_name = "MIB", default_value = "64", value_parser = clap::value_parser!(u32).range(1..=900))]
    pub(super) state_mib: u32,
    /// Number of clients, each with one write in flight
    #[arg(long, value_name = "N", default_value = "64", value_parser = clap::value_parser!(u32).range(1..=50_000))]
    pub(super) clients: u32,
    /// Duration of each load in seconds
    #[arg(long, value_name = "S", default_value = "6", value_parser = clap::value_parser!(u32).range(1..=3_600))]
    pub(super) seconds: u32,
    /// How often each measurement runs
    #[arg(long, value_name = "N", default_value = "3", value_parser = clap::value_parser!(u32).range(1..=100))]
    pub(super) rounds: u32,
}

pub(super) struct FilledCluster {
    pub(super) blocks: u64,
    pub(super) primary: usize,
    /// Builder for clients that connect to the primary.
    clients: ClientBuilder,
}

impl FilledCluster {
    /// Fills the state with `mib` MiB of incompressible bytes.
    pub(super) async fn new(cluster: &Cluster, mib: u32) -> anyhow::Result<Self> {
        let primary = cluster.wait_primary().await?;
        let clients = cluster.builder_of(primary);
        let client = clients.clone().deadline(DEFAULT_TIMEOUT).build()?;
        let session = client.open_session(None).await?;
        let bar = progress::bar("filling the state", mib.into(), "MiB");
        let mut left = u64::from(mib);
        let mut blocks = 0;
        while left > 0 {
            let mib = left.min(MIB_PER_REQUEST);
            let answer = session.execute(format!("fill {}", mib * BLOCKS_PER_MIB)).await?.response;
            let answer = String::from_utf8_lossy(&answer).into_owned();
            blocks = answer.parse().map_err(|_| anyhow!("the module answered {answer:?}"))?;
            bar.inc(mib);
            left -= mib;
        }
        drop(session.close().await);
        let mut filled = Self { blocks, primary, clients };
        filled.refresh(cluster).await?;
        Ok(filled)
    }

    /// Finds the primary again after nodes were restarted.
    pub(super) async fn refresh(&mut self, cluster: &Cluster) -> anyhow::Result<()> {
        self.primary = cluster.wait_primary().await?;
        self.clients = cluster.builder_of(self.primary);
        Ok(())
    }

    /// A load of writes to random blocks.
    pub(super) fn writes(&self, clients: u32, len: usize, seconds: u32) -> Load {
        Load::new(clients as usize, seconds.into(), Work::Blocks { len, blocks: self.blocks })
    }

    pub(super) fn traps(&self, clients: u32, seconds: u32) -> Load {
        Load::new(clients as usize, seconds.into(), Work::Traps { blocks: self.blocks })
    }

    /// Runs a load. At least one request must succeed, unless the load ends after a number of requests.
    pub(super) async fn run(&self, load: Load) -> anyhow::Result<LoadMeasurement> {
        self.run_counted(load, Arc::default()).await
    }

    /// Like [`Self::run`], and increments `done` for each successful request.
    pub(super) async fn run_counted(&self, load: Load, done: Arc<AtomicU64>) -> anyhow::Result<LoadMeasurement> {
        let measured = load::run(&load, &self.clients, done).await?;
        if load.requests.is_none() && measured.latency_us.is_empty() {
            let why = measured.first_error.as_deref().unwrap_or("none ended in time");
            bail!("no request of {} clients succeeded: {why}", load.clients);
        }
        Ok(measured)
    }
}

pub(super) async fn take_image(cluster: &Cluster, index: usize) -> anyhow::Result<pb::TakeSnapshotResponse> {
    let endpoint = &cluster[index].client_address;
    let taken = cluster.observer().admin(endpoint).await?.take_snapshot(pb::TakeSnapshotRequest {}).await;
    Ok(taken.map_err(|status| anyhow!("{endpoint}: {}", status.message()))?.into_inner())
}

/// Waits until a node has applied everything that the primary has committed by now.
pub(super) async fn wait_caught_up(cluster: &Cluster, index: usize, patience: Duration) -> anyhow::Result<()> {
    let primary = cluster.wait_primary().await?;
    let goal = cluster.status(primary).await.context("the primary doesn't answer")?;
    let caught_up = |status: &pb::StatusResponse| status.applied_log_index >= goal.committed_log_index;
    cluster.wait_status_within(patience, index, "has caught up", caught_up).await?;
    Ok(())
}
