//! Schedules the re-evaluation of stale live queries.
//!
//! After an evaluation, a query has a cooldown (`rest`) proportional to its execution time, and then waits in a fair
//! queue. Queries go to the state machine in small groups. Each group of updates is followed by a global cooldown,
//! which leaves most of the time for requests. First results for new watchers skip both cooldowns. A long query leaves
//! its group, so it delays no other query.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::{Duration, Instant},
};

use crate::{CallerId, FairQueue, GROUP_TIME};

/// Minimum interval between two updates of a live query.
pub const LIVE_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// A query's cooldown, as a multiple of its execution time.
const QUERY_COOLDOWN_FACTOR: u32 = 20;
/// The global cooldown, as a multiple of the time taken to evaluate and send a group of updates.
const GLOBAL_COOLDOWN_FACTOR: u32 = 9;
/// Minimum cost that a query adds to its group.
const COST_MIN: Duration = Duration::from_micros(20);
/// The assumed cost of a long query to the apply thread, which aborts it and prepares it for another thread.
const COST_OF_LONG: Duration = Duration::from_millis(1);

/// The id of a live query. Never reused.
pub type LiveId = u64;

/// Live queries that are sent to the state machine together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LiveGroup {
    pub ids: Vec<LiveId>,
    /// True if the results are for all watchers, false if only for new watchers.
    pub is_update: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// The query needs no update.
    Current,
    /// The query is stale, and waits in [`LiveQueue::resting`] for its cooldown to end.
    Resting,
    /// The query is in [`LiveQueue::updates`], or in the last group.
    Due,
    /// The query is being evaluated on another thread.
    Long,
}

struct Query {
    caller: CallerId,
    /// Duration of the last evaluation, if any.
    took: Option<Duration>,
    state: State,
    /// When the query's cooldown ends. `None` before its first result.
    rested_at: Option<Instant>,
    /// Whether the query is in [`LiveQueue::first_results`].
    is_awaited: bool,
}

impl Query {
    /// The estimated time of an evaluation on the apply thread.
    fn cost(&self) -> Duration {
        self.took.unwrap_or_default().clamp(COST_MIN, COST_OF_LONG)
    }

    /// Returns the id under which the query is scheduled if it is long. [`crate::LongQueue`] reserves slots for
    /// connections and callers without a running query. So each order of magnitude of `took` counts as a separate
    /// connection, and a 50 ms query doesn't wait behind 5 s queries. For shared queries, each magnitude counts as a
    /// separate caller.
    fn long_caller(&self) -> CallerId {
        let magnitude = self.took.map(|took| took.as_millis().clamp(1, 1_000).ilog10());
        let own = CallerId::new((self.caller.caller, magnitude), (self.caller.connection, magnitude));
        if self.caller == CallerId::SHARED { own } else { CallerId { caller: self.caller.caller, ..own } }
    }
}

/// Schedules a node's live queries. Its two fair queues may hold obsolete ids, which are skipped when dequeued.
#[derive(Default)]
pub struct LiveQueue {
    queries: BTreeMap<LiveId, Query>,
    resting: BTreeSet<(Option<Instant>, LiveId)>,
    updates: FairQueue<LiveId>,
    first_results: FairQueue<LiveId>,
    last_group: LiveGroup,
    /// End of the global cooldown. Until then, queries are evaluated only for new watchers.
    rested_at: Option<Instant>,
}

impl LiveQueue {
    /// Registers a watcher, and the query if it is new. A query with several callers is charged to
    /// [`CallerId::SHARED`].
    pub fn watch(&mut self, id: LiveId, caller: CallerId) {
        let new = Query { caller, took: None, state: State::Current, rested_at: None, is_awaited: false };
        let query = self.queries.entry(id).or_insert(new);
        if query.caller.caller != caller.caller {
            query.caller = CallerId::SHARED;
        }
    }

    pub fn remove(&mut self, id: LiveId) {
        self.set_state(id, State::Current);
        self.queries.remove(&id);
    }

    /// Queues a query for a new watcher, which waits for its first result.
    pub fn await_result(&mut self, id: LiveId) {
        let query = self.queries.get_mut(&id).expect("the query is watched");
        if !mem::replace(&mut query.is_awaited, true) {
            self.first_results.push(query.caller, id);
        }
    }

    /// Marks an up-to-date query as stale, so that it is updated after its cooldown.
    pub fn outdate(&mut self, id: LiveId) {
        self.set_state(id, State::Resting);
    }

    #[must_use]
    pub fn is_current(&self, id: LiveId) -> bool {
        self.queries[&id].state == State::Current
    }

    /// Marks a query as running on another thread, which suspends its scheduling until its result is recorded. Returns
    /// its [`Self::long_caller`], and whether an update was due. The result must then go to all watchers, or a stream
    /// of new watchers could postpone the update forever.
    pub fn detach(&mut self, id: LiveId) -> (CallerId, bool) {
        let is_due = self.queries[&id].state == State::Due;
        (self.set_state(id, State::Long).long_caller(), is_due)
    }

