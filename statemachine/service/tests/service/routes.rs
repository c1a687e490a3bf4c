//! Tests routes in a service with fields.

use std::{collections::BTreeSet, pin::pin, task, time::Duration};

use serde::{Deserialize, Serialize};
use service::{Context, HttpRequest, Response, Route, SessionId, User, service, testing::Harness};

#[derive(Default, Serialize, Deserialize)]
struct Door {
    hash: String,
    tokens: BTreeSet<String>,
    knocks: u32,
}

#[service(app = "door", routes(paths = ["/"], signed = ["/bell"]))]
impl Door {
    #[internal]
    fn lock(&mut self, hash: String) {
        self.hash = hash;
    }

    #[internal]
    fn hash(&self) -> &str {
        &self.hash
    }

    #[internal]
    fn add_token(&mut self, hash: String) {
        self.tokens.insert(hash);
    }

    #[internal]
    fn drop_token(&mut self, hash: String) {
        self.tokens.remove(&hash);
    }

    #[internal]
    fn has_token(&self, cx: &mut Context, hash: String) -> bool {
        cx.random(); // This must not shift the handler's random numbers.
        self.tokens.contains(&hash)
    }

    #[internal]
    fn knock(&mut self, cx: &Context, sound: Vec<u8>) -> Result<(u32, Option<User>), String> {
        self.knocks += 1;
        if sound == b"bang" { Err("too loud".to_owned()) } else { Ok((self.knocks, cx.user())) }
    }

    #[internal]
    fn echo(&mut self, bytes: usize) -> String {
        self.knocks += 1;
        "a".repeat(bytes)
    }

    #[internal]
    fn draw(&self, cx: &mut Context) -> u64 {
        rand::Rng::next_u64(cx.random())
    }

    #[routes]
    async fn routes(cx: &Route<Self>, request: HttpRequest) -> Result<Response, String> {
        let (text, key) = (String::from_utf8_lossy(request.body()), request.header("key").unwrap_or_default());
        let knock = async || cx.scope(key).knock(request.body().to_vec()).await;
        match request.path() {
            "/lock" => cx.lock(cx.hash_password(&text).await).await,
            "/login" if cx.check_password(&text, &cx.hash().await).await => {
                let (token, hash) = cx.new_token();
                cx.add_token(hash).await;
                return Ok(token.into());
            }
            "/logout" if cx.has_token(cx.hash_token(key)).await => {
                cx.drop_token(cx.hash_token(key)).await;
                return Ok(cx.has_token(cx.hash_token(key)).await.to_string().into());
            }
            "/check-and-count" if !cx.check_password(&text, &cx.hash().await).await => drop(cx.knock(vec![]).await),
            "/check-and-count" => {}
            "/count-and-check" => drop((cx.knock(vec![]).await, cx.check_password(&text, &cx.hash().await).await)),
            "/code" if text == "right" || request.header("code") == Some("right") => match request.header("then") {
                Some(scope) => cx.scope(scope).add_token(String::new()).await,
                None => return Ok("a signed token".into()),
            },
            "/code" => drop(cx.scope(key).knock(vec![]).await),
            "/named-last" if cx.scope(key).has_token(String::new()).await => {
                return Ok(Response::default().with_status(402));
            }
            "/last" if cx.has_token(String::new()).await => return Ok(Response::default().with_status(402)),
            "/last" | "/named-last" => cx.scope(key).add_token(String::new()).await,
            "/hasty" => drop(pin!(knock()).poll(&mut task::Context::from_waker(task::Waker::noop()))),
            "/login" | "/logout" => return Ok(Response::default().with_status(401)),
            "/peek" if cx.state().knocks == 0 => drop(knock().await),
            "/late" => drop((cx.knock(vec![]).await, cx.scope("ann"))),
            "/renamed" => drop(cx.scope("ann").scope("bob")),
            "/twice" => drop((knock().await, knock().await)),
            "/echo" => return Ok(cx.echo(text.parse().unwrap_or_default()).await.into()),
            "/chance" => drop((cx.draw().await, knock().await)),
            "/forever" => std::future::pending().await,
            "/header" => return Ok(Response::default().with_header("x-echo", &format!("{text}{:?}", knock().await))),
            _ => return Ok(Response::json(&(knock().await?, cx.state().knocks)).with_status(418)),
        }
        Ok(Response::default())
    }
}

