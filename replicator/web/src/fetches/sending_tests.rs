use std::future::ready;

use futures::FutureExt as _;

use super::*;
use crate::client::tests::{OK, Server};

const ID: FetchId = FetchId([7; 16]);
const ONCE: &str = ":attempts: at-most-once\n";

fn sender(hosts: &str) -> Sender {
    #[derive(serde::Deserialize)]
    struct File {
        fetch_host: Vec<FetchHost>,
    }
    Sender::new(toml::from_str::<File>(hosts).unwrap().fetch_host, Environment::real(), module_log())
}

fn module_log() -> Arc<ModuleLog> {
    Arc::new(ModuleLog::new(Environment::real().clock))
}

fn allow(host: &str, port: u16) -> String {
    format!("[[fetch_host]]\nhost = \"{host}:{port}\"\nproxy = \"\"\n")
}

fn post(server: &Server, lines: &str) -> String {
    format!(":method: POST\n:url: http://127.0.0.1:{}/send\n{lines}\n", server.port)
}

/// Returns the answer to a request, and the marks that were logged for it.
async fn send(sender: &Sender, request: String, may_have_arrived: bool) -> (String, Vec<bool>) {
    let (request, marks) = (FetchRequest::parse(&request.into()).unwrap(), Mutex::new(Vec::new()));
    let mark_sent = |is_sent| {
        lock(&marks).push(is_sent);
        ready(true).boxed()
    };
    let (answer, _) = sender.send(ID, &request, may_have_arrived, &mark_sent, &Notify::new(), 10_000).await;
    assert!(sender.progress().is_empty());
    (String::from_utf8(answer.to_vec()).unwrap(), lock(&marks).clone())
}

/// Returns the answer to a request, if the configuration has these hosts.
async fn answer(hosts: &str, request: String) -> String {
    send(&sender(hosts), request, false).await.0
}

/// Stops the clock, and then moves it on by 10 ms whenever all other tasks have had a turn. Unlike a clock that jumps
/// to the next timer, it leaves time for the network.
fn speed_up_time() {
    tokio::time::pause();
    tokio::spawn(async {
        loop {
            tokio::time::advance(Duration::from_millis(10)).await;
            tokio::task::spawn_blocking(|| ()).await.unwrap();
        }
    });
}

#[tokio::test]
async fn last_response_is_the_answer_if_the_next_attempt_would_be_too_late() {
    for pause in ["9999", &u64::MAX.to_string(), "Fri, 31 Dec 9999 23:59:59 GMT"] {
        let busy = format!("HTTP/1.1 503 Busy\r\nretry-after: {pause}\r\ncontent-length: 2\r\n\r\nno");
        let server = Server::start(&[busy]).await;
        let answer = answer(&allow("127.0.0.1", server.port), post(&server, "")).await;
        assert_eq!(answer, format!(":status: 503\nretry-after: {pause}\ncontent-length: 2\n\nno"));
        assert!(server.requests()[0].contains(&format!("idempotency-key: {ID}\r\n")));
    }
}

#[tokio::test]
async fn waiting_for_a_turn_does_not_count_as_trying() {
    let server = Server::start(&[OK]).await;
    let sender = sender(&allow("127.0.0.1", server.port));
    sender.queues.wait_for_turn(("127.0.0.1", server.port), true).await.slow_down(Some(Duration::from_mins(1)));
    let mut sending = std::pin::pin!(send(&sender, post(&server, ":timeout-ms: 30000\n"), false));
    assert!(futures::poll!(&mut sending).is_pending());
    tokio::time::pause();
    tokio::time::advance(Duration::from_mins(1)).await;
    tokio::time::resume();
    assert!(sending.await.0.ends_with("\n\nhi"));
}

