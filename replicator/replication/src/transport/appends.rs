//! Stall detection for both ends of an AppendEntries stream.
//!
//! The sender can't predict how long a request takes to cross the link and become durable. So while bytes are arriving
//! or a flush is running, the receiver sends *progress notes*: keepalive messages that hold only the version byte. If a
//! response is outstanding and nothing arrives, the sender aborts the stream, which would otherwise keep it from
//! purging those entries.
//!
//! A live receiver's notes may merely be late. Every retry would then time out within the same large entry. So the
//! timeout doubles after each expiry, like TCP's retransmission timeout.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    task::{Poll, Waker, ready},
    time::Duration,
};

use bytes::Bytes;
use futures::{
    FutureExt, Stream, StreamExt,
    stream::{self, BoxStream},
};
use replicator_types::DiskId;
use tokio::time::{Instant, Interval, MissedTickBehavior};

use super::{Arrivals, Envelope, Frame, Lane, PeerChannel, PeerRequest, TransportError};

/// Interval between progress notes. Far below [`SILENCE_MAX`], because a false timeout forces a large entry to be
/// resent.
const NOTE_PERIOD: Duration = Duration::from_millis(250);
/// Interval between the sender's timeout checks. Also how long after the last incoming byte the receiver keeps sending
/// progress notes.
const PERIOD: Duration = Duration::from_secs(1);
/// Initial timeout for receiving a response or a progress note while a request is outstanding. The route's latency
/// allowance is added.
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// Maximum number of times that [`SILENCE_MAX`] doubles.
const DOUBLINGS_MAX: u32 = 3;
/// The number of initial responses that don't prove progress, because they may be for a log probe and an empty request.
const OPENING_ANSWERS: usize = 2;
/// A flush that takes longer than this counts as hung, and no longer causes progress notes.
const FLUSH_MAX: Duration = Duration::from_secs(30);

fn clock(period: Duration) -> Interval {
    let mut clock = tokio::time::interval_at(Instant::now() + period, period);
    clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
    clock
}

/// The sender of an incoming AppendEntries stream.
#[derive(Debug)]
pub struct AppendSender {
    pub disk: DiskId,
    /// When bytes last arrived on the stream.
    pub arrivals: Arrivals,
}

impl AppendSender {
    /// Forwards `answers` as `Some`, and yields `None` whenever a progress note is due.
    pub(crate) fn with_progress_notes<T>(
        self,
        mut answers: impl Stream<Item = T> + Unpin,
        is_flushing: impl Fn() -> bool,
    ) -> impl Stream<Item = Option<T>> {
        let (mut clock, mut has_answered, mut flushing) = (clock(NOTE_PERIOD), false, Duration::ZERO);
        stream::poll_fn(move |context| {
            if let Poll::Ready(answer) = answers.poll_next_unpin(context) {
                (has_answered, flushing) = (true, Duration::ZERO);
                return Poll::Ready(answer.map(Some));
            }
            loop {
                ready!(clock.poll_tick(context));
                flushing = if is_flushing() { flushing + NOTE_PERIOD } else { Duration::ZERO };
                let is_busy =
                    if flushing.is_zero() { self.arrivals.silence() <= PERIOD } else { flushing <= FLUSH_MAX };
                if !std::mem::take(&mut has_answered) && is_busy {
                    return Poll::Ready(Some(None));
                }
            }
        })
    }
}

