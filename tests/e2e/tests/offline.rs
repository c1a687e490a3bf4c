//! Tests the offline engine with the folders of stopped clusters, in both modes: it gives the same state at each index
//! as the nodes did, recorded runs can be repeated, a new module is compared on the real log, and the folders stay
//! unchanged.

use std::{collections::BTreeMap, fs, path::Path};

use anyhow::{Context as _, Result, ensure};
use replicator_client::proto::ReadLogRequest;
use replicator_tests::{Cluster, CommandOutput, Load, Scenario, module, replicator, run, scenario, wait_until};
use serde_json::Value;

/// Runs `replicator` with these arguments.
async fn command(args: &[&str]) -> Result<CommandOutput> {
    run(&replicator(), args.iter().copied(), &[]).await
}

async fn json(args: &[&str]) -> Result<Value> {
    command(&[args, &["-o", "json"]].concat()).await?.exits(0)?.json()
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

/// The content of every file in a folder.
fn content(dir: &Path) -> Result<BTreeMap<String, Vec<u8>>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(content(&path)?);
        } else {
            found.insert(text(&path), fs::read(&path)?);
        }
    }
    Ok(found)
}

/// The same module with another hash, because of an additional custom section.
fn rebuilt(s: &Scenario, of: &Path) -> Result<String> {
    let bytes = [fs::read(of)?, b"\0\x06\x05again".to_vec()].concat();
    Ok(text(&s.file("rebuilt.wasm", bytes)?))
}

/// How many writes a load has made.
#[derive(Clone, Copy)]
struct Writes {
    written: usize,
    /// Number of their entries in the log, or 0 if it is purged. A write has several if its answer was late.
    logged: usize,
}

/// Counts the entries with a write of the load in the first node's log, up to the index `last`.
async fn count_logged(cluster: &Cluster, last: u64) -> Result<usize> {
    let mut admin = cluster.client()?.admin(&cluster[0].client_address).await?;
    let mut log = admin.read_log(ReadLogRequest { from_log_index: 1 }).await?.into_inner();
    let mut count = 0;
    while let Some(batch) = log.message().await? {
        let entries = batch.entries.iter().filter(|logged| logged.log_index <= last);
        count += entries.filter(|logged| String::from_utf8_lossy(&logged.entry).contains("add written 1")).count();
    }
    Ok(count)
}

/// A stopped cluster that has executed at least `writes` writes. Also returns what its first node reported before: log
/// index, digest and state hash, and the number of writes.
async fn stopped_cluster(
    s: &Scenario,
    mode: &str,
    writes: usize,
    settings: &str,
) -> Result<(Cluster, u64, u64, u64, Writes)> {
    let mut cluster = s.cluster_by(mode, settings, &module("counter"), &[]).await?;
    let load = Load::unpaced(&cluster, 0).await?;
    load.advance(writes as u64).await?;
    if !settings.is_empty() {
        cluster.wait_status(0, "drops its log", |status| status.purged_log_index > 100).await?;
    }
    let written = load.stop().await?.len();
    cluster.verify().await?;
    let told = cluster.client()?.status(&cluster[0].client_address, true).await?;
    let logged = if settings.is_empty() { count_logged(&cluster, told.applied_log_index).await? } else { 0 };
    for index in 0..cluster.len() {
        cluster[index].shut_down().await?;
    }
    Ok((cluster, told.applied_log_index, told.state_digest, told.state_hash, Writes { written, logged }))
}

