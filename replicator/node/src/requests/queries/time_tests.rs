use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use replicator_environment::{Clock, Environment};
use replicator_machine::Limits;
use replicator_types::LogIndex;

use super::*;
use crate::{CallerId, Node, QueryRequest, founding_tests};

const HOUR_US: i64 = 3_600_000_000;

/// A clock that only the test moves.
struct ManualClock(AtomicI64);

impl Clock for ManualClock {
    fn now_us(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }

    fn steady_us(&self) -> i64 {
        self.now_us()
    }

    fn pause(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(duration))
    }
}

/// A cluster of one node that makes no ticks.
struct IdleCluster {
    node: Arc<Node>,
    clock: Arc<ManualClock>,
    _dir: tempfile::TempDir,
}

impl IdleCluster {
    async fn new() -> Self {
        let (dir, clock) = (tempfile::tempdir().expect("a folder"), Arc::new(ManualClock((500_000 * HOUR_US).into())));
        let limits = Limits { tick_us: HOUR_US as u64, session_ttl_us: 3 * HOUR_US as u64, ..Limits::default() };
        let environment = Environment { clock: clock.clone(), ..Environment::real() };
        Self { node: founding_tests::alone(dir.path(), limits, environment).await, clock, _dir: dir }
    }

    /// Lets two seconds pass, and returns the new time.
    fn pass_time(&self) -> i64 {
        self.clock.0.fetch_add(2_000_000, Ordering::Relaxed);
        self.clock.now_us()
    }

    async fn ask(&self, request: &'static str) -> (Bytes, LogIndex) {
        self.node.reads.query(CallerId::default(), &[query(request)], soon()).await.remove(0).expect("it serves")
    }

    async fn wait_for_log_time(&self, time_us: i64) {
        let mut applied = self.node.requests.applied();
        let reached = applied.wait_for(|state| state.time.is_some_and(|log| log.now_us == time_us));
        drop(timeout_at(soon().into(), reached).await.expect("the time is logged"));
    }
}

fn soon() -> Instant {
    Instant::now() + Duration::from_secs(30)
}

/// The module answers "h" with the header of its input, and "c" with the number of its calls for log entries.
fn query(request: &'static str) -> QueryRequest {
    QueryRequest { session: None, user: None, request: request.into(), is_shared: false }
}

fn time_in(header: &[u8]) -> i64 {
    i64::from_le_bytes(header[32..40].try_into().expect("8 bytes"))
}

#[tokio::test(flavor = "multi_thread")]
async fn only_queries_whose_answers_have_changed_share_an_entry() {
    let cluster = IdleCluster::new().await;
    let (calls, index) = cluster.ask("c").await;
    let now_us = cluster.pass_time();
    assert_eq!(cluster.ask("c").await, (calls.clone(), index));

    let group = ["c", "h", "c"].map(query);
    for mut answers in join_all([(); 5].map(|()| cluster.node.reads.query(CallerId::default(), &group, soon()))).await {
        assert_eq!(answers.len(), 3);
        assert_eq!(time_in(&answers.remove(1).expect("it serves").0), now_us);
    }
    cluster.wait_for_log_time(now_us).await;
    assert_eq!(cluster.ask("c").await, (calls, LogIndex(index.0 + 1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn long_and_live_queries_follow_the_time_with_or_without_a_log() {
    let cluster = IdleCluster::new().await;
    let Node { reads, requests, .. } = &*cluster.node;
    for can_write in [true, false] {
        let now_us = cluster.pass_time();
        let long = reads.answer_long(CallerId::default(), &query("h"), reads.draw_seed(), true, soon()).await;
        assert_eq!(time_in(&long.result.expect("it serves").0), now_us);

        let mut live =
            reads.watch(CallerId::default(), vec![(query("h"), None)], soon()).await.expect("it serves").remove(0);
        let mut next = async || {
            let result = timeout_at(soon().into(), live.next()).await.expect("the result follows the time");
            time_in(&result.expect("the node runs").reply.expect("a reply"))
        };
        assert_eq!(next().await, now_us);
        let now_us = cluster.pass_time();
        while next().await != now_us {}
        if can_write {
            cluster.wait_for_log_time(now_us).await;
            requests.proposals.close();
        }
    }
    assert!(reads.is_log_time_old(cluster.clock.now_us()));

    cluster.clock.0.fetch_sub(4_000_000, Ordering::Relaxed);
    assert_eq!(time_in(&cluster.ask("h").await.0), cluster.clock.now_us(), "the clock was corrected");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_query_has_a_new_seed_and_a_live_query_keeps_its_seed() {
    let cluster = IdleCluster::new().await;
    let reads = &cluster.node.reads;
    let seed_in = |header: &[u8]| header[48..64].to_vec();
    let answers = reads.query(CallerId::default(), &["h", "h"].map(query), soon()).await;
    let mut seeds = Vec::from_iter(answers.into_iter().map(|answer| seed_in(&answer.expect("it serves").0)));

    let mut live =
        reads.watch(CallerId::default(), vec![(query("h"), None)], soon()).await.expect("it serves").remove(0);
    let mut next = async || {
        let result = timeout_at(soon().into(), live.next()).await.expect("the result follows the time");
        seed_in(&result.expect("the node runs").reply.expect("a reply"))
    };
    seeds.push(next().await);
    cluster.pass_time();
    assert_eq!(next().await, seeds[2]);
    assert_eq!(std::collections::BTreeSet::from_iter(&seeds).len(), 3, "{seeds:?}");
}
