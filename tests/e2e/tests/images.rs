//! Tests images in both modes: they replace the old log, and nodes that need purged entries fetch the whole state, also
//! under load and after crashes.

use std::{
    fs::{self, OpenOptions},
    os::unix::fs::FileExt as _,
    path::PathBuf,
};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{
    Cluster, Load, MODES, Scenario, advance, module, replicator, run, scenario, settle, wait_until,
};

/// Takes an image after some hundred requests.
const OFTEN: &str = "[images]\nlog_bytes = 65536\n";

/// Three replicas, and the witnesses of a chain.
async fn cluster(s: &Scenario, mode: &str, images: &str) -> Result<Cluster> {
    s.cluster_by(mode, images, &module("counter"), &[]).await
}

/// Waits until each of these replicas has purged its log beyond `index`.
async fn wait_purged(cluster: &Cluster, replicas: &[usize], index: u64) -> Result<()> {
    for &replica in replicas {
        cluster
            .wait_status(replica, "drops what is in images", |status| {
                status.purged_log_index > index && status.snapshot_log_index > status.purged_log_index
            })
            .await?;
    }
    Ok(())
}

/// The image files of a node, the oldest first.
fn image_files(cluster: &Cluster, replica: usize) -> Result<Vec<PathBuf>> {
    let folder = cluster[replica].data_dir.join("snapshots");
    let mut files = fs::read_dir(folder)?.map(|file| Ok(file?.path())).collect::<Result<Vec<_>>>()?;
    files.retain(|file| file.extension().is_some_and(|ending| ending == "image"));
    files.sort();
    Ok(files)
}

fn flip_a_byte(file: &PathBuf) -> Result<()> {
    let middle = fs::metadata(file)?.len() / 2;
    let file = OpenOptions::new().read(true).write(true).open(file)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, middle)?;
    file.write_all_at(&[byte[0] ^ 0x10], middle)?;
    Ok(())
}

#[test]
#[ignore = "a further case: make test-all"]
fn short_request_that_computes_for_long_makes_an_image_due() {
    scenario(async |s| {
        let mut cluster = s.prepare_with(1, 0, OFTEN).await?;
        cluster.start_all().await?;
        cluster.init(&module("blocks"), &[]).await?;
        cluster.replicator(&["call", "spin 10000000"]).await?.exits(0)?;
        let status = cluster.wait_status(0, "takes an image", |status| status.snapshot_log_index > 0).await?;
        ensure!(status.snapshot_log_index < 100, "the size of the log has made it due: {status:?}");
        Ok(())
    });
}

