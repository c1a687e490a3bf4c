//! The apply loop's side of a query.
//!
//! Each query first runs in a [batch](super::batches), with a small fuel budget. A query that exceeds the budget is
//! *long*: it is aborted, and later *detached* to restart on another thread. Its outcome returns to the apply loop for
//! delivery.

use std::{sync::Weak, time::Duration};

use bytes::Bytes;
use replicator_environment::{Panicked, catch_panic};
use replicator_machine::{
    CallLog, DetachedQuery, Halt, Push, QueryOutcome, RequestRefusal, RequestResult, StatePart, Trap, TrapKind,
};
use replicator_scheduler::CallerId;
use replicator_types::{LogIndex, Seed, SessionId, User};
use tokio::sync::oneshot;

use super::{ApplyHandle, ApplyLoop, Turn, batches::QueryGroup};
use crate::{error::NodeError, module_log::FaultId};

/// A read-only call of the module.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct QueryRequest {
    /// The session that the query belongs to, if any.
    pub session: Option<SessionId>,
    /// The calling user, or `None` for an anonymous caller.
    pub user: Option<User>,
    /// The payload that is passed to the module.
    pub request: Bytes,
    /// True if the query runs anonymously on behalf of several users, who discard its result if that depends on the user.
    pub is_shared: bool,
}

impl QueryRequest {
    /// Returns the error for this query's `trap`.
    pub(crate) fn trapped(&self, trap: Trap) -> NodeError {
        NodeError::QueryTrapped { trap, id: FaultId::of_query(self.user.as_ref(), &self.request) }
    }
}

/// The time that queries observe, in microseconds since the Unix epoch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueryTime {
    /// A query runs at `max(earliest_us, the log's time)`.
    pub(crate) earliest_us: i64,
    /// The current time, set only if the query time is stale. A query that may depend on the time then runs at both
    /// times, and gets no result if the outcomes differ.
    pub(crate) compare_at_us: Option<i64>,
}

/// The module's reply, and the log index of the state that the query read.
pub type QueryAnswer = Result<(Bytes, LogIndex), NodeError>;

/// A query's result, with the metadata that live queries need.
pub(crate) struct EvaluatedQuery {
    pub(crate) result: QueryAnswer,
    /// True if the result is known to be the same for all users.
    pub(crate) is_for_all: bool,
    /// True if the result is known not to depend on the time.
    pub(crate) is_timeless: bool,
    /// The parts of the state that the query declared as its read set.
    pub(crate) parts: Vec<StatePart>,
    /// Execution time of the query, without queueing.
    pub(crate) took: Duration,
}

impl EvaluatedQuery {
    pub(crate) fn failed(error: NodeError, took: Duration) -> Self {
        Self { result: Err(error), is_for_all: true, is_timeless: true, parts: Vec::new(), took }
    }
}

/// A detached query's request, and the state that it reads.
pub(crate) struct QueryOrigin {
    query: QueryRequest,
    index: LogIndex,
    /// Dangles once the state machine is dropped. Its state may have been wrong, so the query's outcome is then
    /// discarded.
    machine: Weak<()>,
}

type Detached = Result<(DetachedQuery, QueryOrigin), NodeError>;

/// An item of the apply loop's query queue, with its reply channel.
pub(super) enum QueryWork {
    Answer(QueryGroup),
    Long(LongQueryWork),
}

pub(super) enum LongQueryWork {
    /// Prepares a long query for another thread, with its [`QueryTime::earliest_us`] and its seed.
    Detach(QueryRequest, i64, Seed, oneshot::Sender<Detached>),
    /// Delivers the outcome of a detached query. The `Duration` is the query's CPU time.
    Finish(QueryOrigin, Result<QueryOutcome, Panicked>, Duration, oneshot::Sender<EvaluatedQuery>),
}

/// These methods return `None` if the state machine has halted, was dropped or is quarantined, or if the query queue is
/// full.
impl ApplyHandle {
    /// Evaluates a prefix of `reads`. An inner `None` marks a long query. The prefix ends with the batch, or before a
    /// query that needs a fresher `time`, so it may be empty.
    pub(crate) async fn answer_brief_queries(
        &self,
        turn: Turn,
        reads: Vec<QueryRequest>,
        seeds: Vec<Seed>,
        time: QueryTime,
    ) -> Option<Vec<Option<EvaluatedQuery>>> {
        self.ask_for_queries(turn, |reply| QueryWork::Answer(QueryGroup { turn, reads, seeds, time, reply })).await
    }

