//! What callers see of a server's answers, with a scripted server on loopback.

use futures::{TryStreamExt as _, future::join_all};
use object_store::{ObjectStore as _, ObjectStoreExt as _};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpListener,
};

use super::*;
use crate::error::has_cause;

/// Connects to a new server with the header `Server: {name}`. `answer` gets the head of each request, and returns a
/// status and a body.
async fn serve(name: &'static str, answer: impl Fn(&str) -> (u16, String) + Send + 'static) -> AmazonS3 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        loop {
            let (mut stream, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
            while stream.read_line(&mut head).await.unwrap() > "\r\n".len() {}
            let bytes = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            stream.read_exact(&mut vec![0; bytes.unwrap_or(0)]).await.unwrap();
            let (status, body) = answer(&head);
            let headers = format!("server: {name}\r\netag: 1\r\ncontent-range: bytes 0-0/1\r\nconnection: close");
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
    let store = serve("", |head| {
        assert!(head.contains("content-md5: kAFQmDzST7DWlj99KOF/cg==\r\n") && head.contains("content-md5;"), "{head}");
        (200, String::new())
    });
    store.await.put(&"a".into(), "abc".into()).await.unwrap();
}

#[tokio::test]
async fn only_lasting_errors_are_refusals() {
    let is_refused = async |(status, code): (u16, &'static str)| {
        let store = serve("", move |_| (status, error_xml(code))).await;
        let error = store.put(&"a".into(), "abc".into()).await.unwrap_err();
        assert!(describe(&error).contains(code) && !describe(&error).contains('<'), "{error}");
        has_cause::<Refusal>(&error)
    };
    let transient = [(400, "RequestTimeout"), (400, "BadDigest"), (429, ""), (500, ""), (503, "SlowDown")];
    assert_eq!(join_all(transient.map(&is_refused)).await, [false; 5]);
    let lasting = [(301, ""), (400, "InvalidRequest"), (403, ""), (404, "NoSuchBucket"), (405, ""), (501, "")];
    assert_eq!(join_all(lasting.map(&is_refused)).await, [true; 6]);
}

#[tokio::test]
async fn missing_key_is_a_wrong_endpoint_only_for_a_listing() {
    let store = serve("", |_| (404, error_xml("NoSuchKey"))).await;
    assert!(matches!(store.get(&"a".into()).await, Err(object_store::Error::NotFound { .. })));
    let error = store.list_with_delimiter(None).await.unwrap_err();
    assert!(has_cause::<Refusal>(&error) && describe(&error).contains("without the bucket"), "{error}");
}

#[tokio::test]
async fn batch_delete_fails_if_an_object_is_left() {
    for (code, is_refused) in [("AccessDenied", Some(true)), ("InternalError", Some(false)), ("NoSuchKey", None)] {
        let entries = [error_xml("NoSuchKey"), error_xml(code)].join("<Deleted><Key>b</Key></Deleted>");
        let store = serve("", move |_| (200, format!("<DeleteResult>{entries}</DeleteResult>"))).await;
        assert_eq!(store.delete(&"a".into()).await.err().map(|error| has_cause::<Refusal>(&error)), is_refused);
    }
}

fn listing_xml(has_restore_status: bool) -> String {
    let objects = [
        ("cold&amp;", "GLACIER", None),
        ("instant", "GLACIER_IR", None),
        ("thawed", "GLACIER", Some(false)),
        ("thawing", "DEEP_ARCHIVE", Some(true)),
    ];
    let objects = objects.map(|(key, class, is_thawing)| {
        let status = is_thawing.filter(|_| has_restore_status).map_or_else(String::new, |is_thawing| {
            format!("<RestoreStatus><IsRestoreInProgress>{is_thawing}</IsRestoreInProgress></RestoreStatus>")
        });
        let rest = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified><ETag>&quot;1&quot;</ETag>";
        format!("\n <Contents><Key>{key}</Key>{rest}<StorageClass>{class}</StorageClass>{status}</Contents>")
    });
    format!("\u{feff}<?xml version=\"1.0\"?><ListBucketResult>{}</ListBucketResult>", objects.concat())
}

#[tokio::test]
async fn listing_marks_archived_objects_until_they_are_thawed() {
    let amazon = serve("AmazonS3", |head| (200, listing_xml(head.contains(";x-amz-optional-object-attributes")))).await;
    let other = serve("", |head| match head {
        _ if head.contains("list-type") => (200, listing_xml(false)),
        _ if head.contains("/thawed ") => (206, "x".to_owned()),
        _ => (403, error_xml("InvalidObjectState")),
    })
    .await;
    for store in [&amazon, &other] {
        let mut objects: Vec<_> = store.list(None).try_collect().await.unwrap();
        assert_eq!(objects.len(), 4);
        objects.retain(|object| object.e_tag.as_deref() == Some(ARCHIVED_TAG));
        assert_eq!(Vec::from_iter(objects.iter().map(|object| object.location.to_string())), ["cold&", "thawing"]);
    }
    let error = other.get(&"thawing".into()).await.unwrap_err();
    assert!(has_cause::<Archived>(&error) && !has_cause::<Refusal>(&error), "{error}");
}