/// Runs all offline commands on the folder of one node.
async fn offline(s: &Scenario, mode: &str) -> Result<()> {
    let (cluster, applied, digest, hash, writes) = stopped_cluster(s, mode, 300, "").await?;
    let Writes { written, logged } = writes;
    let dir = cluster[0].data_dir.clone();
    let (folder, at) = (text(&dir), applied.to_string());
    let before = content(&dir)?;

    // The replayed state equals the node's state.
    let query = ["replay", &folder, "--until", &at, "--to-end", "--query", "get written"];
    let told = json(&query).await?;
    ensure!(told["log_index"] == applied && told["state_digest"] == format!("{digest:016x}"), "{told}");
    ensure!(told["state_hash"] == format!("{hash:016x}"), "not {hash:016x}: {told}");
    ensure!(told["queries"][0]["response"].as_str() == Some(&*written.to_string()), "{written} were written: {told}");
    ensure!(told["applied"]["kinds"]["request"] == logged, "{told}");
    // Without `--to-end`, replays only the entries that are known to be committed, and reports how many these are.
    let known = command(&["replay", &folder, "-o", "json"]).await?;
    match known.code {
        Some(0) => {
            let known = known.json()?;
            ensure!(known["log_index"] == known["committed_log_index"], "{known}");
            ensure!(known["last_log_index"].as_u64() >= known["log_index"].as_u64(), "{known}");
        }
        _ => drop(known.exits(1)?.complains_of(&["--to-end"])?),
    }
    command(&["replay", &folder, "--until", "99999999"]).await?.exits(2)?.complains_of(&["99999999", "last entry"])?;

    // Compares the state before and after the last hundred entries.
    let from = (applied - 100).to_string();
    let changed = json(&["replay", &folder, "--to-end", "--diff", &from, &at]).await?;
    ensure!(changed["after"]["state_hash"] == format!("{hash:016x}"), "{changed}");
    ensure!(changed["applied"]["entries"] == 100 && changed["memory"]["differing"].as_u64() > Some(0), "{changed}");
    command(&["replay", &folder, "--to-end", "--diff", &at, &from]).await?.exits(2)?;

    check_recorded_run(s, &folder, &at, writes).await?;
    check_comparison(s, &folder, &at, logged).await?;
    ensure!(content(&dir)? == before, "something in the folder was changed");
    Ok(())
}

/// A recorded run gives the same results again. With another module, the results differ from the first request on.
async fn check_recorded_run(s: &Scenario, folder: &str, at: &str, Writes { written, logged }: Writes) -> Result<()> {
    let fixture = text(&s.dir().join("run.fixture"));
    let export = ["replay", folder, "--until", at, "--to-end", "--export", &fixture];
    json(&export).await?;
    command(&export).await?.exits(2)?.complains_of(&["--force"])?;
    let again = json(&["replay", &fixture]).await?;
    ensure!(again["equal"] == true && again["applied"]["kinds"]["request"] == logged, "{again}");
    let counter = text(&module("counter"));
    let same = json(&["replay", &fixture, "--module", &counter]).await?;
    ensure!(same["equal"] == true, "{same}");
    let other = command(&["replay", &fixture, "--module", &text(&module("echo")), "-o", "json"]).await?.exits(3)?;
    let other = other.json()?;
    // A repeated entry differs too, unless its answer was acknowledged before, and both runs refuse it.
    let differing = usize::try_from(other["differing"].as_u64().context("no count")?)?;
    ensure!((written..=logged).contains(&differing) && other["first"]["now"]["text"] == "add written 1", "{other}");
    let checked = json(&["module", "check", &counter, "--log", &fixture]).await?;
    ensure!(checked["refused"] == false && checked["nondeterministic"] == false, "{checked}");

    let mut bytes = fs::read(&fixture)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    let damaged = text(&s.file("damaged.fixture", bytes)?);
    command(&["replay", &damaged]).await?.exits(3)?.complains_of(&["corrupt at byte"])?;
    Ok(())
}

/// A rebuilt module gives the same results, a module of another application is refused, and the active module isn't
/// compared with itself.
async fn check_comparison(s: &Scenario, folder: &str, at: &str, logged: usize) -> Result<()> {
    let rebuilt = rebuilt(s, &module("counter"))?;
    let told = json(&["module", "diff", &rebuilt, "--data-dir", folder, "--until", at, "--to-end"]).await?;
    ensure!(told["differing"] == 0 && told["state"]["equal"] == true, "{told}");
    ensure!(told["applied"]["kinds"]["request"] == logged, "{told}");
    let against = json(&["replay", folder, "--against", &rebuilt, "--until", at, "--to-end"]).await?;
    ensure!(against["differing"] == 0, "{against}");
    let other = text(&module("chat"));
    let refused = command(&["module", "diff", &other, "--data-dir", folder, "--until", at, "--to-end"]).await?;
    refused.exits(1)?.complains_of(&["\"chat\"", "\"counter\""])?;
    let same = text(&module("counter"));
    let refused = command(&["module", "diff", &same, "--data-dir", folder, "--until", at, "--to-end"]).await?;
    refused.exits(2)?.complains_of(&["nothing to compare"])?;
    Ok(())
}

