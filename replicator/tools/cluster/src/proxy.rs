//! A fault-injecting TCP proxy in front of nodes. It can limit bandwidth, add latency, close a connection after a given
//! number of bytes, or silently blackhole it.

use std::{
    collections::VecDeque,
    future::pending,
    net::{IpAddr, Ipv4Addr},
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, Result};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpSocket, TcpStream},
    sync::{mpsc, watch},
    task::JoinHandle,
    time::{Instant, sleep, sleep_until, timeout},
};

use crate::{
    free_ports,
    links::{LinkFault, Links},
};

/// Maximum number of bytes forwarded per read.
const CHUNK_BYTES: usize = 64 << 10;
/// Maximum number of chunks queued per connection and direction. A full queue applies backpressure to the sender.
const QUEUED_MAX: usize = 1_024;
/// Chunk size under a bandwidth limit: small, so that connections share the bandwidth fairly.
const THROTTLED_CHUNK_BYTES: usize = 2 << 10;
/// Socket receive buffer size under a bandwidth limit. Data in this buffer looks delivered to the sender, so a large
/// buffer would hide the limit.
const SLOW_BUFFER_BYTES: u32 = 16 << 10;
/// How far a transmission may be backdated to compensate for a late timer, which keeps the average rate accurate.
const TIMER_LATENESS_MAX: Duration = Duration::from_millis(20);
/// The speed to which [`Proxy::slow_down`] limits the connections.
const SLOW_BYTES_PER_SEC: u64 = 2 << 20;
/// How long a new connection may wait on a cut link before it is closed. Nodes keep connection attempts open for up to
/// a minute, and thousands of attempts would exhaust this process's file descriptors.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause after a connection couldn't be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
struct Shared {
    /// For each upcoming connection, the number of bytes from the node after which the proxy closes it. Connections
    /// beyond the end of this queue have no limit.
    limits: Mutex<VecDeque<u64>>,
    bytes_forwarded: AtomicU64,
    cuts: AtomicU64,
    delay_us: AtomicU64,
    /// Simulated connection setup time.
    handshake_us: AtomicU64,
    to_nodes: Line,
    from_nodes: Line,
    /// How many connections were opened so far.
    opened: AtomicU64,
    /// Connections with `number < first_alive` are blackholed.
    first_alive: AtomicU64,
    /// The cluster's link faults, and the index of this proxy's destination node.
    links: Option<(Arc<Links>, usize)>,
}

impl Shared {
    fn set_bandwidth(&self, bytes_per_sec: Option<u64>) {
        for line in [&self.to_nodes, &self.from_nodes] {
            line.bytes_per_sec.store(bytes_per_sec.unwrap_or(0), Ordering::Release);
        }
    }

    /// Returns the fault on the link between the connection's source node and this proxy's node.
    fn link_fault(&self, connection: &Connection) -> LinkFault {
        match &self.links {
            Some((links, node)) if links.has_fault() => {
                // Don't await the source lookup, which would delay data. Until it completes, only the destination's
                // fault applies.
                drop(connection.search_caller(links));
                links.between(*node, connection.caller.get().copied().flatten())
            }
            _ => LinkFault::default(),
        }
    }

    /// Waits while the link of a connection is cut.
    async fn wait_for_link(&self, connection: &Connection) {
        if let Some((links, _)) = &self.links {
            links.wait_while(|| self.link_fault(connection).is_cut).await;
        }
    }
}

/// A connection through a proxy.
#[derive(Debug)]
struct Connection {
    number: u64,
    /// The source port and the proxy's port.
    ports: [u16; 2],
    opened: Instant,
    /// True once the lookup of the source node has started. The lookup is deferred until some link has a fault.
    is_searched: AtomicBool,
    /// Index of the source node, set when the lookup completes. `None` if the source is not a node.
    caller: Arc<OnceLock<Option<usize>>>,
}

impl Connection {
    /// Spawns the lookup of the connection's source node. Returns `None` if it was already started.
    fn search_caller(&self, links: &Arc<Links>) -> Option<JoinHandle<()>> {
        if self.is_searched.swap(true, Ordering::AcqRel) {
            return None;
        }
        let (links, ports, opened, caller) = (links.clone(), self.ports, self.opened, self.caller.clone());
        Some(tokio::spawn(async move {
            let _ = caller.set(links.caller(ports, opened).await); // Only this search sets it.
        }))
    }
}

