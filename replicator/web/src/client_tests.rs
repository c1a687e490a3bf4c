use std::{io::Write as _, sync::Mutex};

use flate2::{Compression, write::GzEncoder};
use replicator_environment::TcpNetwork;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpListener,
};

use super::*;

pub(crate) const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nhi";

/// A server on loopback for requests without a body.
pub(crate) struct Server {
    pub(crate) port: u16,
    /// The head of each request so far, after the number of its connection: `0 GET / HTTP/1.1…`.
    requests: Arc<Mutex<Vec<String>>>,
}

impl Server {
    /// Starts a server that gives these responses, one to each request. For an empty one it closes the connection.
    pub(crate) async fn start(responses: &[impl AsRef<[u8]>]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Self { port: listener.local_addr().unwrap().port(), requests: Arc::default() };
        let responses: Arc<[Vec<u8>]> = responses.iter().map(|response| response.as_ref().to_vec()).collect();
        let requests = server.requests.clone();
        tokio::spawn(async move {
            for connection in 0..=u32::MAX {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                let (requests, responses, mut head) = (requests.clone(), responses.clone(), String::new());
                tokio::spawn(async move {
                    while stream.read_line(&mut head).await.is_ok_and(|bytes| bytes > 0) {
                        if head.ends_with("\r\n\r\n") {
                            requests.lock().unwrap().push(format!("{connection} {}", std::mem::take(&mut head)));
                            let response = &responses[requests.lock().unwrap().len() - 1];
                            if response.is_empty() || stream.write_all(response).await.is_err() {
                                return;
                            }
                        }
                    }
                });
            }
        });
        server
    }

    pub(crate) fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

fn client(proxy: &str, may_connect: bool) -> WebClient {
    WebClient::new(Arc::new(TcpNetwork::default()), proxy.to_owned().try_into().unwrap(), move |_| may_connect)
}

async fn post(client: &WebClient, url: &str) -> Result<Response<Bytes>, WebError> {
    client.send(Request::post(url).body(Bytes::new()).unwrap(), Duration::from_mins(1), 100).await
}

fn gzipped(body: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(body).unwrap();
    let body = encoder.finish().unwrap();
    let head = format!("HTTP/1.1 200 OK\r\ncontent-encoding: GZIP\r\ncontent-length: {}\r\n\r\n", body.len());
    [head.into_bytes(), body].concat()
}

#[tokio::test(start_paused = true)]
async fn posts_without_a_body_have_a_length_and_share_a_connection() {
    // The paused clock doesn't advance while a blocking task runs, so the connection is never idle for too long.
    let (_running, ended) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || ended.recv());
    let (server, client) = (Server::start(&[OK; 3]).await, client("", true));
    for _ in 0..3 {
        assert_eq!(post(&client, &format!("http://127.0.0.1:{}/?x=1", server.port)).await.unwrap().body(), "hi");
    }
    for request in server.requests() {
        assert!(request.starts_with("0 POST /?x=1 HTTP/1.1\r\n"), "{request}");
        assert!(request.contains(&format!("host: 127.0.0.1:{}\r\n", server.port)), "{request}");
        assert!(request.contains("content-length: 0\r\n"), "{request}");
    }
}

#[tokio::test]
async fn forbidden_address_gets_no_request_although_another_client_is_connected() {
    let (server, trusted) = (Server::start(&[OK; 2]).await, client("", true));
    let url = format!("http://localhost:{}", server.port);
    post(&trusted, &url).await.unwrap();
    let error = post(&client("", false), &url).await.unwrap_err();
    assert!(error.is_final && !error.may_have_arrived && error.why.contains("no connection is allowed"), "{error:?}");
    assert_eq!(server.requests().len(), 1);
}

