//! Requests the status of all nodes concurrently, with timeouts that scale with network latency.
//!
//! Latency is estimated from the round trips that the nodes report, and from the response times seen here. An unknown
//! address is assumed to be far away.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use replicator_client::{Client, Error};
use replicator_proto::replicator::v1::StatusResponse;
use tokio::time::{Instant, timeout_at};

use super::{NodeSurvey, answers, is_final, not_ready};
use crate::failure;

/// Upper bound on the round trips for a TLS connection and one status RPC.
const ROUND_TRIPS: u32 = 5;
/// The round trip that is assumed until there is a measurement.
const UNKNOWN_ROUND_TRIP: Duration = Duration::from_secs(1);
/// Default time that a node gets to produce its status. The estimated network delay is added.
const BASE_TIMEOUT: Duration = Duration::from_secs(2);
/// Total status timeout for a node whose latency is unknown.
pub(super) const UNKNOWN_NODE_MAX: Duration =
    BASE_TIMEOUT.saturating_add(UNKNOWN_ROUND_TRIP.saturating_mul(ROUND_TRIPS));
/// Minimum grace period for the other nodes once enough have responded, so that healthy nodes are always included.
const GRACE_MIN: Duration = Duration::from_millis(250);

/// Requests the status of `endpoints`, and of the other members that they list. Each node gets the client's whole
/// deadline, except for a non-voting replica that its peers can't reach either.
pub async fn survey(client: &Client, endpoints: &[String]) -> Vec<NodeSurvey> {
    survey_by(&mut Surveyor::patient(), client, endpoints).await
}

/// Like [`survey`] of the client's endpoints, but fails as [`Surveyor::check_admitted`].
pub(crate) async fn try_survey(client: &Client) -> Result<Vec<NodeSurvey>, Error> {
    let mut surveyor = Surveyor::patient();
    let nodes = survey_by(&mut surveyor, client, &client.endpoints()).await;
    surveyor.check_admitted(&nodes).map(|()| nodes)
}

async fn survey_by(surveyor: &mut Surveyor, client: &Client, endpoints: &[String]) -> Vec<NodeSurvey> {
    let is_enough = |nodes: &[NodeSurvey]| {
        let is_open = |address: &String| nodes.iter().all(|node| node.endpoint != *address);
        let mut open = endpoints.iter().cloned().chain(find_missing_members(nodes)).filter(is_open);
        open.all(|address| is_lost_replica(&address, nodes))
    };
    surveyor.survey_until(client, endpoints, is_enough).await
}

/// Whether `address` belongs to a non-voting replica that some ready node can't reach.
fn is_lost_replica(address: &str, nodes: &[NodeSurvey]) -> bool {
    answers(nodes).filter(|(_, status)| not_ready(status).is_none()).any(|(_, status)| {
        let mut replicas = status.members.iter().filter(|it| it.never_votes && it.client_address == address);
        replicas.any(|replica| status.round_trips.iter().all(|trip| trip.node_id != replica.node_id))
    })
}

/// Requests the status of all nodes, and remembers their response times to adapt later timeouts.
pub(crate) struct Surveyor {
    /// Base timeout of a status RPC, without the network delay. None uses the client's deadline instead.
    base_timeout: Option<Duration>,
    /// The duration of each endpoint's last successful status RPC.
    took: HashMap<String, Duration>,
    /// An error of the last survey that no retry can change, such as for a wrong secret or certificate.
    rejection: Option<Error>,
}

impl Default for Surveyor {
    fn default() -> Self {
        Self::new(BASE_TIMEOUT)
    }
}

impl Surveyor {
    pub(crate) fn new(base_timeout: Duration) -> Self {
        Self { base_timeout: Some(base_timeout), took: HashMap::new(), rejection: None }
    }

    /// Creates a surveyor whose only timeout is the client's deadline.
    pub(super) fn patient() -> Self {
        Self { base_timeout: None, took: HashMap::new(), rejection: None }
    }

    /// Requests the status of `endpoints`, and of the other members that they list.
    pub(crate) async fn survey(&mut self, client: &Client, endpoints: &[String]) -> Vec<NodeSurvey> {
        self.survey_until(client, endpoints, |_| false).await
    }

    /// Fails if none of `nodes`, the result of the last survey, has answered, and a node has rejected the caller. The
    /// cluster then isn't down, and waiting for it wouldn't help.
    pub(super) fn check_admitted(&mut self, nodes: &[NodeSurvey]) -> Result<(), Error> {
        self.rejection.take().filter(|_| answers(nodes).next().is_none()).map_or(Ok(()), Err)
    }

