//! Subscriptions to the events that the module pushes: ordered, deduplicated, and resumed across nodes.

use std::{fmt, sync::Mutex};

use bytes::Bytes;
use futures::{
    Stream, StreamExt as _,
    stream::{self, BoxStream},
};
use replicator_proto::replicator::v1::{self as pb, subscribe_response::Item};
use replicator_types::{Lineage, LogIndex};
use tonic::Streaming;

use crate::{
    call::unary,
    channel::CallChannel,
    client::{Client, service},
    error::{Error, Result},
    race::PendingResponse,
    resumed::{Progress, Resumed},
};

/// A position in the events of a cluster's history, such as that of the last event seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cursor {
    /// The id of the cluster history that the event belongs to. A restore or recovery changes it.
    pub lineage: Lineage,
    /// The log index of the event.
    pub log_index: LogIndex,
    /// The event's position among the events of the same log entry.
    pub ordinal: u32,
}

impl From<pb::Cursor> for Cursor {
    fn from(cursor: pb::Cursor) -> Self {
        Self { lineage: Lineage(cursor.lineage), log_index: LogIndex(cursor.log_index), ordinal: cursor.ordinal }
    }
}

impl From<Cursor> for pb::Cursor {
    fn from(cursor: Cursor) -> Self {
        Self { lineage: cursor.lineage.0, log_index: cursor.log_index.0, ordinal: cursor.ordinal }
    }
}

/// An event that the module pushed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Push {
    /// The event's position. Give it to [`Client::subscribe`] to continue after the event.
    pub cursor: Cursor,
    /// The topic to which the event was pushed; empty if it was pushed to the session.
    pub topic: String,
    /// The content of the event.
    pub payload: Bytes,
}

/// An event of a subscription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// An event from the log. These events are kept, and delivered in order and at least once.
    Push(Push),
    /// An event that the module pushed during a query. It is delivered at most once, only to current subscribers, and
    /// in no particular order. It has no log position, so it doesn't advance the cursor.
    Ephemeral {
        /// The topic to which the event was pushed; empty if it was pushed to the session.
        topic: String,
        /// The content of the event.
        payload: Bytes,
    },
}

/// The events of a session and of topics. Made by [`Client::subscribe`].
///
/// If the node fails, the subscription resumes at another node after the last event returned. So each event is returned
/// once and in order, as long as the cluster retains it. A restarted process resumes from its last saved cursor, so
/// across restarts delivery is at least once.
///
/// ```no_run
/// # async fn example(client: replicator_client::Client) -> replicator_client::Result<()> {
/// let mut events = client.subscribe(None, ["news"], None);
/// while let Some(push) = events.next().await {
///     let push = push?;
///     println!("{:?}: {:?}", push.cursor, push.payload);
/// }
/// # Ok(())
/// # }
/// ```
///
/// With ephemeral events, such as "bob is typing":
///
/// ```no_run
/// # async fn example(client: replicator_client::Client) -> replicator_client::Result<()> {
/// use replicator_client::Event;
///
/// let mut events = client.subscribe(None, ["news"], None);
/// while let Some(event) = events.next_event().await {
///     match event? {
///         Event::Push(push) => println!("{:?}: {:?}", push.cursor, push.payload),
///         Event::Ephemeral { topic, payload } => println!("passing, on {topic}: {payload:?}"),
///     }
/// }
/// # Ok(())
/// # }
/// ```
pub struct Subscription {
    cursor: Option<Cursor>,
    /// Whether a node has confirmed the subscription's start.
    established: bool,
    /// The events, each with the cursor after it. Reconnecting is part of this stream, so it survives the cancellation
    /// of [`Subscription::next`]. The mutex is never locked; it only makes the type `Sync`.
    arrivals: Mutex<BoxStream<'static, (Result<Arrival>, Option<Cursor>)>>,
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").field("cursor", &self.cursor).finish_non_exhaustive()
    }
}

/// A subscription's parameters, and the cursor after the last event received.
struct Events {
    session_id: Bytes,
    topics: Vec<String>,
    cursor: Option<Cursor>,
}

enum Arrival {
    Event(Event),
    Progress,
}

impl Subscription {
    pub(crate) fn new(client: Client, session_id: Bytes, topics: Vec<String>, cursor: Option<Cursor>) -> Self {
        let events = Resumed::new(client, Events { session_id, topics, cursor });
        let arrivals = stream::unfold(Some(events), async |events| {
            let mut events = events?;
            let arrival = events.next().await;
            // Only `Error::Unavailable` is retryable. Other errors end the stream.
            let goes_on = matches!(arrival, Ok(_) | Err(Error::Unavailable { .. }));
            Some(((arrival, events.progress.cursor), goes_on.then_some(events)))
        });
        Self { cursor, established: false, arrivals: Mutex::new(arrivals.fuse().boxed()) }
    }

