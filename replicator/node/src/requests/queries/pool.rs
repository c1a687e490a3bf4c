//! The thread pool for long queries, and the slots ([`Slot`]) that limit how many run concurrently.
//!
//! There is up to one low-priority thread per core. A thread runs one time slice of the next scheduled query, and
//! requeues the query. It cancels the query instead if the caller has stopped waiting, or if the query's trial is over.
//! A *trial* is a short attempt that a query gets while it waits for a regular slot.

use std::{
    io,
    num::NonZero,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    thread,
    time::Duration,
};

use replicator_environment::{Panicked, Threads, catch_panic};
use replicator_machine::{DetachedQuery, QueryEnd};
use replicator_scheduler::{CallerId, LongQueue, MethodId, Started, StepQueue, TRIAL_TIME, TrialQueue};
use tokio::sync::oneshot;

use crate::requests::methods::RunningQuery;

const THREADS_MAX: usize = 32;
/// A pool thread exits after being idle for this long.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// How a query has ended, and its CPU time.
pub(super) type Finished = (Result<QueryEnd, Panicked>, Duration);

pub(super) struct QueryPool {
    state: Mutex<State>,
    has_work: Condvar,
    threads_max: usize,
}

struct State {
    /// The regular slots. A waiting query's sender fires when its slot is granted, and is dropped if the query is
    /// rejected.
    slots: LongQueue<oneshot::Sender<()>>,
    trials: TrialQueue<oneshot::Sender<()>>,
    /// The started queries that are waiting for a thread.
    ready: StepQueue<Job>,
    threads: usize,
    idle_threads: usize,
}

/// A started query. Must not be dropped while the pool is locked, because dropping `slot` takes the lock.
struct Job {
    query: DetachedQuery,
    counted: RunningQuery,
    slot: Slot,
    finished: oneshot::Sender<Finished>,
}

/// A slot for running a long query, or a pending request for a slot. Dropping it frees the slot or cancels the request.
pub(super) struct Slot {
    pool: Arc<QueryPool>,
    pub(super) caller: CallerId,
    /// The query's method if this is a trial slot, which is limited to [`TRIAL_TIME`] of CPU time.
    trial: Option<MethodId>,
    granted: oneshot::Receiver<()>,
    is_granted: bool,
}

impl Default for QueryPool {
    fn default() -> Self {
        // Use at least two threads, so that one write-heavy time slice doesn't delay all other queries.
        let threads_max = thread::available_parallelism().map_or(1, NonZero::get).clamp(2, THREADS_MAX);
        let (trials, ready) = Default::default();
        let state = State { slots: LongQueue::new(threads_max), trials, ready, threads: 0, idle_threads: 0 };
        Self { state: Mutex::new(state), has_work: Condvar::new(), threads_max }
    }
}

impl QueryPool {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a regular slot for a query of `caller`. Returns `None` if too many queries are waiting.
    pub(super) async fn slot(self: &Arc<Self>, caller: CallerId) -> Option<Slot> {
        self.claim(caller, None).await
    }

    /// Waits for a trial slot: a short attempt for a query that is still waiting in [`Self::slot`].
    pub(super) async fn trial(self: &Arc<Self>, caller: CallerId, method: MethodId) -> Option<Slot> {
        self.claim(caller, Some(method)).await
    }

    async fn claim(self: &Arc<Self>, caller: CallerId, trial: Option<MethodId>) -> Option<Slot> {
        let (grant, granted) = oneshot::channel();
        let mut slot = Slot { pool: self.clone(), caller, trial, granted, is_granted: false };
        {
            let mut state = self.lock();
            if let Some(method) = trial {
                state.trials.push(caller, method, grant);
            } else {
                drop(state.slots.push(caller, grant));
            }
            state.grant_slots();
        }
        slot.is_granted = (&mut slot.granted).await.is_ok();
        slot.is_granted.then_some(slot)
    }

