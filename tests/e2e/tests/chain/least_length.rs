//! Tests that a chain acknowledges only what two disks have, unless it has one replica or its operator allows one disk.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use replicator_client::proto::StatusResponse;
use replicator_tests::{Cluster, Requests as _, module, replicator, request, run, scenario, within};

use super::{index_of, wait_for_all_members};

async fn add(cluster: &Cluster, node: usize) -> Result<()> {
    cluster.client_of(node)?.open_session(None).await?.execute("add x 1").await?;
    Ok(())
}

/// Waits until `node` says that its chain of one is too short, and checks that it takes no write.
async fn check_too_short(cluster: &Cluster, node: usize) -> Result<()> {
    let is_short = |status: &StatusResponse| status.write_refusal.contains("1 of the 2 replicas");
    cluster.wait_status(node, "says that the chain is too short", is_short).await?;
    cluster.replicator(&["status"]).await?.exits(1)?.complains_of(&["`replicator limits --least-length 1`"])?;
    cluster.replicator(&["call", "--deadline", "1", "add refused 1"]).await?.exits(1)?;
    Ok(())
}

async fn set_least_length(cluster: &Cluster, length: u64) -> Result<()> {
    let set = cluster.replicator(&["limits", "--least-length", &length.to_string(), "-o", "json"]).await?;
    let listed = set.exits(0)?.json()?;
    let limit = listed["limits"].as_array().into_iter().flatten().find(|limit| limit["name"] == "least_length");
    ensure!(limit.is_some_and(|limit| limit["value"] == length), "{listed}");
    Ok(())
}

#[test]
fn last_replica_acknowledges_nothing_until_the_limit_is_lowered() {
    scenario(async |s| {
        let mut cluster = s.chain(2, 1, "parallel", &module("counter")).await?;
        let head = index_of(&cluster, &wait_for_all_members(&cluster, 2).await?[0])?;
        let mut node = cluster.node(head).await?;
        let session = node.session(0).await?;
        // The primary stores this write before it misses its successor, so the next epoch begins with it.
        cluster.kill(&[1 - head])?;
        let in_flight = node.execute(within(Duration::from_secs(5), request(&session, 1, "add x 1"))).await;
        in_flight.err().context("a write on one disk was acknowledged")?;
        check_too_short(&cluster, head).await?;
        let again = node.execute(within(Duration::from_secs(1), request(&session, 1, "add x 1"))).await;
        again.err().context("the retry of a write on one disk was acknowledged")?;

        for (flags, why) in [
            (&["0"][..], "from 1 to the number of replicas"),
            (&["3"], "there are 2 replicas"),
            (&["1", "--sessions", "70000"], "together with other limits"),
        ] {
            let refused = cluster.replicator(&[&["limits", "--least-length"], flags].concat()).await?;
            refused.exits(1)?.complains_of(&[why])?;
        }
        set_least_length(&cluster, 1).await?;
        ensure!(node.execute(request(&session, 1, "add x 1")).await?.into_inner().response == "1", "not once");
        cluster.replicator(&["limits", "--least-length", "2"]).await?.exits(1)?.complains_of(&["doesn't answer"])?;

        // The limit outlasts a restart, although the configuration has the default.
        cluster.kill(&[head])?;
        cluster.restart(head).await?;
        add(&cluster, head).await?;
        cluster.restart(1 - head).await?;
        wait_for_all_members(&cluster, 2).await?;
        set_least_length(&cluster, 2).await?;
        cluster.kill(&[head])?;
        check_too_short(&cluster, 1 - head).await
    });
}

#[test]
fn single_replica_takes_writes_until_a_second_has_joined_and_after_its_removal() {
    scenario(async |s| {
        let mut cluster = s.chain(1, 2, "backups-first", &module("counter")).await?;
        add(&cluster, 0).await?;
        let second = cluster.add_node("n2", true)?;
        cluster.restart(second).await?;
        wait_for_all_members(&cluster, 2).await?;
        cluster.kill(&[second])?;
        check_too_short(&cluster, 0).await?;
        cluster.replicator(&["member", "remove", "n2"]).await?.exits(0)?;
        add(&cluster, 0).await?;
        cluster.kill(&[0])?;
        cluster.restart(0).await?;
        add(&cluster, 0).await
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn recovered_replica_takes_writes_when_a_second_has_joined() {
    scenario(async |s| {
        let mut cluster = s.chain(2, 1, "backups-first", &module("counter")).await?;
        add(&cluster, 0).await?;
        cluster.verify().await?; // Waits until every disk has all entries.
        cluster.kill(&[0, 1, 2])?;
        let folder = cluster[0].data_dir.display().to_string();
        let told = run(&replicator(), ["recover", "--data-dir", &folder, "--dead", "n2,w1", "--yes"], &[]).await?;
        let told = told.exits(0)?.stdout;
        ensure!(told.contains("--least-length"), "{told}");
        cluster[0].start(&[])?;
        check_too_short(&cluster, 0).await?;
        ensure!(cluster.counter_at(0, "x").await? == 1, "an acknowledged write is lost");
        cluster[1].start(&["--rejoin"])?;
        wait_for_all_members(&cluster, 2).await?;
        add(&cluster, 0).await
    });
}
