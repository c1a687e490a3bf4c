use crate::{
    digest,
    exchange::{Exchange, Rejection, Step},
    form, passwords,
    wire::{self, Outcome, RequestHead, ResponseHead, RouteSettings, find_header},
};

const PASSWORD: &str = "correct hörse";
const TOKEN: &str = "an-imported-key-0123456789";
const FORM: &str = "multipart/form-data; boundary=\"b\"";

fn settings() -> RouteSettings {
    let list = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    let (passwords, tokens) = (list(&["password", "again"]), list(&["authorization", "sid"]));
    RouteSettings { paths: list(&["/api/"]), passwords, tokens, cookies: list(&["language"]), signed: Vec::new() }
}

fn begin<'a>(
    settings: &'a RouteSettings,
    seed: u8,
    (query, headers, body): (&str, &[(&str, &str)], &str),
) -> Result<Exchange<'a>, Rejection> {
    let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let head =
        RequestHead { verb: "POST".into(), path: "/api".into(), query: query.into(), headers, ..Default::default() };
    Exchange::of_route(settings, (digest, [seed; 32]), head, body.as_bytes(), false)
}

/// Returns the head and the body that the module gets.
fn sent(seed: u8, request: (&str, &[(&str, &str)], &str)) -> Result<(RequestHead, String), Rejection> {
    let encoded = begin(&settings(), seed, request)?.request();
    let (head, body) = wire::decode_request(&encoded).unwrap();
    Ok((head, String::from_utf8_lossy(body).into_owned()))
}

/// Returns the body that the client gets for the module's `body`.
fn responded(exchange: &mut Exchange<'_>, body: &str) -> String {
    let response = wire::encode_response(&Outcome::Ok(ResponseHead::default()), body.as_bytes());
    let Ok(Step::Respond(_, body)) = exchange.receive(&response) else { panic!("no response") };
    String::from_utf8(body).unwrap()
}

#[test]
fn paths_match_whole_segments_and_never_the_api_of_the_node() {
    let (api, all) = (settings(), RouteSettings { paths: vec!["/".into()], ..RouteSettings::default() });
    assert_eq!(["/api", "/api/a", "/apiary", "/"].map(|path| api.contains(path)), [true, true, false, false]);
    assert_eq!(["/", "/v10", "/v1", "//v1/call/a"].map(|path| all.contains(path)), [true, true, false, false]);
    for path in ["api", "/api/*", "/v1/mine"] {
        assert!(RouteSettings { paths: vec![path.into()], ..RouteSettings::default() }.check().is_err(), "{path}");
    }
}

