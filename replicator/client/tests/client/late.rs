//! Slow nodes, far nodes and thin lines, with the client's default timeouts.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use replicator_client::{ClientBuilder, Consistency, Error, Sequence, Session};
use tokio::time::{Instant, sleep};

use crate::fake::{Cluster, Fault, Health, Line};

const SECOND: Duration = Duration::from_secs(1);
/// Only the first attempt can be answered before the deadline.
const SLOW: Duration = Duration::from_millis(9_700);

fn builder(cluster: &Cluster) -> ClientBuilder {
    cluster.builder_of(&cluster.addresses)
}

async fn open(builder: ClientBuilder) -> Session {
    builder.build().unwrap().open_session(None).await.unwrap()
}

/// Executes a request as a unary call, on a shared stream or in a pipeline.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Way {
    Unary,
    Stream,
    Pipeline,
}

impl Way {
    const ALL: [Self; 3] = [Self::Unary, Self::Stream, Self::Pipeline];

    async fn open(self, cluster: &Cluster) -> Session {
        open(builder(cluster).streams(self == Self::Stream)).await
    }

    /// Returns how long the request took.
    async fn execute(self, session: &Session, request: &str) -> Duration {
        let (began, request) = (Instant::now(), request.to_owned());
        let outcome = if self == Self::Pipeline {
            let pipeline = session.pipeline(1).await.unwrap();
            pipeline.submit(request).await.unwrap().await
        } else {
            session.execute(request).await
        };
        assert!(outcome.is_ok(), "{self:?}: {outcome:?}");
        began.elapsed()
    }
}

