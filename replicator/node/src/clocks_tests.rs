use futures::future::BoxFuture;
use replicator_machine::Command;
use replicator_types::Seed;

use super::*;

const NOW_US: i64 = EARLIEST_US + 1_000 * SECOND_US;
/// Ten years and an hour, so that rounding doesn't change the number of days.
const TEN_YEARS_US: i64 = (3_650 * 24 + 1) * 3_600 * SECOND_US;

/// Simulates the clocks of the computer that a node runs on. Its wall clock is ahead of the right time by `ahead_us`.
#[derive(Default)]
struct Machine {
    steady_us: AtomicI64,
    ahead_us: AtomicI64,
}

impl Clock for Machine {
    fn now_us(&self) -> i64 {
        NOW_US + self.steady_us() + self.ahead_us.load(Ordering::Relaxed)
    }

    fn steady_us(&self) -> i64 {
        self.steady_us.load(Ordering::Relaxed)
    }

    fn pause(&self, _: Duration) -> BoxFuture<'static, ()> {
        std::future::pending().boxed()
    }
}

/// The clocks of a node with an existing log, and the machine that they belong to.
struct Node {
    machine: Arc<Machine>,
    clocks: Clocks,
}

impl Node {
    fn new() -> Self {
        let machine = Arc::new(Machine::default());
        Self { clocks: Clocks::new(machine.clone(), false), machine }
    }

    /// Lets a second pass, and compares this clock with the other voters' clocks. `others` says how far each is ahead;
    /// None if it doesn't answer.
    fn second(&self, others: &[Option<i64>]) {
        self.machine.steady_us.fetch_add(SECOND_US, Ordering::Relaxed);
        let offsets = others.iter().flatten().map(|ahead| NOW_US + ahead).collect();
        self.clocks.record_offsets(offsets, others.len() + 1, true);
    }

    fn seconds(&self, count: usize, others: &[Option<i64>]) {
        (0..count).for_each(|_| self.second(others));
    }

    /// Sets how far this machine's wall clock is ahead.
    fn set(&self, ahead_us: i64) {
        self.machine.ahead_us.store(ahead_us, Ordering::Relaxed);
    }

    fn right_us(&self) -> i64 {
        NOW_US + self.machine.steady_us()
    }

    fn log_ahead_by(&self, ahead_us: i64) -> LogTime {
        LogTime { now_us: self.right_us() + ahead_us, ticked_at_us: self.right_us() + ahead_us }
    }
}

#[test]
fn starting_node_awaits_a_majority_of_clocks_but_not_their_agreement() {
    let node = Node::new();
    let tick = |time_us| Bytes::from(Entry { time_us, seed: Seed([7; 16]), command: Command::Tick }.encode());
    node.seconds(3, &[None, None]);
    assert!(node.clocks.awaits_answers());
    node.second(&[Some(TEN_YEARS_US), None]);
    assert!(!node.clocks.awaits_answers(), "one wrong clock must not stop writes");
    assert!(node.clocks.describe_problem(None).contains("too few clocks have agreed"));
    let mut entries = [tick(0), tick(NOW_US)];
    node.clocks.date_undated(&mut entries);
    assert_eq!(entries, [tick(0), tick(NOW_US)]);
    node.second(&[Some(TEN_YEARS_US), Some(0)]);
    node.clocks.date_undated(&mut entries);
    assert_eq!(entries, [tick(node.right_us()), tick(NOW_US)]);
}

#[test]
fn clock_of_a_replica_without_a_vote_does_not_count() {
    let node = Node::new();
    node.set(-TEN_YEARS_US);
    node.clocks.record_offsets(Vec::new(), 1, false);
    assert_eq!(node.clocks.stamp(), 0, "the only voter hasn't answered");
    node.clocks.record_offsets(vec![NOW_US], 1, false);
    assert_eq!(node.clocks.stamp(), node.right_us());
}

