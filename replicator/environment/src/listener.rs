//! A TCP listener with a connection limit and a handshake timeout.
//!
//! tonic keeps every socket open, even one that never sends anything, and thousands of those would exhaust the
//! process's file descriptors. So each accepted connection takes a [`ConnectionSlot`], and reaches the server only
//! after sending the whole HTTP/2 preface, or an HTTP/1.1 method.
//!
//! A node with TLS accepts a plaintext connection as [`Caller::Unknown`], so that its calls are rejected with a reason,
//! and health checks work without a certificate.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use futures::{StreamExt, future::BoxFuture};
use replicator_tls::{Caller, CertificateExpiry, Tls};
use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle, set_tcp_keepintvl, set_tcp_user_timeout};
use tokio::{
    io::AsyncReadExt as _,
    net::{TcpListener, TcpStream, lookup_host},
    sync::mpsc,
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};

use crate::{
    Connection, ConnectionOrigin, ConnectionSlots, Incoming, Io, Network, OPEN_AFTER_REFUSAL,
    connection_slots::ConnectionSlot, contain_panics,
};

/// `TCP_USER_TIMEOUT`: the kernel closes a connection whose peer doesn't acknowledge data for this long.
const UNREAD_MAX_MS: u32 = 10_000;
/// Interval of TCP keepalive probes on an idle connection. The kernel closes the connection [`UNREAD_MAX_MS`] after the
/// last acknowledgement, so several probes must fit into that time, in case one is lost.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);

/// The HTTP/2 connection preface (RFC 9113, section 3.4).
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The first byte of a TLS connection (RFC 8446, section 5.1).
const TLS_HANDSHAKE: [u8; 1] = [22];

/// The error for calls on a plaintext connection to a node with TLS. The client may be the CLI, a browser or another
/// node.
const WITHOUT_TLS: &str =
    "this node speaks TLS, and the connection has none; to a command, pass your certificate with --tls";

/// Deadline for the TLS handshake and the preface of a new connection.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);

/// The production [`Network`]: TCP with connection limits, and with TLS if the node has a certificate.
#[derive(Debug, Clone, Default)]
pub struct TcpNetwork {
    /// This node's certificate. Without one, clients aren't authenticated.
    pub tls: Option<Arc<Tls>>,
}

impl Network for TcpNetwork {
    fn channel(&self, endpoint: Endpoint) -> Channel {
        match &self.tls {
            Some(tls) => tls.clone().lazy_channel(endpoint),
            None => endpoint.tcp_nodelay(true).connect_lazy(),
        }
    }

    fn certificate_expiries(&self) -> Vec<CertificateExpiry> {
        self.tls.as_ref().map(|tls| tls.expiries()).unwrap_or_default()
    }

    fn listen(&self, address: String, slots: ConnectionSlots) -> BoxFuture<'static, io::Result<(String, Incoming)>> {
        let network = self.clone();
        Box::pin(async move {
            let listener = bind(&address).await?;
            let bound = listener.local_addr()?.to_string();
            let (accepted, incoming) = mpsc::channel(64);
            tokio::spawn(accept(listener, slots, network, accepted));
            Ok((bound, ReceiverStream::new(incoming).boxed()))
        })
    }
}

/// Listens on `address` (`host:port`).
///
/// # Errors
/// If `address` is malformed, or can't be resolved or bound.
pub async fn bind(address: &str) -> io::Result<TcpListener> {
    TcpListener::bind(&*resolve(address).await?).await
}

/// Resolves `address` (`host:port`). Unlike the standard library, accepts a named IPv6 zone, as in
/// `[fe80::1%eth0]:7101`. The system's resolver understands zones, but only without the brackets.
///
/// # Errors
/// If `address` is malformed, or can't be resolved.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    let split = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    let (host, port) = split.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "it is no host:port"))?;
    Ok(lookup_host((host.trim_start_matches('[').trim_end_matches(']'), port)).await?.collect())
}