    /// Returns the id under which a long query is scheduled. The id changes when a second caller watches the query.
    #[must_use]
    pub fn long_caller(&self, id: LiveId) -> CallerId {
        self.queries[&id].long_caller()
    }

    /// Records an evaluation of duration `took`, and marks the query as up to date. `is_update` is false if only new
    /// watchers got the result, which doesn't restart the cooldown.
    pub fn record_result(&mut self, id: LiveId, took: Duration, is_update: bool, now: Instant) {
        let query = self.set_state(id, State::Current);
        query.took = Some(took);
        if is_update || query.rested_at.is_none() {
            query.rested_at = Some(now + LIVE_INTERVAL_MIN.max(QUERY_COOLDOWN_FACTOR * took));
        }
    }

    /// Starts the global cooldown. `took` is the last group's duration, and `long` is its number of long queries.
    pub fn rest(&mut self, took: Duration, long: u32, now: Instant) {
        self.rested_at = Some(now + GLOBAL_COOLDOWN_FACTOR * (took + long * COST_OF_LONG));
    }

    /// Chooses the next group to evaluate. Groups of updates and of first results alternate. `has_newcomers` tells
    /// whether a query still has a watcher that awaits its first result.
    ///
    /// # Errors
    /// If no group is ready: the time at which an update becomes due, or `None` if no query awaits an update.
    pub fn next_group(
        &mut self,
        now: Instant,
        mut has_newcomers: impl FnMut(LiveId) -> bool,
    ) -> Result<&LiveGroup, Option<Instant>> {
        let LiveGroup { ids, is_update: was_update } = mem::take(&mut self.last_group);
        // Requeue the updates of the last group that the state machine didn't get to.
        for id in ids.into_iter().filter(|_| was_update) {
            if let Some(query) = self.queries.get(&id).filter(|query| query.state == State::Due) {
                self.updates.push(query.caller, id);
            }
        }
        let (resting, watched) = (self.resting.len(), self.queries.len());
        assert!(resting <= watched, "{resting} live queries rest, but only {watched} are watched");
        while let Some(&(_, id)) = self.resting.first().filter(|(rested_at, _)| *rested_at <= Some(now)) {
            let caller = self.set_state(id, State::Due).caller;
            self.updates.push(caller, id);
        }
        for is_update in [!was_update, was_update] {
            let ids = self.take_ids(is_update, now, &mut has_newcomers);
            if !ids.is_empty() {
                self.last_group = LiveGroup { ids, is_update };
                return Ok(&self.last_group);
            }
        }
        let next = if self.updates.is_empty() { self.resting.first().and_then(|(at, _)| *at) } else { Some(now) };
        Err(next.and(next.max(self.rested_at)))
    }

    fn take_ids(
        &mut self,
        is_update: bool,
        now: Instant,
        has_newcomers: &mut impl FnMut(LiveId) -> bool,
    ) -> Vec<LiveId> {
        let (mut ids, mut cost) = (Vec::new(), Duration::ZERO);
        if is_update && self.rested_at > Some(now) {
            return ids;
        }
        let queue = if is_update { &mut self.updates } else { &mut self.first_results };
        while cost < GROUP_TIME
            && let Some((caller, id)) = queue.pop()
        {
            let Some(query) = self.queries.get_mut(&id) else { continue };
            query.is_awaited &= is_update;
            let is_needed = match is_update {
                true => query.state == State::Due && !ids.contains(&id),
                false => query.state != State::Long && has_newcomers(id),
            };
            if is_needed {
                queue.charge(caller, query.cost());
                cost += query.cost();
                ids.push(id);
            }
        }
        ids
    }

    fn set_state(&mut self, id: LiveId, state: State) -> &mut Query {
        let query = self.queries.get_mut(&id).expect("the query is watched");
        if mem::replace(&mut query.state, state) == State::Resting {
            let was_queued = self.resting.remove(&(query.rested_at, id));
            assert!(was_queued, "the live query {id} rests until {:?}, but isn't queued for then", query.rested_at);
        }
        if state == State::Resting {
            self.resting.insert((query.rested_at, id));
        }
        query
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LongQueue;

    #[test]
    fn live_page_gets_a_place_beside_the_live_reports_and_floods_of_its_watchers() {
        let [ann, bob] = ["ann", "bob"].map(|name| CallerId::new(name, 0));
        for (watchers, flood) in [(&[ann][..], 0), (&[bob, ann], 0), (&[bob, ann], 40), (&[ann, bob], 40)] {
            let (mut live, mut long, page) = (LiveQueue::default(), LongQueue::new(2), 50);
            (0..flood).for_each(|connection| _ = long.push(CallerId::new("ann", connection), None));
            for id in 0..=page {
                while long.start().is_some() {}
                watchers.iter().for_each(|watcher| live.watch(id, *watcher));
                live.set_state(id, State::Current).took = Some(Duration::from_millis(if id == page { 3 } else { 500 }));
                long.push(live.detach(id).0, Some(id));
            }
            assert_eq!(long.start().and_then(|(_, id)| id), Some(page), "{watchers:?} {flood}");
        }
    }
}
