//! A node in virtual time, with all queues of the scheduler. Ann floods it with one kind of work, and Bob sends a little
//! of another.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use proptest::prelude::*;
use replicator_scheduler::{
    Amount, Backlog, BriefQueue, CallerId, Charge, Gate, HeldRequests, LiveGroup, LiveQueue, LongQueue, MachineTurns,
    MethodId, Slots, StepQueue, Ticket,
};
use replicator_types::SessionId;

const MS: Duration = Duration::from_millis(1);
/// After this time, a query is long.
const BRIEF: Duration = Duration::from_micros(500);
/// How much work Ann has under way. It is more than the node has places for requests or for long queries.
const FLOOD: usize = 1_300;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Requests with a session each.
    Request,
    /// Requests in one session for each connection.
    Import,
    Brief,
    Long,
    Live,
    LongLive,
}

const KINDS: [Kind; 6] = [Kind::Request, Kind::Import, Kind::Brief, Kind::Long, Kind::Live, Kind::LongLive];

#[derive(Debug, Clone, Copy)]
struct Work {
    /// Bob's work has the number 0.
    number: u64,
    kind: Kind,
    caller: CallerId,
    cost: Duration,
}

impl Work {
    fn method(self) -> MethodId {
        MethodId(usize::from(self.number > 0))
    }
}

struct Log {
    now: Instant,
    backlog: Backlog,
    entries: VecDeque<(Charge, Work)>,
    slots: Slots,
    refused: Vec<Work>,
}

impl HeldRequests<Work> for Log {
    fn backlog(&self) -> &Backlog {
        &self.backlog
    }

    fn count_wanted(&self) -> usize {
        FLOOD + 1
    }

    fn is_wanted(&self, _: &Work) -> bool {
        true
    }

    fn admit(&mut self, work: &Work) -> bool {
        self.backlog.admit(work.method(), self.now).map(|charge| self.entries.push_back((charge, *work))).is_some()
    }

    fn refuse(&mut self, work: Work, _: Duration) {
        self.slots.release(Some(work.caller), 0);
        self.refused.push(work);
    }
}

enum Queries {
    One(Work),
    Live(LiveGroup),
}

struct Node {
    log: Log,
    gate: Gate<Work>,
    turns: MachineTurns,
    brief: BriefQueue<Queries>,
    long: LongQueue<Work>,
    steps: StepQueue<Work>,
    /// Until when the thread for long queries has computed.
    long_until: Instant,
    live: LiveQueue,
    watched: BTreeMap<u64, Work>,
    has_live_group: bool,
    /// The apply thread's times for entries and for queries.
    times: [Duration; 2],
    answered: Vec<Work>,
}

impl Node {
    fn new(now: Instant) -> Self {
        let slots = Slots::new(Amount { count: 1_024, bytes: 0 });
        Self {
            log: Log { now, backlog: Backlog::default(), entries: VecDeque::new(), slots, refused: Vec::new() },
            gate: Gate::default(),
            turns: MachineTurns::default(),
            brief: BriefQueue::default(),
            long: LongQueue::new(1),
            steps: StepQueue::default(),
            long_until: now,
            live: LiveQueue::default(),
            watched: BTreeMap::new(),
            has_live_group: false,
            times: [Duration::ZERO; 2],
            answered: Vec::new(),
        }
    }

    fn send(&mut self, work: Work, connections: u64) {
        let Work { number, kind, caller, .. } = work;
        match kind {
            Kind::Request | Kind::Import if self.log.slots.has_capacity(Some(caller), 0) => {
                self.log.slots.take(Some(caller), 0);
                let session = if kind == Kind::Import && number > 0 { 1 + number % connections } else { number };
                let (session, deadline) = (SessionId(u128::from(session).to_le_bytes()), self.log.now + 10_000 * MS);
                self.gate.hold(Ticket { caller, session, method: work.method(), deadline }, work, &self.log.backlog);
            }
            Kind::Request | Kind::Import => self.log.refused.push(work),
            Kind::Brief | Kind::Long => assert!(self.brief.push(caller, Queries::One(work)).is_none()),
            Kind::Live | Kind::LongLive if self.watched.insert(number, work).is_none() => {
                self.live.watch(number, caller);
                self.live.await_result(number);
            }
            Kind::Live | Kind::LongLive => self.live.outdate(number),
        }
    }

    /// Does one piece of work on the apply thread, and long queries for as long.
    fn advance(&mut self) {
        let began = self.log.now;
        self.gate.pass(&mut self.log, began, drop);
        if !self.has_live_group
            && let Ok(group) = self.live.next_group(began, |_| true).cloned()
        {
            self.has_live_group = true;
            match group.is_update {
                true => self.brief.push_scheduled(CallerId::SHARED, Queries::Live(group)),
                false => assert!(self.brief.push(CallerId::SHARED, Queries::Live(group)).is_none()),
            }
        }
        if self.turns.prefers_queries()
            && let Some((caller, queries)) = self.brief.pop()
        {
            self.answer(queries);
            let took = self.log.now - began;
            self.times[1] += took;
            self.brief.charge(caller, took);
            self.turns.charge_queries(took);
        } else {
            self.apply();
            self.turns.begin_queries(self.log.now - began);
            self.log.now += BRIEF;
        }
        while self.long_until < self.log.now {
            self.step_long_query();
        }
    }

