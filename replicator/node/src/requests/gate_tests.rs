use bytes::Bytes;
use replicator_machine::{Outcome, RequestResult};
use replicator_scheduler::{CallerId, MethodId, Ticket};
use replicator_types::{Digest, DiskId, Epoch, Position, Seed, SessionId};
use tokio::sync::oneshot;

use super::*;
use crate::{
    apply::{EntryKind, EntryOutcome, EntryResult, ExecutionTimes, ReplyTo},
    error::NodeError,
};

const COST: Duration = Duration::from_millis(10);
const DEADLINE: Duration = Duration::from_secs(10);

/// A node in virtual time, whose requests all take [`COST`].
struct Model {
    waiters: Waiters,
    gate: Gate,
    log: VecDeque<Proposal>,
    times: ExecutionTimes,
    now: Instant,
    sent: u32,
}

/// A request, and the receiver of its outcome.
type Call = (Seed, oneshot::Receiver<EntryResult>);

impl Model {
    /// Returns a node whose machine is busy with a request of `ann`, who has sent 800.
    fn during_import() -> (Self, Vec<Call>) {
        let (waiters, gate, log) = (Waiters::new(10_000, 1 << 20), Gate::default(), VecDeque::new());
        let mut model = Self { waiters, gate, log, times: ExecutionTimes::default(), now: Instant::now(), sent: 0 };
        let import = (0..800).map(|_| model.send("ann", 0, DEADLINE)).collect();
        (0..20).for_each(|_| _ = model.execute());
        (model, import)
    }

    fn send(&mut self, caller: &str, session: u8, within: Duration) -> Call {
        self.sent += 1;
        let (seed, method) = (Seed(u128::from(self.sent).to_be_bytes()), MethodId(0));
        let (reply, outcome) = oneshot::channel();
        let entry = (seed, 1, EntryKind::Request(CallerId::new(caller, 0), method), ReplyTo::One(reply));
        let is_held = self.waiters.add_all([entry].into_iter(), self.now).admitted == 0;
        let (caller, session, deadline) = (CallerId::new(caller, 0), SessionId([session; 16]), self.now + within);
        let ticket = is_held.then_some(Ticket { caller, session, method, deadline });
        self.log.push_back(Proposal { seed, encoded: Bytes::new(), ticket, _held: Default::default() });
        self.pass(self.log.len() - 1);
        (seed, outcome)
    }

    fn pass(&mut self, new: usize) {
        pass(&mut self.gate, &mut self.log, new, &self.waiters, self.now);
        let admitted = self.log.range(new..).map(|proposal| proposal.seed);
        self.waiters.mark_proposed(DiskId(1), true, Epoch(1), admitted);
    }

    /// Executes the next entry of the log, and returns its seed.
    fn execute(&mut self) -> Option<Seed> {
        let seed = self.log.pop_front()?.seed;
        self.now += COST;
        self.times.executed.add(COST);
        self.waiters.set_execution_times(self.times);
        let (position, digest) = (Position::new(1, 1), Digest(0));
        let outcome = Outcome::Executed { result: RequestResult::Reply(Bytes::new()), position, digest };
        let done = EntryOutcome { position, outcome, digest, took: COST };
        drop(self.waiters.complete([(seed, done)].into_iter(), self.now));
        self.pass(self.log.len());
        Some(seed)
    }

    fn execute_all(&mut self) -> Vec<Seed> {
        std::iter::from_fn(|| self.execute()).collect()
    }
}

fn is_refused((_, outcome): &mut Call) -> bool {
    matches!(outcome.try_recv(), Ok(Err(NodeError::Busy { .. })))
}

#[test]
fn import_is_executed_in_order_and_delays_another_caller_little() {
    let (mut model, import) = Model::during_import();
    let (bob, _outcome) = model.send("bob", 1, DEADLINE);
    let mut executed = model.execute_all();
    let place = executed.iter().position(|seed| *seed == bob).expect("bob is served");
    assert!(place < 8, "{place}");
    executed.remove(place);
    assert!(executed.iter().eq(import[20..].iter().map(|(seed, _)| seed)));
}

#[test]
fn flood_is_refused_at_once_and_without_effect() {
    let (mut model, _import) = Model::during_import();
    let mut flood: Vec<Call> = (1..=200).map(|session| model.send("cy", session, DEADLINE)).collect();
    let mut bob = model.send("bob", 201, DEADLINE);
    let refused: Vec<Seed> = flood.iter_mut().filter_map(|call| is_refused(call).then_some(call.0)).collect();
    assert!((120..=140).contains(&refused.len()) && !is_refused(&mut bob), "{}", refused.len());
    assert!(model.waiters.time_use(model.now).0.is_overloaded);
    let executed = model.execute_all();
    assert_eq!(executed.len(), 780 + 201 - refused.len());
    assert!(!refused.iter().any(|seed| executed.contains(seed)));
}

#[test]
fn nobody_is_refused_for_overload_while_nothing_is_committed() {
    let (mut model, _import) = Model::during_import();
    model.now += Duration::from_secs(1);
    let mut calls: Vec<Call> = (1..=200).map(|session| model.send("cy", session, DEADLINE)).collect();
    model.now += DEADLINE;
    model.pass(model.log.len());
    assert!(!calls.iter_mut().any(is_refused));
    assert!(model.waiters.blame_machine(model.now).is_none());
    assert!(!model.waiters.time_use(model.now).0.is_overloaded);
}

#[test]
fn requests_are_stalled_only_while_the_machine_gets_no_entries() {
    let (mut model, _import) = Model::during_import();
    assert!(!model.waiters.is_stalled(model.now));
    model.now += Duration::from_secs(2);
    assert!(model.waiters.is_stalled(model.now));
    model.waiters.begin_batch(model.now);
    assert!(!model.waiters.is_stalled(model.now + DEADLINE), "a long execution is no stall");
}

#[test]
fn request_that_would_miss_its_deadline_is_refused_with_the_rest_of_its_session() {
    let (mut model, _import) = Model::during_import();
    let mut calls: Vec<Call> = (0..50).map(|_| model.send("bob", 1, Duration::from_millis(300))).collect();
    let executed = model.execute_all();
    let served = calls.iter().take_while(|(seed, _)| executed.contains(seed)).count();
    assert!((5..=15).contains(&served), "{served}");
    assert!(calls[served..].iter_mut().all(|call| !executed.contains(&call.0) && is_refused(call)));
}

#[test]
fn client_that_gives_up_makes_no_room_in_the_log_and_leaves_no_queue() {
    let (mut model, import) = Model::during_import();
    let in_log = model.log.len();
    model.waiters.give_up_all(import.iter().map(|(seed, _)| *seed));
    let (bob, _outcome) = model.send("bob", 1, DEADLINE);
    assert_eq!((model.log.len(), model.gate.len()), (in_log, 1));
    assert_eq!(model.execute_all()[in_log..], [bob]);
}

#[test]
fn abandoned_entries_that_were_lost_free_their_room_in_the_end() {
    let (mut model, import) = Model::during_import();
    model.waiters.give_up_all(import.iter().map(|(seed, _)| *seed));
    model.log.clear();
    let (bob, _outcome) = model.send("bob", 1, DEADLINE);
    // `mark_proposed` reads the real clock, which may be ahead of the model.
    model.now = model.now.max(Instant::now()) + Duration::from_secs(5);
    model.pass(0);
    assert_eq!(model.execute_all(), [bob]);
}
