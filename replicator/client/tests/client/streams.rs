use std::time::Duration;

use futures::future::join_all;
use replicator_client::{Client, Consistency, Error, LogIndex, Sequence, Session};

use crate::fake::{Cluster, Fault, MUTE};

fn client(cluster: &Cluster) -> Client {
    cluster.builder().streams(true).build().unwrap()
}

async fn sessions(client: &Client, count: usize) -> Vec<Session> {
    join_all((0..count).map(|_| client.open_session(None))).await.into_iter().map(Result::unwrap).collect()
}

/// Every session executes `each` requests one after the other, and all sessions do so at once. Checks that each request
/// is executed once.
async fn execute_all(cluster: &Cluster, sessions: &[Session], each: usize) {
    join_all(sessions.iter().enumerate().map(async |(s, session)| {
        for r in 0..each {
            let done = session.execute(format!("s{s} r{r}")).await.unwrap();
            assert_eq!((done.response, done.sequence), (format!("did s{s} r{r}").into(), Sequence(r as u64 + 1)));
        }
    }))
    .await;
    let mut log = cluster.log();
    log.sort();
    let mut all: Vec<_> = (0..sessions.len()).flat_map(|s| (0..each).map(move |r| format!("s{s} r{r}"))).collect();
    all.sort();
    assert_eq!(log, all);
}

#[tokio::test(start_paused = true)]
async fn calls_share_a_stream_and_concurrent_ones_a_message() {
    let cluster = Cluster::start(1).await;
    let client = client(&cluster);
    let sessions = sessions(&client, 50).await;
    execute_all(&cluster, &sessions, 4).await;
    assert_eq!(cluster.state().messages[0], 50);
    assert!(cluster.state().messages.len() < 200, "{:?}", cluster.state().messages);

    let query = async |n: usize| client.query(format!("q{n}"), Consistency::Local, None).await.unwrap().response;
    let answers = join_all((0..20).map(query)).await;
    assert_eq!(answers, (0..20).map(|n| format!("q{n}")).collect::<Vec<_>>());
    assert_eq!(cluster.state().streams, [(0, "execute"), (0, "query")]);
}

#[tokio::test(start_paused = true)]
async fn concurrent_calls_share_a_stream_by_default() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let sessions = sessions(&client, 20).await;
    client.query("alone", Consistency::Local, None).await.unwrap();
    assert!(cluster.state().streams.is_empty());
    execute_all(&cluster, &sessions, 4).await;
    assert_eq!(cluster.state().streams, [(0, "execute")]);
}

