use bytes::Bytes;
use futures::FutureExt as _;
use replicator_machine::{StatePart, Trap, TrapKind};
use replicator_types::{SessionId, User};

use super::{
    queries::{MANY_QUERIES, NEEDLESS_UPDATES_MAX},
    watched::{PARTS_MAX, query_bytes, tag_of},
    *,
};
use crate::apply::{Dependency, EvaluatedQuery, TakenChanges};

const BYTES_MAX: usize = 100_000;

fn query(request: &'static str) -> QueryRequest {
    QueryRequest { session: None, user: None, request: Bytes::from_static(request.as_bytes()), is_shared: false }
}

fn reply(reply: &'static str, index: u64, took_ms: u64) -> EvaluatedQuery {
    let result = Ok((Bytes::from_static(reply.as_bytes()), LogIndex(index)));
    EvaluatedQuery {
        result,
        is_for_all: true,
        is_timeless: true,
        took: Duration::from_millis(took_ms),
        parts: Vec::new(),
    }
}

/// Returns the next result of a watcher, if it is available.
fn next(query: &mut LiveQuery) -> Option<(String, u64)> {
    let result = query.next().now_or_never()??;
    let text =
        result.reply.map_or_else(|error| error.to_string(), |reply| String::from_utf8_lossy(&reply).into_owned());
    Some((text, result.index.0))
}

/// The live queries of a node. The tests themselves call the steps of the task that evaluates them.
struct Node(Arc<LiveQueries>);

impl Node {
    fn watch(&self, query: QueryRequest, must_see: u64) -> LiveQuery {
        self.0.watch(Pool::Clients, CallerId::default(), query, LogIndex(must_see), None).unwrap()
    }

    fn next(&self, applied: u64, now: Instant) -> Next {
        self.0.next_step(LogIndex(applied), now)
    }

    /// Returns the next queries to evaluate, and checks that the results are only for new watchers.
    fn introduce(&self, applied: u64, now: Instant) -> Vec<QueryRequest> {
        match self.next(applied, now) {
            Next::Evaluate(Group { queries, is_update: false }) => queries,
            next => panic!("{next:?}"),
        }
    }

    fn publish(&self, queries: &[QueryRequest], is_update: bool, results: Vec<EvaluatedQuery>, now: Instant) {
        let applied = results.iter().filter_map(|result| result.result.as_ref().ok()).map(|(_, index)| *index).max();
        let group = Group { queries: queries.to_vec(), is_update };
        self.0.queries().publish(group, results.into_iter().map(Some).collect(), applied.unwrap_or_default(), now);
    }
}

fn node() -> (Node, Instant) {
    (Node(Arc::new(LiveQueries::new(BYTES_MAX))), Instant::now())
}

fn update(queries: &[QueryRequest]) -> Next {
    Next::Evaluate(Group { queries: queries.to_vec(), is_update: true })
}

#[test]
fn identical_queries_are_evaluated_once_and_told_once() {
    let (node, now) = node();
    let bids = [query("bids")];
    let mut watchers = [1, 1, 2].map(|index| node.watch(query("bids"), index));
    assert_eq!(node.introduce(2, now), bids);
    node.publish(&bids, false, vec![reply("7", 2, 0)], now);
    assert_eq!(watchers.each_mut().map(next), [(); 3].map(|()| Some(("7".to_owned(), 2))));
    assert_eq!(node.next(2, now), Next::Wait(None));

    // The machine has applied an entry that doesn't change the result. The node learns that only by evaluating the
    // query again.
    assert_eq!(node.next(3, now), Next::Wait(Some(now + LIVE_INTERVAL_MIN)));
    let later = now + LIVE_INTERVAL_MIN;
    assert_eq!(node.next(3, later), update(&bids));
    node.publish(&bids, true, vec![reply("7", 3, 0)], later);
    assert_eq!(next(&mut watchers[0]), None);
    node.publish(&bids, true, vec![reply("8", 4, 0)], later);
    assert_eq!(next(&mut watchers[0]), Some(("8".to_owned(), 4)));
    drop(watchers);
    assert_eq!(node.next(5, later), Next::End);
}

