//! Kills, pauses and restarts nodes under load. No acknowledged request is lost, none is executed twice, and no read is
//! stale.

use std::{
    fs,
    time::{Duration, Instant},
};

use anyhow::{bail, ensure};
use replicator_client::proto::{Consistency, ExecuteResponse, QueryRequest};
use replicator_tests::{
    Load, Requests as _, advance, module, request, scenario, settle, until_reached, wait_until, within,
};
use tokio::net::TcpListener;
use tonic::Code;

fn query(request: impl Into<bytes::Bytes>, consistency: Consistency) -> QueryRequest {
    QueryRequest { request: request.into(), consistency: consistency.into(), ..QueryRequest::default() }
}

#[test]
fn killing_the_primary_under_load_loses_and_duplicates_no_write() {
    scenario(async |s| {
        let mut cluster = s.cluster(3, &module("counter")).await?;
        let loads = Load::several(&cluster, 2).await?;
        for _ in 0..2 {
            advance(&loads, 100).await?;
            let primary = cluster.wait_primary().await?;
            cluster.kill(&[primary])?;
            let next = cluster.wait_primary_among(&cluster.others(primary)).await?;
            ensure!(next != primary, "the dead primary leads on");
            advance(&loads, 100).await?;
            cluster.restart(primary).await?;
        }
        advance(&loads, 50).await?;
        settle(&cluster, loads).await
    });
}

#[test]
#[ignore = "depends on speed: make test-release"]
fn killed_follower_causes_no_election_and_catches_up() {
    scenario(async |s| {
        s.turn()?;
        let mut cluster = s.cluster(3, &module("counter")).await?;
        let loads = Load::several(&cluster, 1).await?;
        advance(&loads, 50).await?;
        let primary = cluster.wait_primary().await?;
        let epoch = cluster.status(primary).await?.epoch;
        let follower = cluster.others(primary)[0];
        cluster.kill(&[follower])?;
        advance(&loads, 200).await?;
        cluster.restart(follower).await?;
        advance(&loads, 50).await?;
        let after = cluster.status(primary).await?.epoch;
        ensure!(after == epoch, "the epoch went from {epoch} to {after} because of a follower");
        settle(&cluster, loads).await
    });
}

#[test]
#[ignore = "repeats the simulation: make test-all"]
fn five_nodes_survive_two_killed_at_once() {
    scenario(async |s| {
        let mut cluster = s.cluster(5, &module("counter")).await?;
        let loads = Load::several(&cluster, 1).await?;
        advance(&loads, 100).await?;
        let primary = cluster.wait_primary().await?;
        let killed = [primary, (primary + 1) % 5];
        cluster.kill(&killed)?;
        let left: Vec<usize> = (0..5).filter(|index| !killed.contains(index)).collect();
        cluster.wait_primary_among(&left).await?;
        advance(&loads, 100).await?;
        for index in killed {
            cluster.restart(index).await?;
        }
        advance(&loads, 50).await?;
        settle(&cluster, loads).await
    });
}

