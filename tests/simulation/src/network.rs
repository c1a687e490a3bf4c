//! The network between the hosts: connections that deliver bytes in order, with a delay, and only while the way isn't
//! cut. As with TCP, a cut delays bytes and loses none, until one end gives up the connection.

use std::{
    collections::BTreeMap,
    io,
    net::IpAddr,
    pin::Pin,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::{Buf as _, BytesMut};
use futures::{FutureExt, StreamExt, future::BoxFuture};
use hyper_util::rt::TokioIo;
use replicator_environment::{ConnectError, Connection, ConnectionSlots, Incoming, Io, Network};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::mpsc,
};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{
    codegen::{Service, http::Uri},
    transport::{Channel, Endpoint},
};

use crate::{
    events,
    system::{lock, now_ns, ns},
};

/// The way from one host to another.
#[derive(Debug, Clone, Copy)]
struct Way {
    /// The shortest and the longest delay, in microseconds.
    delay_us: (u64, u64),
    cut_until_ns: u64,
    /// One in this many deliveries is lost, and arrives only when it is sent again. 0: none.
    lost_one_in: u64,
}

/// After how long lost bytes are sent again.
const RESEND: Duration = Duration::from_millis(200);

type Listener = mpsc::UnboundedSender<io::Result<Connection>>;

/// The ways that differ from the usual one, by their two hosts.
static WAYS: Mutex<BTreeMap<(usize, usize), Way>> = Mutex::new(BTreeMap::new());
/// Whether hosts that stop don't tell their peers, as when the power fails.
static STOPS_SILENTLY: AtomicBool = AtomicBool::new(false);
/// The directions of all connections.
static CONNECTIONS: Mutex<Vec<Link>> = Mutex::new(Vec::new());
/// Who accepts connections, by host and port.
static LISTENERS: Mutex<BTreeMap<(usize, u16), Listener>> = Mutex::new(BTreeMap::new());

fn way(from: usize, to: usize) -> Way {
    let usual = Way { delay_us: (50, 500), cut_until_ns: 0, lost_one_in: 0 };
    lock(&WAYS).get(&(from, to)).copied().unwrap_or(usual)
}

pub(crate) fn set_delay_ms(from: usize, to: usize, shortest: u64, longest: u64) {
    let delay_us = (50 + 1_000 * shortest, 500 + 1_000 * longest);
    let way = Way { delay_us, ..way(from, to) };
    lock(&WAYS).insert((from, to), way);
}

/// Loses one in this many deliveries.
pub(crate) fn set_loss(from: usize, to: usize, lost_one_in: u64) {
    let way = Way { lost_one_in, ..way(from, to) };
    lock(&WAYS).insert((from, to), way);
}

/// Runs `stop`, which ends a host's program. With `silently`, its peers don't notice that its connections have ended.
pub(crate) fn stop_host(silently: bool, stop: impl FnOnce()) {
    STOPS_SILENTLY.store(silently, Relaxed);
    stop();
    STOPS_SILENTLY.store(false, Relaxed);
}

/// Lets nothing pass from one host to another for a while.
pub(crate) fn cut(from: usize, to: usize, time: Duration) {
    let cut_until_ns = now_ns() + ns(time);
    let way = Way { cut_until_ns, ..way(from, to) };
    lock(&WAYS).insert((from, to), way);
}

/// Returns how long something that is sent now is on its way.
pub(crate) fn delay(from: usize, to: usize) -> Duration {
    let Way { delay_us: (shortest, longest), cut_until_ns, lost_one_in } = way(from, to);
    let resend = if lost_one_in > 0 && events::one_in(lost_one_in) { RESEND } else { Duration::ZERO };
    let cut = Duration::from_nanos(cut_until_ns.saturating_sub(now_ns()));
    cut + resend + Duration::from_micros(events::random(shortest..=longest))
}

/// Closes all connections of a host whose program was stopped. If it stops silently, its peers don't notice.
pub(crate) fn close_host(host: usize, silently: bool) {
    lock(&LISTENERS).retain(|(listening, _), _| *listening != host);
    let mut open = Vec::new();
    lock(&CONNECTIONS).retain(|connection| {
        if connection.from == host {
            open.push(connection.clone());
        }
        connection.from != host
    });
    for Link { from, to, pipe } in open {
        if let Some(pipe) = pipe.upgrade().filter(|_| !silently) {
            send(&pipe, from, to, |pipe| pipe.is_closed = true);
        }
    }
}

/// Accepts connections to the host at one of its ports. The host's last program no longer does.
pub(crate) fn listen(host: usize, port: u16) -> Incoming {
    let (accepted, incoming) = mpsc::unbounded_channel();
    lock(&LISTENERS).insert((host, port), accepted);
    UnboundedReceiverStream::new(incoming).boxed()
}

/// Whether a program accepts peers on the host.
pub(crate) fn is_listening(host: usize) -> bool {
    lock(&LISTENERS).get(&(host, PEER_PORT)).is_some_and(|listener| !listener.is_closed())
}

/// One direction of a connection.
#[derive(Default)]
struct Pipe {
    arrived: BytesMut,
    /// Whether the other end has closed the connection.
    is_closed: bool,
    reader: Option<Waker>,
    /// When the last bytes arrive. Later ones don't overtake them.
    last_arrival_ns: u64,
}

