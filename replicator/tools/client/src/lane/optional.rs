//! Chooses between a stream and unary calls, unless the program has chosen with [`crate::ClientBuilder::streams`].
//!
//! A stream costs less than separate calls, but some proxies cut long streams or hold back their answers, and public
//! nodes refuse them to anonymous callers. So a stream is only opened when several calls are in progress at once, and
//! the first call on it is a trial. The other calls follow after its answer. Whenever a stream fails, its calls continue
//! as unary calls, so no call fails because of the choice.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use replicator_types::crossing_time;
use tokio::time::Instant;

use super::{CallFailure, Lane, PendingCall, Traffic};
use crate::link::Link;

/// A stream without calls ends after this time. Nodes close idle connections when they have too many, and a connection
/// with a stream isn't idle.
const IDLE_MAX: Duration = Duration::from_secs(5);
/// Pause between a failed trial and the next one.
const RETRY: Duration = Duration::from_secs(30);

/// A stream that is opened only while it saves work.
pub(crate) struct OptionalLane<T: Traffic>(Mutex<State<T>>);

struct State<T: Traffic> {
    /// The calls in progress, on the stream or unary.
    calls: usize,
    lane: Option<Arc<Lane<T>>>,
    /// Whether the stream has answered its first call.
    is_proven: bool,
    /// When the next stream may be opened, if the last one has failed its trial.
    retry_at: Option<Instant>,
}

impl<T: Traffic> Default for OptionalLane<T> {
    fn default() -> Self {
        Self(Mutex::new(State { calls: 0, lane: None, is_proven: false, retry_at: None }))
    }
}

/// A call in progress, with the way that was chosen for it.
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

    /// Records that the stream has answered its trial after all.
    pub(crate) fn pass_trial(&self) {
        let mut state = self.state();
        (state.is_proven, state.retry_at) = (true, None);
    }

    /// Begins a call on the connection `link`.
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
        // The rest of the time is for the unary call, if the trial fails.
        let trial_end = || now + limit.saturating_duration_since(now) / 4 + crossing_time(T::bytes(request));
        let limit = if self.is_trial { limit.min(trial_end()) } else { limit };
        Some(lane.call(request.clone(), limit))
    }

    /// Records the result of the call on the stream. Returns whether the call should continue as a unary call.
    pub(crate) fn record(&self, result: &Result<T::Answer, CallFailure>) -> bool {
        let has_failed = match result {
            Err(CallFailure::Ended { .. }) => true,
            Err(CallFailure::TimedOut { .. }) => self.is_trial,
            _ => false,
        };
        if self.is_trial {
            let mut state = self.optional.state();
            state.is_proven = !has_failed;
            state.retry_at = has_failed.then(|| Instant::now() + RETRY);
        }
        has_failed
    }
}

impl<T: Traffic> Drop for TrackedCall<'_, T> {
    fn drop(&mut self) {
        self.optional.state().calls -= 1;
    }
}
