//! Tests replicas whose state differs, in both modes: `wrong-replicator` gives its module another request than the log
//! has. Such a replica is found, stops answering clients, gets a new state, and returns, while the others serve.

use std::fs;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use replicator_client::{
    Consistency, ErrorReason,
    proto::{self, Divergence, ExecuteResponse, NodeState, QueryRequest, StatusResponse, SubscribeRequest},
};
use replicator_tests::{
    Cluster, Load, MODES, RawNode, Requests as _, Scenario, advance, module, reason, request, scenario, settle,
    wait_until, wrong_replicator,
};
use tonic_health::pb::{HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient};

/// The request in the log, and the one that the faulty replica executes instead.
const ASKED: &str = "add z 7";
const DONE: &str = "add z 8";
/// The fault occurs in every replay, so the replica stays quarantined until [`heal`] is called.
const ALWAYS: u32 = u32::MAX;
/// Takes an image after some hundred requests.
const OFTEN: &str = "[images]\nlog_bytes = 65536\n";

/// Three replicas, and the witnesses of a chain. The replica `wrong` executes another request, the first `times` times.
async fn cluster(s: &Scenario, mode: &str, settings: &str, wrong: usize, times: u32) -> Result<Cluster> {
    let mut cluster = s.blank_by(mode, settings).await?;
    cluster.diverge(wrong, ASKED, DONE, times);
    cluster.start_all().await?;
    cluster.init(&module("counter"), &[]).await?;
    Ok(cluster)
}

/// A session at one node. The Rust client would move to the faulty replica if an answer is late.
struct PinnedSession {
    node: RawNode,
    id: Bytes,
    sequence: u64,
}

impl PinnedSession {
    async fn open(cluster: &Cluster, at: usize) -> Result<Self> {
        let mut node = cluster.node(at).await?;
        let id = node.session(3_600_000).await?;
        Ok(Self { node, id, sequence: 0 })
    }

    async fn execute(&mut self, text: &'static str) -> Result<ExecuteResponse> {
        self.sequence += 1;
        Ok(self.node.execute(request(&self.id, self.sequence, text)).await?.into_inner())
    }
}

/// Executes some requests at a correct node, including the one that the faulty replica replaces.
async fn ask(cluster: &Cluster, at: usize) -> Result<(PinnedSession, ExecuteResponse)> {
    let mut session = PinnedSession::open(cluster, at).await?;
    for number in 1..=3 {
        let told = session.execute("add a 1").await?;
        ensure!(told.response[..] == *number.to_string().as_bytes(), "{told:?}");
    }
    let told = session.execute(ASKED).await?;
    ensure!(told.response[..] == *b"7", "{told:?}");
    Ok((session, told))
}

/// Waits until a node is quarantined because of a difference.
async fn wait_quarantined(cluster: &Cluster, node: usize) -> Result<(StatusResponse, Divergence)> {
    let status = cluster
        .wait_status(node, "is found out", |status| {
            status.state() == NodeState::Quarantined && status.divergence.is_some()
        })
        .await?;
    let divergence = status.divergence.clone().context("no divergence")?;
    Ok((status, divergence))
}

/// Waits until a node is outvoted. It reports a tie before that if one of the other replicas is slow.
async fn wait_outvoted(cluster: &Cluster, node: usize) -> Result<(StatusResponse, Divergence)> {
    let is_outvoted = |status: &StatusResponse| status.divergence.as_ref().is_some_and(|found| found.outvoted);
    cluster.wait_status(node, "is outvoted", is_outvoted).await?;
    wait_quarantined(cluster, node).await
}

/// Waits until a node has written `text` to its log after byte `since`. Returns that part of the log.
async fn wait_logged(cluster: &Cluster, node: usize, since: usize, text: &str) -> Result<String> {
    wait_until(&format!("{} logs {text:?}", cluster[node].name), async || {
        let log = cluster[node].log_since(since)?;
        ensure!(log.contains(text), "{log}");
        Ok(log)
    })
    .await
}