fn post(target: &str, body: impl Into<Vec<u8>>) -> HttpRequest {
    HttpRequest::to_route("POST", target, body)
}

fn text(response: &Response) -> (u16, &str) {
    (response.status.unwrap_or_default(), str::from_utf8(response.body()).expect("the body is text"))
}

#[test]
fn password_and_token_open_the_door_and_stay_out_of_the_state() {
    let mut door = Harness::<Door>::new();
    door.fetch(None, &post("/lock", "open sesame"));
    assert_eq!(door.fetch(None, &post("/login", "open barley")).status, Some(401));
    let login = door.fetch(None, &post("/login", "open sesame"));
    let (state, key) = (serde_json::to_string(door.state()).unwrap(), text(&login).1);
    assert!(key.len() == 43 && !state.contains(key) && !state.contains("sesame"), "{key} {state}");
    // The run after the request still passes the check before it, and a later query sees the request's change.
    let logout = post("/logout", "").with_header("Key", key);
    assert_eq!(text(&door.fetch(None, &logout)), (200, "false"));
    assert_eq!(door.fetch(None, &logout).status, Some(401));
}

#[test]
fn token_has_the_hash_that_0_8_has_stored() {
    // By `printf token:abc | openssl dgst -sha256 -binary | basenc --base64url`
    assert_eq!(service::http::hash_token("abc"), "_fConEuGw-YqYkQYjYVAgyY0M58XznNRBB43vmjnN8U");
}

