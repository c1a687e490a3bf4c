//! The way of a query through the apply loop. It is first tried in a [batch](super::batches). A long one is given up
//! there, and later detached for another thread. Its outcome comes back here, and is delivered like any other.

use std::{sync::Weak, time::Duration};

use bytes::Bytes;
use replicator_environment::{Panicked, catch_panic};
use replicator_machine::{
    DetachedQuery, Halt, Push, QueryOutcome, RequestRefusal, RequestResult, StatePart, Trap, TrapKind,
};
use replicator_scheduler::CallerId;
use replicator_types::{LogIndex, SessionId, User};
use tokio::sync::oneshot;

use super::{ApplyHandle, ApplyLoop, Turn, batches::QueryGroup};
use crate::error::NodeError;

/// A query for the module.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct QueryRequest {
    /// The session that the query belongs to, if any.
    pub session: Option<SessionId>,
    /// The user who asks. None for an anonymous caller.
    pub user: Option<User>,
    /// The request, as the module gets it.
    pub request: Bytes,
}

/// The time at which queries are evaluated, in microseconds since 1970.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueryTime {
    /// The earliest time at which queries run. It applies if the log's time is earlier.
    pub(crate) earliest_us: i64,
    /// The present time, if the queries' time is old. A query whose outcome differs at the two times isn't answered.
    pub(crate) compare_at_us: Option<i64>,
}

/// The module's reply, and the log index whose state it reflects.
pub type QueryAnswer = Result<(Bytes, LogIndex), NodeError>;

/// The result of a query, with details that live queries need.
pub(crate) struct EvaluatedQuery {
    pub(crate) result: QueryAnswer,
    /// Whether the result is equal for all users.
    pub(crate) is_for_all: bool,
    /// Whether the result is known to be equal at all times.
    pub(crate) is_timeless: bool,
    /// The parts of the state that the query has named.
    pub(crate) parts: Vec<StatePart>,
    /// How long the machine took for the query.
    pub(crate) took: Duration,
}

impl EvaluatedQuery {
    pub(crate) fn failed(error: NodeError, took: Duration) -> Self {
        Self { result: Err(error), is_for_all: true, is_timeless: true, parts: Vec::new(), took }
    }
}

/// The state that a detached query reads.
pub(crate) struct QueryOrigin {
    index: LogIndex,
    /// Invalid once the machine was replaced.
    machine: Weak<()>,
}

type Detached = Result<(DetachedQuery, QueryOrigin), NodeError>;

/// What the apply loop does for queries in one step, with the channel for the reply.
pub(super) enum QueryWork {
    Answer(QueryGroup),
    Long(LongQueryWork),
}

pub(super) enum LongQueryWork {
    /// Prepares a long query for another thread, with its [`QueryTime::earliest_us`].
    Detach(QueryRequest, i64, oneshot::Sender<Detached>),
    /// Delivers the outcome of a detached query, which took so long.
    Finish(QueryOrigin, Result<QueryOutcome, Panicked>, Duration, oneshot::Sender<EvaluatedQuery>),
}

/// Each of these returns None if the machine has halted, if its state isn't trusted, or if too many queries wait.
impl ApplyHandle {
    pub(crate) async fn answer_brief_queries(
        &self,
        turn: Turn,
        reads: Vec<QueryRequest>,
        time: QueryTime,
    ) -> Option<Vec<Option<EvaluatedQuery>>> {
        self.ask_for_queries(turn, |reply| QueryWork::Answer(QueryGroup { turn, reads, time, reply })).await
    }

    pub(crate) async fn detach_query(
        &self,
        caller: CallerId,
        read: QueryRequest,
        earliest_us: i64,
    ) -> Option<Detached> {
        self.ask_for_queries(Turn::Granted(caller), |reply| {
            QueryWork::Long(LongQueryWork::Detach(read, earliest_us, reply))
        })
        .await
    }

    pub(crate) async fn finish_query(
        &self,
        caller: CallerId,
        origin: QueryOrigin,
        outcome: Result<QueryOutcome, Panicked>,
        took: Duration,
    ) -> Option<EvaluatedQuery> {
        self.ask_for_queries(Turn::Granted(caller), |reply| {
            QueryWork::Long(LongQueryWork::Finish(origin, outcome, took, reply))
        })
        .await
    }

