use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use futures::future::join_all;
use tokio::{
    sync::oneshot,
    time::{advance, sleep},
};

use super::*;

const NEVER_MS: u64 = 1_000_000;

/// A primary that answers each round with the round's number. No round trip to it is measured.
struct Primary {
    /// How long each round takes, by its number.
    round_ms: fn(u64) -> u64,
    rounds: AtomicU64,
    is_lost: AtomicBool,
    reads: mpsc::Sender<ReadWaiter>,
}

impl Cluster for Primary {
    fn ask_primary(&self) -> BoxFuture<'_, ReadIndexResult> {
        let number = self.rounds.fetch_add(1, Relaxed);
        sleep(Duration::from_millis((self.round_ms)(number))).map(move |()| Ok(LogIndex(number))).boxed()
    }

    fn ask_members(&self) -> BoxFuture<'_, Option<Exclusion>> {
        std::future::ready(None).boxed()
    }

    fn limits(&self) -> Limits {
        Limits::new(Duration::ZERO, Delays::default())
    }

    fn report(&self, has_lost_primary: bool, _: Option<Exclusion>) {
        self.is_lost.store(has_lost_primary, Relaxed);
    }
}

impl Primary {
    fn start(round_ms: fn(u64) -> u64) -> Arc<Self> {
        let (reads, incoming) = mpsc::channel(16);
        let primary = Arc::new(Self { round_ms, rounds: 0.into(), is_lost: false.into(), reads });
        let cluster = primary.clone();
        tokio::spawn(async move { run(&*cluster, incoming).await });
        primary
    }

    /// Reads after `after_ms`. Returns the round that has answered, and the milliseconds that the read took.
    async fn read(&self, after_ms: u64) -> (Option<u64>, u128) {
        sleep(Duration::from_millis(after_ms)).await;
        let (began, earlier_rounds, (waiter, index)) = (Instant::now(), self.rounds.load(Relaxed), oneshot::channel());
        self.reads.send(waiter).await.expect("the task runs");
        let round = index.await.ok().map(|index| index.0);
        assert!(round.is_none_or(|round| round >= earlier_rounds), "round {round:?} began before its read");
        (round, began.elapsed().as_millis())
    }
}

#[tokio::test(start_paused = true)]
async fn reads_during_a_short_round_share_the_next_one() {
    let primary = Primary::start(|_| 3);
    assert_eq!(join_all([0, 1, 2].map(|at| primary.read(at))).await, [(Some(0), 3), (Some(1), 5), (Some(1), 4)]);
}

#[tokio::test(start_paused = true)]
async fn read_takes_about_one_long_round_whenever_it_arrives() {
    let primary = Primary::start(|_| 800);
    assert_eq!(primary.read(0).await, (Some(0), 800));
    for (round, took) in join_all((0..300).map(|read| primary.read(7 * read))).await {
        assert!(round.is_some() && took <= 850, "{round:?} after {took} ms");
    }
    assert!(primary.rounds.load(Relaxed) < 60);
}

#[tokio::test(start_paused = true)]
async fn stalled_round_is_joined_by_another_one() {
    let primary = Primary::start(|round| if round == 0 { NEVER_MS } else { 1 });
    assert_eq!(primary.read(0).await, (Some(1), 501));
}

#[tokio::test(start_paused = true)]
async fn primary_is_lost_after_two_seconds_until_a_late_answer_arrives() {
    let primary = Primary::start(|round| if round == 0 { 5_000 } else { NEVER_MS });
    assert_eq!((primary.read(0).await, primary.is_lost.load(Relaxed)), ((None, 2_000), true));
    sleep(Duration::from_millis(3_001)).await;
    assert!(!primary.is_lost.load(Relaxed));
}

#[tokio::test(start_paused = true)]
async fn pause_of_this_process_loses_no_primary() {
    let primary = Primary::start(|round| if round == 0 { NEVER_MS } else { 1 });
    let pause = sleep(Duration::from_millis(10)).then(|()| advance(Duration::from_secs(9)));
    let ((round, _), ()) = tokio::join!(primary.read(0), pause);
    assert_eq!(round, Some(1));
}
