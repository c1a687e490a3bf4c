//! Checks claims about time, and about what doesn't happen. With real processes, such checks would fail whenever the
//! machine is busy. In virtual time they always have the same result.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use replicator_client::{
    CallChannel, Client, ErrorReason,
    proto::{self as pb, replicator_service_client::ReplicatorServiceClient},
};
use tokio::time::{Instant, sleep};
use tonic::{Request, Status};

use super::{
    access, clients,
    cluster::Cluster,
    copies, distance,
    host::{Settings, client_address},
    operator::{self, Result},
    overload,
    placement::{self, status},
    sickness,
};
use crate::{
    events::fail,
    network,
    node::name,
    run::World as _,
    system::{lock, now_ns, ns},
    ways,
};

/// Checks a claim on a new cluster that runs the module `counter`, or `workload` for the claim `access`.
pub(super) type Claim = fn(&mut Stage);

/// The claims, by the name that `--claim` takes.
pub(super) const CLAIMS: [(&str, Claim); 29] = [
    ("access", access::no_decision_comes_from_an_old_state),
    ("copies", copies::stale_copy_stops_and_changes_nothing),
    ("copies-far-away", copies::far_copy_of_a_lone_voter_serves_no_client),
    ("copies-with-learner", copies::copy_that_has_elected_itself_overwrites_no_log),
    ("dead-follower", dead_follower_causes_no_election),
    ("transfer", transfer_refuses_no_call),
    ("refused-transfer", refused_transfer_is_not_carried_out_later),
    ("removal", removal_refuses_no_call_at_other_nodes),
    ("cut-coordinator", coordinator_that_reaches_no_member_is_replaced),
    ("cut-witnesses", chain_keeps_its_copies_although_no_witness_reaches_them),
    ("restarted-coordinator", power_loss_of_the_coordinator_keeps_the_epoch),
    ("undone-addition", disk_joins_again_after_its_addition_was_undone),
    ("last-copy", new_disk_does_not_replace_the_last_copy),
    ("removed-learner", placement::removed_learner_does_not_return),
    ("idle-session", only_idle_sessions_expire),
    ("downtime", downtime_expires_no_session),
    ("no-majority", calls_without_a_majority_fail_by_their_deadline),
    ("overload", overload_is_refused_and_the_rest_is_served),
    ("distance", distance::distance_costs_only_round_trips),
    ("thin-link", distance::large_write_on_thin_links_keeps_the_primary),
    ("dead-connection", distance::chain_replaces_a_dead_connection),
    ("slow-handover", distance::primary_leaves_despite_distance_and_slow_disks),
    ("lagging-successor", distance::transfer_waits_for_a_lagging_successor),
    ("slow-disks", distance::no_work_piles_up_at_slow_disks),
    ("stuck-follower", sickness::no_change_depends_on_a_stuck_follower),
    ("slow-follower", sickness::stopping_primary_chooses_the_fast_disk),
    ("no-vote", placement::replica_without_a_vote_serves_and_delays_nothing),
    ("preferred", placement::role_returns_to_a_preferred_node),
    ("flapping", placement::preference_does_not_make_the_role_flap),
];

/// How long a step of a claim may take.
pub(super) const STEP_MAX: Duration = Duration::from_secs(60);
/// The time to live of sessions that shall expire.
const SHORT_TTL: Duration = Duration::from_secs(3);
/// The deadline of calls that can't succeed.
const SHORT_DEADLINE: Duration = Duration::from_secs(1);

/// How many writes and reads the pinned clients have completed.
static PINNED_CALLS: AtomicU64 = AtomicU64::new(0);

/// The cluster on which a claim is checked.
pub(super) struct Stage {
    pub(super) cluster: Cluster,
    pub(super) settings: Settings,
    /// How many hosts, from the first on, belong to the cluster.
    pub(super) members: usize,
    /// The deadline of the calls of pinned clients. None: the default of the nodes.
    pub(super) deadline: Option<Duration>,
}