/// A bandwidth limiter for one direction of the proxy, shared by all connections.
#[derive(Debug, Default)]
struct Line {
    /// Bandwidth limit; 0 means unlimited.
    bytes_per_sec: AtomicU64,
    /// End of the last reserved transmission slot. Each connection reserves a slot and sleeps on its own timer, so
    /// timer lateness doesn't accumulate under CPU load.
    free_at: Mutex<Option<Instant>>,
}

impl Line {
    fn chunk_bytes(&self) -> usize {
        if self.bytes_per_sec.load(Ordering::Acquire) == 0 { CHUNK_BYTES } else { THROTTLED_CHUNK_BYTES }
    }

    /// Sleeps until `bytes` bytes would have been transmitted under the bandwidth limit.
    async fn transmit(&self, bytes: usize) {
        let speed = self.bytes_per_sec.load(Ordering::Acquire);
        let Some(duration_us) = (bytes as u64 * 1_000_000).checked_div(speed) else { return };
        wait_until_due(self.reserve(Duration::from_micros(duration_us))).await;
    }

    /// Reserves the next free transmission slot of length `duration`, and returns its end.
    fn reserve(&self, duration: Duration) -> Instant {
        let mut free_at = self.free_at.lock().unwrap_or_else(PoisonError::into_inner);
        let earliest = Instant::now().checked_sub(TIMER_LATENESS_MAX);
        let begins = (*free_at).max(earliest).unwrap_or_else(Instant::now);
        *free_at.insert(begins + duration)
    }
}

/// A fault-injecting TCP proxy that forwards connections from its own port to nodes.
#[derive(Debug)]
pub struct Proxy {
    /// The port at which the proxy listens.
    pub port: u16,
    /// Address of the first destination node.
    pub(crate) target: String,
    shared: Arc<Shared>,
    listening: JoinHandle<()>,
}

impl Proxy {
    /// Starts a proxy to the node at `target` (`host:port`).
    pub async fn start(target: &str) -> Result<Self> {
        Self::to_any(Ipv4Addr::LOCALHOST.into(), vec![target.to_owned()], None).await
    }

    /// Starts a proxy to cluster node `index` at `target`, subject to the faults in `links`.
    pub(crate) async fn to_node(target: &str, links: Arc<Links>, index: usize) -> Result<Self> {
        let shared = Shared { links: Some((links, index)), ..Shared::default() };
        Self::listen(Ipv4Addr::LOCALHOST.into(), vec![target.to_owned()], None, Arc::new(shared)).await
    }

    /// Starts a proxy on a new port, with the same destination and shared fault state.
    pub(crate) async fn at_new_port(&self) -> Result<Self> {
        Self::listen(Ipv4Addr::LOCALHOST.into(), vec![self.target.clone()], None, self.shared.clone()).await
    }

    /// Starts a proxy to a new node at `target`, and adds that node to this proxy's cluster.
    pub(crate) async fn to_added_node(&self, target: &str) -> Result<Self> {
        let (links, _) = self.shared.links.as_ref().context("the proxy belongs to no cluster")?;
        Self::to_node(target, links.clone(), links.add_node()).await
    }

    /// Starts a proxy on `ip` that forwards each connection to the first of `targets` that accepts it. `bytes_per_sec`
    /// limits the total bandwidth in each direction.
    pub async fn to_any(ip: IpAddr, targets: Vec<String>, bytes_per_sec: Option<u64>) -> Result<Self> {
        Self::listen(ip, targets, bytes_per_sec, Arc::default()).await
    }