#[test]
fn password_is_replaced_in_each_encoding() {
    let part = format!("--b\r\nContent-Disposition: form-data; name=\"user[password]\"\r\n\r\n{PASSWORD}\r\n--b--");
    for (query, content_type, body) in [
        ("a=1&PASSWORD=correct+h%C3%B6rse", "", ""),
        ("", "application/json", "\u{feff}{\"a\\\"\": [{\"pass\\u0077ord\" : \"correct h\\u00f6rse\"}]}"),
        ("", "application/x-www-form-urlencoded", r#" {"password":"correct hörse","again":"correct hörse"}"#),
        ("", "text/plain", "name=ann&user.password=correct hörse"),
        ("", FORM, &part),
    ] {
        let settings = settings();
        let mut exchange = begin(&settings, 1, (query, &[("content-type", content_type)], body)).unwrap();
        let request = String::from_utf8(exchange.request()).unwrap();
        let (head, _) = wire::decode_request(request.as_bytes()).unwrap();
        assert!(!request.contains("correct") && request.matches(&head.passwords[0]).count() > 1, "{request}");
        assert_eq!(head.passwords.iter().map(String::len).collect::<Vec<_>>(), [13]);
        let needed = exchange.receive(br#"{"needs":{"password":0,"hash":null}}"#);
        assert!(matches!(needed, Ok(Step::Hash { password: PASSWORD, .. })), "{body}");
    }
}

#[test]
fn different_passwords_get_different_stand_ins() {
    for seed in 0..=u8::MAX {
        let (head, _) = sent(seed, ("password=a&again=b", &[], "")).unwrap();
        assert_ne!(head.passwords[0], head.passwords[1]);
    }
}

#[test]
fn request_is_rejected_if_its_password_would_be_logged() {
    let many = "password=a&".repeat(33);
    for (headers, body, status, word) in [
        (&[][..], "{password: 'correct'}", 400, "no valid JSON"),
        (&[], r#"{"password": 1234}"#, 400, "must be a string"),
        (&[], "password=h%F6rse", 400, "UTF-8"),
        (&[], "password=12345678&confirm=12345678", 400, "confirm equals the password"),
        (&[], r#"{"password": "12345678", "old": ["a", "12345678"]}"#, 400, "in a list equals the password"),
        (&[], &many, 400, "at most 32"),
        (&[("content-type", "application/x-www-form-urlencoded")], "note=a\nb&password=c", 400, "line break"),
        (&[("content-encoding", "gzip")], "…", 415, "content-encoding"),
        (&[("content-type", FORM)], "--b\r\n\r\nsecret\r\n--b--", 400, "no name"),
    ] {
        let rejection = sent(1, ("", headers, body)).unwrap_err();
        assert!(rejection.status == status && rejection.why.contains(word), "{body}: {rejection:?}");
    }
    assert!(sent(1, ("confirm=12345678", &[], "password=12345678")).unwrap_err().why.contains("equals the password"));
    assert_eq!(sent(1, ("", &[], r"{\rtf1 \u252")).unwrap().1, r"{\rtf1 \u252");
}

#[test]
fn undeclared_secrets_are_named_in_warnings() {
    let settings = RouteSettings::default();
    let exchange = begin(&settings, 1, ("", &[("x-api-key", TOKEN)], r#"{"newPassword": "a"}"#)).unwrap();
    let [header, field] = &exchange.warnings[..] else { panic!("{:?}", exchange.warnings) };
    assert!(header.contains("x-api-key") && field.contains("newPassword"));
}

#[test]
fn text_that_only_mentions_a_password_stays_as_it_is_with_a_warning() {
    for body in ["PASSWORD=a\nUSER=b\n", r#""{\"password\": \"a\"}""#, r#"[{"name": "password", "value": "a"}]"#] {
        let settings = settings();
        let exchange = begin(&settings, 1, ("", &[], body)).unwrap();
        assert!(exchange.request().ends_with(body.as_bytes()) && exchange.warnings[0].contains("mentions"), "{body}");
    }
}

#[test]
fn secret_that_stays_beside_a_declared_field_causes_a_warning() {
    for (body, word) in [
        (r#"{"password": "a", "old": "{\"password\": \"b\"}"}"#, Some("mentions")),
        (r#"{"password": "a", "old": ["{\"password\": \"b\"}"]}"#, Some("mentions")),
        (r#"{"password": "a", "new_passwd": {"first": "b"}}"#, Some("new_passwd")),
        (r#"{"sid": ["a"]}"#, Some("no string")),
        (r#"{"password": "MyPassword1", "again": "a", "name": "ann"}"#, None),
    ] {
        let warnings = begin(&settings(), 1, ("", &[], body)).unwrap().warnings;
        assert_eq!(warnings.first().map(|it| it.contains(word.unwrap_or_default())), word.map(|_| true), "{body}");
    }
}

#[test]
fn cookie_with_a_stored_stand_in_is_an_error() {
    let settings = settings();
    let stored = sent(1, (&format!("sid={TOKEN}"), &[], "")).unwrap().0.query;
    let head = ResponseHead { headers: vec![("Set-Cookie".into(), stored)], ..ResponseHead::default() };
    let response = wire::encode_response(&Outcome::Ok(head), b"");
    assert!(begin(&settings, 1, (&format!("sid={TOKEN}"), &[], "")).unwrap().receive(&response).is_ok());
    assert_eq!(begin(&settings, 1, ("", &[], "")).unwrap().receive(&response).err().map(|it| it.status), Some(500));
}

#[test]
fn token_that_is_joined_to_a_cookie_by_a_comma_is_dropped() {
    let (head, _) = sent(1, ("", &[("cookie", &format!("language=de, sid ={TOKEN}; language=en,fr"))], "")).unwrap();
    assert_eq!(find_header(&head.headers, "cookie"), Some("language=en,fr"));
}

#[test]
fn token_within_a_stand_in_is_not_replaced_again() {
    let inner = &sent(1, (&format!("sid={TOKEN}"), &[], "")).unwrap().0.query[30..];
    let (_, body) = sent(1, (&format!("sid={TOKEN}&sid={inner}"), &[], TOKEN)).unwrap();
    assert!(body.ends_with(inner) && body.len() == 52, "{body}");
}

#[test]
fn token_has_one_stand_in_wherever_it_is() {
    let (bearer, cookies) =
        (format!("Token {TOKEN}"), format!("other=1; sid={TOKEN}; language=de; language=fr, replicator-login=a"));
    let headers = [("authorization", &*bearer), ("cookie", &cookies), ("referer", "http://a/b?c=d")];
    let (head, body) = sent(1, (&format!("sid={TOKEN}"), &headers, &format!(r#"["{TOKEN}"]"#))).unwrap();
    let stand_in = head.query.strip_prefix("sid=").unwrap();
    // printf 'token:an-imported-key-0123456789' | openssl sha256 -binary | basenc --base64url
    assert_eq!(stand_in, "stand-in_GrqkeNdMF9Fl0FhFpcToEAUkHxvpR5CX4VJZpczTZEg");
    let expected = [format!("Token {stand_in}"), format!("sid={stand_in}; language=de"), "http://a/b".to_owned()];
    assert_eq!(["authorization", "cookie", "referer"].map(|name| find_header(&head.headers, name).unwrap()), expected);
    assert_eq!(body, format!(r#"["{stand_in}"]"#));
    let (head, _) = sent(1, ("", &[("authorization", "Basic YTpi")], "")).unwrap();
    assert_eq!(find_header(&head.headers, "authorization"), None);
}

#[test]
fn new_token_is_found_in_undeclared_places_and_its_stand_in_is_rejected_there() {
    let settings = settings();
    let mut login = begin(&settings, 1, ("", &[], "")).unwrap();
    let stand_in = wire::decode_request(&login.request()).unwrap().0.tokens.remove(0);
    let token = responded(&mut login, &format!("/reset/{stand_in}")).replace("/reset/", "");
    assert_eq!(sent(2, ("", &[], &format!("refresh={token}"))).unwrap().1, format!("refresh={stand_in}"));
    for escaped in [stand_in.clone(), stand_in.replace('s', "%73"), stand_in.replace('-', r"\u002d")] {
        assert!(sent(2, ("", &[], &format!(r#"{{"sid": ["{escaped}"]}}"#))).unwrap_err().why.contains("stand-in"));
    }
}

#[test]
fn presented_token_is_restored_only_as_a_whole_value() {
    let settings = settings();
    let mut exchange = begin(&settings, 1, (&format!("sid={TOKEN}"), &[], "")).unwrap();
    let stand_in = wire::decode_request(&exchange.request()).unwrap().0.query.replace("sid=", "");
    let body = r#"{"token":"X","image":"https://other.example/?X","quoted":"\"X"}"#;
    assert_eq!(
        responded(&mut exchange, &body.replace('X', &stand_in)),
        body.replacen('X', TOKEN, 1).replace('X', &stand_in)
    );
    assert_eq!(responded(&mut exchange, &format!("\"{stand_in}\"").repeat(99)).matches(TOKEN).count(), 16);
}

#[test]
fn retry_may_change_only_its_headers_and_passwords() {
    let once = |seed, token: &str, body: &str| {
        let headers = [("idempotency-key", "k"), ("cookie", token), ("traceparent", &format!("{seed}"))];
        let once = sent(seed, ("", &headers, body)).unwrap().0.once.unwrap();
        (once.scope, once.fingerprint)
    };
    let first = once(1, "sid=a", "name=ann&password=1");
    assert_eq!(once(2, "sid=a", "name=ann&password=22"), first);
    assert_ne!(once(1, "sid=b", "name=ann&password=1").0, first.0);
    assert_ne!(once(1, "sid=a; language=ann", "name=ann&password=1").1, first.1);
    assert_ne!(once(1, "sid=a", "name=bob&password=1").1, first.1);
}

#[test]
fn each_prefix_of_a_multipart_form_is_an_error_and_no_panic() {
    let body = b"preamble\r\n--b\r\ncontent-disposition: form-data; filename=\"a;\\\"\"; name=f\r\n\r\n\r\n--\r\n--b--";
    let [part] = &form::parts(FORM, body).unwrap()[..] else { panic!("not one part") };
    assert_eq!(
        (&*part.name, part.file_name.as_deref(), &body[part.content.clone()]),
        ("f", Some("a;\""), &b"\r\n--"[..])
    );
    assert!((0..body.len()).all(|end| form::parts(FORM, &body[..end]).is_err()));
}

#[test]
fn hash_of_the_reference_implementation_is_verified_within_limits() {
    // printf 'correct hörse' | argon2 somesalt -id -k 64 -t 1 -e
    let stored = "$argon2id$v=19$m=64,t=1,p=1$c29tZXNhbHQ$DbESrCusPmn9i6FWyb5ml9fup489/0l0Vd4mJp/RNUk";
    let matches = |password, stored| passwords::hash(password, Some(stored), [0; 16]).map(|hash| hash.is_some());
    assert_eq!(
        [PASSWORD, "correct ho\u{308}rse", "correct horse"].map(|it| matches(it, stored).unwrap()),
        [true, true, false]
    );
    let costly = stored.replace("m=64", "m=4000000");
    assert!(matches(PASSWORD, &costly).unwrap_err().why.contains("at most"));
}

#[test]
fn released_module_gets_and_gives_the_body_in_its_json() {
    let head =
        RequestHead { verb: "PUT".into(), query: "a=%20".into(), webhook: Some("paid".into()), ..Default::default() };
    let request = Exchange::of_webhook(head, b"\x00\xfc".to_vec()).released_request();
    let expected = serde_json::json!({ "verb": "PUT", "query": "a=%20", "headers": [], "body_hex": "00fc" });
    assert_eq!(serde_json::from_slice::<serde_json::Value>(&request).unwrap()["paid"]["webhook"], expected);
    for (response, body) in
        [(r#""body_hex": "47ff""#, &b"G\xff"[..]), (r#""body": "a\n""#, b"a\n"), (r#""body": """#, b"")]
    {
        let response = format!("{{\"error\":\n{{\"status\": 418, {response}}}}}");
        assert_eq!(wire::decode_response(response.as_bytes()).unwrap().1, body);
    }
}
