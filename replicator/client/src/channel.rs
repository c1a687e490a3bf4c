//! A wrapper of the gRPC channel that sets `grpc-timeout` and the operator's secret, and tracks whether a large response
//! is being received.

use std::{
    sync::{Arc, Mutex},
    task::{Context, Poll},
    time::Duration,
};

use futures::future::BoxFuture;
use http_body_util::BodyExt as _;
use replicator_tls::OperatorSecret;
use tokio::time::Instant;
use tonic::{
    body::Body,
    codegen::{
        Service,
        http::{HeaderValue, Request, Response},
    },
    transport::{Channel, Error},
};

/// The timeout that a node applies to calls without `grpc-timeout`. Documented in `client.proto`.
const NODE_DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// The largest value that the `grpc-timeout` header allows: 8 digits.
const TIMEOUT_MAX_S: u64 = 99_999_999;
/// Minimum size of a data frame that counts as part of a large response. Smaller responses don't saturate a link, so
/// they can't explain why another response is late.
const LONG_FRAME_BYTES: usize = 4 << 10;

/// A gRPC channel to a node. Clones share the connection.
#[derive(Debug, Clone)]
pub struct CallChannel {
    channel: Channel,
    /// The value of [`OperatorSecret::HEADER`] in each call.
    secrets: Option<HeaderValue>,
    /// The header `grpc-timeout`, if the node's default is too short.
    timeout: Option<HeaderValue>,
    /// When the last frame of at least `LONG_FRAME_BYTES` arrived. Shared by clones.
    received_at: Arc<Mutex<Option<Instant>>>,
}

impl From<Channel> for CallChannel {
    fn from(channel: Channel) -> Self {
        Self { channel, secrets: None, timeout: None, received_at: Arc::default() }
    }
}

impl CallChannel {
    /// Sends `secrets` with each call.
    pub(crate) fn with_secrets(self, secrets: &[OperatorSecret]) -> Self {
        let texts: Vec<&str> = secrets.iter().map(OperatorSecret::as_str).collect();
        let mut value = HeaderValue::try_from(texts.join(",")).expect("secrets are ASCII");
        value.set_sensitive(true);
        Self { secrets: (!secrets.is_empty()).then_some(value), ..self }
    }

    /// Returns a channel on the same connection with its own `received_at`.
    pub(crate) fn separate(self) -> Self {
        Self { secrets: self.secrets, ..self.channel.into() }
    }

    /// Sets `grpc-timeout` so that the node doesn't abandon a unary call before `deadline`.
    pub(crate) fn until(self, deadline: Instant) -> Self {
        let left = deadline.saturating_duration_since(Instant::now());
        let timeout = (left > NODE_DEFAULT_TIMEOUT).then(|| {
            // A node gives up when a tenth of the timeout is left.
            let seconds = ((left + left / 9).as_secs() + 1).min(TIMEOUT_MAX_S);
            HeaderValue::try_from(format!("{seconds}S")).expect("it is ASCII")
        });
        Self { timeout, ..self }
    }

    /// Whether a frame of a large response has arrived within the last `period`.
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
        if let Some(secrets) = self.secrets.clone() {
            request.headers_mut().insert(OperatorSecret::HEADER, secrets);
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