#[test]
fn result_at_an_index_is_evaluated_at_once_and_only_after_a_change_of_its_parts() {
    let (node, now) = node();
    let (right, members) = ([query("may follow")], StatePart(1));
    let verdict = |text, index| vec![EvaluatedQuery { parts: vec![members], ..reply(text, index, 0) }];
    let change = |part, index| {
        let named = vec![(Dependency::Part(part), LogIndex(index))];
        node.0.queries().outdate(TakenChanges { is_everything: false, named, last: LogIndex(index) });
    };
    let mut watcher = node.watch(query("may follow"), 2);
    let mut at =
        |index| watcher.result_at(LogIndex(index), now).now_or_never().map(|result| Some(result?.reply.unwrap()));
    node.publish(&node.introduce(2, now), false, verdict("yes", 2), now);

    assert_eq!(at(3), None, "the changes of entry 3 aren't known yet");
    change(StatePart(2), 3);
    assert_eq!(node.next(3, now), Next::Wait(None));
    assert_eq!(at(3), Some(Some("yes".into())));

    change(members, 4);
    assert_eq!(node.next(4, now), Next::Wait(Some(now + LIVE_INTERVAL_MIN)));
    let mut waiting = Box::pin(watcher.result_at(LogIndex(4), now));
    assert!((&mut waiting).now_or_never().is_none());
    assert_eq!(node.introduce(4, now), right, "without a cooldown");
    node.publish(&right, false, verdict("no", 4), now);
    assert_eq!(waiting.now_or_never().unwrap().unwrap().reply.unwrap(), "no");

    node.0.queries().clear();
    assert!(watcher.result_at(LogIndex(2), now).now_or_never().unwrap().is_none(), "a removed query has no result");
}

#[test]
fn old_result_is_evaluated_again_although_its_parts_are_unchanged() {
    let (node, now) = node();
    let verdict = |text, index| vec![EvaluatedQuery { parts: vec![StatePart(1)], ..reply(text, index, 0) }];
    let mut watcher = node.watch(query("may follow"), 2);
    node.publish(&node.introduce(2, now), false, verdict("yes", 2), now);
    assert_eq!(node.next(3, now), Next::Wait(None));

    let later = now + Duration::from_secs(1);
    let mut waiting = Box::pin(watcher.result_at(LogIndex(3), later));
    assert!((&mut waiting).now_or_never().is_none());
    node.publish(&node.introduce(3, later), false, verdict("no", 3), later);
    assert_eq!(waiting.now_or_never().unwrap().unwrap().reply.unwrap(), "no");
}

#[test]
fn new_watcher_waits_for_a_recent_enough_result() {
    let (node, now) = node();
    let bids = [query("bids")];
    let mut first = node.watch(query("bids"), 2);
    node.publish(&bids, false, vec![reply("7", 2, 0)], now);
    assert!(next(&mut first).is_some());
    let mut second = node.watch(query("bids"), 3);
    assert_eq!(next(&mut second), None, "it may lack what was acknowledged before");
    assert_eq!(node.introduce(3, now), bids, "at once");
    node.publish(&bids, false, vec![reply("7", 2, 0)], now);
    assert_eq!(next(&mut second), None);
    assert_eq!(node.introduce(3, now), bids, "again");
    node.publish(&bids, false, vec![reply("7", 3, 0)], now);
    assert_eq!(next(&mut second), Some(("7".to_owned(), 3)));
    assert_eq!(next(&mut first), None, "it has this result");

    let tag = tag_of(&Ok(Bytes::from_static(b"7")));
    let mut known = node.0.watch(Pool::Clients, CallerId::default(), query("bids"), LogIndex(3), Some(tag)).unwrap();
    assert_eq!(next(&mut known), None, "it has this result from another node");
}

