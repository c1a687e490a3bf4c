//! Time-slices the apply thread between log entries and queries, and among the queries' callers.

use std::{collections::VecDeque, time::Duration};

use crate::{CallerId, FairQueue};

/// Time slice for one group of queries. The group's remaining queries wait for their caller's next slice.
pub const GROUP_TIME: Duration = Duration::from_millis(5);
/// Minimum time slice for queries, and the target duration of a query batch. An entry that arrives during a flood of
/// queries waits about this long.
pub(crate) const BATCH_TIME: Duration = Duration::from_millis(1);
/// Maximum time slice for queries. Also the total query time within one batch of entries after which [`CATCH_UP_RATIO`]
/// applies.
const TURN_MAX: Duration = Duration::from_millis(100);
/// Ratio of log time to query time in a long batch of entries.
const CATCH_UP_RATIO: u32 = 8;
/// Maximum number of queued query groups.
const WAITING_MAX: usize = 65_536;

/// Alternates the apply thread between log entries and queries. The queries' time slice is as long as the log's
/// preceding slice, clamped to `BATCH_TIME..=TURN_MAX`.
#[derive(Debug, Default)]
pub struct MachineTurns {
    /// Time left in the queries' current slice.
    left: Duration,
    /// Total query time since the last batch of entries began.
    in_batch: Duration,
}

impl MachineTurns {
    /// Returns true if queued queries currently have priority over log entries.
    #[must_use]
    pub const fn prefers_queries(&self) -> bool {
        !self.left.is_zero()
    }

    /// Starts a time slice for queries. `log_time` is the length of the log's preceding slice, or zero if it had no
    /// entries.
    pub fn begin_queries(&mut self, log_time: Duration) {
        self.left = log_time.clamp(BATCH_TIME, TURN_MAX);
    }

    pub const fn begin_batch(&mut self) {
        self.in_batch = Duration::ZERO;
    }

    /// In the middle of a batch of entries, returns the argument for [`Self::begin_queries`], or `None` to keep
    /// applying. A long batch means that the node is behind, and with only half of the time it might never catch up.
    #[must_use]
    pub fn turn_within_batch(&self, log_time: Duration) -> Option<Duration> {
        if self.in_batch < TURN_MAX {
            return Some(log_time);
        }
        Some(log_time / CATCH_UP_RATIO).filter(|time| *time >= GROUP_TIME)
    }

    pub const fn charge_queries(&mut self, took: Duration) {
        self.left = self.left.saturating_sub(took);
        self.in_batch = self.in_batch.saturating_add(took);
    }
}

/// Query work that waits for the apply thread, in fair order by caller.
pub struct BriefQueue<T> {
    scheduled: VecDeque<(CallerId, T)>,
    waiting: FairQueue<T>,
}

impl<T> Default for BriefQueue<T> {
    fn default() -> Self {
        Self { scheduled: VecDeque::new(), waiting: FairQueue::default() }
    }
}

impl<T> BriefQueue<T> {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.scheduled.is_empty() && self.waiting.is_empty()
    }

    /// Queues a group of queries. If the queue overflows, evicts and returns the busiest caller's newest group.
    pub fn push(&mut self, caller: CallerId, work: T) -> Option<T> {
        self.waiting.push_within(caller, work, WAITING_MAX)
    }

    /// Queues work with priority, because it has already waited in [`crate::LongQueue`] or [`crate::LiveQueue`]. Those
    /// queues also bound its amount.
    pub fn push_scheduled(&mut self, caller: CallerId, work: T) {
        self.scheduled.push_back((caller, work));
    }

    pub fn pop(&mut self) -> Option<(CallerId, T)> {
        self.scheduled.pop_front().or_else(|| self.waiting.pop())
    }

    /// Undoes [`Self::pop`] for work from [`Self::push`]. Call this before [`Self::charge`], or `caller` loses its
    /// position.
    pub fn put_back(&mut self, caller: CallerId, work: T) {
        self.waiting.push_front(caller, work);
    }

    /// Undoes [`Self::pop`] for work from [`Self::push_scheduled`].
    pub fn put_back_scheduled(&mut self, caller: CallerId, work: T) {
        self.scheduled.push_front((caller, work));
    }

    pub fn charge(&mut self, caller: CallerId, took: Duration) {
        self.waiting.charge(caller, took);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_take_turns_although_each_batch_has_time_for_only_one_group() {
        let (mut queue, mut answered) = (BriefQueue::default(), Vec::new());
        for work in ["a1", "a2", "a3", "b1", "b2"] {
            queue.push(CallerId::new(&work[..1], 0), work);
        }
        while let Some((caller, work)) = queue.pop() {
            let rest = Vec::from_iter(std::iter::from_fn(|| queue.pop()));
            rest.into_iter().rev().for_each(|(caller, work)| queue.put_back(caller, work));
            queue.charge(caller, GROUP_TIME);
            answered.push(work);
        }
        answered.chunks_mut(2).for_each(<[_]>::sort_unstable);
        assert_eq!(answered, ["a1", "b1", "a2", "b2", "a3"]);
    }

    #[test]
    fn flood_of_queries_takes_half_of_a_short_batch_and_little_of_a_long_one() {
        let (mut turns, ms) = (MachineTurns::default(), Duration::from_millis(1));
        for (batch_ms, expected_ms) in [(4_100, 600), (50, 50)] {
            turns.begin_batch();
            let (mut log_time, mut queried_ms) = (Duration::ZERO, 0);
            for _ in 0..batch_ms / 5 {
                log_time += 5 * ms;
                let Some(time) = turns.turn_within_batch(log_time) else { continue };
                turns.begin_queries(time);
                while turns.prefers_queries() {
                    turns.charge_queries(ms);
                    queried_ms += 1;
                }
                log_time = Duration::ZERO;
            }
            assert_eq!(queried_ms, expected_ms);
        }
    }
}
