//! The topic subscriptions of `/v1/watch`. Each topic resumes from its own cursor, and is rejected independently.

use std::{collections::HashMap, time::Instant};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use replicator_machine::PushCursor;
use replicator_node::{Node, NodeError};
use replicator_proto::replicator::v1 as pb;
use replicator_types::Lineage;
use tonic::codegen::http::StatusCode;

use super::{
    answer::HttpError,
    events::{Form, Text, texts_of},
    watch::{add_empty_topic, over_limit, refusal_text, with_end},
};
use crate::{
    DEADLINE, errors,
    subscribe::{TOPICS_MAX, push_cursor, subscribe},
    users::{Guarded, Subscriber},
};

/// The topics of a stream, each with the cursor after which its events are sent. None means only new events.
#[derive(Default)]
struct FollowedTopics(HashMap<String, Option<PushCursor>>);

impl FollowedTopics {
    fn oldest_position(&self) -> Option<PushCursor> {
        self.0.values().flatten().min().copied()
    }

    /// Removes and returns the topics whose cursor precedes `trimmed`, so that their next events may no longer be
    /// retained.
    fn remove_expired(&mut self, trimmed: PushCursor) -> impl Iterator<Item = String> {
        self.0.extract_if(move |_, after| after.is_some_and(|after| after < trimmed)).map(|(topic, _)| topic)
    }

    /// Returns true if `topic` is still followed, and the event is ephemeral (no `cursor`) or after the topic's cursor.
    fn wants(&self, topic: &str, cursor: Option<PushCursor>) -> bool {
        self.0.get(topic).is_some_and(|after| cursor.is_none() || cursor > *after)
    }
}

/// Streams the events of the authorized topics, each from its cursor in `positions`. Starts with the already formatted
/// `refusals`, and sends a `refused` message for each topic that is rejected now or revoked later.
pub(super) async fn follow(
    mut subscriber: Subscriber,
    positions: &HashMap<String, String>,
    mut refusals: String,
) -> Result<impl Stream<Item = Text> + Send + use<>, HttpError> {
    let node = subscriber.node.clone();
    let failed = |error: NodeError| HttpError::from(errors::error_with_details(&node, error));
    let mut refuse = |topic: String, error: &HttpError| refusals += &refusal_text("topic", topic.into(), error);
    for topic in subscriber.topics.split_off(subscriber.topics.len().min(TOPICS_MAX)) {
        refuse(topic, &over_limit(TOPICS_MAX));
    }
    let (mut permission, refused) = subscriber.authorize().await?;
    for (topic, status) in refused {
        refuse(topic, &status.into());
    }
    let mut followed = FollowedTopics::default();
    for topic in permission.topics().iter().cloned() {
        let after = cursor_in(positions.get(&topic))?;
        match after.map_or(Ok(()), |after| node.requests.check_lineage(Lineage(after.lineage))) {
            Ok(()) => {
                followed.0.insert(topic, after.map(push_cursor));
            }
            Err(error @ NodeError::LineageMismatch { .. }) => refuse(topic, &failed(error)),
            Err(error) => return Err(failed(error)),
        }
    }
    // Subscribe from the oldest cursor. If that has expired, reject the affected topics and retry with the rest.
    let events = loop {
        match subscribe(node.clone(), subscriber.memory.clone(), request(&node, &followed), Instant::now() + DEADLINE)
            .await
        {
            Ok(events) => break events,
            Err(NodeError::CursorExpired(expired))
                if followed.oldest_position().is_some_and(|oldest| oldest < expired.trimmed) =>
            {
                let (error, before) = (failed(expired.into()), followed.0.len());
                followed.remove_expired(expired.trimmed).for_each(|topic| refuse(topic, &error));
                assert!(followed.0.len() < before, "none of {before} topics has expired, so the retries never end");
            }
            Err(error) => return Err(failed(error)),
        }
    };
    // Topics without a cursor start at the applied index, even if the stream starts earlier for other topics. The
    // client has read nothing from the stream yet, so it can't miss an event that it relies on.
    let now = PushCursor::end_of(node.requests.applied_index());
    followed.0.values_mut().for_each(|after| *after = after.or(Some(now)));
    permission.retain(|topic| followed.0.contains_key(topic));

    let texts = permission.guard(with_end(events)).flat_map(move |message| match message {
        Guarded::Message(message) => {
            texts_of(message, Form::Watched, |event| followed.wants(event.topic(), event.cursor())).left_stream()
        }
        Guarded::Refused(topic, status) => {
            followed.0.remove(&topic);
            stream::iter([Ok(refusal_text("topic", topic.into(), &status.into()))]).right_stream()
        }
    });
    Ok(stream::iter([Ok(refusals)]).chain(texts))
}

/// Parses a topic's cursor. A missing or empty `position` yields None, which means only new events.
fn cursor_in(position: Option<&String>) -> Result<Option<pb::Cursor>, HttpError> {
    let foreign = |why| HttpError::invalid(StatusCode::BAD_REQUEST, format!("a topic's position: {why}"));
    position.filter(|text| !text.is_empty()).map(|text| text.parse().map_err(foreign)).transpose()
}

fn request(node: &Node, followed: &FollowedTopics) -> pb::SubscribeRequest {
    let mut topics = followed.0.keys().cloned().collect();
    add_empty_topic(&mut topics);
    let lineage = node.requests.lineage().unwrap_or_default().0;
    let after = followed.oldest_position();
    let after = after.map(|at| pb::Cursor { lineage, log_index: at.index.0, ordinal: at.ordinal });
    pb::SubscribeRequest { session_id: Bytes::new(), topics, after }
}

#[cfg(test)]
mod tests {
    use replicator_types::LogIndex;

    use super::*;

    const fn at(index: u64) -> PushCursor {
        PushCursor { index: LogIndex(index), ordinal: 0 }
    }

    #[test]
    fn topics_continue_after_their_own_positions() {
        let positions = [("old", Some(at(3))), ("recent", Some(at(7))), ("new", None)];
        let mut followed = FollowedTopics(positions.map(|(topic, after)| (topic.to_owned(), after)).into());
        assert_eq!(followed.oldest_position(), Some(at(3)));
        assert_eq!(followed.remove_expired(at(5)).collect::<Vec<_>>(), ["old"]);
        assert_eq!(followed.oldest_position(), Some(at(7)));
        assert!(followed.wants("recent", None) && !followed.wants("old", None), "ephemeral events");
        let wants = |topic: &str, index| followed.wants(topic, Some(at(index)));
        assert_eq!(
            [("recent", 7), ("recent", 8), ("new", 1), ("old", 9)].map(|(topic, at)| wants(topic, at)),
            [false, true, true, false]
        );
    }
}