#[test]
fn refusal_undoes_a_request_and_a_status_does_not() {
    let mut door = Harness::<Door>::new();
    assert_eq!(text(&door.fetch(None, &post("/", "bang"))), (400, "too loud"));
    assert_eq!(text(&door.fetch(&User::from("account:1"), &post("/", ""))), (418, r#"[[1,"account:1"],1]"#));
}

#[test]
fn key_belongs_to_its_scope_and_to_its_arguments() {
    let mut door = Harness::<Door>::new();
    let request = |scope, sound| post("/", sound).with_header("idempotency-key", "1").with_header("key", scope);
    let knocks = ["ann", "bob", "ann"].map(|scope| door.fetch(None, &request(scope, "tap")).body()[2]);
    assert_eq!(&knocks, b"121");
    assert_eq!(door.fetch(None, &request("ann", "rap")).status, Some(422));
    let renewed_token = User::from("login:1");
    assert_eq!(door.fetch(&renewed_token, &request("ann", "tap")).body()[2], b'1');
    assert_eq!(door.state().knocks, 2);
}

#[test]
fn repeated_key_gets_no_guess_past_a_counter() {
    for (path, status) in [("/check-and-count", 409), ("/count-and-check", 422)] {
        let mut door = Harness::<Door>::new();
        door.fetch(None, &post("/lock", "sesame"));
        let guess = |guess| door.fetch(None, &post(path, guess).with_header("idempotency-key", "1")).status;
        assert_eq!(["barley", "oats", "sesame"].map(guess), [200, status, status].map(Some), "{path}");
        assert_eq!(door.state().knocks, 1);
    }
}

#[test]
fn key_that_is_repeated_with_ten_other_guesses_tells_nothing_more() {
    for (is_in_body, scope, then) in [true, false].into_iter().flat_map(|is_in_body| {
        ["", "ann"].into_iter().flat_map(move |scope| [None, Some(""), Some("7")].map(|then| (is_in_body, scope, then)))
    }) {
        let mut door = Harness::<Door>::new();
        let mut guess = |guess: &str| {
            let request = if is_in_body { post("/code", guess) } else { post("/code", "").with_header("code", guess) };
            let request = then.into_iter().fold(request, |request, then| request.with_header("then", then));
            // A made-up token gives no new keys.
            let request = request.with_header("authorization", &format!("Bearer {guess}")).with_header("key", scope);
            let visitor = User::from(&*format!("login:{guess}"));
            let response = door.fetch(&visitor, &request.with_header("idempotency-key", "1"));
            (text(&response).0, text(&response).1.to_owned())
        };
        let statuses = Vec::from_iter((0..=10).map(|code| guess(&code.to_string()).0));
        let is_same_request = !is_in_body && !scope.is_empty();
        assert_eq!(statuses, [vec![200], vec![if is_same_request { 200 } else { 422 }; 10]].concat());
        let [wrong, right, retry] = ["11", "right", "0"].map(guess);
        assert_eq!((wrong.0, &right, retry.0), (422, &wrong, 200), "{is_in_body} {scope} {then:?}");
        assert_eq!((door.state().knocks, door.state().tokens.len()), (1, 0));
    }
}

#[test]
fn scopes_that_share_a_token_and_a_key_each_get_their_own_result_at_a_retry() {
    let mut door = Harness::<Door>::new();
    for customer in 1..=20 {
        for attempt in ["1", "2"] {
            let request = post("/", "").with_header("idempotency-key", "1").with_header("key", &customer.to_string());
            let request = request.with_header("authorization", "Bearer gateway").with_header("x-request-id", attempt);
            assert_eq!(text(&door.fetch(None, &request)), (418, &*format!("[[{customer},null],{customer}]")));
        }
    }
}

#[test]
fn exhausted_key_still_serves_other_users() {
    let mut door = Harness::<Door>::new();
    let keyed = |path, body: u32| post(path, body.to_string()).with_header("idempotency-key", "1");
    let [bob, cy] = ["certificate:bob", "certificate:cy"].map(User::from);
    (0..20).for_each(|guess| drop(door.fetch(&bob, &keyed("/code", guess))));
    assert_eq!(["/logout", "/"].map(|path| door.fetch(&cy, &keyed(path, 0)).status), [Some(401), Some(418)]);
}

#[test]
fn retry_for_the_last_item_learns_that_it_has_got_it() {
    let own = format!("theme=dark; session=rsmtoken{}", "a".repeat(35));
    for (header, ann, renewed, bob) in [
        ("authorization", "Bearer ann", "Bearer renewed", "Bearer bob"),
        ("cookie", &own, &own.replace("aa", "a2"), &own.replace("aa", "b1")),
        ("authorization", "Bearer gateway", "Bearer gateway", "Bearer gateway"),
    ] {
        let buy_at = |path| {
            let mut door = Harness::<Door>::new();
            [("ann", ann), ("ann", ann), ("ann", renewed), ("bob", bob)].map(|(scope, token)| {
                let request = post(path, "").with_header("idempotency-key", "1").with_header("key", scope);
                let response = door.fetch(None, &request.with_header(header, token));
                (text(&response).0, text(&response).1.contains("executed already"))
            })
        };
        assert_eq!(buy_at("/named-last"), [(200, false), (409, true), (409, true), (402, false)]);
        // This handler ends before it names the caller, so it can't be told whose key it is.
        assert_eq!(buy_at("/last"), [(200, false), (409, false), (409, false), (409, false)]);
    }
}

#[test]
fn shared_key_stays_used_for_a_day_after_its_last_use() {
    let mut door = Harness::<Door>::new();
    let mut statuses = Vec::new();
    for (path, scope, hours) in [("/", "bob", 23), ("/last", "ann", 23), ("/last", "ann", 3), ("/last", "ann", 0)] {
        let request = post(path, "").with_header("idempotency-key", "1").with_header("key", scope);
        statuses.push(text(&door.fetch(None, &request)).0);
        door.advance(Duration::from_hours(hours));
        door.fetch(None, &post("/", "")); // A request evicts the expired keys.
        door = door.swap("").unwrap();
    }
    assert_eq!(statuses, [418, 200, 409, 402]);
}

#[test]
fn retry_that_has_gained_or_lost_its_owner_is_neither_executed_nor_told_that_its_item_is_sold_out() {
    let [visitor, other_visitor, member] = ["login:1", "login:2", "certificate:ann"].map(User::from);
    let guests = [(None, ""), (Some(&visitor), "")];
    let owners = [(None, "ann"), (Some(&other_visitor), "ann"), (Some(&member), ""), (Some(&member), "ann")];
    let pairs = guests.into_iter().flat_map(|guest| owners.map(|owner| [guest, owner]));
    let half_known = [0, 1].into_iter().flat_map(|guest| [2, 3].map(|member| [owners[guest], owners[member]]));
    let pairs = pairs.chain(half_known).chain([[owners[2], owners[3]], guests]);
    for tries in pairs.flat_map(|[one, other]| [[one, other], [other, one]]) {
        for (path, expected) in [("/", [418, 422]), ("/named-last", [200, 409]), ("/last", [200, 409])] {
            let mut door = Harness::<Door>::new();
            let statuses = tries.map(|(login, scope)| {
                let request = post(path, "").with_header("idempotency-key", "1").with_header("key", scope);
                text(&door.fetch(login, &request.with_header("authorization", &format!("Bearer {scope}1")))).0
            });
            assert_eq!(statuses, expected, "{path} {tries:?}");
        }
    }
}

#[test]
fn callers_whose_users_or_scopes_differ_have_separate_keys() {
    let [ann, bob] = ["certificate:ann", "certificate:bob"].map(User::from);
    let (ann, bob) = (Some(&ann), Some(&bob));
    for tries in
        [[(None, "a"), (ann, "b")], [(ann, "a"), (ann, "b")], [(ann, "a"), (bob, "a")], [(ann, "a"), (bob, "")]]
    {
        for tries in [tries, [tries[1], tries[0]]] {
            let mut door = Harness::<Door>::new();
            for (login, scope) in [tries, tries].concat() {
                let request = post("/", "").with_header("idempotency-key", "1").with_header("key", scope);
                assert_eq!(door.fetch(login, &request).status, Some(418), "{tries:?}");
            }
            assert_eq!(door.state().knocks, 2, "{tries:?}");
        }
    }
}

#[test]
fn visitors_with_one_key_never_get_each_others_result() {
    let mut door = Harness::<Door>::new();
    let statuses = ["ann", "bob", "ann"].map(|name| {
        let request = post("/", "").with_header("idempotency-key", "1");
        let request = request.with_header("authorization", &format!("Bearer {name}"));
        text(&door.fetch(&User::from(&*format!("login:{name}")), &request)).0
    });
    assert_eq!((statuses, door.state().knocks), ([418, 422, 418], 1));
}

#[test]
fn retry_for_the_last_item_with_other_credentials_is_not_told_that_it_is_sold_out() {
    let member = User::from("certificate:ann");
    for (login, scope, text_part) in [
        (None, "ann", "perhaps by another"),
        (None, "", "perhaps by another"),
        (Some(&member), "ann", "perhaps by another"),
        (Some(&member), "", "executed already"),
    ] {
        let mut door = Harness::<Door>::new();
        let mut buy = |key, cookie| {
            let request = post("/last", "").with_header("idempotency-key", key).with_header("key", scope);
            let response = door.fetch(login, &request.with_header("cookie", cookie));
            (text(&response).0, text(&response).1.contains(text_part))
        };
        let responses = [buy("1", "jwt=a.b.c"), buy("1", "jwt=a.b.c"), buy("1", "jwt=renewed"), buy("2", "jwt=a.b.c")];
        assert_eq!(responses, [(200, false), (409, true), (409, true), (402, false)], "{login:?} {scope}");
    }
}

#[test]
fn retry_that_fails_a_check_learns_that_its_request_was_executed() {
    let mut door = Harness::<Door>::new();
    door.fetch(None, &post("/lock", "sesame"));
    let login = door.fetch(None, &post("/login", "sesame"));
    let mut log_out = |user, key| {
        let request = post("/logout", "").with_header("key", text(&login).1).with_header("idempotency-key", key);
        let response = door.fetch(&User::from(user), &request);
        (text(&response).0, text(&response).1.contains("executed already"))
    };
    assert_eq!([log_out("login:1", "1"), log_out("login:1", "1")], [(200, false), (409, true)]);
    assert_eq!([log_out("login:1", "2"), log_out("login:2", "1")], [(401, false); 2]);
}

#[test]
fn strangers_key_does_not_hide_that_a_login_is_needed() {
    let mut door = Harness::<Door>::new();
    let statuses =
        ["/", "/logout"].map(|path| door.fetch(None, &post(path, "").with_header("idempotency-key", "1")).status);
    assert_eq!(statuses, [Some(418), Some(401)]);
}

#[test]
fn request_whose_query_keeps_changing_is_never_executed() {
    let mut door = Harness::<Door>::new();
    let response = door.fetch(None, &post("/chance", ""));
    assert!(matches!(text(&response), (503, why) if why.contains("the query draw has changed")), "{response:?}");
    assert_eq!(door.state().knocks, 0);
}

#[test]
fn client_reaches_neither_internal_methods_nor_the_handler() {
    let mut door = Harness::<Door>::new();
    for call in [r#"{"knock": {"sound": []}}"#, r#"{"hash": {}}"#, r#"{"$http":{"request": {"verb": "POST"}}}"#] {
        for result in [door.call::<()>(SessionId::default(), call), door.query(call)] {
            assert!(result.is_err_and(|why| !why.to_string().contains("lock")), "{call}");
        }
    }
}

#[test]
fn body_near_the_limit_is_taken_whole_or_rejected_before_the_request() {
    let mut door = Harness::<Door>::new();
    assert_eq!(door.fetch(None, &post("/", vec![0xff; 1_000_000])).status, Some(418));
    assert_eq!(door.fetch(None, &post("/", vec![0xff; (1 << 20) - 1_000])).status, Some(413));
    assert_eq!(door.state().knocks, 1);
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
        assert_eq!(door.fetch(user.map(User::from).as_ref(), &post(path, "")).status, Some(status), "{user:?} {path}");
    }
    assert_eq!(door.state().knocks, 2);
    assert!(door.fetch(None, &HttpRequest::to_route("GET", "/bell", "")).body().ends_with(b"a node has checked"));
}

#[test]
fn response_that_the_node_cannot_send_says_that_the_request_was_executed() {
    let mut door = Harness::<Door>::new();
    assert_eq!(door.fetch(None, &post("/header", "ü\t")).header("x-echo"), Some("ü\tOk((1, None))"));
    let why = r#"the request was executed, but has no response: the response has an invalid header "x-echo""#;
    assert_eq!(text(&door.fetch(None, &post("/header", "a\nb"))), (500, why));
}

#[test]
fn breach_of_a_rule_is_a_fault_that_names_it() {
    for (request, cause) in [
        (post("/peek", ""), "has read data itself before it calls knock"),
        (post("/twice", ""), "knock is its second"),
        (post("/late", ""), "names its scope after its request"),
        (post("/renamed", ""), "two different scopes"),
        (post("/echo", "1048576"), "the result has 1048585 bytes"),
        (post("/hasty", ""), "without waiting for its request"),
        (post("/forever", ""), "something that never comes"),
        (HttpRequest::to_route("GET", "/", ""), "a GET changes nothing"),
    ] {
        let panic = std::panic::catch_unwind(|| Harness::<Door>::new().fetch(None, &request)).unwrap_err();
        let why = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
        assert!(why.is_some_and(|why| why.contains(cause)), "{cause}");
    }
}
