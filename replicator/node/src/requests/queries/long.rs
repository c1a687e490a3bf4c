//! Answers long queries on threads of their own, so that the log and other queries don't wait for them.
//!
//! A query that the apply thread has given up waits for a free place. Then it starts again, from the state of that
//! moment. This state is between the query's arrival and its answer, so the query stays linearizable.

use std::{
    num::NonZero,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use replicator_environment::catch_panic;
use replicator_machine::QueryEnd;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
    time::timeout_at,
};

use crate::{
    apply::{EvaluatedQuery, QueryRequest},
    error::NodeError,
    requests::Requests,
};

/// As many long queries run at once as the node has cores, within these bounds. With few cores, more threads keep some
/// reports from blocking all other long queries. Each one makes the pages that requests write more expensive.
const RUNNING_MIN: usize = 8;
const RUNNING_MAX: usize = 32;
/// How many long queries may wait for a thread.
const WAITING_MAX: usize = 1_024;

/// Limits the long queries of a node.
pub(in crate::requests) struct LongQueries {
    running: Arc<Semaphore>,
    waiting: Semaphore,
}

impl Default for LongQueries {
    fn default() -> Self {
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        Self::new(cores.clamp(RUNNING_MIN, RUNNING_MAX), WAITING_MAX)
    }
}

impl LongQueries {
    fn new(running_max: usize, waiting_max: usize) -> Self {
        Self { running: Arc::new(Semaphore::new(running_max)), waiting: Semaphore::new(waiting_max) }
    }

    /// Waits until one more query may run. None if too many wait already.
    async fn admit(&self) -> Option<OwnedSemaphorePermit> {
        let _waiting = self.waiting.try_acquire().ok()?;
        self.running.clone().acquire_owned().await.ok()
    }
}

impl Requests {
    /// Answers a query that has turned out to be long. If it `may_read_time`, the time is advanced first, which costs
    /// less than a second evaluation.
    pub(super) async fn answer_long(
        &self,
        read: QueryRequest,
        may_read_time: bool,
        deadline: Instant,
    ) -> EvaluatedQuery {
        let began = Instant::now();
        let answered = self.run_long(read, may_read_time, deadline).await;
        answered.unwrap_or_else(|error| EvaluatedQuery::failed(error, began.elapsed()))
    }

    async fn run_long(
        &self,
        read: QueryRequest,
        may_read_time: bool,
        deadline: Instant,
    ) -> Result<EvaluatedQuery, NodeError> {
        let not_ready = |reason: &str| NodeError::NotReady(reason.into());
        let admitted = timeout_at(deadline.into(), self.long_queries.admit()).await.ok().flatten();
        let permit =
            admitted.ok_or_else(|| not_ready("too many long queries are running; try again, or another node"))?;
        let time = if may_read_time {
            self.advance_query_time(deadline).await
        } else {
            self.query_time(self.clocks.estimate())
        };
        let detached =
            timeout_at(deadline.into(), self.applier.detach_query(read, time.earliest_us)).await.ok().flatten();
        let (query, origin) = detached.ok_or_else(|| self.why_no_answer())??;

        let (finish, finished) = oneshot::channel::<(_, Duration)>();
        let run = move || {
            let began = Instant::now();
            let outcome = catch_panic(|| query.run());
            drop(permit); // A query keeps its place until it ends, even if its client has left.
            let _ = finish.send((outcome, began.elapsed())); // Fails only if the client no longer waits.
        };
        let no_thread = || not_ready("the system gives no thread for a long query; try again, or another node");
        self.environment.threads.start_low_priority("long-query", Box::new(run)).map_err(|_| no_thread())?;
        let late =
            |_| not_ready("the query takes longer than the call may; make it faster, or allow the call more time");
        let (outcome, took) = timeout_at(deadline.into(), finished).await.map_err(late)?.map_err(|_| no_thread())?;
        let outcome = match outcome {
            Ok(QueryEnd::Answered(outcome)) => Ok(outcome),
            Ok(QueryEnd::GaveWay) => return Err(not_ready("other work takes the memory that the query needs")),
            Err(panicked) => Err(panicked),
        };
        let delivered = timeout_at(deadline.into(), self.applier.finish_query(origin, outcome, took)).await;
        delivered.ok().flatten().ok_or_else(|| self.why_no_answer())
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn queries_beyond_the_limits_wait_or_are_refused() {
        let queries = LongQueries::new(1, 1);
        let running = queries.admit().now_or_never().flatten().expect("the first one runs");
        let mut waiting = pin!(queries.admit());
        assert!(waiting.as_mut().now_or_never().is_none(), "the second one waits");
        assert!(matches!(queries.admit().now_or_never(), Some(None)), "the third one is refused");
        drop(running);
        assert!(matches!(waiting.now_or_never(), Some(Some(_))));
    }
}
