//! Tests what stays of deleted data, and how far back the log reaches.

mod every_route;
mod search;

use std::{fs, path::Path};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{Cluster, Scenario, module, replicator, run, run_with, scenario, wait_until};

/// A name that can't be compressed, so that it appears as it is in a backup.
const NAME: &str = "Zq8vK2xWm5Rb7Tn4Yc1Hd9Fg6Js3Lp0A";

async fn backup_has_name(s: &Scenario, cluster: &Cluster, flags: &[&str]) -> Result<bool> {
    let file = s.dir().join("backup.snapshot");
    cluster.replicator(&[&["snapshot", "save", &file.display().to_string()], flags].concat()).await?.exits(0)?;
    let bytes = fs::read(&file)?;
    fs::remove_file(&file)?;
    // The allocator overwrites the first bytes of a freed text.
    let end = &NAME.as_bytes()[12..];
    Ok(bytes.windows(end.len()).any(|window| window == end))
}

/// Creates a shop in which a customer has registered, and was deleted again.
async fn shop_without_its_customer(s: &Scenario, mode: &str, settings: &str) -> Result<Cluster> {
    let cluster = s.cluster_by(mode, settings, &module("shop"), &[]).await?;
    cluster.replicator(&["call", "fill", "--count", "500"]).await?.exits(0)?;
    let register = ["call", "register", "--name", NAME, "--email", "z@example.org", "--country", "CH"];
    let customer = cluster.replicator(&register).await?.exits(0)?.stdout;
    cluster.replicator(&["call", "erase", "--customer", customer.trim()]).await?.exits(0)?;
    // A backup has only what its node has applied.
    cluster.verify().await?;
    Ok(cluster)
}

#[test]
fn erased_customer_is_in_no_new_image_or_backup() {
    scenario(async |s| {
        for mode in s.one_of(replicator_tests::MODES) {
            let cluster = shop_without_its_customer(s, mode, "").await?;
            ensure!(backup_has_name(s, &cluster, &[]).await?, "the test can't find the name in a backup");
            let index = cluster.replicator(&["erase", "-o", "json"]).await?.exits(0)?.json()?["log_index"].as_u64();
            wait_until("each replica has taken an image", async || {
                for replica in 0..3 {
                    ensure!(Some(cluster.status(replica).await?.snapshot_log_index) >= index);
                }
                Ok(())
            })
            .await?;
            for node in cluster.iter() {
                wait_until("no file has the name", async || {
                    ensure!(search::find(&[&node.data_dir], &[&NAME[12..]]).await?.is_empty(), "at {}", node.name);
                    Ok(())
                })
                .await?;
            }
            ensure!(!backup_has_name(s, &cluster, &["--newest"]).await?, "the newest image has the name");
            ensure!(cluster.replicator(&["query", "count"]).await?.exits(0)?.stdout.contains("500"));
            cluster.verify().await?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn erasure_after_a_large_deletion_shrinks_the_backup_of_a_replica_that_was_down() {
    scenario(async |s| {
        let mut cluster = s.cluster(3, &module("shop")).await?;
        cluster.replicator(&["call", "fill", "--count", "5000"]).await?.exits(0)?;
        let deletions: String = (0..990).map(|id| format!("{{\"erase\": [{id}]}}\n")).collect();
        let call = ["call", "--stdin", "--window", "64", "--endpoints", &cluster.endpoints()[0]];
        run_with(&replicator(), call, &[], deletions.as_bytes()).await?.exits(0)?;
        let memory_and_file_bytes = async |cluster: &Cluster, name: &str| {
            let file = s.dir().join(name).display().to_string();
            cluster.replicator(&["snapshot", "save", &file, "--node", "n3"]).await?.exits(0)?;
            let replayed = cluster.replicator(&["replay", &file, "-o", "json"]).await?.exits(0)?.json()?;
            anyhow::Ok((replayed["memory_bytes"].as_u64().context("no size")?, fs::metadata(&file)?.len()))
        };
        cluster.verify().await?; // n3 may lag.
        let before = memory_and_file_bytes(&cluster, "before").await?;

        cluster.kill(&[2])?;
        wait_until("two replicas erase", async || cluster.replicator(&["erase"]).await?.exits(0)).await?;
        cluster.start(2).await?;
        cluster.wait_serves(2).await?;
        cluster.verify().await?;
        let after = wait_until("no other image is written", async || memory_and_file_bytes(&cluster, "after").await);
        let after = after.await?;
        // 5,000 orders take 2 MB of memory. Much of a backup is the module.
        ensure!(after.0 + 1_000_000 < before.0 && after.1 + 200_000 < before.1, "from {before:?} to {after:?}");
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn erased_customer_leaves_the_folder_of_a_quiet_node() {
    scenario(async |s| {
        let cluster = shop_without_its_customer(s, "majority", "[images]\nerase_every = 1\n").await?;
        let log = cluster[0].log_since(0)?;
        ensure!(log.lines().any(|line| line.contains("images.erase_every") && line.contains("1 second")), "{log}");
        ensure!(!log.contains("images.history"), "a duration that isn't set was logged: {log}");
        let folder = cluster[0].data_dir.display().to_string();
        let search = async || run(Path::new("grep"), ["-rlF", &NAME[12..], &folder], &[]).await;
        wait_until("no file has the name", async || search().await?.exits(1)).await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn periodic_erasure_cleans_backups() {
    scenario(async |s| {
        let cluster = shop_without_its_customer(s, "majority", "[images]\nerase_every = 2\n").await?;
        wait_until("a backup lacks the name", async || {
            ensure!(!backup_has_name(s, &cluster, &[]).await?);
            Ok(())
        })
        .await
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn history_keeps_the_requests_before_the_images_as_far_as_its_budget_allows() {
    scenario(async |s| {
        for (budget, is_kept) in [(100_000_000, true), (1_000, false)] {
            let settings = format!("[images]\nhistory = \"30d\"\nhistory_bytes = {budget}\n");
            let mut cluster = s.prepare_with(1, 0, &settings).await?;
            cluster.start_all().await?;
            cluster.init(&module("shop"), &[]).await?;
            // Nothing reads the log meanwhile, because the node would then keep it for a minute.
            for _ in 0..4 {
                cluster.replicator(&["call", "fill", "--count", "1"]).await?.exits(0)?;
                cluster.replicator(&["snapshot", "take", "n1"]).await?.exits(0)?;
            }
            cluster
                .wait_status(0, "has purged what it may", |status| (status.purged_log_index == 0) == is_kept)
                .await?;
            let listed = cluster.replicator(&["log", "requests", "-o", "json"]).await?.exits(0)?.json()?;
            let has_all = listed["requests"].as_array().context("no requests")?.len() == 4;
            ensure!(has_all == is_kept && listed["log_begins_us"].is_null() == is_kept, "{listed}");
        }
        Ok(())
    });
}
