//! Asks all nodes for their status, and waits for a far node longer than for a near one that hangs.
//!
//! A node's distance is known from the round trips that the others report, and from the time that answers take to reach
//! this machine. A node of which neither is known may be anywhere.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use replicator_client::Client;
use replicator_proto::replicator::v1::StatusResponse;
use tokio::time::{Instant, timeout_at};

use super::{NodeSurvey, answers, not_ready};
use crate::failure;

/// Connecting with TLS and asking takes at most this many round trips.
const ROUND_TRIPS: u32 = 5;
/// The round trip that is assumed until there is a measurement.
const UNKNOWN_ROUND_TRIP: Duration = Duration::from_secs(1);
/// How long a node may take for its status. The time for its measured distance is added.
const WORK_MAX: Duration = Duration::from_secs(2);
/// The whole time for a node whose distance is unknown.
pub(super) const UNKNOWN_NODE_MAX: Duration = WORK_MAX.saturating_add(UNKNOWN_ROUND_TRIP.saturating_mul(ROUND_TRIPS));
/// How long further answers are awaited when there are enough, at least. Healthy nodes then give the same result each time.
const GRACE_MIN: Duration = Duration::from_millis(250);

/// Requests the status of the endpoints, and of further members that they name. Each has the client's whole deadline,
/// except for a replica without a vote that the other nodes don't reach either.
pub async fn survey(client: &Client, endpoints: &[String]) -> Vec<NodeSurvey> {
    let is_enough = |nodes: &[NodeSurvey]| {
        let is_open = |address: &String| nodes.iter().all(|node| node.endpoint != *address);
        let mut open = endpoints.iter().cloned().chain(find_missing_members(nodes)).filter(is_open);
        open.all(|address| is_lost_replica(&address, nodes))
    };
    Surveyor::patient().survey_until(client, endpoints, is_enough).await
}

/// Whether `address` belongs to a replica without a vote that doesn't answer a node that is ready.
fn is_lost_replica(address: &str, nodes: &[NodeSurvey]) -> bool {
    answers(nodes).filter(|(_, status)| not_ready(status).is_none()).any(|(_, status)| {
        let mut replicas = status.members.iter().filter(|it| it.never_votes && it.client_address == address);
        replicas.any(|replica| status.round_trips.iter().all(|trip| trip.node_id != replica.node_id))
    })
}

/// Surveys the nodes, and gives up on those whose distance doesn't explain their silence.
pub(crate) struct Surveyor {
    /// How long a node may take besides the time for its distance. None leaves the limit to the client.
    work_max: Option<Duration>,
    /// How long the last answer of each endpoint took.
    took: HashMap<String, Duration>,
}

impl Default for Surveyor {
    fn default() -> Self {
        Self::new(WORK_MAX)
    }
}

impl Surveyor {
    pub(crate) fn new(work_max: Duration) -> Self {
        Self { work_max: Some(work_max), took: HashMap::new() }
    }

    /// Creates a surveyor that leaves the time limit to the client.
    pub(super) fn patient() -> Self {
        Self { work_max: None, took: HashMap::new() }
    }

    /// Requests the status of the endpoints, and of further members that they name.
    pub(crate) async fn survey(&mut self, client: &Client, endpoints: &[String]) -> Vec<NodeSurvey> {
        self.survey_until(client, endpoints, |_| false).await
    }

    /// Like [`Self::survey`], but soon gives up on the other nodes when `is_enough` holds for those that have answered.
    pub(super) async fn survey_until(
        &mut self,
        client: &Client,
        endpoints: &[String],
        is_enough: impl Fn(&[NodeSurvey]) -> bool,
    ) -> Vec<NodeSurvey> {
        let (mut nodes, mut calls) = (Vec::<NodeSurvey>::new(), FuturesUnordered::new());
        // The addresses that haven't answered yet, and when each was asked.
        let mut awaited = BTreeMap::<String, Instant>::new();
        let (began, mut grace_end) = (Instant::now(), None);
        loop {
            for address in endpoints.iter().cloned().chain(find_missing_members(&nodes)) {
                // After a restore, members that haven't joined yet have no client address.
                let is_new = !address.is_empty() && nodes.iter().all(|node| node.endpoint != address);
                if is_new && !awaited.contains_key(&address) {
                    awaited.insert(address.clone(), Instant::now());
                    calls.push(ask_node(client, address));
                }
            }
            let needless = find_second_addresses(&nodes, endpoints);
            if awaited.keys().all(|address| needless.contains(address)) {
                break;
            }
            if is_enough(&nodes) {
                grace_end.get_or_insert_with(|| Instant::now() + began.elapsed().max(GRACE_MIN));
            }
            let limits =
                awaited.iter().map(|(address, at)| Some(*at + self.work_max? + self.travel_time(address, &nodes)));
            let next = match limits.max().flatten().into_iter().chain(grace_end).min() {
                Some(end) => timeout_at(end, calls.next()).await.ok().flatten(),
                None => calls.next().await,
            };
            let Some(node) = next else { break };
            let asked_at = awaited.remove(&node.endpoint).expect("each address is asked once");
            if node.status.is_ok() {
                self.took.insert(node.endpoint.clone(), asked_at.elapsed());
            }
            nodes.push(node);
        }
        nodes.extend(awaited.into_iter().map(|(endpoint, asked_at)| NodeSurvey {
            endpoint,
            status: Err(format!("no answer in time ({:.1} s)", asked_at.elapsed().as_secs_f64())),
        }));
        if answers(&nodes).next().is_none() {
            self.took.clear(); // This machine's own link may have become slower.
        }
        let needless = find_second_addresses(&nodes, endpoints);
        nodes.retain(|node| !needless.contains(&node.endpoint));
        nodes.sort_by_key(|node| {
            node.status.as_ref().map_or_else(|_| (true, node.endpoint.clone()), |s| (false, s.node_id.clone()))
        });
        nodes
    }

