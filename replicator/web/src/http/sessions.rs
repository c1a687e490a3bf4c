//! A pool of client sessions in which this node executes HTTP calls. A session executes one call at a time, and is then
//! reused.

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use replicator_environment::contain_panics;
use replicator_machine::RequestRefusal;
use replicator_node::{CallerId, Node, NodeError, Request};
use replicator_proto::replicator::v1 as pb;
use replicator_scheduler::{Amount, Slots};
use replicator_types::{Sequence, SessionId, User};
use tokio::runtime::Handle;
use tonic::Status;

use super::{HttpCaller, answer::HttpError};
use crate::{Audience, errors, memory::overloaded};

/// Idle time after which a pooled session is closed instead of reused. Shorter than the cluster's session TTL, unless
/// that is configured very low.
const IDLE_MAX: Duration = Duration::from_secs(20);

/// Limit on concurrent anonymous calls, not counting the reserve of [`Slots`]. Each call needs a session, and the
/// cluster's sessions are limited.
const ANONYMOUS_MAX: usize = 512;

/// A pooled session that no call is using.
struct IdleSession {
    id: SessionId,
    next: Sequence,
    since: Instant,
    /// True if the session was opened as hidden from the module.
    is_hidden: bool,
}

/// The HTTP API's pool of sessions. Clones share the pool.
#[derive(Clone)]
pub struct Sessions(Arc<SessionPool>);

struct SessionPool {
    node: Arc<Node>,
    /// The idle sessions, least recently used first.
    idle: Mutex<VecDeque<IdleSession>>,
    anonymous: Mutex<Slots>,
}

/// Permit for one in-flight anonymous call, released on drop.
struct AnonymousPermit(Arc<SessionPool>, CallerId);

impl AnonymousPermit {
    fn take(pool: &Arc<SessionPool>, caller: CallerId) -> Option<Self> {
        let mut slots = pool.anonymous.lock().unwrap_or_else(PoisonError::into_inner);
        slots.has_capacity(Some(caller), 0).then(|| {
            slots.take(Some(caller), 0);
            Self(pool.clone(), caller)
        })
    }
}

impl Drop for AnonymousPermit {
    fn drop(&mut self) {
        self.0.anonymous.lock().unwrap_or_else(PoisonError::into_inner).release(Some(self.1), 0);
    }
}

/// A request's future that always runs to completion: if dropped early, as on a disconnect, it moves to a new task.
/// Otherwise its session couldn't be reused.
struct Execution(Option<BoxFuture<'static, Result<pb::ExecuteResponse, pb::Error>>>);

impl Future for Execution {
    type Output = Result<pb::ExecuteResponse, pb::Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        // Take the future out while polling, so that `drop` doesn't respawn it after a panic.
        let mut executing = self.0.take().expect("a future isn't polled after its end");
        let polled = executing.poll_unpin(cx);
        self.0 = polled.is_pending().then_some(executing);
        polled
    }
}

impl Drop for Execution {
    fn drop(&mut self) {
        if let Some(executing) = self.0.take()
            && let Ok(runtime) = Handle::try_current()
        {
            drop(runtime.spawn(contain_panics(executing)));
        }
    }
}

impl Sessions {
    pub fn new(node: Arc<Node>) -> Self {
        let anonymous = Mutex::new(Slots::new(Amount { count: ANONYMOUS_MAX, bytes: 0 }));
        Self(Arc::new(SessionPool { node, idle: Mutex::default(), anonymous }))
    }

    /// Executes `request` in a pooled session. The timeout `time_max` excludes the time to open a session.
    pub(super) async fn execute(
        &self,
        caller: HttpCaller,
        request: Bytes,
        time_max: Duration,
    ) -> Result<pb::ExecuteResponse, HttpError> {
        let permit = match caller.admitted.is_anonymous {
            false => None,
            true => Some(AnonymousPermit::take(&self.0, caller.id).ok_or_else(|| {
                Status::resource_exhausted("too many calls of anonymous callers are under way: try again")
            })?),
        };
        let audience = caller.admitted.audience();
        Ok(self.begin(permit, caller.admitted.user, audience, caller.id, request, time_max)?.await?)
    }

    /// Executes an operator's request as if `user` had sent it.
    pub async fn execute_as(
        &self,
        user: User,
        request: Bytes,
        time_max: Duration,
    ) -> Result<pb::ExecuteResponse, Status> {
        let caller = CallerId::new(user.as_str(), ());
        Ok(self.begin(None, Some(user), Audience::Operator, caller, request, time_max)?.await?)
    }

