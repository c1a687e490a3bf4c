//! A *lane* is a gRPC stream that multiplexes many calls to one node. Requests that are ready at the same time are
//! batched into one message, and so are their results. A unary call costs ten times as much.
//!
//! All sessions and queries of a client share the lanes to a node, if [`crate::ClientBuilder::streams`] is on or
//! [`optional`] chooses so. A pipeline has its own lane. A call adds its request to the [`Ledger`] and waits. The
//! transport's task drains the queued requests as flow control permits ([`stream::Outgoing`]). One task per stream
//! delivers results and timeouts ([`stream::run`]). Calls have no task or timer of their own, because a timer would add
//! 50% to their cost.
//!
//! *Invariant:* a call only gets the result of its own request. Two calls with the same key are never on a stream at
//! once, and the key of an abandoned call stays reserved until the node has responded.

mod ledger;
#[cfg(test)]
mod ledger_tests;
mod optional;
mod stream;
mod traffic;

use std::{
    future::Future,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::task::AtomicWaker;
use replicator_proto::replicator::v1 as pb;
use tokio::{
    sync::{Notify, oneshot},
    task::AbortHandle,
    time::Instant,
};
use tonic::Status;

use self::ledger::{Ledger, ReadyResult};
pub(crate) use self::{
    optional::OptionalLane,
    traffic::{Executions, Queries, Traffic},
};
use crate::{channel::CallChannel, race::PendingResponse};

/// The largest payload on a multiplexed stream. Larger requests use unary RPCs, to avoid head-of-line blocking and
/// shared failures.
pub(crate) const SHARED_BYTES_MAX: usize = 256 << 10;

/// The reason why an attempt failed.
#[derive(Debug)]
pub(crate) enum CallFailure {
    /// A unary call failed with this status.
    Status(Status),
    /// The unary retry of a request failed with this status. The original may have reached the node on a stream.
    RepeatStatus(Status),
    /// The node sent an error for this request on the stream. It is converted to a gRPC status later, outside the
    /// stream's lock.
    Refused(Box<pb::Error>),
    /// The node's result on the stream contains neither a response nor an error.
    Malformed,
    /// The stream ended before the result came.
    Ended {
        end: StreamEnd,
        /// Whether the request may have reached the node.
        sent: bool,
    },
    /// The attempt timed out.
    TimedOut {
        /// Whether the request may have reached the node.
        sent: bool,
    },
    /// Another call with the same session and sequence number is on the stream.
    KeyInUse,
}

/// How a stream ended.
#[derive(Debug, Clone)]
pub(crate) struct StreamEnd {
    pub(crate) status: Status,
    /// Whether the node had accepted the stream. If not, `status` applies to each call on it.
    pub(crate) begun: bool,
}

/// A gRPC stream that multiplexes many calls to one node. Dropping the lane closes the stream.
pub(crate) struct Lane<T: Traffic> {
    shared: Arc<Shared<T>>,
    reader: AbortHandle,
}

/// State shared by the calls, the task that writes requests, and the task that reads results.
struct Shared<T: Traffic> {
    ledger: Mutex<Ledger<T>>,
    /// Wakes the transport's task when there are requests to send.
    writer: AtomicWaker,
    /// Notified when a new call has an earlier deadline than all others.
    earlier_deadline: Notify,
    usable: AtomicBool,
}

impl<T: Traffic> Drop for Lane<T> {
    fn drop(&mut self) {
        self.reader.abort();
        self.shared.close(StreamEnd { status: Status::cancelled("the stream is no longer used"), begun: true });
    }
}

impl<T: Traffic> Lane<T> {
    /// Opens the stream in the background. Calls can be queued immediately. The stream closes after being idle for
    /// `idle_max`.
    pub(crate) fn open(channel: CallChannel, idle_max: Duration) -> Self {
        let shared = Arc::new(Shared::new());
        let reader = tokio::spawn(stream::run(Arc::clone(&shared), channel, idle_max)).abort_handle();
        Self { shared, reader }
    }

    /// Whether new calls may use the stream.
    pub(crate) fn is_usable(&self) -> bool {
        self.shared.usable.load(Ordering::Acquire)
    }

    /// Queues `request` for the stream. It times out at `limit`, but may still get a [`PendingCall::late_result`].
    pub(crate) fn call(&self, request: T::Request, limit: Instant) -> Result<PendingCall<T>, CallFailure> {
        let (reply, result) = oneshot::channel();
        let (number, earlier_deadline) = self.shared.ledger().submit(request, limit, reply)?;
        self.shared.writer.wake();
        if earlier_deadline {
            self.shared.earlier_deadline.notify_one();
        }
        Ok(PendingCall { shared: Arc::clone(&self.shared), number: Some(number), result })
    }
}

/// The pending result of a call on a stream. If this is dropped, the result is discarded.
pub(crate) struct PendingCall<T: Traffic> {
    shared: Arc<Shared<T>>,
    /// The call's id in the stream's [`Ledger`]. `None` once the final result has arrived.
    number: Option<u64>,
    result: oneshot::Receiver<Result<T::Response, CallFailure>>,
}

impl<T: Traffic> PendingCall<T> {
    /// Returns a future for the response to a call that timed out after its request was sent. `None` for other calls.
    pub(crate) fn late_result(mut self) -> Option<PendingResponse<T::Response>> {
        let number = self.number?;
        self.result = self.shared.ledger().late_results.remove(&number)?;
        Some(Box::pin(self))
    }
}

impl<T: Traffic> Future for PendingCall<T> {
    type Output = Result<T::Response, CallFailure>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(Pin::new(&mut self.result).poll(context));
        let result = result.expect("the ledger answers every call before it forgets it");
        if !matches!(result, Err(CallFailure::TimedOut { sent: true })) {
            self.number = None;
        }
        Poll::Ready(result)
    }
}

impl<T: Traffic> Drop for PendingCall<T> {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            self.result.close(); // From now on, the ledger keeps no late result for this call.
            self.shared.ledger().give_up(number);
        }
    }
}

impl<T: Traffic> Shared<T> {
    fn new() -> Self {
        let (ledger, writer) = (Mutex::new(Ledger::new()), AtomicWaker::new());
        Self { ledger, writer, earlier_deadline: Notify::new(), usable: AtomicBool::new(true) }
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger<T>> {
        self.ledger.lock().expect("no code panics while it holds the ledger")
    }

    /// Closes the stream and fails all its pending calls with `end`. Idempotent.
    fn close(&self, end: StreamEnd) {
        self.usable.store(false, Ordering::Release);
        let missed = self.ledger().close(end);
        Self::deliver(missed);
        self.writer.wake();
    }

    fn deliver(results: impl IntoIterator<Item = ReadyResult<T>>) {
        for (reply, result) in results {
            let _ = reply.send(result); // This fails only if the caller has gone.
        }
    }
}
