//! What callers see of a server's answers, with a scripted server on loopback.

use futures::future::join_all;
use object_store::{ObjectStore as _, ObjectStoreExt as _};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpListener,
};

use super::*;
use crate::error::has_cause;

/// Connects to a new server that names the default region as its own. `answer` gets the head of each request, and
/// returns a status and a body.
async fn serve(answer: impl Fn(&str) -> (u16, String) + Send + 'static) -> AmazonS3 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        loop {
            let (mut stream, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
            while stream.read_line(&mut head).await.unwrap() > "\r\n".len() {}
            let bytes = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            stream.read_exact(&mut vec![0; bytes.unwrap_or(0)]).await.unwrap();
            let (status, body) = answer(&head);
            let headers = "x-amz-bucket-region: us-east-1\r\netag: 1\r\nconnection: close";
            let response = format!("HTTP/1.1 {status} X\r\n{headers}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    let variables = [("AWS_ENDPOINT_URL", url.as_str()), ("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "key")];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    connect_with("bucket", &Access::default(), &variables.into()).unwrap()
}

fn error_xml(code: &str) -> String {
    format!("<Error><Key>a</Key><Code>{code}</Code><Message>No.</Message></Error>")
}

#[tokio::test]
async fn upload_has_a_signed_checksum() {
    let store = serve(|head| {
        assert!(head.contains("content-md5: kAFQmDzST7DWlj99KOF/cg==\r\n") && head.contains("content-md5;"), "{head}");
        (200, String::new())
    });
    store.await.put(&"a".into(), "abc".into()).await.unwrap();
}

#[tokio::test]
async fn only_lasting_errors_are_refusals() {
    let is_refused = async |(status, code): (u16, &'static str)| {
        let store = serve(move |_| (status, error_xml(code))).await;
        let error = store.put(&"a".into(), "abc".into()).await.unwrap_err();
        assert!(describe(&error).contains(code) && !describe(&error).contains('<'), "{error}");
        assert!(!describe(&error).contains("AWS_REGION"), "the region in use is advised: {error}");
        has_cause::<Refusal>(&error)
    };
    let transient = [(400, "RequestTimeout"), (400, "BadDigest"), (429, ""), (500, ""), (503, "SlowDown")];
    assert_eq!(join_all(transient.map(&is_refused)).await, [false; 5]);
    let lasting = [(301, ""), (400, "InvalidRequest"), (403, ""), (404, "NoSuchBucket"), (405, ""), (501, "")];
    assert_eq!(join_all(lasting.map(&is_refused)).await, [true; 6]);
}

#[tokio::test]
async fn missing_key_is_a_wrong_endpoint_only_for_a_listing() {
    let store = serve(|_| (404, error_xml("NoSuchKey"))).await;
    assert!(matches!(store.get(&"a".into()).await, Err(object_store::Error::NotFound { .. })));
    let error = store.list_with_delimiter(None).await.unwrap_err();
    assert!(has_cause::<Refusal>(&error) && describe(&error).contains("without the bucket"), "{error}");
}

#[tokio::test]
async fn batch_delete_fails_if_an_object_is_left() {
    for (code, is_refused) in [("AccessDenied", Some(true)), ("InternalError", Some(false)), ("NoSuchKey", None)] {
        let entries = [error_xml("NoSuchKey"), error_xml(code)].join("<Deleted><Key>b</Key></Deleted>");
        let store = serve(move |_| (200, format!("<DeleteResult>{entries}</DeleteResult>"))).await;
        assert_eq!(store.delete(&"a".into()).await.err().map(|error| has_cause::<Refusal>(&error)), is_refused);
    }
}

#[tokio::test]
async fn read_of_an_archived_object_says_so() {
    let error = serve(|_| (403, error_xml("InvalidObjectState"))).await.get(&"cold".into()).await.unwrap_err();
    assert!(has_cause::<Archived>(&error) && !has_cause::<Refusal>(&error), "{error}");
}