    fn begin(
        &self,
        permit: Option<AnonymousPermit>,
        user: Option<User>,
        audience: Audience,
        caller: CallerId,
        request: Bytes,
        time_max: Duration,
    ) -> Result<Execution, Status> {
        // Charge the request's memory separately, because the request may outlive the HTTP call and its reservation.
        let (pool, request) =
            (self.0.clone(), self.0.node.requests.client_memory().count(request).map_err(overloaded)?);
        Ok(Execution(Some(Box::pin(async move {
            let _permit = permit;
            pool.execute(user, audience, caller, request, Instant::now() + time_max).await
        }))))
    }
}

impl SessionPool {
    fn idle(&self) -> MutexGuard<'_, VecDeque<IdleSession>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn execute(
        &self,
        user: Option<User>,
        audience: Audience,
        caller: CallerId,
        request: Bytes,
        mut deadline: Instant,
    ) -> Result<pb::ExecuteResponse, pb::Error> {
        let failed = |error: NodeError| errors::error_with_details(&self.node, error);
        let mut has_lost_session = false;
        loop {
            let state = self.node.requests.current(deadline).await.map_err(failed)?;
            let idle = self.take_idle(state.hides_shared_sessions);
            let is_new = idle.is_none();
            let IdleSession { id: session, next: sequence, is_hidden, .. } = match idle {
                // After one expired session, others have probably expired too. A local lookup costs no log entry,
                // unlike a request.
                Some(idle)
                    if has_lost_session
                        && matches!(Box::pin(self.node.sessions.has_session(idle.id)).await, Ok(false)) =>
                {
                    continue;
                }
                Some(idle) => idle,
                None => {
                    let (is_hidden, began) = (state.hides_shared_sessions, Instant::now());
                    // Boxed, so that other calls don't reserve memory for this large, rarely needed future.
                    let id =
                        Box::pin(self.node.sessions.open_shared_session(&state, deadline)).await.map_err(failed)?;
                    // Extend the deadline, because a call that times out loses its session. If opening and executing
                    // shared one timeout, no call would ever succeed once a write takes over half of it.
                    deadline += began.elapsed();
                    IdleSession { id, next: Sequence(1), since: Instant::now(), is_hidden }
                }
            };
            let call = Request {
                session,
                user: user.clone(),
                caller,
                sequence,
                acked_below: sequence,
                request: request.clone(),
            };
            let executed = self.node.requests.execute(call, deadline).await;
            if !is_new && matches!(executed, Err(NodeError::Refused(RequestRefusal::SessionExpired))) {
                has_lost_session = true; // The session had ended before this request, so nothing was executed.
                continue;
            }
            match next(sequence, &executed) {
                Some(next) => {
                    self.idle().push_back(IdleSession { id: session, next, since: Instant::now(), is_hidden })
                }
                None => self.node.sessions.close_later(session),
            }
            return errors::response(&self.node, audience, executed);
        }
    }

    /// Takes the most recently used session. First closes sessions that were idle for `IDLE_MAX`, and skips and closes
    /// those whose `is_hidden` differs from `hides_sessions`.
    fn take_idle(&self, hides_sessions: bool) -> Option<IdleSession> {
        let (sessions, now) = (&self.node.sessions, Instant::now());
        let mut idle = self.idle();
        while let Some(oldest) = idle.pop_front_if(|oldest| now.saturating_duration_since(oldest.since) >= IDLE_MAX) {
            sessions.close_later(oldest.id);
        }
        while let Some(unfit) = idle.pop_back_if(|last| last.is_hidden != hides_sessions) {
            sessions.close_later(unfit.id);
        }
        idle.pop_back()
    }
}

/// Returns the sequence number for the session's next request, or None if the session may be unusable, for example
/// because the outcome is unknown.
fn next<T>(sequence: Sequence, executed: &Result<T, NodeError>) -> Option<Sequence> {
    match executed {
        Ok(_) => Some(Sequence(sequence.0 + 1)),
        // The request certainly wasn't executed, so its sequence number can be reused.
        Err(
            NodeError::Refused(RequestRefusal::TooLarge { .. })
            | NodeError::NotReady(_)
            | NodeError::Overloaded
            | NodeError::Busy { .. }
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
        let busy = NodeError::Busy { retry_after: Duration::ZERO };
        let too_large = RequestRefusal::TooLarge { bytes: 2, max: 1 }.into();
        for error in [too_large, NodeError::NotReady(String::new()), NodeError::Overloaded, busy, full] {
            assert_eq!(failed(error), Some(Sequence(7)));
        }
        assert_eq!(failed(RequestRefusal::SessionExpired.into()), None);
        assert_eq!(failed(NodeError::OutcomeUnknown), None);
        assert_eq!(next(Sequence(7), &Ok(())), Some(Sequence(8)));
    }
}
