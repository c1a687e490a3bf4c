//! Passes messages from the task of a stream to its response, and counts what piles up while the client doesn't read.

use std::{
    pin::pin,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;

use super::CallMemory;

/// The most messages in the queue.
const MESSAGES_MAX: usize = 16;
/// With more bytes in the queue, the task waits until the queue is empty.
const QUEUED_BYTES_MAX: usize = 64 << 10;
/// A stream whose task waits for this long is stalled. Shorter waits aren't counted: they occur when one event is sent
/// to many subscribers, which share its memory.
const STALLED_AFTER: Duration = Duration::from_secs(1);

/// The sending end of a stream's queue.
pub(crate) struct Outbox<T> {
    sender: mpsc::Sender<T>,
    /// The size of the messages that were sent since the queue was last empty.
    queued_bytes: AtomicUsize,
    memory: CallMemory,
}

impl<T> Outbox<T> {
    pub(crate) fn new(memory: CallMemory) -> (Self, ReceiverStream<T>) {
        let (sender, receiver) = mpsc::channel(MESSAGES_MAX);
        (Self { sender, queued_bytes: AtomicUsize::new(0), memory }, ReceiverStream::new(receiver))
    }

    /// Sends a message of `bytes` bytes. `backlog_bytes` is how much may pile up elsewhere while the task waits. Returns
    /// None if the client has disconnected, or is disconnected because a stalled stream doesn't fit into the memory.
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
        // Ending the task wouldn't free the queue, which belongs to the response.
        let held = self.memory.hold_more(queued_bytes + backlog_bytes);
        let _held = held.inspect_err(|_| self.memory.evict_connection()).ok()?;
        sent.await
    }

    /// Completes when the client has disconnected.
    pub(crate) async fn closed(&self) {
        self.sender.closed().await;
    }
}