#[test]
fn new_watchers_do_not_wake_the_others() {
    let (node, now) = node();
    let bids = [query("bids")];
    let mut old = node.watch(query("bids"), 1);
    node.publish(&bids, false, vec![reply("1", 1, 0)], now);
    assert!(next(&mut old).is_some());
    assert_eq!(next(&mut old), None);
    let mut new: Vec<LiveQuery> = Vec::new();
    for (index, bid) in [(2, "2"), (3, "3"), (4, "1")] {
        new.push(node.watch(query("bids"), index));
        assert_eq!(node.introduce(index, now), bids);
        node.publish(&bids, false, vec![reply(bid, index, 0)], now);
        assert_eq!(next(new.last_mut().unwrap()), Some((bid.to_owned(), index)));
    }
    assert!(!old.results.updates.has_changed().unwrap());

    // The old watcher already has the latest reply, but two of the new watchers still have other replies.
    assert_eq!(node.next(4, now + LIVE_INTERVAL_MIN), update(&bids));
    node.publish(&bids, true, vec![reply("1", 4, 0)], now + LIVE_INTERVAL_MIN);
    let latest = || Some(("1".to_owned(), 4));
    assert_eq!(new.iter_mut().map(next).collect::<Vec<_>>(), [latest(), latest(), None]);
    assert_eq!(next(&mut old), None);
}

#[test]
fn query_that_depends_on_the_user_is_evaluated_for_each() {
    let (node, now) = node();
    let of = |user: &str| QueryRequest { user: User::try_from(user.to_owned()).ok(), ..query("cart") };
    let mut watchers = ["login:1", "login:1", "login:2"].map(|user| node.watch(of(user), 1));
    let shared = [QueryRequest { is_shared: true, ..query("cart") }];
    assert_eq!(node.introduce(1, now), shared, "it may be the same for all");
    let for_one = |text, index| EvaluatedQuery { is_for_all: false, ..reply(text, index, 0) };
    node.publish(&shared, false, vec![for_one("log in", 1)], now);
    assert_eq!(watchers.each_mut().map(next), [None, None, None]);
    assert_eq!(node.introduce(1, now), [of("login:1"), of("login:2")]);
    for (user, cart) in [("login:1", "tea"), ("login:2", "cake")] {
        node.publish(&[of(user)], false, vec![for_one(cart, 1)], now);
    }
    let expected = ["tea", "tea", "cake"].map(|cart| Some((cart.to_owned(), 1)));
    assert_eq!(watchers.each_mut().map(next), expected);
}

#[test]
fn slow_queries_leave_the_machine_to_others() {
    let (node, now) = node();
    let both = [query("slow"), query("fast")];
    let _watchers = both.clone().map(|query| node.watch(query, 1));
    assert_eq!(node.introduce(1, now), both);
    node.publish(&both, false, vec![reply("", 1, 100), reply("", 1, 1)], now);
    let rest = now + 2 * LIVE_INTERVAL_MIN;
    node.0.queries().turns.rest(Duration::ZERO, 0, rest);
    assert_eq!(node.next(2, now + LIVE_INTERVAL_MIN), Next::Wait(Some(rest)));
    assert_eq!(node.next(2, rest), update(&both[1..]));
}

#[test]
fn queries_without_a_turn_are_evaluated_next() {
    let (node, now) = node();
    let both = [query("one"), query("other")];
    let mut watchers = both.clone().map(|query| node.watch(query, 1));
    assert_eq!(node.introduce(1, now), both);
    node.publish(&both, false, vec![reply("1", 1, 0)], now);
    assert_eq!(watchers.each_mut().map(next), [Some(("1".to_owned(), 1)), None]);
    assert_eq!(node.introduce(1, now), both[1..]);
    drop(watchers);
    node.publish(&both[1..], false, Vec::new(), now);
    assert_eq!(node.next(1, now), Next::End);
}

