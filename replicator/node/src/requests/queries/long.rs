//! Answers long queries on other threads, so that the log and other queries don't wait for them.
//!
//! A query that the apply thread has given up waits for a place. Then it starts again, from the state of that moment.
//! This state is between the query's arrival and its answer, so the query stays linearizable. The same holds for a
//! further start, after other work has taken the query's memory.

use std::time::{Duration, Instant};

use replicator_machine::QueryEnd;
use replicator_scheduler::CallerId;
use tokio::time::timeout_at;

use crate::{
    apply::{EvaluatedQuery, QueryRequest},
    error::NodeError,
    requests::{Requests, methods::CountedQueries},
};

/// The pause of a query that has lost its memory, besides the time that it has wasted. Doubles up to the maximum.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

const NO_PLACE: &str = "too many long queries are running; try again, or another node";
const NO_MEMORY: &str = "other work takes the memory that the query needs; try again, or another node";
const NO_THREAD: &str = "the system gives no thread for a long query; try again, or another node";
const TOO_SLOW: &str = "the query takes longer than the call may; make it faster, or allow the call more time";

fn not_ready(reason: &str) -> NodeError {
    NodeError::NotReady(reason.into())
}

impl Requests {
    /// Answers a query that has turned out to be long. If it `may_read_time`, the time is advanced first, which costs
    /// less than a second evaluation. Dropping the future ends the query.
    pub(in crate::requests) async fn answer_long(
        &self,
        caller: CallerId,
        read: &QueryRequest,
        may_read_time: bool,
        deadline: Instant,
    ) -> EvaluatedQuery {
        let (counted, mut backoff) = (self.count_queries(std::slice::from_ref(read)), BACKOFF_MIN);
        let error = loop {
            let wasted = match self.try_long(caller, read, &counted, may_read_time, deadline).await {
                Ok(Attempt::Answered(evaluated)) => return evaluated,
                Ok(Attempt::GaveWay { wasted }) => wasted,
                Err(error) => break error,
            };
            if Instant::now() + backoff + wasted >= deadline {
                break not_ready(NO_MEMORY);
            }
            tokio::time::sleep(backoff + wasted).await;
            backoff = BACKOFF_MAX.min(2 * backoff);
        };
        EvaluatedQuery::failed(error, Duration::ZERO)
    }

    async fn try_long(
        &self,
        caller: CallerId,
        read: &QueryRequest,
        counted: &CountedQueries,
        may_read_time: bool,
        deadline: Instant,
    ) -> Result<Attempt, NodeError> {
        let place = timeout_at(deadline.into(), self.query_pool.place(caller)).await.ok().flatten();
        let place = place.ok_or_else(|| not_ready(NO_PLACE))?;
        let time = if may_read_time {
            self.advance_query_time(deadline).await
        } else {
            self.query_time(self.clocks.estimate())
        };
        let detached = timeout_at(deadline.into(), self.applier.detach_query(caller, read.clone(), time.earliest_us));
        let (query, origin) = detached.await.ok().flatten().ok_or_else(|| self.why_no_answer())??;

        let running = self.query_pool.run(query, place, counted.start(), &*self.environment.threads);
        let finished = timeout_at(deadline.into(), running.map_err(|_| not_ready(NO_THREAD))?).await;
        let (end, took) = finished.ok().and_then(Result::ok).ok_or_else(|| not_ready(TOO_SLOW))?;
        let outcome = match end {
            Ok(QueryEnd::GaveWay) => return Ok(Attempt::GaveWay { wasted: took }),
            Ok(QueryEnd::Answered(outcome)) => Ok(outcome),
            Err(panicked) => Err(panicked),
        };
        let delivered = timeout_at(deadline.into(), self.applier.finish_query(caller, origin, outcome, took)).await;
        delivered.ok().flatten().map(Attempt::Answered).ok_or_else(|| self.why_no_answer())
    }
}

enum Attempt {
    Answered(EvaluatedQuery),
    /// Other work has taken the query's memory, after the query had computed for `wasted`.
    GaveWay {
        wasted: Duration,
    },
}
