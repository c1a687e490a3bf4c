//! Orders held requests so that callers get equal shares of the state machine's time.
//!
//! This is weighted fair queueing. A session's requests form a FIFO *lane*. Each lane's first request has a virtual
//! finish time, at which it would complete if all callers shared the state machine, and the earliest goes next. A
//! caller's share is divided among its connections, and a connection's share among its sessions, so opening more of
//! either gains little.

use std::collections::{BTreeMap, VecDeque, btree_map::Entry};

use replicator_types::SessionId;

use crate::{CallerId, MethodId};

/// Estimates the execution time of one request of a method, in seconds.
pub(super) trait Costs: Fn(MethodId) -> f64 + Copy {}

impl<F: Fn(MethodId) -> f64 + Copy> Costs for F {}

/// The waiting requests of a session.
struct Lane<T> {
    caller: CallerId,
    /// Never empty.
    requests: VecDeque<(MethodId, T)>,
}

/// A weighted fair queue of held requests, with one FIFO lane per session.
pub(super) struct Turns<T> {
    lanes: BTreeMap<SessionId, Lane<T>>,
    /// The lanes, keyed by `(virtual finish time in ns, arrival number)` of their first request.
    order: BTreeMap<(u64, u64), SessionId>,
    /// The number of lanes of each connection, and the number of connections of each caller.
    lane_counts: BTreeMap<CallerId, u64>,
    connection_counts: BTreeMap<u64, u64>,
    /// How many lanes begin with a request of each method.
    first_methods: BTreeMap<MethodId, u64>,
    /// The cost of each method that the finish times in `order` assume, to within a factor of two.
    assumed_ns: BTreeMap<MethodId, u64>,
    virtual_ns: u64,
    arrivals: u64,
    len: usize,
}

impl<T> Default for Turns<T> {
    fn default() -> Self {
        Self {
            lanes: BTreeMap::new(),
            order: BTreeMap::new(),
            lane_counts: BTreeMap::new(),
            connection_counts: BTreeMap::new(),
            first_methods: BTreeMap::new(),
            assumed_ns: BTreeMap::new(),
            virtual_ns: 0,
            arrivals: 0,
            len: 0,
        }
    }
}

impl<T> Turns<T> {
    /// The number of requests.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The number of sessions with requests.
    pub(super) fn lanes(&self) -> usize {
        self.lanes.len()
    }

    pub(super) fn push(&mut self, caller: CallerId, session: SessionId, request: (MethodId, T), costs: impl Costs) {
        self.len += 1;
        if let Some(lane) = self.lanes.get_mut(&session) {
            return lane.requests.push_back(request);
        }
        let is_new_connection = increment(&mut self.lane_counts, caller);
        if is_new_connection {
            increment(&mut self.connection_counts, caller.caller);
        }
        let (cost_ns, parts) = (self.follow_cost(request.0, costs), self.parts(caller));
        // A newly active connection gets an early finish time, so that a busy client barely delays a quiet client.
        let turn_ns = match is_new_connection {
            true => cost_ns.saturating_mul((parts - 1).max(1)) / 2,
            false => cost_ns.saturating_mul(parts),
        };
        self.schedule(session, request.0, self.virtual_ns.saturating_add(turn_ns));
        self.lanes.insert(session, Lane { caller, requests: VecDeque::from([request]) });
    }

    /// Returns a method's cost in nanoseconds. If the cost has changed by more than a factor of two, rescales the
    /// finish times of the lanes that begin with the method. Otherwise a burst that arrived before its cost was known
    /// would precede all other callers.
    fn follow_cost(&mut self, method: MethodId, costs: impl Costs) -> u64 {
        let cost_ns = nanoseconds(costs(method));
        let assumed_ns = self.assumed_ns.entry(method).or_insert(cost_ns);
        let ratio = cost_ns as f64 / *assumed_ns as f64;
        if !(0.5..=2.0).contains(&ratio) {
            *assumed_ns = cost_ns;
            let stretch = |((mut end_ns, arrival), session): ((u64, u64), SessionId)| {
                if self.lanes[&session].requests[0].0 == method {
                    let left_ns = end_ns.saturating_sub(self.virtual_ns) as f64 * ratio;
                    end_ns = self.virtual_ns.saturating_add(left_ns as u64);
                }
                ((end_ns, arrival), session)
            };
            self.order = std::mem::take(&mut self.order).into_iter().map(stretch).collect();
        }
        cost_ns
    }

    /// Returns the divisor of a caller's share for one session: the connection's lanes times the caller's connections.
    fn parts(&self, caller: CallerId) -> u64 {
        self.lane_counts[&caller] * self.connection_counts[&caller.caller]
    }

    /// Schedules a lane's first request with the virtual finish time `end_ns`.
    fn schedule(&mut self, session: SessionId, method: MethodId, end_ns: u64) {
        self.arrivals += 1;
        self.order.insert((end_ns, self.arrivals), session);
        increment(&mut self.first_methods, method);
    }

