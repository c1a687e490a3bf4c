use super::*;
use crate::http::{RequestHead, decode_run, encode_response};

fn exchange(verb: &str, headers: &[(&str, &str)]) -> Result<Exchange, Rejection> {
    let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let head = RequestHead { verb: verb.to_owned(), path: "/api".to_owned(), headers, ..RequestHead::default() };
    Exchange::new(RunHead { request: head, ..RunHead::default() }, b"body".to_vec(), &UsedKeys::default())
}

/// Plays a run that calls a request, and gives the request this `reply`.
fn call(exchange: &mut Exchange, reply: &str) -> Result<(), Rejection> {
    let step =
        exchange.receive(&encode_response(&Outcome::Call { journal_bytes: 7, key_owner: None }, b"journalrequest"))?;
    assert!(matches!(step, Step::Execute(request) if request == b"request"));
    exchange.add_reply(reply.as_bytes())
}

#[test]
fn handler_gets_the_real_headers_without_the_nodes_cookies() {
    let headers = [
        ("cookie", "a=1; __Host-replicator-login=secret"),
        ("authorization", "Basic YTpi"),
        ("referer", "http://a/?page=3"),
        ("cookie", "b=2, replicator-login=secret; sid=3"),
        ("proxy-authorization", "secret"),
        ("transfer-encoding", "chunked"),
    ];
    let query = exchange("POST", &headers).unwrap().next_run(0);
    let (head, body) = decode_run(&query).unwrap();
    let seen: Vec<_> = head.request.headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    assert_eq!(seen, [headers[1], headers[2], ("cookie", "a=1; sid=3"), ("content-length", "4")]);
    assert_eq!(body, b"body");
}

#[test]
fn only_the_run_after_the_request_gets_the_journal() {
    let mut exchange = exchange("POST", &[]).unwrap();
    let next = |exchange: &mut Exchange, now_us| {
        let query = exchange.next_run(now_us);
        let (head, rest) = decode_run(&query).unwrap();
        (head.time_us, String::from_utf8_lossy(rest).into_owned())
    };
    assert_eq!(next(&mut exchange, 1), (1, "body".to_owned()));
    call(&mut exchange, r#"{"stale":"x"}"#).unwrap();
    assert_eq!(next(&mut exchange, 2), (2, "body".to_owned()));
    assert_eq!(exchange.explain_failure(500, "a bug"), None);
    call(&mut exchange, r#"{"ok":7}"#).unwrap();
    assert_eq!(next(&mut exchange, 3), (3, r#"journal{"ok":7}body"#.to_owned()));
    assert!(exchange.explain_failure(500, "a bug").unwrap().why.starts_with("the request was executed"));
    assert_eq!(call(&mut exchange, r#"{"ok":8}"#).unwrap_err().status, 500, "a second request");
}

#[test]
fn fault_under_a_key_does_not_rule_out_an_earlier_attempt() {
    let keyed = exchange("POST", &[("idempotency-key", "1")]).unwrap();
    assert!(keyed.explain_failure(500, "a bug").is_some_and(|it| it.why.contains("may have been executed")));
    assert_eq!(keyed.explain_failure(422, "another request"), None);
}

#[test]
fn handler_that_never_gets_through_ends_with_the_cause() {
    let mut stale = exchange("POST", &[]).unwrap();
    let rejection = (0..STALE_REPLIES_MAX).find_map(|_| call(&mut stale, r#"{"stale":"it has changed"}"#).err());
    assert!(rejection.is_some_and(|it| it.status == 503 && it.why.contains("it has changed")));

    let (mut hashing, asked) = (exchange("POST", &[]).unwrap(), Password { password: String::new(), hash: None });
    let result = encode_response(&Outcome::Hash { asked: asked.clone(), key_user: String::new() }, b"");
    for _ in 0..HASHES_MAX {
        hashing.receive(&result).unwrap();
        hashing.add_hash(Hashed { asked: asked.clone(), result: None });
    }
    assert_eq!(hashing.receive(&result).unwrap_err().status, 500);
}

#[test]
fn swap_to_a_module_without_such_routes_is_a_temporary_error() {
    let reply = r#"{"invalid":"there is no method \"$http\""}"#;
    assert_eq!(exchange("POST", &[]).unwrap().receive(reply.as_bytes()).unwrap_err().status, 503);
    assert_eq!(call(&mut exchange("POST", &[]).unwrap(), reply).unwrap_err().status, 503);
}

#[test]
fn unusable_key_is_rejected() {
    for key in ["", &"k".repeat(KEY_BYTES_MAX + 1)] {
        assert_eq!(exchange("POST", &[("idempotency-key", key)]).err().map(|it| it.status), Some(400));
        assert!(exchange("GET", &[("idempotency-key", key)]).is_ok());
    }
    let reused = format!(r#"{{"invalid":"the key \"k\" {KEY_REUSED}"}}"#);
    assert_eq!(call(&mut exchange("POST", &[]).unwrap(), &reused).unwrap_err().status, 422);
}

#[test]
fn only_the_response_to_a_head_keeps_the_handlers_content_length() {
    let headers = [("Content-Length", "7"), ("access-control-allow-origin", "*")].map(|(a, b)| (a.into(), b.into()));
    let head = ResponseHead { status: 200, headers: headers.into(), ..ResponseHead::default() };
    for (verb, count) in [("HEAD", 1), ("GET", 0)] {
        let step = exchange(verb, &[]).unwrap().receive(&encode_response(&Outcome::Ok(head.clone()), b""));
        assert!(matches!(step, Ok(Step::Respond(head, _)) if head.headers.len() == count), "{verb}");
    }
}
