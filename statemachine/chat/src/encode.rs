//! Encodes responses and events, and writes them to the state machine's output.

use prost::Message as _;
use replicator_proto::chat::v1::{ChatPush, ChatResponse, chat_response};
use statemachine::{Output, SessionId, TopicId};

const GROWS: &str = "a Vec grows as needed";

pub(crate) fn reply(output: &mut Output, result: chat_response::Result) {
    let response = ChatResponse { result: Some(result) };
    output.reply_with(|list| response.encode(list).expect(GROWS));
}

/// Pushes an event to some sessions, and returns the number of sessions. Doesn't create the event if there are none.
pub(crate) fn push<E: Into<ChatPush>>(
    output: &mut Output,
    sessions: impl IntoIterator<Item = SessionId>,
    event: impl FnOnce() -> E,
) -> u32 {
    output.push_to_each(sessions, |list| event().into().encode(list).expect(GROWS))
}

/// Pushes an event to the subscribers of a topic.
pub(crate) fn push_to_topic(output: &mut Output, topic: TopicId, event: impl Into<ChatPush>) {
    output.push_to_topic(topic, &event.into().encode_to_vec());
}