    pub(crate) async fn detach_query(
        &self,
        caller: CallerId,
        read: QueryRequest,
        earliest_us: i64,
        seed: Seed,
    ) -> Option<Detached> {
        self.ask_for_queries(Turn::Granted(caller), |reply| {
            QueryWork::Long(LongQueryWork::Detach(read, earliest_us, seed, reply))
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
    /// Detaches a long query, or delivers its outcome. Send errors are ignored: they mean that the caller stopped
    /// waiting.
    pub(super) fn serve_long_query(&mut self, work: LongQueryWork) -> Result<(), Halt> {
        match work {
            LongQueryWork::Detach(.., reply) if reply.is_closed() => {}
            LongQueryWork::Detach(read, earliest_us, seed, reply) => {
                let detached =
                    self.detach(&read, earliest_us, seed).inspect_err(|halt| self.publish_halt(halt.to_string()))?;
                let _ = reply.send(detached);
            }
            LongQueryWork::Finish(origin, ..) if origin.machine.strong_count() == 0 => {}
            LongQueryWork::Finish(origin, outcome, took, reply) => {
                // Don't add `took` to `self.times`, which measures the apply loop's load: the query ran on another
                // thread.
                let _ =
                    reply.send(EvaluatedQuery { took, ..self.deliver(&origin.query, outcome, origin.index, false) });
            }
        }
        Ok(())
    }

    fn detach(&mut self, query: &QueryRequest, earliest_us: i64, seed: Seed) -> Result<Detached, Halt> {
        let QueryRequest { session, user, request, .. } = query;
        if self.is_session_expired(query) {
            return Ok(Err(RequestRefusal::SessionExpired.into()));
        }
        let origin =
            QueryOrigin { query: query.clone(), index: self.applied_index(), machine: self.machine.lifetime() };
        match catch_panic(|| self.machine.detach_query(user.as_ref(), *session, request, earliest_us, seed)) {
            Ok(detached) => Ok(Ok((detached?, origin))),
            Err(panicked) => {
                self.machine.drop_query_instance();
                Ok(Err(self.report_panic(query, &panicked)))
            }
        }
    }

    pub(super) fn applied_index(&self) -> LogIndex {
        self.machine.applied().unwrap_or_default().index
    }

    /// True if `query` names a session that isn't open in the applied state: closed, expired or not yet opened.
    pub(super) fn is_session_expired(&self, query: &QueryRequest) -> bool {
        query.session.is_some_and(|session| !self.machine.has_session(&session))
    }

    /// Emits a query's log lines and pushes (messages to subscribers), and returns its result. `index` is the log index
    /// that the query read, and `is_live` marks a live query. The caller must fill in `took`.
    pub(super) fn deliver(
        &mut self,
        query: &QueryRequest,
        outcome: Result<QueryOutcome, Panicked>,
        index: LogIndex,
        is_live: bool,
    ) -> EvaluatedQuery {
        let took = Duration::ZERO;
        let (result, is_for_all, is_timeless, mut pushes, logs) = match outcome {
            Ok(QueryOutcome::Answered { result, is_for_all, is_timeless, pushes, logs }) => {
                (result, is_for_all, is_timeless, pushes, logs)
            }
            Ok(QueryOutcome::Refused(refusal)) => return EvaluatedQuery::failed(refusal.into(), took),
            Err(panicked) => return EvaluatedQuery::failed(self.report_panic(query, &panicked), took),
        };
        // The lines of a discarded result would show an anonymous call that nobody has made.
        let is_discarded = query.is_shared && !is_for_all;
        if !is_discarded && let Some(call) = CallLog::of(logs, result.trap()) {
            let account = self.account_of(query.user.as_ref());
            self.module_log.record_query(index, (query.user.as_ref(), &query.request), account, &call, is_live);
        }
        let parts = StatePart::take_from(&mut pushes);
        // Drop pushes that exceed the memory budget for clients.
        let count = |push: Push| Some(Push { to: push.to, payload: self.client_memory.count(push.payload).ok()? });
        let pushes: Vec<Push> = pushes.into_iter().filter_map(count).collect();
        if !pushes.is_empty() {
            self.hub.publish_ephemeral(&pushes);
            // Forward the pushes to the other nodes. A query's pushes are best-effort, so a full queue drops them.
            let _ = self.ephemeral.try_send(pushes);
        }
        let result = match result {
            RequestResult::Reply(reply) => {
                self.client_memory.count(reply).map(|reply| (reply, index)).map_err(Into::into)
            }
            RequestResult::Trap(trap) => Err(query.trapped(trap)),
        };
        EvaluatedQuery { result, is_for_all, is_timeless, parts, took }
    }

    /// Records a panic of the host as a fault of `query`, and returns the error for the caller.
    #[cold]
    fn report_panic(&self, query: &QueryRequest, panicked: &Panicked) -> NodeError {
        let trap = Trap::with_message(TrapKind::Unreachable, panicked.to_string());
        let call = CallLog { lines: Vec::new(), fault: Some(trap.clone()), timer: Vec::new() };
        self.module_log.record_query(self.applied_index(), (query.user.as_ref(), &query.request), None, &call, false);
        query.trapped(trap)
    }
}
