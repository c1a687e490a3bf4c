//! Converts a node's status to the protobuf response of the `Status` RPC.

use std::cmp::Reverse;

use bytes::Bytes;
use replicator_node::{Divergence, MethodLoad, Node, NodeCondition, NodeStatus, StartReport};
use replicator_proto::replicator::v1 as pb;
use replicator_replication::{ChainView, Images as _, Member, Placement, ReplicaRole};
use replicator_types::{DiskId, LogIndex};
use tonic::Status;

use super::{errors, micros, millis, modules::bytes_of};

/// Builds the response of the `Status` RPC. With `state_hash_wanted`, also hashes the whole state, which is slow.
/// `faults` are the servers' own problems, which the node doesn't know about.
pub(super) async fn status(
    node: &Node,
    state_hash_wanted: bool,
    mut faults: Vec<String>,
) -> Result<pb::StatusResponse, Status> {
    let mut status = node.status();
    let mut state_hash = 0;
    if state_hash_wanted && status.applied.active_module().is_some() {
        let (hash, applied) =
            node.requests.state_hash().await.map_err(|error| errors::error_with_details(node, error))?;
        // More entries may have been applied since, but the response describes the state that was hashed.
        status = NodeStatus { applied, ..node.status() };
        state_hash = hash.0;
    }
    let previous = status.applied.previous_module().map(bytes_of).unwrap_or_default();
    let chain = status.chain.take().map(|chain| chain_message(chain, &status.members));
    let history = status.cluster.map(|(cluster, lineage)| (Bytes::copy_from_slice(&cluster.0), lineage.0));
    let (cluster_id, lineage) = history.unwrap_or_default();
    faults.append(&mut status.faults);
    let round_trip = |(node_id, time)| pb::RoundTrip { node_id, round_trip_us: micros(time) };
    let backup_stores = backup_stores(node);
    Ok(pb::StatusResponse {
        node_id: node.config().name.to_string(),
        disk_id: node.identity.disk.0,
        incarnation: node.identity.incarnation.0,
        cluster_id,
        lineage,
        mode: node.config().mode.to_string(),
        state: match status.condition {
            NodeCondition::Blank => pb::NodeState::Blank,
            NodeCondition::Checking => pb::NodeState::Checking,
            NodeCondition::Halted => pb::NodeState::Halted,
            NodeCondition::Quarantined => pb::NodeState::Quarantined,
            NodeCondition::Running(ReplicaRole::Learner) => pb::NodeState::Learner,
            NodeCondition::Running(ReplicaRole::Follower) => pb::NodeState::Follower,
            NodeCondition::Running(ReplicaRole::Candidate) => pb::NodeState::Candidate,
            NodeCondition::Running(ReplicaRole::Primary) => pb::NodeState::Primary,
            NodeCondition::Running(ReplicaRole::Witness) => pb::NodeState::Witness,
        }
        .into(),
        starting: status.starting,
        excluded: status.excluded,
        overloaded: status.load.is_overloaded,
        busy_methods: busy_methods(&status.load.methods),
        unready: Some(node.why_not_ready().unwrap_or_default()),
        detail: [&faults[..], &status.advice[..]].concat().join("; "),
        faults,
        advice: status.advice,
        round_trips: status.round_trips.into_iter().map(round_trip).collect(),
        flush_us: micros(status.flush_time),
        epoch: status.epoch.0,
        primary_node_id: status.primary.as_ref().map(|primary| primary.node.clone()).unwrap_or_default(),
        primary_address: status.primary.map(|primary| primary.client_address).unwrap_or_default(),
        last_log_index: status.last.0,
        durable_log_index: status.durable.0,
        committed_log_index: status.committed.0,
        applied_log_index: status.applied.index().unwrap_or_default().0,
        state_digest: status.applied.digest.0,
        state_hash,
        module_sha256: status.applied.active_module().map(bytes_of).unwrap_or_default(),
        module_description: status.applied.module,
        engine: replicator_machine::engine_fingerprint(),
        sessions: status.applied.sessions,
        memory_bytes: status.applied.memory_bytes,
        traps: status.applied.traps,
        members: status.members.iter().map(|(m, matched)| member(m, *matched)).collect(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        peer_address: node.config().peer_address.to_string(),
        chain,
        witness: node.config().witness,
        joins_without_vote: node.config().placement == Placement::NeverVotes,
        restart: Some(restart_message(node.restarting.start_report())),
        snapshot_log_index: node.images.newest().map_or(0, |image| image.position.index.0),
        purged_log_index: status.purged.unwrap_or_default().0,
        disk_free_bytes: status.room.free_bytes,
        disk_full: !status.room.open,
        module_since_log_index: status.applied.modules.last().map_or(0, |span| span.from.index.0),
        previous_module_sha256: previous,
        awaited_engine: status.applied.awaited_engine.unwrap_or_default(),
        swap: node.modules.describe_swap().unwrap_or_default(),
        module_paused_us: status.applied.last_switch.map_or(0, |(_, paused)| micros(paused)),
        divergence: status.divergence.map(|found| divergence_message(&found)),
        refusal: status.refusal.unwrap_or_default(),
        write_refusal: status.write_refusal.unwrap_or_default(),
        build: status.build.to_owned(),
        feature_level: status.applied.level.into(),
        upgrade_held: status.upgrade_held,
        open: node.config().tls.is_none(),
        host_memory_limit_bytes: replicator_machine::host_memory_limit().unwrap_or_default(),
        backup: (!backup_stores.is_empty())
            .then(|| pb::ContinuousBackup { age_ms: backup_stores.iter().filter_map(|store| store.age_ms).min() }),
        backup_stores,
        saved_snapshot_time_us: Some(node.images.last_backup_us().unwrap_or_default()),
        pending_fetches: status.applied.fetches.len() as u64,
    })
}

fn backup_stores(node: &Node) -> Vec<pb::BackupStore> {
    let (stores, now_us) = (node.images.backup_stores(), node.environment.clock.now_us());
    let messages = stores.expected().map(|store| {
        let (record, faults) = (&store.record, store.faults(now_us).into_iter());
        pb::BackupStore {
            name: record.name.clone(),
            revision: record.terms.revision,
            history: record.terms.history.clone().unwrap_or_default().0,
            first_time_us: record.span.map(|span| span.first_us),
            last_time_us: record.span.map(|span| span.last_us),
            gaps: record.span.map_or(0, |span| span.gaps),
            age_ms: store.age(now_us).map(|age| age.as_millis() as u64),
            faults: faults.map(|(kind, message)| pb::BackupFault { kind: kind.name().to_owned(), message }).collect(),
            verification: store.verification.as_ref().map(|verification| pb::BackupVerification {
                age_ms: verification.passed_us.map(|passed_us| now_us.abs_diff(passed_us) / 1_000),
            }),
        }
    });
    messages.collect()
}

/// Lists the methods that have running or queued calls, busiest first.
fn busy_methods(methods: &[MethodLoad]) -> Vec<pb::BusyMethod> {
    let mut busy: Vec<&MethodLoad> = methods.iter().filter(|method| count_calls(method) > 0).collect();
    busy.sort_by_key(|method| Reverse(count_calls(method)));
    let messages = busy.into_iter().map(|method| pb::BusyMethod {
        name: method.name.clone().unwrap_or_default(),
        running_requests: method.requests.running,
        waiting_requests: method.requests.waiting,
        running_queries: method.queries.running,
        waiting_queries: method.queries.waiting,
    });
    messages.collect()
}

fn count_calls(MethodLoad { requests, queries, .. }: &MethodLoad) -> u64 {
    requests.running + requests.waiting + queries.running + queries.waiting
}

fn member(member: &Member, matched: LogIndex) -> pb::Member {
    pb::Member {
        node_id: member.node.clone(),
        disk_id: member.disk.0,
        client_address: member.client_address.clone(),
        peer_address: member.peer_address.clone(),
        voter: member.voter,
        witness: member.witness,
        never_votes: member.never_votes(),
        prefer_primary: member.is_preferred(),
        matched_log_index: matched.0,
    }
}

fn chain_message(chain: ChainView, members: &[(Member, LogIndex)]) -> pb::Chain {
    let name = |disk: DiskId| {
        let member = members.iter().find(|(member, _)| member.disk == disk);
        member.map(|(member, _)| member.node.clone()).unwrap_or_default()
    };
    pb::Chain {
        epoch: chain.epoch.0,
        members: chain
            .members
            .iter()
            .map(|life| pb::ChainMember {
                node_id: name(life.disk),
                disk_id: life.disk.0,
                incarnation: life.incarnation.0,
            })
            .collect(),
        sealed_epoch: chain.sealed.0,
        link: chain.link.map(|link| pb::ChainLink {
            node_id: name(link.to),
            sent_log_index: link.sent.0,
            received_log_index: link.received.0,
            durable_log_index: link.durable.0,
            silent_ms: millis(chain.tick * link.silent_ticks),
        }),
        detail: chain.detail,
        coordinator_node_id: chain.coordinator.map(name).unwrap_or_default(),
    }
}

fn restart_message(restart: StartReport) -> pb::Restart {
    let peer = |(node_id, clock): (String, LogIndex)| pb::PeerClock { node_id, log_index: clock.0 };
    pb::Restart {
        own_log_index: restart.own.0,
        peers: restart.peers.into_iter().map(peer).collect(),
        snapshot_log_index: restart.image.0,
        caught_up: restart.caught_up_ms.is_some(),
        took_ms: restart.caught_up_ms.unwrap_or_default(),
        whole_state: restart.fetched.map(|whole| pb::WholeState {
            from_node_id: whole.from,
            log_index: whole.position.index.0,
            bytes: whole.bytes.0,
            bytes_total: whole.bytes.1,
            took_ms: millis(whole.took),
            entered: whole.is_loaded,
        }),
        repaired: restart.repaired,
    }
}

fn divergence_message(found: &Divergence) -> pb::Divergence {
    pb::Divergence {
        outvoted: found.outvoted,
        against_node_ids: found.against.iter().map(|(node, _)| node.clone()).collect(),
        answers_differ: found.answers,
        equal_log_index: found.equal.unwrap_or_default().0,
        log_index: found.index.0,
        exact: found.exact,
        digest: found.here.0,
        digest_there: found.there.0,
        request: found.request.as_ref().map(|request| pb::DivergentRequest {
            session_id: Bytes::copy_from_slice(&request.session.0),
            sequence: request.sequence.0,
            sha256: Bytes::copy_from_slice(&request.sha256),
            bytes: request.bytes,
            preview: request.preview.clone(),
        }),
        found_us: found.found_us,
    }
}

#[cfg(test)]
mod tests {
    use replicator_node::Activity;

    use super::*;

    #[test]
    fn busiest_method_is_first_and_idle_ones_are_omitted() {
        let method = |name: &str, waiting| {
            let queries = Activity { running: 0, waiting, total_seconds: 1.0 };
            MethodLoad { name: Some(name.to_owned()), share: 0.0, requests: Activity::default(), queries }
        };
        let busy = busy_methods(&[method("count", 1), method("search", 0), method("report", 9)]);
        let busy: Vec<_> = busy.iter().map(|method| (method.name.as_str(), method.waiting_queries)).collect();
        assert_eq!(busy, [("report", 9), ("count", 1)]);
    }
}
