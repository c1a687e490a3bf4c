//! Interfaces to clock, entropy, network and threads, which a simulation can replace.
//!
//! A node uses these only through [`Environment`], so the same code runs in a deterministic simulation: one thread runs
//! everything, time is virtual, and every random byte comes from a seed. The interface to the disk is the trait `Log`
//! of `replicator-storage`.

mod client_memory;
mod clock_ahead;
mod connection_slots;
mod faults;
mod listener;
mod outside;
mod panics;
mod runtime;

use std::{
    fmt, io,
    net::{IpAddr, SocketAddr},
    os::fd::OwnedFd,
    path::PathBuf,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll},
    thread,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures::{FutureExt, Stream, future::BoxFuture};
use rand::Rng as _;
use replicator_tls::{Caller, Role, Tls};
pub use replicator_tls::{CertificateExpiry, CertificateRefused, CertificateUse};
use rustix::{
    process::{Resource, Rlimit, getrlimit, setpriority_process, setrlimit},
    time::{
        ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, clock_gettime, timerfd_create,
        timerfd_settime,
    },
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf, unix::AsyncFd},
    runtime::Handle,
    sync::{Notify, oneshot},
};
use tonic::transport::{Channel, Endpoint, server::Connected};

pub use self::{
    client_memory::{COUNTED_BYTES_MIN, ClientMemory, ConnectionMemory, HeldMemory, MemoryFull},
    connection_slots::{CallGuard, ConnectionCounts, ConnectionSlot, ConnectionSlots, SlotCalls, SlotHolder},
    faults::Faults,
    listener::{TcpNetwork, bind},
    outside::ConnectError,
    panics::{EndsOnPanic, Panicked, catch_panic, contain_panics},
    runtime::build_runtime,
};

/// The clock that gives entries their `time`. Timeouts use the runtime's timers.
pub trait Clock: Send + Sync + 'static {
    /// Returns the wall clock in microseconds since 1970. It may be wrong, and may jump.
    fn now_us(&self) -> i64;

    /// Returns a monotonic clock in microseconds, which continues while the machine is suspended.
    fn steady_us(&self) -> i64;

    /// Sleeps for `duration`, accurate to some tens of microseconds. The runtime's timers have a resolution of one
    /// millisecond.
    fn pause(&self, duration: Duration) -> BoxFuture<'static, ()>;
}

/// A cryptographic random number generator.
pub trait Entropy: Send + Sync + 'static {
    /// Fills `bytes` with random bytes.
    fn fill(&self, bytes: &mut [u8]);
}

/// Connects to nodes, and accepts connections.
pub trait Network: Send + Sync + 'static {
    /// Returns a channel that connects at its first call.
    fn channel(&self, endpoint: Endpoint) -> Channel;

    /// Listens on `address` (`host:port`). `slots` limits the number of connections. Returns the address that was
    /// bound.
    fn listen(&self, address: String, slots: ConnectionSlots) -> BoxFuture<'static, io::Result<(String, Incoming)>>;

    /// Connects to a server outside the cluster, at an address for which `may_connect` is true.
    fn connect_to_web<'a>(
        &self,
        host: &'a str,
        port: u16,
        may_connect: &'a (dyn Fn(IpAddr) -> bool + Sync),
    ) -> BoxFuture<'a, Result<Box<dyn Io>, ConnectError>> {
        outside::connect(host, port, may_connect).boxed()
    }

    /// When the certificates expire that this node uses. Empty without TLS.
    fn certificate_expiries(&self) -> Vec<CertificateExpiry> {
        Vec::new()
    }
}

/// Starts threads and runtimes.
pub trait Threads: Send + Sync + 'static {
    /// Starts the runtime of the replication group: one thread reads, handles and answers the messages of peers.
    fn start_replication_runtime(&self, name: &str) -> io::Result<ReplicationRuntime>;

    /// Runs the apply loop on a thread of its own, with a stack of `stack_bytes`.
    fn start_apply(&self, name: &str, stack_bytes: usize, body: BoxFuture<'static, ()>) -> io::Result<()>;

    /// Runs `body` on a low-priority thread, for long background work. If the system can't start a thread now, `body`
    /// runs as soon as it can.
    fn start_low_priority(&self, name: &str, body: Box<dyn FnOnce() + Send>) -> io::Result<()>;
}