    async fn listen(ip: IpAddr, targets: Vec<String>, bytes_per_sec: Option<u64>, shared: Arc<Shared>) -> Result<Self> {
        let port = free_ports(1)?[0];
        let socket = if ip.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.set_reuseaddr(true)?;
        if bytes_per_sec.is_some() {
            socket.set_recv_buffer_size(SLOW_BUFFER_BYTES)?;
            shared.set_bandwidth(bytes_per_sec);
        }
        socket.bind((ip, port).into())?;
        let listener = socket.listen(1_024)?;
        let target = targets.first().context("no node to forward to")?.clone();
        let carrying = shared.clone();
        let listening = tokio::spawn(async move {
            loop {
                let Ok((caller, address)) = listener.accept().await else {
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                };
                let (targets, carrying) = (targets.clone(), carrying.clone());
                tokio::spawn(async move {
                    for target in targets {
                        if let Ok(node) = TcpStream::connect(target).await {
                            return forward(caller, [address.port(), port], node, carrying).await;
                        }
                    }
                });
            }
        });
        Ok(Self { port, target, shared, listening })
    }

    /// Limits the total bandwidth towards the node to 2 MiB/s.
    pub fn slow_down(&self) {
        self.shared.to_nodes.bytes_per_sec.store(SLOW_BYTES_PER_SEC, Ordering::Release);
    }

    /// Blackholes all open connections: they stay open but forward nothing, as when a phone switches networks. New
    /// connections work.
    pub fn lose_connections(&self) {
        self.shared.first_alive.store(self.shared.opened.load(Ordering::Acquire), Ordering::Release);
    }

    /// Injects `fault` between this proxy's node and its peers. No-op unless this is a cluster's peer proxy.
    pub fn set_link_fault(&self, fault: LinkFault) {
        if let Some((links, node)) = &self.shared.links {
            links.set_fault(*node, fault);
        }
    }

    /// Records the process id of this proxy's node, so that other proxies can identify its outgoing connections.
    pub(crate) fn set_pid(&self, pid: u32) {
        if let Some((links, node)) = &self.shared.links {
            links.set_pid(*node, pid);
        }
    }

    /// Sets the added one-way latency for both directions, including on open connections.
    pub fn set_delay(&self, delay: Duration) {
        self.shared.delay_us.store(delay.as_micros() as u64, Ordering::Release);
    }

    /// Delays each direction by half of `round_trip`. As with TCP, a new connection costs another round trip.
    pub fn set_round_trip(&self, round_trip: Duration) {
        self.set_delay(round_trip / 2);
        self.shared.handshake_us.store(round_trip.as_micros() as u64, Ordering::Release);
    }

    /// Sets each direction's bandwidth limit, which all new and open connections share evenly. `None` removes the
    /// limit.
    pub fn set_bandwidth(&self, bytes_per_sec: Option<u64>) {
        self.shared.set_bandwidth(bytes_per_sec);
    }

    /// Makes each upcoming connection close after forwarding the next of `limits` bytes from the node.
    pub fn cut_after(&self, limits: impl IntoIterator<Item = u64>) {
        self.shared.limits.lock().unwrap_or_else(PoisonError::into_inner).extend(limits);
    }

    /// How many connections were opened so far.
    pub fn opened(&self) -> u64 {
        self.shared.opened.load(Ordering::Acquire)
    }

    /// Number of connections closed so far by [`Self::cut_after`].
    pub fn cuts(&self) -> u64 {
        self.shared.cuts.load(Ordering::Acquire)
    }

    /// How many bytes from the node were forwarded so far.
    pub fn bytes_forwarded(&self) -> u64 {
        self.shared.bytes_forwarded.load(Ordering::Acquire)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.listening.abort();
    }
}