/// Founds the cluster, and checks a claim. Fails the run if it doesn't hold.
pub(super) fn check(claim: Claim, cluster: Cluster, settings: Settings, module: Bytes) {
    let mut stage = Stage { cluster, settings, members: settings.founders(), deadline: None };
    stage.call(async move |client| operator::found_cluster(&client, settings, module).await);
    stage.wait_ready();
    claim(&mut stage);
}

fn dead_follower_causes_no_election(stage: &mut Stage) {
    let (primary, epoch) = stage.primary();
    stage.pin_clients([primary]);
    stage.cluster.crash((primary + 1) % stage.settings.replicas, Duration::from_secs(2), false);
    stage.advance();
    stage.wait_ready();
    stage.advance();
    assert_eq!(stage.primary(), (primary, epoch), "the primary and its epoch");
}

fn transfer_refuses_no_call(stage: &mut Stage) {
    stage.pin_clients(0..stage.settings.replicas);
    for _ in 0..4 {
        let next = (stage.primary().0 + 1) % stage.settings.replicas;
        stage.transfer(next);
        stage.advance();
        assert_eq!(stage.primary().0, next, "the primary after a transfer");
    }
}

/// For chains. The successor is down, and starts just after the refusal.
fn refused_transfer_is_not_carried_out_later(stage: &mut Stage) {
    let primary = stage.primary().0;
    let next = if primary == 1 { 2 } else { 1 };
    stage.cluster.crash(next, STEP_MAX, false);
    stage.cluster.run_for(Duration::from_secs(1));
    assert_eq!(stage.chain().coordinator_node_id, name(primary), "the coordinator gets its own node's request");
    let refusal = stage.call(async move |client| {
        let request = pb::TransferPrimaryRequest { node_id: name(next) };
        Ok(client.admin(&client_address(primary)).await?.transfer_primary(request).await.err().ok_or("no refusal")?)
    });
    assert!(refusal.message().contains("is not in the chain"), "{refusal}");
    stage.cluster.crash(next, Duration::from_millis(100), false);
    stage.cluster.run_for(Duration::from_secs(6));
    assert_eq!(stage.chain().members.len(), stage.settings.replicas, "the successor has returned");
    assert_eq!(stage.primary().0, primary, "the primary after a refused transfer");
}

/// For chains. Removes the primary, and then the tail.
fn removal_refuses_no_call_at_other_nodes(stage: &mut Stage) {
    assert_eq!(stage.primary().0, 0, "a new chain begins at its first node");
    stage.pin_clients([1]);
    for leaving in [0, 2] {
        stage.call(async move |client| {
            let request = pb::RemoveNodeRequest { node_id: name(leaving) };
            Ok(client.admin(&client_address(1)).await?.remove_node(request).await?)
        });
        stage.advance();
        stage.cluster.crash(leaving, Duration::from_secs(1 << 30), false);
        stage.advance();
    }
}

/// For a chain with two witnesses. The coordinator keeps its majority: both witnesses, and a replica that was left out.
fn coordinator_that_reaches_no_member_is_replaced(stage: &mut Stage) {
    let cut_from_members = |host| {
        for member in [0, 1] {
            ways::cut(host, member, 10 * STEP_MAX);
            ways::cut(member, host, 10 * STEP_MAX);
        }
    };
    cut_from_members(2);
    stage.cluster.run_for(Duration::from_secs(5));
    let chain = stage.chain();
    assert!(chain.members.iter().all(|member| member.node_id != name(2)), "{chain:?}");
    let coordinator = [3, 4].into_iter().find(|host| name(*host) == chain.coordinator_node_id);
    cut_from_members(coordinator.unwrap_or_else(|| fail("no witness is the coordinator")));
    stage.cluster.crash(1, Duration::from_secs(1), false);
    stage.cluster.run_for(Duration::from_secs(15));
    stage.pin_clients([0, 1]);
}

/// For a chain with two witnesses, which both reach only the tail. That one reaches all, and can coordinate.
fn chain_keeps_its_copies_although_no_witness_reaches_them(stage: &mut Stage) {
    stage.cluster.run_for(Duration::from_secs(3));
    for (witness, member) in [(3, 0), (3, 1), (4, 0), (4, 1)] {
        ways::cut(witness, member, 10 * STEP_MAX);
        ways::cut(member, witness, 10 * STEP_MAX);
    }
    stage.cluster.run_for(Duration::from_secs(20));
    let chain =
        stage.call(async |client| Ok(client.status(&client_address(2), false).await?.chain.ok_or("no chain")?));
    assert_eq!((chain.members.len(), chain.coordinator_node_id), (3, name(2)), "the length and the coordinator");
    stage.pin_clients(0..3);
}

