//! A cluster of this program or of the baseline, as one of the systems that take turns.

use std::{
    path::Path,
    sync::{Arc, atomic::AtomicU64},
};

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use replicator_client::Consistency;
use replicator_cluster::Cluster;
use replicator_launcher::{cluster_layout::ClusterLayout, local_cluster};
use replicator_proto::replicator::v1 as pb;

use super::OtherSystem;
use crate::bench::{
    bank,
    load::{self, DEADLINE, Load, LoadMeasurement, Work},
    local_cluster_args::SESSIONS_MAX,
};

/// Starts a cluster of another `program`, with the same limits as ours.
pub(super) async fn start_baseline(
    program: &Path,
    module: &Bytes,
    layout: &ClusterLayout,
    dir: &Path,
) -> anyhow::Result<Cluster> {
    let mut cluster = local_cluster::prepare_program(program, layout, "", dir)?;
    let limits = pb::Limits { sessions: SESSIONS_MAX, ..pb::Limits::default() };
    local_cluster::found_with(&mut cluster, module, Bytes::new(), limits).await?;
    Ok(cluster)
}

impl OtherSystem for Cluster {
    fn pids(&self) -> Vec<u32> {
        Cluster::pids(self)
    }

    fn run<'a>(&'a self, load: &'a Load, done: Arc<AtomicU64>) -> LocalBoxFuture<'a, anyhow::Result<LoadMeasurement>> {
        Box::pin(async move { load::run(load, &self.builder_of(self.wait_primary().await?), done).await })
    }

    fn check(&self, work: Work) -> LocalBoxFuture<'_, anyhow::Result<()>> {
        Box::pin(async move {
            for index in 0..self.len() {
                self.wait_healthy(index).await?;
            }
            let Work::Bank(_) = work else { return Ok(()) };
            let client = self.builder_of(self.wait_primary().await?).deadline(DEADLINE).build()?;
            let answer = client.query(r#"{"total":{}}"#, Consistency::Linearizable, None).await?.response;
            bank::check_total(bank::result(&answer).unwrap_or(&answer))
        })
    }
}