#[test]
fn stopped_majority_is_replayed_and_compared_without_changes() {
    scenario(async |s| offline(s, "majority").await);
}

#[test]
#[ignore = "a further case: make test-all"]
fn stopped_chain_is_replayed_and_compared_without_changes() {
    scenario(async |s| offline(s, "chain").await);
}

#[test]
#[ignore = "a further case: make test-all"]
fn purged_log_is_replayed_and_exported_from_its_image() {
    scenario(async |s| {
        let settings = "[images]\nlog_bytes = 65536\n";
        let (cluster, applied, _, hash, Writes { written, .. }) = stopped_cluster(s, "majority", 300, settings).await?;
        let (folder, at) = (text(&cluster[0].data_dir), applied.to_string());
        let told = json(&["replay", &folder, "--until", &at, "--to-end", "--query", "get written"]).await?;
        ensure!(told["began_with_image"].is_u64() && told["state_hash"] == format!("{hash:016x}"), "{told}");
        ensure!(told["queries"][0]["response"].as_str() == Some(&*written.to_string()), "{told}");
        command(&["replay", &folder, "--until", "3"]).await?.exits(2)?.complains_of(&["image is of entry"])?;
        let fixture = text(&s.dir().join("run.fixture"));
        json(&["replay", &folder, "--until", &at, "--to-end", "--export", &fixture]).await?;
        let again = json(&["replay", &fixture]).await?;
        ensure!(again["equal"] == true && again["state_hash"] == format!("{hash:016x}"), "{again}");
        let counter = text(&module("counter"));
        let other = command(&["replay", &fixture, "--module", &counter]).await?;
        other.exits(1)?.complains_of(&["begins with the image"])?;
        let checked = json(&["module", "check", &counter, "--log", &fixture]).await?;
        ensure!(checked["nondeterministic"] == false && checked["refused"] == false, "{checked}");
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn state_hashed_during_writes_equals_the_replayed_state_at_its_index() {
    scenario(async |s| {
        let mut cluster = s.cluster(1, &module("counter")).await?;
        let (client, load) = (cluster.client()?, Load::unpaced(&cluster, 0).await?);
        let mut statuses = Vec::new();
        for _ in 0..20 {
            load.advance(1).await?;
            statuses.push(client.status(&cluster[0].client_address, true).await?);
        }
        load.stop().await?;
        cluster[0].shut_down().await?;
        for status in statuses.iter().step_by(7) {
            let at = status.applied_log_index.to_string();
            let replayed = json(&["replay", &text(&cluster[0].data_dir), "--until", &at]).await?;
            ensure!(replayed["state_digest"] == format!("{:016x}", status.state_digest), "{replayed}\n{status:?}");
            ensure!(replayed["state_hash"] == format!("{:016x}", status.state_hash), "{replayed}\n{status:?}");
        }
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn running_node_and_damaged_log_are_refused() {
    scenario(async |s| {
        let mut cluster = s.cluster(1, &module("counter")).await?;
        let load = Load::unpaced(&cluster, 0).await?;
        load.advance(50).await?;
        load.stop().await?;
        let folder = text(&cluster[0].data_dir);
        command(&["replay", &folder]).await?.exits(1)?.complains_of(&["in use"])?;
        cluster[0].shut_down().await?;
        // With only one voter, all durable entries are committed.
        let told = json(&["replay", &folder]).await?;
        ensure!(told["log_index"] == told["last_log_index"], "{told}");
        command(&["replay", &text(s.dir())]).await?.exits(1)?.complains_of(&["holds no node"])?;

        let segment = fs::read_dir(cluster[0].data_dir.join("log"))?.filter_map(Result::ok).map(|entry| entry.path());
        let segment = segment.filter(|path| path.extension().is_some_and(|ending| ending == "seg")).min();
        let segment = segment.context("no segment")?;
        let mut bytes = fs::read(&segment)?;
        bytes[4_096 + 100] ^= 1;
        fs::write(&segment, &bytes)?;
        command(&["replay", &folder]).await?.exits(3)?.complains_of(&["log"])?;
        ensure!(fs::read(&segment)? == bytes, "the damage was mended");
        Ok(())
    });
}

/// Compares a module with the active one on a running cluster under load: from the beginning of the log, or from an
/// image.
async fn compare_online(s: &Scenario, mode: &str, settings: &str, writes: usize) -> Result<Value> {
    let cluster = s.cluster_by(mode, settings, &module("counter"), &[]).await?;
    let load = Load::unpaced(&cluster, 0).await?;
    load.advance(writes as u64).await?;
    let rebuilt = rebuilt(s, &module("counter"))?;
    let told = cluster.replicator(&["module", "diff", &rebuilt, "-o", "json"]).await?.exits(0)?.json()?;
    ensure!(told["differing"] == 0 && told["state"]["equal"] == true, "{told}");
    ensure!(told["active"]["module_sha256"] != told["new"]["module_sha256"], "{told}");
    // After an activation, the log names a module that the image doesn't have, or the other way round.
    cluster.replicator(&["module", "activate", &rebuilt]).await?.exits(0)?;
    let original = text(&module("counter"));
    let swapped = cluster.replicator(&["module", "diff", &original, "-o", "json"]).await?.exits(0)?.json()?;
    ensure!(swapped["active"]["module_sha256"] == told["new"]["module_sha256"], "{swapped}");
    ensure!(swapped["differing"] == 0 && swapped["state"]["equal"] == true, "{swapped}");
    let (hash, copy) =
        (swapped["active"]["module_sha256"].as_str().context("a hash")?, text(&s.dir().join("copy.wasm")));
    cluster.replicator(&["module", "download", &hash[..12], &copy]).await?.exits(0)?;
    ensure!(fs::read(&copy)? == fs::read(&rebuilt)?, "another module was downloaded");
    cluster.replicator(&["module", "download", &hash[..12], &copy]).await?.exits(1)?.complains_of(&["can't make"])?;
    let refused = cluster.replicator(&["module", "diff", &text(&module("chat")), "--node", "n1"]).await?;
    refused.exits(1)?.complains_of(&["\"chat\""])?;
    let acknowledged = load.acknowledged() as usize;
    load.advance(50).await?;
    let written = load.stop().await?.len();
    ensure!(written > acknowledged, "the cluster stood still");
    cluster.expect_counter("written", written as u64).await?;
    cluster.replicator(&["module", "activate", &original]).await?.exits(0)?;
    wait_until("the comparison begins after the last request", async || {
        let idle = cluster.replicator(&["module", "diff", &rebuilt]).await?.exits(0)?;
        ensure!(idle.stderr.contains("no response was compared"), "{}", idle.stderr);
        Ok(())
    })
    .await?;
    Ok(told)
}

#[test]
#[ignore = "a further case: make test-all"]
fn running_majority_is_compared_from_genesis_under_load() {
    scenario(async |s| {
        let told = compare_online(s, "majority", "", 400).await?;
        ensure!(told["applied"]["kinds"]["request"].as_u64() >= Some(400), "{told}");
        Ok(())
    });
}

#[test]
#[ignore = "takes long: make test-all"]
fn running_chain_is_compared_from_an_image_under_load() {
    scenario(async |s| {
        let told = compare_online(s, "chain", "[images]\nlog_bytes = 262144\n", 12_000).await?;
        ensure!(told["from_log_index"].as_u64() > Some(100), "{told}");
        Ok(())
    });
}