impl PeerChannel {
    /// Opens an AppendEntries stream. Responses arrive in the order of `requests`, encoded for
    /// [`decode`](super::decode). The caller must drop the response stream after an error.
    pub async fn append(
        &self,
        envelope: Envelope,
        lane: Lane,
        requests: impl Stream<Item = Frame> + Send + 'static,
    ) -> Result<BoxStream<'static, Result<Bytes, TransportError>>, TransportError> {
        let (call, (unanswered, requests)) = (Arc::new(self.call(lane)), Unanswered::count(requests.boxed()));
        let open = async {
            if lane == Lane::Bulk {
                call.route().wait_until_open().await; // Or each retry would strand entries in a dead connection.
            }
            call.open(PeerRequest::Append(envelope), requests).await
        };
        let answers = call.within(SILENCE_MAX, open).await?.map(|answer| answer.map_err(TransportError::from));
        let watched = call.clone();
        let outage = async move { watched.wait_for_outage().await }.boxed();
        let limit = if lane == Lane::Bulk { call.route().silence_limit.clone() } else { SilenceLimit::default() };
        let restored = limit.clone();
        let check = move |silence: Duration| {
            limit.ends_stream(silence.saturating_sub(call.route().allowance())).then(|| call.give_up(silence))
        };
        Ok(restored.restore_on_progress(unanswered.watch(answers, outage.fuse(), check)).boxed())
    }
}

/// The adaptive timeout of the bulk AppendEntries streams to one peer, stored as the number of doublings of
/// [`SILENCE_MAX`].
#[derive(Debug, Clone, Default)]
pub(super) struct SilenceLimit(Arc<AtomicU32>);

impl SilenceLimit {
    /// Returns true if `silence` exceeds the timeout, and then doubles the timeout for the next stream.
    fn ends_stream(&self, silence: Duration) -> bool {
        let double = |count: u32| (silence > SILENCE_MAX * (1 << count)).then_some(DOUBLINGS_MAX.min(count + 1));
        self.0.try_update(Relaxed, Relaxed, double).is_ok()
    }

    /// Forwards `answers`, and resets the timeout once a response proves progress.
    fn restore_on_progress<T, E>(self, answers: impl Stream<Item = Result<T, E>>) -> impl Stream<Item = Result<T, E>> {
        answers.enumerate().map(move |(earlier, answer)| {
            if earlier == OPENING_ANSWERS && answer.is_ok() {
                self.0.store(0, Relaxed);
            }
            answer
        })
    }
}

/// Counts a stream's requests in flight. Dropping it drops the request source, which a dead connection would otherwise
/// keep alive for a long time.
struct Unanswered(Arc<Mutex<Outgoing>>);

struct Outgoing {
    requests: Option<BoxStream<'static, Frame>>,
    unanswered: u64,
    /// Wakes the connection's task, which is waiting for the next request.
    waker: Option<Waker>,
}

fn lock(outgoing: &Mutex<Outgoing>) -> MutexGuard<'_, Outgoing> {
    outgoing.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Unanswered {
    fn count(requests: BoxStream<'static, Frame>) -> (Self, BoxStream<'static, Frame>) {
        let shared = Arc::new(Mutex::new(Outgoing { requests: Some(requests), unanswered: 0, waker: None }));
        let counter = Self(shared.clone());
        let counted = stream::poll_fn(move |context| {
            let mut outgoing = lock(&shared);
            let next = outgoing.requests.as_mut().map_or(Poll::Ready(None), |all| all.poll_next_unpin(context));
            match next {
                Poll::Ready(Some(_)) => outgoing.unanswered += 1,
                Poll::Ready(None) => outgoing.requests = None,
                Poll::Pending => outgoing.waker = Some(context.waker().clone()),
            }
            next
        });
        (counter, counted.boxed())
    }

    /// Forwards `answers` without the progress notes, and yields an error when `outage` completes or `check` returns
    /// one. `check` gets the time for which nothing has arrived with a request in flight. That time is counted in timer
    /// ticks, so that suspending this process doesn't cause a timeout.
    fn watch<E>(
        self,
        mut answers: impl Stream<Item = Result<Bytes, E>> + Unpin,
        mut outage: impl Future<Output = E> + Unpin,
        check: impl Fn(Duration) -> Option<E>,
    ) -> impl Stream<Item = Result<Bytes, E>> {
        let (mut clock, mut silence) = (clock(PERIOD), Duration::ZERO);
        stream::poll_fn(move |context| {
            while let Poll::Ready(answer) = answers.poll_next_unpin(context) {
                silence = Duration::ZERO;
                if !matches!(&answer, Some(Ok(note)) if note.len() == 1) {
                    self.count_answer();
                    return Poll::Ready(answer);
                }
            }
            while clock.poll_tick(context).is_ready() {
                silence = if lock(&self.0).unanswered > 0 { silence + PERIOD } else { Duration::ZERO };
                if let Some(error) = check(silence) {
                    return Poll::Ready(Some(Err(error)));
                }
            }
            outage.poll_unpin(context).map(|error| Some(Err(error)))
        })
    }

    fn count_answer(&self) {
        let mut outgoing = lock(&self.0);
        outgoing.unanswered = outgoing.unanswered.saturating_sub(1);
    }
}