async fn accept(
    listener: TcpListener,
    slots: ConnectionSlots,
    network: TcpNetwork,
    accepted: mpsc::Sender<io::Result<Connection>>,
) {
    loop {
        let stream = tokio::select! {
            stream = listener.accept() => stream,
            () = accepted.closed() => return,
        };
        match stream {
            Ok((stream, from)) => {
                let (slot, network, accepted) = (slots.take().await, network.clone(), accepted.clone());
                let handed_over = async move { network.hand_over(stream, from, slot, accepted).await };
                tokio::spawn(contain_panics(handed_over));
            }
            Err(error) => {
                // The process has no free file descriptor, or the client has already disconnected. Try again soon.
                tracing::warn!(%error, "accepting a connection failed");
                slots.count_not_accepted();
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

impl TcpNetwork {
    /// Passes a connection to the server once its handshake succeeds, unless it times out or is evicted first.
    async fn hand_over(
        &self,
        stream: TcpStream,
        from: SocketAddr,
        mut slot: ConnectionSlot,
        accepted: mpsc::Sender<io::Result<Connection>>,
    ) {
        let handshake = tokio::select! {
            handshake = timeout(HANDSHAKE_MAX, self.accept_handshake(stream, from)) => {
                handshake.unwrap_or_else(|late| Err(late.into()))
            }
            Ok(()) = &mut slot.evicted => return,
        };
        match handshake {
            Ok(connection) => drop(accepted.send(Ok(connection.with_slot(slot))).await),
            Err(error) => {
                slot.count_failed_handshake();
                tracing::debug!(%error, %from, "a connection failed");
            }
        }
    }

    /// Authenticates a new connection, and reads its first bytes, which must be HTTP.
    async fn accept_handshake(&self, stream: TcpStream, from: SocketAddr) -> io::Result<Connection> {
        stream.set_nodelay(true)?;
        set_tcp_user_timeout(&stream, UNREAD_MAX_MS)?;
        // HTTP/1.1 has no pings. Without keepalive, a client that vanishes mid-request would hold its slot forever.
        set_socket_keepalive(&stream, true)?;
        set_tcp_keepidle(&stream, KEEPALIVE_INTERVAL)?;
        set_tcp_keepintvl(&stream, KEEPALIVE_INTERVAL)?;
        let mut is_certified = false;
        let (mut io, caller, credentials): (Box<dyn Io>, Caller, _) = match &self.tls {
            None => (Box::new(stream), Caller::Anybody, None),
            Some(tls) => {
                let mut first = [0];
                stream.peek(&mut first).await?;
                if first != TLS_HANDSHAKE {
                    let caller = Caller::Unknown(WITHOUT_TLS.to_owned());
                    (Box::new(stream), caller, None)
                } else {
                    let (stream, caller) = tls.accept(stream).await?;
                    is_certified = stream.get_ref().get_ref().1.peer_certificates().is_some();
                    let credentials = stream.credentials();
                    (Box::new(stream), caller, Some(credentials))
                }
            }
        };
        let (mut read_ahead, mut buffer) = (Vec::new(), [0; PREFACE.len()]);
        while read_ahead != PREFACE && !matches!(after_verb(&read_ahead), Some([b' ', ..])) {
            let left = PREFACE.len() - read_ahead.len();
            let more = io.read(&mut buffer[..left]).await?;
            read_ahead.extend_from_slice(&buffer[..more]);
            let may_be_http1 = matches!(after_verb(&read_ahead), Some([] | [b' ', ..]));
            if more == 0 || !(may_be_http1 || PREFACE.starts_with(&read_ahead)) {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "it speaks no HTTP that is answered here"));
            }
        }
        let from = ConnectionOrigin { credentials, ..ConnectionOrigin::new(caller, Some(from), None) };
        // Only a connection with an invalid certificate is closed after a rejection. Without a certificate, other calls
        // may carry a valid token.
        let refused = (is_certified && matches!(*from.caller, Caller::Unknown(_)))
            .then(|| from.closed_after_refusal(OPEN_AFTER_REFUSAL));
        Ok(Connection { io, read_ahead, from, slot: None, refused })
    }
}

/// Returns the bytes after the verb with which a request of HTTP/1 begins. None if `bytes` begin with no verb, or with
/// that of [`PREFACE`].
fn after_verb(bytes: &[u8]) -> Option<&[u8]> {
    let (verb, rest) = bytes.split_at(bytes.iter().take_while(|byte| matches!(byte, b'A'..=b'Z' | b'-')).count());
    (!verb.is_empty() && verb != b"PRI").then_some(rest)
}

#[cfg(test)]
mod tests {
    use std::{fs, net::Ipv6Addr};

    use super::*;

    /// Returns this machine's IPv6 addresses. Those that are valid on one link only have the name of their interface.
    fn own_addresses() -> Vec<String> {
        let table = fs::read_to_string("/proc/net/if_inet6").unwrap_or_default();
        let parse = |line: &str| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let address = Ipv6Addr::from(u128::from_str_radix(fields[0], 16).expect("an address in hexadecimal"));
            if address.is_unicast_link_local() { format!("{address}%{}", fields[5]) } else { address.to_string() }
        };
        table.lines().map(parse).collect()
    }

    #[tokio::test]
    async fn every_own_address_can_be_listened_on_and_reached() {
        let own = own_addresses().into_iter().map(|address| format!("[{address}]:0"));
        for address in own.chain(["127.0.0.1:0".to_owned(), "localhost:0".to_owned()]) {
            let listener = bind(&address).await.unwrap_or_else(|error| panic!("{address}: {error}"));
            let port = listener.local_addr().expect("it is bound").port();
            let url = format!("http://{}:{port}", address.trim_end_matches(":0"));
            let endpoint = Endpoint::from_shared(url.clone()).expect("it is an address");
            // The listener speaks no HTTP, but connecting doesn't wait for an answer.
            let _channel = endpoint.connect().await.unwrap_or_else(|error| panic!("{url} isn't reached: {error:?}"));
            listener.accept().await.expect("a connection waits");
        }
    }

    #[tokio::test]
    async fn malformed_address_is_refused() {
        for address in ["7101", "localhost", "localhost:http"] {
            assert!(bind(address).await.is_err(), "{address} was accepted");
        }
    }
}