#[test]
fn trap_is_a_result_that_may_change() {
    let (node, now) = node();
    let mut watcher = node.watch(query("bids"), 0);
    for is_news in [true, false] {
        let trap = query("bids").trapped(Trap { kind: TrapKind::OutOfFuel, message: String::new() });
        node.publish(&[query("bids")], true, vec![EvaluatedQuery { result: Err(trap), ..reply("", 0, 0) }], now);
        assert_eq!(next(&mut watcher).is_some(), is_news);
    }
    node.publish(&[query("bids")], true, vec![reply("7", 3, 0)], now);
    assert_eq!(next(&mut watcher), Some(("7".to_owned(), 3)));
}

#[test]
fn watchers_that_leave_make_room() {
    let (node, now) = node();
    let watchers: Vec<LiveQuery> = (0..Pool::Clients.watchers_max()).map(|_| node.watch(query("bids"), 1)).collect();
    assert!(node.0.watch(Pool::Clients, CallerId::default(), query("bids"), LogIndex(1), None).is_none());
    drop(watchers);
    let mut watcher = node.watch(query("bids"), 1);

    node.publish(&[query("bids")], false, vec![reply("7", 1, 0)], now);
    assert_eq!(next(&mut watcher), Some(("7".to_owned(), 1)));
    assert_eq!(node.0.queries().bytes, query_bytes(&query("bids")) + 2);
    let _other = node.watch(query("other"), 1);
    drop(watcher);
    assert_eq!(node.introduce(1, now), [query("other")]);
    node.publish(&[query("other")], false, vec![reply("", 1, 0)], now);
    assert_eq!(node.next(1, now), Next::Wait(None));
    assert_eq!(node.0.queries().bytes, query_bytes(&query("other")));
}

#[test]
fn permissions_and_queries_of_clients_have_separate_limits() {
    let live = Arc::new(LiveQueries::new(usize::MAX));
    let watch = |pool, number: usize| {
        let query = QueryRequest { request: format!("{pool:?} {number}").into(), ..query("") };
        live.watch(pool, CallerId::default(), query, LogIndex(1), None)
    };
    let max = Pool::Clients.queries_max();
    let _permissions = Vec::from_iter((0..=max).map(|number| watch(Pool::Permissions, number).unwrap()));
    let mut queries = Vec::from_iter((0..max).map(|number| watch(Pool::Clients, number).unwrap()));
    assert!(watch(Pool::Clients, max).is_none());
    assert!(watch(Pool::Permissions, max + 1).is_some());
    queries.pop();
    assert!(watch(Pool::Clients, max).is_some());
}

#[test]
fn watchers_of_a_failed_node_are_sent_away() {
    let (node, _) = node();
    let mut watcher = node.watch(query("bids"), 1);
    node.0.queries().clear();
    assert!(watcher.next().now_or_never().expect("it doesn't wait").is_none());
}

#[test]
fn largest_queries_are_dropped_when_results_grow_beyond_the_limit() {
    let (node, now) = node();
    let all = ["small", "largest", "large"].map(query);
    let mut watchers = all.clone().map(|query| node.watch(query, 1));
    let of_size =
        |bytes, index| EvaluatedQuery { result: Ok((vec![b'x'; bytes].into(), LogIndex(index))), ..reply("", 0, 0) };
    node.publish(&all, false, [1, 1, 1].map(|bytes| of_size(bytes, 1)).into(), now);
    assert!(watchers.iter_mut().all(|watcher| next(watcher).is_some()));
    node.publish(&all, true, [2, 30_000, 20_000].map(|bytes| of_size(bytes, 2)).into(), now);
    assert!(node.0.queries().bytes <= BYTES_MAX);
    let is_sent_away = |watcher: &mut LiveQuery| {
        next(watcher);
        watcher.next().now_or_never().is_some_and(|result| result.is_none())
    };
    assert_eq!(watchers.each_mut().map(is_sent_away), [false, true, false]);

    let long = QueryRequest { request: vec![b'x'; BYTES_MAX].into(), ..query("") };
    assert!(node.0.watch(Pool::Clients, CallerId::default(), long, LogIndex(2), None).is_none(), "requests count too");
    node.publish(&all[2..], true, vec![EvaluatedQuery { result: Err(NodeError::Overloaded), ..reply("", 0, 0) }], now);
    assert_eq!(watchers.each_mut().map(is_sent_away), [false, true, true]);
}

