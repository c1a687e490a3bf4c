//! Formats a response of the chat module on one line, for `--vote`.
//!
//! A command's normal output omits fields, but servers may differ in any field. So this format lists every non-default
//! field, including fields added to chat.proto later: `logged in (account: "alice", unread: 2)`.

use jiff::Timestamp;
use prost::Message as _;
use replicator_proto::chat::v1::{ChatResponse, GroupChange};
use replicator_terminal::escape;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::account::Reply;

/// Describes an encoded `ChatResponse`.
pub(crate) fn describe_answer(response: &[u8]) -> String {
    let Ok(ChatResponse { result: Some(reply) }) = ChatResponse::decode(response) else {
        return format!("no answer of a chat: {}", describe_bytes(response));
    };
    if let Reply::Error(error) = &reply {
        let code = error.code().as_str_name().trim_start_matches("CHAT_ERROR_CODE_");
        return format!("refused: {} ({code})", escape(&error.message));
    }
    let json = serde_json::to_value(&reply).expect("the messages of chat.proto have only named fields");
    let (name, fields) = json.as_object().and_then(|json| json.iter().next()).expect("serde names the variant");
    format!("{} {}", name.replace('_', " "), describe_value(fields)).trim_end_matches(" ()").to_owned()
}

fn describe_value(value: &Value) -> String {
    match value {
        Value::Object(fields) => {
            let set = fields.iter().filter(|(_, value)| is_set(value));
            format!("({})", set.map(|(name, value)| describe_field(name, value)).collect::<Vec<_>>().join(", "))
        }
        Value::Array(items) => items.iter().map(describe_value).collect::<Vec<_>>().join(" "),
        value => escape(&value.to_string()),
    }
}

fn describe_field(name: &str, value: &Value) -> String {
    let number = value.as_i64();
    let words = |name: &str| name.replace('_', " ");
    if let Some(name) = name.strip_suffix("_us")
        && let Some(time) = number.and_then(|time_us| Timestamp::from_microsecond(time_us).ok())
    {
        return format!("{}: {time}", words(name));
    }
    let special = match name {
        "change" => number
            .and_then(|number| GroupChange::try_from(i32::try_from(number).ok()?).ok())
            .map(|change| change.as_str_name().trim_start_matches("GROUP_CHANGE_").to_lowercase()),
        "data" | "web_push_key" => {
            serde_json::from_value(value.clone()).ok().map(|data: Vec<u8>| describe_bytes(&data))
        }
        _ => None,
    };
    format!("{}: {}", words(name), special.unwrap_or_else(|| describe_value(value)))
}

/// Whether `value` differs from its type's protobuf default.
fn is_set(value: &Value) -> bool {
    !(value.is_null() || *value == 0 || *value == false || *value == "" || value.as_array().is_some_and(Vec::is_empty))
}

/// Summarises `bytes` as their length and a short hash, which is enough to tell different contents apart.
fn describe_bytes(bytes: &[u8]) -> String {
    let hash = base16ct::lower::encode_string(&Sha256::digest(bytes)[..4]);
    format!("{} bytes with the hash {hash}", bytes.len())
}

#[cfg(test)]
mod tests {
    use replicator_proto::chat::v1::{ChatError, ChatErrorCode, Done, FileData, GroupNotice, Message, Messages};

    use super::*;

    fn describe(reply: Reply) -> String {
        describe_answer(&ChatResponse { result: Some(reply) }.encode_to_vec())
    }

    #[test]
    fn description_has_the_fields_that_are_set() {
        let notice = GroupNotice { change: GroupChange::Left.into(), ..GroupNotice::default() };
        let messages = vec![
            Message { text: "hi\u{202e}".into(), time_us: 1_500_000, ..Message::default() },
            Message { notice: Some(notice), ..Message::default() },
        ];
        assert_eq!(
            describe(Reply::Messages(Messages { messages, more: true, ..Messages::default() })),
            r#"messages (messages: (text: "hi\u202e", time: 1970-01-01T00:00:01.5Z) (notice: (change: left)), more: true)"#
        );
        assert_eq!(describe(Reply::Done(Done {})), "done");
    }

    #[test]
    fn error_is_described_by_its_message_and_code() {
        let error = ChatError { code: ChatErrorCode::Blocked.into(), message: "go\naway".into() };
        assert_eq!(describe(Reply::Error(error)), r"refused: go\naway (BLOCKED)");
    }

    #[test]
    fn bytes_are_described_by_their_hash() {
        let part = Reply::FileData(FileData { data: b"abc".to_vec(), bytes: 9 });
        assert_eq!(describe(part), "file data (bytes: 9, data: 3 bytes with the hash ba7816bf)");
        assert_eq!(describe_answer(b"abc"), "no answer of a chat: 3 bytes with the hash ba7816bf");
    }
}