#[tokio::test]
async fn answer_is_limited_before_and_after_decompression() {
    let long = [&b"HTTP/1.1 200 OK\r\ncontent-length: 101\r\n\r\n"[..], &[b'x'; 101]].concat();
    let server = Server::start(&[gzipped(&[b'x'; 100]), gzipped(&[b'x'; 101]), long]).await;
    let (client, url) = (client("", true), format!("http://127.0.0.1:{}", server.port));
    let answer = post(&client, &url).await.unwrap();
    assert_eq!((&answer.body()[..], answer.headers().get(CONTENT_ENCODING)), (&[b'x'; 100][..], None));
    for _ in 0..2 {
        assert_eq!(post(&client, &url).await.unwrap_err().why, "the answer has more than 100 bytes");
    }
}

#[tokio::test]
async fn proxy_gets_the_name_and_its_password_but_no_forbidden_address() {
    let proxy = Server::start(&["HTTP/1.1 200 OK\r\n\r\n", OK, "HTTP/1.1 407 Who\r\n\r\n"]).await;
    let client = client(&format!("http://ann:p%40ss@127.0.0.1:{}", proxy.port), false);
    assert_eq!(post(&client, "http://mail.example/send").await.unwrap().body(), "hi");
    let refused = post(&client, "https://mail.example/send").await.unwrap_err();
    assert!(!refused.may_have_arrived && refused.why.ends_with("proxy authorization required"), "{refused:?}");
    assert!(post(&client, &format!("http://127.0.0.1:{}/", proxy.port)).await.unwrap_err().is_final);
    let [connect, request, secure] = &proxy.requests()[..] else { panic!("{:?}", proxy.requests()) };
    assert!(connect.starts_with("0 CONNECT mail.example:80 ") && connect.contains("Basic YW5uOnBAc3M="), "{connect}");
    assert!(request.starts_with("0 POST /send ") && !request.contains("Basic"), "{request}");
    assert!(secure.starts_with("1 CONNECT mail.example:443 "), "{secure}");
}

#[test]
fn urls_are_encoded_and_resolved() {
    let base = parse_url("https://a.example/shop/list?q", None).unwrap();
    for (text, expected) in [
        ("/new?from=http://b.example/", "https://a.example/new?from=http://b.example/"),
        ("?page=2", "https://a.example/shop/list?page=2"),
        ("../Köln?q=New York#top", "https://a.example/K%C3%B6ln?q=New%20York"),
        ("//ann:pw@Bücher.example", "https://xn--bcher-kva.example/"),
    ] {
        assert_eq!(parse_url(text, Some(&base)).unwrap().as_str(), expected);
    }
    for text in ["ftp://a.example/s3cret", "a.example/s3cret", "https://a.example:s3cret/"] {
        assert!(!parse_url(text, None).unwrap_err().why.contains("s3cret"));
    }
}

#[tokio::test]
async fn transfer_outlasts_its_timeout_only_while_bytes_arrive() {
    const TIMEOUT: Duration = Duration::from_secs(1);
    // The server sends 30 bytes within 1.5 seconds, and then nothing.
    let request = async |announced_bytes: usize| {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let mut stream = BufReader::new(listener.accept().await?.0);
            stream.fill_buf().await?;
            stream
                .write_all(format!("HTTP/1.1 200 OK\r\ncontent-length: {announced_bytes}\r\n\r\n").as_bytes())
                .await?;
            for _ in 0..30 {
                tokio::time::sleep(TIMEOUT / 20).await;
                stream.write_all(b"x").await?;
            }
            std::future::pending::<std::io::Result<()>>().await
        });
        Request::get(url).body(Bytes::new()).unwrap()
    };
    let client = client("", true);
    let (slow, stalled, limited) = tokio::join!(
        client.transfer(request(30).await, TIMEOUT, 100),
        client.transfer(request(31).await, TIMEOUT, 100),
        client.send(request(30).await, TIMEOUT, 100),
    );
    assert_eq!(slow.unwrap().body().len(), 30);
    assert_eq!([stalled, limited].map(|failed| failed.unwrap_err().why), ["there was no answer in time"; 2]);
}
