//! Tests power losses: the nodes' disks forget changes without an fsync, all of them or some in any order. No
//! acknowledged request is lost, and none is executed twice.
//!
//! The disks are those of `tests/forgetful`. Mounting them needs root and FUSE, so `make faults` runs these tests.
//! `RUNS=2` doubles the number of power losses, and `SEED=7` sets the first seed.
//!
//! A failure after a power loss says `LOST` if acknowledged requests are missing, and `TIMEOUT` if a time limit ran out.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use replicator_client::Consistency;
use replicator_tests::{
    Blackout, Cluster, DEFAULT_TIMEOUT, Load, Mode, PowerLoss, Scenario, advance, module, number, scenario, settle,
    wait_until, wait_until_within, wait_while_advancing,
};

/// Number of power losses of a whole cluster in each test, multiplied by `RUNS`.
const LOSSES: u64 = 34;
/// How many power losses a cluster is used for.
const LOSSES_PER_CLUSTER: u64 = 17;
/// Takes an image after each 64 KiB of log, so that images and log segments are being created, received and removed
/// when the power is lost.
const IMAGES: &str = "[images]\nlog_bytes = 65536\n";
/// How many requests of each load are acknowledged between two power losses.
const ADVANCE: u64 = 20;
/// The longest backoff before a chain readmits a replica that it has excluded, for example as too slow
/// (`ChainTiming::backoff_max_ticks`).
const REJOIN_BACKOFF_MAX: Duration = Duration::from_secs(60);

async fn cluster(s: &Scenario, mode: Mode) -> Result<Cluster> {
    let mut cluster = mode.prepare(s, IMAGES).await?;
    cluster.on_forgetful_disks()?;
    cluster.start_all().await?;
    cluster.init(&module("counter"), &[]).await?;
    Ok(cluster)
}

fn everyone(cluster: &Cluster) -> Vec<usize> {
    (0..cluster.len()).collect()
}

/// Names of the loads, with their numbers of acknowledged requests.
fn acknowledged(loads: &[Load]) -> Vec<(String, u64)> {
    loads.iter().map(|load| (load.name().to_owned(), load.acknowledged())).collect()
}

/// Cuts the power of all nodes at a random moment, and restarts them. Checks that all acknowledged requests are still
/// there, and waits until every load continues.
async fn lose(cluster: &mut Cluster, loads: &[Load], seed: u64, blackout: &mut Blackout) -> Result<()> {
    advance(loads, ADVANCE).await?;
    tokio::time::sleep(Duration::from_micros(seed.wrapping_mul(7_919) % 30_000)).await;
    // In two of three cases, some changes without an fsync survive.
    let loss = if seed.is_multiple_of(3) { PowerLoss::Clean } else { PowerLoss::Torn(seed) };
    let all = everyone(cluster);
    cluster.lose_power(&all, loss, blackout)?;
    let before = acknowledged(loads);
    for &index in &all {
        cluster[index].start(&[])?;
    }
    // Any replica's linearizable read shows a loss, so a replica that is out of its chain can't hide the verdict.
    for (name, acknowledged) in &before {
        let found = read_at_any_replica(cluster, name).await.context("TIMEOUT before it is known if data was lost")?;
        ensure!(found >= *acknowledged, "LOST: {acknowledged} of {name} were acknowledged, and {found} are there");
    }
    let replica = usize::try_from(seed % 3).context("a small number")?;
    for (name, acknowledged) in &before {
        let found = read_after_rejoin(cluster, replica, name).await?;
        ensure!(found >= *acknowledged, "LOST at one replica: {acknowledged} of {name} were acknowledged, not {found}");
    }
    advance(loads, ADVANCE).await.context("TIMEOUT or a failed request, but all acknowledged requests are there")
}

/// Reads a counter as soon as any replica serves. Waits for as long as nodes start or apply entries.
async fn read_at_any_replica(cluster: &Cluster, name: &str) -> Result<u64> {
    let progress = async || {
        let mut steps = 0;
        for index in everyone(cluster) {
            steps += cluster.status(index).await.map_or(0, |status| 1 + status.applied_log_index);
        }
        steps
    };
    let client = cluster.client()?;
    let read = async || Ok(client.query(format!("get {name}"), Consistency::Linearizable, None).await?);
    let answer = wait_while_advancing(progress, "a replica answers a read", read).await?;
    Ok(std::str::from_utf8(&answer.response)?.parse()?)
}

/// Reads a counter at one replica, which may have to rejoin its chain first.
async fn read_after_rejoin(cluster: &Cluster, replica: usize, name: &str) -> Result<u64> {
    let read = async || cluster.counter_at(replica, name).await;
    let is_chain = cluster.iter().any(|node| node.witness);
    let limit = if is_chain { REJOIN_BACKOFF_MAX + DEFAULT_TIMEOUT } else { DEFAULT_TIMEOUT };
    let found = wait_until_within(limit, "the replica serves again", read).await;
    found.context("TIMEOUT, and other replicas have all acknowledged requests")
}

