//! The two HTTP/2 connections to one peer, RPC timeouts, and the probes that measure the [`Route`].
//!
//! Large messages have their own connection ([`Lane`]), to avoid head-of-line blocking. An RPC times out when nothing
//! has arrived for the caller's timeout plus the route's latency allowance, and its connection is then replaced.
//! HTTP/2's keepalive timers can't adapt to the route, so they only clean up replaced connections.
//!
//! A connection can die silently while the route works, as when a firewall drops its state. So an overdue ping on
//! [`Lane::Control`] is repeated on a new connection. If only the new connection responds, all RPCs on the old one
//! fail. An idle [`Lane::Bulk`] connection is pinged too, so that it is replaced before a failover needs it.

use std::{
    fmt,
    pin::pin,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use http_body_util::BodyExt as _;
use replicator_environment::{CertificateRefused, Network};
use replicator_types::Incarnation;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tonic::{
    Code, Request, Status, Streaming,
    body::Body,
    client::Grpc,
    codegen::http::{self, Response, uri::PathAndQuery},
    transport::{Channel, Endpoint},
};
use tower::util::{MapRequest, MapResponse};

use super::{
    Arrivals, Frame, Frames, PEER_MESSAGE_BYTES_MAX, PeerRequest, TransportError,
    peers::IsUnvalidated,
    route::{Route, SAMPLES},
};

/// The only method of the gRPC service [`SERVICE`](super::SERVICE).
const PATH: &str = "/replicator.peer.PeerService/Ask";

/// Interval between the probes that measure the round-trip time to a member.
pub(crate) const PROBE_PERIOD: Duration = Duration::from_secs(1);
/// How long nothing may arrive during a probe before the route has an outage. The route's latency allowance is added.
const PROBE_MAX: Duration = Duration::from_secs(2);
/// Hard timeout of a ping, and thus the longest measurable round-trip time. Also the timeout for connecting.
const LATE_MAX: Duration = Duration::from_secs(15);
/// Idle time after which a connection sends an HTTP/2 keepalive ping.
const PING_PERIOD: Duration = Duration::from_secs(5);
/// HTTP/2 keepalive timeout on [`Lane::Bulk`], where a ping can queue behind 4 MiB in the kernel's send buffer.
const BULK_PING_MAX: Duration = Duration::from_secs(60);
/// On [`Lane::Bulk`], a late ping indicates a dead connection only if at most this many bytes precede it. Even a
/// low-bandwidth link transmits them well within [`PROBE_MAX`].
const QUIET_BYTES_MAX: usize = 32 << 10;

/// One of the two connections to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    /// Heartbeats, votes, probes and other small messages.
    Control,
    /// Entries, forwarded requests, pushes, modules and images.
    Bulk,
}

/// The RPC client for one peer address. Clones share the connections.
#[derive(Clone)]
pub struct PeerChannel(Arc<Shared>);

struct Shared {
    network: Arc<dyn Network>,
    endpoint: Endpoint,
    route: Arc<Route>,
    is_unvalidated: IsUnvalidated,
    /// The current connection of each [`Lane`], created on first use.
    lanes: Mutex<[Option<Arc<Connection>>; 2]>,
    /// True once a node other than the intended one may have responded on this channel.
    wrong_node: AtomicBool,
    /// The reason, if the last RPC failed because one side rejected the other's certificate.
    refused_certificate: Mutex<Option<String>>,
}

#[derive(Debug)]
struct Connection {
    channel: Channel,
    /// When response bytes last arrived on this connection.
    arrivals: Arrivals,
    /// The route's outage count when this connection was created. A later outage invalidates the connection.
    outages: u64,
    /// True once an RPC has timed out or the connection is dead. New RPCs then use a new connection.
    is_stuck: AtomicBool,
    /// True once a ping got no response here, but did on a new connection. Fails all RPCs in flight.
    is_dead: watch::Sender<bool>,
    /// True if [`PeerChannel::keep_warm`] has pinged this connection since the peer became responsive.
    is_warm: AtomicBool,
}

impl fmt::Debug for PeerChannel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PeerChannel({})", self.0.endpoint.uri())
    }
}

