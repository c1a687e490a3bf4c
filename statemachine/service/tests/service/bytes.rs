//! Tests that bytes travel as base64 or as lists.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use service::{Context, Hosted, SessionId, service, testing::Harness};
use statemachine::StateMachine as _;

#[derive(Default, Serialize, Deserialize)]
struct Drawer {
    files: Vec<Vec<u8>>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Item {
    Hash([u8; 2]),
    Maybe(Option<Vec<u8>>),
    Triple(u32, String, Vec<u8>),
    Numbered(BTreeMap<u32, Vec<u8>>),
    Folder(Vec<Item>),
    Tagged(Tagged),
    Untagged(Untagged),
    Flat {
        #[serde(flatten)]
        inner: Saved,
    },
    Color(u8, u8, u8),
    Set(BTreeSet<u8>),
    Any(Value),
    Large(u128),
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "lowercase")]
enum Tagged {
    File { data: Vec<u8> },
    Text { data: String },
    Scores { data: Vec<u32> },
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
enum Untagged {
    Bytes(Vec<u8>),
    Text(String),
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct Saved {
    data: Vec<u8>,
}

#[service(app = "drawer", schema = 1, events(Saved))]
impl Drawer {
    fn save(&mut self, cx: &mut Context, data: Vec<u8>) -> Result<Vec<u8>, Saved> {
        if self.files.contains(&data) {
            return Err(Saved { data });
        }
        cx.emit("files", &Saved { data: data.clone() });
        cx.after(Duration::from_secs(1), Timer::Copy { data: data.clone() });
        self.files.push(data.clone());
        Ok(data)
    }

    #[timer]
    fn copy(&mut self, data: Vec<u8>) {
        self.files.push(data);
    }

    fn echo(&self, item: Item) -> Item {
        item
    }

    fn count(&self) -> usize {
        self.files.len()
    }

