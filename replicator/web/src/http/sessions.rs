//! Executes calls of the HTTP API in sessions that this node opens. A session executes one call at a time, and is then
//! used for later ones.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use replicator_environment::contain_panics;
use replicator_machine::{Command, RequestRefusal};
use replicator_node::{Node, NodeError, Request};
use replicator_proto::replicator::v1 as pb;
use replicator_types::{Sequence, SessionId, User};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

use super::answer::HttpError;
use crate::{DEADLINE, errors, memory::overloaded, users::AdmittedCaller};

/// How long an idle session is kept for later calls. The cluster keeps sessions for longer than this, unless their time
/// to live is very short.
const IDLE_MAX: Duration = Duration::from_secs(20);

/// Maximum number of concurrent calls from anonymous callers. Each needs a session, whose number is limited.
const ANONYMOUS_MAX: usize = 512;

/// A session that no call uses.
struct IdleSession {
    id: SessionId,
    next: Sequence,
    since: Instant,
    /// Whether the module doesn't learn of this session.
    is_hidden: bool,
}

/// The sessions of the HTTP API.
#[derive(Clone)]
pub struct Sessions {
    node: Arc<Node>,
    idle: Arc<Mutex<Vec<IdleSession>>>,
    anonymous: Arc<Semaphore>,
}

impl Sessions {
    pub fn new(node: Arc<Node>) -> Self {
        Self { node, idle: Arc::default(), anonymous: Arc::new(Semaphore::new(ANONYMOUS_MAX)) }
    }

    /// Executes a request of the HTTP API, which takes `time_max` at most.
    pub(super) async fn execute(
        &self,
        caller: AdmittedCaller,
        request: Bytes,
        time_max: Duration,
    ) -> Result<pb::ExecuteResponse, HttpError> {
        let permit = match caller.is_anonymous {
            false => None,
            true => Some(self.anonymous.clone().try_acquire_owned().map_err(|_| {
                Status::resource_exhausted("too many calls of anonymous callers are under way: try again, or log in")
            })?),
        };
        Ok(self.execute_to_end(permit, caller.user, request, time_max).await??)
    }

    /// Executes a request as if `user` had sent it.
    pub async fn execute_as(
        &self,
        user: User,
        request: Bytes,
        time_max: Duration,
    ) -> Result<pb::ExecuteResponse, Status> {
        Ok(self.execute_to_end(None, Some(user), request, time_max).await??)
    }

    /// Executes a request to its end, even if its caller disconnects. Otherwise the session could not be used again, and
    /// would count against the cluster's limit on sessions until it expires.
    async fn execute_to_end(
        &self,
        permit: Option<OwnedSemaphorePermit>,
        user: Option<User>,
        request: Bytes,
        time_max: Duration,
    ) -> Result<Result<pb::ExecuteResponse, pb::Error>, Status> {
        // The request may outlast the call, whose memory includes it.
        let (sessions, request) =
            (self.clone(), self.node.requests.client_memory().count(request).map_err(overloaded)?);
        let executed = tokio::spawn(contain_panics(async move {
            let _permit = permit;
            sessions.execute_in_session(user, request, Instant::now() + time_max).await
        }));
        executed.await.map_err(|error| Status::internal(error.to_string()))
    }

    async fn execute_in_session(
        &self,
        user: Option<User>,
        request: Bytes,
        deadline: Instant,
    ) -> Result<pb::ExecuteResponse, pb::Error> {
        let failed = |error: NodeError| errors::error_with_details(&self.node, error);
        loop {
            let idle = self.take_idle();
            let is_new = idle.is_none();
            let IdleSession { id: session, next: sequence, is_hidden, .. } = match idle {
                Some(idle) => idle,
                None => {
                    let is_hidden = self.node.requests.hides_shared_sessions();
                    let id = self.node.requests.open_shared_session(deadline).await.map_err(failed)?;
                    IdleSession { id, next: Sequence(1), since: Instant::now(), is_hidden }
                }
            };
            let call =
                Request { session, user: user.clone(), sequence, acked_below: sequence, request: request.clone() };
            let executed = self.node.requests.execute(call, deadline).await;
            if !is_new && matches!(executed, Err(NodeError::Refused(RequestRefusal::SessionExpired))) {
                continue; // The session had expired before this request, so nothing was executed.
            }
            if let Some(next) = next(sequence, &executed) {
                let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
                idle.push(IdleSession { id: session, next, since: Instant::now(), is_hidden });
            }
            return errors::response(&self.node, executed);
        }
    }

    fn take_idle(&self) -> Option<IdleSession> {
        let hides_sessions = self.node.requests.hides_shared_sessions();
        let is_over =
            |session: &mut IdleSession| session.since.elapsed() >= IDLE_MAX || session.is_hidden != hides_sessions;
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        for IdleSession { id: session, .. } in idle.extract_if(.., is_over) {
            let node = self.node.clone();
            // Closes the idle session in the background. If this fails, the session expires later.
            tokio::spawn(contain_panics(async move {
                let closed = Command::CloseSession { session };
                drop(node.requests.end_or_keep(closed, Instant::now() + DEADLINE).await);
            }));
        }
        idle.pop()
    }
}

/// The sequence number for the session's next request. None if the session may have become unusable.
fn next<T>(sequence: Sequence, executed: &Result<T, NodeError>) -> Option<Sequence> {
    match executed {
        Ok(_) => Some(Sequence(sequence.0 + 1)),
        // The request was not executed, so the next one can use its number.
        Err(
            NodeError::Refused(RequestRefusal::TooLarge { .. })
            | NodeError::NotReady(_)
            | NodeError::Overloaded
            | NodeError::DiskFull { .. },
        ) => Some(sequence),
        Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_is_kept_after_a_request_that_was_not_executed() {
        let failed = |error| next::<()>(Sequence(7), &Err(error));
        let full = NodeError::DiskFull { node: String::new() };
        let too_large = RequestRefusal::TooLarge { bytes: 2, max: 1 }.into();
        for error in [too_large, NodeError::NotReady(String::new()), NodeError::Overloaded, full] {
            assert_eq!(failed(error), Some(Sequence(7)));
        }
        assert_eq!(failed(RequestRefusal::SessionExpired.into()), None);
        assert_eq!(failed(NodeError::OutcomeUnknown), None);
        assert_eq!(next(Sequence(7), &Ok(())), Some(Sequence(8)));
    }
}