#[test]
#[ignore = "repeats the simulation: make test-all"]
fn paused_primary_returns_no_stale_read_and_duplicates_no_write() {
    scenario(async |s| {
        let cluster = s.cluster(3, &module("counter")).await?;
        let primary = cluster.wait_primary().await?;
        let others = cluster.others(primary);
        let mut old = cluster.node(primary).await?;
        let session = old.session(0).await?;
        old.execute(request(&session, 1, "add x 1")).await?;

        cluster[primary].pause()?;
        let next = cluster.wait_primary_among(&others).await?;
        let mut new = cluster.node(next).await?;
        // Sends a write and reads to the paused old primary, which handles them when it resumes.
        let held_write = tokio::spawn({
            let (mut old, message) = (old.clone(), request(&session, 2, "add x 10"));
            async move { old.execute(within(Duration::from_secs(20), message)).await }
        });
        let answered = wait_until("another node executes the same write", async || {
            Ok(new.execute(request(&session, 2, "add x 10")).await?.into_inner())
        })
        .await?;
        ensure!(answered.response == "11", "{answered:?}");
        let third = new.execute(request(&session, 3, "add x 100")).await?.into_inner();
        ensure!(third.response == "111", "{third:?}");
        let held_reads: Vec<_> = (0..10)
            .map(|_| {
                let mut old = old.clone();
                let read = within(Duration::from_secs(20), query("get x", Consistency::Linearizable));
                tokio::spawn(async move { old.query(read).await })
            })
            .collect();
        // When this read is answered, the earlier requests have been sent.
        let read = new.query(query("get x", Consistency::Linearizable)).await?.into_inner();
        ensure!(read.response == "111", "{read:?}");
        cluster[primary].resume()?;
        let mut fresh_reads = 0;
        wait_until("the old primary serves again", async || {
            let read = within(Duration::from_secs(1), query("get x", Consistency::Linearizable));
            let answer = old.query(read).await?.into_inner();
            assert_eq!(answer.response, "111", "a stale linearizable read at {}", answer.log_index);
            fresh_reads += 1;
            ensure!(fresh_reads >= 20, "{fresh_reads} reads were good");
            Ok(())
        })
        .await?;
        for read in held_reads {
            match read.await? {
                Ok(answer) => ensure!(answer.get_ref().response == "111", "a stale held read: {answer:?}"),
                Err(status) => ensure!(status.code() == Code::Unavailable, "{status:?}"),
            }
        }
        match held_write.await? {
            Ok(held) => {
                let ExecuteResponse { response, log_index, state_digest, .. } = held.into_inner();
                let same = (response, log_index, state_digest)
                    == (answered.response.clone(), answered.log_index, answered.state_digest);
                ensure!(
                    same,
                    "the repeat was answered otherwise, at {log_index} with {state_digest}, not {answered:?}"
                );
            }
            Err(status) => ensure!(status.code() == Code::Unavailable, "{status:?}"),
        }
        cluster.expect_counter("x", 111).await?;
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "repeats the simulation: make test-all"]
fn killing_all_nodes_keeps_every_acknowledged_write() {
    scenario(async |s| {
        let mut cluster = s.cluster(3, &module("counter")).await?;
        let loads = Load::several(&cluster, 2).await?;
        for _ in 0..2 {
            advance(&loads, 150).await?;
            cluster.kill(&[0, 1, 2])?;
            let acknowledged: Vec<u64> = loads.iter().map(Load::acknowledged).collect();
            cluster.start_all().await?;
            cluster.wait_all_serve().await?;
            for (number, load) in loads.iter().enumerate() {
                let name = if number == 0 { "unary".to_owned() } else { format!("pipelined{}", number - 1) };
                let found = cluster.counter_at(number, &name).await?;
                ensure!(found >= acknowledged[number], "{name}: {} acknowledged, {found} found", acknowledged[number]);
                load.advance(10).await?;
            }
        }
        settle(&cluster, loads).await
    });
}

#[test]
#[ignore = "repeats the simulation: make test-all"]
fn rolling_restart_under_load_fails_no_request() {
    scenario(async |s| {
        let mut cluster = s.cluster(3, &module("counter")).await?;
        let loads = Load::several(&cluster, 1).await?;
        for index in 0..3 {
            advance(&loads, 50).await?;
            cluster[index].shut_down().await?;
            advance(&loads, 50).await?;
            cluster.restart(index).await?;
        }
        settle(&cluster, loads).await
    });
}

#[test]
fn primary_transfer_under_load_fails_no_request() {
    scenario(async |s| {
        let cluster = s.cluster(3, &module("counter")).await?;
        let loads = Load::several(&cluster, 2).await?;
        for _ in 0..3 {
            advance(&loads, 50).await?;
            let next = (cluster.wait_primary().await? + 1) % 3;
            let name = &cluster[next].name;
            wait_until(&format!("{name} takes over"), async || {
                let moved = cluster.replicator(&["member", "transfer", name]).await?.exits(0)?;
                ensure!(moved.stdout.contains(name) && cluster.wait_primary().await? == next, "{}", moved.stdout);
                Ok(())
            })
            .await?;
        }
        advance(&loads, 50).await?;
        settle(&cluster, loads).await?;
        until_reached("the primary is asked to take over", async || {
            let same =
                cluster.replicator(&["member", "transfer", &cluster[cluster.wait_primary().await?].name]).await?;
            let printed = same.exits(0)?.stdout;
            Ok(if printed.contains("already") { Ok(()) } else { Err(printed) })
        })
        .await?;
        cluster.replicator(&["member", "transfer", "n9"]).await?.exits(1)?.complains_of(&["n9", "n1, n2, n3"])?;
        Ok(())
    });
}

/// Regression test: two nodes whose disks took 100 ms longer for each flush elected nobody.
#[test]
#[ignore = "a further case: make test-all"]
fn slow_disks_only_delay_the_next_primary() {
    scenario(async |s| {
        let mut cluster = s.cluster(3, &module("counter")).await?;
        cluster.kill(&[0, 1, 2])?;
        // The nodes read from these files by how many milliseconds to delay each flush.
        let delays: Vec<_> = cluster.iter().map(|node| node.data_dir.with_extension("flush_ms")).collect();
        for (index, delay) in delays.iter().enumerate() {
            fs::write(delay, "0")?;
            let variable = ("REPLICATOR_FLUSH_DELAY".to_owned(), delay.display().to_string());
            cluster[index].environment.push(variable);
            cluster[index].start(&[])?;
        }
        cluster.wait_all_serve().await?;
        let logs: Vec<usize> = cluster.iter().map(|node| node.log_bytes()).collect();
        let primary = cluster.wait_primary().await?;
        let others = cluster.others(primary);
        others.iter().try_for_each(|index| fs::write(&delays[*index], "200"))?;
        cluster.kill(&[primary])?;
        let next = cluster.wait_primary_among(&others).await?;
        let mut node = cluster.node(next).await?;
        let session = node.session(0).await?;
        node.execute(request(&session, 1, "add x 1")).await?;
        for index in others {
            wait_until("the new primary is logged", async || {
                let log = cluster[index].log_since(logs[index])?;
                let named = log.lines().any(|line| line.contains("new primary") && line.contains(&cluster[next].name));
                ensure!(named, "{} doesn't name the new primary: {log}", cluster[index].name);
                Ok(())
            })
            .await?;
        }
        Ok(())
    });
}

/// Regression test: connections that failed early were retried at once, 50,000 times a second, and openraft logged each
/// attempt.
#[test]
#[ignore = "a further case: make test-all"]
fn dead_follower_is_retried_at_a_limited_rate() {
    scenario(async |s| {
        let mut cluster = s.cluster(3, &module("counter")).await?;
        cluster.kill(&[0, 1, 2])?;
        for index in 0..3 {
            cluster[index].start(&["--log", "info,openraft=warn"])?;
        }
        cluster.wait_all_serve().await?;
        let primary = cluster.wait_primary().await?;
        let victim = cluster.others(primary)[0];
        // Either of the others may be the primary from now on.
        let logs: Vec<_> =
            cluster.others(victim).into_iter().map(|index| (index, cluster[index].log_bytes())).collect();
        cluster.kill(&[victim])?;
        let load = Load::start(&cluster, "x", 1).await?;
        let (listener, began) = (TcpListener::bind(&cluster[victim].peer_address).await?, Instant::now());
        let mut attempts = 0_u32;
        let closing = async {
            while listener.accept().await.is_ok() {
                attempts += 1;
            }
        };
        tokio::select! {
            advanced = load.advance(500) => advanced?,
            () = closing => bail!("can't accept connections"),
        }
        drop(listener);
        // Heartbeats and entries are each retried twenty times a second. A busy machine only lowers the rate.
        let seconds = began.elapsed().as_secs_f64();
        ensure!(attempts > 0, "no node has tried to reach the follower");
        ensure!(f64::from(attempts) < 20.0 + 100.0 * seconds, "{attempts} connections in {seconds:.1} s");
        let mut lines = 0;
        for (index, since) in logs {
            lines += cluster[index].log_since(since)?.lines().count();
        }
        // Twenty heartbeats a second fail, too.
        ensure!((1..2_000).contains(&lines), "the nodes wrote {lines} lines while a follower was dead");
        cluster.restart(victim).await?;
        settle(&cluster, vec![load]).await
    });
}
