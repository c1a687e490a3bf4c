use std::collections::VecDeque;

use super::*;

const METHOD: MethodId = MethodId(1);
const CHEAP: Duration = Duration::from_micros(2);
const EXPENSIVE: Duration = Duration::from_millis(10);

/// A machine in virtual time, whose clients always have more requests.
struct Model {
    backlog: Backlog,
    now: Instant,
    executed: Duration,
    /// The admitted requests, and when each is committed.
    log: VecDeque<(Instant, Charge)>,
    replication: Duration,
    clients: usize,
    /// After how many executions the machine counted as the reason why requests wait.
    blamed: usize,
}

impl Model {
    fn new(replication: Duration, clients: usize) -> Self {
        let (backlog, log) = (Backlog::default(), VecDeque::new());
        Self { backlog, now: Instant::now(), executed: Duration::ZERO, log, replication, clients, blamed: 0 }
    }

    /// Executes `count` requests that take `cost` each. Returns the most requests that were in the log.
    fn run(&mut self, count: usize, cost: Duration) -> usize {
        let mut most = 0;
        for _ in 0..count {
            self.backlog.advance(self.now);
            while self.log.len() < self.clients
                && let Some(charge) = self.backlog.admit(METHOD, self.now)
            {
                self.log.push_back((self.now + self.replication, charge));
            }
            most = most.max(self.log.len());
            let (committed, charge) = self.log.pop_front().expect("an empty backlog admits a request");
            self.now = self.now.max(committed);
            self.backlog.begin_batch(self.now);
            self.now += cost;
            self.executed += cost;
            self.backlog.on_applied(charge, Some(cost));
            self.backlog.release(charge);
            self.backlog.on_results(self.now, self.executed, Duration::ZERO);
            self.backlog.end_batch();
            self.blamed += usize::from(self.backlog.is_busy(self.now));
        }
        most
    }
}

#[test]
fn log_holds_few_expensive_requests() {
    let mut model = Model::new(Duration::from_millis(2), 4_096);
    assert_eq!(model.run(1, EXPENSIVE), WINDOW_UNKNOWN as usize);
    assert!(model.run(500, EXPENSIVE) < 8);
    assert!(model.backlog.is_saturated(model.now));
    let TimeUse { methods, .. } = model.backlog.time_use(model.now);
    assert!(methods[1].total_seconds > 5.0 && methods[1].share > 0.95, "{methods:?}");
}

#[test]
fn cheap_requests_are_not_held_back_for_long() {
    let mut model = Model::new(Duration::from_millis(2), 4_096);
    assert_eq!(model.run(5_000, CHEAP), 4_096);
}

#[test]
fn machine_without_results_is_busy_only_during_a_long_execution() {
    let mut model = Model::new(Duration::from_millis(2), 1);
    model.run(100, CHEAP);
    let later = model.now + Duration::from_secs(1);
    assert!(!model.backlog.is_busy(later));
    model.backlog.begin_batch(later);
    assert!(!model.backlog.is_busy(later));
    assert!(model.backlog.is_busy(later + Duration::from_secs(1)));
}

#[test]
fn busy_machine_is_not_blamed_for_a_hung_disk_nor_for_the_queue_after_it() {
    let mut model = Model::new(Duration::from_millis(2), 4_096);
    model.run(100, EXPENSIVE);
    assert!(model.backlog.is_busy(model.now) && !model.backlog.is_busy(model.now + PAUSE_MIN));
    (model.now, model.blamed) = (model.now + Duration::from_secs(60), 0);
    model.run(200, EXPENSIVE);
    assert_eq!(model.blamed, 0);
    model.run(200, EXPENSIVE);
    assert!(model.backlog.is_busy(model.now), "the requests still arrive too fast");
}

#[test]
fn bursts_from_a_far_majority_are_neither_held_back_nor_an_overload() {
    for replication in [400, 800, 4_200].map(Duration::from_millis) {
        let mut model = Model::new(replication, 20);
        model.run(100, EXPENSIVE);
        let began = model.now;
        model.run(1_000, EXPENSIVE);
        assert_eq!(model.blamed, 0, "{replication:?}");
        assert!(model.now - began < 55 * replication, "50 rounds of {replication:?} took {:?}", model.now - began);
    }
}

