//! Chooses which running long query gets the next time slice, or *step*.
//!
//! Callers get equal shares of time. A caller's steps are divided among its queries:
//!
//! - Half go to the oldest query. If all slow queries advanced equally, they could all miss their deadlines.
//! - A quarter go to the query that has used the least time, so that a short query overtakes slow ones.
//! - A quarter go round-robin, so that no query starves.

use std::{collections::BTreeMap, time::Duration};

use crate::{CallerId, FairQueue};

/// A running long query, with its scheduling state.
pub struct Started<T> {
    pub query: T,
    pub caller: CallerId,
    /// Total duration of the query's steps so far.
    pub took: Duration,
    /// Sequence number in start order.
    number: u64,
}

/// The run queue of started long queries that wait for a thread. [`crate::LongQueue`] and [`crate::TrialQueue`] limit
/// them to a few dozen.
pub struct StepQueue<T> {
    /// In enqueue order.
    ready: Vec<Started<T>>,
    /// One token for each query in `ready`. Selects the next caller.
    turns: FairQueue<()>,
    /// Each caller's step count since it has had several queries in `ready`.
    steps: BTreeMap<u64, u64>,
    starts: u64,
}

impl<T> Default for StepQueue<T> {
    fn default() -> Self {
        Self { ready: Vec::new(), turns: FairQueue::default(), steps: BTreeMap::new(), starts: 0 }
    }
}

impl<T> StepQueue<T> {
    #[must_use]
    pub const fn len(&self) -> usize {
        self.ready.len()
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.ready.is_empty()
    }

    pub fn start(&mut self, caller: CallerId, query: T) {
        self.starts += 1;
        self.put_back(Started { query, caller, took: Duration::ZERO, number: self.starts });
    }

    /// Dequeues the query that runs the next step.
    pub fn pop(&mut self) -> Option<Started<T>> {
        assert_eq!(self.turns.len(), self.ready.len(), "each ready query has one turn");
        let caller = self.turns.pop()?.0.caller;
        let mut own = self.ready.iter().enumerate().filter(|(_, started)| started.caller.caller == caller);
        let step = self.steps.remove(&caller).unwrap_or(0);
        self.steps.extend(own.clone().nth(1).map(|_| (caller, step + 1)));
        let (place, _) = match step % 4 {
            0 => own.min_by_key(|(_, started)| (started.took, started.number)),
            2 => own.next(),
            _ => own.min_by_key(|(_, started)| started.number),
        }
        .expect("a caller with a turn has a ready query");
        Some(self.ready.remove(place))
    }

    /// Charges a step's duration to the query and its caller.
    pub fn charge(&mut self, started: &mut Started<T>, took: Duration) {
        started.took += took;
        self.turns.charge(started.caller, took);
    }

    /// Requeues a query that needs another step.
    pub fn put_back(&mut self, started: Started<T>) {
        self.turns.push(started.caller, ());
        self.ready.push(started);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes `count` steps, and returns how many of them each query got.
    fn steps(queue: &mut StepQueue<usize>, count: usize) -> [usize; 7] {
        let mut steps = [0; 7];
        for _ in 0..count {
            let mut started = queue.pop().unwrap();
            steps[started.query] += 1;
            queue.charge(&mut started, Duration::from_millis(2));
            queue.put_back(started);
        }
        steps
    }

    #[test]
    fn oldest_and_newest_query_get_most_of_the_time_and_none_stands_still() {
        let mut queue = StepQueue::default();
        (0..5).for_each(|query| queue.start(CallerId::new("ann", query), query));
        queue.start(CallerId::new("bob", 0), 5);
        assert_eq!(steps(&mut queue, 164), [42, 10, 10, 10, 10, 82, 0]);
        queue.start(CallerId::new("ann", 0), 6);
        assert_eq!(steps(&mut queue, 32), [8, 1, 1, 1, 1, 16, 4]);
    }
}
