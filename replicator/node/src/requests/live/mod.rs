//! Live queries: a client (*watcher*) gets a query's result immediately, and again whenever the result changes.
//!
//! One task re-evaluates a query when an entry changes a part of the state in the query's declared read set, or after
//! every entry if it declares none. Identical queries are evaluated once for all watchers, or once per user if the
//! result depends on the user. Expensive queries are re-evaluated less often, so that most of the state machine's time
//! remains for requests. A slow client may miss intermediate results, but never the latest.
//!
//! A query keeps one seed for its random numbers while it has watchers. Otherwise each evaluation would change its result.
//!
//! While the log's time is stale, queries that may read the time are re-evaluated periodically.
//!
//! A new watcher's first result comes from an evaluation that doesn't wake existing watchers, so their update rate is
//! independent of how many clients connect.
//!
//! If queries and results exceed their memory budget, the largest queries are evicted, which ends their watchers'
//! streams.

mod pool;
mod queries;
#[cfg(test)]
mod tests;
mod watched;
mod watcher;

use std::{
    mem,
    panic::AssertUnwindSafe,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use futures::{FutureExt as _, future::OptionFuture};
use replicator_environment::contain_panics;
use replicator_scheduler::{CallerId, LIVE_INTERVAL_MIN, LiveId};
use replicator_types::{LogIndex, Seed};
use tokio::sync::{Notify, Semaphore, watch};

pub use self::watcher::{LiveQuery, LiveResult, ResultTag};
use self::{
    pool::Pool,
    queries::{Group, LongEvaluation, Next, Queries},
    watcher::Results,
};
use super::{ReadConsistency, Reads};
use crate::{
    apply::{QueryRequest, Turn},
    error::NodeError,
};

/// Timeout for evaluating a group on the apply loop, which a module activation may be blocking.
const BUSY_MAX: Duration = Duration::from_secs(10);
/// Timeout for one attempt at a long query. Normally its fuel limit, or the departure of its watchers, ends it sooner.
const LONG_MAX: Duration = Duration::from_hours(1);
/// Delay before retrying a long query after a transient failure, such as getting no slot.
const LONG_RETRY: Duration = Duration::from_secs(1);
/// Re-evaluation interval of time-dependent queries while the log's time is stale.
const TIME_PERIOD: Duration = Duration::from_millis(600);

/// The live queries of a node.
pub(super) struct LiveQueries {
    queries: Mutex<Queries>,
    /// Limits the number of watchers in each [`Pool`]. Each watcher holds one permit.
    watcher_permits: [Arc<Semaphore>; Pool::ALL.len()],
    /// Wakes the task that evaluates the queries.
    wake: Notify,
    /// The log index up to which all entries have invalidated the queries that depend on them.
    invalidated: watch::Sender<LogIndex>,
}

impl LiveQueries {
    /// `bytes_max` limits the memory of all queries with their results.
    pub(super) fn new(bytes_max: usize) -> Self {
        let queries = Mutex::new(Queries::new(bytes_max));
        let watcher_permits = Pool::ALL.map(|pool| Arc::new(Semaphore::new(pool.watchers_max())));
        Self { queries, watcher_permits, wake: Notify::new(), invalidated: watch::Sender::default() }
    }

    /// Returns the evaluation task's next step. The changes of all entries up to `applied` must have been passed to
    /// [`Queries::outdate`].
    fn next_step(&self, applied: LogIndex, now: Instant) -> Next {
        let next = self.queries().next(applied, now);
        self.invalidated.send_if_modified(|index| mem::replace(index, applied) != applied);
        next
    }

    /// Runs the evaluation task `evaluating`. If it panics, all watchers' streams end, and the next watcher starts a
    /// new task.
    async fn contain_panics(self: Arc<Self>, evaluating: impl Future<Output = ()>) {
        if AssertUnwindSafe(contain_panics(evaluating)).catch_unwind().await.is_err() {
            self.queries().clear();
        }
    }

    fn queries(&self) -> MutexGuard<'_, Queries> {
        self.queries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a watcher whose results must include all entries up to `must_see`, and whose first result must differ from
    /// `known`. The query runs anonymously until a result proves user-dependent. Returns `None` if a limit is reached.
    fn watch(
        self: &Arc<Self>,
        pool: Pool,
        caller: CallerId,
        query: QueryRequest,
        must_see: LogIndex,
        known: Option<ResultTag>,
    ) -> Option<LiveQuery> {
        let permit = self.watcher_permits[pool as usize].clone().try_acquire_owned().ok()?;
        let anonymous = QueryRequest { user: None, is_shared: query.user.is_some(), ..query.clone() };
        let results = self.add(pool, caller, anonymous, must_see)?;
        let own = query.user.is_some().then_some(query);
        Some(LiveQuery { live: self.clone(), pool, caller, results, must_see, known, own, _permit: permit })
    }

    /// Registers a watcher of exactly `query`, and wakes the evaluation task if the watcher needs a fresh result.
    /// Returns `None` if a limit is reached.
    fn add(&self, pool: Pool, caller: CallerId, query: QueryRequest, must_see: LogIndex) -> Option<Results> {
        let results = self.queries().add(pool, caller, query, must_see)?;
        if results.first.is_some() {
            self.wake.notify_one();
        }
        Some(results)
    }

    /// Makes the next value of `results` hold at the log index `index` or later. Wakes the evaluation task only if an
    /// entry has invalidated the latest result, or that is from before `since`. Returns `None` if the query was removed.
    async fn catch_up(&self, results: &mut Results, index: LogIndex, since: Instant) -> Option<()> {
        self.invalidated.subscribe().wait_for(|invalidated| *invalidated >= index).await.ok()?;
        self.queries().catch_up(results, index, since)?;
        if results.first.is_some() {
            self.wake.notify_one();
        }
        Some(())
    }

    /// Removes a watcher. If no query remains, wakes the evaluation task so that it exits.
    fn leave(&self, query: LiveId) {
        if self.queries().leave(query) {
            self.wake.notify_one();
        }
    }
}

impl Reads {
    /// Starts watching `queries`. Each first result includes every write that was acknowledged before this call. If a
    /// query comes with the tag of a result that the client already has, only a different result is delivered.
    ///
    /// # Errors
    /// If this replica can't catch up by `deadline`, or a limit on watchers, queries or their memory is reached.
    pub async fn watch(
        self: &Arc<Self>,
        caller: CallerId,
        queries: Vec<(QueryRequest, Option<ResultTag>)>,
        deadline: Instant,
    ) -> Result<Vec<LiveQuery>, NodeError> {
        self.requests.wait_for_consistency(ReadConsistency::Acknowledged, deadline).await?;
        self.watch_applied(Pool::Clients, caller, queries)
    }

    /// Starts watching the `queries` that authorize a subscription, for a caller that has just done a linearizable read.
    /// They don't count towards the limits on the number of clients' queries and watchers.
    ///
    /// # Errors
    /// If a limit on watchers, queries or their memory is reached.
    pub fn watch_permissions(
        self: &Arc<Self>,
        caller: CallerId,
        queries: Vec<QueryRequest>,
    ) -> Result<Vec<LiveQuery>, NodeError> {
        self.watch_applied(Pool::Permissions, caller, queries.into_iter().map(|query| (query, None)).collect())
    }

    /// Starts watching `queries`. Each first result includes the entries that this replica has applied.
    fn watch_applied(
        self: &Arc<Self>,
        pool: Pool,
        caller: CallerId,
        queries: Vec<(QueryRequest, Option<ResultTag>)>,
    ) -> Result<Vec<LiveQuery>, NodeError> {
        let must_see = self.requests.applied().borrow().index().unwrap_or_default();
        let watched = queries.into_iter().map(|(query, known)| self.live.watch(pool, caller, query, must_see, known));
        let watched: Option<Vec<_>> = watched.collect();
        if !mem::replace(&mut self.live.queries().is_evaluated, true) {
            tokio::spawn(self.live.clone().contain_panics(self.clone().evaluate_live_queries()));
        }
        watched.ok_or(NodeError::Overloaded)
    }

    /// The evaluation task. Runs until no watchers remain, or this node can no longer serve clients.
    async fn evaluate_live_queries(self: Arc<Self>) {
        let mut applied = self.requests.applied();
        let mut time_due = Instant::now();
        loop {
            let index = applied.borrow_and_update().index().unwrap_or_default();
            let began = Instant::now();
            self.live.queries().outdate(self.requests.applier.changes.take());
            if began >= time_due {
                time_due = began + TIME_PERIOD;
                if self.is_log_time_old(self.requests.clocks.estimate()) {
                    self.live.queries().outdate_time();
                }
            }
            let next = self.live.next_step(index, began);
            let choosing = began.elapsed();
            match next {
                Next::End => return,
                Next::Wait(due) => {
                    let due = due.into_iter().chain(self.live.queries().depends_on_time().then_some(time_due)).min();
                    let due = OptionFuture::from(due.map(|due| tokio::time::sleep_until(due.into())));
                    tokio::select! {
                        Some(()) = due => {}
                        Ok(()) = applied.changed() => {}
                        () = self.live.wake.notified() => {}
                    }
                }
                Next::Evaluate(group) => {
                    if self.evaluate_group(group, index, choosing).await.is_err() {
                        return self.live.queries().clear(); // The watchers continue at another node.
                    }
                }
            }
        }
    }

    /// Evaluates the brief queries of `group`, and spawns a task for each long query. `choosing` is the time spent on
    /// selecting the group, which counts towards its cost. Fails if this node can no longer serve clients.
    async fn evaluate_group(
        self: &Arc<Self>,
        group: Group,
        applied: LogIndex,
        choosing: Duration,
    ) -> Result<(), NodeError> {
        // Updates are already throttled by pauses, so they bypass the fair queue. First results aren't, so they wait in
        // it.
        let is_update = group.is_update;
        let turn = if is_update { Turn::Granted(CallerId::SHARED) } else { Turn::Awaited(CallerId::SHARED) };
        let seeds = group.queries.iter().map(|query| self.live_seed(query)).collect();
        let results = match self.send_to_machine(turn, group.queries.clone(), seeds, Instant::now() + BUSY_MAX).await {
            Ok(results) => results,
            Err(_) => {
                self.requests.running_replica()?;
                tokio::time::sleep(LIVE_INTERVAL_MIN).await; // The machine is busy.
                Vec::new()
            }
        };
        let (evaluating, evaluated) =
            (results.iter().flatten().map(|result| result.took).sum::<Duration>(), Instant::now());
        let long = self.live.queries().publish(group, results, applied, evaluated);
        let long_count = long.len() as u32;
        for evaluation in long {
            tokio::spawn(self.clone().evaluate_long(evaluation));
        }
        // Let the watchers' tasks run first, so that the time for sending the results is measured too.
        tokio::task::yield_now().await;
        if is_update {
            self.live.queries().turns.rest(choosing + evaluating + evaluated.elapsed(), long_count, Instant::now());
        }
        Ok(())
    }

    fn live_seed(&self, query: &QueryRequest) -> Seed {
        self.live.queries().seed(query, || self.draw_seed())
    }

    /// Evaluates a long query, and cancels it if its watchers leave. Ends their streams if this node can no longer
    /// serve clients. The evaluation restarts when a second caller watches the query, because it may be queued behind
    /// the first caller's other long queries.
    async fn evaluate_long(self: Arc<Self>, evaluation: LongEvaluation) {
        let LongEvaluation { id, mut caller, query, may_read_time } = evaluation;
        let seed = self.live_seed(&query);
        let evaluate = async |caller| {
            loop {
                let evaluated = self.answer_long(caller, &query, seed, may_read_time, Instant::now() + LONG_MAX).await;
                self.requests.running_replica().ok()?;
                if !matches!(evaluated.result, Err(NodeError::NotReady(_))) {
                    self.live.queries().publish_long(id, evaluated, Instant::now());
                    return Some(());
                }
                tokio::time::sleep(LONG_RETRY).await;
            }
        };
        let published = loop {
            let evaluating = contain_panics(evaluate(*caller.borrow_and_update()));
            tokio::select! {
                biased;
                changed = caller.changed() => if changed.is_err() { return },
                published = AssertUnwindSafe(evaluating).catch_unwind() => break published,
            }
        };
        if !matches!(published, Ok(Some(()))) {
            self.live.queries().remove(id);
        }
        self.live.wake.notify_one();
    }
}
