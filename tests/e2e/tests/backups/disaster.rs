//! Loses all machines under load, after swaps, failovers, an erasure and crashes of `backup follow`.
//!
//! The test demands every write that `status` has called backed up, and prints how many seconds were lost. `RUNS` repeats
//! it, and `MODES=all` runs both modes.

use std::{
    fs,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{
    Cluster, Load, MODES, Scenario, advance, module, number, replicator, run, scenario, wait_until,
};

use super::{Kind, TestStore, wait_backed_up};

#[test]
fn lost_cluster_is_restored_from_a_folder() {
    scenario(async |s| lose_clusters(s, Kind::Folder).await);
}

#[test]
#[ignore = "needs MinIO"]
fn lost_cluster_is_restored_from_s3() {
    scenario(async |s| lose_clusters(s, Kind::Minio).await);
}

async fn lose_clusters(s: &Scenario, kind: Kind) -> Result<()> {
    let runs = number("RUNS", 1);
    s.may_take(u32::try_from(runs)?);
    for run in 0..runs {
        for mode in s.one_of(MODES) {
            lose_cluster(s, kind, mode, run).await?;
        }
    }
    Ok(())
}

async fn lose_cluster(s: &Scenario, kind: Kind, mode: &str, run: u64) -> Result<()> {
    let store = TestStore::new(s, kind).await?;
    // The restored replica runs alone.
    let settings = "[chain]\nleast_length = 1\n[images]\nhistory = \"1d\"\n";
    let mut cluster = s.cluster_by(mode, settings, &module("counter"), &[]).await?;
    let loads = Load::several(&cluster, 2).await?;
    let mut follows = [store.follow(&cluster, &[])?, store.follow(&cluster, &[])?];
    // When each load had how many acknowledgements.
    let mut samples = Vec::new();
    let sample = async {
        loop {
            samples.push((Instant::now(), Vec::from_iter(loads.iter().map(Load::acknowledged))));
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let disturb = async {
        wait_backed_up(&cluster).await?;
        follows[0].kill().await?;
        cluster.replicator(&["module", "activate", &s.next_version(&module("counter"))?]).await?.exits(0)?;
        follows[1].kill().await?;
        follows[0] = store.follow(&cluster, &[])?;
        let primary = cluster.wait_primary().await?;
        cluster[primary].kill()?;
        cluster.restart(primary).await?;
        cluster.replicator(&["erase"]).await?.exits(0)?;
        let promised = Vec::from_iter(loads.iter().map(Load::acknowledged));
        wait_backed_up(&cluster).await?;
        // The end comes at another moment in each run: after a swap, or a failover.
        let primary = cluster.wait_primary().await?;
        match run % 2 {
            0 => drop(cluster.replicator(&["module", "rollback"]).await?.exits(0)?),
            _ => cluster[primary].kill()?,
        }
        advance(&loads, 1 + 23 * run % 300).await?;
        anyhow::Ok(promised)
    };
    let promised = tokio::select! { promised = disturb => promised?, never = sample => never };
    let lost_at = Instant::now();
    follows[0].kill().await?;
    let running = Vec::from_iter((0..cluster.len()).filter(|index| cluster[*index].pid().is_some()));
    cluster.kill(&running)?;
    let names = Vec::from_iter(loads.into_iter().map(|load| load.name().to_owned()));

    let verified = store.run("verify", &[]).await?.exits(0)?.json()?;
    let spans = verified["histories"][0]["restorable"].as_array().context("no spans")?;
    let last = &spans.last().context("no span")?["last"]["log_index"];
    let digest = replay_digest(&cluster, &last.to_string()).await?;
    for index in 0..cluster.len() {
        fs::remove_dir_all(&cluster[index].data_dir)?;
    }
    let witnesses: &[&str] = if mode == "chain" { &["--witness", "w1,w2"] } else { &[] };
    let saved = &store.restore(&mut cluster, witnesses).await?.json()?["saved"];
    ensure!(spans.len() == 1 && saved["log_index"] == *last, "{saved} of {verified}");
    ensure!(saved["state_digest"] == digest, "the restored state is no prefix of the history: {saved}, not {digest}");
    let mut restored = Vec::new();
    for name in &names {
        restored.push(cluster.counter_at(0, name).await?);
    }
    let lacks_some = |counts: &[u64]| counts.iter().zip(&restored).any(|(count, restored)| count > restored);
    ensure!(!lacks_some(&promised), "{restored:?} were restored, and {promised:?} were called backed up");
    let first_lost = samples.iter().find(|(_, counts)| lacks_some(counts)).map_or(lost_at, |(at, _)| *at);
    println!("{mode}: lost the last {:.2} s, and restored {restored:?}", (lost_at - first_lost).as_secs_f64());
    end_backup(&store, &cluster).await
}

/// Backs up the restored node, and ends that for good with `backup forget`.
async fn end_backup(store: &TestStore, cluster: &Cluster) -> Result<()> {
    let mut follow = store.follow(cluster, &[])?;
    wait_backed_up(cluster).await?;
    follow.kill().await?;
    // The last report of `backup follow` may still be on its way.
    wait_until("the backup is forgotten", async || {
        run(&replicator(), ["backup", "forget", "--endpoints", &cluster[0].client_address], &[]).await?.exits(0)?;
        ensure!(cluster.status(0).await?.backup.is_none(), "the node still expects a backup");
        Ok(())
    })
    .await
}

/// Returns the digest after the entry `index`, by the folder of the replica whose log is the newest.
async fn replay_digest(cluster: &Cluster, index: &str) -> Result<String> {
    let mut found = Vec::new();
    for replica in cluster.replicas() {
        let folder = cluster[replica].data_dir.display().to_string();
        let replayed = run(&replicator(), ["replay", &folder, "--until", index, "--to-end", "-o", "json"], &[]).await?;
        found.extend(
            replayed
                .json()
                .ok()
                .and_then(|state| Some((state["epoch"].as_u64()?, state["state_digest"].as_str()?.to_owned()))),
        );
    }
    Ok(found.into_iter().max().context("no replica has the entry")?.1)
}