/// Lets n1 take an image, from which an outvoted replica is rebuilt without the request that it replaces.
async fn heal(cluster: &Cluster) -> Result<()> {
    cluster.wait_serves(0).await?;
    cluster.replicator(&["snapshot", "take", "n1"]).await?.exits(0)?;
    wait_healed(cluster).await
}

/// Waits until all replicas serve, and none is quarantined.
async fn wait_healed(cluster: &Cluster) -> Result<()> {
    for replica in cluster.replicas() {
        cluster.wait_serves(replica).await?;
    }
    Ok(())
}

/// Checks that a node answers no query, request or subscription.
async fn check_answers_nobody(cluster: &Cluster, node: usize) -> Result<()> {
    // Uses raw gRPC, because the Rust client would continue with another node.
    let mut client = cluster.node(node).await?;
    let name = &cluster[node].name;
    let query = QueryRequest {
        request: "get a".into(),
        consistency: proto::Consistency::Local.into(),
        ..QueryRequest::default()
    };
    let Err(refused) = client.query(query).await else { bail!("{name} answers a query") };
    let told = refused.message().contains("not to be believed");
    ensure!(told && reason(&refused) == Some(ErrorReason::NodeHalted), "{refused:?}");
    ensure!(client.session(0).await.is_err(), "{name} opens a session");
    let subscribe = SubscribeRequest { topics: vec!["counters".into()], ..SubscribeRequest::default() };
    ensure!(client.subscribe(subscribe).await.is_err(), "{name} takes a subscription");
    let mut health = HealthClient::new(cluster.channel(node).await?);
    wait_until("it says that it doesn't serve", async || {
        let checked = health.check(HealthCheckRequest { service: String::new() }).await?.into_inner();
        ensure!(checked.status() == ServingStatus::NotServing, "{checked:?}");
        Ok(())
    })
    .await
}

#[test]
fn diverging_replica_is_quarantined_reported_and_rebuilt() {
    scenario(async |s| {
        for mode in s.one_of(MODES) {
            let cluster = cluster(s, mode, "", 2, ALWAYS).await?;
            let loads = Load::several(&cluster, 1).await?;
            advance(&loads, 50).await?;
            let (mut session, executed) = ask(&cluster, 0).await?;
            let (status, divergence) = wait_outvoted(&cluster, 2).await?;
            let Divergence { outvoted, answers_differ, exact, log_index, equal_log_index, .. } = divergence;
            ensure!(outvoted && answers_differ && exact, "{mode}: {divergence:?}");
            ensure!(log_index == executed.log_index && equal_log_index == log_index - 1, "{mode}: {divergence:?}");
            ensure!(divergence.against_node_ids == ["n1", "n2"], "{mode}: {divergence:?}");
            ensure!(divergence.digest_there == executed.state_digest, "{mode}: {divergence:?}");
            ensure!(divergence.digest != divergence.digest_there, "{mode}: {divergence:?}");
            let request = divergence.request.context("no request")?;
            ensure!(request.preview == ASKED && request.bytes == 7 && request.sequence == 4, "{mode}: {request:?}");
            ensure!(request.session_id[..] == session.id[..], "{mode}: {request:?}");
            for said in ["quarantined", "n1 and n2", &log_index.to_string()] {
                ensure!(status.detail.contains(said), "{mode}: {said:?} isn't in {}", status.detail);
            }
            check_answers_nobody(&cluster, 2).await?;
            let told = cluster.replicator(&["status", "-o", "json"]).await?.exits(0)?.json()?;
            let node = told["nodes"].as_array().and_then(|nodes| nodes.iter().find(|node| node["node_id"] == "n3"));
            let node = node.context("n3 isn't in the status")?;
            ensure!(node["state"] == "quarantined", "{node}");
            ensure!(node["divergence"]["request"]["preview"] == ASKED, "{node}");
            let told = cluster.replicator(&["status"]).await?.exits(0)?;
            ensure!(told.stdout.contains("quarantined"), "{told:?}");
            // The other replicas serve without interruption.
            advance(&loads, 50).await?;
            wait_logged(&cluster, 2, 0, "differs again").await?;
            heal(&cluster).await?;
            ensure!(session.execute("add z 1").await?.response[..] == *b"8", "{mode}");
            settle(&cluster, loads).await?;
            cluster.expect_counter("z", 8).await?;
        }
        Ok(())
    });
}

