//! A node that answers each call as the call's seat says: slowly, not at all, or like a proxy before the node.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    sync::Notify,
    time::sleep,
};

const BOOKED: &str = r#"{"ok":{"code":"1","name":"ann"}}"#;
/// [`BOOKED`], compressed with gzip.
const COMPRESSED: &[u8] =
    b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x02\x03\xabV\xca\xcfV\xb2\xaaVJ\xceOIU\xb2R2T\xd2Q\xcaK\xcc\x051\x13\xf3\xf2\x94jk\x01\xcaC\x84\xbe \x00\x00\x00";

type Calls = Arc<CallRecords>;

#[derive(Default)]
struct CallRecords {
    /// The number of calls for each seat.
    counts: Mutex<BTreeMap<String, usize>>,
    /// When a client was asked to wait for a second.
    refused_at: Mutex<Option<Instant>>,
    /// Notified when the call for the seat "late" is repeated.
    late_repeated: Notify,
}

impl CallRecords {
    fn is_too_early(&self) -> bool {
        self.refused_at.lock().unwrap_or_else(PoisonError::into_inner).is_some_and(|at| at.elapsed().as_secs() < 1)
    }
}

pub(super) struct ScriptedNode {
    pub(super) address: String,
    calls: Calls,
}

impl ScriptedNode {
    /// Starts a node, which answers until the runtime ends.
    pub(super) async fn start() -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (address, calls) = (listener.local_addr()?.to_string(), Calls::default());
        let counted = calls.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, counted.clone()));
            }
        });
        Ok(Self { address, calls })
    }

    /// Returns how often each seat was called for.
    pub(super) fn calls(&self) -> BTreeMap<String, usize> {
        self.calls.counts.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

async fn serve(stream: TcpStream, calls: Calls) -> Result<()> {
    let mut stream = BufReader::new(stream);
    while let Some(seat) = read_seat(&mut stream).await? {
        let is_first = {
            let mut calls = calls.counts.lock().unwrap_or_else(PoisonError::into_inner);
            let count = calls.entry(seat.clone()).or_default();
            *count += 1;
            *count == 1
        };
        match &*seat {
            "slow" => answer_slowly(&mut stream, 8, &BOOKED.replacen('{', r#"{"status":200,"#, 1)).await?,
            "endless" => answer_slowly(&mut stream, 100, BOOKED).await?,
            "slowly refused" => answer_slowly(&mut stream, 1, r#"{"status":409,"error":"taken"}"#).await?,
            "slowly unavailable" if is_first => {
                answer_slowly(&mut stream, 1, r#"{"status":503,"failed":{"message":"no primary"}}"#).await?;
            }
            "busy" if is_first => {
                let refusal = br#"{"failed":{"message":"overloaded"}}"#;
                *calls.refused_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
                answer(&mut stream, "429 Too Many Requests", "Retry-After: 1\r\n", refusal).await?;
            }
            "busy" if calls.is_too_early() => answer(&mut stream, "400 Bad Request", "", b"too early").await?,
            // As from a proxy that speaks HTTP/1.0 to a node, when that node dies.
            "cut" if is_first => {
                stream.write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n  ").await?;
                break;
            }
            "silent" if is_first => sleep(Duration::from_secs(60)).await,
            // Only the first attempt is answered, after the client has begun the next one.
            "late" if is_first => {
                calls.late_repeated.notified().await;
                answer(&mut stream, "200 OK", "", BOOKED.as_bytes()).await?;
            }
            "late" => calls.late_repeated.notify_one(),
            "blocked" => {
                let page = "<html>\n<head><title>Blocked by the proxy</title></head>\n<body>Ask somebody</body></html>";
                answer(&mut stream, "403 Forbidden", "", page.as_bytes()).await?;
            }
            "misdirected" => answer(&mut stream, "421 Misdirected Request", "", b"unknown host\n").await?,
            "compressed" => answer(&mut stream, "200 OK", "Content-Encoding: gzip\r\n", COMPRESSED).await?,
            _ => answer(&mut stream, "200 OK", "", BOOKED.as_bytes()).await?,
        }
        if seat == "closed" {
            break;
        }
    }
    Ok(())
}

/// Reads a call, and returns its argument `seat`. None if the client has closed the connection.
async fn read_seat(stream: &mut BufReader<TcpStream>) -> Result<Option<String>> {
    let mut length = 0;
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line).await? == 0 {
            return Ok(None);
        }
        match line.trim().to_ascii_lowercase().split_once(": ") {
            Some(("content-length", value)) => length = value.parse()?,
            None if line.trim().is_empty() => break,
            _ => {}
        }
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    let arguments: Value = serde_json::from_slice(&body)?;
    Ok(Some(arguments["seat"].as_str().context("no seat")?.to_owned()))
}

async fn answer(stream: &mut BufReader<TcpStream>, status: &str, headers: &str, body: &[u8]) -> Result<()> {
    let head = format!("HTTP/1.1 {status}\r\n{headers}Content-Length: {}\r\n\r\n", body.len());
    stream.write_all(&[head.as_bytes(), body].concat()).await?;
    Ok(())
}

/// Sends the answer after `spaces` heartbeats.
async fn answer_slowly(stream: &mut BufReader<TcpStream>, spaces: usize, body: &str) -> Result<()> {
    stream.write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n").await?;
    for _ in 0..spaces {
        stream.write_all(b"1\r\n \r\n").await?;
        sleep(Duration::from_millis(500)).await;
    }
    stream.write_all(format!("{:x}\r\n{body}\r\n0\r\n\r\n", body.len()).as_bytes()).await?;
    Ok(())
}
