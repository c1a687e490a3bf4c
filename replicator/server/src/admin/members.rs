//! Operators' membership changes and leadership transfers. Any node accepts them, and forwards them to the [`steward`]
//! that decides.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use replicator_node::Node;
use replicator_proto::{REFUSED_KEY, WAITING_KEY, replicator::v1 as pb};
use replicator_replication::{
    Member,
    steward::{self, Change, ChangeResult},
    transport::JoinAnswer,
};
use replicator_types::DiskId;
use tonic::{Code, Request, Status};

use super::{AdminApi, errors, grpc_timeout, invalid_argument, operator_change::OperatorChange};

/// Maximum time for which a call retries a change that is temporarily blocked.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// How long a call retries a join that has failed for a reason that may or may not last, such as a lost response.
const JOIN_RETRY_MAX: Duration = Duration::from_secs(5);
/// Delay between two attempts of a change.
const RETRY: Duration = Duration::from_millis(100);
/// Timeout for confirming this node's leadership. Two round trips are added.
const CONFIRM_MAX: Duration = Duration::from_secs(1);

/// Returns the replica id of the member called `name`. While a replica is being replaced, two members share the name,
/// and the voter is chosen. `what` is the noun for `among` in the error message.
fn find_member<'a>(name: &str, what: &str, among: impl Iterator<Item = &'a Member> + Clone) -> Result<DiskId, Status> {
    let found = among.clone().filter(|member| member.node == name).max_by_key(|member| member.voter);
    found.map(|member| member.disk).ok_or_else(|| {
        let names: Vec<&str> = among.map(|member| member.node.as_str()).collect();
        invalid_argument(format!("no {what} is called {name:?}; the {what}s are {}", names.join(", ")))
    })
}

/// Returns the deadline for retrying a blocked change: half the caller's timeout, at most [`WAIT_MAX`]. A caller that
/// sends [`WAITING_KEY`] retries by itself, so its deadline is now.
fn wait_until<T>(request: &Request<T>) -> Instant {
    let asked = grpc_timeout(request.metadata().as_ref()).map_or(WAIT_MAX, |asked| asked / 2).min(WAIT_MAX);
    Instant::now() + if request.metadata().contains_key(WAITING_KEY) { Duration::ZERO } else { asked }
}

/// Requests `change` from the steward, and retries on [`ChangeResult::Waiting`] up to the deadline `until`.
async fn ask(node: &Node, change: Change, until: Instant) -> Result<ChangeResult, Status> {
    let running = node.running().map_err(|error| errors::error_with_details(node, error))?;
    loop {
        match steward::ask(running.strategy.clone(), change.clone()).await {
            ChangeResult::Waiting(_) if Instant::now() < until => tokio::time::sleep(RETRY).await,
            answer => return Ok(answer),
        }
    }
}

