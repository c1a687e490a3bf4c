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
use replicator_tls::{Caller, Credentials, Role, Tls};
pub use replicator_tls::{CertificateExpiry, CertificateRefused, CertificateUse, OperatorSecret};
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
    listener::{TcpNetwork, bind, resolve},
    outside::ConnectError,
    panics::{EndsOnPanic, Panicked, catch_panic, contain_panics},
    runtime::{build_main_runtime, build_runtime},
};

/// The clock that timestamps log entries. Timeouts use tokio's timers instead.
pub trait Clock: Send + Sync + 'static {
    /// Returns the wall clock in microseconds since 1970. It may be wrong, and may jump.
    fn now_us(&self) -> i64;

    /// Returns a monotonic time in microseconds, which keeps advancing while the computer is suspended.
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
    /// Returns a gRPC channel that connects on first use.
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

    /// Returns the expiry times of this node's certificates. Empty without TLS.
    fn certificate_expiries(&self) -> Vec<CertificateExpiry> {
        Vec::new()
    }
}

/// Starts threads and runtimes.
pub trait Threads: Send + Sync + 'static {
    /// Starts the replication group's single-threaded runtime, which receives, handles and responds to peers' messages.
    fn start_replication_runtime(&self, name: &str) -> io::Result<ReplicationRuntime>;

    /// Runs `body`, the apply loop, on a dedicated thread with a stack of `stack_bytes`.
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

    /// Offsets the wall clock by the number of seconds in the file `ahead_s`, while that file exists. For fault
    /// injection.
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

/// Raises this process's soft limit on open files, which is usually low, to the hard limit. Returns the new limit.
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
    /// Resolves when the connection must be closed because its client certificate is invalid.
    refused: Option<BoxFuture<'static, ()>>,
}

/// The client of a connection: its identity and address. The server adds this to the extensions of each request.
#[derive(Debug, Clone)]
pub struct ConnectionOrigin {
    /// The client's identity according to its certificate.
    pub caller: Arc<Caller>,
    /// Checks bearer tokens. None if the connection isn't encrypted.
    credentials: Option<Arc<Credentials>>,
    /// The caller's IP address and port.
    pub address: Option<SocketAddr>,
    /// Counts the calls in progress on this connection.
    pub calls: Option<SlotCalls>,
    /// A connection id that is unique within this process.
    pub number: u64,
    refusals: Arc<Refusals>,
}

/// Records and signals the first rejected call on a connection.
#[derive(Debug, Default)]
struct Refusals {
    any: AtomicBool,
    first: Notify,
}

/// How long a connection with an invalid certificate stays open after its first rejected call, so that the client can
/// read the error. Closing it makes the client reconnect with its newest certificate.
const OPEN_AFTER_REFUSAL: Duration = Duration::from_secs(1);

impl ConnectionOrigin {
    #[must_use]
    pub fn new(caller: Caller, address: Option<SocketAddr>, calls: Option<SlotCalls>) -> Self {
        static CONNECTIONS: AtomicU64 = AtomicU64::new(0);
        let number = CONNECTIONS.fetch_add(1, Ordering::Relaxed);
        Self { caller: Arc::new(caller), credentials: None, address, calls, number, refusals: Arc::default() }
    }

    /// Whether the connection uses TLS.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.credentials.is_some()
    }

    /// Returns the caller of a request with the given `Authorization` header: the bearer token's holder if there is a
    /// token and the connection uses TLS, otherwise the connection's caller.
    #[must_use]
    pub fn caller(&self, authorization: Option<&str>) -> Arc<Caller> {
        let bearer = authorization.and_then(|given| given.split_once(' '));
        match (&self.credentials, bearer) {
            (Some(credentials), Some((scheme, token))) if scheme.eq_ignore_ascii_case("bearer") => {
                let caller = Arc::new(credentials.accept_token(token.trim()));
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

    /// Records a rejected call. Returns true for the connection's first, which is the only one to be logged. If the
    /// connection's certificate is invalid, this also schedules its closing.
    #[must_use]
    pub fn is_first_refusal(&self) -> bool {
        let is_first = !self.refusals.any.swap(true, Ordering::Relaxed);
        if is_first {
            self.refusals.first.notify_one();
        }
        is_first
    }

    /// Returns a future that completes after the first rejected call on this connection, plus the delay `since`.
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

    /// Returns true if the client speaks HTTP/1. False if no read-ahead bytes are buffered, as in a simulated network.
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
                tokio::time::sleep(duration).await; // A precise timer needs a free file descriptor.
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
        // `rand::rng` is a CSPRNG seeded by the operating system. A system call for each entry's seed would cost more
        // than all other work for the entry.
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
        // Run `body` as a task: tokio makes a system call when it switches from a task to the `block_on` future, but
        // not between tasks.
        let as_task = async { drop(tokio::spawn(body).await) };
        start(name, Some(stack_bytes), as_task.boxed()).map(drop)
    }

    fn start_low_priority(&self, name: &str, body: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        let lowered = move || {
            // Threads started by this thread inherit the priority. If lowering fails, the background work competes with
            // the log.
            if let Err(error) = setpriority_process(None, LOW_PRIORITY_NICE) {
                tracing::warn!(%error, "can't lower the priority of a background thread");
            }
            body();
        };
        let name = name.to_owned();
        runtime::start_when_possible(move || thread::Builder::new().name(name.clone()), lowered)
    }
}

/// Nice value of background threads. Under contention, they get a tenth of a normal thread's CPU time. With much less,
/// the log would grow faster than an image (a state machine snapshot) can be written.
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