    /// Estimates how long a call to `address` may be on its way. That is no longer than by way of a node that answers.
    fn travel_time(&self, address: &str, nodes: &[NodeSurvey]) -> Duration {
        let mut members = answers(nodes).flat_map(|(_, status)| &status.members);
        let is_known = self.took.contains_key(address) || members.any(|member| member.client_address == address);
        let unknown = (!is_known).then_some(UNKNOWN_ROUND_TRIP);
        let round_trip = answers(nodes).map(|(_, status)| longest_round_trip(status)).chain(unknown).max();
        ROUND_TRIPS * round_trip.unwrap_or_default() + self.took.values().copied().max().unwrap_or_default()
    }
}

async fn ask_node(client: &Client, endpoint: String) -> NodeSurvey {
    let status = client.status(&endpoint, false).await.map_err(|error| failure::join_messages(&error.into()));
    NodeSurvey { endpoint, status }
}

/// Returns the client addresses of the members that haven't answered.
fn find_missing_members(nodes: &[NodeSurvey]) -> Vec<String> {
    let has_answered = |name: &str| answers(nodes).any(|(_, status)| status.node_id == name);
    let members = answers(nodes).flat_map(|(_, status)| &status.members);
    members.filter(|member| !has_answered(&member.node_id)).map(|member| member.client_address.clone()).collect()
}

/// Returns the addresses that weren't `given`, of members that have answered at an address that was.
fn find_second_addresses(nodes: &[NodeSurvey], given: &[String]) -> Vec<String> {
    let is_given = |address: &str| given.iter().any(|endpoint| endpoint == address);
    let has_answered = |name: &str| answers(nodes).any(|(at, status)| status.node_id == name && is_given(at));
    let members = answers(nodes).flat_map(|(_, status)| &status.members);
    let second = members.filter(|member| has_answered(&member.node_id) && !is_given(&member.client_address));
    second.map(|member| member.client_address.clone()).collect()
}

/// Returns the longest round trip that a node has measured, or zero.
pub(crate) fn longest_round_trip(status: &StatusResponse) -> Duration {
    Duration::from_micros(status.round_trips.iter().map(|trip| trip.round_trip_us).max().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use replicator_proto::replicator::v1 as pb;

    use super::*;

    #[test]
    fn node_gets_time_for_its_distance() {
        let n1 = |round_trip_us| {
            let members = vec![pb::Member { client_address: "at-n2".into(), ..Default::default() }];
            let round_trips = vec![pb::RoundTrip { node_id: "n2".into(), round_trip_us }];
            let status = Ok(StatusResponse { members, round_trips, ..Default::default() });
            [NodeSurvey { endpoint: "at-n1".into(), status }]
        };
        let mut surveyor = Surveyor::default();
        assert_eq!(surveyor.travel_time("at-n2", &[]).as_millis(), 5_000, "nothing is known yet");
        assert_eq!(surveyor.travel_time("at-n2", &n1(200)).as_millis(), 1);
        assert_eq!(surveyor.travel_time("at-n2", &n1(800_000)).as_millis(), 4_000);
        assert_eq!(surveyor.travel_time("blank", &n1(200)).as_millis(), 5_000);
        surveyor.took.insert("at-n1".into(), Duration::from_secs(3));
        assert_eq!(surveyor.travel_time("at-n2", &n1(200)).as_millis(), 3_001, "the operator is far from all");
    }
}
