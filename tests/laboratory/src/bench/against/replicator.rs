//! Implements `OtherSystem` for a replicator cluster, of this build or of the baseline.

use std::sync::{Arc, atomic::AtomicU64};

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use replicator_bench::load::{self, DEADLINE, LoadMeasurement};
use replicator_client::Consistency;
use replicator_cluster::Cluster;

use super::OtherSystem;
use crate::bench::{
    bank::{self, Accounts, Call},
    work::{Load, Work},
};

impl OtherSystem for Cluster {
    fn pids(&self) -> Vec<u32> {
        Cluster::pids(self)
    }

    fn run<'a>(&'a self, load: &'a Load, done: Arc<AtomicU64>) -> LocalBoxFuture<'a, anyhow::Result<LoadMeasurement>> {
        Box::pin(async move {
            let primary = self.wait_primary().await?;
            load::run(&Load { primary: self[primary].pid(), ..load.clone() }, &self.builder_of(primary), done).await
        })
    }

    fn has_methods(&self, work: Work) -> LocalBoxFuture<'_, anyhow::Result<bool>> {
        Box::pin(async move {
            let Work::Bank(Accounts::Pages) = work else { return Ok(true) };
            Ok(!query(self, Call::Page { first: 0 }.json()).await?.starts_with(br#"{"invalid":"#))
        })
    }

    fn check(&self, work: Work) -> LocalBoxFuture<'_, anyhow::Result<()>> {
        Box::pin(async move {
            for index in 0..self.len() {
                self.wait_healthy(index).await?;
            }
            let Work::Bank(_) = work else { return Ok(()) };
            let answer = query(self, r#"{"total":{}}"#.to_owned()).await?;
            bank::check_total(bank::result(&answer).unwrap_or(&answer))
        })
    }
}

async fn query(cluster: &Cluster, request: String) -> anyhow::Result<Bytes> {
    let client = cluster.builder_of(cluster.wait_primary().await?).deadline(DEADLINE).build()?;
    Ok(client.query(request, Consistency::Linearizable, None).await?.response)
}
