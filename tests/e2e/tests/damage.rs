//! Tests damaged files: they are found and named, never truncated, and repaired with data from peers, so that the node
//! keeps its disk id. `images.rs` tests images.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{Cluster, Load, MODES, Scenario, module, replicator, run, scenario, wait_until};

/// A counter cluster with some log entries, and one of its replicas, which is stopped.
async fn one_stopped(s: &Scenario, mode: &str) -> Result<(Cluster, usize)> {
    let mut cluster = s.cluster_by(mode, "", &module("counter"), &[]).await?;
    let load = Load::start(&cluster, "before", 8).await?;
    load.advance(200).await?;
    load.settle(&cluster).await?;
    let node = (cluster.wait_primary().await? + 1) % 3;
    cluster[node].shut_down().await?;
    Ok((cluster, node))
}

fn flip(file: &Path, at: usize) -> Result<()> {
    let mut bytes = fs::read(file)?;
    let byte = bytes.get_mut(at).with_context(|| format!("{} has no byte {at}", file.display()))?;
    *byte ^= 0x10;
    fs::write(file, bytes)?;
    Ok(())
}

/// The offset from which on a log segment has only zeros.
fn written_end(segment: &[u8]) -> usize {
    segment.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// The only file in a node's folder whose name ends like this.
fn only(folder: PathBuf, ending: &str) -> Result<PathBuf> {
    let files = fs::read_dir(&folder)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    let found: Vec<_> = files.into_iter().filter(|path| path.to_string_lossy().ends_with(ending)).collect();
    ensure!(found.len() == 1, "{found:?} in {}", folder.display());
    Ok(found[0].clone())
}

/// Runs `replicator log verify`, which must find this number of damaged places.
async fn check_damages_found(cluster: &Cluster, node: usize, damages: usize, words: &[&str]) -> Result<()> {
    let data_dir = cluster[node].data_dir.display().to_string();
    let ran = run(&replicator(), &["log", "verify", "--data-dir", &data_dir, "-o", "json"], &[]).await?;
    let told = ran.exits(if damages > 0 { 3 } else { 0 })?.json()?;
    ensure!(told["damages"].as_array().map(Vec::len) == Some(damages), "{damages} damages: {told}");
    let repairs = told["repairs"].to_string();
    ensure!(words.iter().all(|word| repairs.contains(word)), "{words:?} in {repairs}");
    Ok(())
}

/// Starts the damaged node without special flags. It must report the repair of this file, keep its disk id, and equal
/// the others. Stops it again.
async fn check_repaired(cluster: &mut Cluster, node: usize, file: &Path, words: &[&str]) -> Result<()> {
    let since = cluster[node].log_bytes();
    let status = cluster.restart(node).await?;
    let told = cluster[node].log_since(since)?;
    let named = file.display().to_string();
    for word in [&["repaired", named.as_str()], words].concat() {
        ensure!(told.contains(word), "it did not mention {word:?}: {told}");
    }
    let repaired = status.restart.context("no account of the start")?.repaired;
    ensure!(repaired.iter().any(|repaired| repaired.contains(&named)), "status tells of {repaired:?}");
    ensure!(!cluster[node].data_dir.join("set-aside-1").exists(), "something was set aside");
    cluster.verify().await?;
    cluster[node].shut_down().await?;
    check_damages_found(cluster, node, 0, &[&named]).await
}

/// The disk id in a stopped node's folder.
async fn disk(cluster: &Cluster, node: usize) -> Result<String> {
    let data_dir = cluster[node].data_dir.display().to_string();
    let told = run(&replicator(), &["log", "verify", "--data-dir", &data_dir, "-o", "json"], &[]).await?.json()?;
    Ok(told["disk_id"].as_str().context("no disk")?.to_owned())
}

/// Starts the damaged node. It must exit with code 3 and these words, and leave the file unchanged. The other nodes
/// must continue.
async fn check_refused(cluster: &mut Cluster, node: usize, file: &Path, words: &[&str]) -> Result<()> {
    let before = fs::read(file)?;
    let since = cluster[node].log_bytes();
    cluster[node].start(&[])?;
    let named = file.display().to_string();
    cluster[node].wait_for_exit_code(3, since, &[&[named.as_str(), "--rejoin"], words].concat()).await?;
    ensure!(fs::read(file)? == before, "{named} was changed");
    Ok(())
}

/// Starts the damaged node with `--rejoin`, and waits until all replicas are equal.
async fn rejoin(cluster: &mut Cluster, node: usize) -> Result<()> {
    cluster[node].start(&["--rejoin"])?;
    cluster.wait_serves(node).await?;
    ensure!(cluster[node].data_dir.join("set-aside-1").is_dir(), "nothing was set aside");
    cluster.verify().await?;
    Ok(())
}

#[test]
fn flipped_byte_in_the_log_is_repaired_from_a_peer() {
    scenario(async |s| {
        for mode in s.one_of(MODES) {
            let (mut cluster, node) = one_stopped(s, mode).await?;
            let before = disk(&cluster, node).await?;
            let log = only(cluster[node].data_dir.join("log"), ".seg")?;
            let end = written_end(&fs::read(&log)?);
            for at in [1, 4_096, end / 2, end - 9].into_iter().skip(usize::from(mode == "chain")) {
                let what = format!("{mode}: byte {at} of {end}");
                flip(&log, at)?;
                check_damages_found(&cluster, node, 1, &[]).await.context(what.clone())?;
                let gave: &[&str] = if at > 1 { &["which n", "byte "] } else { &[] };
                check_repaired(&mut cluster, node, &log, gave).await.context(what)?;
            }
            ensure!(disk(&cluster, node).await? == before, "{mode}: it has another disk");
        }
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn truncated_and_missing_log_files_are_repaired_from_a_peer() {
    scenario(async |s| {
        for mode in s.one_of(MODES) {
            let (mut cluster, node) = one_stopped(s, mode).await?;
            let before = disk(&cluster, node).await?;
            let log = only(cluster[node].data_dir.join("log"), ".seg")?;
            let whole = fs::read(&log)?;
            let end = written_end(&whole);
            let mut zeros = whole.clone();
            zeros[end / 2..].fill(0);
            fs::write(&log, &zeros)?;
            check_repaired(&mut cluster, node, &log, &["which n"])
                .await
                .with_context(|| format!("{mode}: half is zeros"))?;
            fs::write(&log, &fs::read(&log)?[..end / 3])?;
            check_repaired(&mut cluster, node, &log, &["which n"])
                .await
                .with_context(|| format!("{mode}: it is cut"))?;
            fs::remove_file(&log)?;
            check_repaired(&mut cluster, node, &log, &["which n"])
                .await
                .with_context(|| format!("{mode}: it is missing"))?;
            ensure!(disk(&cluster, node).await? == before, "{mode}: it has another disk");
        }
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn flipped_byte_in_the_configuration_log_is_repaired_from_a_peer() {
    scenario(async |s| {
        let (mut cluster, node) = one_stopped(s, "chain").await?;
        let log = only(cluster[node].data_dir.join("configuration"), ".seg")?;
        let end = written_end(&fs::read(&log)?);
        // Damages the first record, which lists the members, and the last one. That is small, so its own checks find a
        // single wrong byte.
        for (at, words) in [(4_100, &["which "][..]), (end - 1, &[])] {
            flip(&log, at)?;
            check_damages_found(&cluster, node, 1, &[]).await?;
            check_repaired(&mut cluster, node, &log, words).await.with_context(|| format!("byte {at} of {end}"))?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn damaged_node_waits_for_peers_with_its_lost_entries() {
    scenario(async |s| {
        let (mut cluster, node) = one_stopped(s, "majority").await?;
        let others = cluster.others(node);
        for &other in &others {
            cluster[other].shut_down().await?;
        }
        let log = only(cluster[node].data_dir.join("log"), ".seg")?;
        let end = written_end(&fs::read(&log)?);
        flip(&log, end / 2)?;
        let damaged = fs::read(&log)?;
        let since = cluster[node].log_bytes();
        cluster[node].start(&[])?;
        let names = [cluster[others[0]].name.clone(), cluster[others[1]].name.clone()];
        wait_until("the node says whom it asks", async || {
            let told = cluster[node].log_since(since)?;
            ensure!(told.contains("can't start yet") && names.iter().all(|name| told.contains(name)), "{told}");
            Ok(())
        })
        .await?;
        ensure!(fs::read(&log)? == damaged, "the log was changed without a peer");
        // Kills the node while it waits, and restarts it. Then one peer is enough.
        cluster.kill(&[node])?;
        cluster[node].start(&[])?;
        cluster[others[0]].start(&[])?;
        cluster.wait_serves(node).await?;
        cluster.restart(others[1]).await?;
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn nodes_damaged_at_the_same_time_repair_each_other() {
    scenario(async |s| {
        for mode in s.one_of(MODES) {
            let (mut cluster, node) = one_stopped(s, mode).await?;
            for other in cluster.others(node) {
                cluster[other].shut_down().await?;
            }
            for node in 0..3 {
                let log = only(cluster[node].data_dir.join("log"), ".seg")?;
                let end = written_end(&fs::read(&log)?);
                flip(&log, end * (node + 2) / 6)?;
                cluster[node].start(&[])?;
            }
            for node in 0..3 {
                cluster.wait_serves(node).await.with_context(|| format!("{mode}: {}", cluster[node].name))?;
            }
            cluster.verify().await?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn damaged_log_without_another_copy_is_refused() {
    scenario(async |s| {
        let mut cluster = s.cluster(1, &module("counter")).await?;
        let load = Load::start(&cluster, "before", 8).await?;
        load.advance(50).await?;
        load.settle(&cluster).await?;
        cluster[0].shut_down().await?;
        let log = only(cluster[0].data_dir.join("log"), ".seg")?;
        let whole = fs::read(&log)?;
        flip(&log, written_end(&whole) / 2)?;
        check_refused(&mut cluster, 0, &log, &["byte ", "nobody has"]).await?;
        // No other node has the missing entries, and the file wasn't changed. With its original bytes the node starts.
        fs::write(&log, &whole)?;
        cluster.restart(0).await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn damaged_meta_file_is_repaired_unless_both_copies_are_damaged() {
    scenario(async |s| {
        let (mut cluster, node) = one_stopped(s, "majority").await?;
        let before = disk(&cluster, node).await?;
        let [meta, copy] = ["meta", "meta.copy"].map(|name| cluster[node].data_dir.join(name));
        flip(&meta, 20)?;
        check_damages_found(&cluster, node, 1, &[]).await?;
        check_repaired(&mut cluster, node, &meta, &["checksum"]).await?;
        fs::remove_file(&copy)?;
        check_repaired(&mut cluster, node, &copy, &["missing"]).await?;
        ensure!(disk(&cluster, node).await? == before, "it has another disk");
        flip(&meta, 20)?;
        flip(&copy, 30)?;
        check_refused(&mut cluster, node, &meta, &["checksum"]).await?;
        for file in [&meta, &copy] {
            fs::remove_file(file)?;
        }
        let since = cluster[node].log_bytes();
        cluster[node].start(&[])?;
        cluster[node].wait_for_exit_code(3, since, &["meta", "missing", "--rejoin"]).await?;
        rejoin(&mut cluster, node).await
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn bytes_after_the_durable_log_are_dropped_as_a_torn_tail() {
    scenario(async |s| {
        let (mut cluster, node) = one_stopped(s, "majority").await?;
        let log = only(cluster[node].data_dir.join("log"), ".seg")?;
        let mut torn = fs::read(&log)?;
        let end = written_end(&torn).next_multiple_of(8);
        torn[end..end + 33].fill(0x5a);
        fs::write(&log, torn)?;
        cluster.restart(node).await?;
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn damaged_or_missing_module_is_fetched_from_a_peer() {
    scenario(async |s| {
        for mode in s.one_of(MODES) {
            let (mut cluster, node) = one_stopped(s, mode).await?;
            let file = only(cluster[node].data_dir.join("modules"), ".wasm")?;
            let whole = fs::read(&file)?;
            ensure!(whole == fs::read(module("counter"))?, "another module is stored");
            flip(&file, whole.len() / 2)?;
            check_repaired(&mut cluster, node, &file, &["gave the module"]).await?;
            ensure!(fs::read(&file)? == whole, "{mode}: the damaged module was not replaced");

            fs::remove_file(&file)?;
            cluster.restart(node).await?;
            ensure!(fs::read(&file)? == whole, "{mode}: the missing module was not fetched");
            cluster.verify().await?;
        }
        Ok(())
    });
}
