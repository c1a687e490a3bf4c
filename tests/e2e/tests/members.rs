//! Tests adding and removing members while clients write.

use std::{fs, process::Command, time::Duration};

use anyhow::{Context as _, Result, ensure};
use replicator_client::proto::{AddNodeRequest, HoldUpgradeRequest, Member, StatusResponse};
use replicator_tests::{
    Cluster, Load, Scenario, free_ports, module, number, replicator, run, scenario, settle, wait_until,
};

/// Number of writes between two changes.
const ADVANCE: u64 = 50;

/// Adds a node that knows only the address of one member.
async fn join(cluster: &mut Cluster, name: &str) -> Result<()> {
    let index = cluster.add_node(name, true)?;
    cluster.restart(index).await?;
    Ok(())
}

/// Adds a running node that belongs to no cluster yet.
async fn add(cluster: &mut Cluster, name: &str) -> Result<()> {
    let index = cluster.add_node(name, false)?;
    cluster.start(index).await?;
    let address = cluster[index].client_address.clone();
    let added = cluster.replicator(&["member", "add", &address, "-o", "json"]).await?.exits(0)?.json()?;
    ensure!(added["added_node_id"] == name, "{added}");
    cluster.wait_serves(index).await?;
    Ok(())
}

/// Removes a node, and ends its process.
async fn remove(cluster: &mut Cluster, load: &Load, name: &str) -> Result<()> {
    cluster.replicator(&["member", "remove", name]).await?.exits(0)?;
    load.advance(ADVANCE).await?;
    cluster.remove_node(name);
    load.advance(ADVANCE).await
}

