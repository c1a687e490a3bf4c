//! Shares the apply thread: between the log and the queries, and among the callers of the queries.

use std::{collections::VecDeque, time::Duration};

use crate::{CallerId, FairQueue};

/// After this time, the rest of a group of queries waits for another turn of its caller.
pub const GROUP_TIME: Duration = Duration::from_millis(5);
/// The longest turn of all queries together.
const TURN_MAX: Duration = Duration::from_millis(100);
/// How many groups of queries may wait.
const WAITING_MAX: usize = 65_536;

/// The log and waiting queries take turns. A turn of queries lasts as long as the log's turn before it, within bounds.
#[derive(Debug, Default)]
pub struct MachineTurns {
    /// The remaining time of the queries' turn.
    left: Duration,
}

impl MachineTurns {
    /// Whether waiting queries come before log entries now.
    #[must_use]
    pub const fn prefers_queries(&self) -> bool {
        !self.left.is_zero()
    }

    /// Begins a turn of queries, after the log has taken `log_time`. That is zero if it had no entries.
    pub fn begin_queries(&mut self, log_time: Duration) {
        self.left = log_time.clamp(GROUP_TIME, TURN_MAX);
    }

    pub const fn charge_queries(&mut self, took: Duration) {
        self.left = self.left.saturating_sub(took);
    }
}

/// The work for queries that waits for the apply thread.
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

    /// Adds a group of queries. Returns the group that is refused for it, if too many wait.
    pub fn push(&mut self, caller: CallerId, work: T) -> Option<T> {
        self.waiting.push_within(caller, work, WAITING_MAX)
    }

    /// Adds work that has got its turn from [`crate::LongQueue`] or [`crate::LiveQueue`], which also limit its amount.
    /// It doesn't wait a second time.
    pub fn push_scheduled(&mut self, caller: CallerId, work: T) {
        self.scheduled.push_back((caller, work));
    }

    pub fn pop(&mut self) -> Option<(CallerId, T)> {
        self.scheduled.pop_front().or_else(|| self.waiting.pop())
    }

    pub fn charge(&mut self, caller: CallerId, took: Duration) {
        self.waiting.charge(caller, took);
    }
}
