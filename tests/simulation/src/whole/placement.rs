//! Checks claims about learners, replicas that never vote, and preferred primaries.

use std::{fs, time::Duration};

use replicator_client::proto as pb;
use tokio::time::Instant;

use super::{
    folder,
    host::{self, client_address},
    timing::{Stage, add, get, open},
};
use crate::{links, network, node::name, run::World as _};

const SECOND: Duration = Duration::from_secs(1);
/// The round trip to the far replica.
const FAR_MS: u64 = 200;

/// For majority mode. A voter is replaced by a far replica without a vote, which is promoted in the end.
pub(super) fn replica_without_a_vote_serves_and_delays_nothing(stage: &mut Stage) {
    let primary = stage.primary().0;
    let far = if primary == 2 { 1 } else { 2 };
    let settings = format!("votes = false\njoin = \"{}\"\n", network::address(primary));
    restart_with(stage, far, &settings);
    stage.cluster.replace_disk(far);
    stage.cluster.run_for(3 * SECOND);
    let refusal = status(stage, far).detail;
    assert!(refusal.contains("has a vote"), "{refusal}");
    links::set_round_trip(Some(far), stage.settings.hosts(), FAR_MS);
    stage.call(async move |client| {
        let request = pb::RemoveNodeRequest { node_id: name(far) };
        Ok(client.admin(&client_address(primary)).await?.remove_node(request).await?)
    });

    let assert_serves = |stage: &mut Stage, votes: bool| {
        stage.wait_ready();
        write_and_read(stage, far);
        let (members, disk) = (status(stage, primary).members, status(stage, far).disk_id);
        let disks = members.iter().filter(|member| member.node_id == name(far));
        let disks: Vec<_> = disks.map(|member| (member.disk_id, member.voter, member.never_votes)).collect();
        assert_eq!(disks, [(disk, votes, !votes)]);
    };
    assert_serves(stage, false);
    let took = write_and_read(stage, primary);
    assert!(took < Duration::from_millis(FAR_MS / 4), "a write and a read took {took:?}");
    stage.cluster.crash(far, SECOND, true);
    assert_serves(stage, false);

    stage.cluster.replace_disk(far);
    assert!(!promote(stage, primary, far), "a dead disk has got a vote");
    assert_serves(stage, false);
    assert!(promote(stage, primary, far));
    assert_serves(stage, true);
    stage.cluster.crash(far, SECOND, true);
    assert_serves(stage, true);
}

/// For majority mode. A far node that was started with `join` is removed while it catches up, and then restarted.
pub(super) fn removed_learner_does_not_return(stage: &mut Stage) {
    let primary = stage.primary().0;
    let far = if primary == 2 { 1 } else { 2 };
    let remove = |stage: &mut Stage| {
        stage.call(async move |client| {
            let request = pb::RemoveNodeRequest { node_id: name(far) };
            Ok(client.admin(&client_address(primary)).await?.remove_node(request).await?)
        })
    };
    let votes = |stage: &mut Stage, at| {
        status(stage, at).members.iter().find(|member| member.node_id == name(far)).map(|member| member.voter)
    };
    remove(stage);
    links::set_round_trip(Some(far), stage.settings.hosts(), 4 * FAR_MS);
    restart_with(stage, far, &format!("join = \"{}\"\n", network::address(primary)));
    stage.cluster.replace_disk(far);
    stage.cluster.run_for(2 * SECOND);
    let has_heard = (0..1_000).any(|_| {
        stage.cluster.run_for(SECOND / 50);
        votes(stage, far).is_some()
    });
    assert!(has_heard && votes(stage, primary) == Some(false), "the new disk is a learner");
    remove(stage);
    for when in ["while it runs", "after its restart"] {
        stage.cluster.run_for(15 * SECOND);
        assert_eq!(votes(stage, primary), None, "the removed learner has returned {when}");
        stage.cluster.crash(far, SECOND, false);
    }
    stage.cluster.replace_disk(far);
    stage.wait_ready();
}

/// Two nodes are preferred. One of them gets the role.
pub(super) fn role_returns_to_a_preferred_node(stage: &mut Stage) {
    let ordinary = stage.primary().0;
    let preferred = [1, 2].map(|step| (ordinary + step) % stage.settings.replicas);
    for host in preferred {
        restart_with(stage, host, "prefer_primary = true\n");
        stage.wait_ready();
    }
    assert_eq!(primary_after(stage, 15), ordinary, "no node has been healthy for long");
    let first = primary_after(stage, 20);
    assert!(preferred.contains(&first), "the primary is {}", name(first));
    let changes = stage.call(async move |client| {
        Ok(client.admin(&client_address(ordinary)).await?.list_changes(pb::ListChangesRequest {}).await?.into_inner())
    });
    assert!(format!("{changes:?}").contains("prefer_primary"), "{changes:?}");
}

/// The role stays with one of two preferred nodes. Then only that one is preferred, and keeps crashing.
pub(super) fn preference_does_not_make_the_role_flap(stage: &mut Stage) {
    let ordinary = stage.primary().0;
    role_returns_to_a_preferred_node(stage);
    let before = stage.primary();
    stage.cluster.run_for(35 * SECOND);
    assert_eq!(stage.primary(), before, "the role stays with a preferred node");

    let first = before.0;
    let second = [1, 2].map(|step| (ordinary + step) % stage.settings.replicas).into_iter().find(|at| *at != first);
    restart_with(stage, second.expect("two are preferred"), "");
    stage.wait_ready();
    for wait_s in [30, 60] {
        stage.cluster.crash(first, 3 * SECOND, false);
        stage.wait_ready();
        assert_ne!(primary_after(stage, wait_s - 5), first, "it must be healthy for {wait_s} s");
        assert_eq!(primary_after(stage, 10), first, "it has been healthy for {wait_s} s");
    }
}

fn primary_after(stage: &mut Stage, seconds: u32) -> usize {
    stage.cluster.run_for(seconds * SECOND);
    stage.primary().0
}

/// Restarts a node with these lines added to its original configuration.
pub(super) fn restart_with(stage: &mut Stage, at: usize, lines: &str) {
    let folder = folder().expect("the cluster runs");
    stage.cluster.crash(at, SECOND, false);
    host::configure(folder, at, &stage.settings).expect("there is room");
    let file = host::config_file(folder, at);
    let original = fs::read_to_string(&file).expect("it was just written");
    fs::write(file, format!("{lines}{original}")).expect("there is room");
}

pub(super) fn status(stage: &mut Stage, at: usize) -> pb::StatusResponse {
    stage.call(async move |client| Ok(client.status(&client_address(at), false).await?))
}

/// Returns whether the `primary` gives a vote to the `replica`.
fn promote(stage: &mut Stage, primary: usize, replica: usize) -> bool {
    stage.call(async move |client| {
        let request = pb::PromoteNodeRequest { node_id: name(replica) };
        Ok(client.admin(&client_address(primary)).await?.promote_node(request).await.is_ok())
    })
}

/// Checks that a node reads what it has written. Returns how long both took.
fn write_and_read(stage: &mut Stage, at: usize) -> Duration {
    stage.call(async move |client| {
        let node = &mut client.node(&client_address(at)).await?;
        let (session, began) = (open(node, 60 * SECOND).await?, Instant::now());
        let written = node.execute(add(&session, 1)).await?.into_inner().response;
        assert_eq!(node.query(get(pb::Consistency::Linearizable)).await?.into_inner().response, written);
        Ok(began.elapsed())
    })
}