    async fn ask_for_queries<T>(&self, turn: Turn, work: impl FnOnce(oneshot::Sender<T>) -> QueryWork) -> Option<T> {
        let (reply, replied) = oneshot::channel();
        self.queries.push(turn, work(reply));
        replied.await.ok()
    }
}

impl ApplyLoop {
    /// Begins or ends a long query. A reply can only fail if its caller no longer waits.
    pub(super) fn serve_long_query(&mut self, work: LongQueryWork) -> Result<(), Halt> {
        match work {
            LongQueryWork::Detach(.., reply) if reply.is_closed() => {}
            LongQueryWork::Detach(read, earliest_us, reply) => {
                let detached =
                    self.detach(&read, earliest_us).inspect_err(|halt| self.publish_halt(halt.to_string()))?;
                let _ = reply.send(detached);
            }
            LongQueryWork::Finish(origin, ..) if origin.machine.strong_count() == 0 => {}
            LongQueryWork::Finish(origin, outcome, took, reply) => {
                // The time of other threads isn't added to `self.times`, which tells how busy the machine is.
                let _ = reply.send(EvaluatedQuery { took, ..self.deliver(outcome, origin.index) });
            }
        }
        Ok(())
    }

    fn detach(&mut self, query: &QueryRequest, earliest_us: i64) -> Result<Detached, Halt> {
        let QueryRequest { session, user, request } = query;
        if self.is_session_expired(query) {
            return Ok(Err(RequestRefusal::SessionExpired.into()));
        }
        let origin = QueryOrigin { index: self.applied_index(), machine: self.machine.lifetime() };
        match catch_panic(|| self.machine.detach_query(user.as_ref(), *session, request, earliest_us)) {
            Ok(detached) => Ok(Ok((detached?, origin))),
            Err(panicked) => {
                self.machine.drop_query_instance();
                Ok(Err(panic_error(&panicked)))
            }
        }
    }

    pub(super) fn applied_index(&self) -> LogIndex {
        self.machine.applied().unwrap_or_default().index
    }

    /// Whether the query names a session that isn't open.
    pub(super) fn is_session_expired(&self, query: &QueryRequest) -> bool {
        query.session.is_some_and(|session| !self.machine.has_session(&session))
    }

    /// Passes on the log lines and pushes of a query that has read the state at `index`, and returns its answer. The
    /// caller adds how long it took.
    pub(super) fn deliver(&mut self, outcome: Result<QueryOutcome, Panicked>, index: LogIndex) -> EvaluatedQuery {
        let took = Duration::ZERO;
        let (result, is_for_all, is_timeless, mut pushes, logs) = match outcome {
            Ok(QueryOutcome::Answered { result, is_for_all, is_timeless, pushes, logs }) => {
                (result, is_for_all, is_timeless, pushes, logs)
            }
            Ok(QueryOutcome::Refused(refusal)) => return EvaluatedQuery::failed(refusal.into(), took),
            Err(panicked) => return EvaluatedQuery::failed(panic_error(&panicked), took),
        };
        for line in logs {
            tracing::info!(target: "module", index = index.0, "query: {line}");
        }
        let parts = StatePart::take_from(&mut pushes);
        // Pushes that don't fit into the memory for clients are lost.
        let count = |push: Push| Some(Push { to: push.to, payload: self.client_memory.count(push.payload).ok()? });
        let pushes: Vec<Push> = pushes.into_iter().filter_map(count).collect();
        if !pushes.is_empty() {
            self.hub.publish_ephemeral(&pushes);
            // If the queue is full, these pushes are lost, which ephemeral pushes may be.
            let _ = self.ephemeral.try_send(pushes);
        }
        let result = match result {
            RequestResult::Reply(reply) => {
                self.client_memory.count(reply).map(|reply| (reply, index)).map_err(Into::into)
            }
            RequestResult::Trap(trap) => Err(NodeError::QueryTrapped(trap)),
        };
        EvaluatedQuery { result, is_for_all, is_timeless, parts, took }
    }
}

fn panic_error(panicked: &Panicked) -> NodeError {
    NodeError::QueryTrapped(Trap { kind: TrapKind::Unreachable, message: panicked.to_string() })
}