#[test]
#[ignore = "takes long: make test-all"]
fn single_node_grows_to_five_and_shrinks_to_another_single_node() {
    scenario(async |s| {
        let mut cluster = s.prepare(1).await?;
        cluster.certify()?;
        cluster.start_all().await?;
        cluster.init(&module("counter"), &[]).await?;
        let load = Load::start(&cluster, "x", 1).await?;
        for name in ["n2", "n3", "n4", "n5"] {
            if name == "n3" {
                add(&mut cluster, name).await?
            } else {
                join(&mut cluster, name).await?
            }
            load.advance(ADVANCE).await?;
        }
        // Stops the writes first, because otherwise the five replicas rarely are at the same index.
        settle(&cluster, vec![load]).await?;
        let load = Load::start(&cluster, "y", 1).await?;
        let members = cluster.replicator(&["member", "list", "-o", "json"]).await?.exits(0)?.json()?;
        let voters = members["members"].as_array().context("no members")?.iter().filter(|one| one["voter"] == true);
        ensure!(voters.count() == 5, "{members}");
        // Two nodes are dead, so none of the others may be removed.
        cluster.kill(&[3, 4])?;
        let refused = cluster.replicator(&["member", "remove", "n2"]).await?.exits(1)?;
        refused.complains_of(&["no majority without n4, n5"])?;
        for dead in [3, 4] {
            cluster.restart(dead).await?;
        }
        for name in ["n1", "n2", "n3", "n4"] {
            remove(&mut cluster, &load, name).await.with_context(|| format!("{name} leaves"))?;
        }
        load.settle(&cluster).await?;
        // A removed node's name can be used again, with another disk.
        std::fs::remove_dir_all(cluster.dir().join("n1"))?;
        join(&mut cluster, "n1").await?;
        // One command replaces a member by a new node. It refuses a node that is a member already.
        let new = cluster.add_node("n6", false)?;
        cluster.start(new).await?;
        let address = cluster[new].client_address.clone();
        let replaced =
            cluster.replicator(&["member", "replace", "n5", &address, "-o", "json"]).await?.exits(0)?.json()?;
        ensure!(replaced["added_node_id"] == "n6" && replaced["removed_node_id"] == "n5", "{replaced}");
        let again = cluster.replicator(&["member", "replace", "n1", &address]).await?.exits(2)?;
        again.complains_of(&["n6", "votes already", "member remove n1"])?;
        cluster.remove_node("n5");
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
fn node_that_cannot_work_is_not_added_and_the_cause_is_named() {
    scenario(async |s| {
        let mut cluster = s.cluster(1, &module("counter")).await?;
        let new = cluster.add_node("n2", false)?;
        let (address, sound) = (cluster[new].client_address.clone(), fs::read_to_string(&cluster[new].config)?);
        let hidden = format!("peer_listen_address = \"127.0.0.1:{}\"", free_ports(1)?[0]);
        for (mistake, cause) in
            [("mode = \"chain\"", "mode = \"majority\""), (&hidden, "can't reach n2 at its peer address")]
        {
            fs::write(&cluster[new].config, format!("{mistake}\n{sound}"))?;
            let status = cluster.start(new).await?;
            cluster.replicator(&["member", "add", &address]).await?.exits(1)?.complains_of(&[cause])?;
            if status.mode == "chain" {
                // The cluster compares the modes too, for callers other than the command.
                let StatusResponse { node_id, disk_id, peer_address, .. } = status;
                let node = Some(Member { node_id, disk_id, peer_address, ..Member::default() });
                let mut admin = cluster.client_of(0)?.admin(&cluster[0].client_address).await?;
                let added = admin.add_node(AddNodeRequest { node }).await;
                ensure!(added.as_ref().is_err_and(|status| status.message().contains(cause)), "{added:?}");
            }
            ensure!(cluster.status(0).await?.members.len() == 1, "n2 was added with {mistake}");
            cluster.kill(&[new])?;
        }
        fs::write(&cluster[new].config, sound)?;
        cluster.start(new).await?;
        cluster.replicator(&["member", "add", &address]).await?.exits(0)?;
        Ok(())
    });
}

#[test]
fn replica_without_a_vote_is_added_and_promoted() {
    scenario(async |s| {
        let mut cluster = s.prepare(1).await?;
        cluster[0].start(&["--prefer-primary"])?;
        cluster.wait_answers(0).await?;
        let mut admin = cluster.client_of(0)?.admin(&cluster[0].client_address).await?;
        // The hold doesn't keep the cluster below the level floor, which both placements need.
        admin.hold_upgrade(HoldUpgradeRequest { hold: true }).await?;
        cluster.replicator(&["init", "--module", &module("counter").to_string_lossy()]).await?.exits(0)?;
        let new = cluster.add_node("n2", false)?;
        cluster[new].start(&["--votes", "false"])?;
        cluster.wait_answers(new).await?;
        let address = cluster[new].client_address.clone();
        cluster
            .replicator(&["member", "replace", "n1", &address])
            .await?
            .exits(2)?
            .complains_of(&["one voter less"])?;
        cluster.wait_status(0, "is preferred", |status| status.members.iter().any(|one| one.prefer_primary)).await?;
        cluster.replicator(&["member", "add", &address]).await?.exits(0)?;
        let list = cluster.replicator(&["member", "list", "-o", "json"]).await?.exits(0)?.json()?;
        ensure!(list["members"][1]["never_votes"] == true && list["members"][1]["voter"] == false, "{list}");
        cluster.replicator(&["member", "transfer", "n2"]).await?.exits(1)?.complains_of(&["member promote n2"])?;
        // One of two replicas is no majority, but the only voter is.
        cluster.kill(&[new])?;
        cluster.replicator(&["module", "upload", &module("counter").to_string_lossy()]).await?.exits(0)?;
        cluster[new].start(&["--votes", "false"])?;
        cluster.wait_serves(new).await?;
        cluster.replicator(&["member", "promote", "n2"]).await?.exits(0)?;
        cluster.replicator(&["member", "transfer", "n2"]).await?.exits(0)?.complains_of(&["will return to n1"])?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn member_finds_the_cluster_although_its_peers_were_replaced_while_it_was_down() {
    scenario(async |s| {
        let mut cluster = s.cluster(3, &module("counter")).await?;
        cluster.replicator(&["member", "transfer", "n1"]).await?.exits(0)?;
        join(&mut cluster, "n4").await?;
        cluster.kill(&[3])?;
        for (new, old) in [("n5", "n2"), ("n6", "n3")] {
            let index = cluster.add_node(new, true)?;
            cluster.restart(index).await?;
            cluster.replicator(&["member", "remove", old]).await?.exits(0)?;
        }
        cluster.kill(&[1, 2])?;
        cluster.restart(3).await?;
        // Nobody has typed a command for these votes, and each has one record.
        wait_until("the votes are recorded", async || {
            let changes = cluster.replicator(&["log", "changes"]).await?.exits(0)?.stdout;
            ensure!(changes.matches("give n5 a vote").count() == 1, "{changes}");
            Ok(())
        })
        .await
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn newcomer_that_is_removed_while_its_disk_hangs_stays_out() {
    scenario(async |s| {
        let mut cluster = s.cluster(1, &module("counter")).await?;
        let new = cluster.add_node("n2", true)?;
        let delay = cluster[new].data_dir.with_extension("flush_ms");
        cluster[new].environment.push(("REPLICATOR_FLUSH_DELAY".to_owned(), delay.display().to_string()));
        cluster[0].pause()?;
        cluster.start(new).await?;
        // The node reads this file before each flush. Opening a pipe blocks it until the test opens the other end.
        ensure!(Command::new("mkfifo").arg(&delay).status()?.success(), "mkfifo has failed");
        cluster[0].resume()?;
        cluster.wait_status(new, "is let in", |status| status.detail.contains("waits for its disk")).await?;
        cluster.replicator(&["member", "remove", "n2"]).await?.exits(0)?;

        let pipe = fs::File::options().read(true).write(true).open(&delay)?;
        fs::remove_file(&delay)?;
        drop(pipe);
        wait_until("the cluster refuses n2", async || {
            ensure!(cluster[new].log_since(0)?.contains("isn't accepted as a member"), "n2 has logged no refusal");
            Ok(())
        })
        .await?;
        let members = cluster.status(0).await?.members;
        ensure!(members.len() == 1, "{members:?}");
        Ok(())
    });
}

#[test]
fn removed_node_redirects_clients_after_a_restart() {
    scenario(async |s| {
        let mut cluster = s.cluster(3, &module("counter")).await?;
        cluster.replicator(&["member", "remove", "n1"]).await?.exits(0)?;
        cluster[0].kill()?;
        cluster[0].start(&[])?;
        let is_refused = |status: &StatusResponse| status.excluded && status.detail.contains("no member");
        cluster.wait_status(0, "says that it was removed", is_refused).await?;
        cluster.client_of(0)?.open_session(None).await?;
        cluster.kill(&[1])?;
        let refused = cluster.replicator(&["member", "remove", "n2"]).await?.exits(1)?;
        refused.complains_of(&["majority", "n2", "replicator recover"])?;
        Ok(())
    });
}

/// Both nodes still list each other as members, so each accepts the other.
#[test]
#[ignore = "a further case: make test-all"]
fn removed_nodes_that_start_together_report_their_removal() {
    for mode in ["chain", "majority"] {
        scenario(async |s| {
            let mut cluster = s.prepare_with(5, 0, &format!("mode = \"{mode}\"\n")).await?;
            cluster.start_all().await?;
            cluster.init(&module("counter"), &[]).await?;
            cluster.wait_all_serve().await?;
            cluster.kill(&[3, 4])?;
            for node in ["n4", "n5"] {
                cluster.replicator(&["member", "remove", node]).await?.exits(0)?;
            }
            for index in [3, 4] {
                cluster[index].start(&[])?;
            }
            for index in [3, 4] {
                cluster.wait_status(index, "runs", |status| !status.members.is_empty()).await?;
            }
            let is_refused = |status: &StatusResponse| status.excluded && status.detail.contains("no member");
            for index in [3, 4] {
                cluster.wait_status(index, "says that it was removed", is_refused).await?;
            }
            Ok(())
        });
    }
}

#[test]
#[ignore = "a further case: make test-all"]
fn chain_refuses_a_removal_that_leaves_no_majority_and_asks_no_removed_witness() {
    scenario(async |s| {
        let mut cluster = s.prepare_with(3, 2, "mode = \"chain\"\n").await?;
        cluster.start_all().await?;
        cluster.init(&module("counter"), &[]).await?;
        for witness in [4, 3] {
            cluster.replicator(&["member", "remove", &cluster[witness].name]).await?.exits(0)?;
            cluster.wait_status(0, "knows of the removal", |status| status.members.len() == witness).await?;
        }
        cluster.kill(&[1])?;
        let has_two = |status: &StatusResponse| status.chain.as_ref().is_some_and(|chain| chain.members.len() == 2);
        cluster.wait_status(0, "misses n2", |status| has_two(status) && status.round_trips.len() == 1).await?;
        cluster.replicator(&["member", "remove", "n3"]).await?.exits(1)?.complains_of(&["Start n2 first"])?;
        cluster.wait_status(0, "still has n3 in its chain", has_two).await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn chain_replaces_its_replicas_and_witnesses() {
    scenario(async |s| {
        let mut cluster = s.prepare_with(2, 1, "mode = \"chain\"\n").await?;
        // The witness leads the group, and learns of new nodes from peers with their own certificates.
        cluster.certify()?;
        cluster.start_all().await?;
        cluster.init(&module("counter"), &[]).await?;
        let load = Load::start(&cluster, "x", 1).await?;
        join(&mut cluster, "n3").await?;
        add(&mut cluster, "w2").await?;
        load.advance(ADVANCE).await?;
        for name in ["n1", "w1", "n2"] {
            remove(&mut cluster, &load, name).await.with_context(|| format!("{name} leaves"))?;
        }
        join(&mut cluster, "n4").await?;
        load.settle(&cluster).await?;
        cluster.verify().await?;
        Ok(())
    });
}

/// Kills a member during each change, a little later each time, and restarts it.
struct Killer(u64);

impl Killer {
    async fn strike(&mut self, cluster: &mut Cluster) -> Result<()> {
        self.0 += 1;
        tokio::time::sleep(Duration::from_millis(self.0 * 7 % 90)).await;
        let victim = self.0 as usize % cluster.len();
        cluster.kill(&[victim])?;
        cluster[victim].start(&[])
    }

    async fn join(&mut self, cluster: &mut Cluster, name: &str) -> Result<()> {
        let index = cluster.add_node(name, true)?;
        cluster[index].start(&[])?;
        self.strike(cluster).await?;
        cluster.wait_all_serve().await.with_context(|| format!("{name} joins"))
    }

    async fn remove(&mut self, cluster: &mut Cluster, load: &Load, name: &str) -> Result<()> {
        let endpoints = cluster.endpoints().join(",");
        let leaving = name.to_owned();
        let removing = tokio::spawn(async move {
            run(&replicator(), ["member", "remove", &leaving], &[("REPLICATOR_ENDPOINTS", &endpoints)]).await
        });
        self.strike(cluster).await?;
        removing.await??;
        // The same command completes an interrupted removal.
        wait_until(&format!("{name} is out"), async || {
            let listed = cluster.replicator(&["member", "list", "-o", "json"]).await?.exits(0)?.json()?;
            let members = listed["members"].as_array().context("no members")?;
            if members.iter().any(|member| member["node_id"] == name) {
                cluster.replicator(&["member", "remove", name]).await?.exits(0)?;
            }
            Ok(())
        })
        .await?;
        // Nodes that knew only the removed node learn the other addresses from it.
        load.advance(ADVANCE).await?;
        cluster.remove_node(name);
        cluster.wait_all_serve().await.with_context(|| format!("{name} has left"))
    }
}

async fn grow_and_shrink(s: &Scenario, mode: &str, joining: &[&str], leaving: &[&str]) -> Result<()> {
    let witnesses = usize::from(mode == "chain");
    let mut cluster = s.prepare_with(1, witnesses, &format!("mode = \"{mode}\"\n")).await?;
    cluster.start_all().await?;
    cluster.init(&module("counter"), &[]).await?;
    let load = Load::start(&cluster, "x", 1).await?;
    let mut killer = Killer(joining.len() as u64);
    for name in joining {
        killer.join(&mut cluster, name).await?;
        load.advance(ADVANCE).await?;
    }
    cluster.verify().await?;
    for name in leaving {
        killer.remove(&mut cluster, &load, name).await?;
        load.advance(ADVANCE).await?;
    }
    load.settle(&cluster).await?;
    Ok(())
}

/// `RUNS=20` repeats the test 20 times.
#[test]
#[ignore = "takes long: make test-all"]
fn membership_changes_complete_while_nodes_are_killed() {
    for _ in 0..number("RUNS", 1) {
        scenario(async |s| {
            s.may_take(2);
            grow_and_shrink(s, "majority", &["n2", "n3", "n4", "n5"], &["n1", "n3", "n2", "n4"]).await
        });
        scenario(async |s| {
            s.may_take(2);
            grow_and_shrink(s, "chain", &["n2", "w2", "n3"], &["n1", "w1"]).await
        });
    }
}
