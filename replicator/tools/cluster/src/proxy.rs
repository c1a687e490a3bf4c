//! A proxy to nodes, whose connections are slow, delay what they forward, break after a given number of bytes, or die
//! without a sign.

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

/// How many bytes are copied at once.
const CARRIED_BYTES: usize = 64 << 10;
/// How many such pieces a connection holds back. The caller waits when there are more.
const QUEUED_MAX: usize = 1_024;
/// How many bytes are copied at once on a line with a limited speed, so that its connections take turns.
const SLOW_PIECE_BYTES: usize = 2 << 10;
/// Size of the receive buffer of a connection with a limited speed. Callers take data for sent as soon as it is in this
/// buffer, so a large one would hide the limit from them.
const SLOW_BUFFER_BYTES: u32 = 16 << 10;
/// By how much a late timer may shorten the next transmission, so that the average speed is right.
const TIMER_LATENESS_MAX: Duration = Duration::from_millis(20);
/// The speed to which [`Proxy::slow_down`] limits the connections.
const SLOW_BYTES_PER_SEC: u64 = 2 << 20;
/// How long a new connection waits for a cut link. Nodes keep their attempts open for up to a minute, and thousands of
/// them would use up this process's files.
const CONNECT_MAX: Duration = Duration::from_secs(2);
/// Pause after a connection couldn't be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
struct Shared {
    /// For each of the next connections, how many bytes from the node are forwarded before it breaks. Further
    /// connections don't break.
    limits: Mutex<VecDeque<u64>>,
    carried: AtomicU64,
    cuts: AtomicU64,
    delay_us: AtomicU64,
    /// How long it takes to open a connection.
    handshake_us: AtomicU64,
    to_nodes: Line,
    from_nodes: Line,
    /// How many connections were opened so far.
    opened: AtomicU64,
    /// Connections with a lower number are dead.
    first_alive: AtomicU64,
    /// The links between the nodes, and the index of the node to which this proxy leads.
    links: Option<(Arc<Links>, usize)>,
}

impl Shared {
    fn set_bandwidth(&self, bytes_per_sec: Option<u64>) {
        for line in [&self.to_nodes, &self.from_nodes] {
            line.bytes_per_sec.store(bytes_per_sec.unwrap_or(0), Ordering::Release);
        }
    }

    /// Returns what is wrong with the link to the node that has opened a connection.
    fn link_fault(&self, connection: &Connection) -> LinkFault {
        match &self.links {
            Some((links, node)) if links.has_fault() => {
                // Don't wait for the search, because that would delay data. Until it ends, only this proxy's node counts.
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
    /// The ports of the caller and of the proxy.
    ports: [u16; 2],
    opened: Instant,
    /// Whether the search for the caller has begun. It waits until a link has a fault.
    is_searched: AtomicBool,
    /// Index of the node that has opened the connection, once it is known.
    caller: Arc<OnceLock<Option<usize>>>,
}

impl Connection {
    /// Begins to search for the caller in another task. None if that has happened before.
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

/// One direction of the proxy, which all connections share.
#[derive(Debug, Default)]
struct Line {
    /// 0 means that there is no limit.
    bytes_per_sec: AtomicU64,
    /// The end of the last reservation. Each connection reserves transmission time and then sleeps on its own timer,
    /// so that late timers don't add up on a busy machine.
    free_at: Mutex<Option<Instant>>,
}

impl Line {
    fn piece_bytes(&self) -> usize {
        if self.bytes_per_sec.load(Ordering::Acquire) == 0 { CARRIED_BYTES } else { SLOW_PIECE_BYTES }
    }

    /// Waits as long as the line needs to transmit this many bytes.
    async fn transmit(&self, bytes: usize) {
        let speed = self.bytes_per_sec.load(Ordering::Acquire);
        let Some(duration_us) = (bytes as u64 * 1_000_000).checked_div(speed) else { return };
        wait_until_due(self.reserve(Duration::from_micros(duration_us))).await;
    }

    /// Reserves the next free time of the line, and returns its end.
    fn reserve(&self, duration: Duration) -> Instant {
        let mut free_at = self.free_at.lock().unwrap_or_else(PoisonError::into_inner);
        let earliest = Instant::now().checked_sub(TIMER_LATENESS_MAX);
        let begins = (*free_at).max(earliest).unwrap_or_else(Instant::now);
        *free_at.insert(begins + duration)
    }
}

/// Forwards connections from a port of its own to nodes.
#[derive(Debug)]
pub struct Proxy {
    /// The port at which the proxy listens.
    pub port: u16,
    /// The address of the first node.
    pub(crate) target: String,
    shared: Arc<Shared>,
    listening: JoinHandle<()>,
}

impl Proxy {
    /// Starts a proxy to the node at `target` (`host:port`).
    pub async fn start(target: &str) -> Result<Self> {
        Self::to_any(Ipv4Addr::LOCALHOST.into(), vec![target.to_owned()], None).await
    }

    /// Starts a proxy to a node of a cluster, which has the faults of the node's links.
    pub(crate) async fn to_node(target: &str, links: Arc<Links>, index: usize) -> Result<Self> {
        let shared = Shared { links: Some((links, index)), ..Shared::default() };
        Self::listen(Ipv4Addr::LOCALHOST.into(), vec![target.to_owned()], None, Arc::new(shared)).await
    }

    /// Starts a proxy at another port, with the same node and the same faults.
    pub(crate) async fn at_new_port(&self) -> Result<Self> {
        Self::listen(Ipv4Addr::LOCALHOST.into(), vec![self.target.clone()], None, self.shared.clone()).await
    }

    /// Starts a proxy to a node that joins the cluster of this proxy's node.
    pub(crate) async fn to_added_node(&self, target: &str) -> Result<Self> {
        let (links, _) = self.shared.links.as_ref().context("the proxy belongs to no cluster")?;
        Self::to_node(target, links.clone(), links.add_node()).await
    }

    /// Starts a proxy that listens at the address `ip`. Each connection leads to the first of the nodes that accepts it.
    /// All connections together forward at most `bytes_per_sec` in each direction.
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
                            return carry(caller, [address.port(), port], node, carrying).await;
                        }
                    }
                });
            }
        });
        Ok(Self { port, target, shared, listening })
    }

    /// Makes all connections slow in the direction to the node.
    pub fn slow_down(&self) {
        self.shared.to_nodes.bytes_per_sec.store(SLOW_BYTES_PER_SEC, Ordering::Release);
    }

    /// From now on all open connections forward nothing, and stay open: as if each packet were lost. New connections
    /// work. This happens to a phone that changes from Wi-Fi to another network.
    pub fn lose_connections(&self) {
        self.shared.first_alive.store(self.shared.opened.load(Ordering::Acquire), Ordering::Release);
    }

    /// Sets what is wrong with the links between this proxy's node and the others. Has no effect if the proxy doesn't
    /// know them.
    pub fn set_link_fault(&self, fault: LinkFault) {
        if let Some((links, node)) = &self.shared.links {
            links.set_fault(*node, fault);
        }
    }

    /// Sets the process of this proxy's node, by which other proxies recognise its connections.
    pub(crate) fn set_pid(&self, pid: u32) {
        if let Some((links, node)) = &self.shared.links {
            links.set_pid(*node, pid);
        }
    }

    /// Forwards everything in both directions later by this time, on open connections too.
    pub fn set_delay(&self, delay: Duration) {
        self.shared.delay_us.store(delay.as_micros() as u64, Ordering::Release);
    }

    /// Delays each direction by half of `round_trip`. As with TCP, a new connection costs another round trip.
    pub fn set_round_trip(&self, round_trip: Duration) {
        self.set_delay(round_trip / 2);
        self.shared.handshake_us.store(round_trip.as_micros() as u64, Ordering::Release);
    }

    /// Limits each direction to a speed that all connections share evenly, open ones too. None ends the limit.
    pub fn set_bandwidth(&self, bytes_per_sec: Option<u64>) {
        self.shared.set_bandwidth(bytes_per_sec);
    }

    /// Sets after how many bytes from the node each of the next connections breaks.
    pub fn cut_after(&self, limits: impl IntoIterator<Item = u64>) {
        self.shared.limits.lock().unwrap_or_else(PoisonError::into_inner).extend(limits);
    }

    /// How many connections were opened so far.
    pub fn opened(&self) -> u64 {
        self.shared.opened.load(Ordering::Acquire)
    }

    /// How many connections were broken so far.
    pub fn cuts(&self) -> u64 {
        self.shared.cuts.load(Ordering::Acquire)
    }

    /// How many bytes from the node were forwarded so far.
    pub fn carried(&self) -> u64 {
        self.shared.carried.load(Ordering::Acquire)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.listening.abort();
    }
}