/// Both requests have the same answer, but change the state differently.
#[test]
#[ignore = "a further case: make test-all"]
fn diverging_state_with_equal_answers_is_detected() {
    scenario(async |s| {
        for mode in s.one_of(MODES) {
            let mut cluster = s.blank_by(mode, "").await?;
            cluster.diverge(1, "write 3 right", "write 3 wrong", ALWAYS);
            cluster.start_all().await?;
            cluster.init(&module("blocks"), &[]).await?;
            let session = cluster.client_of(0)?.open_session(None).await?;
            session.execute("fill 100").await?;
            let executed = session.execute("write 3 right").await?;
            ensure!(executed.response[..] == *b"1", "{executed:?}");
            let (status, divergence) = wait_outvoted(&cluster, 1).await?;
            ensure!(divergence.outvoted && !divergence.answers_differ, "{mode}: {divergence:?}");
            let between = divergence.equal_log_index..=divergence.log_index;
            ensure!(between.contains(&executed.log_index.0), "{mode}: {executed:?} {divergence:?}");
            ensure!(status.detail.contains("behind equal answers"), "{mode}: {}", status.detail);
            heal(&cluster).await?;
            for replica in cluster.replicas() {
                let told = cluster.client_of(replica)?.query("read 3", Consistency::Linearizable, None).await?;
                ensure!(told.response[..] == *b"1 right", "{mode}: {told:?}");
            }
            session.close().await?;
            cluster.verify().await?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "takes long: make test-all"]
fn diverging_primary_hands_over_its_role() {
    scenario(async |s| {
        for mode in s.one_of(MODES) {
            let cluster = cluster(s, mode, "", 0, 3).await?;
            let moved = cluster.replicator(&["member", "transfer", "n1"]).await?.exits(0)?;
            ensure!(moved.stdout.contains("n1"), "{moved:?}");
            let loads = Load::several(&cluster, 1).await?;
            advance(&loads, 20).await?;
            let (_, executed) = ask(&cluster, 1).await?;
            let (_, divergence) = wait_quarantined(&cluster, 0).await?;
            ensure!(divergence.exact && divergence.log_index == executed.log_index, "{mode}: {divergence:?}");
            cluster.wait_primary_among(&[1, 2]).await?;
            advance(&loads, 50).await?;
            wait_healed(&cluster).await?;
            settle(&cluster, loads).await?;
            cluster.expect_counter("z", 7).await?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn two_diverging_replicas_refuse_calls_until_a_third_decides() {
    scenario(async |s| {
        for mode in s.one_of(MODES) {
            let mut cluster = cluster(s, mode, "", 1, 1).await?;
            cluster.kill(&[2])?;
            cluster.wait_primary_among(&[0, 1]).await?;
            let (_, executed) = ask(&cluster, 0).await?;
            for node in [0, 1] {
                let (status, divergence) = wait_quarantined(&cluster, node).await?;
                ensure!(!divergence.outvoted && divergence.exact, "{mode}: {divergence:?}");
                ensure!(divergence.log_index == executed.log_index, "{mode}: {divergence:?}");
                ensure!(status.detail.contains("no third replica"), "{mode}: {}", status.detail);
                check_answers_nobody(&cluster, node).await?;
            }
            cluster[2].start(&[])?;
            wait_healed(&cluster).await?;
            let told = cluster[1].log_since(0)?;
            ensure!(told.contains("quarantined: its answers differ"), "{mode}: n2 was not outvoted");
            ensure!(!cluster[0].log_since(0)?.contains("quarantined: its answers differ"), "{mode}: n1 was");
            cluster.expect_counter("z", 7).await?;
            cluster.verify().await?;
        }
        Ok(())
    });
}

/// A chain of two replicas, without a third one that could decide.
#[test]
#[ignore = "a further case: make test-all"]
fn operator_decides_between_two_diverging_replicas() {
    scenario(async |s| {
        let mut cluster = s.prepare_with(2, 1, "mode = \"chain\"\n").await?;
        cluster.diverge(0, ASKED, DONE, 1);
        cluster.start_all().await?;
        cluster.init(&module("counter"), &[]).await?;
        let (_, executed) = ask(&cluster, 1).await?;
        for node in [0, 1] {
            let (_, divergence) = wait_quarantined(&cluster, node).await?;
            ensure!(!divergence.outvoted && divergence.exact, "{divergence:?}");
            ensure!(divergence.log_index == executed.log_index, "{divergence:?}");
        }
        let removed = cluster.replicator(&["member", "remove", "n1"]).await?.exits(0)?;
        ensure!(removed.stdout.contains("n1 is out of the chain"), "{removed:?}");
        cluster.wait_serves(1).await?;
        ensure!(cluster.counter_at(1, "z").await? == 7, "it has the wrong state");
        let session = cluster.client_of(1)?.open_session(None).await?;
        ensure!(session.execute("add z 1").await?.response[..] == *b"8", "it doesn't go on");
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn quarantine_survives_restarts_in_majority_mode() {
    scenario(async |s| check_survives_restarts(s, "majority").await);
}

#[test]
#[ignore = "a further case: make test-all"]
fn quarantine_survives_restarts_in_a_chain() {
    scenario(async |s| check_survives_restarts(s, "chain").await);
}

async fn check_survives_restarts(s: &Scenario, mode: &str) -> Result<()> {
    let mut cluster = cluster(s, mode, "", 2, 100).await?;
    ask(&cluster, 0).await?;
    let (_, before) = wait_outvoted(&cluster, 2).await?;
    for wrong_still in [true, false] {
        if !wrong_still {
            cluster.remove_planted_faults(2);
        }
        cluster.kill(&[2])?;
        let since = cluster[2].log_bytes();
        cluster[2].start(&[])?;
        // The node answers no client before its state was compared.
        let status = cluster
            .wait_status(2, "takes part", |status| !matches!(status.state(), NodeState::Blank | NodeState::Checking));
        let status = status.await?;
        if !wrong_still && status.divergence.is_none() {
            // The comparison came before the first status, so only the log shows the quarantine.
            let log = wait_logged(&cluster, 2, since, "answers again: a comparison agrees").await?;
            ensure!(log.contains("it answers nothing until a comparison agrees"), "{mode}: {log}");
            continue;
        }
        ensure!(status.state() == NodeState::Quarantined, "{mode}: it is {:?} at first", status.state());
        let after = status.divergence.context("no divergence")?;
        ensure!(after == before, "{mode}: {after:?} after {before:?}");
        if wrong_still {
            cluster.wait_status(2, "is wrong again", |status| status.detail.contains("made anew it differed")).await?;
            check_answers_nobody(&cluster, 2).await?;
        }
    }
    wait_healed(&cluster).await?;
    cluster.expect_counter("z", 7).await?;
    cluster.verify().await?;
    // The quarantine has ended, and a restart doesn't bring it back.
    cluster.kill(&[2])?;
    let status = cluster.restart(2).await?;
    ensure!(status.divergence.is_none(), "{mode}: {status:?}");
    Ok(())
}

/// A fault of the program, not of the module. The cause may be gone after a restart, so the node ends first, and halts
/// only if the same entry causes another panic.
#[test]
#[ignore = "a further case: make test-all"]
fn node_halts_at_an_entry_that_panics_twice_and_continues_with_another_program() {
    scenario(async |s| {
        let mut cluster = s.blank_by("majority", "").await?;
        cluster[2].program = wrong_replicator();
        cluster[2].environment.push(("REPLICATOR_PANIC".to_owned(), ASKED.to_owned()));
        cluster.start_all().await?;
        cluster.init(&module("counter"), &[]).await?;
        let (mut session, executed) = ask(&cluster, 0).await?;
        let entry = format!("log entry {}: a planted panic", executed.log_index);
        cluster[2].wait_for_exit_code(1, 0, &[&entry]).await?;
        cluster[2].start(&[])?;
        let halted = |status: &StatusResponse| status.state() == NodeState::Halted && status.detail.contains(&entry);
        cluster.wait_status(2, "names the entry", halted).await?;
        ensure!(session.execute("add z 1").await?.response[..] == *b"8", "the others don't serve");
        cluster.remove_planted_faults(2);
        cluster.kill(&[2])?;
        cluster.restart(2).await?;
        cluster.expect_counter("z", 8).await?;
        cluster.verify().await?;
        Ok(())
    });
}

/// If the log is purged, the replica takes an image from a peer, and none with the wrong state.
#[test]
#[ignore = "a further case: make test-all"]
fn images_of_a_diverging_state_are_discarded() {
    scenario(async |s| {
        for mode in s.one_of(MODES) {
            let mut cluster = cluster(s, mode, OFTEN, 2, 1).await?;
            let loads = Load::several(&cluster, 1).await?;
            for replica in 0..3 {
                let purged = |status: &StatusResponse| status.purged_log_index > 0;
                cluster.wait_status(replica, "has dropped some of its log", purged).await?;
            }
            let (_, executed) = ask(&cluster, 0).await?;
            // The quarantine may be over before a status shows it.
            let found = format!("the first entry with another result is {}:", executed.log_index);
            wait_logged(&cluster, 2, 0, &found).await?;
            wait_healed(&cluster).await?;
            advance(&loads, 50).await?;
            // The planted fault would occur again after a restart if the request were replayed, so waits until an image
            // covers it.
            let imaged = |status: &StatusResponse| status.snapshot_log_index >= executed.log_index;
            cluster.wait_status(2, "has the request in an image", imaged).await?;
            // The node's folder now has the correct state.
            cluster.kill(&[2])?;
            cluster.restart(2).await?;
            settle(&cluster, loads).await?;
            cluster.expect_counter("z", 7).await?;
        }
        Ok(())
    });
}

/// The first peer that is asked reports a wrong digest for its image, which another node contradicts.
#[test]
#[ignore = "takes long: make test-all"]
fn image_contradicted_by_another_node_is_not_installed() {
    scenario(async |s| {
        let mut cluster = s.prepare_with(3, 0, OFTEN).await?;
        cluster.give_wrong_images(0);
        cluster.start_all().await?;
        cluster.init(&module("counter"), &[]).await?;
        let loads = Load::several(&cluster, 1).await?;
        let moved = cluster.replicator(&["member", "transfer", "n2"]).await?.exits(0)?;
        ensure!(moved.stdout.contains("n2"), "{moved:?}");
        for replica in 0..3 {
            let purged = |status: &StatusResponse| status.purged_log_index > 0;
            cluster.wait_status(replica, "has dropped some of its log", purged).await?;
        }
        cluster.kill(&[2])?;
        fs::remove_dir_all(&cluster[2].data_dir)?;
        advance(&loads, 50).await?;
        cluster.restart(2).await?;
        let whole = cluster.wait_whole_state(2).await?;
        ensure!(whole.from_node_id == "n2", "{whole:?}");
        settle(&cluster, loads).await?;
        Ok(())
    });
}
