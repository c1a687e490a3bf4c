//! Answers brief queries in batches, between log entries.
//!
//! A batch has the groups of queries whose turn is next, such as one query from each of 40 connections. They all read
//! the same state, on several threads if that pays, and their replies leave together. A batch ends early if its time is
//! over, or if it has much output. Then a group may get answers to only its first queries. A group that gets no answer
//! waits for another turn.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use replicator_environment::{Panicked, catch_panic};
use replicator_machine::{BriefQueries, Halt, QueryOutcome, RequestRefusal, RequestResult};
use replicator_scheduler::GROUP_TIME;
use tokio::{sync::oneshot, time::Instant};

use super::{
    ApplyLoop, EvaluatedQuery, LongExecution, QueryRequest, QueryTime, Turn,
    queries::QueryWork,
    replies::{GroupAnswers, Reply},
};

/// A batch ends once its queries have this much output, which counts as clients' memory only afterwards.
const OUTPUT_BYTES_MAX: usize = 4 << 20;
/// A batch of queries also ends once its output reaches `client_memory_bytes / OUTPUT_SHARE`.
const OUTPUT_SHARE: usize = 16;

/// Queries that arrived together.
pub(super) struct QueryGroup {
    pub(super) turn: Turn,
    pub(super) reads: Vec<QueryRequest>,
    pub(super) time: QueryTime,
    /// The answers end before the first query that needs a more recent time, so there may be none.
    pub(super) reply: oneshot::Sender<GroupAnswers>,
}

/// The result of running a query briefly.
enum Attempt {
    Answered(Result<QueryOutcome, Panicked>),
    Long,
    /// The query has a different outcome at the present time.
    Outdated,
}

impl Attempt {
    fn output_bytes(&self) -> usize {
        let Self::Answered(Ok(QueryOutcome::Answered { result: RequestResult::Reply(reply), pushes, logs, .. })) = self
        else {
            return 0;
        };
        reply.len() + pushes.iter().map(|push| push.payload.len()).chain(logs.iter().map(String::len)).sum::<usize>()
    }
}

impl ApplyLoop {
    /// Answers the next batch, which ends at the first work for a long query.
    pub(super) fn answer_batch(&mut self) -> Result<(), Halt> {
        let (mut groups, mut count, mut for_long) = (Vec::new(), 0, None);
        while for_long.is_none() && self.planner.has_room(count) {
            match self.queries.pop() {
                Some((_, QueryWork::Answer(group))) if group.reply.is_closed() => {}
                Some((_, QueryWork::Answer(group))) => {
                    count += group.reads.len();
                    groups.push(group);
                }
                Some((caller, QueryWork::Long(work))) => for_long = Some((caller, work)),
                None => break,
            }
        }
        if !groups.is_empty() && self.may_answer() {
            self.answer_groups(groups)?;
        }
        if let Some((caller, work)) = for_long.filter(|_| self.may_answer()) {
            let began = Instant::now();
            self.serve_long_query(work)?;
            self.queries.charge(caller, began.elapsed());
        }
        Ok(())
    }

    /// Whether the state is trusted. Otherwise queries are dropped, and their callers find the reason in the node's state.
    fn may_answer(&self) -> bool {
        if self.machine_dropped || self.quarantine.is_silent() {
            return false;
        }
        assert_eq!(self.state.position, self.machine.applied(), "a query would read entries that aren't published");
        true
    }

    fn answer_groups(&mut self, mut groups: Vec<QueryGroup>) -> Result<(), Halt> {
        let began = Instant::now();
        let attempts = self.evaluate_all(&groups, began + GROUP_TIME);
        let attempts = attempts.inspect_err(|halt| self.publish_halt(halt.to_string()))?;
        if !self.may_answer() {
            return Ok(());
        }
        self.planner.record(attempts.iter().map(|(_, took)| *took));
        // These groups go back before anybody is charged, so that their callers keep their turns.
        let mut planned: usize = groups.iter().map(|group| group.reads.len()).sum();
        while groups.len() > 1
            && let Some(group) = groups.pop_if(|last| planned - last.reads.len() >= attempts.len())
        {
            planned -= group.reads.len();
            self.queries.put_back(group);
        }
        let mut attempts = attempts.into_iter();
        let replies = groups.into_iter().map(|group| self.reply_to(group, &mut attempts)).collect();
        self.times.query_batches += began.elapsed();
        self.waiters.set_execution_times(self.times);
        self.replies.push(replies);
        Ok(())
    }

