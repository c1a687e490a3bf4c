//! Compresses the responses of the HTTP API for clients that accept gzip.

use std::{
    collections::VecDeque,
    io::{self, Write as _},
    mem,
    sync::{Arc, Mutex, PoisonError},
};

use bytes::Bytes;
use flate2::{
    Compression,
    write::{DeflateEncoder, GzEncoder},
};
use futures::stream;
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt as _, Full, StreamBody};
use replicator_environment::HeldMemory;
use tokio::sync::OnceCell;
use tonic::{
    Status,
    body::Body,
    codegen::http::{
        HeaderMap, StatusCode,
        header::{
            ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, ETAG, HeaderValue, VARY,
        },
    },
};

use super::{answer::HttpResponse, headers::lists};
use crate::memory::BodyMemory;

/// Minimum size of a response or message to compress. Shorter data fits in one packet anyway.
pub(super) const BYTES_MIN: usize = 1_024;
/// Input size of one compression step. Between steps the task yields, and a slow client applies backpressure.
const STEP_BYTES: usize = 32 << 10;
/// Estimated memory use of one gzip encoder.
const ENCODER_BYTES: usize = 320 << 10;
/// A response with one of these headers isn't compressed. Either its author has negotiated the encoding, as for the
/// page's precompressed files, or byte ranges or a digest refer to the body as it is.
const FIXED_ENCODING_HEADERS: [&str; 6] =
    ["vary", "content-encoding", "accept-ranges", "content-range", "content-digest", "repr-digest"];
/// Prefixes of the media types that gzip shrinks. Most other formats, such as JPEG or PDF, are compressed already.
const COMPRESSIBLE_PREFIXES: [&str; 3] = ["text/", "application/grpc-web", "application/wasm"];
/// Like [`COMPRESSIBLE_PREFIXES`], for suffixes, as in `application/problem+json` or `image/svg+xml`.
const COMPRESSIBLE_SUFFIXES: [&str; 5] = ["json", "jsonl", "xml", "yaml", "javascript"];

/// Returns true if the request's `Accept-Encoding` allows gzip.
pub(crate) fn accepts_gzip(headers: &HeaderMap) -> bool {
    headers.get_all(ACCEPT_ENCODING).iter().any(names_gzip)
}

/// Returns true if an `Accept-Encoding` value lists gzip with a nonzero weight.
fn names_gzip(value: &HeaderValue) -> bool {
    let is_zero = |part: &str| ["q=0", "q=0.0", "q=0.00", "q=0.000"].iter().any(|zero| part.eq_ignore_ascii_case(zero));
    value.to_str().unwrap_or_default().split(',').any(|coding| {
        let mut parts = coding.split(';').map(str::trim_ascii);
        parts.next().is_some_and(|name| name.eq_ignore_ascii_case("gzip")) && !parts.any(is_zero)
    })
}

/// Buffers and compresses a unary gRPC-Web response. Uses HTTP `Content-Encoding`, which browsers decode transparently.
pub(crate) async fn compress_response(answer: HttpResponse) -> HttpResponse {
    let (parts, body) = answer.into_parts();
    match body.collect().await {
        Ok(whole) => compress(HttpResponse::from_parts(parts, Body::new(Full::new(whole.to_bytes()))), true).await,
        Err(status) => status.into_http(),
    }
}

/// Compresses a response if `takes_gzip` and it [is compressible](is_compressible).
pub(super) async fn compress(answer: HttpResponse, takes_gzip: bool) -> HttpResponse {
    if !is_compressible(&answer) {
        return answer;
    }
    let (mut parts, body) = answer.into_parts();
    parts.headers.insert(VARY, HeaderValue::from_static("accept-encoding"));
    if !takes_gzip {
        return HttpResponse::from_parts(parts, body);
    }
    parts.headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    parts.headers.remove(CONTENT_LENGTH);
    let plain = match body.collect().await {
        Ok(whole) => whole.to_bytes(),
        Err(status) => return status.into_http(),
    };
    parts.extensions.insert(BodyMemory::Extra(ENCODER_BYTES + plain.len()));
    HttpResponse::from_parts(parts, Body::new(StreamBody::new(gzip(plain))))
}

