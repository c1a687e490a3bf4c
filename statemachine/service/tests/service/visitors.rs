//! Tests that a login secret is only a visitor, and what the method for logins learns and decides.

use serde::{Deserialize, Serialize};
use serde_json::json;
use service::{Access, Context, Profile, Response, User, Webhook, service, testing::Harness};

#[derive(Default, Serialize, Deserialize)]
struct Hall {
    profile: Option<Profile>,
}

#[service(app = "hall")]
impl Hall {
    fn read(&self, cx: &Context) -> (Option<User>, Option<User>) {
        (cx.user(), cx.visitor())
    }

    fn write(&mut self, cx: &mut Context) -> (Option<User>, Option<User>) {
        self.read(cx)
    }

    #[webhook(unsigned)]
    fn hook(&mut self, cx: &mut Context, _hook: Webhook) -> Response {
        Response::json(&cx.visitor())
    }

    #[logged_in]
    fn admit(&mut self, profile: Profile) -> Access {
        self.profile = Some(profile.clone());
        match profile.scopes {
            Some(scopes) if !scopes.iter().any(|scope| scope == "rooms:write") => Access::ReadOnly,
            _ => Access::Full,
        }
    }
}

#[test]
fn login_secret_is_a_visitor_and_no_user() {
    let mut hall = Harness::<Hall>::new();
    let [secret, ann] = ["login:1", "certificate:hall#ann"].map(User::from);
    for (caller, expected) in [(&secret, (None, Some(secret.clone()))), (&ann, (Some(ann.clone()), None))] {
        assert_eq!(hall.read(caller), expected);
        assert_eq!(hall.write(caller), expected);
    }
    let session = hall.connect_as(&secret);
    let response: Response = hall.call(session, r#"{"hook": {"webhook": {}}}"#).unwrap();
    assert_eq!(response.body(), b"null", "any page can make a browser send a webhook");
}

#[test]
fn method_for_logins_gets_claims_and_scopes() {
    let (mut hall, ann) = (Harness::<Hall>::new(), User::from("openid:https://id.example#7"));
    assert_eq!(hall.admit(&ann, Profile::default()), Access::Full);
    let profile = json!({ "claims": { "tenant": { "id": 7 } }, "scopes": ["seats:read"] });
    let profile: Profile = serde_json::from_value(profile).unwrap();
    assert_eq!(json!(hall.admit(&ann, profile.clone())), "read_only", "nodes compare the result with this text");
    let hall = hall.swap::<Hall>("").unwrap();
    assert_eq!(hall.state().profile, Some(profile));
}
