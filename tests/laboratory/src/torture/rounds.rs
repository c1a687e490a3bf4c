//! The rounds of a torture run: each injects a fault, heals the cluster, and waits until all writers and readers make
//! progress.

use anyhow::{Context as _, bail, ensure};
use replicator_bench::random::SeededRandom;
use replicator_cluster::{Cluster, wait_until};
use test_harness::SmallDisk;

use super::{faults::Fault, injector::FaultInjector, probe::Probe, run::Run, writers::Transport};

/// Acknowledgements that every writer must get between two rounds.
pub(super) const ACKS_PER_ROUND: u64 = 10;

/// Runs one round of a torture run. Returns a description of its faults.
pub(super) async fn play(
    cluster: &mut Cluster,
    disks: &[SmallDisk],
    run: &Run,
    probe: &mut Probe,
    is_chain: bool,
    faults: &[Fault],
    mut random: SeededRandom,
) -> anyhow::Result<String> {
    let fault = Fault::choose(faults, &mut random);
    let mut injector = FaultInjector::new(cluster, disks, run, probe, is_chain);
    let played = async {
        fault.inject(&mut injector, &mut random).await?;
        if let Some(second) = fault.choose_second(faults, &mut random) {
            second.inject(&mut injector, &mut random).await?;
        }
        injector.heal().await?;
        wait_progress(run).await
    };
    played.await.with_context(|| format!("after {}", injector.description()))?;
    Ok(injector.description())
}

/// Waits until every writer gets `ACKS_PER_ROUND` new acknowledgements, and every reader completes a read.
pub(super) async fn wait_progress(run: &Run) -> anyhow::Result<()> {
    wait_writers(run).await?;
    wait_readers(run).await
}

/// Waits until each reader completes a new read. Readers skip timeouts, so an unresponsive node would otherwise go
/// unnoticed.
async fn wait_readers(run: &Run) -> anyhow::Result<()> {
    let before = run.load.ledger().answered_reads().clone();
    wait_until("each reader gets an answer from its node", async || {
        let ledger = run.load.ledger();
        match before.iter().find(|(reader, count)| ledger.answered_reads().get(*reader) <= Some(*count)) {
            Some((reader, _)) => bail!("no progress: no read at {reader} was answered"),
            None => Ok(()),
        }
    })
    .await
}

async fn wait_writers(run: &Run) -> anyhow::Result<()> {
    let before = run.load.ledger().acknowledged();
    wait_until("each writer makes progress", async || {
        let now = run.load.ledger().acknowledged();
        for (writer, (before, now)) in before.iter().zip(now).take(run.writers).enumerate() {
            let (transport, acks) = (Transport::of(writer), now - before);
            ensure!(
                acks >= ACKS_PER_ROUND,
                "no progress: writer {writer} ({transport:?}) got {acks} of {ACKS_PER_ROUND} acknowledgements"
            );
        }
        Ok(())
    })
    .await
}
