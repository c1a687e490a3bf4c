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
    let (mut may_have_begun, retry_until) = (false, began + JOIN_RETRY_MAX);
    loop {
        let answer = node.identity.invite(&running, member.clone()).await;
        let result = interpret_join(answer, || node.status().refusal, &mut may_have_begun);
        let deadline = match result {
            ChangeResult::Waiting(_) | ChangeResult::Unfinished(_) => until.max(retry_until),
            ChangeResult::Unknown(_) => retry_until,
            ChangeResult::Refused(_) if is_replacement => retry_until,
            _ => return Ok(result),
        };
        if Instant::now() >= deadline {
            return Ok(result);
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Converts a new node's report of its attempt to join into the result of `AddNode`. `outage` returns why the cluster
/// rejects writes, if it does. Sets `may_have_begun` if the leader may have appended the addition; the caller passes the
/// same flag for each attempt of one join, so that a later rejection isn't reported as certain.
fn interpret_join(
    JoinAnswer { accepted, detail, cluster, .. }: JoinAnswer,
    outage: impl FnOnce() -> Option<String>,
    may_have_begun: &mut bool,
) -> ChangeResult {
    // Without a cluster's response, the request may have reached the leader all the same. `NOT_PRIMARY` is also the
    // response of a leader that was deposed after it had appended the addition.
    let is_undecided = cluster.is_none() || detail == JoinAnswer::NOT_PRIMARY;
    *may_have_begun |= is_undecided || detail.starts_with(JoinAnswer::UNCERTAIN);
    let result = match detail.strip_prefix(JoinAnswer::TRANSIENT) {
        _ if accepted => ChangeResult::Done,
        Some(why) => ChangeResult::Waiting(why.to_owned()),
        None if detail == JoinAnswer::NOT_PRIMARY => match outage() {
            Some(why) => ChangeResult::Refused(why),
            None => ChangeResult::Waiting("the nodes are electing a leader".into()),
        },
        None => ChangeResult::Refused(detail),
    };
    if *may_have_begun { result.after_start() } else { result }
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
    // The record keeps an unknown outcome if the error has one.
    record.end(to_status(answer, refused)).await
}

/// Converts the steward's `answer` to the RPC's result. [`REFUSED_KEY`] promises that the call has changed nothing, and
/// [`WAITING_KEY`] invites a retry.
fn to_status(answer: ChangeResult, refused: impl Fn(String) -> Status) -> Result<(), Status> {
    let (mut status, keys): (Status, &[&'static str]) = match answer {
        ChangeResult::Done => return Ok(()),
        ChangeResult::Refused(why) => (refused(why), &[REFUSED_KEY]),
        ChangeResult::Waiting(why) => (refused(why), &[REFUSED_KEY, WAITING_KEY]),
        ChangeResult::Unfinished(why) => (unknown_outcome(why), &[WAITING_KEY]),
        ChangeResult::Unknown(why) => (unknown_outcome(why), &[]),
        ChangeResult::Elsewhere(leader) => (Status::internal(format!("the redirect to {leader} wasn't followed")), &[]),
    };
    for key in keys {
        status.metadata_mut().insert(*key, 1.into());
    }
    Err(status)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_is_said_to_have_changed_nothing_only_if_no_attempt_may_have_begun() {
        let answer = |detail: &str| JoinAnswer { cluster: Some(Default::default()), ..JoinAnswer::failed(detail) };
        // Returns whether the last attempt's error has `REFUSED_KEY` and `WAITING_KEY`.
        let keys_after = |answers: &[&JoinAnswer]| {
            let mut may_have_begun = false;
            let results = answers.iter().map(|answer| interpret_join((*answer).clone(), || None, &mut may_have_begun));
            let result = Vec::from_iter(results).pop().unwrap();
            let status = to_status(result, Status::failed_precondition).unwrap_err();
            [REFUSED_KEY, WAITING_KEY].map(|key| status.metadata().contains_key(key))
        };
        let (waiting, refused) = (answer(&format!("{}n2 lags", JoinAnswer::TRANSIENT)), answer("no majority"));
        assert_eq!(keys_after(&[&waiting]), [true, true]);
        assert_eq!(keys_after(&[&waiting, &refused]), [true, false]);
        for begun in [JoinAnswer::failed("timeout"), answer(JoinAnswer::UNCERTAIN), answer(JoinAnswer::NOT_PRIMARY)] {
            assert_eq!(keys_after(&[&begun, &waiting]), [false, true], "{begun:?}");
            assert_eq!(keys_after(&[&begun, &waiting, &refused]), [false, false], "{begun:?}");
        }
    }
}