async fn forward(caller: TcpStream, ports: [u16; 2], node: TcpStream, shared: Arc<Shared>) {
    let _ = (caller.set_nodelay(true), node.set_nodelay(true));
    let limit = shared.limits.lock().unwrap_or_else(PoisonError::into_inner).pop_front().unwrap_or(u64::MAX);
    let number = shared.opened.fetch_add(1, Ordering::AcqRel);
    let connection = Connection {
        number,
        ports,
        opened: Instant::now(),
        is_searched: AtomicBool::new(false),
        caller: Arc::default(),
    };
    // If any link has a fault, identify the source node before forwarding. Otherwise a new connection's first bytes
    // could cross a cut link.
    if let Some((links, _)) = shared.links.as_ref().filter(|(links, _)| links.has_fault())
        && let Some(search) = connection.search_caller(links)
    {
        let _ = search.await; // The search doesn't panic.
    }
    if timeout(CONNECT_TIMEOUT, shared.wait_for_link(&connection)).await.is_err() {
        return;
    }
    let handshake = Duration::from_micros(shared.handshake_us.load(Ordering::Acquire));
    wait_until_due(connection.opened + handshake + 2 * shared.link_fault(&connection).delay).await;
    let (from_caller, to_caller) = caller.into_split();
    let (from_node, to_node) = node.into_split();
    let uncounted = AtomicU64::new(0);
    // The connection ends as soon as one direction does.
    tokio::select! {
        _ = copy(from_caller, to_node, u64::MAX, &connection, &shared, &shared.to_nodes, &uncounted) => {}
        whole = copy(
            from_node, to_caller, limit, &connection, &shared, &shared.from_nodes, &shared.bytes_forwarded,
        ) => {
            shared.cuts.fetch_add(u64::from(!whole), Ordering::AcqRel);
        }
    }
}

/// Sleeps until `due`. Unlike [`sleep_until`], returns immediately if `due` has just passed, rather than at the next 1
/// ms timer tick.
async fn wait_until_due(due: Instant) {
    if due > Instant::now() {
        sleep_until(due).await;
    }
}

/// Forwards one direction of a connection with the injected bandwidth limit and latency, and adds the bytes to `count`.
/// EOF is delayed too, so a node can't detect a peer's death faster than a message travels. Returns false after `limit`
/// bytes, and true if either end closed. Hangs once the connection is blackholed.
async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    limit: u64,
    connection: &Connection,
    shared: &Shared,
    line: &Line,
    count: &AtomicU64,
) -> bool {
    let (queue, mut queued) = mpsc::channel::<(Instant, Vec<u8>)>(QUEUED_MAX);
    let is_dead = || connection.number < shared.first_alive.load(Ordering::Acquire);
    let arrival_time = || {
        let delay = Duration::from_micros(shared.delay_us.load(Ordering::Acquire));
        Instant::now() + delay + shared.link_fault(connection).delay
    };
    // `has_ended` wakes when `reading` finishes and drops `is_reading`.
    let (is_reading, mut has_ended) = watch::channel(());
    let reading = async move {
        let _is_reading = is_reading;
        let (mut rest, mut buffer) = (limit, vec![0; CHUNK_BYTES]);
        while rest > 0 {
            let piece = line.chunk_bytes();
            let wanted = usize::try_from(rest).map_or(piece, |rest| rest.min(piece));
            let read = from.read(&mut buffer[..wanted]).await;
            if is_dead() {
                pending::<()>().await;
            }
            let Ok(read @ 1..) = read else {
                // An empty chunk delays EOF. If the queue is full, the queued chunks already delay it.
                let _ = queue.try_send((arrival_time(), Vec::new()));
                return Ok::<_, ()>(true);
            };
            rest -= read as u64;
            // Split again, because a bandwidth limit may have been set during the read.
            for chunk in buffer[..read].chunks(line.chunk_bytes()) {
                line.transmit(chunk.len()).await;
                queue.send((arrival_time(), chunk.to_vec())).await.map_err(drop)?;
            }
        }
        Ok(false)
    };
    let writing = async {
        while let Some((due, chunk)) = queued.recv().await {
            wait_until_due(due).await;
            tokio::select! {
                biased;
                () = shared.wait_for_link(connection) => {}
                // The sender closed during the cut. Close now, or each retry would hold two sockets until the cut ends.
                _ = has_ended.changed() => return Err(()),
            }
            if is_dead() {
                pending::<()>().await;
            }
            if to.write_all(&chunk).await.is_err() {
                // Wait one delay, so the opposite direction can deliver what the receiver sent before closing.
                wait_until_due(arrival_time()).await;
                return Err(());
            }
            count.fetch_add(chunk.len() as u64, Ordering::AcqRel);
        }
        Ok::<_, ()>(())
    };
    // An error means that one end has closed the connection.
    tokio::try_join!(reading, writing).map_or(true, |(is_whole, ())| is_whole)
}

#[cfg(test)]
#[path = "proxy_tests.rs"]
mod tests;