#[tokio::test]
async fn at_most_once_is_repeated_only_after_a_refusal() {
    speed_up_time();
    let status = |status| format!("HTTP/1.1 {status} No\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
    for (first, lines, requests, marks, expected) in [
        (status(429), ONCE, 2, &[true, false, true][..], ":status: 200"),
        (status(503), ONCE, 1, &[true], ":status: 503"),
        (String::new(), ONCE, 1, &[true], "; the request may have arrived\n\n"),
        (String::new(), "", 2, &[], ":status: 200"),
    ] {
        let server = Server::start(&[first.as_str(), OK]).await;
        let (answer, logged) = send(&sender(&allow("127.0.0.1", server.port)), post(&server, lines), false).await;
        assert!(answer.contains(expected), "{first}: {answer}");
        assert_eq!((server.requests().len(), &logged[..]), (requests, marks), "{first}");
    }
}

#[tokio::test]
async fn at_most_once_is_not_sent_if_another_primary_may_have_sent_it() {
    let server = Server::start(&[OK]).await;
    let (sender, request) = (sender(&allow("127.0.0.1", server.port)), post(&server, ONCE));
    assert!(send(&sender, request.clone(), true).await.0.ends_with("may have arrived\n\n"));
    let request = FetchRequest::parse(&request.into()).unwrap();
    let (answer, _) = sender.send(ID, &request, false, &|_| ready(false).boxed(), &Notify::new(), 100).await;
    assert!(answer.ends_with(b"may have arrived\n\n") && server.requests().is_empty());
}

#[tokio::test]
async fn at_most_once_follows_no_redirect() {
    let server = Server::start(&["HTTP/1.1 302 Found\r\nlocation: /x\r\ncontent-length: 0\r\n\r\n", OK]).await;
    let request = format!(":url: http://127.0.0.1:{}/\n{ONCE}\n", server.port);
    assert!(answer(&allow("127.0.0.1", server.port), request).await.starts_with(":status: 302\n"));
}

#[tokio::test]
async fn failure_without_a_connection_says_that_nothing_has_arrived() {
    // A socket that doesn't listen refuses connections, and keeps others from taking its port.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let port = socket.local_addr().unwrap().port();
    let (sender, request) =
        (sender(&allow("127.0.0.1", port)), format!(":url: http://127.0.0.1:{port}\n:timeout-ms: 999\n\n"));
    assert!(send(&sender, request.clone(), false).await.0.ends_with("\n:arrived: no\n\n"));
    assert!(send(&sender, request, true).await.0.ends_with("may have arrived\n\n"));
}

#[test]
fn waiting_request_needs_little_memory() {
    let sender = Sender::new(Vec::new(), Environment::real(), module_log());
    let request = FetchRequest::parse(&Bytes::from_static(b":url: https://sms.example\n\n")).unwrap();
    let withdrawal = Notify::new();
    let sending = sender.send(ID, &request, false, &|_| ready(true).boxed(), &withdrawal, 100);
    assert!(size_of_val(&sending) < 2_000, "{} bytes", size_of_val(&sending));
}

#[test]
fn module_that_asks_many_hosts_does_not_fill_the_log() {
    let (began, mut last) = (Instant::now(), None);
    let reports = (0..60_u64).filter(|second| is_report_due(&mut last, began + Duration::from_secs(*second)));
    assert_eq!(reports.collect::<Vec<_>>(), [0, 10, 20, 30, 40, 50]);
}

#[tokio::test]
async fn unlisted_hosts_and_private_addresses_get_no_connection() {
    let server = Server::start(&[OK]).await;
    let get = |host: &str| format!(":url: http://{host}:{}/\n\n", server.port);
    assert!(answer(&allow("localhost", 1), get("localhost")).await.contains("has no [[fetch_host]] for localhost"));
    // These are other ways to write 127.0.0.1.
    for host in ["2130706433", "0x7f.1", "[::ffff:127.0.0.1]"] {
        let answer = answer(&allow("*", server.port), get(host)).await;
        assert!(answer.contains("to which no connection is allowed"), "{host}: {answer}");
    }
    assert!(server.requests().is_empty());
}

#[tokio::test]
async fn redirects_lead_only_to_allowed_hosts_and_take_no_secrets_along() {
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(secret.path(), "s3cret").unwrap();
    let secrets = format!("secret_files = {{ k = {:?} }}\n", secret.path());
    let there = Server::start(&[OK]).await;
    let location = format!("http://{{secret:k}}@127.0.0.1:{}/x?{{secret:k}}", there.port);
    let moved = format!("HTTP/1.1 302 Found\r\nlocation: {location}\r\ncontent-length: 0\r\n\r\n");
    let server = Server::start(&[&moved; 3]).await;
    let request = || format!(":url: http://127.0.0.1:{}/\nx-key: {{secret:k}}\n\n", server.port);
    let hosts = allow("127.0.0.1", server.port) + &secrets;
    assert!(answer(&hosts, request()).await.contains("has no [[fetch_host]] for 127.0.0.1"));
    let private = answer(&(hosts.clone() + &allow("*", there.port)), request()).await;
    assert!(private.contains("to which no connection is allowed"), "{private}");
    assert!(answer(&(hosts + &allow("127.0.0.1", there.port) + &secrets), request()).await.ends_with("\n\nhi"));
    assert!(server.requests().iter().all(|request| request.contains("x-key: s3cret\r\n")));
    let [reached] = &there.requests()[..] else { panic!("{:?}", there.requests()) };
    assert!(["x-key", "s3cret", "authorization"].iter().all(|text| !reached.contains(text)), "{reached}");
}

#[tokio::test]
async fn secret_that_the_server_repeats_is_overwritten() {
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(secret.path(), "long+s3cret/").unwrap();
    let (next, body) = ("/?k=long%2Bs3cret%2F", "long+s3cret/ dTpsb25nK3MzY3JldC8=");
    let echo = format!("HTTP/1.1 200 OK\r\nlink: {next}\r\nconnection: close\r\ncontent-length: 33\r\n\r\n{body}");
    let server = Server::start(&[&echo]).await;
    let sender = sender(&format!("{}secret_files = {{ k = {:?} }}\n", allow("127.0.0.1", server.port), secret.path()));
    let request = format!(":url: http://u:{{secret:k}}@127.0.0.1:{}/\n\n", server.port);
    let (answer, _) = send(&sender, request, false).await;
    assert!(!answer.contains("s3cret") && answer.ends_with("\n************ ********************"), "{answer}");
}

#[tokio::test]
async fn withdrawn_request_is_sent_only_if_it_may_have_arrived() {
    let server = Server::start(&[OK]).await;
    let (sender, request) =
        (sender(&allow("127.0.0.1", server.port)), FetchRequest::parse(&post(&server, "").into()).unwrap());
    for (may_have_arrived, expected) in [(false, ":error: withdrawn; "), (true, ":status: 200")] {
        let withdrawal = Notify::new();
        withdrawal.notify_one();
        let (answer, _) =
            sender.send(ID, &request, may_have_arrived, &|_| ready(true).boxed(), &withdrawal, 10_000).await;
        assert!(answer.starts_with(expected.as_bytes()), "{answer:?}");
    }
}
