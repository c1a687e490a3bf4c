//! Tests the methods that only nodes may call: webhooks, and the method for logins.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use service::{Context, Profile, Response, User, Webhook, service, testing::Harness};

#[derive(Default, Serialize, Deserialize)]
struct Desk {
    payments: u32,
    names: BTreeMap<User, String>,
}

#[service(app = "desk")]
impl Desk {
    #[webhook]
    fn paid(&mut self, hook: Webhook) -> Result<(), String> {
        self.payments += 1;
        hook.json::<Value>().map(drop)
    }

    #[webhook(unsigned)]
    fn echo(&mut self, cx: &mut Context, hook: Webhook) -> Response {
        let (parameters, fields): (Vec<_>, Vec<_>) = (hook.parameters().collect(), hook.fields().take(2).collect());
        let seen = json!([hook.verb(), hook.is_signed(), cx.user(), hook.header("X-Tag"), parameters, fields]);
        Response::new("image/gif", hook.body()).with_status(201).with_header("x-seen", &seen.to_string())
    }

    #[logged_in]
    fn welcome(&mut self, cx: &mut Context, profile: Profile) -> Result<(), String> {
        self.names.insert(cx.user().ok_or("no user")?, profile.name.ok_or("no name")?);
        Ok(())
    }
}

fn seen(response: &Response) -> Value {
    serde_json::from_str(response.header("x-seen").unwrap_or_default()).expect("the header is JSON")
}

#[test]
fn webhook_has_the_whole_request_and_chooses_its_response() {
    let mut desk = Harness::<Desk>::new();
    let sent =
        Webhook::new("PUT", "data.id=5&a=%2B1+%zz%&flag", "text=Z%C3%BCrich+%3D1&b=c=d").with_header("x-tag", "7");
    let response = desk.echo(sent);
    let (parameters, fields) =
        (json!([["data.id", "5"], ["a", "+1 %zz%"], ["flag", ""]]), json!([["text", "Zürich =1"], ["b", "c=d"]]));
    assert_eq!(seen(&response), json!(["PUT", true, "webhook:test#echo", "7", parameters, fields]));
    assert_eq!((response.status, response.header("content-type")), (Some(201), Some("image/gif")));
    let bytes: Vec<u8> = (0..=255).collect();
    assert_eq!(desk.echo(Webhook::post(bytes.clone()).unsigned()).body(), bytes);
}

#[test]
fn error_of_a_webhook_is_a_400_and_undoes_the_call() {
    let mut desk = Harness::<Desk>::new();
    assert_eq!(desk.paid(Webhook::post("{}")), Response::default().with_status(200));
    let refused = desk.paid(Webhook::post("{"));
    assert!(refused.status == Some(400) && refused.body().starts_with(b"the body is unexpected"), "{refused:?}");
    assert_eq!(desk.state().payments, 1);
}

#[test]
fn body_that_is_not_hexadecimal_is_rejected() {
    let mut desk = Harness::<Desk>::new();
    let session = desk.connect();
    let rejected = desk.call::<Value>(session, r#"{"echo": {"webhook": {"body_hex": "00zz"}}}"#).unwrap_err();
    assert!(rejected.to_string().contains("body_hex isn't hexadecimal"), "{rejected}");
}

#[test]
fn client_cannot_claim_a_signature() {
    let mut desk = Harness::<Desk>::new();
    assert_eq!(desk.paid(Webhook::post("{}").unsigned()).status, Some(401));
    for user in ["certificate:shop#paid", "webhook:stripe#echo"] {
        let session = desk.connect_as(&User::from(user));
        let refused = desk.call::<Value>(session, r#"{"paid": {"webhook": {"body": "{}", "is_signed": true}}}"#);
        assert_eq!(refused.unwrap_err()["status"], 401, "{user}");
    }
    assert_eq!(desk.state().payments, 0);
    let session = desk.connect_as(&User::from("certificate:shop#ann"));
    let response: Response = desk.call(session, r#"{"echo": {"webhook": {"is_signed": true}}}"#).unwrap();
    assert_eq!((&seen(&response)[1], &seen(&response)[2]), (&json!(false), &Value::Null));
}

#[test]
fn profile_comes_from_a_node_and_not_from_its_user() {
    let (mut desk, ann) = (Harness::<Desk>::new(), User::from("openid:https://id.example#7"));
    assert_eq!(desk.welcome(&ann, Profile::default()), Err("no name".to_owned()));
    assert_eq!(desk.welcome(&ann, Profile { name: Some("Ann".to_owned()), ..Profile::default() }), Ok(()));
    let session = desk.connect_as(&ann);
    assert!(desk.call::<()>(session, r#"{"welcome": {"profile": {"name": "The boss"}}}"#).is_err());
    assert_eq!(desk.state().names, BTreeMap::from([(ann, "Ann".to_owned())]));
}
