//! A small HTTP/1.1 client, which costs the load generator little CPU time.

use anyhow::{Context as _, ensure};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};

/// A persistent connection, with one request in flight at a time.
pub(super) struct HttpConnection {
    stream: BufReader<TcpStream>,
    pub(super) address: String,
}

impl HttpConnection {
    pub(super) async fn open(address: &str) -> anyhow::Result<Self> {
        Ok(Self { stream: BufReader::new(TcpStream::connect(address).await?), address: address.to_owned() })
    }

    /// Sends a `request` such as `GET /path`, with `headers` that each end in CRLF. Returns the response's head and body.
    /// Fails unless the status is `expected`.
    pub(super) async fn send(
        &mut self,
        request: &str,
        headers: &str,
        body: &str,
        expected: &str,
    ) -> anyhow::Result<(String, Vec<u8>)> {
        let (host, length) = (&self.address, body.len());
        let call = format!("{request} HTTP/1.1\r\nhost: {host}\r\n{headers}content-length: {length}\r\n\r\n{body}");
        self.stream.write_all(call.as_bytes()).await?;
        let head = self.read_to_empty_line().await?;
        let mut fields = head.lines().filter_map(|line| line.split_once(": "));
        let Some((_, length)) = fields.find(|(name, _)| name.eq_ignore_ascii_case("content-length")) else {
            // A node's slow response to a call is chunked: heartbeats, followed by a JSON object with the status.
            let chunks = self.read_to_empty_line().await?;
            ensure!(chunks.contains(&format!("{{\"status\":{expected},")), "the server answered {chunks}");
            return Ok((head, chunks.into_bytes()));
        };
        let mut body = vec![0; length.parse::<usize>().context("an answer has an invalid length")?];
        self.stream.read_exact(&mut body).await?;
        let status = head.split(' ').nth(1).unwrap_or_default();
        ensure!(status == expected, "the server answered {request} with {status}: {}", String::from_utf8_lossy(&body));
        Ok((head, body))
    }

    async fn read_to_empty_line(&mut self) -> anyhow::Result<String> {
        let mut lines = String::new();
        while !lines.ends_with("\r\n\r\n") {
            ensure!(self.stream.read_line(&mut lines).await? > 0, "the server has closed the connection");
        }
        Ok(lines)
    }
}
