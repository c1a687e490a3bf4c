//! Gives each long query that waits for a place a short *trial*, so that a page needn't wait for a report to end.
//!
//! Nobody knows in advance how long a query takes, and a place of the [`LongQueue`](crate::LongQueue) may be taken for
//! minutes. A trial ends after [`TRIAL_TIME`]. If the query isn't answered by then, its work is lost, and it goes on
//! waiting for a place. A caller has one trial at a time, which limits that loss. Its methods take turns, so that a
//! stream of reports doesn't hold back a page. A method's newest query is tried first, because the oldest ones get the
//! next places anyway.

use std::time::Duration;

use crate::{CallerId, FairQueue, MethodId};

/// How long a query may compute in its trial.
pub const TRIAL_TIME: Duration = Duration::from_millis(20);
/// How many trials run at once.
const TRIALS_MAX: usize = 4;

/// The queries that wait for their trial, each represented by a `T`. All of them also wait for a place, which limits
/// their number.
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
        self.waiting.push_front(CallerId { connection: method.0 as u64, ..caller }, query);
    }

    /// Removes a waiting query that has got a place, or whose caller has left.
    pub fn remove(&mut self, caller: CallerId, method: MethodId, is_abandoned: impl Fn(&T) -> bool) {
        self.waiting.remove(CallerId { connection: method.0 as u64, ..caller }, is_abandoned);
    }

    /// Takes the next query whose trial may start. The trial lasts until [`Self::end`].
    pub fn start(&mut self) -> Option<T> {
        if self.started.len() == TRIALS_MAX {
            return None;
        }
        let (id, query) = self.waiting.pop_where(|caller| !self.started.contains(&caller), |_| true)?;
        self.started.push(id.caller);
        self.waiting.charge(id, TRIAL_TIME);
        Some(query)
    }

    /// Records that the query which a caller had on trial has ended, so that its next one may start.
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