impl Drop for Unanswered {
    fn drop(&mut self) {
        let mut outgoing = lock(&self.0);
        outgoing.requests = None;
        if let Some(waker) = outgoing.waker.take() {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{future::pending, pin::pin};

    use tokio::time::{sleep, timeout};

    use super::*;

    /// Sends one append, which arrives for `crossing` seconds and is then flushed for `flush` seconds. Returns the
    /// second in which it is answered, or in which the sender gives up.
    async fn append(crossing: u64, flush: u64) -> Result<u64, u64> {
        let (began, arrivals) = (Instant::now(), Arrivals::default());
        let sender = AppendSender { disk: DiskId(1), arrivals: arrivals.clone() };
        let answer = pin!(stream::once(async {
            for _ in 0..10 * crossing {
                sleep(PERIOD / 10).await;
                arrivals.record(Instant::now());
            }
            sleep(Duration::from_secs(flush)).await;
        }));
        let answers = sender.with_progress_notes(answer, || began.elapsed().as_secs() >= crossing);
        let answers = answers.map(|answer| Ok(Bytes::from(if answer.is_some() { "answer" } else { "n" })));
        let (unanswered, requests) = Unanswered::count(stream::iter([Frame::new(())]).boxed());
        assert_eq!(requests.count().await, 1);
        let mut answers = unanswered.watch(answers, pending(), |silence| (silence > SILENCE_MAX).then_some(()));
        let answer = answers.next().await.unwrap();
        answer.map(|_| began.elapsed().as_secs()).map_err(|()| began.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn stream_lasts_while_bytes_arrive_or_the_disk_works() {
        assert_eq!(append(300, 0).await, Ok(300));
        assert_eq!(append(0, 20).await, Ok(20));
        assert_eq!(append(100, 20).await, Ok(120));
        assert!(matches!(append(0, 999).await, Err(30..40)), "the disk hangs");
    }

    #[tokio::test(start_paused = true)]
    async fn idle_stream_stays_open_and_its_end_drops_the_requests() {
        let (unanswered, mut requests) = Unanswered::count(stream::pending().boxed());
        let mut answers = unanswered.watch(stream::pending(), pending(), |silence| (!silence.is_zero()).then_some(()));
        assert!(timeout(100 * PERIOD, answers.next()).await.is_err());
        drop(answers);
        assert!(requests.next().await.is_none());
    }

    #[tokio::test]
    async fn silent_streams_get_ever_more_time_until_one_makes_progress() {
        let (limit, mut ends) = (SilenceLimit::default(), Vec::new());
        for answers in [0, 1, 2, 0, 0, 3, 0] {
            let answers = stream::repeat(Ok(())).take(answers).chain(stream::iter([Err(())]));
            limit.clone().restore_on_progress(answers).count().await;
            ends.extend((0..99).find(|seconds| limit.ends_stream(*seconds * PERIOD)));
        }
        assert_eq!(ends, [5, 9, 17, 33, 33, 5, 9]);
    }
}