/// The runtime of a replication group. Dropping it ends its tasks.
pub struct ReplicationRuntime {
    pub handle: Handle,
    /// Stops the runtime's thread when dropped.
    pub held: Box<dyn Send + Sync>,
}

/// The interfaces to the outside world that a node uses.
#[derive(Clone)]
pub struct Environment {
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    pub network: Arc<dyn Network>,
    pub threads: Arc<dyn Threads>,
    /// Faults that a test injects into the node.
    pub faults: Option<Arc<dyn Faults>>,
    /// Version and commit of the program that this node runs, as in `replicator --version`.
    pub build: &'static str,
}

impl Environment {
    /// Uses the operating system's clock, random number generator, TCP and threads.
    #[must_use]
    pub fn real() -> Self {
        Self {
            clock: Arc::new(SystemClock),
            entropy: Arc::new(SystemEntropy),
            network: Arc::new(TcpNetwork::default()),
            threads: Arc::new(OsThreads),
            faults: None,
            build: env!("CARGO_PKG_VERSION"),
        }
    }

    /// Moves the wall clock ahead by the number of seconds in the file `ahead_s`, while that file exists.
    #[must_use]
    pub fn with_clock_ahead(self, ahead_s: PathBuf) -> Self {
        Self { clock: Arc::new(clock_ahead::ClockAhead { clock: self.clock, ahead_s }), ..self }
    }

    /// Authenticates nodes and clients by their TLS certificates.
    #[must_use]
    pub fn with_tls(self, tls: Arc<Tls>) -> Self {
        Self { network: Arc::new(TcpNetwork { tls: Some(tls) }), ..self }
    }

    #[must_use]
    pub fn random<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        self.entropy.fill(&mut bytes);
        bytes
    }
}

impl fmt::Debug for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Seams")
    }
}

/// Raises this process's limit of open files from the soft limit, which is usually low, to the hard limit, and returns
/// it.
///
/// # Errors
/// If the limit can't be raised. It is then unchanged.
pub fn raise_files_max() -> io::Result<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum {
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    }
    Ok(maximum.unwrap_or(u64::MAX))
}

/// Returns this process's limit of open files.
#[must_use]
pub fn files_max() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// A stream of accepted connections.
pub type Incoming = Pin<Box<dyn Stream<Item = io::Result<Connection>> + Send>>;

/// The byte stream of a connection: TCP, with or without TLS, or a simulated one.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// An accepted connection.
pub struct Connection {
    io: Box<dyn Io>,
    /// Bytes that the listener has read ahead, and that the server hasn't read yet.
    read_ahead: Vec<u8>,
    from: ConnectionOrigin,
    slot: Option<ConnectionSlot>,
    /// Resolves when the connection must be closed after its certificate was refused.
    refused: Option<BoxFuture<'static, ()>>,
}

/// The client of a connection: its identity and address. The server adds this to the extensions of each request.
#[derive(Debug, Clone)]
pub struct ConnectionOrigin {
    /// The client's identity according to its certificate.
    pub caller: Arc<Caller>,
    /// Checks bearer tokens. None if the connection isn't encrypted.
    tls: Option<Arc<Tls>>,
    /// The caller's IP address and port.
    pub address: Option<SocketAddr>,
    /// Counts the calls in progress on this connection.
    pub calls: Option<SlotCalls>,
    /// Tells the connection apart from all others of this process.
    pub number: u64,
    refusals: Arc<Refusals>,
}

/// Whether any call of a connection was refused.
#[derive(Debug, Default)]
struct Refusals {
    any: AtomicBool,
    first: Notify,
}

