//! The network between the hosts: connections that deliver bytes in order, with a delay, and only while the way isn't
//! cut. As with TCP, a cut delays bytes and loses none, until one end gives up the connection, and the connections of
//! a way share its bandwidth evenly.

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
    ways,
};

type Listener = mpsc::UnboundedSender<io::Result<Connection>>;

/// Whether hosts that stop don't tell their peers, as when the power fails.
static STOPS_SILENTLY: AtomicBool = AtomicBool::new(false);
/// The directions of all connections.
static CONNECTIONS: Mutex<Vec<Link>> = Mutex::new(Vec::new());
/// Who accepts connections, by host and port.
static LISTENERS: Mutex<BTreeMap<(usize, u16), Listener>> = Mutex::new(BTreeMap::new());

/// Runs `stop`, which ends a host's program. With `silently`, its peers don't notice that its connections have ended.
pub(crate) fn stop_host(silently: bool, stop: impl FnOnce()) {
    STOPS_SILENTLY.store(silently, Relaxed);
    stop();
    STOPS_SILENTLY.store(false, Relaxed);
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
            send(&pipe, from, to, |pipe| pipe.is_closing = true);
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

/// Runs `work`, and sorts the connections from host `from` to the first `hosts` by the bytes that they have carried
/// meanwhile, most first. The one at `rank` loses all further bytes in silence, as if a firewall had forgotten it.
pub(crate) fn forget_connection(from: usize, hosts: usize, rank: usize, work: impl FnOnce()) {
    let pipes = || -> Vec<_> {
        let links = lock(&CONNECTIONS);
        links
            .iter()
            .filter(|link| link.from == from && link.to < hosts)
            .filter_map(|link| link.pipe.upgrade())
            .collect()
    };
    for pipe in pipes() {
        lock(&pipe).carried_bytes = 0;
    }
    work();
    let mut pipes = pipes();
    pipes.sort_by_key(|pipe| std::cmp::Reverse(lock(pipe).carried_bytes));
    lock(&pipes[rank]).is_forgotten = true;
}

/// Lets all open connections lose their further bytes from host `from` to host `to`, in silence.
pub(crate) fn forget_connections(from: usize, to: usize) {
    let links = lock(&CONNECTIONS);
    let pipes = links.iter().filter(|link| (link.from, link.to) == (from, to)).filter_map(|link| link.pipe.upgrade());
    pipes.for_each(|pipe| lock(&pipe).is_forgotten = true);
}

/// One direction of a connection.
#[derive(Default)]
struct Pipe {
    /// Bytes that wait for their turn, or for the end of a cut.
    unsent: BytesMut,
    /// Whether the end of the connection follows `unsent`.
    is_closing: bool,
    /// When the pipe's last turn on its way ends.
    turn_end_ns: u64,
    /// Whether an event will continue to send.
    is_waiting: bool,
    arrived: BytesMut,
    /// Whether the other end has closed the connection.
    is_closed: bool,
    reader: Option<Waker>,
    /// When the last bytes arrive. Later ones don't overtake them.
    last_arrival_ns: u64,
    carried_bytes: usize,
    /// Whether the pipe delivers no more bytes, without being closed.
    is_forgotten: bool,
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

    fn send(&self, queue: impl FnOnce(&mut Pipe)) {
        send(&self.outgoing, self.own, self.peer, queue);
    }
}

/// Lets `queue` add something to a pipe, and sends what the way takes now. An event sends the rest.
fn send(shared: &Arc<Mutex<Pipe>>, from: usize, to: usize, queue: impl FnOnce(&mut Pipe)) {
    let mut pipe = lock(shared);
    queue(&mut pipe);
    while !pipe.is_waiting && !pipe.is_forgotten && (pipe.is_closing || !pipe.unsent.is_empty()) {
        let (way, shared) = (ways::get(from, to), shared.clone());
        let ready_ns = pipe.turn_end_ns.max(now_ns() + way.cut_for().map_or(0, ns));
        if ready_ns > now_ns() {
            pipe.is_waiting = true;
            return events::at(ready_ns, to, move || resume(&shared, from, to));
        }
        let (count, turn_end_ns) = ways::change(from, to, |way| way.take_turn(pipe.unsent.len()));
        let sent = pipe.unsent.split_to(count);
        let is_last = pipe.unsent.is_empty() && std::mem::take(&mut pipe.is_closing);
        pipe.turn_end_ns = turn_end_ns;
        pipe.carried_bytes += count;
        pipe.last_arrival_ns = pipe.last_arrival_ns.max(turn_end_ns + ns(way.draw_delay()));
        events::at(pipe.last_arrival_ns, to, move || {
            let mut pipe = lock(&shared);
            pipe.arrived.unsplit(sent);
            pipe.is_closed |= is_last;
            if let Some(reader) = pipe.reader.take() {
                reader.wake();
            }
        });
    }
}

fn resume(pipe: &Arc<Mutex<Pipe>>, from: usize, to: usize) {
    send(pipe, from, to, |pipe| pipe.is_waiting = false);
}

impl Drop for Wire {
    fn drop(&mut self) {
        if !STOPS_SILENTLY.load(Relaxed) {
            self.send(|pipe| pipe.is_closing = true);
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
        events::trace(bytes.len() as u64);
        self.send(|pipe| pipe.unsent.extend_from_slice(bytes));
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.send(|pipe| pipe.is_closing = true);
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
            while let Some(cut) = ways::get(own, host).cut_for().max(ways::get(host, own).cut_for()) {
                tokio::time::sleep(cut).await;
            }
            tokio::time::sleep(ways::get(own, host).draw_delay() + ways::get(host, own).draw_delay()).await;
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