async fn carry(caller: TcpStream, ports: [u16; 2], node: TcpStream, shared: Arc<Shared>) {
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
    // If a link has a fault, find out which node has called before anything is forwarded. Otherwise the first bytes of a
    // new connection would pass a cut link.
    if let Some((links, _)) = shared.links.as_ref().filter(|(links, _)| links.has_fault())
        && let Some(search) = connection.search_caller(links)
    {
        let _ = search.await; // The search doesn't panic.
    }
    if timeout(CONNECT_MAX, shared.wait_for_link(&connection)).await.is_err() {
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
        whole = copy(from_node, to_caller, limit, &connection, &shared, &shared.from_nodes, &shared.carried) => {
            shared.cuts.fetch_add(u64::from(!whole), Ordering::AcqRel);
        }
    }
}

/// Unlike [`sleep_until`], doesn't wait for the timer's next millisecond if `due` has just passed.
async fn wait_until_due(due: Instant) {
    if due > Instant::now() {
        sleep_until(due).await;
    }
}

/// Copies bytes of a connection, each of them `delay_us` after it was transmitted, and adds them to `count`.
/// The end of the connection is delayed too, so that no node learns of a peer's death sooner than a message could say.
/// Returns false if the limit was reached. Never returns if the connection is dead.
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
    // Its receiver learns when the sender of the bytes has closed the connection.
    let (is_reading, mut has_ended) = watch::channel(());
    let reading = async move {
        let _is_reading = is_reading;
        let (mut rest, mut buffer) = (limit, vec![0; CARRIED_BYTES]);
        while rest > 0 {
            let piece = line.piece_bytes();
            let wanted = usize::try_from(rest).map_or(piece, |rest| rest.min(piece));
            let read = from.read(&mut buffer[..wanted]).await;
            if is_dead() {
                pending::<()>().await;
            }
            let Ok(read @ 1..) = read else {
                // An empty piece stands for the end. A full queue delays the end by itself.
                let _ = queue.try_send((arrival_time(), Vec::new()));
                return Ok::<_, ()>(true);
            };
            rest -= read as u64;
            // The line may have become slow during the read.
            for chunk in buffer[..read].chunks(line.piece_bytes()) {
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
                // The sender has given up. Otherwise each of its attempts would keep two sockets until the cut ends.
                _ = has_ended.changed() => return Err(()),
            }
            if is_dead() {
                pending::<()>().await;
            }
            if to.write_all(&chunk).await.is_err() {
                // Meanwhile the other direction delivers what the receiver has sent before its end.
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
