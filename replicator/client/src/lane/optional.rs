//! Chooses between a stream and unary calls, unless the program has chosen with [`crate::ClientBuilder::streams`].
//!
//! A stream is cheaper than unary calls, but some proxies cut or buffer long-lived streams, and public nodes deny them
//! to anonymous callers. So a stream is opened only for concurrent calls, and its first call is a *trial*. Other calls
//! use the stream once the trial has succeeded. When a stream fails, its calls fall back to unary RPCs, so the choice
//! never fails a call.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use replicator_types::transmission_time;
use tokio::time::Instant;

use super::{CallFailure, Lane, PendingCall, Traffic};
use crate::link::Link;

/// Idle timeout of the stream. A node with too many connections closes idle ones, and an open stream would prevent
/// that.
const IDLE_MAX: Duration = Duration::from_secs(5);
/// Delay before a new stream is tried, after a stream has failed its first call.
const TRIAL_BACKOFF: Duration = Duration::from_secs(30);

/// A multiplexed stream that is opened only when there are concurrent calls.
pub(crate) struct OptionalLane<T: Traffic>(Mutex<State<T>>);

struct State<T: Traffic> {
    /// The calls in progress, on the stream or unary.
    calls: usize,
    lane: Option<Arc<Lane<T>>>,
    /// Whether the stream's first call has got a response.
    is_proven: bool,
    /// The earliest time to open a new stream, if the previous stream failed its first call.
    retry_at: Option<Instant>,
}

impl<T: Traffic> Default for OptionalLane<T> {
    fn default() -> Self {
        Self(Mutex::new(State { calls: 0, lane: None, is_proven: false, retry_at: None }))
    }
}

/// A guard that counts a call as in progress, and records whether it uses the stream.
pub(crate) struct TrackedCall<'a, T: Traffic> {
    optional: &'a OptionalLane<T>,
    /// The stream for the call. None for a unary call.
    lane: Option<Arc<Lane<T>>>,
    is_trial: bool,
}

impl<T: Traffic> OptionalLane<T> {
    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.0.lock().expect("no code panics while it holds this")
    }

    /// Marks the stream as working, after a late response to its first call.
    pub(crate) fn pass_trial(&self) {
        let mut state = self.state();
        (state.is_proven, state.retry_at) = (true, None);
    }

    /// Registers a new call on `link`, and decides whether it uses the stream. Opens the stream if needed.
    pub(crate) fn begin(&self, link: &Link) -> TrackedCall<'_, T> {
        let mut state = self.state();
        state.calls += 1;
        if state.lane.as_ref().is_some_and(|lane| !lane.is_usable()) {
            state.lane = None;
        }
        let may_open = state.calls > 1 && state.retry_at.is_none_or(|at| at <= Instant::now());
        let is_trial = state.lane.is_none() && may_open;
        if is_trial {
            (state.lane, state.is_proven) = (Some(Arc::new(Lane::open(link.channel(), IDLE_MAX))), false);
        }
        let lane = state.lane.clone().filter(|_| is_trial || state.is_proven);
        TrackedCall { optional: self, lane, is_trial }
    }
}

impl<T: Traffic> TrackedCall<'_, T> {
    /// Queues the request for the stream. None if this is a unary call.
    pub(crate) fn submit(&self, request: &T::Request, limit: Instant) -> Option<Result<PendingCall<T>, CallFailure>> {
        let lane = self.lane.as_ref()?;
        let now = Instant::now();
        // The stream's first call gets only a quarter of the time, leaving the rest for the unary fallback.
        let trial_end = || now + limit.saturating_duration_since(now) / 4 + transmission_time(T::bytes(request));
        let limit = if self.is_trial { limit.min(trial_end()) } else { limit };
        Some(lane.call(request.clone(), limit))
    }

    /// Records the call's result from the stream. Returns true if the call should fall back to a unary RPC.
    pub(crate) fn record(&self, result: &Result<T::Response, CallFailure>) -> bool {
        let has_failed = match result {
            Err(CallFailure::Ended { .. }) => true,
            Err(CallFailure::TimedOut { .. }) => self.is_trial,
            _ => false,
        };
        if self.is_trial {
            let mut state = self.optional.state();
            state.is_proven = !has_failed;
            state.retry_at = has_failed.then(|| Instant::now() + TRIAL_BACKOFF);
        }
        has_failed
    }
}

impl<T: Traffic> Drop for TrackedCall<'_, T> {
    fn drop(&mut self) {
        self.optional.state().calls -= 1;
    }
}
