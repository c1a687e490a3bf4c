//! Sends one request to every replica, to compare the answers. Uses separate connections, so that other calls aren't
//! affected.

use std::{future::Future, sync::OnceLock, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use replicator_proto::replicator::v1 as pb;
use tokio::time::Instant;
use tonic::{Response, Status};

use super::{Ballot, Comparable, count, is_same};
use crate::{
    attempts::after,
    call::call_in,
    channel::CallChannel,
    client::{Client, administration},
    error::{Error, Result},
    race::{CallOptions, Retries},
};

/// How long unresponsive replicas are retried after a majority agrees. An attempt in flight is awaited until it times
/// out.
const GRACE: Duration = Duration::from_secs(1);

/// Runs `operation` at every replica, with retries until `deadline`, or for [`GRACE`] once a majority agrees.
/// `sequence` is as in [`CallOptions`], and `bytes` is the request's size.
pub(super) async fn ask_all<T, F, Fut>(
    client: &Client,
    deadline: Instant,
    sequence: Option<u64>,
    bytes: usize,
    operation: F,
) -> Vec<Ballot<T>>
where
    T: Comparable + 'static,
    F: Fn(CallChannel) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>> + Send + 'static,
{
    let mut ballots = replicas(client, deadline).await;
    let addresses: Vec<String> = ballots.iter().map(|ballot| ballot.endpoint.clone()).collect();
    // The time after which no attempt begins. Set once a majority agrees.
    let retry_until = OnceLock::new();
    let ask = async |at: usize| {
        let answer = async {
            let voter = client.voter(&addresses[at])?;
            // The requests to all replicas share the client's uplink, so size the timeout for their total.
            let options = CallOptions {
                deadline,
                sequence,
                bytes: bytes * addresses.len(),
                retries: Retries::Until(&retry_until),
            };
            call_in(&voter, options, &operation).await
        };
        (at, answer.await)
    };
    let mut asked: FuturesUnordered<_> = (0..ballots.len()).map(ask).collect();

    // For each ballot, the index of its replica in `addresses`.
    let mut voters: Vec<usize> = (0..ballots.len()).collect();
    while let Some((replica, answer)) = asked.next().await {
        let at =
            voters.iter().position(|&one| one == replica).expect("a ballot isn't dropped before it has its answer");
        if let (true, Ok(answer)) = (ballots[at].node_id.is_empty(), &answer) {
            ballots[at].node_id = answer.node_id().to_owned();
        }
        ballots[at].answer = answer;
        if (0..ballots.len()).any(|other| other != at && is_duplicate(&ballots[other], &ballots[at])) {
            ballots.remove(at);
            voters.remove(at);
        }
        if count(&ballots).is_some_and(|(verdict, _)| verdict.is_majority()) {
            retry_until.get_or_init(|| deadline.min(Instant::now() + GRACE));
        }
    }
    drop(asked);
    ballots
}

/// Whether two ballots come from the same node, reached at two addresses. Ballots with the same node name but different
/// responses both count; otherwise a malicious node could suppress another's vote.
fn is_duplicate<T: Comparable>(one: &Ballot<T>, other: &Ballot<T>) -> bool {
    !one.node_id.is_empty() && one.node_id == other.node_id && is_same(one, other)
}

/// Creates an empty ballot for each voter. All known nodes are asked for the membership, because the configured nodes
/// may have left, and the first response wins. If no node responds, the configured nodes vote.
async fn replicas<T>(client: &Client, deadline: Instant) -> Vec<Ballot<T>> {
    let ballot = |node_id, endpoint| {
        let answer = Err(Error::InvalidEndpoint { endpoint: String::new() });
        Ballot { node_id, endpoint, answer }
    };
    // Use at most half of the remaining time for the membership lookup, leaving the rest for the vote.
    let halfway = after(deadline.saturating_duration_since(Instant::now()) / 2);
    let ask = async |address: String| {
        let voter = client.voter(&address).ok()?;
        let request = pb::StatusRequest { state_hash: false };
        let ask = |channel| async move { administration(channel).status(request).await };
        let status = call_in(&voter, CallOptions { retries: Retries::Never, ..CallOptions::new(halfway, None) }, ask)
            .await
            .ok()?;
        let voters = status.members.into_iter().filter(|member| member.voter && !member.witness);
        let voters: Vec<_> = voters.map(|member| ballot(member.node_id, member.client_address)).collect();
        (!voters.is_empty()).then_some(voters)
    };
    let mut asked: FuturesUnordered<_> = client.pool().known().into_iter().map(ask).collect();
    while let Some(answered) = asked.next().await {
        if let Some(voters) = answered {
            return voters;
        }
    }
    client.endpoints().into_iter().map(|address| ballot(String::new(), address)).collect()
}