/// For a chain with two witnesses, of which one stays down. So the other witness coordinates again soon after each of
/// its power losses, which close no connection.
fn power_loss_of_the_coordinator_keeps_the_epoch(stage: &mut Stage) {
    stage.cluster.crash(4, 10 * STEP_MAX, false);
    stage.cluster.run_for(Duration::from_secs(5));
    let before = stage.primary();
    for downtime_ms in [10, 100, 300, 600, 1_000, 1_500] {
        assert_eq!(stage.chain().coordinator_node_id, name(3), "the coordinator");
        stage.cluster.crash(3, Duration::from_millis(downtime_ms), true);
        stage.cluster.run_for(Duration::from_millis(6_300));
        assert_eq!(stage.primary(), before, "the primary and its epoch after a downtime of {downtime_ms} ms");
    }
}

/// For a chain with two witnesses. The coordinator adds a new disk just after it was cut off, and that disk restarts.
fn disk_joins_again_after_its_addition_was_undone(stage: &mut Stage) {
    const NEW: usize = 2;
    stage.cluster.crash(NEW, STEP_MAX, false);
    stage.cluster.run_for(Duration::from_secs(10));
    let coordinator = if stage.chain().coordinator_node_id == name(3) { 3 } else { 4 };
    stage.cluster.replace_disk(NEW);
    stage.cluster.run_for(Duration::from_millis(1_280)); // The node starts after a second, and asks 300 ms later.
    for other in (0..5).filter(|host| ![NEW, coordinator].contains(host)) {
        network::forget_connections(coordinator, other);
        ways::cut(coordinator, other, Duration::from_secs(4));
    }
    stage.cluster.run_for(Duration::from_millis(250));
    let disk = status(stage, NEW).disk_id;
    let votes =
        |stage: &mut Stage, at| status(stage, at).members.iter().find(|it| it.disk_id == disk).map(|it| it.voter);
    assert_eq!(votes(stage, coordinator), Some(false), "the new disk is a learner");
    assert_eq!(votes(stage, NEW), None, "the new disk stays blank until its addition is committed");
    stage.cluster.crash(NEW, Duration::from_secs(6), false);
    stage.cluster.run_for(Duration::from_secs(5));
    assert_eq!(votes(stage, coordinator), None, "the addition is undone");
    stage.wait_ready();
    assert_eq!(votes(stage, coordinator), Some(true), "the new disk is a voter");
}

/// For a chain with two witnesses. Its last member returns with a blank disk, while a majority of the voters runs.
fn new_disk_does_not_replace_the_last_copy(stage: &mut Stage) {
    let old = status(stage, 0).disk_id;
    for host in [2, 1] {
        stage.cluster.crash(host, 10 * STEP_MAX, false);
        stage.cluster.run_for(Duration::from_secs(3));
    }
    assert_eq!(stage.chain().members.len(), 1, "the length of the chain");
    stage.cluster.replace_disk(0);
    [1, 2].into_iter().for_each(|host| stage.cluster.crash(host, Duration::from_secs(1), false));
    stage.cluster.run_for(Duration::from_secs(15));
    let disks = status(stage, 3).members.into_iter().filter(|member| member.node_id == name(0));
    assert_eq!(disks.map(|member| member.disk_id).collect::<Vec<_>>(), [old], "the disks of n1");
    let refusal = status(stage, 0).detail;
    assert!(refusal.contains("the only complete copy"), "{refusal}");
}

