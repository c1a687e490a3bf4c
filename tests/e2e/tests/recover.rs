//! Tests `replicator recover`: the remaining nodes continue with a new lineage after a permanent loss, keep all entries
//! of the chosen disk, and refuse nodes of the old lineage.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};
use replicator_client::proto::{NodeState, StatusResponse};
use replicator_tests::{
    Cluster, CommandOutput, Load, OldHistory, advance, module, replicator, run, scenario, wait_until,
};
use serde_json::Value;

/// Runs `replicator recover` on a node's folder.
async fn recover(cluster: &Cluster, index: usize, flags: &[&str]) -> Result<CommandOutput> {
    let folder = cluster[index].data_dir.display().to_string();
    run(&replicator(), ["recover", "--data-dir", &folder].into_iter().chain(flags.iter().copied()), &[]).await
}

/// The JSON output of `replicator recover`.
async fn recover_json(cluster: &Cluster, index: usize, dead: &str) -> Result<Value> {
    recover(cluster, index, &["--dead", dead, "--yes", "-o", "json"]).await?.exits(0)?.json()
}

/// Waits until a node without a primary recommends `replicator recover`.
async fn wait_names_recover(cluster: &Cluster, indexes: &[usize], words: &str) -> Result<()> {
    wait_until("a node names `replicator recover`", async || {
        let mut told = Vec::new();
        for &index in indexes {
            told.push(cluster.status(index).await?.detail);
        }
        let named = told.iter().any(|detail| detail.contains("`replicator recover`") && detail.contains(words));
        ensure!(named, "{told:?}");
        Ok(())
    })
    .await
}

/// Waits until a node of the old lineage is refused, and reports it.
async fn wait_left_behind(cluster: &Cluster, index: usize, by: &str, since: usize) -> Result<StatusResponse> {
    let told = cluster
        .wait_status(index, "is told that its lineage was replaced", |status| {
            status.detail.contains(by) && status.detail.contains("lineage") && status.detail.contains("--rejoin")
        })
        .await?;
    let log = cluster[index].log_since(since)?;
    ensure!(log.contains("--rejoin") && log.contains("replicator recover"), "its log doesn't tell: {log}");
    Ok(told)
}

/// Adds 1 to the counter `x` this number of times, in a new session.
async fn add(cluster: &Cluster, count: u64) -> Result<()> {
    let session = cluster.client()?.open_session(None).await?;
    for _ in 0..count {
        session.execute("add x 1").await?;
    }
    Ok(())
}