    /// Like [`Self::survey`], but once `is_enough` is true for the results so far, the other nodes get only a grace
    /// period.
    pub(super) async fn survey_until(
        &mut self,
        client: &Client,
        endpoints: &[String],
        is_enough: impl Fn(&[NodeSurvey]) -> bool,
    ) -> Vec<NodeSurvey> {
        let (mut nodes, mut calls) = (Vec::<NodeSurvey>::new(), FuturesUnordered::new());
        // The start time of each status RPC in flight, by address.
        let mut awaited = BTreeMap::<String, Instant>::new();
        let (began, mut grace_end) = (Instant::now(), None);
        self.rejection = None;
        loop {
            for address in endpoints.iter().cloned().chain(find_missing_members(&nodes)) {
                // After a restore, members that haven't joined yet have no client address.
                let is_new = !address.is_empty() && nodes.iter().all(|node| node.endpoint != address);
                if is_new && !awaited.contains_key(&address) {
                    awaited.insert(address.clone(), Instant::now());
                    calls.push(async move { (client.status(&address, false).await, address) });
                }
            }
            let needless = find_redundant_addresses(&nodes, endpoints);
            if awaited.keys().all(|address| needless.contains(address)) {
                break;
            }
            if is_enough(&nodes) {
                grace_end.get_or_insert_with(|| Instant::now() + began.elapsed().max(GRACE_MIN));
            }
            let limits = awaited
                .iter()
                .map(|(address, at)| Some(*at + self.base_timeout? + self.network_delay(address, &nodes)));
            let next = match limits.max().flatten().into_iter().chain(grace_end).min() {
                Some(end) => timeout_at(end, calls.next()).await.ok().flatten(),
                None => calls.next().await,
            };
            let Some((status, endpoint)) = next else { break };
            if let Err(error) = &status
                && is_final(error)
            {
                self.rejection = Some(error.clone());
            }
            let node = NodeSurvey { endpoint, status: status.map_err(|error| failure::join_messages(&error.into())) };
            let asked_at = awaited.remove(&node.endpoint).expect("each address is asked once");
            if node.status.is_ok() {
                self.took.insert(node.endpoint.clone(), asked_at.elapsed());
            }
            nodes.push(node);
        }
        nodes.extend(awaited.into_iter().map(|(endpoint, asked_at)| NodeSurvey {
            endpoint,
            status: Err(format!("no response in time ({:.1} s)", asked_at.elapsed().as_secs_f64())),
        }));
        if answers(&nodes).next().is_none() {
            self.took.clear(); // Our own link may have become slower.
        }
        let needless = find_redundant_addresses(&nodes, endpoints);
        nodes.retain(|node| !needless.contains(&node.endpoint));
        nodes.sort_by_key(|node| {
            node.status.as_ref().map_or_else(|_| (true, node.endpoint.clone()), |s| (false, s.node_id.clone()))
        });
        nodes
    }

    /// Estimates the network delay of a status RPC to `address`, which is at most that of a detour through a responsive
    /// node: `ROUND_TRIPS * longest reported round trip + slowest response time`.
    fn network_delay(&self, address: &str, nodes: &[NodeSurvey]) -> Duration {
        let mut members = answers(nodes).flat_map(|(_, status)| &status.members);
        let is_known = self.took.contains_key(address) || members.any(|member| member.client_address == address);
        let unknown = (!is_known).then_some(UNKNOWN_ROUND_TRIP);
        let round_trip = answers(nodes).map(|(_, status)| longest_round_trip(status)).chain(unknown).max();
        ROUND_TRIPS * round_trip.unwrap_or_default() + self.took.values().copied().max().unwrap_or_default()
    }
}

/// Returns the client addresses of the members that haven't answered.
fn find_missing_members(nodes: &[NodeSurvey]) -> Vec<String> {
    let has_answered = |name: &str| answers(nodes).any(|(_, status)| status.node_id == name);
    let members = answers(nodes).flat_map(|(_, status)| &status.members);
    members.filter(|member| !has_answered(&member.node_id)).map(|member| member.client_address.clone()).collect()
}

/// Returns redundant addresses: those not in `given`, of members that have already responded at an address in `given`.
fn find_redundant_addresses(nodes: &[NodeSurvey], given: &[String]) -> Vec<String> {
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
        assert_eq!(surveyor.network_delay("at-n2", &[]).as_millis(), 5_000, "nothing is known yet");
        assert_eq!(surveyor.network_delay("at-n2", &n1(200)).as_millis(), 1);
        assert_eq!(surveyor.network_delay("at-n2", &n1(800_000)).as_millis(), 4_000);
        assert_eq!(surveyor.network_delay("blank", &n1(200)).as_millis(), 5_000);
        surveyor.took.insert("at-n1".into(), Duration::from_secs(3));
        assert_eq!(surveyor.network_delay("at-n2", &n1(200)).as_millis(), 3_001, "the operator is far from all");
    }
}
