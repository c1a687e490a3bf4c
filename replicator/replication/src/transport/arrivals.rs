//! Tracks when bytes last arrived from a peer.
//!
//! gRPC delivers only whole messages, and one message can take many seconds on a low-bandwidth link. So timeouts count
//! from the last bytes of the HTTP body, not from the last message.

use std::{
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::Duration,
};

use http_body_util::BodyExt as _;
use tokio::time::Instant;
use tonic::{body::Body, codegen::http};

/// The time at which bytes last arrived on a stream, or on a group of streams. Clones share the value.
#[derive(Debug, Clone, Default)]
pub struct Arrivals(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    last: Mutex<Option<Instant>>,
    /// The parent tracker, such as the connection's for an RPC, which also records every arrival.
    group: OnceLock<Arrivals>,
}

impl Arrivals {
    /// Tracks the arrivals of `request`'s body, and stores the tracker in the request's extensions.
    #[must_use]
    pub fn watch_request(mut request: http::Request<Body>) -> http::Request<Body> {
        let arrivals = Self::default();
        request.extensions_mut().insert(arrivals.clone());
        request.map(|body| arrivals.watch(body))
    }

    /// Wraps `body` to record the arrival of each frame.
    pub(super) fn watch(self, body: Body) -> Body {
        Body::new(body.map_frame(move |frame| {
            self.record(Instant::now());
            frame
        }))
    }

    /// Records all further arrivals in `group` too. Only the first call has an effect.
    pub(crate) fn add_to(&self, group: &Self) {
        self.0.group.get_or_init(|| group.clone());
    }

    pub(crate) fn record(&self, now: Instant) {
        *self.0.last.lock().unwrap_or_else(PoisonError::into_inner) = Some(now);
        if let Some(group) = self.0.group.get() {
            group.record(now);
        }
    }

    /// Returns the time since bytes last arrived, or `Duration::MAX` if none have.
    pub(crate) fn silence(&self) -> Duration {
        self.0.last.lock().unwrap_or_else(PoisonError::into_inner).map_or(Duration::MAX, |at| at.elapsed())
    }
}