fn only_idle_sessions_expire(stage: &mut Stage) {
    let replicas = stage.settings.replicas;
    stage.call(async move |client| {
        let node = &mut client.node(&client_address(0)).await?;
        let (idle, kept, busy) =
            (open(node, SHORT_TTL).await?, open(node, SHORT_TTL).await?, open(node, SHORT_TTL).await?);
        node.execute(add(&idle, 1)).await?;
        for sequence in 1..=20 {
            sleep(SHORT_TTL / 3).await;
            node.keep_alive(pb::KeepAliveRequest { session_id: kept.clone() }).await?;
            node.execute(add(&busy, sequence)).await?;
        }
        for host in 0..replicas {
            // The first request was executed, and the second one is new.
            for sequence in [1, 2] {
                let repeated = client.node(&client_address(host)).await?.execute(add(&idle, sequence)).await;
                assert_eq!(reason(repeated), Some(ErrorReason::SessionExpired), "request {sequence} at {}", name(host));
            }
        }
        assert_eq!(node.execute(add(&kept, 1)).await?.into_inner().response, "22");
        Ok(())
    });
}

fn downtime_expires_no_session(stage: &mut Stage) {
    let session = stage.call(async |client| open(&mut client.node(&client_address(0)).await?, SHORT_TTL).await);
    (0..stage.settings.hosts()).for_each(|host| stage.cluster.crash(host, 10 * SHORT_TTL, false));
    stage.wait_ready();
    stage.call(async move |client| Ok(client.node(&client_address(1)).await?.execute(add(&session, 1)).await?));
}

/// First only the primary is left, and then only a follower.
fn calls_without_a_majority_fail_by_their_deadline(stage: &mut Stage) {
    for (behind_primary, value) in [(0, "1"), (1, "3")] {
        let left = (stage.primary().0 + behind_primary) % stage.settings.replicas;
        let session = stage.call(async move |client| {
            let node = &mut client.node(&client_address(left)).await?;
            let session = open(node, STEP_MAX).await?;
            assert_eq!(node.execute(add(&session, 1)).await?.into_inner().response, value);
            Ok(session)
        });
        let others = (0..stage.settings.hosts()).filter(|host| *host != left);
        others.for_each(|host| stage.cluster.crash(host, 5 * SHORT_DEADLINE, false));
        let write = add(&session, 2);
        let repeated = write.clone();
        stage.call(async move |client| {
            let (mut node, began) = (client.node(&client_address(left)).await?, Instant::now());
            // A node's own error has a reason, and that of the client's timer has none.
            let written = reason(node.execute(hurried(write)).await);
            assert!(matches!(written, Some(ErrorReason::OutcomeUnknown | ErrorReason::NotReady)), "{written:?}");
            assert_eq!(
                reason(node.query(hurried(get(pb::Consistency::Linearizable))).await),
                Some(ErrorReason::NotReady)
            );
            assert!(began.elapsed() <= 2 * SHORT_DEADLINE, "the two calls took {:?}", began.elapsed());
            assert_eq!(node.query(get(pb::Consistency::Local)).await?.into_inner().response, value);
            Ok(())
        });
        stage.wait_ready();
        stage.call(async move |client| Ok(client.node(&client_address(left)).await?.execute(repeated).await?));
    }
    let read = stage.call(async |client| {
        Ok(client.node(&client_address(0)).await?.query(get(pb::Consistency::Linearizable)).await?)
    });
    assert_eq!(read.into_inner().response, "4", "each repeated write is executed once");
}

/// First the requests enter at one node, and then at three.
fn overload_is_refused_and_the_rest_is_served(stage: &mut Stage) {
    let settings = stage.settings;
    stage.call(async |client| overload::check_late_call(&client).await);
    for hosts in [1, 3] {
        stage.call(async move |client| overload::check_service(&client, settings, hosts).await);
    }
}

impl Stage {
    /// Returns the chain as the first node knows it.
    pub(super) fn chain(&mut self) -> pb::Chain {
        self.call(async |client| Ok(client.status(&client_address(0), false).await?.chain.ok_or("no chain")?))
    }

    /// Asks the primary to pass its role to the host `to`.
    pub(super) fn transfer(&mut self, to: usize) {
        let primary = self.primary().0;
        self.call(async move |client| {
            let request = pb::TransferPrimaryRequest { node_id: name(to) };
            Ok(client.admin(&client_address(primary)).await?.transfer_primary(request).await?)
        });
    }

