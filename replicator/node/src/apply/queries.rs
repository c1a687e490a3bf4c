//! Answers brief queries on the apply thread, between log entries. A long one is given up, and later
//! detached for another thread. Its outcome comes back here, and is delivered like any other.

use std::{sync::Weak, time::Duration};

use bytes::Bytes;
use replicator_environment::{Panicked, catch_panic};
use replicator_machine::{
    DetachedQuery, Halt, Push, QueryOutcome, RequestRefusal, RequestResult, StatePart, Trap, TrapKind,
};
use replicator_scheduler::CallerId;
use replicator_types::{LogIndex, SessionId, User};
use tokio::{sync::oneshot, time::Instant};

use super::{ApplyHandle, ApplyLoop, LongExecution, Turn};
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

/// The result of running a query on the apply thread.
enum Attempt<T> {
    Answered(T),
    Long,
    /// The query has a different outcome at the present time.
    Outdated,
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
    /// Answers queries that arrived together, or only the first ones if the time is short. None stands for a long one.
    /// The answers end before the first query that needs a more recent time, so there may be none.
    Answer(Vec<QueryRequest>, QueryTime, oneshot::Sender<Vec<Option<EvaluatedQuery>>>),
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
        self.ask_for_queries(turn, |reply| QueryWork::Answer(reads, time, reply)).await
    }

    pub(crate) async fn detach_query(
        &self,
        caller: CallerId,
        read: QueryRequest,
        earliest_us: i64,
    ) -> Option<Detached> {
        self.ask_for_queries(Turn::Granted(caller), |reply| QueryWork::Detach(read, earliest_us, reply)).await
    }

    pub(crate) async fn finish_query(
        &self,
        caller: CallerId,
        origin: QueryOrigin,
        outcome: Result<QueryOutcome, Panicked>,
        took: Duration,
    ) -> Option<EvaluatedQuery> {
        self.ask_for_queries(Turn::Granted(caller), |reply| QueryWork::Finish(origin, outcome, took, reply)).await
    }

    async fn ask_for_queries<T>(&self, turn: Turn, work: impl FnOnce(oneshot::Sender<T>) -> QueryWork) -> Option<T> {
        let (reply, replied) = oneshot::channel();
        self.queries.push(turn, work(reply));
        replied.await.ok()
    }
}

impl ApplyLoop {
    /// Does a step for queries, whose turn lasts until `end`. A reply can only fail if its caller no longer waits.
    pub(super) fn query(&mut self, work: QueryWork, end: Instant) -> Result<(), Halt> {
        // While the state isn't trusted, queries are dropped. Their callers find the reason in the node's state.
        if self.machine_dropped || self.quarantine.is_silent() {
            return Ok(());
        }
        assert_eq!(self.state.position, self.machine.applied(), "a query would read entries that aren't published");
        match work {
            QueryWork::Answer(reads, time, reply) => self.answer_group(reads, time, reply, end)?,
            QueryWork::Detach(.., reply) if reply.is_closed() => {}
            QueryWork::Detach(read, earliest_us, reply) => {
                let detached =
                    self.detach(&read, earliest_us).inspect_err(|halt| self.publish_halt(halt.to_string()))?;
                let _ = reply.send(detached);
            }
            QueryWork::Finish(origin, ..) if origin.machine.strong_count() == 0 => {}
            QueryWork::Finish(origin, outcome, took, reply) => {
                // The time of other threads isn't added to `self.times`, which tells how busy the machine is.
                let _ = reply.send(EvaluatedQuery { took, ..self.deliver(outcome, origin.index) });
            }
        }
        Ok(())
    }

    /// Answers queries in order until `end`, but at least one. Stops at an outdated one, or if no client waits.
    fn answer_group(
        &mut self,
        reads: Vec<QueryRequest>,
        time: QueryTime,
        answers: oneshot::Sender<Vec<Option<EvaluatedQuery>>>,
        end: Instant,
    ) -> Result<(), Halt> {
        let mut answered = Vec::with_capacity(reads.len());
        let mut began = Instant::now();
        for read in reads {
            if answers.is_closed() || self.quarantine.is_silent() {
                return Ok(());
            }
            let attempt = self.answer(&read, time).inspect_err(|halt| self.publish_halt(halt.to_string()))?;
            let now = Instant::now();
            let took = now - began;
            self.times.queried.add(took);
            self.long_executions.report(took, || LongExecution {
                is_query: true,
                request: Some(read.request),
                user: read.user,
                index: self.applied_index(),
                took,
            });
            match attempt {
                Attempt::Answered(evaluated) => answered.push(Some(EvaluatedQuery { took, ..evaluated })),
                Attempt::Long => answered.push(None),
                Attempt::Outdated => break,
            }
            if now > end {
                break;
            }
            began = now;
        }
        self.waiters.set_execution_times(self.times);
        let _ = answers.send(answered); // Fails only if the caller no longer waits.
        Ok(())
    }

    /// Answers one query, unless it is long or outdated. A panic ends only the query: otherwise its client could end
    /// one node after the other.
    fn answer(&mut self, query: &QueryRequest, time: QueryTime) -> Result<Attempt<EvaluatedQuery>, Halt> {
        if let Err(error) = self.check_session(query.session) {
            return Ok(Attempt::Answered(EvaluatedQuery::failed(error, Duration::ZERO)));
        }
        let outcome = match catch_panic(|| self.evaluate(query, time)) {
            Ok(attempt) => match attempt? {
                Attempt::Answered(outcome) => Ok(outcome),
                Attempt::Long => return Ok(Attempt::Long),
                Attempt::Outdated => return Ok(Attempt::Outdated),
            },
            Err(panicked) => {
                self.machine.drop_query_instance();
                Err(panicked)
            }
        };
        Ok(Attempt::Answered(self.deliver(outcome, self.applied_index())))
    }

    fn evaluate(&mut self, query: &QueryRequest, time: QueryTime) -> Result<Attempt<QueryOutcome>, Halt> {
        let QueryRequest { session, user, request } = query;
        let mut evaluate_at = |time_us| self.machine.query_briefly(user.as_ref(), *session, request, time_us);
        let Some(outcome) = evaluate_at(time.earliest_us)? else { return Ok(Attempt::Long) };
        if let (Some(now_us), QueryOutcome::Answered { is_timeless: false, .. }) = (time.compare_at_us, &outcome)
            && evaluate_at(now_us)?.as_ref() != Some(&outcome)
        {
            return Ok(Attempt::Outdated);
        }
        Ok(Attempt::Answered(outcome))
    }

    fn detach(&mut self, query: &QueryRequest, earliest_us: i64) -> Result<Detached, Halt> {
        let QueryRequest { session, user, request } = query;
        if let Err(error) = self.check_session(*session) {
            return Ok(Err(error));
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

    fn applied_index(&self) -> LogIndex {
        self.machine.applied().unwrap_or_default().index
    }

    /// If a query has a session, that must be open.
    fn check_session(&self, session: Option<SessionId>) -> Result<(), NodeError> {
        let is_open = session.is_none_or(|session| self.machine.has_session(&session));
        if is_open { Ok(()) } else { Err(RequestRefusal::SessionExpired.into()) }
    }

    /// Passes on the log lines and pushes of a query that has read the state at `index`, and returns its answer. The
    /// caller adds how long it took.
    fn deliver(&mut self, outcome: Result<QueryOutcome, Panicked>, index: LogIndex) -> EvaluatedQuery {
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
