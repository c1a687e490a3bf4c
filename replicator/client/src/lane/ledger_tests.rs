//! Tests the ledger of a stream's pending calls: whatever callers do, no request is lost, duplicated or mixed up.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

use bytes::Bytes;
use futures::StreamExt as _;
use replicator_proto::replicator::v1 as pb;
use tokio::{
    sync::oneshot,
    time::{Duration, Instant},
};
use tonic::{Status, transport::Endpoint};

use super::{
    CallFailure, Lane, Shared, StreamEnd, Traffic,
    ledger::{CALLS_MAX, Ledger, MESSAGE_BYTES_MAX, MESSAGE_REQUESTS_MAX},
    stream::Outgoing,
    traffic::{Executions, Queries},
};

type Waiting<T> = oneshot::Receiver<Result<<T as Traffic>::Response, CallFailure>>;

fn execution(session: u8, sequence: u64) -> pb::ExecuteRequest {
    let session_id = Bytes::copy_from_slice(&[session; 16]);
    pb::ExecuteRequest { session_id, sequence, acked_below: 0, request: Bytes::from_static(b"x") }
}

fn executed(outcomes: &[(u8, u64)]) -> pb::ExecuteStreamResponse {
    let results = outcomes.iter().map(|&(session, sequence)| {
        let response = pb::ExecuteResponse { log_index: sequence, ..Default::default() };
        let result = Some(pb::execute_result::Result::Response(response));
        pb::ExecuteResult { session_id: Bytes::copy_from_slice(&[session; 16]), sequence, result }
    });
    pb::ExecuteStreamResponse { results: results.collect() }
}

fn later() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

fn submit<T: Traffic>(ledger: &mut Ledger<T>, request: T::Request) -> (u64, Waiting<T>) {
    let (reply, waiting) = oneshot::channel();
    let submitted = ledger.submit(request, later(), reply).map_err(|failure| format!("{failure:?}")).unwrap();
    (submitted.0, waiting)
}

/// Delivers results. Returns how many of them had a waiting caller.
fn settle<T: Traffic>(ledger: &mut Ledger<T>, reply: T::Reply) -> usize {
    let mut ready = Vec::new();
    ledger.settle(reply, &mut ready);
    ready.into_iter().filter_map(|(reply, result)| reply.send(result).ok()).count()
}

#[test]
fn call_cancelled_before_sending_is_removed() {
    let mut ledger = Ledger::<Executions>::new();
    let (first, _first) = submit(&mut ledger, execution(1, 1));
    let (_second, _waiting) = submit(&mut ledger, execution(2, 1));
    ledger.give_up(first);
    assert_eq!(ledger.len(), (1, 1));
    let sent: Vec<_> = ledger.take().into_iter().map(|(_, request)| request.session_id[0]).collect();
    assert_eq!(sent, [2]);
    submit(&mut ledger, execution(1, 1)); // the key of the cancelled call is free
}

#[test]
fn key_of_a_cancelled_execution_is_reserved_until_its_result() {
    let mut ledger = Ledger::<Executions>::new();
    let (ticket, waiting) = submit(&mut ledger, execution(1, 1));
    ledger.take();
    drop(waiting);
    ledger.give_up(ticket);
    ledger.give_up(ticket); // repeating it has no effect
    let (reply, _waiting) = oneshot::channel();
    assert!(matches!(ledger.submit(execution(1, 1), later(), reply), Err(CallFailure::KeyInUse)));
    assert_eq!(settle(&mut ledger, executed(&[(1, 1)])), 0, "nobody waits for it");
    assert_eq!(ledger.len(), (0, 0));
    submit(&mut ledger, execution(1, 1));
}

#[test]
fn late_result_of_a_cancelled_query_is_dropped() {
    let mut ledger = Ledger::<Queries>::new();
    let (ticket, waiting) = submit(&mut ledger, pb::QueryRequest::default());
    ledger.take();
    drop(waiting);
    ledger.give_up(ticket);
    let (_, mut waiting) = submit(&mut ledger, pb::QueryRequest::default());
    ledger.take();
    let result = Some(pb::query_result::Result::Response(pb::QueryResponse::default()));
    let late = pb::QueryStreamResponse { results: vec![pb::QueryResult { number: 0, result }] };
    assert_eq!(settle(&mut ledger, late), 0);
    assert!(waiting.try_recv().is_err());
    assert_eq!(ledger.len(), (0, 1));
}

#[test]
fn stream_is_full_after_too_many_unanswered_requests() {
    let mut ledger = Ledger::<Executions>::new();
    for sequence in 1..=CALLS_MAX as u64 {
        assert!(!ledger.is_full());
        let (ticket, _) = submit(&mut ledger, execution(1, sequence));
        ledger.take();
        ledger.give_up(ticket);
    }
    assert!(ledger.is_full());
}

#[test]
fn only_the_first_result_of_a_sent_request_is_delivered() {
    let mut ledger = Ledger::<Executions>::new();
    let (_, mut waiting) = submit(&mut ledger, execution(1, 1));
    assert_eq!(settle(&mut ledger, executed(&[(1, 1)])), 0, "an earlier call's: this one wasn't sent");
    ledger.take();
    assert_eq!(settle(&mut ledger, executed(&[(1, 2), (2, 1)])), 0);
    assert_eq!(settle(&mut ledger, executed(&[(1, 1), (1, 1)])), 1);
    assert_eq!(waiting.try_recv().unwrap().unwrap().log_index, 1);
}

