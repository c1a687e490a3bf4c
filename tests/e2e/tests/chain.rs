//! Tests chain mode with real processes: members are killed, paused, wiped and restarted under load. No acknowledged
//! request is lost, none is executed twice, and no read is stale.

mod least_length;

use std::{
    fs,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use replicator_client::{
    ErrorReason,
    proto::{Chain, Consistency, NodeState, QueryRequest},
};
use replicator_tests::{
    Cluster, DEFAULT_TIMEOUT, Load, Proxy, Requests as _, advance, module, reason, replicator, request, run, scenario,
    settle, until_reached, wait_until, within,
};
use tonic::Code;

const ORDERS: [&str; 2] = ["backups-first", "parallel"];

/// The newest chain that any node knows: its epoch, and the names from primary to tail.
async fn chain(cluster: &Cluster) -> Result<(u64, Vec<String>)> {
    let mut newest = Chain::default();
    for index in 0..cluster.len() {
        if let Ok(status) = cluster.status(index).await
            && let Some(chain) = status.chain
            && chain.epoch >= newest.epoch
        {
            newest = chain;
        }
    }
    Ok((newest.epoch, newest.members.into_iter().map(|member| member.node_id).collect()))
}

/// Waits until the chain has this number of members, and all of them take part.
async fn wait_for_all_members(cluster: &Cluster, length: usize) -> Result<Vec<String>> {
    wait_until(&format!("a chain of {length}"), async || {
        let (epoch, names) = chain(cluster).await?;
        ensure!(names.len() == length, "epoch {epoch}: {names:?}");
        for name in &names {
            let index = index_of(cluster, name)?;
            let status = cluster.status(index).await?;
            let takes_part = matches!(status.state(), NodeState::Primary | NodeState::Follower);
            ensure!(takes_part && status.epoch == epoch, "{name} is {:?} in epoch {}", status.state(), status.epoch);
        }
        Ok(names)
    })
    .await
}

fn index_of(cluster: &Cluster, name: &str) -> Result<usize> {
    (0..cluster.len()).find(|index| cluster[*index].name == name).with_context(|| format!("no node {name}"))
}

fn query(request: impl Into<bytes::Bytes>) -> QueryRequest {
    QueryRequest { request: request.into(), consistency: Consistency::Linearizable.into(), ..QueryRequest::default() }
}

#[test]
#[ignore = "a further case: make test-all"]
fn chain_starts_at_the_lowest_port_and_status_shows_it() {
    scenario(async |s| {
        // A node that stands still ends the first epoch, and only a new cluster has that again.
        let (names, told) = until_reached("a chain stays in its first epoch", async || {
            let cluster = s.cluster_by("chain", "", &module("counter"), &[]).await?;
            let names = wait_for_all_members(&cluster, 3).await?;
            let told = cluster.replicator(&["status"]).await?;
            if chain(&cluster).await?.0 == 1 {
                return Ok(Ok((names, told.exits(0)?.stdout)));
            }
            Ok(Err(told.stdout))
        })
        .await?;
        ensure!(names == ["n1", "n2", "n3"], "{names:?}");
        ensure!(told.contains("client → n1(primary) → n2 → n3(tail)  epoch 1"), "{told}");
        ensure!(told.contains("n1 → n2: sent") && told.contains("witness"), "{told}");
        Ok(())
    });
}

#[test]
fn killing_each_chain_member_in_turn_loses_and_duplicates_no_write() {
    scenario(async |s| {
        for order in s.one_of(ORDERS) {
            let mut cluster = s.chain(3, 2, order, &module("counter")).await?;
            let loads = Load::several(&cluster, 2).await?;
            for place in 0..3 {
                advance(&loads, 50).await?;
                let names = wait_for_all_members(&cluster, 3).await?;
                let victim = index_of(&cluster, &names[place])?;
                cluster.kill(&[victim])?;
                advance(&loads, 50).await?;
                wait_for_all_members(&cluster, 2).await?;
                cluster.restart(victim).await?;
                wait_for_all_members(&cluster, 3).await?;
            }
            settle(&cluster, loads).await?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "repeats the simulation: make test-all"]
fn chain_of_one_continues_after_two_members_are_killed() {
    scenario(async |s| {
        let mut cluster = s.chain_down_to_one(3, 2, "backups-first", &module("counter")).await?;
        let loads = Load::several(&cluster, 1).await?;
        advance(&loads, 50).await?;
        cluster.kill(&[0, 1])?;
        ensure!(wait_for_all_members(&cluster, 1).await? == ["n3"], "{:?}", chain(&cluster).await?);
        advance(&loads, 50).await?;
        cluster.restart(0).await?;
        cluster.restart(1).await?;
        wait_for_all_members(&cluster, 3).await?;
        advance(&loads, 50).await?;
        settle(&cluster, loads).await
    });
}

#[test]
#[ignore = "repeats the simulation: make test-all"]
fn killing_all_members_keeps_every_acknowledged_write() {
    scenario(async |s| {
        for order in s.one_of(ORDERS) {
            let mut cluster = s.chain(3, 2, order, &module("counter")).await?;
            let loads = Load::several(&cluster, 2).await?;
            for _ in 0..2 {
                advance(&loads, 100).await?;
                cluster.kill(&[0, 1, 2, 3, 4])?;
                for index in 0..5 {
                    cluster[index].start(&[])?;
                }
                cluster.wait_all_serve().await?;
            }
            advance(&loads, 50).await?;
            settle(&cluster, loads).await?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "repeats the simulation: make test-all"]
fn wiped_member_rejoins_with_a_new_disk_as_tail() {
    scenario(async |s| {
        let mut cluster = s.chain(3, 2, "backups-first", &module("counter")).await?;
        let loads = Load::several(&cluster, 1).await?;
        advance(&loads, 50).await?;
        let disk = cluster.status(0).await?.disk_id;
        cluster.kill(&[0])?;
        advance(&loads, 50).await?;
        fs::remove_dir_all(&cluster[0].data_dir)?;
        cluster.restart(0).await?;
        ensure!(
            wait_for_all_members(&cluster, 3).await?.last().is_some_and(|tail| tail == "n1"),
            "{:?}",
            chain(&cluster).await?
        );
        ensure!(cluster.status(0).await?.disk_id != disk, "an empty folder has the old disk's identity");
        advance(&loads, 50).await?;
        settle(&cluster, loads).await
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn witness_forwards_init_to_a_replica_and_keeps_its_role() {
    scenario(async |s| {
        let mut cluster = s.prepare_with(2, 1, "mode = \"chain\"\n").await?;
        cluster.start_all().await?;
        let turned: Vec<&str> = [2, 0, 1].map(|node| cluster[node].client_address.as_str()).to_vec();
        let module = module("counter").display().to_string();
        run(&replicator(), &["init", "--endpoints", &turned.join(","), "--module", &module], &[]).await?.exits(0)?;
        cluster.wait_all_serve().await?;
        cluster.kill(&[1])?;
        cluster[1].witness = true;
        let since = cluster[1].log_bytes();
        cluster[1].start(&[])?;
        cluster[1].wait_for_exit_code(1, since, &["mode chain", "chain (witness)"]).await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn chain_without_witnesses_stops_writes_after_two_of_three_fail() {
    scenario(async |s| {
        let mut cluster = s.chain(3, 0, "backups-first", &module("counter")).await?;
        let mut node = cluster.node(2).await?;
        let session = node.session(0).await?;
        node.execute(request(&session, 1, "add x 1")).await?;
        let tail = index_of(&cluster, &wait_for_all_members(&cluster, 3).await?[2])?;
        let killed = cluster.others(tail);
        cluster.kill(&killed)?;
        let away = format!("{}, {} away", cluster[killed[0]].name, cluster[killed[1]].name);
        let mut survivor = cluster.node(tail).await?;
        let told = cluster
            .wait_status(tail, "says what it waits for", |status| {
                !status.refusal.is_empty()
                    && status.detail.contains("no majority")
                    && status.detail.contains(&away)
                    && status.detail.contains("witness")
            })
            .await?;
        ensure!(told.state() != NodeState::Primary, "{told:?}");
        let refused = survivor.execute(request(&session, 2, "add x 1")).await;
        let refused = refused.err().context("it was acknowledged by one of three")?;
        ensure!(matches!(refused.code(), Code::Unavailable | Code::DeadlineExceeded), "{refused:?}");
        let stale = survivor.query(within(Duration::from_secs(2), query("get x"))).await;
        ensure!(stale.is_err(), "{stale:?}");
        for index in killed {
            cluster.restart(index).await?;
        }
        wait_for_all_members(&cluster, 3).await?;
        wait_until("the write is acknowledged", async || Ok(survivor.execute(request(&session, 2, "add x 1")).await?))
            .await?;
        cluster.expect_counter("x", 2).await?;
        Ok(())
    });
}

#[test]
#[ignore = "repeats the simulation: make test-all"]
fn paused_primary_returns_no_stale_read_and_duplicates_no_write() {
    scenario(async |s| {
        let cluster = s.chain(3, 2, "parallel", &module("counter")).await?;
        let mut old = cluster.node(0).await?;
        let session = old.session(0).await?;
        old.execute(request(&session, 1, "add x 1")).await?;
        cluster[0].pause()?;
        let next = cluster.wait_primary_among(&[1, 2]).await?;
        let mut new = cluster.node(next).await?;
        let held_write = tokio::spawn({
            let (mut old, message) = (old.clone(), request(&session, 2, "add x 10"));
            async move { old.execute(within(Duration::from_secs(20), message)).await }
        });
        let answered = wait_until("another node executes the same write", async || {
            Ok(new.execute(request(&session, 2, "add x 10")).await?.into_inner())
        })
        .await?;
        ensure!(answered.response == "11", "{answered:?}");
        new.execute(request(&session, 3, "add x 100")).await?;
        let held_reads: Vec<_> = (0..10)
            .map(|_| {
                let mut old = old.clone();
                tokio::spawn(async move { old.query(within(Duration::from_secs(20), query("get x"))).await })
            })
            .collect();
        cluster[0].resume()?;
        let late = held_write.await?.map(|answer| answer.into_inner().response);
        ensure!(late.as_ref().map_or(true, |late| late == "11"), "the held write came to {late:?}");
        for read in held_reads {
            if let Ok(answer) = read.await? {
                ensure!(answer.get_ref().response == "111", "a stale read: {answer:?}");
            }
        }
        wait_for_all_members(&cluster, 3).await?;
        cluster.expect_counter("x", 111).await?;
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "repeats the simulation: make test-all"]
fn primary_transfer_under_load_fails_no_request() {
    scenario(async |s| {
        let cluster = s.chain(3, 2, "backups-first", &module("counter")).await?;
        let loads = Load::several(&cluster, 2).await?;
        for target in ["n2", "n3", "n1"] {
            advance(&loads, 50).await?;
            cluster.replicator(&["member", "transfer", target]).await?.exits(0)?;
            ensure!(wait_for_all_members(&cluster, 3).await?[0] == target, "{:?}", chain(&cluster).await?);
        }
        // Two transfers at the same time are carried out one after the other.
        let (one, other) = tokio::join!(
            cluster.replicator(&["member", "transfer", "n2"]),
            cluster.replicator(&["member", "transfer", "n3"])
        );
        one?.exits(0)?;
        other?.exits(0)?;
        // A transfer waits for a replica that is about to join again.
        cluster[0].pause()?;
        wait_until("n1 is left out", async || {
            let members = cluster.status(1).await?.chain.unwrap_or_default().members;
            ensure!(members.iter().all(|member| member.node_id != "n1"), "{members:?}");
            Ok(())
        })
        .await?;
        cluster[0].resume()?;
        cluster.replicator(&["member", "transfer", "n1"]).await?.exits(0)?;
        advance(&loads, 50).await?;
        settle(&cluster, loads).await
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn member_removal_under_load_fails_no_request_and_is_permanent() {
    scenario(async |s| {
        let mut cluster = s.chain_down_to_one(3, 2, "backups-first", &module("counter")).await?;
        let loads = Load::several(&cluster, 1).await?;
        advance(&loads, 50).await?;
        // Removes the primary. The others must continue at once.
        let (epoch, before) = until_reached("n1 leads a chain of three", async || {
            wait_for_all_members(&cluster, 3).await?;
            cluster.replicator(&["member", "transfer", "n1"]).await?.exits(0)?;
            let (epoch, names) = chain(&cluster).await?;
            Ok(if names.len() == 3 && names[0] == "n1" { Ok((epoch, names)) } else { Err(names.join(", ")) })
        })
        .await?;
        cluster.replicator(&["member", "remove", "n1"]).await?.exits(0)?;
        let mut left = wait_for_all_members(&cluster, 2).await?;
        // The removal keeps the order, but a member that stands still returns as the tail in a later epoch.
        ensure!(left == before[1..] || chain(&cluster).await?.0 > epoch + 1, "{left:?} after {before:?}");
        left.sort();
        ensure!(left == ["n2", "n3"], "{left:?}");
        wait_until("n1 is no member", async || {
            let members = cluster.status(1).await?.members;
            ensure!(members.iter().all(|member| member.node_id != "n1"), "{members:?}");
            Ok(())
        })
        .await?;
        cluster[0].kill()?;
        advance(&loads, 50).await?;
        wait_for_all_members(&cluster, 2).await?;
        cluster.kill(&[1])?;
        ensure!(wait_for_all_members(&cluster, 1).await? == ["n3"], "{:?}", chain(&cluster).await?);
        advance(&loads, 50).await?;
        cluster.restart(1).await?;
        wait_for_all_members(&cluster, 2).await?;
        for load in loads {
            load.stop().await?;
        }
        cluster.verify_some(2).await?;
        let refused = cluster.replicator(&["member", "remove", "n9"]).await?.exits(1)?;
        refused.complains_of(&["n9", "n2, n3"])?;
        // The removed node restarts, and is the first endpoint. Nothing changes, and `status` reports it as removed.
        cluster[0].start(&[])?;
        cluster.wait_answers(0).await?;
        wait_until("n1 is told of as removed", async || {
            let shown = cluster.replicator(&["status"]).await?;
            ensure!(shown.stdout.contains("refused") && shown.stdout.contains("is no member"), "{}", shown.stdout);
            Ok(())
        })
        .await?;
        wait_for_all_members(&cluster, 2).await?;
        cluster.replicator(&["member", "remove", "n3"]).await?.exits(0)?;
        ensure!(wait_for_all_members(&cluster, 1).await? == ["n2"], "{:?}", chain(&cluster).await?);
        let alone = cluster.replicator(&["member", "remove", "n2"]).await?.exits(1)?;
        alone.complains_of(&["without n2", "add a replica"])?;
        Ok(())
    });
}

#[test]
#[ignore = "takes long: make test-all"]
fn chain_demo_shows_failover_and_accounts_for_every_message() {
    scenario(async |s| {
        s.turn()?;
        let told = run(&replicator(), ["demo", "--mode", "chain", "--script"], &[]).await?.exits(0)?.stdout;
        for words in [
            "client → n1(primary) → n2 → n3(tail)  epoch 1",
            "(primary, alone)",
            "the freshest log won",
            "lost=0 doubled=0",
        ] {
            ensure!(told.contains(words), "no {words:?} in {told}");
        }
        Ok(())
    });
}

#[test]
fn every_chain_replica_answers_votes_and_all_kinds_of_reads() {
    scenario(async |s| {
        let cluster = s.chain(3, 2, "parallel", &module("counter")).await?;
        let told = cluster.replicator(&["call", "--vote", "add x 1"]).await?.exits(0)?;
        ensure!(told.stderr.contains("AGREED 3/3"), "{told:?}");
        let written = cluster.client()?.open_session(None).await?.execute("add x 1").await?;
        for index in cluster.replicas() {
            let mut node = cluster.node(index).await?;
            for consistency in [Consistency::Linearizable, Consistency::Session] {
                let read = QueryRequest {
                    consistency: consistency.into(),
                    min_log_index: written.log_index.0,
                    ..query("get x")
                };
                let answer = node.query(read).await?.into_inner();
                ensure!(answer.response == "2" && answer.node_id == cluster[index].name, "{consistency:?}: {answer:?}");
            }
            wait_until("the replica has applied it", async || {
                let local = QueryRequest { consistency: Consistency::Local.into(), ..query("get x") };
                let answer = node.query(local).await?.into_inner();
                ensure!(answer.response == "2", "{answer:?}");
                Ok(())
            })
            .await?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn witness_reports_its_role_and_redirects_clients() {
    scenario(async |s| {
        let mut cluster = s.chain(3, 2, "backups-first", &module("counter")).await?;
        wait_until("the witness names the primary", async || {
            let witness = cluster.status(3).await?;
            ensure!(witness.state() == NodeState::Witness && witness.witness, "{witness:?}");
            ensure!(chain(&cluster).await?.1.first() == Some(&witness.primary_node_id), "{witness:?}");
            Ok(())
        })
        .await?;
        let refused = cluster.node(3).await?.session(0).await.err().context("a witness has opened a session")?;
        ensure!(reason(&refused) == Some(ErrorReason::NotReady), "{refused:?}");
        ensure!(refused.message().contains("witness") && refused.message().contains("replica"), "{refused:?}");
        run(&replicator(), &["query", "--endpoints", &cluster[3].client_address, "get x"], &[]).await?.exits(0)?;
        cluster.kill(&[3])?;
        cluster.restart(3).await?;
        wait_until("the witness has started", async || {
            let restarted = cluster.status(3).await?.restart.context("the witness reports nothing about its start")?;
            ensure!(restarted.caught_up, "a witness has no log to catch up with: {restarted:?}");
            Ok(())
        })
        .await?;
        Ok(())
    });
}

#[test]
#[ignore = "depends on speed: make test-release"]
fn member_behind_slow_link_stays_while_a_large_entry_arrives() {
    scenario(async |s| {
        s.turn()?;
        let settings = "mode = \"chain\"\n";
        let mut cluster = s.prepare_with(3, 0, settings).await?;
        let listens = cluster[2].peer_address.clone();
        let link = Proxy::start(&listens).await?;
        cluster[2].peer_address = format!("127.0.0.1:{}", link.port);
        for index in 0..3 {
            let listens = if index == 2 { format!("peer_listen_address = \"{listens}\"\n") } else { String::new() };
            let peers = (0..3).filter(|peer| *peer != index).map(|peer| &cluster[peer]);
            cluster[index].configure(peers, &format!("{listens}{settings}"))?;
        }
        cluster.start_all().await?;
        cluster.init(&module("echo"), &["--request-bytes", "8388608"]).await?;
        ensure!(wait_for_all_members(&cluster, 3).await? == ["n1", "n2", "n3"], "{:?}", chain(&cluster).await?);
        link.slow_down();
        let mut node = cluster.node(0).await?.max_decoding_message_size(16 << 20).max_encoding_message_size(16 << 20);
        let (session, mut reader, began) = (node.session(0).await?, node.clone(), Instant::now());
        let write = node.execute(within(DEFAULT_TIMEOUT, request(&session, 1, vec![b'x'; 8_000_000])));
        let read = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            reader.query(within(Duration::from_secs(2), query("anything"))).await.map(|_| began.elapsed())
        };
        let (written, read) = tokio::join!(write, read);
        let took = began.elapsed();
        written.context("the write failed")?;
        ensure!(took > Duration::from_secs(3), "the entry arrived within {took:?}: the link isn't slow");
        ensure!(read.context("a read waited for the entry")? < took, "the read came after the write");
        ensure!(chain(&cluster).await? == (1, vec!["n1".into(), "n2".into(), "n3".into()]), "the chain has changed");
        Ok(())
    });
}
