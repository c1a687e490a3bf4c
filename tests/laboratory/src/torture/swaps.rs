//! `laboratory torture --swap`: each round activates the second version of the journal module, and rolls back to the
//! first, while faults are injected.
//!
//! Even if nodes die, the client must learn whether its activation happened. It retries with the same target and
//! expected hashes until a node confirms the activation. At the end, the module history must have exactly one new span
//! per activation and rollback.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use replicator_bench::random::SeededRandom;
use replicator_client::{Client, ErrorReason};
use replicator_cluster::wait_until;
use replicator_dev::local_cluster::upload;
use replicator_proto::replicator::v1::{self as pb, admin_service_client::AdminServiceClient};
use test_harness::load::{is_transient, reason};
use tonic::Status;

use super::{
    operator::{self, DELAY_MS},
    run::Run,
};

/// Capacity of the cluster's module history, in spans. A span is a module and the log position of its activation.
const HISTORY_SPANS: u64 = 1_024;

/// Statistics of the module swaps (activations and rollbacks) in all rounds.
#[derive(Debug, Clone, Default)]
pub(super) struct SwapCounts {
    /// Activations and rollbacks that happened.
    pub(super) switches: u64,
    /// Activations and rollbacks whose response was lost, and that a retry found already applied.
    pub(super) found_again: u64,
    /// Attempts that were rejected because too few nodes had the module yet.
    pub(super) refused: u64,
    /// Longest state machine pause that any activation or rollback reported.
    pub(super) longest_pause: Duration,
}

pub(super) struct Swaps {
    client: Client,
    /// Hash of the active module.
    active: Bytes,
    /// Hash of the version that the next activation or rollback activates.
    inactive: Bytes,
    pub(super) counts: SwapCounts,
}

impl Swaps {
    /// Uploads the second version.
    pub(super) async fn prepare(run: &Run, second_version: Bytes) -> anyhow::Result<Self> {
        let client = run.client().build()?;
        let (active, inactive) = upload(&client, &run.endpoints[0], second_version).await?;
        Ok(Self { client, active, inactive, counts: SwapCounts::default() })
    }

    /// Activates the second version, and rolls back to the first.
    pub(super) async fn activate_and_roll_back(&mut self, run: &Run, random: &mut SeededRandom) -> anyhow::Result<()> {
        for back in [false, true] {
            // A random delay varies the swap's timing relative to the faults.
            tokio::time::sleep(random.millis(DELAY_MS)).await;
            let first = random.below(run.endpoints.len());
            let what = if back { "the rollback" } else { "the activation" };
            self.switch(run, first, back).await.with_context(|| format!("{what} in this round"))?;
        }
        Ok(())
    }

    /// Activates the inactive module, by a rollback if `back`. Retries round-robin across the nodes from index `first`.
    async fn switch(&mut self, run: &Run, first: usize, back: bool) -> anyhow::Result<()> {
        let (sha256, expected_sha256) = (self.inactive.clone(), self.active.clone());
        let (mut refused, mut answer_lost) = (0, false);
        let may_retry = |status: &Status| {
            let is_not_ready = reason(status) == Some(ErrorReason::ModuleNotReady);
            refused += u64::from(is_not_ready);
            answer_lost |= !is_not_ready && is_transient(status);
            is_not_ready || is_transient(status)
        };
        let done = if back {
            let message = pb::RollbackModuleRequest { expected_sha256 };
            let call = async |mut admin: AdminServiceClient<_>, request| admin.rollback_module(request).await;
            operator::send(&self.client, run, first, message, call, may_retry).await
        } else {
            let message = pb::ActivateModuleRequest { sha256, expected_sha256 };
            let call = async |mut admin: AdminServiceClient<_>, request| admin.activate_module(request).await;
            operator::send(&self.client, run, first, message, call, may_retry).await
        }?;
        self.counts.refused += refused;
        ensure!(done.sha256 == self.inactive, "another module than the requested one was activated");
        self.counts.switches += 1;
        if done.already {
            ensure!(answer_lost, "the module was active already, though nobody had activated it");
            self.counts.found_again += 1;
        } else {
            self.counts.longest_pause = self.counts.longest_pause.max(Duration::from_micros(done.paused_us));
        }
        std::mem::swap(&mut self.active, &mut self.inactive);
        Ok(())
    }

    /// Checks that the module history has one span for the first module, and one for each activation and rollback.
    pub(super) async fn check_history(&self, run: &Run) -> anyhow::Result<()> {
        let modules = wait_until("a node lists its modules", async || {
            let mut admin = self.client.admin(&run.endpoints[0]).await?;
            Ok(admin.list_modules(pb::ListModulesRequest {}).await?.into_inner().modules)
        });
        let modules = modules.await?;
        let spans: usize = modules.iter().map(|module| module.since_log_indexes.len()).sum();
        let active = modules.iter().find(|module| module.active).map(|module| module.sha256.clone());
        let expected = 1 + self.counts.switches;
        let mut ledger = run.load.ledger();
        if active.as_ref() != Some(&self.active) {
            ledger.report("at the end, another module is active than the one activated last".to_owned());
        } else if spans as u64 != expected && expected <= HISTORY_SPANS {
            ledger.report(format!(
                "the module history has {spans} spans, not {expected}: an activation was lost or doubled"
            ));
        }
        Ok(())
    }
}