#[test]
fn panic_of_the_evaluating_task_sends_the_watchers_away() {
    let (node, _) = node();
    let mut watcher = node.watch(query("bids"), 1);
    node.0.queries().is_evaluated = true;
    node.0.clone().contain_panics(async { panic!("planted") }).now_or_never().expect("it has ended");
    assert!(watcher.next().now_or_never().expect("it doesn't wait").is_none());
    assert!(!node.0.queries().is_evaluated, "the next watcher must start a new task");
}

/// A reply of a query that has named these parts.
fn reply_of_parts(text: &'static str, index: u64, parts: &[u64]) -> EvaluatedQuery {
    EvaluatedQuery { parts: parts.iter().copied().map(StatePart).collect(), ..reply(text, index, 0) }
}

impl Node {
    /// Reports that these queries have turned out to be long.
    fn detach(&self, queries: &[QueryRequest], applied: u64) -> Vec<LongEvaluation> {
        let (group, results) = (Group { queries: queries.to_vec(), is_update: true }, queries.iter().map(|_| None));
        self.0.queries().publish(group, results.collect(), LogIndex(applied), Instant::now())
    }

    /// Takes a change of the entry at `index`, and returns the next step after all pauses.
    fn after(&self, changed: Dependency, index: u64) -> Next {
        let named = vec![(changed, LogIndex(index))];
        self.0.queries().outdate(TakenChanges { is_everything: false, named, last: LogIndex(index) });
        self.next(index, Instant::now() + LIVE_INTERVAL_MIN)
    }
}

const fn part(id: u64) -> Dependency {
    Dependency::Part(StatePart(id))
}

#[test]
fn query_is_evaluated_only_when_one_of_its_latest_parts_changes() {
    let (node, now) = node();
    let both = [query("one"), query("other")];
    let watchers = both.clone().map(|query| node.watch(query, 1));
    node.publish(&both, false, vec![reply_of_parts("", 1, &[1, 2]), reply_of_parts("", 1, &[2])], now);
    assert_eq!(node.after(part(9), 2), Next::Wait(None));
    assert_eq!(node.after(part(1), 3), update(&both[..1]));
    node.publish(&both[..1], true, vec![reply_of_parts("", 3, &[2, 3])], now);
    assert_eq!(node.after(part(1), 4), Next::Wait(None));
    assert_eq!(node.after(part(2), 5), update(&both));
    node.publish(&both, true, vec![reply_of_parts("", 5, &[3])], now);
    assert_eq!(node.after(part(9), 6), update(&both[1..]), "it had no turn");
    drop(watchers);
    assert_eq!((node.after(part(3), 7), node.0.queries().bytes), (Next::End, 0));
}

#[test]
fn node_warns_if_one_of_many_queries_is_updated_again_and_again_in_vain() {
    let has_warned = |others: usize, parts: &[u64], replies: [&'static str; 2]| {
        let (node, now) = node();
        let other = |number: usize| QueryRequest { request: number.to_string().into(), ..query("") };
        let _watchers = Vec::from_iter((0..=others).map(|number| node.watch(other(number), 1)));
        for index in 0..=NEEDLESS_UPDATES_MAX {
            let reply = reply_of_parts(replies[index as usize % 2], index.into(), parts);
            node.publish(&[other(0)], true, vec![reply], now);
        }
        node.0.queries().has_warned
    };
    assert!(has_warned(MANY_QUERIES, &[1], ["same", "same"]));
    assert!(!has_warned(MANY_QUERIES, &[1], ["one", "other"]));
    assert!(!has_warned(MANY_QUERIES, &[], ["same", "same"]), "each tick updates a query without parts");
    assert!(!has_warned(1, &[1], ["same", "same"]));
}