    /// Returns the request with the earliest finish time.
    pub(super) fn first(&self) -> Option<&(MethodId, T)> {
        self.lanes[self.order.first_key_value()?.1].requests.front()
    }

    /// Returns the first request of the lane with the latest finish time.
    pub(super) fn last(&self) -> Option<&(MethodId, T)> {
        self.lanes[self.order.last_key_value()?.1].requests.front()
    }

    /// Estimates the total execution time of the first request of every lane, in seconds.
    pub(super) fn round_cost(&self, costs: impl Costs) -> f64 {
        self.first_methods.iter().map(|(method, count)| *count as f64 * costs(*method)).sum()
    }

    /// Dequeues the request with the earliest finish time, and schedules its lane's next request.
    pub(super) fn pop(&mut self, costs: impl Costs) -> Option<T> {
        assert_eq!(self.order.len(), self.lanes.len(), "each lane has one turn");
        let ((end_ns, _), session) = self.order.pop_first()?;
        let lane = self.lanes.get_mut(&session).expect("a turn has a lane");
        let (method, request) = lane.requests.pop_front().expect("a lane has requests");
        let (caller, next) = (lane.caller, lane.requests.front().map(|(method, _)| *method));
        self.len -= 1;
        decrement(&mut self.first_methods, method);
        // Virtual time advances by the cost divided among the active callers. It never decreases, or advances past
        // `end_ns`.
        let passed_ns = self.follow_cost(method, costs) / self.connection_counts.len() as u64;
        self.virtual_ns = self.virtual_ns.saturating_add(passed_ns).min(end_ns).max(self.virtual_ns);
        match next {
            Some(next) => {
                let turn_ns = self.follow_cost(next, costs).saturating_mul(self.parts(caller));
                self.schedule(session, next, end_ns.saturating_add(turn_ns));
            }
            None => drop(self.remove_lane(session)),
        }
        Some(request)
    }

    /// Removes the lane with the earliest finish time, and returns its requests.
    pub(super) fn remove_first_lane(&mut self) -> VecDeque<(MethodId, T)> {
        self.order.pop_first().map(|(_, session)| self.remove_lane(session)).unwrap_or_default()
    }

    /// Removes the lane with the latest finish time, and returns its requests.
    pub(super) fn remove_last_lane(&mut self) -> VecDeque<(MethodId, T)> {
        self.order.pop_last().map(|(_, session)| self.remove_lane(session)).unwrap_or_default()
    }

    /// Removes the requests for which `keep` returns false. The remaining lanes keep their finish times.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&T) -> bool) {
        for (turn, session) in std::mem::take(&mut self.order) {
            let requests = &mut self.lanes.get_mut(&session).expect("a turn has a lane").requests;
            decrement(&mut self.first_methods, requests[0].0);
            self.len -= requests.len();
            requests.retain(|(_, request)| keep(request));
            self.len += requests.len();
            match requests.front().map(|(method, _)| *method) {
                Some(method) => {
                    increment(&mut self.first_methods, method);
                    self.order.insert(turn, session);
                }
                None => drop(self.remove_lane(session)),
            }
        }
    }

    /// Removes a lane that is no longer in `order`, and returns its requests.
    fn remove_lane(&mut self, session: SessionId) -> VecDeque<(MethodId, T)> {
        let Lane { caller, requests } = self.lanes.remove(&session).expect("a turn has a lane");
        if let Some((method, _)) = requests.front() {
            decrement(&mut self.first_methods, *method);
        }
        if decrement(&mut self.lane_counts, caller) {
            decrement(&mut self.connection_counts, caller.caller);
        }
        self.len -= requests.len();
        if self.lanes.is_empty() {
            assert_eq!(self.len, 0, "requests are counted without a lane");
            assert!(self.first_methods.is_empty(), "methods are counted without a lane: {:?}", self.first_methods);
            assert!(
                self.connection_counts.is_empty(),
                "callers are counted without a lane: {:?}",
                self.connection_counts
            );
            self.virtual_ns = 0;
        }
        requests
    }
}

/// Converts seconds to nanoseconds, with a minimum of 1 µs, so that lanes alternate even if costs are unknown.
fn nanoseconds(cost: f64) -> u64 {
    ((cost * 1e9) as u64).max(1_000)
}

/// Adds 1 to a count. Returns whether the key is new.
fn increment<K: Ord>(counts: &mut BTreeMap<K, u64>, key: K) -> bool {
    let count = counts.entry(key).or_default();
    *count += 1;
    *count == 1
}

/// Subtracts 1 from a count. Returns whether the key was removed.
fn decrement<K: Ord>(counts: &mut BTreeMap<K, u64>, key: K) -> bool {
    let Entry::Occupied(mut count) = counts.entry(key) else { unreachable!("the key was counted") };
    *count.get_mut() -= 1;
    let is_gone = *count.get() == 0;
    if is_gone {
        count.remove();
    }
    is_gone
}

#[cfg(test)]
#[path = "turns_tests.rs"]
mod tests;
