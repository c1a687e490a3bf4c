//! openraft's interface to tokio, with longer time limits for requests to peers.

use std::time::Duration;

use openraft::{AsyncRuntime, OptionalSend, impls::TokioRuntime};
use replicator_types::is_planted;

use super::elections::SLOW_VOTE_MAX;

/// tokio, except that [`timeout`](AsyncRuntime::timeout) leaves a request [`SLOW_VOTE_MAX`] for the disk, and as
/// long again for the way.
///
/// openraft gives each request for a vote the shortest election timeout, however long the voter's disk needs, and drops
/// a vote that arrives later. Apart from waiting for its own end, it uses `timeout` only for requests to peers, and
/// [`network`](super::network) has time limits of its own for all of them.
#[derive(Debug)]
pub(super) struct GroupRuntime(TokioRuntime);

impl AsyncRuntime for GroupRuntime {
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        let least = if is_planted("impatient-candidate") { duration } else { 2 * SLOW_VOTE_MAX };
        TokioRuntime::timeout(duration.max(least), future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}