#[test]
fn change_around_an_evaluation_counts_unless_the_result_includes_it() {
    let (node, now) = node();
    let bids = [query("bids")];
    let _watcher = node.watch(query("bids"), 1);
    node.publish(&bids, false, vec![reply_of_parts("", 3, &[1])], now);
    assert_eq!(node.after(part(1), 3), Next::Wait(None));
    assert_eq!(node.after(part(1), 4), update(&bids));
    // Part 2 changes before the query has named it, and the evaluation reads an earlier state.
    assert_eq!(node.after(part(2), 5), update(&bids));
    node.publish(&bids, true, vec![reply_of_parts("", 4, &[2])], now);
    assert_eq!(node.after(part(9), 6), update(&bids));
}

#[test]
fn change_that_a_new_watcher_sees_first_still_reaches_the_others() {
    let (node, now) = node();
    let bids = [query("bids")];
    let mut old = node.watch(query("bids"), 1);
    node.publish(&bids, false, vec![reply_of_parts("1", 1, &[1])], now);
    assert!(next(&mut old).is_some());
    let _new = node.watch(query("bids"), 2);
    node.publish(&bids, false, vec![reply_of_parts("2", 2, &[2])], now);
    assert_eq!(node.after(part(1), 2), update(&bids));
    node.publish(&bids, true, vec![reply_of_parts("2", 2, &[2])], now);
    assert_eq!(next(&mut old), Some(("2".to_owned(), 2)));
}

#[test]
fn ended_sessions_and_other_machines_outdate_queries_with_parts() {
    let (node, now) = node();
    let both = [QueryRequest { session: Some(SessionId([1; 16])), ..query("own") }, query("bids")];
    let _watchers = both.clone().map(|query| node.watch(query, 1));
    node.publish(&both, false, vec![reply_of_parts("", 1, &[1]), reply_of_parts("", 1, &[1])], now);
    assert_eq!(node.after(Dependency::SessionEnd, 2), update(&both[..1]));
    node.publish(&both[..1], true, vec![reply_of_parts("", 2, &[1])], now);
    node.0.queries().outdate(TakenChanges { is_everything: true, ..TakenChanges::default() });
    assert_eq!(node.next(2, now + LIVE_INTERVAL_MIN), update(&both), "even at the same index");
}

#[test]
fn query_with_too_many_parts_depends_on_every_entry() {
    let (node, now) = node();
    let _watcher = node.watch(query("all"), 1);
    let parts: Vec<u64> = (1..=PARTS_MAX as u64 + 1).collect();
    node.publish(&[query("all")], false, vec![reply_of_parts("", 1, &parts)], now);
    assert_eq!(node.0.queries().bytes, query_bytes(&query("all")));
    assert_eq!(node.after(part(0), 2), update(&[query("all")]));
}

#[test]
fn time_outdates_only_queries_that_may_read_it() {
    let (node, now) = node();
    let queries = ["clock", "timeless", "parts"].map(query);
    let [clock, _timeless, _parts] = queries.clone().map(|query| node.watch(query, 2));
    let unmarked = |parts| EvaluatedQuery { is_timeless: false, parts, ..reply("7", 2, 0) };
    let results = vec![unmarked(Vec::new()), reply("7", 2, 0), unmarked(vec![StatePart(1)])];
    node.publish(&node.introduce(2, now), false, results, now);
    assert!(node.0.queries().depends_on_time());
    let long = node.detach(&queries[1..], 2);
    assert!(long.iter().all(|long| !long.may_read_time));

    node.0.queries().outdate_time();
    assert_eq!(node.next(2, now + LIVE_INTERVAL_MIN), update(&queries[..1]));
    assert_eq!(next(&mut node.watch(query("clock"), 2)), None, "a new watcher gets no result with an old time");
    node.publish(&queries[..1], true, vec![unmarked(Vec::new())], now);
    drop(clock);
    assert!(!node.0.queries().depends_on_time());
}

