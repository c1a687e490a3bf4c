//! Distinguishes a slow transfer from a stalled transfer.

use std::{
    convert::Infallible,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tokio::{sync::Notify, time::timeout};

/// Frame size of a request body whose progress is watched. hyper buffers 16 frames and polls for more as it writes
/// them, so small frames make polling track the upload.
const FRAME_BYTES: usize = 4 << 10;

/// Restarts the timeout of a request whenever bytes are sent or received.
#[derive(Clone)]
pub(super) struct Progress(Option<Arc<Notify>>);

impl Progress {
    pub(super) fn watched() -> Self {
        Self(Some(Arc::default()))
    }

    /// Never restarts the timeout, which then limits the whole request.
    pub(super) const fn ignored() -> Self {
        Self(None)
    }

    pub(super) fn report(&self) {
        if let Some(reports) = &self.0 {
            reports.notify_one();
        }
    }

    /// Runs `work`. Returns None if `time_max` passes without a call of [`Self::report`].
    pub(super) async fn timeout<T>(&self, time_max: Duration, work: impl Future<Output = T>) -> Option<T> {
        let Some(reports) = &self.0 else { return timeout(time_max, work).await.ok() };
        let stalled = async { while timeout(time_max, reports.notified()).await.is_ok() {} };
        tokio::select! {
            biased;
            result = work => Some(result),
            () = stalled => None,
        }
    }
}

/// A request body that reports progress whenever hyper polls it.
pub(super) struct RequestBody {
    /// The bytes that hyper hasn't polled yet.
    pub(super) rest: Bytes,
    pub(super) progress: Progress,
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.progress.report();
        let bytes = if self.progress.0.is_some() { self.rest.len().min(FRAME_BYTES) } else { self.rest.len() };
        Poll::Ready((bytes > 0).then(|| Ok(Frame::data(self.rest.split_to(bytes)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}