#[test]
fn wrong_clock_is_reported_and_does_not_affect_log_time() {
    for wrong in [TEN_YEARS_US, -TEN_YEARS_US] {
        let node = Node::new();
        node.set(wrong); // Wrong before the first comparison.
        assert_eq!(node.clocks.stamp(), 0, "it moves nothing as long as the clocks are unknown");
        node.seconds(100, &[Some(5), Some(-5)]);
        assert!(node.clocks.stamp().abs_diff(node.right_us()) <= 5);
        let told = node.clocks.describe_problem(None);
        assert!(told.contains(if wrong > 0 { "3650 days ahead" } else { "3650 days behind" }), "{told}");

        let other = Node::new();
        other.seconds(100, &[Some(wrong), Some(0)]);
        assert!(other.clocks.stamp().abs_diff(other.right_us()) <= 5);
        assert_eq!(other.clocks.describe_problem(None), "", "the others' clocks are right");
    }
}

#[test]
fn brief_clock_jump_does_not_affect_log_time_even_without_peers() {
    for others in [&[][..], &[Some(TEN_YEARS_US); 2]] {
        let node = Node::new();
        node.seconds(5, &vec![Some(0); others.len()]);
        node.set(TEN_YEARS_US);
        node.seconds(20, others);
        assert_eq!(node.clocks.stamp(), node.right_us());
        node.set(0);
        node.seconds(5, &vec![Some(0); others.len()]);
        node.set(TEN_YEARS_US);
        node.seconds(20, others);
        assert_eq!(node.clocks.stamp(), node.right_us());
        node.seconds(20, others);
        assert_eq!(node.clocks.stamp(), node.right_us() + TEN_YEARS_US, "they mean it");
    }
}

#[test]
fn log_time_continues_without_a_majority_of_agreeing_clocks() {
    let node = Node::new();
    node.seconds(3, &[Some(0), None]);
    node.set(TEN_YEARS_US);
    node.seconds(100, &[Some(0), None]);
    assert_eq!(node.clocks.stamp(), node.right_us());
    assert!(node.clocks.describe_problem(None).contains("3650 days ahead"));
    node.seconds(100, &[None, None]);
    assert_eq!(node.clocks.stamp(), node.right_us());
}

#[test]
fn future_timestamps_of_other_nodes_are_replaced_by_now() {
    let node = Node::new();
    node.second(&[Some(0), Some(0)]);
    let now_us = node.right_us();
    for (given, taken) in [(now_us - TEN_YEARS_US, now_us - TEN_YEARS_US), (now_us + 9, now_us + 9)] {
        assert_eq!(node.clocks.clamp_future_time(given), taken);
    }
    assert_eq!(node.clocks.clamp_future_time(now_us + 2 * STEP_US), now_us);
    assert_eq!(node.clocks.clamp_future_time(i64::MAX), now_us);
}

#[test]
fn log_time_ahead_of_agreeing_clocks_is_set_back() {
    let node = Node::new();
    node.second(&[Some(0), Some(0)]);
    let log = node.log_ahead_by(TEN_YEARS_US);
    assert_eq!(node.clocks.tick(log, 1_000_000), log.now_us + SECOND_US / 2);
    assert!(!node.clocks.sets_back(log));
    assert!(node.clocks.describe_problem(Some(log)).contains("the log's time is 3650 days ahead"));
    node.seconds(31, &[Some(0), None]);
    assert!(node.clocks.sets_back(log));
    assert!(!node.clocks.sets_back(node.log_ahead_by(AHEAD_US)), "so little is made up for");
    let log = node.log_ahead_by(-SECOND_US);
    assert_eq!(node.clocks.tick(log, 1_000_000), node.right_us());
}

#[test]
fn unset_clocks_do_not_set_log_time_back() {
    let node = Node::new();
    node.set(-NOW_US);
    node.seconds(100, &[Some(-NOW_US), Some(-NOW_US)]);
    assert!(!node.clocks.sets_back(node.log_ahead_by(0)));
}