#[test]
fn long_query_delays_no_other_and_ends_with_its_last_watcher() {
    let (node, now) = node();
    let both = [query("report"), query("count")];
    let [report, _count] = both.clone().map(|query| node.watch(query, 1));
    let mut long = node.detach(&both[..1], 1).remove(0);
    node.publish(&both[1..], false, vec![reply("1", 1, 0)], now);
    assert_eq!(node.after(part(1), 2), update(&both[1..]));
    assert!(long.caller.changed().now_or_never().is_none());
    for (name, starts_again) in [("bob", true), ("eve", false)] {
        drop(node.0.watch(Pool::Clients, CallerId::new(name, 0), query("report"), LogIndex(1), None));
        assert_eq!(matches!(long.caller.changed().now_or_never(), Some(Ok(()))), starts_again);
    }
    drop(report);
    assert!(long.caller.has_changed().is_err());
}

#[test]
fn long_query_is_outdated_only_by_its_own_changes_during_its_evaluation() {
    let named = |id, index| TakenChanges {
        is_everything: false,
        named: vec![(part(id), LogIndex(index))],
        last: LogIndex(index),
    };
    let other_machine = TakenChanges { is_everything: true, ..TakenChanges::default() };
    for (changes, is_outdated) in
        [(named(7, 3), true), (named(7, 2), false), (named(8, 3), false), (other_machine, true)]
    {
        let (node, now) = node();
        let (report, mut watcher) = ([query("report")], node.watch(query("report"), 1));
        let long = node.detach(&report, 1).remove(0);
        node.0.queries().outdate(changes);
        assert_eq!(node.after(part(9), 4), Next::Wait(None));
        node.0.queries().publish_long(long.id, reply_of_parts("1", 2, &[7]), now);
        assert_eq!(next(&mut watcher), Some(("1".to_owned(), 2)));
        assert_eq!(node.after(part(9), 5), if is_outdated { update(&report) } else { Next::Wait(None) });
    }
}

#[test]
fn watcher_that_comes_during_a_long_evaluation_gets_the_next_one() {
    let (node, now) = node();
    let (report, _first) = ([query("report")], node.watch(query("report"), 1));
    let long = node.detach(&report, 1).remove(0);
    let mut second = node.watch(query("report"), 2);
    assert_eq!(node.next(2, now), Next::Wait(None));
    node.0.queries().publish_long(long.id, reply("1", 1, 400), now);
    assert_eq!(next(&mut second), None);
    assert_eq!(node.introduce(2, now), report);
}

#[test]
fn new_watchers_of_a_long_query_do_not_put_off_its_update() {
    let (node, now) = node();
    let mut old = node.watch(query("report"), 1);
    node.publish(&[query("report")], false, vec![reply("1", 1, 0)], now);
    assert!(next(&mut old).is_some());
    let (_new, later) = (node.watch(query("report"), 2), now + LIVE_INTERVAL_MIN);
    node.0.queries().turns.rest(LIVE_INTERVAL_MIN, 0, later);
    let group = Group { queries: node.introduce(2, later), is_update: false };
    let long = node.0.queries().publish(group, vec![None], LogIndex(2), later).remove(0);
    node.0.queries().publish_long(long.id, reply("2", 2, 0), later);
    assert_eq!(next(&mut old), Some(("2".to_owned(), 2)));
}