#[tokio::test(start_paused = true)]
async fn answer_to_the_first_attempt_counts_until_the_deadline() {
    for (nodes, way) in [1, 3].into_iter().flat_map(|nodes| Way::ALL.map(|way| (nodes, way))) {
        let cluster = Cluster::start(nodes).await;
        cluster.state().delay = SLOW;
        let session = way.open(&cluster).await;
        way.execute(&session, "x").await;
        assert_eq!((cluster.log(), cluster.received("x")), (vec!["x".to_owned()], 3));
        session.client().query("q", Consistency::Linearizable, None).await.unwrap();
        session.client().subscribe(None, ["t"], None).established().await.unwrap();
        assert!(session.execute_vote("y").await.unwrap().verdict.is_majority());
        session.keep_alive().await.unwrap();
        session.close().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn late_answers_count_on_an_optional_stream() {
    for is_proven in [false, true] {
        let cluster = Cluster::start(1).await;
        let client = builder(&cluster).build().unwrap();
        let queries = || try_join_all((0..3).map(|_| client.query("q", Consistency::Local, None)));
        if is_proven {
            queries().await.unwrap();
        }
        cluster.state().delay = SLOW;
        queries().await.unwrap();
        assert!(!cluster.state().streams.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn slow_pipeline_takes_answers_from_all_its_streams() {
    let cluster = Cluster::start(3).await;
    let session = open(builder(&cluster)).await;
    cluster.state().delay = SLOW;
    let (pipeline, mut outcomes) = (session.pipeline(16).await.unwrap(), Vec::new());
    let requests: Vec<_> = (0..30).map(|n| n.to_string()).collect();
    for request in &requests {
        outcomes.push(pipeline.submit(request.clone()).await.unwrap());
        sleep(SECOND * 3 / 2).await;
    }
    for (outcome, request) in outcomes.into_iter().zip(&requests) {
        assert_eq!(outcome.await.unwrap().response, format!("did {request}"));
    }
    assert_eq!(cluster.log(), requests);
}

#[tokio::test(start_paused = true)]
async fn late_refusal_of_a_copy_does_not_reach_the_next_request_with_its_number() {
    let cluster = Cluster::start(2).await;
    let session = open(builder(&cluster)).await;
    cluster.state().delay = SECOND * 3;
    let pipeline = session.pipeline(1).await.unwrap();
    pipeline.submit("large").await.unwrap().await.unwrap_err();
    assert_eq!(pipeline.submit("next").await.unwrap().await.unwrap().sequence, Sequence(1));
}

#[tokio::test(start_paused = true)]
async fn refusal_by_a_limit_is_final_only_when_all_attempts_are_refused() {
    let cluster = Cluster::start(2).await;
    let session = open(builder(&cluster)).await;
    cluster.state().delay = SECOND * 3;
    assert!(matches!(session.execute("large").await, Err(Error::RequestTooLarge { .. })));

    let fill = async {
        sleep(SECOND).await;
        cluster.state().delay = Duration::ZERO;
        cluster.state().is_full = true;
    };
    tokio::join!(session.execute("x"), fill).0.unwrap();

    assert!(matches!(session.execute("y").await, Err(Error::WindowFull { .. })));
    cluster.everywhere(&[Fault::Silent]);
    assert!(session.execute("y").await.unwrap_err().is_outcome_unknown());
}

#[tokio::test(start_paused = true)]
async fn unknown_outcome_waits_for_room_with_few_attempts() {
    let cluster = Cluster::start(2).await;
    let session = open(builder(&cluster).deadline(SECOND * 10)).await;
    cluster.state().is_full = true;
    cluster.everywhere(&[Fault::Silent]);
    assert!(session.execute("x").await.unwrap_err().is_outcome_unknown());

    let (began, before) = (tokio::time::Instant::now(), cluster.state().received.len());
    assert!(session.resolve().await.unwrap_err().is_outcome_unknown());
    assert!(began.elapsed() >= SECOND * 10);
    assert!(cluster.state().received.len() - before <= 41);

    let make_room = async {
        sleep(SECOND * 3).await;
        cluster.state().is_full = false;
    };
    let found = tokio::join!(session.resolve(), make_room).0;
    assert!(matches!(found.as_deref(), Ok([(Sequence(1), Ok(_))])), "{found:?}");
}

#[tokio::test(start_paused = true)]
async fn silent_node_is_left_after_two_seconds() {
    for way in Way::ALL {
        let cluster = Cluster::start(3).await;
        let session = way.open(&cluster).await;
        cluster.everywhere(&[Fault::Silent]);
        let took = way.execute(&session, "x").await;
        assert!((2_000..2_020).contains(&took.as_millis()), "{way:?}: {took:?}");
        assert_eq!(way.execute(&session, "y").await, Duration::ZERO);
    }
}

#[tokio::test(start_paused = true)]
async fn open_attempts_are_limited_and_end_with_their_call() {
    let cluster = Cluster::start(3).await;
    let session = open(builder(&cluster)).await;
    cluster.everywhere(&vec![Fault::Silent; 100]);
    let open_after = async |seconds: u32| {
        sleep(SECOND * seconds).await;
        cluster.silent_calls()
    };
    let (_, during, after) = tokio::join!(session.execute_within("x", SECOND * 260), open_after(255), open_after(261));
    assert_eq!((during, after), (8, 0));
}

#[tokio::test(start_paused = true)]
async fn node_is_asked_to_work_until_the_deadline() {
    let cluster = Cluster::start(1).await;
    open(builder(&cluster)).await.execute_within("x", SECOND * 30).await.unwrap();
    assert_eq!(cluster.state().timeout.as_deref(), Some("34S"), "it gives up after nine tenths");
}

#[tokio::test(start_paused = true)]
async fn slow_connection_counts_and_gets_the_only_copy() {
    for way in Way::ALL {
        let cluster = Cluster::start(3).await;
        let saved = open(builder(&cluster)).await.saved();
        cluster.state().connect_delay = Duration::from_millis(2_400);
        let client = builder(&cluster).streams(way == Way::Stream).build().unwrap();
        let took = way.execute(&Session::resume(&client, saved), "x").await;
        assert_eq!((took.as_millis(), cluster.received("x")), (2_400, 1));
        client.status(&cluster.addresses[0], false).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn no_copy_is_sent_while_a_long_answer_arrives() {
    for way in Way::ALL {
        let cluster = Cluster::start(1).await;
        cluster.state().line = Some(Line::new(50_000));
        cluster.state().wrong.insert(0, "x".repeat(450_000).leak());
        let took = way.execute(&way.open(&cluster).await, "x").await;
        assert_eq!((took.as_secs(), cluster.received("x")), (9, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn pings_do_not_end_a_long_upload() {
    for way in [Way::Unary, Way::Pipeline] {
        let cluster = Cluster::start(1).await;
        cluster.state().line = Some(Line::new(125_000));
        let session = open(builder(&cluster).deadline(SECOND * 30)).await;
        way.execute(&session, &"x".repeat(900_000)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn large_requests_are_copied_one_at_a_time() {
    let cluster = Cluster::start(1).await;
    let client = builder(&cluster).streams(false).build().unwrap();
    cluster.state().delay = SECOND * 4;
    let answers = join_all((0..5).map(|_| client.query(vec![0; 100_000], Consistency::Local, None))).await;
    assert!(answers.iter().all(Result::is_ok));
    assert_eq!(cluster.state().queries.len(), 6);
}

#[tokio::test(start_paused = true)]
async fn large_request_is_copied_late_only_if_its_node_serves() {
    let request = "x".repeat(256 << 10);
    for way in [Way::Unary, Way::Pipeline] {
        for (health, deadline_s, copied_after_s) in
            [(Health::Serving, 60, 19), (Health::Serving, 10, 7), (Health::CutOff, 60, 3), (Health::Frozen, 60, 3)]
        {
            let cluster = Cluster::start(1).await;
            let session = open(builder(&cluster).deadline(SECOND * deadline_s)).await;
            cluster.state().health = Some(health);
            cluster.everywhere(&[Fault::Silent]);
            assert_eq!(way.execute(&session, &request).await.as_secs(), copied_after_s, "{way:?} {health:?}");
        }
    }
}
