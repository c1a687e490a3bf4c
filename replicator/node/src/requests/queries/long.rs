//! Runs long queries on a thread pool, so that they don't block log entries or other queries.
//!
//! A query that exceeded its fuel budget on the apply loop waits for a slot in the pool, and then restarts on the state
//! of that moment. That moment lies between the query's arrival and its response, so the query stays linearizable. The
//! same holds for a trial run while the query waits, and for a retry after other work has reclaimed its memory.

use std::{
    slice,
    time::{Duration, Instant},
};

use replicator_machine::QueryEnd;
use replicator_scheduler::CallerId;
use replicator_types::Seed;
use tokio::time::timeout_at;

use super::pool::{Finished, Slot};
use crate::{
    apply::{EvaluatedQuery, QueryOrigin, QueryRequest},
    error::NodeError,
    requests::{Reads, methods::CountedQueries},
};

/// Initial backoff of a query that ran short of memory. Doubles with each retry. The failed attempt's CPU time is
/// added.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// A query that doesn't fit into memory fails after `TOO_LARGE_ATTEMPTS` such attempts that span at least this time.
/// The retries outlast an image or a module swap, which take memory only temporarily.
const TOO_LARGE_MAX: Duration = Duration::from_secs(4);
const TOO_LARGE_ATTEMPTS: usize = 3;

const NO_SLOT: &str = "too many long queries are running; try again, or another node";
const NO_MEMORY: &str = "other work takes the memory that the query needs; try again, or another node";
const NO_THREAD: &str = "the system gives no thread for a long query; try again, or another node";
const TOO_SLOW: &str =
    "the query takes longer than the call may; make it faster, send fewer at once, or allow the call more time";

fn not_ready(reason: &str) -> NodeError {
    NodeError::NotReady(reason.into())
}

impl Reads {
    /// Evaluates a long query. If `may_read_time`, first refreshes a stale query time, which is cheaper than evaluating
    /// the query twice. Dropping the future cancels the query.
    pub(in crate::requests) async fn answer_long(
        &self,
        caller: CallerId,
        read: &QueryRequest,
        seed: Seed,
        may_read_time: bool,
        deadline: Instant,
    ) -> EvaluatedQuery {
        let answered = self.repeat_long(caller, read, seed, may_read_time, deadline).await;
        answered.unwrap_or_else(|error| EvaluatedQuery::failed(error, Duration::ZERO))
    }

    /// Runs the query in a trial slot or a regular slot, and retries with backoff while memory is short.
    async fn repeat_long(
        &self,
        first_caller: CallerId,
        read: &QueryRequest,
        seed: Seed,
        may_read_time: bool,
        deadline: Instant,
    ) -> Result<EvaluatedQuery, NodeError> {
        let (counted, mut backoff) = (self.requests.count_queries(slice::from_ref(read)), BACKOFF_MIN);
        let (mut caller, mut too_large_at) = (first_caller, Vec::new());
        loop {
            let run = |slot| self.run_long(slot, read, seed, &counted, may_read_time, deadline);
            let trial = async { run(self.query_pool.trial(caller, counted.method()).await?).await.ok() };
            let (origin, (end, took)) = tokio::select! {
                biased;
                slot = timeout_at(deadline.into(), self.query_pool.slot(caller)) => {
                    run(slot.ok().flatten().ok_or_else(|| not_ready(NO_SLOT))?).await?
                }
                Some(answered @ (_, (Ok(QueryEnd::Answered(_)), _))) = trial, if caller == first_caller => answered,
            };
            too_large_at.extend(matches!(end, Ok(QueryEnd::TooLarge(_))).then(Instant::now));
            let has_time = Instant::now() + backoff + 2 * took < deadline;
            let outcome = match end {
                Ok(QueryEnd::GaveWay | QueryEnd::TooLarge(_)) if has_time && !stays_too_large(&too_large_at) => {
                    tokio::time::sleep(backoff + took).await;
                    (caller, backoff) = (first_caller.repeating(), BACKOFF_MAX.min(2 * backoff));
                    continue;
                }
                Ok(QueryEnd::GaveWay) => return Err(not_ready(NO_MEMORY)),
                Ok(QueryEnd::Answered(outcome) | QueryEnd::TooLarge(outcome)) => Ok(outcome),
                Err(panicked) => Err(panicked),
            };
            let delivered =
                timeout_at(deadline.into(), self.requests.applier.finish_query(caller, origin, outcome, took)).await;
            return delivered.ok().flatten().ok_or_else(|| self.requests.why_no_answer());
        }
    }

    async fn run_long(
        &self,
        slot: Slot,
        read: &QueryRequest,
        seed: Seed,
        counted: &CountedQueries,
        may_read_time: bool,
        deadline: Instant,
    ) -> Result<(QueryOrigin, Finished), NodeError> {
        let caller = slot.caller;
        let time = if may_read_time {
            self.advance_query_time(deadline).await
        } else {
            self.query_time(self.requests.clocks.estimate())
        };
        let detached = timeout_at(
            deadline.into(),
            self.requests.applier.detach_query(caller, read.clone(), time.earliest_us, seed),
        );
        let (query, origin) = detached.await.ok().flatten().ok_or_else(|| self.requests.why_no_answer())??;

        let running = self.query_pool.run(query, slot, counted.start(), &*self.requests.environment.threads);
        let finished = timeout_at(deadline.into(), running.map_err(|_| not_ready(NO_THREAD))?).await;
        Ok((origin, finished.ok().and_then(Result::ok).ok_or_else(|| not_ready(TOO_SLOW))?))
    }
}

/// Returns true if a query that didn't fit into memory at each of `times` should fail instead of being retried.
fn stays_too_large(times: &[Instant]) -> bool {
    times.len() >= TOO_LARGE_ATTEMPTS && times[times.len() - 1] - times[0] >= TOO_LARGE_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_outlasts_one_shortage_of_three_seconds_and_two_brief_ones() {
        let began = Instant::now(); // Only differences to it matter.
        let at = |second: &u64| began + Duration::from_secs(*second);
        let fails = |seconds: &[u64]| stays_too_large(&Vec::from_iter(seconds.iter().map(at)));
        assert_eq!([&[0, 1, 2, 3][..], &[0, 5], &[0, 2, 4]].map(fails), [false, false, true]);
    }
}