    fn apply(&mut self) {
        self.log.backlog.advance(self.log.now);
        while let Some((charge, work)) = self.log.entries.pop_front() {
            (self.log.now, self.times[0]) = (self.log.now + work.cost, self.times[0] + work.cost);
            self.log.backlog.release(charge);
            self.log.backlog.on_applied(charge, Some(work.cost));
            self.log.slots.release(Some(work.caller), 0);
            self.answered.push(work);
        }
        self.log.backlog.on_results(self.log.now, self.times[0], self.times[1]);
    }

    fn answer(&mut self, queries: Queries) {
        let group = match queries {
            Queries::One(work) => return self.try_briefly(work),
            Queries::Live(group) => group,
        };
        let began = self.log.now;
        for id in group.ids {
            if self.log.now - began < replicator_scheduler::GROUP_TIME {
                self.try_briefly(self.watched[&id]);
            } else if !group.is_update {
                self.live.await_result(id);
            }
        }
        if group.is_update {
            self.live.rest(self.log.now - began, 0, self.log.now);
        }
        self.has_live_group = false;
    }

    fn try_briefly(&mut self, work: Work) {
        self.log.now += work.cost.min(BRIEF);
        if work.cost <= BRIEF {
            return self.finish(work);
        }
        let caller = if work.kind == Kind::LongLive { self.live.detach(work.number).0 } else { work.caller };
        self.log.refused.extend(self.long.push(caller, work));
    }

    fn step_long_query(&mut self) {
        while let Some((caller, work)) = self.long.start() {
            self.steps.start(caller, work);
        }
        self.long_until += 2 * MS;
        let Some(mut started) = self.steps.pop() else { return };
        self.steps.charge(&mut started, 2 * MS);
        self.long.charge(started.caller, 2 * MS);
        if started.took <= started.query.cost {
            return self.steps.put_back(started);
        }
        self.long.end(started.caller);
        self.finish(started.query);
    }

    fn finish(&mut self, work: Work) {
        if matches!(work.kind, Kind::Live | Kind::LongLive) {
            self.live.record_result(work.number, work.cost, true, self.log.now);
        }
        self.answered.push(work);
    }
}

/// Runs the node for three seconds. Ann's work has the `weight` 1 to 10.
fn check(flood: Kind, quiet: Kind, connections: u64, weight: u32) {
    let work = |number, kind, caller, weight: u32| {
        let cost = match kind {
            Kind::Request | Kind::Import => weight * MS / 2,
            Kind::Brief | Kind::Live => weight * BRIEF / 10,
            Kind::Long | Kind::LongLive => weight * weight * 2 * MS,
        };
        Work { number, kind, caller, cost }
    };
    let origin = Instant::now(); // Only differences to it matter.
    let mut node = Node::new(origin);
    for number in 1..=FLOOD as u64 {
        node.send(work(number, flood, CallerId::new("ann", number % connections), weight), connections);
    }
    let (mut bob_sent_at, mut next_round, mut answers) = (None, origin + 200 * MS, [0, 0]);
    while node.log.now < origin + 3_000 * MS {
        node.advance();
        let (now, mut repeated) = (node.log.now, Vec::new());
        let waited = bob_sent_at.map_or(Duration::ZERO, |sent_at| now - sent_at);
        assert!(waited <= 150 * MS, "{quiet:?} has waited {waited:?} beside {flood:?}, at {:?}", now - origin);
        for done in node.answered.drain(..) {
            answers[usize::from(done.number > 0)] += 1;
            match done.number {
                0 => bob_sent_at = None,
                _ => repeated.push(done),
            }
        }
        if now >= next_round {
            next_round = now + 200 * MS;
            assert!(node.log.refused.iter().all(|work| work.number > 0), "{quiet:?} is refused beside {flood:?}");
            repeated.append(&mut node.log.refused);
            repeated.push(work(0, quiet, CallerId::new("bob", 0), 1));
            bob_sent_at = Some(now);
        }
        repeated.into_iter().for_each(|work| node.send(work, connections));
    }
    assert!(answers[0] >= 10 && answers[1] >= 8, "{answers:?} answers for {quiet:?} and {flood:?}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4, max_shrink_iters: 0, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn flood_of_any_kind_starves_no_quiet_caller_of_any_kind(
        connections in prop::sample::select(&[1, 12, FLOOD as u64][..]),
        weight in 2..=10u32,
    ) {
        for flood in KINDS {
            KINDS.into_iter().for_each(|quiet| check(flood, quiet, connections, weight));
        }
    }
}
