//! Formats event batches as server-sent events, and coalesces ready text into larger response chunks.

use std::{
    io,
    task::{Poll, ready},
};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use replicator_proto::replicator::v1::{self as pb, subscribe_response::Item};

use super::{
    super::{compression::BYTES_MIN, watch::watched_text},
    Message, Text, event_text,
};
use crate::subscribe::{Delivery, Event, EventBatch};

/// Size at which coalescing into a response chunk stops.
const PART_BYTES: usize = 32 << 10;

/// The text formats of an event. Each is rendered once and shared by all subscribers.
#[derive(Clone, Copy)]
pub(in crate::http) enum Form {
    /// For `/v1/events`.
    Event,
    /// For `/v1/watch`.
    Watched,
}

impl Form {
    fn write(self, response: pb::SubscribeResponse) -> String {
        match self {
            Self::Event => event_text(response),
            Self::Watched => watched_text(response),
        }
    }
}

/// Formats a subscription message, keeping only the `wanted` events. Formatting is lazy, because a text isn't charged
/// to the memory budget until the client reads it.
pub(in crate::http) fn texts_of(message: Message, form: Form, wanted: impl Fn(Event<'_>) -> bool) -> Texts {
    let (single, batch) = match message {
        Ok(Delivery::Events(mut batch)) => {
            batch.retain(wanted);
            (None, Some(batch))
        }
        Ok(Delivery::Progress(at)) => {
            (Some(Ok(form.write(pb::SubscribeResponse { item: Some(Item::Progress(at)) }))), None)
        }
        Err(status) => (Some(Err(io::Error::other(status.message().to_owned()))), None),
    };
    stream::iter(MessageTexts { single, batch, form, next: 0 })
}

pub(in crate::http) type Texts = stream::Iter<MessageTexts>;

/// Iterator over the texts of a subscription message.
///
/// Short events are joined into texts below the compression threshold `BYTES_MIN`. A long event is a text of its own,
/// so that it is identical in all streams and compressed only once.
pub(in crate::http) struct MessageTexts {
    single: Option<Text>,
    batch: Option<EventBatch>,
    form: Form,
    /// Index of the next event of `batch` to format.
    next: usize,
}

impl Iterator for MessageTexts {
    type Item = Text;

    fn next(&mut self) -> Option<Text> {
        let Some(batch) = &self.batch else { return self.single.take() };
        let (form, mut joined) = (self.form, String::new());
        while let Some(event) = batch.get(self.next) {
            let text = event.text(form as usize, |response| form.write(response));
            if !joined.is_empty() && joined.len() + text.len() >= BYTES_MIN {
                break;
            }
            joined.push_str(&text);
            self.next += 1;
        }
        (!joined.is_empty()).then_some(Ok(joined))
    }
}

/// Coalesces the chunks that are ready at the same time, until `PART_BYTES` is reached. Never delays a chunk.
pub(super) fn join_ready(parts: impl Stream<Item = io::Result<Bytes>>) -> impl Stream<Item = io::Result<Bytes>> {
    let (mut parts, mut failure) = (Box::pin(parts.fuse()), None);
    stream::poll_fn(move |cx| {
        if let Some(error) = failure.take() {
            return Poll::Ready(Some(Err(error)));
        }
        let first = match ready!(parts.poll_next_unpin(cx)) {
            Some(Ok(first)) => first,
            end => return Poll::Ready(end),
        };
        let (mut bytes, mut later) = (first.len(), Vec::new());
        while bytes < PART_BYTES
            && failure.is_none()
            && let Poll::Ready(Some(part)) = parts.poll_next_unpin(cx)
        {
            match part {
                Ok(part) => {
                    bytes += part.len();
                    later.push(part);
                }
                Err(error) => failure = Some(error),
            }
        }
        if later.is_empty() {
            return Poll::Ready(Some(Ok(first)));
        }
        later.insert(0, first);
        Poll::Ready(Some(Ok(later.concat().into())))
    })
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn ready_parts_are_joined_up_to_a_size_and_precede_an_error() {
        let long = "x".repeat(PART_BYTES);
        let parts = ["a", &long, "b", "c"].map(|part| Ok(Bytes::from(part.to_owned())));
        let parts = stream::iter(parts).chain(stream::iter([Err(io::Error::other("ended")), Ok("d".into())]));
        let mut joined = Box::pin(join_ready(parts.chain(stream::pending())));
        let mut next = || joined.next().now_or_never().flatten().map(Result::ok);
        assert_eq!(next(), Some(Some(format!("a{long}").into())));
        assert_eq!(
            [next(), next(), next(), next()],
            [Some(Some("bc".into())), Some(None), Some(Some("d".into())), None]
        );
    }
}
