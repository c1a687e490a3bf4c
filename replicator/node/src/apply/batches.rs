//! Evaluates queries on the apply loop, in batches between log entries.
//!
//! A batch consists of the query groups that the scheduler picks next, such as one query from each of 40 connections.
//! All its queries read the same state, in parallel if worthwhile, and their replies are sent together. A batch ends
//! early at its time limit or output limit. A group may then get results for only a prefix of its queries, and a group
//! without any result is requeued.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use replicator_environment::{Panicked, catch_panic};
use replicator_machine::{BriefQueries, Halt, QueryOutcome, RequestRefusal};
use replicator_scheduler::{CallerId, GROUP_TIME};
use replicator_types::Seed;
use tokio::{sync::oneshot, time::Instant};

use super::{
    ApplyLoop, EvaluatedQuery, LongExecution, QueryRequest, QueryTime, Turn,
    queries::QueryWork,
    replies::{GroupAnswers, Reply},
};

/// A batch ends once its output reaches this size. The output is charged to the client memory budget only after the
/// batch, so it needs its own limit.
const OUTPUT_BYTES_MAX: usize = 4 << 20;
/// A batch of queries also ends once its output reaches `client_memory_bytes / OUTPUT_SHARE`.
const OUTPUT_SHARE: usize = 16;

/// One caller's queries, which are scheduled as a unit.
pub(super) struct QueryGroup {
    pub(super) turn: Turn,
    pub(super) reads: Vec<QueryRequest>,
    /// The seed for the random numbers of each of `reads`.
    pub(super) seeds: Vec<Seed>,
    pub(super) time: QueryTime,
    /// Receives the results for a prefix of `reads`. The prefix ends with the batch, or before a query that needs a
    /// fresher `time`, so it may be empty.
    pub(super) reply: oneshot::Sender<GroupAnswers>,
}

/// The result of running a query with the small fuel budget of a batch.
enum Attempt {
    Answered(Result<QueryOutcome, Panicked>),
    Long,
    /// The query's outcomes at the stale query time and at the current time differ.
    Outdated,
}

impl Attempt {
    fn output_bytes(&self) -> usize {
        let Self::Answered(Ok(QueryOutcome::Answered { result, pushes, logs, .. })) = self else {
            return 0;
        };
        result.bytes() + pushes.iter().map(|push| push.payload.len()).chain(logs.iter().map(String::len)).sum::<usize>()
    }
}

impl ApplyLoop {
    /// Dequeues and evaluates one batch. An item for a long query ends the batch, and is served after it.
    pub(super) fn answer_batch(&mut self) -> Result<(), Halt> {
        let (mut groups, mut count, mut for_long) = (Vec::new(), 0, None);
        while for_long.is_none() && self.planner.has_capacity(count) {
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

    /// Returns false if the state machine is dropped or quarantined. Queries are then dropped, and their callers look
    /// up the reason.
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
        // Requeue the groups that weren't reached. Do so before charging any caller, so that their callers keep their
        // positions in the fair queue.
        let mut planned: usize = groups.iter().map(|group| group.reads.len()).sum();
        while groups.len() > 1
            && let Some(group) = groups.pop_if(|last| planned - last.reads.len() >= attempts.len())
        {
            planned -= group.reads.len();
            self.queries.put_back(group);
        }
        let mut attempts = attempts.into_iter();
        let replies = groups.into_iter().map(|group| self.reply_to(group, &mut attempts)).collect();
        self.times.query_cores = self.planner.usable_cores();
        self.times.query_batches += began.elapsed();
        self.waiters.set_execution_times(self.times);
        self.replies.push(replies);
        Ok(())
    }

    /// Evaluates a prefix of the groups' queries: at least one, and more until the time `end` or the output limit. A
    /// panic fails only one query, because otherwise a client could crash every node in turn.
    fn evaluate_all(&mut self, groups: &[QueryGroup], end: Instant) -> Result<Vec<(Attempt, Duration)>, Halt> {
        let reads = groups
            .iter()
            .flat_map(|group| group.reads.iter().zip(&group.seeds).map(|(read, seed)| (read, *seed, group.time)));
        let reads: Vec<_> = reads.map(|(read, seed, time)| (read, seed, time, self.is_session_expired(read))).collect();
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
            Ok(self.helpers.share(workers, &reads, goes_on, |queries, &(read, seed, time, is_expired)| {
                if is_expired {
                    return Attempt::Answered(Ok(QueryOutcome::Refused(RequestRefusal::SessionExpired)));
                }
                let attempt = catch_panic(|| evaluate(queries, read, seed, time));
                output_bytes.fetch_add(attempt.as_ref().map_or(0, Attempt::output_bytes), Relaxed);
                attempt.unwrap_or_else(|panicked| Attempt::Answered(Err(panicked)))
            }))
        });
        evaluated.unwrap_or_else(|panicked| {
            self.machine.drop_query_instance();
            only_first(Err(panicked))
        })
    }

    /// Builds the reply to `group`, consuming up to one of `attempts` per query, and charges their time to the group's
    /// caller. Results from the first [`Attempt::Outdated`] on are discarded.
    fn reply_to(&mut self, group: QueryGroup, attempts: impl Iterator<Item = (Attempt, Duration)>) -> Reply {
        let (mut answers, index) = (Vec::with_capacity(group.reads.len()), self.applied_index());
        let (mut total, mut is_outdated) = (Duration::ZERO, false);
        let (Turn::Awaited(caller) | Turn::Granted(caller)) = group.turn;
        let is_live = caller == CallerId::SHARED;
        for (read, (attempt, took)) in group.reads.into_iter().zip(attempts) {
            total += took;
            self.times.queried.add(took);
            match attempt {
                _ if is_outdated => {}
                Attempt::Answered(outcome) => {
                    answers.push(Some(EvaluatedQuery { took, ..self.deliver(&read, outcome, index, is_live) }))
                }
                Attempt::Long => answers.push(None),
                Attempt::Outdated => is_outdated = true,
            }
            let execution =
                || LongExecution { is_query: true, request: Some(read.request), user: read.user, index, took };
            self.long_executions.report(took, execution);
        }
        self.queries.charge(caller, total);
        Reply::Queries(group.reply, answers)
    }
}

fn evaluate(queries: &mut BriefQueries<'_>, query: &QueryRequest, seed: Seed, time: QueryTime) -> Attempt {
    let QueryRequest { session, user, request, .. } = query;
    let mut evaluate_at = |time_us| queries.query(user.as_ref(), *session, request, time_us, seed);
    let Some(outcome) = evaluate_at(time.earliest_us) else { return Attempt::Long };
    if let (Some(now_us), QueryOutcome::Answered { is_timeless: false, .. }) = (time.compare_at_us, &outcome)
        && evaluate_at(now_us).as_ref() != Some(&outcome)
    {
        return Attempt::Outdated;
    }
    Attempt::Answered(Ok(outcome))
}