#[tokio::test(start_paused = true)]
async fn calls_of_an_optional_stream_that_fails_are_executed_once() {
    for fault in [Fault::Broken, Fault::Silent, Fault::ExecutesThenSilent, Fault::BreaksAfter(0), Fault::BreaksAfter(7)]
    {
        let cluster = Cluster::start(1).await;
        let sessions = sessions(&cluster.impatient().build().unwrap(), 10).await;
        cluster.state().stream_fault = Some(fault);
        execute_all(&cluster, &sessions, 3).await;
        assert!(!cluster.state().streams.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn messages_have_a_maximum_size() {
    let cluster = Cluster::start(1).await;
    let client = client(&cluster);
    let many = join_all((0..600).map(|n| client.query(format!("{n}"), Consistency::Local, None))).await;
    assert!(many.iter().all(Result::is_ok));
    assert_eq!(cluster.state().messages, [256, 256, 88]);

    cluster.state().messages.clear();
    let long = "x".repeat(100 << 10);
    let many = join_all((0..6).map(|_| client.query(long.clone(), Consistency::Local, None))).await;
    assert!(many.iter().all(Result::is_ok));
    assert!(cluster.state().messages.iter().all(|&requests| requests <= 2), "{:?}", cluster.state().messages);
}

#[tokio::test(start_paused = true)]
async fn concurrent_calls_open_one_connection() {
    let cluster = Cluster::start(1).await;
    sessions(&client(&cluster), 40).await;
    assert_eq!(cluster.state().connections, 1);
}

#[tokio::test(start_paused = true)]
async fn results_are_matched_to_calls_in_any_order() {
    let cluster = Cluster::start(1).await;
    let client = client(&cluster);
    let sessions = sessions(&client, 10).await;
    cluster.at(0, &[Fault::Reverses(10), Fault::Reverses(10)]);
    execute_all(&cluster, &sessions, 3).await;
    let query = async |n: usize| client.query(format!("q{n}"), Consistency::Local, None).await.unwrap().response;
    assert_eq!(join_all((0..10).map(query)).await, (0..10).map(|n| format!("q{n}")).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn result_without_a_session_belongs_to_the_oldest_request() {
    let cluster = Cluster::start(1).await;
    cluster.state().anonymous = true;
    let sessions = sessions(&client(&cluster), 1).await;
    execute_all(&cluster, &sessions, 3).await;
}

#[tokio::test(start_paused = true)]
async fn duplicate_result_is_ignored() {
    let cluster = Cluster::start(1).await;
    let sessions = sessions(&client(&cluster), 5).await;
    cluster.at(0, &[Fault::Repeats]);
    execute_all(&cluster, &sessions, 5).await;
    assert_eq!(cluster.state().streams.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn broken_streams_resume_at_other_nodes_without_duplicates() {
    let cluster = Cluster::start(3).await;
    let client = client(&cluster);
    let sessions = sessions(&client, 40).await;
    let breaks = |after| Fault::BreaksAfter(after);
    cluster.everywhere(&[
        breaks(7),
        Fault::Broken,
        breaks(0),
        breaks(100),
        Fault::LosesFirst { primary: None },
        breaks(3),
    ]);
    execute_all(&cluster, &sessions, 10).await;

    cluster.everywhere(&[breaks(3), breaks(0), Fault::Broken]);
    let query = async |n: usize| client.query(format!("q{n}"), Consistency::Local, None).await.unwrap().response;
    assert_eq!(join_all((0..10).map(query)).await, (0..10).map(|n| format!("q{n}")).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn silent_streams_are_replaced() {
    let cluster = Cluster::start(2).await;
    let client = cluster.impatient().streams(true).build().unwrap();
    let sessions = sessions(&client, 10).await;
    cluster.everywhere(&[Fault::ExecutesThenSilent, Fault::Silent]);
    execute_all(&cluster, &sessions, 3).await;
    cluster.everywhere(&[Fault::Silent]);
    assert_eq!(client.query("q", Consistency::Local, None).await.unwrap().response, "q");
}

#[tokio::test(start_paused = true)]
async fn stream_that_never_opens_is_replaced() {
    let cluster = Cluster::start(1).await;
    let endpoints = [MUTE, &cluster.addresses[0]];
    let builder = cluster.builder_of(endpoints).attempt_timeout(Duration::from_millis(100)).streams(true);
    let client = builder.build().unwrap();
    for _ in 0..5 {
        let sessions = sessions(&client, 3).await;
        for session in &sessions {
            session.execute("x").await.unwrap();
        }
    }
    assert_eq!(cluster.log().len(), 15);
}

#[tokio::test(start_paused = true)]
async fn primary_named_in_a_result_is_tried_next() {
    let cluster = Cluster::start(2).await;
    let client = cluster.builder_of([cluster.addresses[0].clone()]).streams(true).build().unwrap();
    let session = client.open_session(None).await.unwrap();
    cluster.at(0, &[Fault::LosesFirst { primary: Some(cluster.addresses[1].clone()) }]);
    assert_eq!(session.execute("x").await.unwrap().node_id, "n1");
    assert_eq!(session.execute("y").await.unwrap().node_id, "n1", "the node that answered is kept");
    assert_eq!(cluster.state().streams, [(0, "execute"), (1, "execute")]);
}

#[tokio::test(start_paused = true)]
async fn late_result_of_a_dropped_call_is_ignored() {
    let cluster = Cluster::start(1).await;
    let client = client(&cluster);
    let session = client.open_session(None).await.unwrap();
    cluster.at(0, &[Fault::Delays]);
    tokio::time::timeout(Duration::from_millis(50), session.execute("dropped")).await.unwrap_err();
    // The node sends the late result together with the next one.
    let done = session.execute("next").await.unwrap();
    assert_eq!((done.sequence, done.response), (Sequence(2), "did next".into()));
    assert_eq!(session.execute("last").await.unwrap().sequence, Sequence(3));
    assert_eq!(cluster.log(), ["dropped", "next", "last"]);
    assert_eq!(cluster.received("dropped"), 2, "resolved in a call of its own");
    assert_eq!(cluster.state().streams.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn not_ready_node_and_short_deadline_do_not_break_the_stream() {
    let cluster = Cluster::start(1).await;
    let client = client(&cluster);
    let session = client.open_session(None).await.unwrap();
    cluster.at(0, &[Fault::LosesFirst { primary: None }]);
    session.execute("x").await.unwrap();
    assert_eq!((cluster.received("x"), cluster.state().streams.len()), (1, 1));

    let cluster = Cluster::start(1).await;
    let client = self::client(&cluster);
    let session = client.open_session(None).await.unwrap();
    cluster.at(0, &[Fault::Delays]);
    let error = session.execute_within("hurried", Duration::from_millis(50)).await.unwrap_err();
    assert!(matches!(error, Error::OutcomeUnknown { sequence: Sequence(1), .. }), "{error}");
    assert_eq!(session.execute("next").await.unwrap().sequence, Sequence(2));
    assert_eq!(cluster.state().streams.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn deadline_is_respected_and_the_outcome_is_resolved_later() {
    let cluster = Cluster::start(1).await;
    let client = cluster.impatient().streams(true).build().unwrap();
    let session = client.open_session(None).await.unwrap();
    cluster.at(0, &vec![Fault::ExecutesThenSilent; 100]);
    let began = tokio::time::Instant::now();
    let error = session.execute_within("x", Duration::from_millis(300)).await.unwrap_err();
    let took = began.elapsed();
    assert!(matches!(error, Error::OutcomeUnknown { sequence: Sequence(1), .. }), "{error}");
    assert!((295..=310).contains(&took.as_millis()), "{took:?}");
    cluster.at(0, &[]);
    let outcomes = session.resolve().await.unwrap();
    assert!(matches!(&outcomes[..], [(Sequence(1), Ok(done))] if done.log_index == LogIndex(101)), "{outcomes:?}");
    assert_eq!(cluster.log(), ["x"]);
}

#[tokio::test(start_paused = true)]
async fn request_on_a_broken_stream_is_unknown_until_resolved() {
    let cluster = Cluster::start(1).await;
    let client = client(&cluster);
    let session = client.open_session(None).await.unwrap();
    cluster.at(0, &vec![Fault::BreaksAfter(0); 1_000]);
    let error = session.execute_within("x", Duration::from_millis(100)).await.unwrap_err();
    assert!(matches!(error, Error::OutcomeUnknown { sequence: Sequence(1), .. }), "{error}");
    cluster.at(0, &[]);
    assert_eq!(session.execute("y").await.unwrap().sequence, Sequence(2));
    assert_eq!(cluster.log(), ["x", "y"]);
}

#[tokio::test(start_paused = true)]
async fn request_that_no_node_accepted_frees_its_number() {
    let cluster = Cluster::start(1).await;
    let client = cluster.builder().streams(true).deadline(Duration::from_millis(150)).build().unwrap();
    let session = client.open_session(None).await.unwrap();
    let nowhere = cluster.builder_of(["nowhere:1"]).streams(true).deadline(Duration::from_millis(150)).build().unwrap();
    let lost = Session::resume(&nowhere, session.saved());
    assert!(matches!(lost.execute("never").await.unwrap_err(), Error::Unavailable { .. }));
    assert!(matches!(nowhere.query("q", Consistency::Local, None).await, Err(Error::Unavailable { .. })));
    assert_eq!(session.execute("other").await.unwrap().sequence, Sequence(1));
}

#[tokio::test(start_paused = true)]
async fn streams_carry_traps_and_refusals() {
    let cluster = Cluster::start(1).await;
    let client = client(&cluster);
    let session = client.open_session(None).await.unwrap();
    assert!(matches!(session.execute("trap").await, Err(Error::ModuleTrapped { log_index: LogIndex(101), .. })));
    assert!(matches!(session.execute("large").await, Err(Error::RequestTooLarge { .. })));
    assert_eq!(session.execute("next").await.unwrap().sequence, Sequence(2));
    session.close().await.unwrap();
    assert!(matches!(session.execute("gone").await, Err(Error::SessionExpired { .. })));
}

#[tokio::test(start_paused = true)]
async fn large_request_has_a_message_of_its_own() {
    let cluster = Cluster::start(1).await;
    let client = client(&cluster);
    let session = client.open_session(None).await.unwrap();
    let long = "x".repeat(300 << 10);
    assert_eq!(session.execute(long.clone()).await.unwrap().response.len(), long.len() + 4);
    assert_eq!(client.query(long.clone(), Consistency::Local, None).await.unwrap().response, long);
    assert!(cluster.state().streams.is_empty());
}

#[tokio::test(start_paused = true)]
async fn concurrent_calls_of_one_session_get_their_own_results() {
    let cluster = Cluster::start(1).await;
    let client = client(&cluster);
    let session = client.open_session(None).await.unwrap();
    for round in 0..20 {
        let (one, other) = (format!("one {round}"), format!("other {round}"));
        let rival = Session::resume(&client, session.saved());
        let (first, second) = tokio::join!(session.execute(one.clone()), rival.execute(other.clone()));
        let (winner, done, refused) = match (first, second) {
            (Ok(done), Err(refused)) => (one, done, refused),
            (Err(refused), Ok(done)) => (other, done, refused),
            both => panic!("{both:?}"),
        };
        assert_eq!(done.response, format!("did {winner}"));
        assert!(matches!(refused, Error::SequenceReused { .. }), "{refused}");
        assert_eq!(cluster.log().last(), Some(&winner));
    }
    assert_eq!(cluster.log().len(), 20);
}

#[test]
fn client_works_after_the_runtime_of_its_streams_ended() {
    let runtime = || tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let serving = runtime();
    let cluster = serving.block_on(Cluster::start(1));
    let client = client(&cluster);
    for n in 1..=3 {
        let answer = runtime().block_on(client.query(format!("q{n}"), Consistency::Local, None)).unwrap();
        assert_eq!(answer.response, format!("q{n}"));
    }
}
