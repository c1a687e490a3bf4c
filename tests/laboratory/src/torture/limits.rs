//! `laboratory torture --limits`: while faults are injected, each round raises the cluster's limits one by one, and
//! then resets them all at once.
//!
//! A change whose response is lost is retried on another node. A delayed duplicate may still be applied later, so the
//! final values are set once more at the end, when all nodes are up.

use anyhow::{Context as _, ensure};
use replicator_bench::random::SeededRandom;
use replicator_client::Client;
use replicator_cluster::wait_until;
use replicator_proto::replicator::v1::{self as pb, admin_service_client::AdminServiceClient};
use test_harness::load::is_transient;

use super::{
    operator::{self, DELAY_MS},
    run::Run,
};

/// The lowest feature level at which limits can be changed.
const FEATURE_LEVEL: u32 = 2;

pub(super) struct LimitChanges {
    client: Client,
    /// The cluster's initial limits.
    founded: Vec<pb::LimitValue>,
    /// Number of completed raise-and-reset cycles.
    pub(super) cycles: u64,
}

impl LimitChanges {
    /// Waits until the cluster's feature level allows changing limits, and records the initial limits.
    pub(super) async fn prepare(run: &Run) -> anyhow::Result<Self> {
        let client = run.client().build()?;
        let listed = wait_until("limits can be changed", async || {
            let listed = list(&client, &run.endpoints[0]).await?;
            ensure!(listed.feature_level >= FEATURE_LEVEL, "the feature level is {}", listed.feature_level);
            Ok(listed)
        });
        let founded = values(listed.await?);
        Ok(Self { client, founded, cycles: 0 })
    }

    /// Raises each limit by 1/8 in turn, starting at a random limit, and then resets all to their initial values at
    /// once.
    pub(super) async fn raise_and_lower(&mut self, run: &Run, random: &mut SeededRandom) -> anyhow::Result<()> {
        tokio::time::sleep(random.millis(DELAY_MS)).await;
        let first = random.below(self.founded.len());
        for turn in 0..self.founded.len() {
            let limit = &self.founded[(first + turn) % self.founded.len()];
            let raised = pb::LimitValue { value: limit.value + limit.value / 8, ..limit.clone() };
            let endpoint = random.below(run.endpoints.len());
            self.set(run, endpoint, vec![raised]).await.with_context(|| format!("raising {}", limit.name))?;
        }
        tokio::time::sleep(random.millis(DELAY_MS)).await;
        let endpoint = random.below(run.endpoints.len());
        self.set(run, endpoint, self.founded.clone()).await.context("lowering all limits")?;
        self.cycles += 1;
        Ok(())
    }

    /// Sets `limits`, retrying round-robin across the nodes from index `first`.
    async fn set(&self, run: &Run, first: usize, limits: Vec<pb::LimitValue>) -> anyhow::Result<()> {
        let message = pb::SetLimitsRequest { limits };
        let call = async |mut admin: AdminServiceClient<_>, request| admin.set_limits(request).await;
        operator::send(&self.client, run, first, message, call, is_transient).await.map(drop)
    }

    /// Resets the limits a final time, and checks that every replica reports the initial values.
    pub(super) async fn check(&self, run: &Run) -> anyhow::Result<()> {
        self.set(run, 0, self.founded.clone()).await.context("setting the limits at the end")?;
        for endpoint in run.endpoints.iter() {
            let listed = wait_until("a node lists its limits", async || list(&self.client, endpoint).await).await?;
            if values(listed) != self.founded {
                run.load.ledger().report(format!("{endpoint} has other limits than those that were set last"));
            }
        }
        Ok(())
    }
}

async fn list(client: &Client, endpoint: &str) -> anyhow::Result<pb::ListLimitsResponse> {
    Ok(client.admin(endpoint).await?.list_limits(pb::ListLimitsRequest {}).await?.into_inner())
}

/// Returns the application's limits. A chain's least length must stay, as the injected faults rely on it.
fn values(listed: pb::ListLimitsResponse) -> Vec<pb::LimitValue> {
    let limits = listed.limits.into_iter().filter(|limit| limit.name != "least_length");
    limits.map(|pb::LimitUse { name, value, .. }| pb::LimitValue { name, value }).collect()
}