/// Runs all power losses, on several clusters one after the other.
fn play(name: &str, mode: Mode) {
    let (runs, first) = (number("RUNS", 1), number("SEED", 1));
    let seeds: Vec<u64> = (first..first + LOSSES * runs).collect();
    let (mut blackout, mut acknowledged, began) = (Blackout::default(), 0, Instant::now());
    for seeds in seeds.chunks(usize::try_from(LOSSES_PER_CLUSTER).expect("a small number")) {
        scenario(async |s| {
            s.run_again_by(format!("make faults TEST={name} SEED={} RUNS={runs}", seeds[0]));
            s.may_take(2);
            let mut cluster = cluster(s, mode).await?;
            let loads = Load::several(&cluster, 2).await?;
            for &seed in seeds {
                let lost = lose(&mut cluster, &loads, seed, &mut blackout).await;
                if lost.is_err() {
                    cluster.keep_disks()?;
                }
                lost.with_context(|| format!("seed {seed}, {mode:?}"))?;
            }
            for replica in cluster.replicas() {
                read_after_rejoin(&cluster, replica, loads[0].name()).await?;
            }
            cluster.wait_all_serve().await?;
            acknowledged += loads.iter().map(Load::acknowledged).sum::<u64>();
            settle(&cluster, loads).await
        });
    }
    assert!(blackout.forgot > 0, "no disk had anything to forget: the losses take nothing");
    println!(
        "{name}: the power of all nodes lost {} times, {acknowledged} requests acknowledged, 0 lost; {} of {} disks had something to forget, {} blocks and {} names \
         in all; {:.1} s",
        seeds.len(),
        blackout.forgot,
        blackout.losses,
        blackout.unsynced.blocks,
        blackout.unsynced.names,
        began.elapsed().as_secs_f64()
    );
}

#[test]
#[ignore = "needs root: make faults"]
fn power_loss_in_majority_mode_loses_no_acknowledged_write() {
    play("power_loss_in_majority_mode", Mode::Majority);
}

#[test]
#[ignore = "needs root: make faults"]
fn power_loss_in_a_chain_backups_first_loses_no_acknowledged_write() {
    play("power_loss_in_a_chain_backups_first", Mode::BackupsFirst);
}

#[test]
#[ignore = "needs root: make faults"]
fn power_loss_in_a_parallel_chain_loses_no_acknowledged_write() {
    play("power_loss_in_a_parallel_chain", Mode::Parallel);
}

/// A single replica loses its power repeatedly, while the others continue.
#[test]
#[ignore = "needs root: make faults"]
fn replica_rejoins_after_a_power_loss_while_others_serve() {
    for mode in Mode::ALL {
        scenario(async |s| {
            let mut cluster = cluster(s, mode).await?;
            let loads = Load::several(&cluster, 1).await?;
            let mut blackout = Blackout::default();
            for seed in 0..6 {
                advance(&loads, ADVANCE).await?;
                let victim = usize::try_from(seed % 3).context("a small number")?;
                cluster.lose_power(&[victim], PowerLoss::Torn(seed), &mut blackout)?;
                advance(&loads, ADVANCE).await.with_context(|| format!("{mode:?}: without {victim}"))?;
                cluster.restart(victim).await.with_context(|| format!("{mode:?}: {victim}, seed {seed}"))?;
            }
            ensure!(blackout.forgot > 0, "nothing was forgotten");
            cluster.wait_all_serve().await?;
            settle(&cluster, loads).await
        });
    }
}

/// Shows that these tests can fail: with disks whose fsync has no effect, they find lost requests.
#[test]
#[ignore = "needs root: make faults"]
fn ignored_fsyncs_on_all_disks_lose_acknowledged_writes() {
    for mode in Mode::ALL {
        scenario(async |s| {
            let mut cluster = cluster(s, mode).await?;
            let loads = Load::several(&cluster, 1).await?;
            advance(&loads, ADVANCE).await?;
            for index in everyone(&cluster) {
                cluster.disk(index).lie_about_syncs(Some(""));
            }
            advance(&loads, 5 * ADVANCE).await?;
            // With a multiple of 3, no change without an fsync survives.
            let lost = lose(&mut cluster, &loads, 3, &mut Blackout::default()).await;
            let told = format!("{:#}", lost.err().context("nothing was lost, though no fsync did anything")?);
            println!("{mode:?}: {told}");
            ensure!(told.contains("LOST"), "{told}");
            Ok(())
        });
    }
}

/// One node has a disk whose fsync has no effect. The others recognise it by what they remember of its disk (safety rule
/// 2). In a chain they may not have heard of the lost entries yet. Then the node returns as a learner, and doesn't count
/// until it has all entries.
#[test]
#[ignore = "needs root: make faults"]
fn node_whose_disk_ignored_fsyncs_is_not_counted() {
    for mode in Mode::ALL {
        scenario(async |s| {
            let mut cluster = cluster(s, mode).await?;
            let loads = Load::several(&cluster, 1).await?;
            advance(&loads, ADVANCE).await?;
            cluster.disk(1).lie_about_syncs(Some(""));
            advance(&loads, 5 * ADVANCE).await?;
            let mut blackout = Blackout::default();
            cluster.lose_power(&[1], PowerLoss::Clean, &mut blackout)?;
            ensure!(blackout.unsynced.blocks > 0, "it had nothing to lie about");
            cluster.disk(1).lie_about_syncs(None);
            // The others have begun a new epoch without this node.
            advance(&loads, ADVANCE).await?;
            let since = cluster[1].log_bytes();
            cluster[1].start(&[])?;
            let is_detected = wait_until("n2 is refused, or becomes a learner", async || {
                let log = cluster[1].log_since(since)?;
                let is_detected = log.contains("old copy");
                ensure!(is_detected || mode != Mode::Majority && log.contains("is not in the chain"), "{log}");
                Ok(is_detected)
            })
            .await?;
            if is_detected {
                cluster[1].wait_for_exit_code(3, since, &["old copy", "--rejoin"]).await?;
                cluster[1].start(&["--rejoin"])?;
            }
            cluster.wait_serves(1).await.with_context(|| format!("{mode:?}"))?;
            settle(&cluster, loads).await
        });
    }
}
