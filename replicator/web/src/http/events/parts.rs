//! Turns batches of events into text, and sends everything that is ready as one part of the response.

use std::{
    io,
    task::{Poll, ready},
    vec,
};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use replicator_proto::replicator::v1::{self as pb, subscribe_response::Item};

use super::{
    super::{compression::BYTES_MIN, watch::watched_text},
    Message, Text, event_text,
};
use crate::subscribe::{Delivery, Event};

/// Size at which nothing more is added to a part of the response.
const PART_BYTES: usize = 32 << 10;

/// The forms of an event's text. Each is written once for all subscribers.
#[derive(Clone, Copy)]
pub(in crate::http) enum Form {
    /// For `/v1/events`.
    Event,
    /// For `/v1/watch`.
    Watched,
}

/// Formats a message of a subscription, with those of its events that are `wanted`.
///
/// Short events are joined to texts that are still too short to be compressed. A long event is a text of its own, so
/// that it is compressed once for all streams, whatever else they get with it.
pub(in crate::http) fn texts_of(
    message: Message,
    form: Form,
    wanted: impl Fn(Event<'_>) -> bool,
) -> stream::Iter<vec::IntoIter<Text>> {
    let write = match form {
        Form::Event => event_text,
        Form::Watched => watched_text,
    };
    let mut texts: Vec<Text> = Vec::new();
    match message {
        Ok(Delivery::Events(batch)) => {
            for event in batch.events().filter(|event| wanted(*event)) {
                let text = event.text(form as usize, write);
                match texts.last_mut() {
                    Some(Ok(last)) if last.len() + text.len() < BYTES_MIN => last.push_str(&text),
                    _ => texts.push(Ok(text.into_owned())),
                }
            }
        }
        Ok(Delivery::Progress(at)) => texts.push(Ok(write(pb::SubscribeResponse { item: Some(Item::Progress(at)) }))),
        Err(status) => texts.push(Err(io::Error::other(status.message().to_owned()))),
    }
    stream::iter(texts)
}

/// Joins the parts that are ready at the same time. No part waits for a later one.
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
