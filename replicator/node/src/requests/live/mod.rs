//! Live queries: clients watch a query, and get its result now and after each change.
//!
//! One task evaluates a query again when an entry has changed a part of the state that the query has named. If it has
//! named none, that is after every entry. Identical queries are evaluated only once for all clients, or once per user
//! if the result depends on the user. The more time a query takes, the less often it is evaluated, so that most of the
//! machine's time remains for requests. A slow client may miss intermediate results, but never the latest one.
//!
//! While the log's time stands still, the queries that may read the time are evaluated periodically.
//!
//! A new watcher gets its first result immediately, from an evaluation that doesn't wake the other watchers. So they get
//! results at the same rate, however many clients connect.
//!
//! If the queries and their results need more memory than they may have, the largest ones are dropped. The streams of
//! their watchers end.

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
use replicator_types::LogIndex;
use tokio::sync::{Notify, Semaphore};

pub use self::watcher::{LiveQuery, LiveResult, ResultTag};
use self::{
    queries::{Group, LongEvaluation, Next, Queries},
    watcher::Results,
};
use super::{ReadConsistency, Reads};
use crate::{
    apply::{QueryRequest, Turn},
    error::NodeError,
};

/// Maximum number of watchers on a node.
const WATCHERS_MAX: usize = 65_536;
/// How long a group of queries may wait for the machine, which may be busy with an activation.
const BUSY_MAX: Duration = Duration::from_secs(10);
/// How long one attempt at a long query may take. Its fuel and its watchers end it sooner.
const LONG_MAX: Duration = Duration::from_hours(1);
/// The pause of a long query that has got no place.
const LONG_RETRY: Duration = Duration::from_secs(1);
/// How often the queries that may read the time are evaluated while the log's time is old.
const TIME_PERIOD: Duration = Duration::from_millis(600);

/// The live queries of a node.
pub(super) struct LiveQueries {
    queries: Mutex<Queries>,
    /// Limits the number of watchers: has a permit for each one that may still be added.
    room: Arc<Semaphore>,
    /// Wakes the task that evaluates the queries.
    wake: Notify,
}

impl LiveQueries {
    /// `bytes_max` limits the memory of all queries with their results.
    pub(super) fn new(bytes_max: usize) -> Self {
        let queries = Mutex::new(Queries::new(bytes_max));
        Self { queries, room: Arc::new(Semaphore::new(WATCHERS_MAX)), wake: Notify::new() }
    }

    /// Runs the task that evaluates the queries. If it panics, the watchers are sent away, and the next one starts a new
    /// task.
    async fn contain_panics(self: Arc<Self>, evaluating: impl Future<Output = ()>) {
        if AssertUnwindSafe(contain_panics(evaluating)).catch_unwind().await.is_err() {
            self.queries().clear();
        }
    }

    fn queries(&self) -> MutexGuard<'_, Queries> {
        self.queries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a watcher. Its results must include all entries up to `must_see`, and the first one must differ from
    /// `known`. None if a limit is reached.
    fn watch(
        self: &Arc<Self>,
        caller: CallerId,
        query: QueryRequest,
        must_see: LogIndex,
        known: Option<ResultTag>,
    ) -> Option<LiveQuery> {
        let permit = self.room.clone().try_acquire_owned().ok()?;
        let results = self.add(caller, QueryRequest { user: None, ..query.clone() }, must_see)?;
        let own = query.user.is_some().then_some(query);
        Some(LiveQuery { live: self.clone(), caller, results, must_see, known, own, _permit: permit })
    }

    /// Adds a watcher for one query, and wakes the task if the query must be evaluated. None if a limit is reached.
    fn add(&self, caller: CallerId, query: QueryRequest, must_see: LogIndex) -> Option<Results> {
        let results = self.queries().add(caller, query, must_see)?;
        if results.first.is_some() {
            self.wake.notify_one();
        }
        Some(results)
    }

    /// Removes a watcher. After the last one, wakes the task so that it ends.
    fn leave(&self, query: LiveId) {
        if self.queries().leave(query) {
            self.wake.notify_one();
        }
    }
}

impl Reads {
    /// Watches the results of queries. The first result of each includes every write that was acknowledged before this
    /// call. If a query has the tag of a known result, the first result is one that differs from it.
    ///
    /// # Errors
    /// If this replica can't answer in time, or has too many watchers.
    pub async fn watch(
        self: &Arc<Self>,
        caller: CallerId,
        queries: Vec<(QueryRequest, Option<ResultTag>)>,
        deadline: Instant,
    ) -> Result<Vec<LiveQuery>, NodeError> {
        self.requests.wait_for_consistency(ReadConsistency::Acknowledged, deadline).await?;
        let must_see = self.requests.applied().borrow().index().unwrap_or_default();
        let watched = queries.into_iter().map(|(query, known)| self.live.watch(caller, query, must_see, known));
        let watched: Option<Vec<_>> = watched.collect();
        if !mem::replace(&mut self.live.queries().is_evaluated, true) {
            tokio::spawn(self.live.clone().contain_panics(self.clone().evaluate_live_queries()));
        }
        watched.ok_or(NodeError::Overloaded)
    }

    /// Evaluates live queries until there are no watchers, or this node can no longer answer.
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
            let next = self.live.queries().next(index, began);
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

    /// Evaluates the brief queries of a group, and starts a task for each long one. `choosing` is the time that the
    /// group has taken so far. Fails if this node can no longer answer.
    async fn evaluate_group(
        self: &Arc<Self>,
        group: Group,
        applied: LogIndex,
        choosing: Duration,
    ) -> Result<(), NodeError> {
        // Rests limit the time for updates, but not that for first results.
        let is_update = group.is_update;
        let turn = if is_update { Turn::Granted(CallerId::SHARED) } else { Turn::Awaited(CallerId::SHARED) };
        let results = match self.send_to_machine(turn, group.queries.clone(), Instant::now() + BUSY_MAX).await {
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

    /// Evaluates a long query, unless its watchers leave first. Sends them away if this node can no longer answer.
    /// The query starts again when it becomes shared, as it may be waiting behind the reports of its first watcher.
    async fn evaluate_long(self: Arc<Self>, evaluation: LongEvaluation) {
        let LongEvaluation { id, mut caller, query, may_read_time } = evaluation;
        let evaluate = async |caller| {
            loop {
                let evaluated = self.answer_long(caller, &query, may_read_time, Instant::now() + LONG_MAX).await;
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