#[test]
fn flood_is_an_overload_with_a_far_majority_too() {
    let mut model = Model::new(Duration::from_millis(800), 4_096);
    model.run(2_000, EXPENSIVE);
    assert!(model.blamed > 1_500, "{}", model.blamed);
}

#[test]
fn one_long_pause_does_not_make_a_method_expensive() {
    for pause in [150, 2_200, 60_000].map(Duration::from_millis) {
        for earlier in [0, 1, 10, 50, 2_049, 5_000] {
            let mut model = Model::new(Duration::from_millis(2), 1_024);
            model.run(earlier, CHEAP);
            model.run(1, pause);
            for later in 0..3_000 {
                let (cost, is_only_execution) = (model.backlog.cost(METHOD), earlier + later == 0);
                assert_eq!(cost > 0.000_1, is_only_execution, "{earlier} before {pause:?}, {later} after: {cost}");
                model.run(1, CHEAP);
            }
        }
    }
}

#[test]
fn few_cheap_executions_do_not_let_many_expensive_requests_into_the_log() {
    let long = Duration::from_millis(170);
    for history in [&[CHEAP][..], &[CHEAP, long], &[long, CHEAP], &[CHEAP, CHEAP, long, CHEAP]] {
        let mut model = Model::new(Duration::from_millis(2), 1);
        for cost in history {
            model.run(1, *cost);
        }
        model.clients = 100;
        let most = model.run(100, long);
        assert!(most <= WINDOW_UNKNOWN as usize, "{most} after {history:?}");
    }
}

#[test]
fn pauses_that_are_far_apart_do_not_make_a_method_expensive() {
    let mut model = Model::new(Duration::from_millis(2), 1);
    for _ in 0..3 {
        model.run(20_000, CHEAP);
        model.run(1, Duration::from_secs(3));
        assert!(model.backlog.cost(METHOD) < 0.000_1, "{}", model.backlog.cost(METHOD));
    }
}

#[test]
fn long_executions_that_recur_make_a_method_expensive() {
    for long in [150, 1_000].map(Duration::from_millis) {
        let mut model = Model::new(Duration::from_millis(2), 1);
        for round in 0..40 {
            model.run(1, long);
            let highest = model.backlog.cost(METHOD);
            model.run(49, CHEAP);
            let ratios = [highest, model.backlog.cost(METHOD)].map(|cost| cost / (long / 50).as_secs_f64());
            // The estimate is the true mean after each long execution, and falls until the next.
            let is_right = (0.95..1.05).contains(&ratios[0]) && ratios[1] > 0.5;
            assert!(round == 0 || is_right, "{long:?} in round {round}: {ratios:?}");
        }
    }
}

#[test]
fn method_that_becomes_expensive_is_limited_by_its_window() {
    let mut model = Model::new(Duration::from_millis(2), 10);
    model.run(5_000, CHEAP);
    model.clients = 4_096;
    assert_eq!(model.run(100, EXPENSIVE), WINDOW_MIN as usize);
    assert!(model.run(100, EXPENSIVE) < WINDOW_MIN as usize);
}

#[test]
fn machine_stays_busy_if_replication_is_slow() {
    let mut model = Model::new(Duration::from_millis(200), 4_096);
    model.run(1_000, EXPENSIVE);
    let began = model.now;
    assert!(model.run(1_000, EXPENSIVE) < 40);
    assert!(model.now - began < 1_000 * EXPENSIVE * 5 / 4, "{:?}", model.now - began);
}

#[test]
fn idle_machine_is_not_blamed_and_overload_ends() {
    let mut model = Model::new(Duration::from_secs(1), 4_096);
    model.run(100, CHEAP);
    assert!(!model.backlog.is_saturated(model.now));
    model.backlog.note_overload(model.now);
    let is_overloaded = |after| model.backlog.time_use(model.now + after).is_overloaded;
    assert_eq!([Duration::ZERO, OVERLOADED_LATELY].map(is_overloaded), [true, false]);
}