#[test]
fn timeout_distinguishes_sent_and_unsent_requests() {
    let mut ledger = Ledger::<Executions>::new();
    let now = Instant::now();
    assert_eq!(ledger.expiry, None, "nobody waits");
    let (reply, mut sent) = oneshot::channel();
    assert!(ledger.submit(execution(1, 1), now, reply).is_ok_and(|(_, hurried)| hurried));
    ledger.take();
    let (reply, mut unsent) = oneshot::channel();
    assert!(ledger.submit(execution(2, 1), now, reply).is_ok_and(|(_, hurried)| !hurried));
    let (_, mut waiting) = submit(&mut ledger, execution(3, 1));
    assert_eq!(ledger.expiry, Some(now));
    for (reply, failure) in ledger.expired(now) {
        reply.send(failure).ok();
    }
    assert!(matches!(sent.try_recv(), Ok(Err(CallFailure::TimedOut { sent: true }))));
    assert!(matches!(unsent.try_recv(), Ok(Err(CallFailure::TimedOut { sent: false }))));
    assert!(waiting.try_recv().is_err());
    assert_eq!(ledger.len(), (1, 2), "the one that waits, and the mark of the one that was sent");
    assert!(ledger.expired(now).is_empty() && ledger.expiry > Some(now));
}

#[test]
fn stream_error_reaches_current_and_later_calls() {
    let mut ledger = Ledger::<Executions>::new();
    let (_, _sent) = submit(&mut ledger, execution(1, 1));
    ledger.take();
    let (_, _unsent) = submit(&mut ledger, execution(2, 1));
    let end = |words: &str| StreamEnd { status: Status::unavailable(words.to_owned()), begun: true };
    let mut sent: Vec<_> = ledger
        .close(end("first"))
        .into_iter()
        .map(|(_, failure)| match failure {
            Err(CallFailure::Ended { sent, end }) => (sent, end.status.message().to_owned()),
            other => panic!("{:?}", other.err()),
        })
        .collect();
    sent.sort();
    assert_eq!(sent, [(false, "first".to_owned()), (true, "first".to_owned())]);
    assert!(ledger.close(end("second")).is_empty());
    let (reply, _waiting) = oneshot::channel();
    let refused = ledger.submit(execution(3, 1), later(), reply).err();
    assert!(matches!(refused, Some(CallFailure::Ended { sent: false, end }) if end.status.message() == "first"));
    assert_eq!(ledger.len(), (0, 0));
}

#[test]
fn messages_are_limited_by_count_and_bytes() {
    let mut ledger = Ledger::<Queries>::new();
    let _many: Vec<_> = (0..MESSAGE_REQUESTS_MAX + 1).map(|_| submit(&mut ledger, Default::default())).collect();
    assert_eq!((ledger.take().len(), ledger.take().len()), (MESSAGE_REQUESTS_MAX, 1));
    let long = |bytes| pb::QueryRequest { request: Bytes::from(vec![0; bytes]), ..Default::default() };
    let sizes = [MESSAGE_BYTES_MAX / 2, MESSAGE_BYTES_MAX / 2, 1, MESSAGE_BYTES_MAX + 1, 1];
    let _many: Vec<_> = sizes.into_iter().map(|bytes| submit(&mut ledger, long(bytes))).collect();
    let counts: Vec<_> = (0..4).map(|_| ledger.take().len()).collect();
    assert_eq!(counts, [2, 1, 1, 1]);
}

#[derive(Default)]
struct Wakes(AtomicUsize);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn single_request_is_sent_at_once_and_concurrent_ones_are_batched() {
    let shared = Arc::new(Shared::<Queries>::new());
    let wakes = Arc::new(Wakes::default());
    let waker = Waker::from(Arc::clone(&wakes));
    let mut context = Context::from_waker(&waker);
    let mut outgoing = Outgoing::new(Arc::clone(&shared));
    let mut poll = || outgoing.poll_next_unpin(&mut context).map(|message| message.map(|m| m.len()));
    let submit = || {
        let (reply, waiting) = oneshot::channel();
        shared.ledger().submit(Default::default(), later(), reply).map_err(|failure| format!("{failure:?}")).unwrap();
        shared.writer.wake();
        waiting
    };
    assert_eq!(poll(), Poll::Pending);
    let _first = submit();
    assert_eq!((wakes.0.load(Ordering::Relaxed), poll()), (1, Poll::Ready(Some(1))));
    assert_eq!(poll(), Poll::Pending);

    let _second = submit(); // one is in flight, so others may follow soon
    assert_eq!(poll(), Poll::Pending);
    assert_eq!(wakes.0.load(Ordering::Relaxed), 3, "woken by the call, and by itself to let others run");
    let _third = submit();
    assert_eq!(poll(), Poll::Ready(Some(2)));
    assert_eq!(poll(), Poll::Pending);

    shared.close(StreamEnd { status: Status::cancelled("done"), begun: true });
    assert_eq!((wakes.0.load(Ordering::Relaxed), poll()), (4, Poll::Ready(None)));
}

#[tokio::test]
async fn dropped_call_is_removed_and_a_late_one_times_out() {
    // Accepts connections, but never answers.
    let mute = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint::from_shared(format!("http://{}", mute.local_addr().unwrap())).unwrap();
    let lane = Lane::<Queries>::open(endpoint.connect_lazy().into(), Duration::MAX);
    let short = Duration::from_millis(20);
    tokio::time::timeout(short, lane.call(Default::default(), later()).unwrap()).await.unwrap_err();
    assert_eq!(lane.shared.ledger().len().0, 0);

    let late = lane.call(Default::default(), Instant::now() + short).unwrap().await;
    assert!(matches!(late, Err(CallFailure::TimedOut { .. })), "{late:?}");
    assert_eq!(lane.shared.ledger().len().0, 0);
    let shared = Arc::clone(&lane.shared);
    drop(lane);
    assert!(shared.ledger().end.is_some());
    assert_eq!(shared.ledger().len(), (0, 0));
}
