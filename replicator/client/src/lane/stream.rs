//! The two directions of a stream: requests out, results in.

use std::{
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll},
    time::Duration,
};

use futures::Stream;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Status;

use super::{Shared, StreamEnd, Traffic};
use crate::channel::CallChannel;

/// The stream of outgoing request batches. The transport polls it when flow control allows another message.
pub(crate) struct Outgoing<T: Traffic> {
    shared: Arc<Shared<T>>,
    /// Whether this task has already yielded since the queue was last empty.
    yielded: bool,
}

impl<T: Traffic> Outgoing<T> {
    pub(super) fn new(shared: Arc<Shared<T>>) -> Self {
        Self { shared, yielded: false }
    }
}

impl<T: Traffic> Stream for Outgoing<T> {
    type Item = Vec<(u64, T::Request)>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { shared, yielded } = &mut *self;
        let mut ledger = shared.ledger();
        if ledger.end.is_some() {
            return Poll::Ready(None);
        }
        if ledger.queue.is_empty() {
            *yielded = false;
            // Registered under the ledger's lock, so that no later request misses the waker.
            shared.writer.register(context.waker());
            return Poll::Pending;
        }
        // Other callers may be runnable but not have queued their requests yet. Yield once, so that their requests join
        // this batch. A lone call is never delayed.
        if !*yielded && ledger.is_busy() {
            *yielded = true;
            drop(ledger);
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(Some(ledger.take()))
    }
}

/// Drop guard that closes the stream when its task ends, including by a panic or runtime shutdown.
struct Closing<T: Traffic> {
    shared: Arc<Shared<T>>,
    end: StreamEnd,
}

impl<T: Traffic> Drop for Closing<T> {
    fn drop(&mut self) {
        self.shared.close(self.end.clone());
    }
}

pub(super) async fn run<T: Traffic>(shared: Arc<Shared<T>>, channel: CallChannel, idle_max: Duration) {
    let end = StreamEnd { status: Status::cancelled("the stream's task has ended"), begun: false };
    let mut closing = Closing { shared: Arc::clone(&shared), end };
    closing.end.status = tokio::select! {
        status = read(&shared, channel, &mut closing.end.begun) => status,
        () = expire(&shared, idle_max) => Status::cancelled("no call has used the stream for a while"),
    };
}

/// Opens the stream, and delivers results until it ends.
async fn read<T: Traffic>(shared: &Arc<Shared<T>>, channel: CallChannel, begun: &mut bool) -> Status {
    let mut incoming = match T::open(channel, Outgoing::new(Arc::clone(shared))).await {
        Ok(opened) => opened.into_inner(),
        Err(status) => return status,
    };
    *begun = true;
    let mut ready = Vec::new();
    loop {
        match incoming.message().await {
            Ok(Some(reply)) => {
                shared.ledger().settle(reply, &mut ready);
                Shared::<T>::deliver(ready.drain(..));
                // Yields now and then, so that timeouts are handled even if results arrive without a pause.
                tokio::task::consume_budget().await;
            }
            Ok(None) => return Status::unavailable("the node ended the stream"),
            Err(status) => return status,
        }
    }
}

/// Fails calls whose deadline has passed with a timeout error. Returns once the stream has been idle for `idle_max`.
async fn expire<T: Traffic>(shared: &Shared<T>, idle_max: Duration) {
    loop {
        let expiry = shared.ledger().expiry;
        let earlier_deadline = shared.earlier_deadline.notified();
        match expiry {
            None => {
                if timeout(idle_max, earlier_deadline).await.is_err() && !shared.ledger().has_overdue_calls() {
                    return;
                }
            }
            // Another call has an earlier deadline now.
            Some(expiry) if timeout_at(expiry, earlier_deadline).await.is_ok() => {}
            Some(_) => {
                let mut ledger = shared.ledger();
                let missed = ledger.expired(Instant::now());
                if ledger.is_full() {
                    shared.usable.store(false, Ordering::Release);
                }
                drop(ledger);
                Shared::<T>::deliver(missed);
            }
        }
    }
}
