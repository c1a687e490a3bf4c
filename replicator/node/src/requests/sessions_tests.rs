use bytes::Bytes;
use replicator_environment::Environment;
use replicator_machine::{Limits, RequestResult, limits::Limit};
use replicator_types::Sequence;

use super::*;
use crate::{Node, Request, founding_tests};

const HOUR_US: u64 = 3_600_000_000;

fn soon() -> Instant {
    Instant::now() + Duration::from_secs(30)
}

fn first_request(session: SessionId, request: Bytes) -> Request {
    Request {
        session,
        user: None,
        caller: Default::default(),
        sequence: Sequence(1),
        acked_below: Sequence(1),
        request,
    }
}

async fn activate_sessionless_module(node: &Node) {
    let sessionless = include_str!("../../../machine/tests/machine/guest.wat")
        .replace("ticks=1\"", "ticks=1 sessionless=1\"")
        .replace("0x0000001000000035", "0x0000001000000043"); // address and length of the description
    let module = wat::parse_str(sessionless).expect("a module");
    let (module, _) = node.modules.store(module.into(), None).await.expect("it loads");
    node.modules.activate(module, None, soon()).await.expect("it takes over");
}

#[tokio::test(flavor = "multi_thread")]
async fn long_reply_in_a_shared_session_gives_way_to_that_of_a_client() {
    let dir = tempfile::tempdir().expect("a folder");
    let limits = Limits { tick_us: HOUR_US, session_ttl_us: 3 * HOUR_US, ..Limits::default() };
    let node = founding_tests::alone(dir.path(), limits, Environment::real()).await;
    activate_sessionless_module(&node).await;
    node.modules.set_limits(vec![(Limit::KeptReplyBytes, 64 << 10)], soon()).await.expect("nothing is stored");
    let (requests, state) = (&node.requests, node.requests.current(soon()).await.expect("it serves"));
    let open_shared = async || node.sessions.open_shared_session(&state, soon()).await.expect("room");
    let open = async || node.sessions.open_session(0, soon()).await.expect("room").0;
    let echo = async |session, bytes| requests.execute(first_request(session, vec![b'e'; bytes].into()), soon()).await;
    let [long, short, keeping, waiting] = [open_shared().await, open_shared().await, open().await, open().await];
    for (session, bytes) in [(long, 30_000), (short, 100), (keeping, 30_000)] {
        echo(session, bytes).await.expect("it fits");
    }

    let refused = echo(waiting, 30_000).await;
    assert!(matches!(refused, Err(NodeError::Refused(RequestRefusal::RepliesFull { .. }))), "{refused:?}");
    let mut applied = requests.applied();
    let is_closed = applied.wait_for(|state| state.sessions < 4);
    tokio::time::timeout_at(soon().into(), is_closed).await.expect("a session is closed").expect("the node runs");
    echo(waiting, 30_000).await.expect("there is room");
    for (session, is_open) in [(long, false), (short, true), (keeping, true)] {
        assert_eq!(node.sessions.has_session(session).await.expect("it serves"), is_open);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_sessions_are_evicted_and_active_ones_stay() {
    let dir = tempfile::tempdir().expect("a folder");
    // The session clock moves only when the test moves it.
    let limits = Limits { sessions: 3, tick_us: HOUR_US, session_ttl_us: 3 * HOUR_US, ..Limits::default() };
    let node = founding_tests::alone(dir.path(), limits, Environment::real()).await;
    let open = async || node.sessions.open_session(0, soon()).await.map(|opened| opened.0);
    let [first, second, third] = [open().await, open().await, open().await].map(|opened| opened.expect("room"));

    let began = node.requests.applied().borrow().time.expect("a history");
    let later_us = began.now_us + i64::try_from(HOUR_US).expect("an hour");
    node.requests.submit_at(later_us, Command::Tick, soon()).await.expect("a tick");
    for session in [first, third] {
        node.sessions.end_or_keep(Command::KeepAlive { session }, soon()).await.expect("it is open");
    }

    let fourth = open().await.expect("the second one makes room");
    for (session, there) in [(first, true), (second, false), (third, true), (fourth, true)] {
        assert_eq!(node.sessions.has_session(session).await.expect("it serves"), there);
    }
    let refused = open().await.expect_err("all are in use");
    assert!(matches!(refused, NodeError::Refused(RequestRefusal::SessionsFull { max: 3 })), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_module_that_accepts_calls_without_a_session_gets_them() {
    let dir = tempfile::tempdir().expect("a folder");
    let node = founding_tests::alone(dir.path(), Limits::default(), Environment::real()).await;
    let session_seen_in = async |session| {
        // The module answers with the header of its input.
        let executed = node.requests.execute(first_request(session, "h".into()), soon()).await.expect("it serves");
        let RequestResult::Reply(header) = executed.result else { panic!("{executed:?}") };
        SessionId(header[16..32].try_into().expect("16 bytes"))
    };
    let open_shared = async || {
        let state = node.requests.current(soon()).await.expect("it serves");
        node.sessions.open_shared_session(&state, soon()).await.expect("room")
    };
    let shared = open_shared().await;
    assert_eq!(session_seen_in(shared).await, shared, "a module from before there were such calls");

    activate_sessionless_module(&node).await;
    assert_eq!(session_seen_in(open_shared().await).await, SessionId::default());
    let own = node.sessions.open_session(0, soon()).await.expect("room").0;
    assert_eq!(session_seen_in(own).await, own);
}

#[tokio::test(flavor = "multi_thread")]
async fn session_is_closed_if_its_caller_has_given_up_before_it_was_opened() {
    let dir = tempfile::tempdir().expect("a folder");
    let node = founding_tests::alone(dir.path(), Limits::default(), Environment::real()).await;
    // An attempt may time out before its entry is proposed.
    loop {
        let (_resume, resumed) = std::sync::mpsc::channel::<()>();
        let (stopped, has_stopped) = tokio::sync::oneshot::channel();
        let question = Box::new(move |_: &mut _, _: &mut _| _ = (stopped.send(()), resumed.recv()));
        node.applier.send_work(crate::apply::Work::Ask { question, anyway: true }).await;
        has_stopped.await.expect("the machine stands still");
        let opened = node.sessions.open_session(0, Instant::now() + Duration::from_millis(50)).await;
        if matches!(opened, Err(NodeError::OutcomeUnknown)) {
            break;
        }
    }
    let own = node.sessions.open_session(0, soon()).await.expect("room").0;
    node.sessions.close_later(own);
    let mut applied = node.requests.applied();
    let is_empty = applied.wait_for(|state| state.sessions == 0);
    tokio::time::timeout_at(soon().into(), is_empty).await.expect("both are closed").expect("the node runs");
}
