//! Gives each queued long query a short speculative run, a *trial*, so that a moderately long query needn't wait for
//! very long ones.
//!
//! A query's duration is unknown in advance, and a [`LongQueue`](crate::LongQueue) slot may be held for minutes. A
//! trial that hasn't finished after [`TRIAL_TIME`] is discarded, and the query keeps waiting for a slot. Each caller
//! has one trial at a time, which bounds the wasted work. A caller's methods alternate, so that a stream of slow
//! queries can't starve a faster method. A method's newest query is tried first, because the oldest get the next slots
//! anyway.

use std::time::Duration;

use crate::{CallerId, FairQueue, MethodId};

/// Execution time limit of a trial, the speculative run of a queued long query.
pub const TRIAL_TIME: Duration = Duration::from_millis(20);
/// Maximum number of concurrent trials.
const TRIALS_MAX: usize = 4;

/// Long queries that await a trial: a speculative run of at most [`TRIAL_TIME`]. Each also waits in the
/// [`LongQueue`](crate::LongQueue), which bounds their number.
pub struct TrialQueue<T> {
    waiting: FairQueue<T>,
    /// The callers whose trials are running.
    started: Vec<u64>,
}

impl<T> Default for TrialQueue<T> {
    fn default() -> Self {
        Self { waiting: FairQueue::default(), started: Vec::new() }
    }
}

impl<T> TrialQueue<T> {
    pub fn push(&mut self, caller: CallerId, method: MethodId, query: T) {
        // Using the method as the connection makes the fair queue alternate between a caller's methods.
        self.waiting.push_front(CallerId { connection: method.0 as u64, ..caller }, query);
    }

    /// Removes a queued query that has obtained a slot or was cancelled.
    pub fn remove(&mut self, caller: CallerId, method: MethodId, is_abandoned: impl Fn(&T) -> bool) {
        self.waiting.remove(CallerId { connection: method.0 as u64, ..caller }, is_abandoned);
    }

    /// Dequeues the next query whose trial may start. The trial counts as running until [`Self::end`].
    pub fn start(&mut self) -> Option<T> {
        if self.started.len() == TRIALS_MAX {
            return None;
        }
        let (id, query) = self.waiting.pop_where(|caller| !self.started.contains(&caller), |_| true)?;
        self.started.push(id.caller);
        self.waiting.charge(id, TRIAL_TIME);
        Some(query)
    }

    /// Ends the caller's running trial, so that its next trial may start.
    ///
    /// # Panics
    /// If the caller has no running trial.
    pub fn end(&mut self, id: CallerId) {
        let running = self.started.len();
        self.started.retain(|caller| *caller != id.caller);
        assert_eq!(running - self.started.len(), 1, "{id:?} ends exactly one trial");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_take_turns_with_one_trial_each_for_their_newest_queries() {
        let mut queue = TrialQueue::default();
        for query in 0..50 {
            queue.push(CallerId::new(query / 10, query), MethodId(0), query);
        }
        assert_eq!(std::iter::from_fn(|| queue.start()).collect::<Vec<_>>(), [9, 19, 29, 39]);
        queue.end(CallerId::new(0, 9));
        assert_eq!(queue.start(), Some(49));
        queue.remove(CallerId::new(0, 8), MethodId(0), |query| *query == 8);
        queue.end(CallerId::new(4, 49));
        assert_eq!([queue.start(), queue.start()], [Some(7), None]);
    }

    #[test]
    fn page_is_tried_although_newer_reports_keep_coming() {
        let (mut queue, ann) = (TrialQueue::default(), CallerId::new("ann", 0));
        queue.push(ann, MethodId(1), "report");
        queue.push(ann, MethodId(2), "page");
        let tried = [(); 3].map(|()| {
            queue.push(ann, MethodId(1), "report");
            let query = queue.start().unwrap();
            queue.end(ann);
            query
        });
        assert_eq!(tried, ["report", "page", "report"]);
    }
}
