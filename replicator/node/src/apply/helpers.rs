//! The threads that help the apply thread with a batch of brief queries.
//!
//! Each thread takes the next query that nobody has begun, until none is left or the time is over. So a helper that
//! wakes up late only answers fewer of them. The apply thread waits for all helpers before it goes on with the log.

use std::{
    num::NonZero,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::Duration,
};

use rayon_core::{ThreadPool, ThreadPoolBuilder};
use tokio::time::Instant;

/// The most threads for a batch, including the apply thread.
const THREADS_MAX: usize = 32;
/// How long the apply thread works alone after the system has refused a thread.
const RETRY: Duration = Duration::from_mins(1);

pub(super) struct Helpers {
    /// How many threads a batch may have, including the apply thread.
    pub(super) threads_max: usize,
    /// None until a batch needs helpers. The error says when the system has refused their threads.
    pool: Option<Result<ThreadPool, Instant>>,
}

impl Helpers {
    pub(super) fn for_all_cores() -> Self {
        Self { threads_max: thread::available_parallelism().map_or(1, NonZero::get).min(THREADS_MAX), pool: None }
    }

    /// Does `work` for the first `items`: at least one, and more while `goes_on` holds for the present time. Returns
    /// each result with its duration.
    ///
    /// Each of the `workers` stays on one thread, and the first one on the caller's.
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