/// Returns true if `answer` has a known length of at least `BYTES_MIN`, gzip would shrink it, and its headers would
/// stay true. A route's response to a HEAD is judged by its `Content-Length`, so that it gets the headers of the GET.
fn is_compressible(answer: &HttpResponse) -> bool {
    let headers = answer.headers();
    let stated_bytes = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    stated_bytes.or(answer.body().size_hint().exact()).is_some_and(|bytes| bytes >= BYTES_MIN as u64)
        && !matches!(answer.status(), StatusCode::PARTIAL_CONTENT | StatusCode::NOT_MODIFIED)
        && !FIXED_ENCODING_HEADERS.iter().any(|name| headers.contains_key(*name))
        && !lists(headers, &CACHE_CONTROL, "no-transform")
        // A strong tag identifies the exact bytes (RFC 9110, section 8.8.1). Weakening it would fail every `If-Match`.
        && headers.get(ETAG).is_none_or(|tag| tag.as_bytes().starts_with(b"W/"))
        && headers.get(CONTENT_TYPE).is_none_or(is_compressible_type)
}

fn is_compressible_type(content_type: &HeaderValue) -> bool {
    let essence = content_type.to_str().unwrap_or_default().split(';').next().unwrap_or_default();
    let essence = essence.trim_ascii().to_ascii_lowercase();
    COMPRESSIBLE_PREFIXES.iter().any(|prefix| essence.starts_with(prefix))
        || COMPRESSIBLE_SUFFIXES.iter().any(|suffix| essence.ends_with(suffix))
}

/// Compresses `plain` in steps, as fast as the client reads.
fn gzip(plain: Bytes) -> impl futures::Stream<Item = Result<Frame<Bytes>, Status>> + Send {
    let encoder = GzEncoder::new(Vec::new(), Compression::fast());
    stream::try_unfold(Some((encoder, plain)), |state| async {
        let Some((mut encoder, mut rest)) = state else { return Ok::<_, Status>(None) };
        loop {
            encoder.write_all(&rest.split_to(rest.len().min(STEP_BYTES)))?;
            if rest.is_empty() {
                return Ok(Some((Frame::data(encoder.finish()?.into()), None)));
            }
            tokio::task::yield_now().await;
            let compressed = mem::take(encoder.get_mut());
            if !compressed.is_empty() {
                return Ok(Some((Frame::data(compressed.into()), Some((encoder, rest)))));
            }
        }
    })
}

/// A gzip header (RFC 1952) with no file name, no timestamp and an unknown OS.
pub(super) const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// Maximum total size of the messages that [`MessageCompressor`] caches.
const KEPT_BYTES_MAX: usize = 8 << 20;
/// Maximum number of messages that [`MessageCompressor`] caches.
const KEPT_MAX: usize = 16;

/// Compresses the messages of event streams.
///
/// Each message becomes deflate blocks that don't refer to earlier data. So a stream keeps no compressor state, and a
/// long message for many clients, such as a live query's result, is compressed only once.
#[derive(Default)]
pub(super) struct MessageCompressor {
    /// Cache of recent long messages and their compressed forms, oldest first.
    kept: Mutex<VecDeque<(Arc<str>, Compressed)>>,
}

/// A message's compressed form, computed by the first stream that needs it.
type Compressed = Arc<OnceCell<Bytes>>;

impl MessageCompressor {
    /// Encodes `message` as deflate blocks that can be appended to a gzip stream.
    pub(super) async fn compress(&self, message: String, memory: &HeldMemory) -> io::Result<Bytes> {
        if message.len() < BYTES_MIN {
            return Ok(stored_block(&message));
        }
        let (message, compressed) = self.kept(message);
        let compress = async || {
            let _held = memory.hold_more(ENCODER_BYTES + message.len()).map_err(io::Error::other)?;
            deflate(&message).await
        };
        compressed.get_or_try_init(compress).await.cloned()
    }

    /// Returns the cache entry for `message`. On a miss, inserts it and evicts the oldest entries beyond the limits.
    fn kept(&self, message: String) -> (Arc<str>, Compressed) {
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = kept.iter().find(|(other, _)| **other == *message) {
            return known.clone();
        }
        let new = (Arc::from(message), Compressed::default());
        kept.push_back(new.clone());
        while kept.len() > KEPT_MAX || kept.iter().map(|(message, _)| message.len()).sum::<usize>() > KEPT_BYTES_MAX {
            kept.pop_front();
        }
        new
    }
}

/// Wraps `text` in an uncompressed, non-final deflate block (RFC 1951, section 3.2.4).
fn stored_block(text: &str) -> Bytes {
    let length = u16::try_from(text.len()).expect("a short text");
    [&[0][..], &length.to_le_bytes(), &(!length).to_le_bytes(), text.as_bytes()].concat().into()
}