impl PeerChannel {
    pub(super) fn new(
        network: Arc<dyn Network>,
        address: &str,
        route: Arc<Route>,
        is_unvalidated: IsUnvalidated,
    ) -> Result<Self, TransportError> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|error| TransportError::Refused(format!("{address}: {error}")))?
            .connect_timeout(LATE_MAX)
            .http2_keep_alive_interval(PING_PERIOD)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(4 << 20)
            .initial_connection_window_size(16 << 20);
        let (lanes, wrong_node, refused_certificate) = Default::default();
        Ok(Self(Arc::new(Shared { network, endpoint, route, is_unvalidated, lanes, wrong_node, refused_certificate })))
    }

    /// Reports that the wrong node responds on this channel, so that [`Peers`](super::Peers) replaces the channel and
    /// resolves the host name again.
    pub fn resolve_again(&self) {
        self.0.wrong_node.store(true, Relaxed);
    }

    /// Makes later RPCs use new connections. RPCs in flight continue.
    pub(crate) fn reconnect(&self) {
        *self.0.lanes.lock().unwrap_or_else(PoisonError::into_inner) = Default::default();
    }

    pub(super) fn reaches_wrong_node(&self) -> bool {
        self.0.wrong_node.load(Relaxed)
    }

    pub(super) fn refused_certificate(&self) -> Option<String> {
        self.0.refused_certificate.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Prepares an RPC on `lane`, first replacing the connection if it has timed out or predates an outage.
    pub(super) fn call(&self, lane: Lane) -> Call {
        let (mut lanes, outages) =
            (self.0.lanes.lock().unwrap_or_else(PoisonError::into_inner), self.0.route.outages());
        let current = &mut lanes[lane as usize];
        current.take_if(|connection| connection.outages != outages || connection.is_stuck.load(Relaxed));
        self.call_on(current.get_or_insert_with(|| self.connect(lane)).clone())
    }

    fn connect(&self, lane: Lane) -> Arc<Connection> {
        let ping_max = if lane == Lane::Bulk { BULK_PING_MAX } else { LATE_MAX };
        let channel = self.0.network.channel(self.0.endpoint.clone().keep_alive_timeout(ping_max));
        let (is_stuck, is_dead, is_warm) = Default::default();
        let arrivals = Arrivals::default();
        arrivals.add_to(&self.0.route.arrivals);
        Arc::new(Connection { channel, arrivals, outages: self.0.route.outages(), is_stuck, is_dead, is_warm })
    }

    fn call_on(&self, connection: Arc<Connection>) -> Call {
        let arrivals = Arrivals::default();
        arrivals.add_to(&connection.arrivals);
        Call { peer: self.clone(), connection, arrivals, sent_bytes: Arc::default() }
    }

    /// Probes the route and keeps both lanes connected, so that a failover needn't wait for a handshake. Call once per
    /// [`PROBE_PERIOD`].
    pub(crate) fn keep_warm(&self) {
        self.probe(PROBE_PERIOD / 2);
        let bulk = self.call(Lane::Bulk);
        let answers = self.0.route.round_trip().is_some();
        let is_cold = !bulk.connection.is_warm.swap(answers, Relaxed);
        // Two references (the lane and `bulk`) mean that no other RPC is in flight. Only then does a late ping prove
        // anything.
        let is_idle = Arc::strong_count(&bulk.connection) == 2 && bulk.connection.arrivals.silence() > PROBE_PERIOD;
        if answers && (is_cold || is_idle) {
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    _ = bulk.ping() => {}
                    silence = bulk.wait_for_silence(&bulk.connection.arrivals, PROBE_MAX), if is_idle => {
                        drop(bulk.give_up(silence));
                    }
                }
            });
        }
    }

    /// Starts a background probe, unless a probe is running or began less than `period` ago. If a sample deviates from
    /// the median, the probe pings again immediately, up to [`SAMPLES`] times in all.
    fn probe(&self, period: Duration) {
        let Some(permission) = self.0.route.begin_probe(period) else { return };
        let call = self.call(Lane::Control);
        tokio::spawn(async move {
            let (route, mut permission) = (call.route(), Some(permission));
            for _ in 0..SAMPLES {
                let mut ping = pin!(call.ping());
                tokio::select! {
                    biased;
                    sample = &mut ping => match sample {
                        Some(sample) if route.record_sample(sample) => return,
                        Some(_) => {}
                        None => return route.record_refusal(),
                    },
                    _ = call.wait_for_silence(&route.arrivals, PROBE_MAX), if permission.is_some() => {
                        // Release the lock, so that the next probe can try a new connection. If this ping succeeds
                        // after all, further pings distinguish high latency from a healed partition.
                        route.record_outage();
                        permission = None;
                        if ping.await.is_none() {
                            return;
                        }
                    }
                    () = call.end_if_dead(), if permission.is_some() => return,
                }
            }
        });
    }
}

