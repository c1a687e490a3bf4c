//! Decides when outdated live queries are evaluated again, and in which order.
//!
//! Each query rests after its evaluation, the longer the more time it has taken. Then it waits for its caller's turn.
//! Queries go to the machine in small groups, after each of which all updates rest, so that most of the machine's time
//! remains for requests. First results for new watchers don't rest. A long query leaves its group, and delays no other.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::{Duration, Instant},
};

use crate::{CallerId, FairQueue, GROUP_TIME};

/// The shortest time between two updates of a query.
pub const LIVE_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// After its evaluation, a query rests for this many times as long.
const REST_OF_QUERY: u32 = 20;
/// After a group was evaluated and sent, all updates rest for this many times as long.
const REST_OF_ALL: u32 = 9;
/// The least that a query counts towards the time of its group.
const COST_MIN: Duration = Duration::from_micros(20);
/// What a long query costs the apply thread, which gives it up and prepares it for another.
const COST_OF_LONG: Duration = Duration::from_millis(1);

/// The number of a live query. No other query ever gets it.
pub type LiveId = u64;

/// Queries that go to the machine together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LiveGroup {
    pub ids: Vec<LiveId>,
    /// Whether the results are for all watchers, and not only for new ones.
    pub is_update: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// The query needs no update.
    Current,
    /// The query is outdated, and in [`LiveQueue::resting`].
    Resting,
    /// The query is in [`LiveQueue::updates`], or in the last group.
    Due,
    /// The query is being evaluated on another thread.
    Long,
}

struct Query {
    caller: CallerId,
    /// The time of the last evaluation. None before the first one.
    took: Option<Duration>,
    state: State,
    /// When the query's rest ends. None before its first result.
    rested_at: Option<Instant>,
    /// Whether the query is in [`LiveQueue::first_results`].
    is_awaited: bool,
}

impl Query {
    /// The estimated time of an evaluation on the apply thread.
    fn cost(&self) -> Duration {
        self.took.unwrap_or_default().clamp(COST_MIN, COST_OF_LONG)
    }

    /// Returns the caller for which the query runs if it is long. The [`crate::LongQueue`] keeps places for connections
    /// and callers that have none. So queries whose last times differ by a power of ten count as different connections,
    /// and a query of 50 ms doesn't wait for reports of 5 s. Shared queries count as different callers in the same way.
    fn long_caller(&self) -> CallerId {
        let magnitude = self.took.map(|took| took.as_millis().clamp(1, 1_000).ilog10());
        let own = CallerId::new((self.caller.caller, magnitude), (self.caller.connection, magnitude));
        if self.caller == CallerId::SHARED { own } else { CallerId { caller: self.caller.caller, ..own } }
    }
}

/// The live queries of a node. The two fair queues may have ids that need no turn any more.
#[derive(Default)]
pub struct LiveQueue {
    queries: BTreeMap<LiveId, Query>,
    resting: BTreeSet<(Option<Instant>, LiveId)>,
    updates: FairQueue<LiveId>,
    first_results: FairQueue<LiveId>,
    last_group: LiveGroup,
    /// Until this time, queries are evaluated only for new watchers.
    rested_at: Option<Instant>,
}

impl LiveQueue {
    /// Records a watcher of a query, which may be new. A query that several callers watch counts for none of them.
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

    /// Queues a current query for an update.
    pub fn outdate(&mut self, id: LiveId) {
        self.set_state(id, State::Resting);
    }

    #[must_use]
    pub fn is_current(&self, id: LiveId) -> bool {
        self.queries[&id].state == State::Current
    }

    /// Records that a query goes on as a long one. It gets no turn until it is evaluated. Returns for whom it runs, and
    /// whether an update was due: a stream of new watchers would otherwise put that off for ever.
    pub fn detach(&mut self, id: LiveId) -> (CallerId, bool) {
        let is_due = self.queries[&id].state == State::Due;
        (self.set_state(id, State::Long).long_caller(), is_due)
    }

    /// Returns for whom a long query runs now. That changes when a second caller watches it.
    #[must_use]
    pub fn long_caller(&self, id: LiveId) -> CallerId {
        self.queries[&id].long_caller()
    }

    /// Records an evaluation that took so long. The query is current now. `is_update` is false if only new watchers
    /// got the result.
    pub fn record_result(&mut self, id: LiveId, took: Duration, is_update: bool, now: Instant) {
        let query = self.set_state(id, State::Current);
        query.took = Some(took);
        if is_update || query.rested_at.is_none() {
            query.rested_at = Some(now + LIVE_INTERVAL_MIN.max(REST_OF_QUERY * took));
        }
    }

    /// Delays the next updates. The last group took so long, besides its `long` queries.
    pub fn rest(&mut self, took: Duration, long: u32, now: Instant) {
        self.rested_at = Some(now + REST_OF_ALL * (took + long * COST_OF_LONG));
    }

    /// Chooses the next group, or else returns when there will be one. Updates and first results alternate.
    /// `has_newcomers` tells whether a new watcher of a query still waits.
    ///
    /// # Errors
    /// The time at which a rest ends, or None if no query is outdated.
    pub fn next_group(
        &mut self,
        now: Instant,
        mut has_newcomers: impl FnMut(LiveId) -> bool,
    ) -> Result<&LiveGroup, Option<Instant>> {
        let LiveGroup { ids, is_update: was_update } = mem::take(&mut self.last_group);
        // The machine may have answered only a part of the last group.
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