#[test]
fn nodes_that_know_at_most_one_peer_join_after_a_log_purge() {
    scenario(async |s| {
        for mode in s.one_of(MODES) {
            let mut cluster = cluster(s, mode, OFTEN).await?;
            let loads = Load::several(&cluster, 1).await?;
            wait_purged(&cluster, &[0, 1, 2], 0).await?;
            let knows_one = cluster.add_node("n4", true)?;
            cluster.restart(knows_one).await?;
            let knows_none = cluster.add_node("n5", false)?;
            cluster.start(knows_none).await?;
            let address = cluster[knows_none].client_address.clone();
            cluster.replicator(&["member", "add", &address]).await?.exits(0)?;
            cluster.wait_serves(knows_none).await?;
            settle(&cluster, loads).await?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "repeats the simulation: make test-all"]
fn wiped_node_restores_from_an_image_under_load() {
    scenario(async |s| {
        for mode in s.one_of(MODES) {
            let mut cluster = cluster(s, mode, OFTEN).await?;
            let loads = Load::several(&cluster, 2).await?;
            wait_purged(&cluster, &[0, 1, 2], 0).await?;
            cluster.kill(&[2])?;
            fs::remove_dir_all(&cluster[2].data_dir)?;
            advance(&loads, 50).await?;
            cluster.restart(2).await?;
            let whole = cluster.wait_whole_state(2).await?;
            ensure!(whole.bytes == whole.bytes_total && whole.bytes > 0 && whole.log_index > 0, "{mode}: {whole:?}");
            advance(&loads, 50).await?;
            settle(&cluster, loads).await?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "repeats the simulation: make test-all"]
fn node_behind_the_purged_log_restores_from_an_image() {
    scenario(async |s| {
        for mode in s.one_of(MODES) {
            let mut cluster = cluster(s, mode, OFTEN).await?;
            let loads = Load::several(&cluster, 2).await?;
            advance(&loads, 50).await?;
            let last = cluster.status(2).await?.last_log_index;
            cluster.kill(&[2])?;
            wait_purged(&cluster, &[0, 1], last + 1_000).await?;
            cluster.restart(2).await?;
            cluster
                .wait_status(2, "goes on from the whole state", |status| {
                    let restart = status.restart.as_ref();
                    restart.is_some_and(|restart| restart.caught_up && restart.whole_state.is_some())
                })
                .await?;
            advance(&loads, 50).await?;
            settle(&cluster, loads).await?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "repeats the simulation: make test-all"]
fn killed_cluster_restarts_from_images_and_later_log_entries() {
    scenario(async |s| {
        for mode in s.one_of(MODES) {
            let mut cluster = cluster(s, mode, OFTEN).await?;
            let mut before = 0;
            for round in 0..3 {
                // Each load uses its own counter.
                let mut loads = Vec::new();
                for load in 0..3 {
                    loads.push(Load::start(&cluster, &format!("round{round}load{load}"), 32).await?);
                }
                wait_purged(&cluster, &[0, 1, 2], before).await?;
                let all: Vec<usize> = (0..cluster.len()).collect();
                cluster.kill(&all)?;
                for node in all {
                    cluster[node].start(&[])?;
                }
                cluster.wait_all_serve().await?;
                for replica in cluster.replicas() {
                    let restart = cluster.status(replica).await?.restart.context("no account of the start")?;
                    ensure!(restart.snapshot_log_index > 0, "{mode}: {restart:?}");
                }
                advance(&loads, 50).await?;
                before = cluster.status(0).await?.purged_log_index;
                settle(&cluster, loads).await?;
            }
        }
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn damaged_image_is_replaced_by_an_older_one_or_a_peers() {
    scenario(async |s| {
        for mode in s.one_of(MODES) {
            let mut cluster = cluster(s, mode, OFTEN).await?;
            let loads = Load::several(&cluster, 1).await?;
            wait_purged(&cluster, &[0, 1, 2], 0).await?;
            cluster.kill(&[2])?;
            flip_a_byte(image_files(&cluster, 2)?.last().context("there is an image")?)?;
            let data_dir = cluster[2].data_dir.display().to_string();
            let verified = run(&replicator(), &["log", "verify", "--data-dir", &data_dir], &[]).await?.exits(3)?;
            verified.complains_of(&["1 corruption"])?;
            let since = cluster[2].log_bytes();
            cluster.restart(2).await?;
            ensure!(
                cluster[2].log_since(since)?.contains("an image is damaged, and is removed"),
                "{mode}: it didn't say so"
            );
            advance(&loads, 50).await?;

            cluster.kill(&[2])?;
            image_files(&cluster, 2)?.iter().try_for_each(flip_a_byte)?;
            let since = cluster[2].log_bytes();
            cluster.restart(2).await?;
            ensure!(cluster[2].log_since(since)?.contains("fetched an image"), "{mode}: it didn't fetch one");
            advance(&loads, 50).await?;
            settle(&cluster, loads).await?;
        }
        Ok(())
    });
}

/// A stopped cluster of one node, whose log begins after an image.
async fn stopped_lone_node(s: &Scenario) -> Result<Cluster> {
    let mut cluster = s.cluster(1, &module("counter")).await?;
    for _ in 0..2 {
        cluster.replicator(&["call", "add x 1"]).await?.exits(0)?;
        cluster.replicator(&["snapshot", "take", &cluster[0].name]).await?.exits(0)?;
    }
    wait_purged(&cluster, &[0], 0).await?;
    cluster[0].shut_down().await?;
    Ok(cluster)
}

#[test]
fn lone_node_names_its_corrupt_module_and_starts_when_the_file_is_back() {
    scenario(async |s| {
        let mut cluster = stopped_lone_node(s).await?;
        let file = fs::read_dir(cluster[0].data_dir.join("modules"))?.next().context("there is a module")??.path();
        let name = file.file_name().context("it has a name")?.display().to_string();
        flip_a_byte(&file)?;

        let data_dir = cluster[0].data_dir.display().to_string();
        let recovered = cluster.replicator(&["recover", "--data-dir", &data_dir, "--yes"]).await?.exits(0)?;
        let recovered = recovered.complains_of(&[&name, "is corrupt", "first put an intact copy"])?;
        ensure!(recovered.stdout.contains("end their old logins by hand"), "{}", recovered.stdout);

        cluster[0].start(&[])?;
        let names_module = |detail: &str| detail.contains(&name) && detail.contains("its file is corrupt");
        cluster.wait_status(0, "names the module", |status| names_module(&status.detail)).await?;
        fs::copy(module("counter"), &file)?;
        cluster.wait_primary().await?;
        cluster.expect_counter("x", 2).await
    });
}

#[test]
fn lone_node_without_an_intact_image_advises_a_restore() {
    scenario(async |s| {
        let mut cluster = stopped_lone_node(s).await?;
        image_files(&cluster, 0)?.iter().try_for_each(flip_a_byte)?;
        let data_dir = cluster[0].data_dir.display().to_string();
        let refused = cluster.replicator(&["recover", "--data-dir", &data_dir, "--yes"]).await?;
        refused.exits(1)?.complains_of(&["none is whole", "restore a backup"])?;

        cluster[0].start(&[])?;
        cluster.wait_status(0, "advises a restore", |status| status.detail.contains("restore a backup")).await?;
        cluster[0].kill()
    });
}

#[test]
fn node_without_an_intact_image_asks_a_peer_to_take_one() {
    scenario(async |s| {
        for mode in s.one_of(MODES) {
            let mut cluster = cluster(s, mode, "").await?;
            let primary = cluster.wait_primary().await?;
            let (damaged, follower) = ((primary + 1) % 3, (primary + 2) % 3);
            let session = cluster.client()?.open_session(None).await?;
            for _ in 0..2 {
                session.execute("add x 1").await?;
                cluster.counter_at(damaged, "x").await?; // Waits until the node has applied the write.
                cluster.replicator(&["snapshot", "take", &cluster[damaged].name]).await?.exits(0)?;
            }
            wait_purged(&cluster, &[damaged], 0).await?;
            cluster.counter_at(follower, "x").await?;
            cluster[damaged].shut_down().await?;
            image_files(&cluster, damaged)?.iter().try_for_each(flip_a_byte)?;
            let count_images = |cluster: &Cluster| {
                anyhow::Ok([image_files(cluster, primary)?.len(), image_files(cluster, follower)?.len()])
            };
            ensure!(count_images(&cluster)? == [0, 0], "{mode}: a peer has an image already");

            cluster.restart(damaged).await?;
            ensure!(cluster.counter_at(damaged, "x").await? == 2, "{mode}: it has lost a write");
            let counts = count_images(&cluster)?;
            ensure!(counts == [0, 1], "{mode}: the primary and the follower have {counts:?} images");
            cluster.verify().await?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "takes long: make test-all"]
fn image_transfer_resumes_after_a_kill() {
    scenario(async |s| {
        for mode in s.one_of(MODES) {
            let images = format!("{OFTEN}transfer_bytes_per_sec = 20000\n");
            let mut cluster = cluster(s, mode, &images).await?;
            let loads = Load::several(&cluster, 1).await?;
            wait_purged(&cluster, &[0, 1, 2], 0).await?;
            cluster.kill(&[2])?;
            for load in loads {
                load.stop().await?; // Otherwise a newer image would replace the one that is being fetched.
            }
            fs::remove_dir_all(&cluster[2].data_dir)?;
            for _ in 0..3 {
                cluster[2].start(&[])?;
                wait_until("something of an image has come", async || {
                    let part = fs::metadata(cluster[2].data_dir.join("snapshots/receiving.image"))?;
                    ensure!(part.len() > 0, "nothing yet");
                    Ok(())
                })
                .await?;
                cluster.kill(&[2])?;
            }
            cluster.restart(2).await?;
            cluster.verify().await?;
        }
        Ok(())
    });
}

#[test]
fn images_are_created_by_command_and_listed_offline() {
    scenario(async |s| {
        let mut cluster = cluster(s, "majority", "").await?;
        let loads = Load::several(&cluster, 1).await?;
        advance(&loads, 50).await?;
        // The reads wait until n2 has applied the new entries, so that its two images differ.
        cluster.counter_at(1, "x").await?;
        cluster.replicator(&["snapshot", "take", "n2"]).await?.exits(0)?;
        advance(&loads, 50).await?;
        cluster.counter_at(1, "x").await?;
        let taken = cluster.replicator(&["snapshot", "take", "n2", "-o", "json"]).await?.exits(0)?.json()?;
        let status = cluster.status(1).await?;
        ensure!(taken["log_index"] == status.snapshot_log_index, "{taken}, {status:?}");
        ensure!(status.purged_log_index < status.snapshot_log_index, "{status:?}");
        wait_purged(&cluster, &[1], 0).await?;
        cluster.replicator(&["snapshot", "take", "n9"]).await?.exits(1)?.complains_of(&["n9"])?;
        settle(&cluster, loads).await?;

        let data_dir = cluster[1].data_dir.display().to_string();
        let offline = async |args: &[&str]| run(&replicator(), &[args, &["--data-dir", &data_dir]].concat(), &[]).await;
        offline(&["snapshot", "list"]).await?.exits(1)?.complains_of(&["in use by process"])?;
        cluster.kill(&[1])?;
        let listed = offline(&["snapshot", "list", "-o", "json"]).await?.exits(0)?.json()?;
        ensure!(listed["images"].as_array().is_some_and(|images| images.len() == 2), "{listed}");
        let shown = offline(&["snapshot", "inspect", "-o", "json"]).await?.exits(0)?.json()?;
        ensure!(shown["log_index"] == taken["log_index"], "{shown}");
        offline(&["snapshot", "inspect", "1"]).await?.exits(1)?.complains_of(&["there are"])?;
        let verified = offline(&["log", "verify", "-o", "json"]).await?.exits(0)?.json()?;
        ensure!(verified["damages"].as_array().is_some_and(Vec::is_empty), "{verified}");
        let dumped = offline(&["log", "dump", "--limit", "5"]).await?.exits(0)?;
        ensure!(dumped.stdout.lines().count() == 5, "{}", dumped.stdout);
        Ok(())
    });
}