/// Tells `member` to join. Retries up to the deadline `until` if the obstacle is transient.
async fn invite(node: &Node, member: &Member, until: Instant) -> Result<ChangeResult, Status> {
    let (running, began) = (node.running().map_err(|error| errors::error_with_details(node, error))?, Instant::now());
    // A replica that has just died still counts as alive, so the rejection of its replacement may not be final.
    let is_replacement = running.members().iter().any(|old| old.node == member.node);
    let mut may_have_begun = false;
    loop {
        let JoinAnswer { accepted, detail, cluster, .. } = node.identity.invite(&running, member.clone()).await;
        // Without a cluster's response, the request may have reached the leader all the same.
        may_have_begun |= cluster.is_none() || detail.starts_with(JoinAnswer::UNCERTAIN);
        let result = match detail.strip_prefix(JoinAnswer::TRANSIENT) {
            _ if accepted => return Ok(ChangeResult::Done),
            Some(why) => ChangeResult::Waiting(why.to_owned()),
            None if detail == JoinAnswer::NOT_PRIMARY => match node.status().refusal {
                Some(why) => ChangeResult::Unknown(why),
                None => ChangeResult::Waiting("the nodes are electing a leader".into()),
            },
            None if may_have_begun => ChangeResult::Unknown(detail),
            None if is_replacement => ChangeResult::Refused(detail),
            None => return Ok(ChangeResult::Refused(detail)),
        };
        let may_wait = matches!(result, ChangeResult::Waiting(_)) && Instant::now() < until;
        if began.elapsed() >= JOIN_RETRY_MAX && !may_wait {
            return Ok(result);
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Returns true if the group confirms this node's leadership. A deposed primary may not know that it is deposed.
async fn is_confirmed(node: &Node) -> bool {
    let Ok(running) = node.running() else { return false };
    let bound = CONFIRM_MAX + 2 * running.strategy.group().round_trip_max();
    matches!(tokio::time::timeout(bound, running.strategy.read_index()).await, Ok(Some(_)))
}

/// Completes the audit `record` with the steward's `answer`, and converts that to the RPC's result. `refused` builds
/// the error from a reason.
async fn conclude(
    record: OperatorChange,
    answer: Result<ChangeResult, Status>,
    refused: impl Fn(String) -> Status,
) -> Result<(), Status> {
    let (record, answer) = record.check(answer).await?;
    let marked = |why, key| {
        let mut status = refused(why);
        status.metadata_mut().insert(key, 1.into());
        status
    };
    let error = match answer {
        ChangeResult::Done => return record.end(Ok::<_, Status>(())).await,
        ChangeResult::Unknown(why) => return Err(unknown_outcome(why)), // The record keeps its unknown outcome.
        ChangeResult::Refused(why) => marked(why, REFUSED_KEY),
        ChangeResult::Waiting(why) => marked(why, WAITING_KEY),
        ChangeResult::Elsewhere(leader) => Status::internal(format!("the redirect to {leader} wasn't followed")),
    };
    record.end(Err(error)).await
}

/// Returns the error for a change that may have been made. Commands would retry it if its code were `Unavailable`.
fn unknown_outcome(message: String) -> Status {
    let (code, reason) = (Code::FailedPrecondition.into(), pb::ErrorReason::OutcomeUnknown.into());
    pb::Error { code, reason, message, ..pb::Error::default() }.into()
}

impl AdminApi {
    fn members(&self) -> Result<Arc<[Member]>, Status> {
        Ok(self.node.running().map_err(|error| errors::error_with_details(&self.node, error))?.members())
    }

    /// Requests `change` for the member called `name`, with `what` as the text of the audit record.
    pub(super) async fn change_member<T: Sync>(
        &self,
        request: &Request<T>,
        name: &str,
        what: String,
        change: fn(DiskId) -> Change,
    ) -> Result<(), Status> {
        let (until, disk) = (wait_until(request), find_member(name, "member", self.members()?.iter()));
        let (record, disk) = self.change(request, what).await.check(disk).await?;
        conclude(record, ask(&self.node, change(disk), until).await, Status::failed_precondition).await
    }

    pub(super) async fn add_member<T: Sync>(&self, request: &Request<T>, member: Member) -> Result<(), Status> {
        let (node, until) = (&*self.node, wait_until(request));
        let record = self.change(request, format!("add {} at {}", member.node, member.client_address)).await;
        conclude(record, invite(node, &member, until).await, Status::failed_precondition).await
    }

    pub(super) async fn transfer_role<T: Sync>(&self, request: &Request<T>, name: &str) -> Result<(), Status> {
        let (node, members, until) = (&*self.node, self.members()?, wait_until(request));
        let target = match members.iter().any(|member| member.node == name && member.witness) {
            true => Err(invalid_argument(format!("{name} is a witness, and has no state to serve; choose a replica"))),
            false => find_member(name, "voter", members.iter().filter(|member| member.may_lead())),
        };
        let refused = |why| Status::unavailable(format!("can't make {name} the primary: {why}"));
        // A transfer to the current primary is a no-op, and gets no audit record.
        if name == node.config().name.as_str() && node.is_primary() && is_confirmed(node).await {
            return Ok(());
        }
        let (record, target) = self.change(request, format!("make {name} the primary")).await.check(target).await?;
        conclude(record, ask(node, Change::Transfer(target), until).await, refused).await
    }
}