    /// Waits for the next event from the log, skipping ephemeral events. Returns `None` after a fatal error.
    ///
    /// Cancel safe: dropping the future, as in `select!`, loses no event.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no node serves the subscription before the client's deadline; the next call retries.
    /// [`Error::CursorExpired`], [`Error::SessionExpired`], [`Error::LineageMismatch`] and other errors are fatal.
    pub async fn next(&mut self) -> Option<Result<Push>> {
        loop {
            match self.next_event().await? {
                Ok(Event::Push(push)) => return Some(Ok(push)),
                Ok(Event::Ephemeral { .. }) => {}
                Err(error) => return Some(Err(error)),
            }
        }
    }

    /// Waits for the next event, from the log or ephemeral. Returns `None` after a fatal error.
    ///
    /// Cancel safe: dropping the future, as in `select!`, loses no event.
    ///
    /// # Errors
    /// As [`Subscription::next`].
    pub async fn next_event(&mut self) -> Option<Result<Event>> {
        loop {
            match self.arrival().await? {
                Ok(Arrival::Event(event)) => return Some(Ok(event)),
                Ok(Arrival::Progress) => {}
                Err(error) => return Some(Err(error)),
            }
        }
    }

    /// Waits until a node has confirmed the start of the subscription, so that no later event is missed. Returns at
    /// once if a node has confirmed it already.
    ///
    /// # Errors
    /// As [`Subscription::next`].
    pub async fn established(&mut self) -> Result<Cursor> {
        loop {
            if let (true, Some(cursor)) = (self.established, self.cursor) {
                return Ok(cursor);
            }
            let ended = || Error::Protocol { message: "the subscription has ended".into() };
            match self.arrival().await.ok_or_else(ended)?? {
                // Drops ephemeral events, because those before the confirmation may be missed anyway.
                Arrival::Progress | Arrival::Event(Event::Ephemeral { .. }) => {}
                Arrival::Event(Event::Push(push)) => {
                    return Err(Error::Protocol {
                        message: format!("an event at {:?} came before any progress", push.cursor),
                    });
                }
            }
        }
    }

    /// The position up to which all events have been returned.
    #[must_use]
    pub fn cursor(&self) -> Option<Cursor> {
        self.cursor
    }

    /// The subscription as a [`Stream`].
    pub fn into_stream(self) -> impl Stream<Item = Result<Push>> + Send {
        stream::unfold(self, async |mut subscription| subscription.next().await.map(|item| (item, subscription)))
    }

    /// Waits for the next event or progress message. None if the subscription has ended.
    async fn arrival(&mut self) -> Option<Result<Arrival>> {
        let arrivals = self.arrivals.get_mut().expect("nobody locks it");
        let (arrival, cursor) = arrivals.next().await?;
        self.cursor = cursor;
        self.established |= matches!(arrival, Ok(Arrival::Progress));
        Some(arrival)
    }
}

impl Progress for Events {
    type Message = pb::SubscribeResponse;
    type Item = Arrival;

    fn open(&self, channel: CallChannel) -> PendingResponse<Streaming<pb::SubscribeResponse>> {
        let request = pb::SubscribeRequest {
            session_id: self.session_id.clone(),
            topics: self.topics.clone(),
            after: self.cursor.map(Into::into),
        };
        unary(async move { service(channel).subscribe(request).await })
    }

    /// Handles a message, and advances the cursor. None if the event was seen before, or is of a later protocol
    /// version.
    fn take(&mut self, message: pb::SubscribeResponse) -> Option<Arrival> {
        match message.item? {
            Item::Progress(progress) => {
                let progress = Cursor::from(progress);
                self.cursor = self.cursor.max(Some(progress));
                Some(Arrival::Progress)
            }
            Item::Ephemeral(pb::EphemeralPush { topic, payload }) => {
                Some(Arrival::Event(Event::Ephemeral { topic, payload }))
            }
            Item::Push(pb::Push { cursor, topic, payload }) => {
                let cursor = Cursor::from(cursor.unwrap_or_default());
                if self.cursor.is_some_and(|last| cursor <= last) {
                    return None;
                }
                self.cursor = Some(cursor);
                Some(Arrival::Event(Event::Push(Push { cursor, topic, payload })))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn dropped_call_does_not_cancel_the_connection() {
        let begun = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&begun);
        let connect = move |_| {
            counted.fetch_add(1, Ordering::Relaxed);
            std::future::pending()
        };
        let client = Client::builder().endpoints(["a:1"]).connect_with(connect).build().unwrap();
        let mut events = client.subscribe(None, ["t"], None);
        for _ in 0..3 {
            assert!(events.next().now_or_never().is_none());
        }
        assert_eq!(begun.load(Ordering::Relaxed), 1);
    }
}
