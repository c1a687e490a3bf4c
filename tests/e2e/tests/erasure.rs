//! Tests what stays of deleted data, and how far back the log reaches.

use std::fs;

use anyhow::{Result, ensure};
use replicator_tests::{Cluster, Scenario, module, scenario, wait_until};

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
    Ok(cluster)
}

#[test]
fn erased_customer_is_in_no_new_image_or_backup() {
    scenario(async |s| {
        for mode in s.one_of(replicator_tests::MODES) {
            let cluster = shop_without_its_customer(s, mode, "").await?;
            ensure!(backup_has_name(s, &cluster, &[]).await?, "the test can't find the name in a backup");
            let erased = wait_until("the feature level allows it", async || {
                cluster.replicator(&["erase", "-o", "json"]).await?.exits(0)?.json()
            });
            let index = erased.await?["log_index"].as_u64();
            wait_until("each replica has taken an image", async || {
                for replica in 0..3 {
                    ensure!(Some(cluster.status(replica).await?.snapshot_log_index) >= index);
                }
                Ok(())
            })
            .await?;
            ensure!(!backup_has_name(s, &cluster, &["--newest"]).await?, "the newest image has the name");
            ensure!(cluster.replicator(&["query", "count"]).await?.exits(0)?.stdout.contains("500"));
            cluster.replicator(&["status", "--verify"]).await?.exits(0)?;
        }
        Ok(())
    });
}

#[test]
fn periodic_erasure_cleans_backups_while_the_history_keeps_the_requests() {
    scenario(async |s| {
        let cluster =
            shop_without_its_customer(s, "majority", "[images]\nerase_every = 2\nhistory = \"30d\"\n").await?;
        wait_until("a backup lacks the name", async || {
            ensure!(!backup_has_name(s, &cluster, &[]).await?);
            Ok(())
        })
        .await?;
        for _ in 0..3 {
            cluster.replicator(&["call", "fill", "--count", "1"]).await?.exits(0)?;
            backup_has_name(s, &cluster, &["--node", "n1"]).await?;
        }
        let listed = cluster.replicator(&["log", "requests", "--node", "n1", "--method", "register", "-o", "json"]);
        let listed = listed.await?.exits(0)?.json()?;
        ensure!(listed["requests"][0]["arguments"]["name"] == NAME, "{listed}");
        Ok(())
    });
}
