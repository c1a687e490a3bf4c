//! A bounded queue from a stream's task to its response body. Accounts the memory that accumulates while the client
//! doesn't read.

use std::{
    pin::pin,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;

use super::CallMemory;

/// Capacity of the queue, in messages.
const MESSAGES_MAX: usize = 16;
/// Once more bytes than this have been queued since the queue was last empty, [`Outbox::send`] waits for it to drain.
const QUEUED_BYTES_MAX: usize = 64 << 10;
/// A stream counts as stalled once a send has blocked for this long. Shorter waits aren't accounted: they occur when an
/// event fans out to many subscribers, which share its memory.
const STALLED_AFTER: Duration = Duration::from_secs(1);

/// The sending end of a stream's queue.
pub(crate) struct Outbox<T> {
    sender: mpsc::Sender<T>,
    /// Total size of the messages queued since the queue was last empty.
    queued_bytes: AtomicUsize,
    memory: CallMemory,
}

impl<T> Outbox<T> {
    pub(crate) fn new(memory: CallMemory) -> (Self, ReceiverStream<T>) {
        let (sender, receiver) = mpsc::channel(MESSAGES_MAX);
        (Self { sender, queued_bytes: AtomicUsize::new(0), memory }, ReceiverStream::new(receiver))
    }

    /// Queues a `message` of size `bytes`, with backpressure. If the stream stalls, reserves client memory for the
    /// queue plus `backlog_bytes`, the most that can accumulate elsewhere meanwhile. Returns `None` if the client has
    /// disconnected, or if that reservation fails, which closes the connection.
    pub(crate) async fn send(&self, message: T, bytes: usize, backlog_bytes: usize) -> Option<()> {
        let is_empty = self.sender.capacity() == MESSAGES_MAX;
        let queued_bytes = bytes + if is_empty { 0 } else { self.queued_bytes.load(Relaxed) };
        self.queued_bytes.store(queued_bytes, Relaxed);
        let mut sent = pin!(async {
            self.sender.send(message).await.ok()?;
            if queued_bytes > QUEUED_BYTES_MAX {
                drop(self.sender.reserve_many(MESSAGES_MAX).await.ok()?);
            }
            Some(())
        });
        if let Ok(sent) = timeout(STALLED_AFTER, &mut sent).await {
            return sent;
        }
        // If the reservation fails, close the connection. Ending only the task wouldn't free the queue, which the
        // response body owns.
        let held = self.memory.hold_more(queued_bytes + backlog_bytes);
        let _held = held.inspect_err(|_| self.memory.evict_connection()).ok()?;
        sent.await
    }

    /// Completes when the client has disconnected.
    pub(crate) async fn closed(&self) {
        self.sender.closed().await;
    }
}