    /// Evaluates the groups' queries in order until `end`, but at least one. A panic ends only its query: otherwise a
    /// client could end one node after the other.
    fn evaluate_all(&mut self, groups: &[QueryGroup], end: Instant) -> Result<Vec<(Attempt, Duration)>, Halt> {
        let reads = groups.iter().flat_map(|group| group.reads.iter().map(|read| (read, group.time)));
        let reads: Vec<_> = reads.map(|(read, time)| (read, time, self.is_session_expired(read))).collect();
        let only_first = |outcome| Ok(vec![(Attempt::Answered(outcome), Duration::ZERO)]);
        let output_bytes = AtomicUsize::new(0);
        let output_bytes_max = OUTPUT_BYTES_MAX.min(self.client_memory.max() / OUTPUT_SHARE);
        let goes_on = |now| now <= end && output_bytes.load(Relaxed) < output_bytes_max;
        let evaluated = catch_panic(|| {
            let threads = self.planner.threads(reads.len());
            let workers = match self.machine.brief_queries(threads)? {
                Ok(workers) => workers,
                Err(outcome) => return only_first(Ok(outcome)),
            };
            self.planner.record_threads(threads, workers.len());
            Ok(self.helpers.share(workers, &reads, goes_on, |queries, &(read, time, is_expired)| {
                if is_expired {
                    return Attempt::Answered(Ok(QueryOutcome::Refused(RequestRefusal::SessionExpired)));
                }
                let attempt = catch_panic(|| evaluate(queries, read, time));
                output_bytes.fetch_add(attempt.as_ref().map_or(0, Attempt::output_bytes), Relaxed);
                attempt.unwrap_or_else(|panicked| Attempt::Answered(Err(panicked)))
            }))
        });
        evaluated.unwrap_or_else(|panicked| {
            self.machine.drop_query_instance();
            only_first(Err(panicked))
        })
    }

    /// Takes one of the `attempts` for each query of the `group`, and charges their time to its caller.
    fn reply_to(&mut self, group: QueryGroup, attempts: impl Iterator<Item = (Attempt, Duration)>) -> Reply {
        let (mut answers, index) = (Vec::with_capacity(group.reads.len()), self.applied_index());
        let (mut total, mut is_outdated) = (Duration::ZERO, false);
        for (QueryRequest { user, request, .. }, (attempt, took)) in group.reads.into_iter().zip(attempts) {
            total += took;
            self.times.queried.add(took);
            let execution = || LongExecution { is_query: true, request: Some(request), user, index, took };
            self.long_executions.report(took, execution);
            match attempt {
                _ if is_outdated => {}
                Attempt::Answered(outcome) => {
                    answers.push(Some(EvaluatedQuery { took, ..self.deliver(outcome, index) }))
                }
                Attempt::Long => answers.push(None),
                Attempt::Outdated => is_outdated = true,
            }
        }
        let (Turn::Awaited(caller) | Turn::Granted(caller)) = group.turn;
        self.queries.charge(caller, total);
        Reply::Queries(group.reply, answers)
    }
}

fn evaluate(queries: &mut BriefQueries<'_>, query: &QueryRequest, time: QueryTime) -> Attempt {
    let QueryRequest { session, user, request } = query;
    let mut evaluate_at = |time_us| queries.query(user.as_ref(), *session, request, time_us);
    let Some(outcome) = evaluate_at(time.earliest_us) else { return Attempt::Long };
    if let (Some(now_us), QueryOutcome::Answered { is_timeless: false, .. }) = (time.compare_at_us, &outcome)
        && evaluate_at(now_us).as_ref() != Some(&outcome)
    {
        return Attempt::Outdated;
    }
    Attempt::Answered(Ok(outcome))
}