    /// Everybody may follow the files.
    #[topics]
    fn may_follow(&self, topic: String) -> bool {
        topic == "files"
    }
}

fn call(drawer: &mut Harness<Drawer>, request: &Value) -> Result<Value, Value> {
    drawer.call(SessionId::default(), &request.to_string())
}

#[test]
fn bytes_in_any_type_are_taken_in_both_forms_and_returned_as_asked() {
    let mut drawer = Harness::<Drawer>::new();
    let items = |data: Value| {
        json!({ "folder": [
            { "hash": data }, { "maybe": data }, { "maybe": null }, { "triple": [7, "\"],\\", data] },
            { "numbered": { "7": data, "10": data } }, { "folder": [{ "folder": [{ "hash": data }] }] },
            { "flat": { "data": data } }, { "tagged": { "kind": "file", "data": data } },
            // None of the following values changes its form.
            { "tagged": { "kind": "text", "data": "AAAA" } }, { "tagged": { "kind": "scores", "data": [1, 2] } },
            { "untagged": "AAAA" }, { "untagged": [1, 2] }, { "color": [1, 2, 3] }, { "set": [1, 2] },
            { "any": { "data": [1, 2], "hash": "AAAA" } },
        ] })
    };
    let (lists, base64) = (items(json!([0, 255])), items(json!("AP8=")));
    for item in [&lists, &base64] {
        for (arguments, expected) in [
            (json!({ "item": item }), &lists),
            (json!([item]), &lists),
            (json!({ "$base64": false, "item": item }), &lists),
            (json!({ "$base64": true, "item": item }), &base64),
        ] {
            assert_eq!(call(&mut drawer, &json!({ "echo": arguments })).as_ref(), Ok(expected), "{arguments}");
        }
    }
    assert_eq!(call(&mut drawer, &json!({ "count": { "$base64": true } })), Ok(json!(0)));
}

#[test]
fn version_without_bytes_serves_the_client_of_a_version_with_them() {
    #[derive(Default, Serialize, Deserialize)]
    struct Bare(u32);
    #[service(app = "drawer")]
    impl Bare {
        fn add(&mut self, amount: u32) -> u32 {
            self.0 += amount;
            self.0
        }
    }
    let mut bare = Harness::<Bare>::new();
    for _ in 0..2 {
        let request = r#"{"$once":"k","add":{"$base64":true,"amount":2}}"#;
        assert_eq!(bare.call(SessionId::default(), request), Ok(2));
    }
}

#[test]
fn each_byte_keeps_its_value() {
    let (mut drawer, all) = (Harness::<Drawer>::new(), Vec::from_iter(0..=u8::MAX));
    let base64 = call(&mut drawer, &json!({ "save": { "$base64": true, "data": all } })).unwrap();
    assert!(base64.is_string(), "{base64}");
    assert_eq!(call(&mut drawer, &json!({ "echo": [{ "maybe": base64 }] })), Ok(json!({ "maybe": all })));
}

#[test]
fn translation_keeps_large_integers() {
    let mut drawer = statemachine::testing::Harness::<Hosted<Drawer>>::new(b"").unwrap();
    let item = format!(r#"{{"folder":[{{"large":{}}},{{"maybe":"AP8="}}]}}"#, u128::MAX);
    let request = format!(r#" {{ "echo" : {{ "item" : {item} , "$base64" : true }} }} "#);
    let outcome = drawer.query(SessionId::default(), request.as_bytes());
    assert_eq!(String::from_utf8_lossy(outcome.reply()), format!(r#"{{"ok":{item}}}"#));
}

#[test]
fn each_dialect_of_base64_is_taken() {
    for (text, bytes, standard) in [
        ("", &[][..], ""),
        ("+w==", &[251], "+w=="),
        ("-w", &[251], "+w=="),
        ("-_8", &[251, 255], "+/8="),
        ("+/8A", &[251, 255, 0], "+/8A"),
        ("Zm9v\r\nYg==\n", b"foob", "Zm9vYg=="),
    ] {
        let mut drawer = Harness::<Drawer>::new();
        assert_eq!(call(&mut drawer, &json!({ "save": { "$base64": true, "data": text } })), Ok(json!(standard)));
        assert_eq!(drawer.state().files, [bytes]);
    }
}

#[test]
fn invalid_base64_is_rejected_with_its_place() {
    let mut drawer = Harness::<Drawer>::new();
    for (text, why) in [
        ("AAü", "character 3 is 'ü'"),
        ("AA A", "character 3 is ' '"),
        ("AA\nAü", "character 5 is 'ü'"),
        ("AA==AA==", "character 3 is '='"),
        ("data:image/png;base64,AAAA", "character 5 is ':'"),
        ("AAAAA", "it ends in the middle of a byte"),
    ] {
        let request = json!({ "echo": { "item": { "folder": [{ "maybe": null }, { "maybe": text }] } } });
        assert_eq!(
            call(&mut drawer, &request),
            Err(json!(format!("echo.item.folder[1].maybe isn't valid base64: {why}")))
        );
    }
    assert_eq!(call(&mut drawer, &json!({ "count": { "$base64": 1 } })), Err(json!("$base64 must be true or false")));
}

#[test]
fn malformed_request_is_rejected_by_its_parser() {
    let mut drawer = Harness::<Drawer>::new();
    let request = r#"{"save":{"$base64":true,"d\u0061ta":"\/w=="}}"#;
    let deep = format!(r#"{{"echo":[{}"#, r#"{"folder":["#.repeat(50_000));
    for malformed in (0..request.len()).map(|end| &request[..end]).chain([&*deep, r#"{"save":{ü:]"#, "[[]]"]) {
        assert!(drawer.query::<Value>(&malformed.replace("save", "echo")).is_err(), "{malformed:.100}");
    }
    assert_eq!(drawer.call(SessionId::default(), request), Ok(json!("/w==")));
}

#[test]
fn events_errors_and_timers_have_lists() {
    let mut drawer = Harness::<Drawer>::new();
    let request = json!({ "save": { "$base64": true, "data": "AP8=" } });
    call(&mut drawer, &request).unwrap();
    assert_eq!(drawer.events("files"), [json!({ "Saved": { "data": [0, 255] } })]);
    assert_eq!(call(&mut drawer, &request), Err(json!({ "data": [0, 255] })));
    drawer.advance(Duration::from_secs(2));
    assert_eq!(drawer.state().files, [[0, 255]; 2]);
}

#[test]
fn repeated_call_gets_its_stored_result_in_the_same_form() {
    let mut drawer = Harness::<Drawer>::new();
    let request = json!({ "$once": "k", "save": { "$base64": true, "data": "AP8=" } });
    for _ in 0..2 {
        assert_eq!(call(&mut drawer, &request), Ok(json!("AP8=")));
    }
    // A caller that expects lists must not get the stored base64.
    let with_lists = call(&mut drawer, &json!({ "$once": "k", "save": { "data": [0, 255] } })).unwrap_err();
    assert!(with_lists.to_string().contains("was used for another request"), "{with_lists}");
}

#[test]
fn interface_marks_bytes_and_still_describes_them_as_lists() {
    let interface: Value = serde_json::from_str(&Hosted::<Drawer>::interface()).unwrap();
    let items = json!({ "type": "integer", "format": "uint8", "minimum": 0, "maximum": 255 });
    let bytes = json!({ "type": "array", "items": items, "contentEncoding": "base64" });
    assert_eq!(interface["methods"][0]["returns"], bytes);
    assert_eq!(interface["$defs"]["Saved"]["properties"]["data"], bytes);
}