    /// Starts `query` on the pool. Dropping the returned receiver cancels the query. Fails if a needed thread can't be
    /// spawned; the query then stays queued, with its slot, until a thread discards it. The real [`Threads`] never
    /// fails here: within a tokio runtime, it retries the spawn in the background.
    pub(super) fn run(
        self: &Arc<Self>,
        query: DetachedQuery,
        slot: Slot,
        counted: RunningQuery,
        threads: &dyn Threads,
    ) -> io::Result<oneshot::Receiver<Finished>> {
        assert!(slot.is_granted, "a long query of {:?} starts without a slot", slot.caller);
        let (finished, receiver) = oneshot::channel();
        let mut state = self.lock();
        state.ready.start(slot.caller, Job { query, counted, slot, finished });
        let needs_thread = state.ready.len() > state.idle_threads && state.threads < self.threads_max;
        state.threads += usize::from(needs_thread);
        drop(state);
        self.has_work.notify_one();
        if needs_thread {
            let pool = self.clone();
            let started = threads.start_low_priority("long-query", Box::new(move || pool.work()));
            started.inspect_err(|_| self.lock().threads -= 1)?;
        }
        Ok(receiver)
    }

    fn work(&self) {
        while let Some(mut started) = self.next_job() {
            let job = &mut started.query;
            if job.finished.is_closed() {
                continue;
            }
            let stepped = catch_panic(|| job.query.step());
            let took = stepped.as_ref().map_or(Duration::ZERO, |(took, _)| *took);
            job.counted.add_time(took);
            let mut state = self.lock();
            state.ready.charge(&mut started, took);
            if state.slots.charge(started.caller, took) {
                state.grant_slots();
            }
            let Some(end) = stepped.map(|(_, end)| end).transpose() else {
                if started.query.slot.trial.is_none() || started.took < TRIAL_TIME {
                    state.ready.put_back(started);
                }
                drop(state);
                continue;
            };
            if end == Ok(QueryEnd::GaveWay) {
                state.slots.note_shortage();
            }
            drop(state);
            let _ = started.query.finished.send((end, started.took)); // Fails only if the caller no longer waits.
        }
    }

    /// Waits for a runnable query. Returns `None` if the calling thread should exit, after [`IDLE_MAX`] without work.
    fn next_job(&self) -> Option<Started<Job>> {
        let mut state = self.lock();
        state.idle_threads += 1;
        let (idle, threads) = (state.idle_threads, state.threads);
        assert!(idle <= threads, "{idle} of {threads} threads are idle");
        let waited = self.has_work.wait_timeout_while(state, IDLE_MAX, |state| state.ready.is_empty());
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.idle_threads -= 1;
        let next = state.ready.pop();
        state.threads -= usize::from(next.is_none());
        next
    }
}

impl State {
    fn grant_slots(&mut self) {
        while let Some(grant) = self.slots.start().map(|(_, grant)| grant).or_else(|| self.trials.start()) {
            grant.send(()).expect("a place leaves the queue before its receiver is dropped");
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut state = self.pool.lock();
        self.granted.close();
        match (self.is_granted || self.granted.try_recv().is_ok(), self.trial) {
            (true, None) => state.slots.end(self.caller),
            (true, Some(_)) => state.trials.end(self.caller),
            (false, None) => return state.slots.remove(self.caller, oneshot::Sender::is_closed),
            (false, Some(method)) => return state.trials.remove(self.caller, method, oneshot::Sender::is_closed),
        }
        state.grant_slots();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn queries_beyond_the_limits_wait_or_are_refused_and_those_that_leave_make_room() {
        let (pool, ann) = (Arc::new(QueryPool::default()), CallerId::new("ann", 0));
        let take_all = || std::iter::from_fn(|| pool.slot(ann).now_or_never().flatten()).collect::<Vec<_>>();
        let running = take_all();
        let mut waiting: Vec<_> = (0..1_024).map(|_| Box::pin(pool.slot(ann))).collect();
        assert!(waiting.iter_mut().all(|slot| slot.now_or_never().is_none()));
        assert!(matches!(pool.slot(ann).now_or_never(), Some(None)), "one more is refused");
        assert!(matches!(pool.slot(CallerId::new("bob", 0)).now_or_never(), Some(Some(_))));

        let slots = running.len();
        drop(running);
        assert!(matches!(waiting.remove(0).now_or_never(), Some(Some(_))));
        drop(waiting); // Some have got slots that they have never seen.
        assert_eq!(take_all().len(), slots);
    }
}
