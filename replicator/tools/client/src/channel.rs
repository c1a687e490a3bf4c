//! The channel of a client's calls: tells the node how long to work on them, and notices long answers in transit.

use std::{
    sync::{Arc, Mutex},
    task::{Context, Poll},
    time::Duration,
};

use futures::future::BoxFuture;
use http_body_util::BodyExt as _;
use tokio::time::Instant;
use tonic::{
    body::Body,
    codegen::{
        Service,
        http::{HeaderValue, Request, Response},
    },
    transport::{Channel, Error},
};

/// How long a node works on a call that names no timeout, as `client.proto` says.
const NODE_DEFAULT: Duration = Duration::from_secs(10);
/// The greatest number in `grpc-timeout`.
const TIMEOUT_MAX_S: u64 = 99_999_999;
/// Size from which a frame counts as a part of a long answer. Shorter answers don't fill a link, so they can't explain
/// why another answer is late.
const LONG_FRAME_BYTES: usize = 4 << 10;

/// A channel to a node. Clones share what they have noticed.
#[derive(Clone)]
pub(crate) struct CallChannel {
    channel: Channel,
    /// The header `grpc-timeout`, if the node's default is too short.
    timeout: Option<HeaderValue>,
    /// When the last part of a long answer arrived.
    received_at: Arc<Mutex<Option<Instant>>>,
}

impl CallChannel {
    pub(crate) fn new(channel: Channel) -> Self {
        Self { channel, timeout: None, received_at: Arc::default() }
    }

    /// Returns a channel on the same connection whose answers are noticed separately.
    pub(crate) fn separate(self) -> Self {
        Self::new(self.channel)
    }

    /// Asks the node not to give up a unary call before `deadline`.
    pub(crate) fn until(self, deadline: Instant) -> Self {
        let left = deadline.saturating_duration_since(Instant::now());
        let timeout = (left > NODE_DEFAULT).then(|| {
            // A node gives up when a tenth of the timeout is left.
            let seconds = ((left + left / 9).as_secs() + 1).min(TIMEOUT_MAX_S);
            HeaderValue::try_from(format!("{seconds}S")).expect("it is ASCII")
        });
        Self { timeout, ..self }
    }

    /// Whether a part of a long answer has arrived within the last `period`.
    pub(crate) fn is_receiving(&self, period: Duration) -> bool {
        self.received_at.lock().expect("no code panics while it holds this").is_some_and(|at| at.elapsed() < period)
    }
}

impl Service<Request<Body>> for CallChannel {
    type Response = Response<Body>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Response<Body>, Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.channel.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(timeout) = self.timeout.clone() {
            request.headers_mut().insert("grpc-timeout", timeout);
        }
        let (response, received_at) = (self.channel.call(request), Arc::clone(&self.received_at));
        Box::pin(async move { Ok(response.await?.map(|body| record_arrivals(body, received_at))) })
    }
}

fn record_arrivals(body: Body, received_at: Arc<Mutex<Option<Instant>>>) -> Body {
    Body::new(body.map_frame(move |frame| {
        if frame.data_ref().is_some_and(|data| data.len() >= LONG_FRAME_BYTES) {
            *received_at.lock().expect("no code panics while it holds this") = Some(Instant::now());
        }
        frame
    }))
}