/// One direction of a connection, with its two hosts.
#[derive(Clone)]
struct Link {
    from: usize,
    to: usize,
    pipe: Weak<Mutex<Pipe>>,
}

/// One end of a connection.
pub(crate) struct Wire {
    own: usize,
    peer: usize,
    incoming: Arc<Mutex<Pipe>>,
    outgoing: Arc<Mutex<Pipe>>,
}

impl Wire {
    fn pair(near: usize, far: usize) -> (Self, Self) {
        let (there, back) = (Arc::<Mutex<Pipe>>::default(), Arc::<Mutex<Pipe>>::default());
        let mut connections = lock(&CONNECTIONS);
        connections.retain(|connection| connection.pipe.strong_count() > 0);
        connections.push(Link { from: near, to: far, pipe: Arc::downgrade(&there) });
        connections.push(Link { from: far, to: near, pipe: Arc::downgrade(&back) });
        let near_end = Self { own: near, peer: far, incoming: back.clone(), outgoing: there.clone() };
        (near_end, Self { own: far, peer: near, incoming: there, outgoing: back })
    }

    fn send(&self, arrive: impl FnOnce(&mut Pipe) + Send + 'static) {
        send(&self.outgoing, self.own, self.peer, arrive);
    }
}

/// Changes a pipe when something that is sent now arrives at the other host.
fn send(pipe: &Arc<Mutex<Pipe>>, from: usize, to: usize, arrive: impl FnOnce(&mut Pipe) + Send + 'static) {
    let arrival_ns = now_ns() + ns(delay(from, to));
    let outgoing = pipe.clone();
    let mut pipe = lock(pipe);
    pipe.last_arrival_ns = pipe.last_arrival_ns.max(arrival_ns);
    events::at(pipe.last_arrival_ns, to, move || {
        let mut pipe = lock(&outgoing);
        arrive(&mut pipe);
        if let Some(reader) = pipe.reader.take() {
            reader.wake();
        }
    });
}

impl Drop for Wire {
    fn drop(&mut self) {
        if !STOPS_SILENTLY.load(Relaxed) {
            self.send(|pipe| pipe.is_closed = true);
        }
    }
}

impl AsyncRead for Wire {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut pipe = lock(&self.incoming);
        if pipe.arrived.is_empty() && !pipe.is_closed {
            pipe.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let count = pipe.arrived.len().min(buffer.remaining());
        buffer.put_slice(&pipe.arrived[..count]);
        pipe.arrived.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Wire {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if lock(&self.incoming).is_closed {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let sent = bytes.to_vec();
        events::trace(sent.len() as u64);
        self.send(move |pipe| pipe.arrived.extend_from_slice(&sent));
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.send(|pipe| pipe.is_closed = true);
        Poll::Ready(Ok(()))
    }
}

/// The port of a host for its peers.
pub(crate) const PEER_PORT: u16 = 7_201;

/// Returns the address of a host for its peers.
pub(crate) fn address(host: usize) -> String {
    format!("n{}:{PEER_PORT}", host + 1)
}

/// Returns the host and the port of an address.
fn place(uri: &Uri) -> Option<(usize, u16)> {
    let number: usize = uri.host()?.strip_prefix('n')?.parse().ok()?;
    Some((number.checked_sub(1)?, uri.port_u16()?))
}

/// The network as one host sees it.
pub(crate) struct SimulatedNetwork(pub(crate) usize);

/// Opens connections from one host to the others.
struct Connector(usize);

impl Service<Uri> for Connector {
    type Response = TokioIo<Wire>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let own = self.0;
        async move {
            let (host, port) = place(&uri).ok_or(io::ErrorKind::AddrNotAvailable)?;
            tokio::time::sleep(delay(own, host) + delay(host, own)).await;
            let listener = lock(&LISTENERS).get(&(host, port)).cloned();
            let listener = listener.filter(|listener| !listener.is_closed()).ok_or(io::ErrorKind::ConnectionRefused)?;
            let (near, far) = Wire::pair(own, host);
            events::after(Duration::ZERO, host, move || {
                let _ = listener.send(Ok(Connection::new(far))); // Fails if the node has ended.
            });
            Ok(TokioIo::new(near))
        }
        .boxed()
    }
}

impl Network for SimulatedNetwork {
    fn channel(&self, endpoint: Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(Connector(self.0))
    }

    fn connect_to_web<'a>(
        &self,
        host: &'a str,
        port: u16,
        _: &'a (dyn Fn(IpAddr) -> bool + Sync),
    ) -> BoxFuture<'a, Result<Box<dyn Io>, ConnectError>> {
        let mut connector = Connector(self.0);
        async move {
            let uri = format!("http://{host}:{port}").parse().map_err(io::Error::other)?;
            Ok(Box::new(connector.call(uri).await?.into_inner()) as Box<dyn Io>)
        }
        .boxed()
    }

    fn listen(&self, address: String, _: ConnectionSlots) -> BoxFuture<'static, io::Result<(String, Incoming)>> {
        let port = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        let incoming =
            port.map(|port| listen(self.0, port)).ok_or_else(|| io::Error::from(io::ErrorKind::InvalidInput));
        async move { Ok((address, incoming?)) }.boxed()
    }
}
