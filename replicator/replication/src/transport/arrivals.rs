//! Records when bytes arrive from a peer.
//!
//! gRPC hands over only whole messages, and on a thin link one message may take many seconds. So time limits count from
//! the last bytes of the HTTP body, and not from the last message.

use std::{
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::Duration,
};

use http_body_util::BodyExt as _;
use tokio::time::Instant;
use tonic::{body::Body, codegen::http};

/// The time at which the last bytes arrived. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Arrivals(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    last: Mutex<Option<Instant>>,
    /// The arrivals of a group of calls to which this one belongs.
    group: OnceLock<Arrivals>,
}

impl Arrivals {
    /// Records the arrivals of a request's body, and puts them into the request's extensions.
    #[must_use]
    pub fn watch_request(mut request: http::Request<Body>) -> http::Request<Body> {
        let arrivals = Self::default();
        request.extensions_mut().insert(arrivals.clone());
        request.map(|body| arrivals.watch(body))
    }

    /// Passes the body on, and records when its bytes arrive.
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

    /// Returns the time since the last bytes arrived, or the longest duration if none have.
    pub(crate) fn silence(&self) -> Duration {
        self.0.last.lock().unwrap_or_else(PoisonError::into_inner).map_or(Duration::MAX, |at| at.elapsed())
    }
}
