use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
    task::JoinHandle,
};

use super::*;

/// Starts a server that gives these responses, one on each connection. Returns its port, and the requests that it gets.
async fn serve(responses: Vec<String>) -> (u16, JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let served = tokio::spawn(async move {
        let mut requests = Vec::new();
        for response in responses {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.windows(4).any(|bytes| bytes == b"\r\n\r\n") {
                assert_ne!(stream.read_buf(&mut request).await.unwrap(), 0);
            }
            stream.write_all(response.as_bytes()).await.unwrap();
            requests.push(String::from_utf8(request).unwrap());
        }
        requests
    });
    (port, served)
}

/// Returns the answer to a request, if the configuration has these hosts.
async fn answer(hosts: &str, request: String) -> String {
    #[derive(serde::Deserialize)]
    struct File {
        fetch_host: Vec<FetchHost>,
    }
    let File { fetch_host } = toml::from_str(hosts).unwrap();
    let sender = Sender::new(fetch_host, Environment::real());
    let request = FetchRequest::parse(&request.into()).unwrap();
    let deadline = Instant::now() + request.timeout;
    let (answer, _) = sender.send(FetchId([7; 16]), &request, deadline, false, 10_000).await;
    assert!(sender.progress().is_empty());
    String::from_utf8(answer.to_vec()).unwrap()
}

fn allow(host: &str, port: u16) -> String {
    format!("[[fetch_host]]\nhost = \"{host}:{port}\"\n")
}

#[tokio::test]
async fn last_response_is_the_answer_if_the_next_attempt_would_be_too_late() {
    for pause in [9_999, u64::MAX] {
        let busy = format!("HTTP/1.1 503 Busy\r\nretry-after: {pause}\r\ncontent-length: 9000\r\n\r\n");
        let busy = busy + &"x".repeat(9_000);
        let (port, served) = serve(vec![busy]).await;
        let request = format!(":method: POST\n:url: http://localhost:{port}/send\n\n");
        let answer = answer(&allow("localhost", port), request).await;
        assert!(answer.starts_with(&format!(":status: 503\nretry-after: {pause}\n")), "{answer}");
        assert_eq!(answer.split_once("\n\n").unwrap().1.len(), FAILED_BODY_BYTES_MAX);
        let request = served.await.unwrap().remove(0);
        assert!(request.contains(&format!("idempotency-key: {}\r\n", "07".repeat(16))), "{request}");
    }
}

#[test]
fn waiting_request_needs_little_memory() {
    let sender = Sender::new(Vec::new(), Environment::real());
    let request = FetchRequest::parse(&Bytes::from_static(b":url: https://sms.example\n\n")).unwrap();
    let sending = sender.send(FetchId([7; 16]), &request, Instant::now(), false, 100);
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
    let (port, served) = serve(vec![String::new()]).await;
    let get = |host: &str| format!(":url: http://{host}:{port}/\n\n");
    assert!(answer(&allow("localhost", 1), get("localhost")).await.contains("has no [[fetch_host]] for localhost"));
    // These are other ways to write 127.0.0.1.
    for host in ["2130706433", "0x7f.1", "[::ffff:127.0.0.1]"] {
        let answer = answer(&allow("*", port), get(host)).await;
        assert!(answer.contains("to which no connection is allowed"), "{host}: {answer}");
    }
    assert!(!served.is_finished());
}

#[tokio::test]
async fn redirects_lead_only_to_listed_hosts_and_take_no_secrets_along() {
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(secret.path(), "s3cret").unwrap();
    let (there, reached) = serve(vec!["HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nhi".to_owned()]).await;
    let moved = format!("HTTP/1.1 302 Found\r\nlocation: http://127.0.0.1:{there}/x\r\ncontent-length: 0\r\n\r\n");
    let (port, served) = serve(vec![moved.clone(), moved]).await;
    let request = || format!(":url: http://localhost:{port}/\nx-key: {{secret:k}}\n\n");
    let hosts = allow("localhost", port) + &format!("secret_files = {{ k = {:?} }}\n", secret.path());
    assert!(answer(&hosts, request()).await.contains("has no [[fetch_host]] for 127.0.0.1"));
    assert!(answer(&(hosts + &allow("127.0.0.1", there)), request()).await.ends_with("\n\nhi"));
    assert!(served.await.unwrap().iter().all(|request| request.contains("x-key: s3cret\r\n")));
    assert!(!reached.await.unwrap()[0].contains("x-key"));
}

#[tokio::test]
async fn slow_host_does_not_delay_others() {
    let slots = Slots::default();
    let mut taken = Vec::new();
    for _ in 0..HOST_PARALLEL_MAX {
        taken.push(slots.acquire("slow.example").await);
    }
    assert!(futures::poll!(std::pin::pin!(slots.acquire("slow.example"))).is_pending());
    assert!(futures::poll!(std::pin::pin!(slots.acquire("other.example"))).is_ready());
    drop(taken);
    drop(slots.acquire("third.example").await);
    assert_eq!(lock(&slots.hosts).len(), 1, "unused hosts are forgotten");
}