/// How long a connection stays open after a call was refused because of its certificate. The client can read the answer
/// in that time. It must then connect again, and uses its newest certificate.
const OPEN_AFTER_REFUSAL: Duration = Duration::from_secs(1);

impl ConnectionOrigin {
    #[must_use]
    pub fn new(caller: Caller, address: Option<SocketAddr>, calls: Option<SlotCalls>) -> Self {
        static CONNECTIONS: AtomicU64 = AtomicU64::new(0);
        let number = CONNECTIONS.fetch_add(1, Ordering::Relaxed);
        Self { caller: Arc::new(caller), tls: None, address, calls, number, refusals: Arc::default() }
    }

    /// Whether the connection uses TLS.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns the identity behind a call with the header `authorization`: the holder of the bearer token, or else of
    /// the connection's certificate.
    #[must_use]
    pub fn caller(&self, authorization: Option<&str>) -> Arc<Caller> {
        let bearer = authorization.and_then(|given| given.split_once(' '));
        match (&self.tls, bearer) {
            (Some(tls), Some((scheme, token))) if scheme.eq_ignore_ascii_case("bearer") => {
                let caller = Arc::new(tls.bearer(token.trim()));
                self.identify(&caller);
                caller
            }
            _ => self.caller.clone(),
        }
    }

    fn identify(&self, caller: &Caller) {
        if let (Some(calls), Caller::Known(subject)) = (&self.calls, caller) {
            let role = subject.role.map_or("", Role::as_str);
            calls.update_holder(|holder| holder.who = Some((subject.name.clone(), role)));
        }
    }

    /// Records that a call was refused. Returns whether it is the first one of this connection; only that one is
    /// logged.
    #[must_use]
    pub fn is_first_refusal(&self) -> bool {
        let is_first = !self.refusals.any.swap(true, Ordering::Relaxed);
        if is_first {
            self.refusals.first.notify_one();
        }
        is_first
    }

    /// Returns a future that completes `since` after the first call on this connection was refused.
    fn closed_after_refusal(&self, since: Duration) -> BoxFuture<'static, ()> {
        let refusals = self.refusals.clone();
        async move {
            refusals.first.notified().await;
            tokio::time::sleep(since).await;
        }
        .boxed()
    }
}

impl Connection {
    #[must_use]
    pub fn new(io: impl Io) -> Self {
        let from = ConnectionOrigin::new(Caller::Anybody, None, None);
        Self { io: Box::new(io), read_ahead: Vec::new(), from, slot: None, refused: None }
    }

    /// Whether the client speaks HTTP/1. False if the server hasn't read any bytes ahead, as in a simulated network.
    #[must_use]
    pub fn is_http1(&self) -> bool {
        !self.read_ahead.is_empty() && self.read_ahead != listener::PREFACE
    }

    /// Assigns a slot to the connection. The slot is freed when the connection is dropped.
    pub(crate) fn with_slot(mut self, slot: ConnectionSlot) -> Self {
        slot.calls.update_holder(|holder| holder.address = self.from.address);
        self.from.calls = Some(slot.calls.clone());
        self.from.identify(&self.from.caller);
        Self { slot: Some(slot), ..self }
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Connection")
    }
}

impl Connected for Connection {
    type ConnectInfo = ConnectionOrigin;