    /// Runs `work` with a new client, and returns its result. An error fails the run.
    pub(super) fn call<T: Send + 'static>(
        &mut self,
        work: impl AsyncFnOnce(Client) -> Result<T> + Send + 'static,
    ) -> T {
        let result = Arc::new(Mutex::new(None));
        let (settings, shared) = (self.settings, result.clone());
        clients::spawn(async move || {
            let done = work(clients::connect(settings)).await;
            *lock(&shared) = Some(done.unwrap_or_else(|error| fail(&format!("a call has failed: {error}"))));
        });
        self.cluster.wait_until(STEP_MAX, || lock(&result).is_some());
        let done = lock(&result).take();
        done.unwrap_or_else(|| fail("a call doesn't end"))
    }

    pub(super) fn wait_ready(&mut self) {
        let (members, deadline) = (self.members, now_ns() + ns(STEP_MAX - Duration::from_secs(1)));
        self.call(async move |client| {
            while let Some(unready) = operator::find_unready(&client, members).await {
                if now_ns() > deadline {
                    fail(&unready);
                }
                sleep(Duration::from_millis(100)).await;
            }
            Ok(())
        });
    }

    /// Returns the host of the primary, and its epoch.
    pub(super) fn primary(&mut self) -> (usize, u64) {
        let status = self.call(async |client| Ok(client.status(&client_address(0), false).await?));
        let primary = (0..self.settings.replicas).find(|host| name(*host) == status.primary_node_id);
        (primary.unwrap_or_else(|| fail("there is no primary")), status.epoch)
    }

    /// Starts a client for each host, which writes and reads only there, and tries no call again. A refused call fails
    /// the run.
    pub(super) fn pin_clients(&mut self, hosts: impl IntoIterator<Item = usize>) {
        let (settings, deadline) = (self.settings, self.deadline);
        for host in hosts {
            clients::spawn(async move || {
                if let Err(error) = write_and_read(&clients::connect(settings), host, deadline).await {
                    fail(&format!("{} has refused a call: {error}", name(host)));
                }
            });
        }
        self.advance();
    }

    /// Lets half a second pass, in which the pinned clients must get answers.
    fn advance(&mut self) {
        let before = PINNED_CALLS.load(Relaxed);
        self.cluster.run_for(Duration::from_millis(500));
        assert!(PINNED_CALLS.load(Relaxed) >= before + 20, "the clients have hardly got any answers");
    }
}

async fn write_and_read(client: &Client, host: usize, deadline: Option<Duration>) -> Result<()> {
    let node = &mut client.node(&client_address(host)).await?;
    let session = open(node, STEP_MAX).await?;
    for sequence in 1.. {
        node.execute(within(deadline, pb::ExecuteRequest { acked_below: sequence, ..add(&session, sequence) })).await?;
        node.query(within(deadline, get(pb::Consistency::Linearizable))).await?;
        PINNED_CALLS.fetch_add(2, Relaxed);
        sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}

pub(super) async fn open(node: &mut ReplicatorServiceClient<CallChannel>, ttl: Duration) -> Result<Bytes> {
    let request = pb::OpenSessionRequest { ttl_ms: ttl.as_millis().try_into()? };
    Ok(node.open_session(request).await?.into_inner().session_id)
}

pub(super) fn add(session: &Bytes, sequence: u64) -> pb::ExecuteRequest {
    pb::ExecuteRequest { session_id: session.clone(), sequence, acked_below: 0, request: "add x 1".into() }
}

pub(super) fn get(consistency: pb::Consistency) -> pb::QueryRequest {
    pb::QueryRequest { request: "get x".into(), consistency: consistency.into(), ..pb::QueryRequest::default() }
}

fn hurried<T>(message: T) -> Request<T> {
    within(Some(SHORT_DEADLINE), message)
}

fn within<T>(deadline: Option<Duration>, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(deadline) = deadline {
        request.set_timeout(deadline);
    }
    request
}

/// Returns why a node has refused a call. None if the call has succeeded, or has failed without a reason.
fn reason<T>(answer: std::result::Result<T, Status>) -> Option<ErrorReason> {
    pb::Error::of(&answer.err()?).map(|error| error.reason())
}
