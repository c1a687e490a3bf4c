//! Tests the JSON that tools show for the chat's bytes.

use chat_module::Chat;
use prost::Message as _;
use replicator_proto::chat::v1::{
    ChatPush, ChatRequest, Message, Quote, Reaction, Upload, chat_push::Event, chat_request::Action,
};
use serde_json::{Value, json};
use statemachine::{SessionId, Shown, StateMachine, testing::records};

use crate::world::{World, login, post, send};

fn show(shown: Shown<'_>) -> Value {
    serde_json::from_str(&Chat::show(shown).unwrap_or_else(|| panic!("{shown:?} isn't shown")))
        .expect("the text is JSON")
}

/// Executes a request, and shows it with its answer and its events for `listener`.
fn shown_call(world: &mut World, session: SessionId, action: Action, listener: SessionId) -> Vec<Value> {
    let request = ChatRequest { action: Some(action.clone()) }.encode_to_vec();
    let outcome = world.outcome(session, action);
    let call = [Shown::Request(&request), Shown::Answer { request: &request, answer: outcome.reply() }];
    call.into_iter().chain(outcome.pushed_to(listener).map(Shown::Event)).map(show).collect()
}

#[test]
fn calls_are_shown_without_signatures_and_contents() {
    let (mut world, [ada, bob]) = World::of(["ada", "bob"]);
    let phone = world.connect();
    let mut call = |session, action| shown_call(&mut world, session, action, bob);
    assert_eq!(
        call(ada, send("bob", "\"hi\"")),
        [
            json!({ "send": { "to": "bob", "text": "\"hi\"" } }),
            json!({ "ok": { "message_id": 1, "conversation": 2, "pushed_to": 1 } }),
            json!({ "message": { "id": 1, "from": "ada", "text": "\"hi\"", "conversation": 1, "unread": true } }),
        ]
    );
    assert_eq!(
        call(phone, login(phone, "bob", "bob")),
        [json!({ "login": { "account": "bob" } }), json!({ "ok": { "account": "bob", "unread": 1 }, "caller": "bob" })]
    );
    let upload = call(ada, Action::Upload(Upload { offset: 0, data: vec![7; 1_000] }));
    assert_eq!(upload[0], json!({ "upload": { "offset": 0, "bytes": 1_000 } }));
    let refused = call(ada, post(99, "anybody?", 0));
    assert_eq!(refused[0], json!({ "post": { "conversation": 99, "text": "anybody?" } }));
    assert!(refused[1]["error"].is_string(), "{refused:?}");
}

#[test]
fn message_is_shown_with_the_other_content_that_it_has() {
    let message = Message {
        id: 2,
        from: "ada".into(),
        mentions: vec!["bob".into()],
        reply_to: Some(Quote { message_id: 1, ..Quote::default() }),
        reactions: vec![Reaction { from: "bob".into(), reaction: "ok".into() }],
        ..Message::default()
    };
    let push = ChatPush::from(Event::Updated(message)).encode_to_vec();
    let quote = json!({ "message_id": 1, "from": "", "text": "" });
    let reactions = json!([{ "from": "bob", "reaction": "ok" }]);
    let expected =
        json!({ "id": 2, "from": "ada", "text": "", "mentions": ["bob"], "reply_to": quote, "reactions": reactions });
    assert_eq!(show(Shown::Event(&push)), json!({ "updated": expected }));
}

#[test]
fn records_are_shown_as_rows_of_collections() {
    let written = records(&crate::snapshot::full().harness.snapshot());
    let rows = written.iter().flat_map(|record| match show(Shown::Record(record)) {
        Value::Array(rows) => rows,
        row => vec![row],
    });
    let rows: Vec<Value> = rows.collect();
    for row in [
        json!({ "accounts": { "id": 1, "name": "ada" } }),
        json!({ "groups": { "id": 4, "name": "us" } }),
        json!({ "reactions": { "message": 3, "from": "ada", "reaction": "ok" } }),
        json!({ "settings": { "key": "operators", "value": "ada" } }),
        json!({ "web_push_keys": {} }),
    ] {
        assert!(rows.contains(&row), "{row} isn't among {rows:#?}");
    }
    assert!(rows.iter().any(|row| row["messages"]["text"] == "unread, and edited" && row["messages"]["from"] == "bob"));
    assert!(rows.iter().any(|row| row["devices"]["name"] == "phone"));
}

#[test]
fn malformed_bytes_are_not_shown() {
    for shown in [Shown::Request(b""), Shown::Request(b"\xff"), Shown::Event(b"x"), Shown::Record(b"\x01\x02")] {
        assert_eq!(Chat::show(shown), None);
    }
}
