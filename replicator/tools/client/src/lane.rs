//! A stream to a node that many calls share: requests that are ready at the same time travel in one message, and so do
//! their results. A unary call costs ten times as much.
//!
//! All sessions and queries of a client share one stream per node, if [`crate::ClientBuilder::streams`] is on, or if
//! [`optional`] chooses so. A pipeline has a stream of its own. A call adds its request to the [`Ledger`] and waits. The transport's task takes
//! requests from there as fast as the node reads them ([`stream::Outgoing`]). One task per stream delivers the results
//! and the timeouts ([`stream::run`]). Calls have neither a task nor a timer of their own, as a timer per call would
//! make calls half as expensive again.
//!
//! *Invariant:* a call only gets the node's result for its own request. Two calls with the same key are never on a
//! stream at once, and the key of an abandoned call stays in use until the node has answered it.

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
use crate::{channel::CallChannel, race::PendingAnswer};

/// The largest payload on a shared stream. A larger request uses a unary call, so that others neither wait for it nor
/// fail with it.
pub(crate) const SHARED_BYTES_MAX: usize = 256 << 10;

/// Why a call has no result.
#[derive(Debug)]
pub(crate) enum CallFailure {
    /// A unary call failed with this status.
    Status(Status),
    /// A unary call failed with this status, after its request may have reached the node on a stream.
    RepeatStatus(Status),
    /// The node answered on the stream with an error. It is converted to a gRPC status later, when the stream's ledger
    /// is no longer locked.
    Refused(Box<pb::Error>),
    /// The node's answer on the stream is neither a response nor an error.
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
    /// Whether the stream was open. If not, the status applies to each call on it.
    pub(crate) begun: bool,
}

/// A stream that calls share. Dropping this closes the stream.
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
    /// Opens the stream in the background. Calls can begin at once. The stream ends when no call has waited for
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
    /// The call's number in the ledger. None once the result has arrived.
    number: Option<u64>,
    result: oneshot::Receiver<Result<T::Answer, CallFailure>>,
}

impl<T: Traffic> PendingCall<T> {
    /// The result that is still to come for a call that has timed out after its request was sent.
    pub(crate) fn late_result(mut self) -> Option<PendingAnswer<T::Answer>> {
        let number = self.number?;
        self.result = self.shared.ledger().late_results.remove(&number)?;
        Some(Box::pin(self))
    }
}

impl<T: Traffic> Future for PendingCall<T> {
    type Output = Result<T::Answer, CallFailure>;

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

    /// Ends the stream, and all its calls with the error `end`. Does nothing if the stream has ended already.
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