    fn connect_info(&self) -> ConnectionOrigin {
        self.from.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if let Some(slot) = &mut self.slot
            && let Poll::Ready(Ok(())) = slot.evicted.poll_unpin(cx)
        {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        if self.refused.as_mut().is_some_and(|refused| refused.poll_unpin(cx).is_ready()) {
            self.refused = None;
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        if !self.read_ahead.is_empty() {
            let now = self.read_ahead.len().min(buf.remaining());
            buf.put_slice(&self.read_ahead[..now]);
            self.read_ahead.drain(..now);
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

struct SystemClock;

impl Clock for SystemClock {
    fn now_us(&self) -> i64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        i64::try_from(since.as_micros()).unwrap_or(i64::MAX)
    }

    fn steady_us(&self) -> i64 {
        let since = clock_gettime(ClockId::Boottime);
        since.tv_sec * 1_000_000 + since.tv_nsec / 1_000
    }

    fn pause(&self, duration: Duration) -> BoxFuture<'static, ()> {
        async move {
            if let Ok(timer) = timer(duration) {
                let _ = timer.readable().await;
            } else {
                tokio::time::sleep(duration).await; // No exact timer is available without a free file descriptor.
            }
        }
        .boxed()
    }
}

/// Returns a file descriptor that becomes readable after `duration`.
fn timer(duration: Duration) -> io::Result<AsyncFd<OwnedFd>> {
    let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
    let duration = duration.max(Duration::from_nanos(1)); // 0 would disarm the timer.
    let after =
        Timespec { tv_sec: duration.as_secs().try_into().unwrap_or(i64::MAX), tv_nsec: duration.subsec_nanos().into() };
    let once = Itimerspec { it_interval: Timespec::default(), it_value: after };
    timerfd_settime(&timer, TimerfdTimerFlags::empty(), &once)?;
    #[expect(
        deprecated,
        reason = "its successor is unsafe to call, for types whose descriptor may change: an OwnedFd's doesn't"
    )]
    AsyncFd::new(timer)
}

struct SystemEntropy;

impl Entropy for SystemEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        // `rand::rng` is cryptographic, and seeded by the operating system. A system call for each entry's random bytes
        // would take longer than all other work for the entry.
        rand::rng().fill_bytes(bytes);
    }
}

struct OsThreads;

impl Threads for OsThreads {
    fn start_replication_runtime(&self, name: &str) -> io::Result<ReplicationRuntime> {
        let (held, dropped) = oneshot::channel::<()>();
        let handle = start(name, None, async { drop(dropped.await) }.boxed())?;
        Ok(ReplicationRuntime { handle, held: Box::new(held) })
    }

    fn start_apply(&self, name: &str, stack_bytes: usize, body: BoxFuture<'static, ()>) -> io::Result<()> {
        // tokio makes a system call before it returns from a task to the future of `block_on`, but none between tasks.
        let as_task = async { drop(tokio::spawn(body).await) };
        start(name, Some(stack_bytes), as_task.boxed()).map(drop)
    }

    fn start_low_priority(&self, name: &str, body: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        let lowered = move || {
            // Lowers the priority of this thread and of the threads that it starts. If the system refuses that, the
            // background work slows down the log.
            if let Err(error) = setpriority_process(None, LOW_PRIORITY_NICE) {
                tracing::warn!(%error, "can't lower the priority of a background thread");
            }
            body();
        };
        let name = name.to_owned();
        runtime::start_when_possible(move || thread::Builder::new().name(name.clone()), lowered)
    }
}

/// Nice value of background threads, which get a tenth of the CPU time of others on a busy machine. With much less, the
/// log would grow faster than an image can be written.
const LOW_PRIORITY_NICE: i32 = 10;

fn start(name: &str, stack_bytes: Option<usize>, body: BoxFuture<'static, ()>) -> io::Result<Handle> {
    let runtime = build_runtime(&mut tokio::runtime::Builder::new_current_thread())?;
    let handle = runtime.handle().clone();
    let mut thread = thread::Builder::new().name(name.to_owned());
    if let Some(bytes) = stack_bytes {
        thread = thread.stack_size(bytes);
    }
    thread.spawn(move || runtime.block_on(body))?;
    Ok(handle)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test]
    async fn connection_closes_after_a_certificate_refusal() {
        let (io, _other_end) = tokio::io::duplex(8);
        let mut connection = Connection::new(io);
        connection.refused = Some(connection.from.closed_after_refusal(Duration::ZERO));
        assert!(connection.read_u8().now_or_never().is_none(), "no call was refused yet");
        assert!(connection.from.is_first_refusal());
        let closed = connection.read_u8().await.expect_err("nobody has sent anything");
        assert_eq!(closed.kind(), io::ErrorKind::ConnectionAborted);
    }
}
