//! Tracks the attempts of at-most-once fetches, and pauses them for a planned handover. The next primary could only
//! fail an attempt that is in flight, because the request may have arrived.

use std::sync::{Mutex, MutexGuard, PoisonError};

use replicator_replication::steward::{DRAIN_MAX, DRAINED_FOR};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

/// Admits attempts of at-most-once fetches, except during a planned handover.
#[derive(Default)]
pub(crate) struct AttemptGate {
    /// Has a receiver for each [`AttemptGuard`].
    in_flight: watch::Sender<()>,
    state: watch::Sender<GateState>,
    /// When drains stop waiting for the attempts in flight. None if an attempt has begun since the last drain.
    deadline: Mutex<Option<Instant>>,
}

/// Makes a planned handover wait for an attempt of an at-most-once fetch.
pub struct AttemptGuard {
    _receiver: watch::Receiver<()>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum GateState {
    #[default]
    Open,
    PausedUntil(Instant),
    /// The process is shutting down. No other state follows.
    Closed,
}

impl AttemptGate {
    /// Waits until an attempt may begin.
    pub(super) async fn enter(&self) -> AttemptGuard {
        let mut states = self.state.subscribe();
        loop {
            // Take the guard before reading the state, so that a concurrent drain can't miss an admitted attempt.
            let guard = AttemptGuard { _receiver: self.in_flight.subscribe() };
            let state = *states.borrow_and_update();
            match state {
                GateState::PausedUntil(end) if Instant::now() < end => {
                    drop(guard);
                    let _ = timeout_at(end, states.changed()).await;
                }
                GateState::Closed => {
                    drop(guard);
                    return std::future::pending().await;
                }
                GateState::Open | GateState::PausedUntil(_) => {
                    *self.deadline() = None;
                    return guard;
                }
            }
        }
    }

    /// Waits up to [`DRAIN_MAX`] for the attempts in flight. No attempt begins until [`DRAINED_FOR`] after that.
    /// A handover drains repeatedly, but an attempt that hangs delays it only once.
    pub(crate) async fn drain(&self) {
        let now = Instant::now();
        let deadline = now.max(*self.deadline().get_or_insert(now + DRAIN_MAX));
        self.set(GateState::PausedUntil(deadline + DRAINED_FOR));
        if now < deadline && !self.in_flight.is_closed() {
            let count = self.in_flight.receiver_count();
            tracing::info!(count, "this node waits for the answers of other servers before its handover");
        }
        if timeout_at(deadline, self.in_flight.closed()).await.is_ok() {
            self.set(GateState::PausedUntil(Instant::now() + DRAINED_FOR));
        }
    }

    /// Like [`Self::drain`], but no attempt begins until the process ends.
    pub(crate) async fn close(&self) {
        self.set(GateState::Closed);
        self.drain().await;
    }

    /// Ends the pause that follows [`Self::drain`].
    pub(super) fn resume(&self) {
        self.set(GateState::Open);
    }

    fn deadline(&self) -> MutexGuard<'_, Option<Instant>> {
        self.deadline.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, next: GateState) {
        self.state.send_if_modified(|state| *state != GateState::Closed && std::mem::replace(state, next) != next);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt as _;
    use tokio::{
        join,
        time::{sleep, timeout},
    };

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn drain_waits_for_the_attempt_in_flight_and_its_pause_expires() {
        let answered = Duration::from_secs(20);
        for (takes, drain_ends) in [(answered, answered), (3 * DRAIN_MAX, DRAIN_MAX)] {
            let (gate, began) = (AttemptGate::default(), Instant::now());
            let guard = gate.enter().await;
            let (drained, next_attempt, ()) = join!(
                biased;
                gate.drain().map(|()| began.elapsed()),
                gate.enter().map(|_| began.elapsed()),
                sleep(takes).map(|()| drop(guard)),
            );
            assert_eq!((drained, next_attempt), (drain_ends, drain_ends + DRAINED_FOR));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn attempt_that_hangs_delays_only_the_first_drain() {
        let gate = AttemptGate::default();
        for _ in 0..2 {
            let (_hanging, began) = (gate.enter().await, Instant::now());
            gate.drain().await;
            gate.drain().await;
            assert_eq!(began.elapsed(), DRAIN_MAX);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn paused_gate_resumes_but_closed_gate_does_not() {
        let gate = AttemptGate::default();
        gate.drain().await;
        gate.resume();
        assert!(gate.enter().now_or_never().is_some());
        gate.close().await;
        gate.resume();
        assert!(timeout(10 * DRAINED_FOR, gate.enter()).await.is_err());
    }
}