/// One RPC to a peer, bound to a connection.
#[derive(Debug)]
pub(super) struct Call {
    peer: PeerChannel,
    connection: Arc<Connection>,
    arrivals: Arrivals,
    /// Request bytes handed to the connection since [`Self::watch_quiet_connection`] last reset this counter.
    sent_bytes: Arc<AtomicUsize>,
}

impl Call {
    pub(super) fn route(&self) -> &Route {
        &self.peer.0.route
    }

    /// Sends `question` followed by the messages in `more`, and returns the response stream. Has no timeout.
    pub(super) async fn open(
        &self,
        mut question: PeerRequest,
        more: BoxStream<'static, Frame>,
    ) -> Result<Streaming<Bytes>, Status> {
        if let PeerRequest::Append(envelope)
        | PeerRequest::Messages(envelope)
        | PeerRequest::Strategy(envelope, _)
        | PeerRequest::Deliver(envelope, _) = &mut question
            && (self.peer.0.is_unvalidated)()
        {
            envelope.incarnation = Incarnation(0);
        }
        let arrivals = self.arrivals.clone();
        let watch = move |response: Response<Body>| response.map(|body| arrivals.watch(body));
        let count = |request: http::Request<Body>| request.map(|body| count_bytes(body, self.sent_bytes.clone()));
        let mut grpc = Grpc::new(MapRequest::new(MapResponse::new(self.connection.channel.clone(), watch), count))
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX);
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        let is_hello = matches!(question, PeerRequest::Hello(_));
        let frames = stream::iter([Frame::new(question)]).chain(more);
        let answers = grpc.streaming(Request::new(frames), PathAndQuery::from_static(PATH), Frames).await;
        if !is_hello && answers.as_ref().is_err_and(is_from_peer) {
            self.route().has_rejected.store(true, Relaxed);
        }
        if answers.as_ref().is_err_and(|status| status.code() == Code::FailedPrecondition) {
            self.peer.resolve_again();
        }
        let refused = answers.as_ref().err().and_then(refused_certificate);
        *self.peer.0.refused_certificate.lock().unwrap_or_else(PoisonError::into_inner) = refused;
        Ok(answers?.into_inner())
    }

    /// Makes a unary RPC, and returns the encoded response. Has no timeout.
    pub(super) async fn answer(&self, question: PeerRequest) -> Result<Bytes, Status> {
        let mut answers = self.open(question, stream::empty().boxed()).await?;
        let answer = answers.message().await?.ok_or_else(|| Status::internal("the peer said nothing"))?;
        answers.trailers().await?;
        Ok(answer)
    }

    /// Measures the round-trip time with a `Clock` RPC, which every release serves from memory. `None` on a timeout or
    /// a connection failure.
    async fn ping(&self) -> Option<Duration> {
        let began = Instant::now();
        match timeout(LATE_MAX, self.answer(PeerRequest::Clock)).await.ok()? {
            // An error status from the peer still completes a round trip.
            Err(status) if !is_from_peer(&status) => None,
            _ => Some(began.elapsed()),
        }
    }

    /// Completes if a new connection responds while this call's connection stays silent, and then fails all RPCs on the
    /// old connection. The caller must ping the old connection concurrently, and drop this future when that ping
    /// returns.
    async fn end_if_dead(&self) {
        sleep(PROBE_MAX + self.route().allowance()).await;
        let asked = Instant::now();
        let second = self.peer.call_on(self.peer.connect(Lane::Control));
        let Some(took) = second.ping().await else { return std::future::pending().await };
        sleep(took.max(PROBE_PERIOD)).await; // A busy peer may respond to the two pings in either order.
        if self.connection.arrivals.silence() < asked.elapsed() + PROBE_PERIOD {
            return std::future::pending().await; // Bytes still arrive, so the ping is merely queued.
        }
        self.connection.is_stuck.store(true, Relaxed);
        self.connection.is_dead.send_replace(true);
    }

    /// Completes when this call's [`Lane::Control`] connection has been replaced and turns out to be dead. Probes cover
    /// only the current connection, so a stream without responses must check its own.
    pub(super) async fn watch_replaced_connection(&self) -> TransportError {
        loop {
            sleep(PROBE_PERIOD).await;
            if !Arc::ptr_eq(&self.connection, &self.peer.call(Lane::Control).connection) {
                tokio::select! {
                    biased;
                    _ = self.ping() => {}
                    () = self.end_if_dead() => return self.wait_for_outage().await,
                }
            }
        }
    }

    /// Completes when this call's [`Lane::Bulk`] connection is found dead. Checks only under light traffic, because a
    /// ping that queues behind many bytes can be late on a healthy connection.
    pub(super) async fn watch_quiet_connection(&self) -> TransportError {
        let mut is_drained = true;
        loop {
            sleep(2 * PROBE_PERIOD).await;
            let before = self.sent_bytes.swap(0, Relaxed);
            let dead = async move {
                sleep(PROBE_PERIOD / 4).await; // A message that is sent with the ping may overtake it.
                if !is_drained || before + self.sent_bytes.load(Relaxed) > QUIET_BYTES_MAX {
                    return std::future::pending().await;
                }
                self.end_if_dead().await;
            };
            tokio::select! {
                biased;
                took = self.ping() => is_drained = took.is_some_and(|took| took < PROBE_PERIOD + self.route().allowance()),
                () = dead => return self.wait_for_outage().await,
            }
        }
    }

    /// Awaits `step`, a part of this RPC. Fails on a route outage, or if no response bytes arrive for `bound` plus the
    /// route's latency allowance.
    pub(super) async fn within<T>(
        &self,
        bound: Duration,
        step: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, TransportError> {
        tokio::select! {
            biased;
            result = step => Ok(result?),
            error = self.wait_for_outage() => Err(error),
            silence = self.wait_for_silence(&self.arrivals, bound) => Err(self.give_up(silence)),
        }
    }

    /// Completes with the error for this RPC when the route has an outage or the connection is found dead.
    pub(super) async fn wait_for_outage(&self) -> TransportError {
        let mut is_dead = self.connection.is_dead.subscribe();
        tokio::select! {
            biased;
            () = self.route().wait_for_outage(self.connection.outages) => {}
            _ = is_dead.wait_for(|is_dead| *is_dead) => {}
        }
        no_answer(PROBE_MAX + self.route().allowance())
    }

    /// Completes once `arrivals` has seen no bytes for `bound` plus the route's latency allowance, counting from this
    /// call at the earliest. Returns that timeout.
    async fn wait_for_silence(&self, arrivals: &Arrivals, bound: Duration) -> Duration {
        let began = Instant::now();
        loop {
            let limit = bound.saturating_add(self.route().allowance());
            let left = limit.saturating_sub(arrivals.silence().min(began.elapsed()));
            if left.is_zero() {
                return limit;
            }
            sleep(left.min(PROBE_PERIOD / 2)).await;
            self.peer.probe(2 * PROBE_PERIOD); // `keep_warm` only probes members.
        }
    }

    /// Marks the connection for replacement, and returns the timeout error for this RPC.
    pub(super) fn give_up(&self, silence: Duration) -> TransportError {
        self.connection.is_stuck.store(true, Relaxed);
        no_answer(silence)
    }
}

fn count_bytes(body: Body, sum: Arc<AtomicUsize>) -> Body {
    Body::new(body.map_frame(move |frame| {
        sum.fetch_add(frame.data_ref().map_or(0, Bytes::len), Relaxed);
        frame
    }))
}

/// Returns true if the peer has sent `status`. Only a transport error has a source.
fn is_from_peer(status: &Status) -> bool {
    std::error::Error::source(status).is_none()
}

fn no_answer(silence: Duration) -> TransportError {
    TransportError::Unreachable(format!("no answer within {} ms", silence.as_millis()))
}

/// Returns the reason if `status` means that one side rejected the other's certificate.
fn refused_certificate(status: &Status) -> Option<String> {
    if status.code() == Code::Unauthenticated {
        return Some(status.message().to_owned());
    }
    CertificateRefused::cause_of(status).map(ToString::to_string)
}
