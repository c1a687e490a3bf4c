//! A thread pool that evaluates a batch of brief queries in parallel with the apply thread.
//!
//! Each thread claims the next unclaimed query, until none is left or the batch ends. So a helper thread that wakes up
//! late just evaluates fewer queries. The apply thread joins all helpers before it applies further entries.

use std::{
    num::NonZero,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::Duration,
};

use rayon_core::{ThreadPool, ThreadPoolBuilder};
use tokio::time::Instant;

/// Maximum number of threads per batch, including the apply thread.
const THREADS_MAX: usize = 32;
/// Delay before another attempt to spawn the pool. Meanwhile the apply thread evaluates all queries alone.
const RETRY: Duration = Duration::from_mins(1);

pub(super) struct Helpers {
    /// Maximum number of threads per batch on this host, including the apply thread.
    pub(super) threads_max: usize,
    /// `None` until a batch needs helpers. `Err` holds the time at which spawning the threads failed.
    pool: Option<Result<ThreadPool, Instant>>,
}

impl Helpers {
    pub(super) fn for_all_cores() -> Self {
        Self { threads_max: thread::available_parallelism().map_or(1, NonZero::get).min(THREADS_MAX), pool: None }
    }

    /// Runs `work` in parallel on a prefix of `items`. Each thread claims one item, and then more while `goes_on(now)`
    /// is true. Returns the results in item order, each with its duration.
    ///
    /// `workers` holds per-thread state, and must not be empty. The first worker runs on the calling thread.
    pub(super) fn share<W: Send, I: Sync, T: Send>(
        &mut self,
        mut workers: Vec<W>,
        items: &[I],
        goes_on: impl Fn(Instant) -> bool + Sync,
        work: impl Fn(&mut W, &I) -> T + Sync,
    ) -> Vec<(T, Duration)> {
        let next = AtomicUsize::new(0);
        let run = &|mut worker: W| {
            let (mut results, mut began) = (Vec::new(), Instant::now());
            while results.is_empty() || goes_on(began) {
                let place = next.fetch_add(1, Ordering::Relaxed);
                let Some(item) = items.get(place) else { break };
                let (result, now) = (work(&mut worker, item), Instant::now());
                results.push((place, (result, now - began)));
                began = now;
            }
            results
        };
        let own = workers.remove(0);
        let mut of_helpers: Vec<_> = workers.iter().map(|_| Vec::new()).collect();
        let pool = if workers.is_empty() { None } else { self.start_pool() };
        let mut results = match pool {
            Some(pool) => pool.in_place_scope(|scope| {
                for (worker, results) in workers.into_iter().zip(&mut of_helpers) {
                    scope.spawn(move |_| *results = run(worker));
                }
                run(own)
            }),
            None => run(own),
        };
        results.extend(of_helpers.into_iter().flatten());
        results.sort_by_key(|(place, _)| *place);
        let claimed = results.last().map_or(0, |(place, _)| place + 1);
        assert_eq!(results.len(), claimed, "the results aren't a prefix of the items");
        results.into_iter().map(|(_, result)| result).collect()
    }

    fn start_pool(&mut self) -> Option<&ThreadPool> {
        if self.pool.as_ref().is_none_or(|pool| pool.as_ref().is_err_and(|refused| refused.elapsed() >= RETRY)) {
            let builder = ThreadPoolBuilder::new().num_threads(self.threads_max - 1);
            let builder = builder.thread_name(|_| "brief-query".to_owned());
            let started = builder.stack_size(replicator_machine::apply_stack_bytes()).build();
            self.pool = Some(started.map_err(|_| Instant::now()));
        }
        self.pool.as_ref()?.as_ref().ok()
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::HashSet, sync::Barrier};

    use super::*;

    #[test]
    fn threads_work_at_once_and_results_keep_their_order() {
        let (mut helpers, all) = (Helpers { threads_max: 3, pool: None }, Barrier::new(3));
        let items = Vec::from_iter(0..30);
        let results = helpers.share(
            vec![(); 3],
            &items,
            |_| true,
            |(), item| {
                all.wait();
                (*item, thread::current().id())
            },
        );
        let (order, threads): (Vec<_>, HashSet<_>) = results.into_iter().map(|(result, _)| result).unzip();
        assert_eq!((order, threads.len()), (items, 3));
    }

    #[tokio::test(start_paused = true)]
    async fn late_batch_does_only_its_first_item_and_starts_no_thread() {
        let mut helpers = Helpers::for_all_cores();
        assert_eq!(helpers.share(vec![()], &[7, 8], |_| false, |(), item| *item), [(7, Duration::ZERO)]);
        assert!(helpers.pool.is_none());
    }
}
