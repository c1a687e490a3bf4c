//! Answers queries on the apply thread, between batches of log entries.

use std::time::Duration;

use bytes::Bytes;
use replicator_environment::catch_panic;
use replicator_machine::{Halt, Push, QueryOutcome, RequestRefusal, RequestResult, Trap, TrapKind};
use replicator_types::{LogIndex, SessionId, User};
use tokio::{sync::oneshot, time::Instant};

use super::{ApplyLoop, Halted, LongExecution};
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

/// The module's reply, and the log index whose state it reflects.
pub type QueryAnswer = Result<(Bytes, LogIndex), NodeError>;

/// The result of a query, with details that live queries need.
pub(crate) struct EvaluatedQuery {
    pub(crate) result: QueryAnswer,
    /// Whether the result is equal for all users.
    pub(crate) is_for_all: bool,
    /// How long the machine took for the query.
    pub(crate) took: Duration,
}

/// Queries that arrived together, and the channel for their answers. If the time is short, only the first ones are
/// answered.
pub(crate) struct QueryGroup {
    pub(crate) reads: Vec<QueryRequest>,
    pub(crate) answers: oneshot::Sender<Vec<EvaluatedQuery>>,
}

impl ApplyLoop {
    /// Answers queries in order until `end`, but at least one. Stops if no client waits any more.
    pub(super) fn query(&mut self, QueryGroup { reads, answers }: QueryGroup, end: Instant) -> Result<(), Halted> {
        let mut answered = Vec::with_capacity(reads.len());
        let mut began = Instant::now();
        for read in reads {
            // While the state isn't trusted, queries are dropped. Their callers find the reason in the node's state.
            if answers.is_closed() || self.quarantine.is_silent() {
                return Ok(());
            }
            let (result, is_for_all) = self.answer(&read).map_err(|halt| self.publish_halt(halt.to_string()))?;
            let now = Instant::now();
            let took = now - began;
            self.times.queried.add(took);
            self.long_executions.report(took, || LongExecution {
                is_query: true,
                request: Some(read.request),
                user: read.user,
                index: self.machine.applied().unwrap_or_default().index,
                took,
            });
            answered.push(EvaluatedQuery { result, is_for_all, took });
            if now > end {
                break;
            }
            began = now;
        }
        self.waiters.set_execution_times(self.times);
        let _ = answers.send(answered); // Fails only if the caller no longer waits.
        Ok(())
    }

    /// Answers one query. Also returns whether the answer is equal for all users. If the query has a session, that must
    /// be open. A panic ends only the query: otherwise its client could end one node after the other.
    fn answer(&mut self, query: &QueryRequest) -> Result<(QueryAnswer, bool), Halt> {
        let QueryRequest { session, user, request } = query;
        if session.is_some_and(|session| !self.machine.has_session(&session)) {
            return Ok((Err(RequestRefusal::SessionExpired.into()), true));
        }
        let index = self.machine.applied().map_or(LogIndex(0), |at| at.index);
        let outcome = match catch_panic(|| self.machine.query_as(user.as_ref(), *session, request)) {
            Ok(outcome) => outcome?,
            Err(panicked) => {
                self.machine.drop_query_instance();
                let trap = Trap { kind: TrapKind::Unreachable, message: panicked.to_string() };
                return Ok((Err(NodeError::QueryTrapped(trap)), true));
            }
        };
        let (result, is_for_all, pushes, logs) = match outcome {
            QueryOutcome::Answered { result, is_for_all, pushes, logs } => (result, is_for_all, pushes, logs),
            QueryOutcome::Refused(refusal) => return Ok((Err(refusal.into()), true)),
        };
        for line in logs {
            tracing::info!(target: "module", index = index.0, "query: {line}");
        }
        // Pushes that don't fit into the memory for clients are lost.
        let count = |push: Push| Some(Push { to: push.to, payload: self.client_memory.count(push.payload).ok()? });
        let pushes: Vec<Push> = pushes.into_iter().filter_map(count).collect();
        if !pushes.is_empty() {
            self.hub.publish_ephemeral(&pushes);
            // If the queue is full, these pushes are lost, which ephemeral pushes may be.
            let _ = self.ephemeral.try_send(pushes);
        }
        let answer = match result {
            RequestResult::Reply(reply) => {
                self.client_memory.count(reply).map(|reply| (reply, index)).map_err(Into::into)
            }
            RequestResult::Trap(trap) => Err(NodeError::QueryTrapped(trap)),
        };
        Ok((answer, is_for_all))
    }
}