/// Compresses `text` to non-final, byte-aligned deflate blocks, so that the stream can continue after them.
async fn deflate(text: &str) -> io::Result<Bytes> {
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
    for step in text.as_bytes().chunks(STEP_BYTES) {
        encoder.write_all(step)?;
        tokio::task::yield_now().await;
    }
    encoder.flush()?;
    Ok(mem::take(encoder.get_mut()).into())
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use flate2::{read::GzDecoder, write};

    use super::{super::answer::json_answer, *};

    #[test]
    fn encoding_header_is_parsed() {
        let value = HeaderValue::from_static;
        assert!(names_gzip(&value("gzip, deflate, br")) && names_gzip(&value("br;q=1.0, GZIP;q=0.5")));
        assert!(!names_gzip(&value("identity")) && !names_gzip(&value("gzip;q=0")));
    }

    #[tokio::test]
    async fn only_long_answers_are_compressed() {
        for (bytes, takes_gzip, expected) in [(300_000, true, true), (300_000, false, false), (100, true, false)] {
            let plain: Vec<u8> = (0..bytes).map(|n: u32| b"0123456789"[n as usize % 10]).collect();
            let answer = compress(json_answer(StatusCode::OK, plain.clone()), takes_gzip).await;
            let is_compressed = answer.headers().get(CONTENT_ENCODING).is_some_and(|coding| coding == "gzip");
            assert_eq!((is_compressed, answer.headers().contains_key(VARY)), (expected, bytes > 100), "{bytes}");
            let mut got = answer.into_body().collect().await.expect("it is complete").to_bytes().to_vec();
            if is_compressed {
                let sent = mem::take(&mut got);
                assert!(sent.len() < plain.len() / 2);
                GzDecoder::new(&*sent).read_to_end(&mut got).expect("it is gzip");
            }
            assert_eq!(got, plain);
        }
    }

    #[tokio::test]
    async fn response_is_compressed_only_if_it_shrinks_and_its_headers_stay_true() {
        for (status, name, value, expected) in [
            (200, "content-type", "Image/SVG+XML; charset=utf-8", true),
            (200, "content-type", "application/grpc-web+proto", true),
            (200, "content-type", "image/jpeg", false),
            (200, "content-type", "application/zip", false),
            (200, "cache-control", "max-age=60", true),
            (200, "cache-control", "max-age=60, No-Transform", false),
            (200, "etag", "W/\"1\"", true),
            (200, "etag", "\"1\"", false),
            (200, "accept-ranges", "bytes", false),
            (200, "content-digest", "sha-256=:AA==:", false),
            (206, "content-type", "text/plain", false),
        ] {
            let mut answer = json_answer(StatusCode::from_u16(status).unwrap(), vec![b'0'; 2_000]);
            answer.headers_mut().insert(name, HeaderValue::from_static(value));
            assert_eq!(compress(answer, true).await.headers().contains_key(CONTENT_ENCODING), expected, "{value}");
        }
    }

    #[tokio::test]
    async fn head_keeps_its_length_unless_the_get_is_compressed() {
        for takes_gzip in [false, true] {
            let mut answer = json_answer(StatusCode::OK, Vec::new());
            answer.headers_mut().insert(CONTENT_LENGTH, 2_000.into());
            let answer = crate::http::without_body(compress(answer, takes_gzip).await);
            let found = [CONTENT_LENGTH, CONTENT_ENCODING, VARY].map(|name| answer.headers().contains_key(name));
            assert_eq!(found, [!takes_gzip, takes_gzip, true]);
        }
    }

    #[tokio::test]
    async fn response_to_a_grpc_web_call_is_compressed() {
        let parts =
            ["0123456789".repeat(999), "the end".to_owned()].map(|part| Ok::<_, Status>(Frame::data(part.into())));
        let response = HttpResponse::new(Body::new(StreamBody::new(stream::iter(parts))));
        let compressed =
            compress_response(response).await.into_body().collect().await.expect("it is complete").to_bytes();
        let mut text = String::new();
        GzDecoder::new(&*compressed).read_to_string(&mut text).expect("it is gzip");
        assert!(text.starts_with("0123") && text.ends_with("the end") && compressed.len() < 999, "{}", text.len());
    }

    #[tokio::test]
    async fn messages_of_a_stream_can_be_read_one_by_one() {
        let compressor = MessageCompressor::default();
        let long = "0123456789".repeat(9_999);
        let mut decoder = write::GzDecoder::new(Vec::new());
        decoder.write_all(&GZIP_HEADER).expect("it is a header");
        for message in [":\n\n", &long, "short", &long] {
            let compressed =
                compressor.compress(message.to_owned(), &HeldMemory::default()).await.expect("memory suffices");
            assert!(compressed.len() < 2_000, "{}", compressed.len());
            decoder.write_all(&compressed).expect("it is deflated");
            decoder.flush().expect("there is no file");
            assert!(mem::take(decoder.get_mut()) == message.as_bytes(), "{} bytes", message.len());
        }
        assert_eq!(compressor.kept.lock().expect("no panic").len(), 1, "the long message is compressed once");
    }
}