#[test]
fn cluster_recovers_from_one_disk_after_losing_its_majority() {
    scenario(async |s| {
        let mut cluster = s.cluster(3, &module("counter")).await?;
        let load = Load::start(&cluster, "x", 8).await?;
        load.advance(100).await?;
        let old = OldHistory::take(&cluster, 0).await?;
        let acknowledged = load.settle(&cluster).await?;
        cluster.verify().await?; // Waits until every disk has all entries.
        let before = cluster.status(0).await?;
        cluster.kill(&[0, 1, 2])?;
        fs::remove_dir_all(&cluster[2].data_dir)?;

        // Alone, the node waits and reports what would help. The folder of a running node can't be recovered.
        cluster[0].start(&[])?;
        cluster.wait_answers(0).await?;
        wait_names_recover(&cluster, &[0], "1 of 3 agree").await?;
        recover(&cluster, 0, &["--dead", "n2,n3", "--yes"]).await?.exits(1)?.complains_of(&["is in use by process"])?;
        cluster[0].kill()?;
        let told = recover(&cluster, 0, &["--dead", "n3", "--yes"]).await?.exits(2)?;
        ensure!(told.stdout.contains("entries after") && told.stdout.contains("n2"), "{}", told.stdout);
        told.complains_of(&["doesn't name n2", "Nothing was changed"])?;
        recover(&cluster, 0, &["--dead", "n2,n3,n4", "--yes"]).await?.exits(2)?.complains_of(&["n4"])?;
        recover(&cluster, 0, &["--dead", "n2,n3"]).await?.exits(2)?.complains_of(&["no terminal", "--yes"])?;
        recover(&cluster, 2, &["--yes"]).await?.exits(1)?.complains_of(&["holds no node"])?;
        ensure!(!cluster[2].data_dir.exists(), "a refusal made a folder");

        let told = recover_json(&cluster, 0, "n2,n3").await?;
        ensure!(told["recovered"]["rejoin"] == serde_json::json!(["n2", "n3"]), "{told}");
        cluster[0].start(&[])?;
        cluster.wait_primary_among(&[0]).await?;
        let after = cluster.status(0).await?;
        ensure!(after.cluster_id == before.cluster_id && after.disk_id != before.disk_id, "{before:?} {after:?}");
        ensure!(told["recovered"]["lineage"] == format!("{:016x}", after.lineage), "{told} {after:?}");
        ensure!(after.lineage != before.lineage, "the lineage is the old one");
        ensure!(cluster.counter_at(0, "x").await? == acknowledged, "an acknowledged write is lost");
        old.is_refused(&cluster, 0).await?;
        add(&cluster, 10).await?;

        // A member with its old folder is refused, and reports why. With an empty folder it can join.
        let since = cluster[1].log_bytes();
        cluster[1].start(&[])?;
        cluster.wait_answers(1).await?;
        let refused = wait_left_behind(&cluster, 1, "n1", since).await?;
        ensure!(refused.state() == NodeState::Checking, "{refused:?}");
        cluster[1].kill()?;
        cluster[1].start(&["--rejoin"])?;
        cluster.wait_serves(1).await?;
        cluster.restart(2).await?;
        add(&cluster, 10).await?;
        cluster.expect_counter("x", acknowledged + 20).await?;
        cluster.verify().await?;
        old.is_refused(&cluster, 1).await?;

        // The new voters count, so the first node may be killed. The old disks are no longer members.
        wait_until("three voters and nobody else", async || {
            let members = cluster.status(cluster.wait_primary().await?).await?.members;
            ensure!(members.len() == 3 && members.iter().all(|member| member.voter), "{members:?}");
            Ok(())
        })
        .await?;
        cluster.kill(&[0])?;
        cluster.wait_primary_among(&[1, 2]).await?;
        add(&cluster, 5).await?;
        cluster.restart(0).await?;
        cluster.expect_counter("x", acknowledged + 25).await?;
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn chain_recovers_from_a_member_without_its_configuration_group() {
    scenario(async |s| {
        let mut cluster = s.chain_down_to_one(3, 2, "backups-first", &module("counter")).await?;
        let load = Load::start(&cluster, "x", 8).await?;
        load.advance(100).await?;
        let old = OldHistory::take(&cluster, 1).await?;
        let acknowledged = load.settle(&cluster).await?;
        cluster.verify().await?; // Waits until every disk has all entries.
        cluster.wait_serves(1).await?; // The chain may have left n2 out for a while.
        // Loses n1 and both witnesses for ever. n2 and n3 have all entries, but no majority of the group.
        cluster.kill(&[0, 3, 4])?;
        for index in [0, 3, 4] {
            fs::remove_dir_all(&cluster[index].data_dir)?;
        }
        wait_names_recover(&cluster, &[1, 2], "no majority of the 5 nodes").await?;
        cluster.kill(&[1])?;
        let since = cluster[2].log_bytes();
        let told = recover_json(&cluster, 1, "n1,n3,w1,w2").await?;
        ensure!(told["account"]["chain"]["holds_this_disk"] == true, "{told}");
        cluster[1].start(&[])?;
        cluster.wait_primary_among(&[1]).await?;
        ensure!(cluster.counter_at(1, "x").await? == acknowledged, "an acknowledged write is lost");
        old.is_refused(&cluster, 1).await?;

        // n3 still runs with the old lineage, and is told that it was replaced.
        let left = wait_left_behind(&cluster, 2, "n2", since).await?;
        ensure!(left.state() != NodeState::Primary, "{left:?}");
        let loads = Load::several(&cluster, 1).await?;
        advance(&loads, 50).await?;
        cluster[2].kill()?;
        cluster[2].start(&["--rejoin"])?;
        for index in [0, 3, 4] {
            cluster[index].start(&[])?;
        }
        cluster.wait_all_serve().await?;
        advance(&loads, 50).await?;
        // The witnesses vote again, so two replicas may be killed.
        wait_until("all five vote", async || {
            let members = cluster.status(1).await?.members;
            ensure!(members.len() == 5 && members.iter().all(|member| member.voter), "{members:?}");
            Ok(())
        })
        .await?;
        cluster.wait_serves(2).await?;
        cluster.kill(&[0, 1])?;
        advance(&loads, 50).await?;
        cluster.restart(0).await?;
        cluster.restart(1).await?;
        cluster.expect_counter("x", acknowledged).await?;
        replicator_tests::settle(&cluster, loads).await
    });
}

#[test]
#[ignore = "takes long: make test-all"]
fn chain_recovers_from_a_member_of_an_earlier_epoch() {
    scenario(async |s| {
        let mut cluster = s.chain_down_to_one(3, 2, "parallel", &module("counter")).await?;
        add(&cluster, 40).await?;
        cluster.expect_counter("x", 40).await?;
        cluster.kill(&[0])?;
        cluster.wait_primary_among(&[1, 2]).await?;
        // Only n2 and n3 have these requests.
        add(&cluster, 7).await?;
        cluster.kill(&[1, 2])?;
        for index in [1, 2] {
            fs::remove_dir_all(&cluster[index].data_dir)?;
        }
        cluster[0].start(&[])?;
        wait_names_recover(&cluster, &[0, 3, 4], "others hold less than was acknowledged").await?;
        recover(&cluster, 3, &["--yes"]).await?.exits(1)?.complains_of(&["in use"])?;
        // The node learns that it missed an epoch when it gets the witnesses' log. Only its folder shows when that has
        // happened.
        let mut lives = 0;
        let account = wait_until("its folder knows that it was left out", async || {
            // Runs the node longer each time, so that it can fetch and write that log. The folder can be read only
            // while the node is stopped.
            tokio::time::sleep(Duration::from_millis(50 * lives)).await;
            lives += 1;
            cluster[0].kill()?;
            let account = recover(&cluster, 0, &[]).await?.exits(2)?;
            cluster[0].start(&[])?;
            cluster
                .wait_status(0, "hears of a coordinator", |status| {
                    status.chain.as_ref().is_some_and(|chain| !chain.coordinator_node_id.is_empty() && chain.epoch > 1)
                })
                .await?;
            ensure!(account.stdout.contains("this disk was not in epoch"), "{}", account.stdout);
            Ok(account)
        })
        .await?;
        cluster[0].kill()?;
        account.complains_of(&["doesn't name n2, n3, w1, w2"])?;
        let told = recover_json(&cluster, 0, "n2,n3,w1,w2").await?;
        ensure!(told["account"]["chain"]["holds_this_disk"] == false, "{told}");
        let since = [cluster[3].log_bytes(), cluster[4].log_bytes()];
        cluster[0].start(&[])?;
        cluster.wait_primary_among(&[0]).await?;
        ensure!(cluster.counter_at(0, "x").await? == 40, "what its disk held isn't there, or more");
        add(&cluster, 2).await?;

        for (index, since) in [3, 4].into_iter().zip(since) {
            wait_left_behind(&cluster, index, "n1", since).await?;
            cluster[index].kill()?;
        }
        let folder = recover(&cluster, 3, &["--yes"]).await?.exits(1)?;
        folder.complains_of(&["w1", "witness"])?;
        for index in 1..5 {
            cluster[index].start(&["--rejoin"])?;
        }
        cluster.wait_all_serve().await?;
        cluster.expect_counter("x", 42).await?;
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn recovered_folder_can_be_recovered_again() {
    scenario(async |s| {
        for chain in [false, true] {
            let mut cluster = match chain {
                true => s.chain_down_to_one(2, 1, "backups-first", &module("counter")).await?,
                false => s.cluster(3, &module("counter")).await?,
            };
            let others = if chain { "n2,w1" } else { "n2,n3" };
            add(&cluster, 5).await?;
            cluster.expect_counter("x", 5).await?;
            cluster.verify().await?; // Waits until every disk has all entries.
            cluster.kill(&[0, 1, 2])?;
            let mut lineages = Vec::new();
            for round in 1..=3 {
                let told = recover_json(&cluster, 0, others).await?;
                lineages.push(told["recovered"]["lineage"].to_string());
                // One recovery follows another without a start in between.
                if round > 1 {
                    cluster[0].start(&[])?;
                    cluster.wait_primary_among(&[0]).await?;
                    add(&cluster, 1).await?;
                    ensure!(cluster.counter_at(0, "x").await? == 4 + round, "in round {round}");
                    cluster.kill(&[0])?;
                }
            }
            lineages.dedup();
            ensure!(lineages.len() == 3, "{lineages:?}");
        }
        Ok(())
    });
}
