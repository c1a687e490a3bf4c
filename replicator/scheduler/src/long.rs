//! Admission control for long queries.
//!
//! A running query uses memory, and makes requests' writes to memory pages more expensive, so there are few slots. The
//! common slots go to the callers that have used the least time. Extra slots are reserved for connections and callers
//! without a running query, so that they needn't wait for others' slow queries. Running queries are then time-sliced.
//!
//! When a query loses its memory to other work, the common slots shrink to fewer than are in use. They return one by
//! one.

use std::time::Duration;

use crate::{CallerId, FairQueue};

/// While memory suffices, there are `max(threads, COMMON_MIN)` common slots.
const COMMON_MIN: usize = 8;
/// Number of extra slots that are open to any connection without a running query.
const CONNECTION_SLOTS: usize = 4;
/// Total number of extra slots. Those beyond [`CONNECTION_SLOTS`] are only for callers without a running query.
const CALLER_SLOTS: usize = 24;
/// Maximum number of queued long queries.
const WAITING_MAX: usize = 1_024;
/// Time charged for starting a query, so that several free slots don't all go to one caller.
const START_TIME: Duration = Duration::from_millis(1);
/// One common slot is restored after this much query time without a memory shortage.
const RECOVERY_TIME: Duration = Duration::from_secs(1);

/// A fair queue of the long queries that wait for a slot to run in.
pub struct LongQueue<T> {
    waiting: FairQueue<T>,
    /// The caller of each started query.
    started: Vec<CallerId>,
    /// The number of common slots. Invariant: `1 <= common <= common_max`.
    common: usize,
    common_max: usize,
    /// Total query time since the last memory shortage or recovery step.
    computed: Duration,
}

impl<T> LongQueue<T> {
    #[must_use]
    pub fn new(threads: usize) -> Self {
        let common = threads.max(COMMON_MIN);
        Self {
            waiting: FairQueue::default(),
            started: Vec::new(),
            common,
            common_max: common,
            computed: Duration::ZERO,
        }
    }

    /// Queues a query. If the queue overflows, evicts and returns the busiest caller's newest query.
    pub fn push(&mut self, caller: CallerId, query: T) -> Option<T> {
        self.waiting.push_within(caller, query, WAITING_MAX)
    }

    /// Removes a queued query that was cancelled.
    pub fn remove(&mut self, caller: CallerId, is_abandoned: impl Fn(&T) -> bool) {
        self.waiting.remove(caller, is_abandoned);
    }

    /// Dequeues the next query that may start. It holds a slot until [`Self::end`].
    pub fn start(&mut self) -> Option<(CallerId, T)> {
        let started = &self.started;
        let has_none = |caller| started.iter().all(|id| id.caller != caller);
        let (caller, query) = match started.len().checked_sub(self.common) {
            None => self.waiting.pop(),
            Some(0..CONNECTION_SLOTS) => self
                .waiting
                .pop_where(|caller| caller != CallerId::REPEATER || has_none(caller), |id| !started.contains(&id)),
            Some(CONNECTION_SLOTS..CALLER_SLOTS) => self.waiting.pop_where(has_none, |_| true),
            Some(_) => None,
        }?;
        self.started.push(caller);
        let (started, slots) = (self.started.len(), self.common_max + CALLER_SLOTS);
        assert!(started <= slots, "{started} long queries have started in {slots} places");
        self.waiting.charge(caller, START_TIME);
        Some((caller, query))
    }

    /// Charges a step's duration to `caller`. Returns true if a common slot was restored.
    pub fn charge(&mut self, caller: CallerId, took: Duration) -> bool {
        let before = self.common;
        self.waiting.charge(caller, took);
        self.computed += took;
        if self.computed >= RECOVERY_TIME {
            (self.common, self.computed) = (self.common_max.min(self.common + 1), Duration::ZERO);
        }
        self.common > before
    }

    /// Shrinks the common slots, because a running query has lost its memory to other work.
    pub fn note_shortage(&mut self) {
        (self.common, self.computed) = (self.common.min(self.started.len()).saturating_sub(1).max(1), Duration::ZERO);
    }

    /// Frees the slot of a running query.
    pub fn end(&mut self, caller: CallerId) {
        let place = self.started.iter().position(|id| *id == caller).expect("a query ends once after its start");
        self.started.swap_remove(place);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn starts(queue: &mut LongQueue<()>, callers: impl Iterator<Item = CallerId>) -> usize {
        callers.for_each(|caller| _ = queue.push(caller, ()));
        std::iter::from_fn(|| queue.start()).count()
    }

    #[test]
    fn endless_reports_leave_places_for_other_connections_and_callers() {
        let mut queue = LongQueue::new(2);
        assert_eq!(starts(&mut queue, (0..2_000).map(|_| CallerId::new("ann", 0))), 8);
        assert_eq!(starts(&mut queue, (1..100).map(|connection| CallerId::new("ann", connection))), 4);
        assert_eq!(starts(&mut queue, (0..5).map(|connection| CallerId::new("bob", connection))), 1);
        assert_eq!(starts(&mut queue, (0..100).map(|caller| CallerId::new(caller, 0))), 19);
    }

    #[test]
    fn fewer_queries_start_for_a_while_after_a_lack_of_memory() {
        let (mut queue, ann) = (LongQueue::new(2), CallerId::new("ann", 0));
        assert_eq!(starts(&mut queue, (0..100).map(|_| ann)), 8);
        for _ in 0..5 {
            queue.note_shortage();
            queue.end(ann);
            assert!(queue.start().is_none());
        }
        assert_eq!((0..20).filter(|_| queue.charge(ann, RECOVERY_TIME)).count(), 5);
        assert_eq!(starts(&mut queue, std::iter::empty()), 5);
    }

    #[test]
    fn repeated_queries_share_one_further_place_by_turns() {
        let (mut queue, [ann, bob]) = (LongQueue::new(2), ["ann", "bob"].map(|name| CallerId::new(name, 0)));
        assert_eq!(starts(&mut queue, (0..100).map(|_| ann)), 8);
        assert_eq!(starts(&mut queue, (0..100).map(|_| ann.repeating())), 1);
        assert_eq!(starts(&mut queue, [bob.repeating()].into_iter()), 0);
        queue.charge(ann.repeating(), START_TIME);
        queue.end(ann.repeating());
        assert_eq!(queue.start(), Some((bob.repeating(), ())));
    }
}
