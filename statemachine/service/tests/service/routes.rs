//! Tests routes in a service with fields.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use service::{Context, HttpRequest, Response, User, service, testing::Harness};

#[derive(Default, Serialize, Deserialize)]
struct Door {
    hash: String,
    tokens: BTreeSet<String>,
    knocks: u32,
}

#[service(app = "door", routes(paths = ["/"], passwords = ["password"], tokens = ["key"], signed = ["/bell"]))]
impl Door {
    #[routes]
    fn read(&self, cx: &Context, request: HttpRequest) -> Result<String, Response> {
        let has_password = request.parameter("password").is_some_and(|given| cx.check_password(&given, &self.hash));
        match has_password || request.header("key").is_some_and(|key| self.tokens.contains(key)) {
            true => Ok(format!("{:?} {:?}", request.segments(), cx.user())),
            false => Err(Response::default().with_status(401)),
        }
    }

    #[routes]
    fn write(&mut self, cx: &mut Context, request: HttpRequest) -> Response {
        self.knocks += 1;
        match request.path() {
            "/lock" => self.hash = cx.hash_password(&request.field("password").unwrap_or_default()),
            "/forgotten" => self.hash = cx.hash_password(&request.field("pin").unwrap_or_default()),
            "/key" => return self.hand_out(cx.new_token()).into(),
            "/mailed" => drop(self.hand_out(cx.new_token())),
            "/header" => return Response::default().with_header("x-echo", &request.field("echo").unwrap_or_default()),
            _ => {
                request.parameter("keep").inspect(|_| cx.keep_changes());
                return Response::new("image/gif", request.body()).with_status(418);
            }
        }
        self.knocks.to_string().into()
    }
}

impl Door {
    fn hand_out(&mut self, token: String) -> String {
        self.tokens.insert(token.clone());
        token
    }
}

fn post(target: &str, body: &str) -> HttpRequest {
    HttpRequest::to_route("POST", target, body)
}

#[test]
fn password_and_token_open_the_door_and_stay_out_of_the_state() {
    let mut door = Harness::<Door>::new();
    assert_eq!(door.fetch(None, &post("/lock", "password=open+sesame")).body(), b"1");
    let key = String::from_utf8(door.fetch(None, &post("/key", "")).body().to_vec()).unwrap();
    let get = |target| HttpRequest::to_route("GET", target, "");
    let opened = door.fetch(&User::from("account:1"), &get("/a%2Fb/c").with_header("Key", &key));
    assert_eq!(opened.body(), br#"["a/b", "c"] Some(User("account:1"))"#);
    let statuses = ["/?password=open+sesame", "/?password=open+barley"].map(|it| door.fetch(None, &get(it)).status);
    assert_eq!(statuses, [Some(200), Some(401)]);
    assert!(!door.state().tokens.contains(&key));
}

#[test]
fn error_status_undoes_a_request_unless_it_keeps_its_changes() {
    let mut door = Harness::<Door>::new();
    assert_eq!(door.fetch(None, &HttpRequest::to_route("PUT", "/", [0xff])).body(), [0xff]);
    let long = door.fetch(None, &post("/", &"a".repeat(5_000)));
    assert!(long.status == Some(418) && long.body().starts_with(b"this error's response is too long"), "{long:?}");
    assert_eq!(door.state().knocks, 0);
    assert_eq!(door.fetch(None, &post("/?keep", &"a".repeat(5_000))).body().len(), 5_000);
    assert_eq!(door.state().knocks, 1);
}

#[test]
fn each_caller_has_idempotency_keys_of_its_own() {
    let mut door = Harness::<Door>::new();
    let request = |key| post("/lock", "password=a").with_header("idempotency-key", "1").with_header("key", key);
    let knocks = ["ann", "bob", "ann"].map(|key| door.fetch(None, &request(key)).body()[0]);
    assert_eq!(&knocks, b"121");
}

#[test]
fn signed_path_runs_only_for_its_signer() {
    let mut door = Harness::<Door>::new();
    for (user, path, status) in [
        (None, "/bell", 401),
        (None, "//B%65ll/back", 401),
        (Some("certificate:door#/bell"), "/bell", 401),
        (Some("webhook:token#/"), "/bell", 500),
        (Some("webhook:token#/undeclared"), "/undeclared", 500),
        (Some("webhook:token#/bell"), "/bell/back", 418),
        (None, "/bells", 418),
    ] {
        let (user, request) = (user.map(User::from), post(&format!("{path}?keep"), ""));
        assert_eq!(door.fetch(user.as_ref(), &request).status, Some(status), "{user:?} {path}");
    }
    assert_eq!(door.state().knocks, 2);
    assert!(door.fetch(None, &HttpRequest::to_route("GET", "/bell", "")).body().ends_with(b"a node has checked"));
}

#[test]
#[should_panic = "among the `passwords`"]
fn undeclared_password_is_a_fault() {
    Harness::<Door>::new().fetch(None, &post("/forgotten", "pin=1234"));
}

#[test]
#[should_panic = "invalid header \"x-echo\""]
fn response_that_the_node_cannot_send_is_a_fault() {
    let mut door = Harness::<Door>::new();
    assert_eq!(door.fetch(None, &post("/header", "echo=%C3%BC%09a")).header("x-echo"), Some("ü\ta"));
    door.fetch(None, &post("/header", "echo=a%0Ab"));
}

#[test]
#[should_panic = "must be in the response"]
fn token_that_no_client_gets_is_a_fault() {
    Harness::<Door>::new().fetch(None, &post("/mailed", ""));
}
