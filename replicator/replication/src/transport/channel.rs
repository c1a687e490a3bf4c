//! The two connections to one peer, the time limit of a call on them, and the probes that measure the [`Route`].
//!
//! Messages on one connection wait for each other, so large ones have a [`Lane`] of their own. A call ends when nothing
//! has arrived for as long as its caller allows for the peer's work, plus the route's allowance. Its connection is then
//! replaced. The timers of HTTP/2 can't follow a route, so they only clear away the connections that were replaced.
//!
//! One connection can die in silence while the route works, as when a firewall forgets it. So a ping that is overdue in
//! [`Lane::Control`] is repeated on a new connection. If only that one answers, all calls on the old one end. An
//! idle connection in [`Lane::Bulk`] is pinged too, and replaced before a failover needs it.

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
    route::{Route, SAMPLES},
};

/// The only method of the gRPC service [`SERVICE`](super::SERVICE).
const PATH: &str = "/replicator.peer.PeerService/Ask";

/// The interval between the probes of a member's route.
pub(crate) const PROBE_PERIOD: Duration = Duration::from_secs(1);
/// How long a peer may stand still before its route has an outage. The route's allowance is added.
const PROBE_MAX: Duration = Duration::from_secs(2);
/// How long a probe waits for its answer at all, and so the longest round trip that can be measured.
const LATE_MAX: Duration = Duration::from_secs(15);
/// After this long without any bytes, a connection sends an HTTP/2 ping.
const PING_PERIOD: Duration = Duration::from_secs(5);
/// How long a ping may take in [`Lane::Bulk`], where it waits behind up to 4 MiB in the system's send buffer.
const BULK_PING_MAX: Duration = Duration::from_secs(60);
/// How many bytes may precede a ping on a quiet connection. A thin link passes them well within [`PROBE_MAX`].
const QUIET_BYTES_MAX: usize = 32 << 10;

/// One of the two connections to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    /// Heartbeats, votes, probes and other small messages.
    Control,
    /// Entries, forwarded requests, pushes, modules and images.
    Bulk,
}

/// Calls one peer. Clones share their connections.
#[derive(Clone)]
pub struct PeerChannel(Arc<Shared>);

struct Shared {
    network: Arc<dyn Network>,
    endpoint: Endpoint,
    route: Arc<Route>,
    /// The connection of each lane that was used.
    lanes: Mutex<[Option<Arc<Connection>>; 2]>,
    /// Whether another node than the intended one may answer on this channel.
    wrong_node: AtomicBool,
    /// Why one side refuses the other's certificate, if the last call failed for this reason.
    refused_certificate: Mutex<Option<String>>,
}

#[derive(Debug)]
struct Connection {
    channel: Channel,
    /// The arrivals of all answers on this connection.
    arrivals: Arrivals,
    /// How many outages the route had had before this connection.
    outages: u64,
    /// Whether a call has reached its time limit.
    is_stuck: AtomicBool,
    /// Whether a ping has stayed unanswered here, although a newer connection has answered one.
    is_dead: watch::Sender<bool>,
    /// Whether [`PeerChannel::keep_warm`] has used the connection since the peer began to answer.
    is_warm: AtomicBool,
}

impl fmt::Debug for PeerChannel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PeerChannel({})", self.0.endpoint.uri())
    }
}

impl PeerChannel {
    pub(super) fn new(network: Arc<dyn Network>, address: &str, route: Arc<Route>) -> Result<Self, TransportError> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|error| TransportError::Refused(format!("{address}: {error}")))?
            .connect_timeout(LATE_MAX)
            .http2_keep_alive_interval(PING_PERIOD)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(4 << 20)
            .initial_connection_window_size(16 << 20);
        let (lanes, wrong_node, refused_certificate) = Default::default();
        Ok(Self(Arc::new(Shared { network, endpoint, route, lanes, wrong_node, refused_certificate })))
    }

    /// Reports that another node than the intended one answers on this channel. The next channel to this address
    /// resolves the host name again.
    pub fn resolve_again(&self) {
        self.0.wrong_node.store(true, Relaxed);
    }

    /// Makes later calls use new connections.
    pub(crate) fn reconnect(&self) {
        *self.0.lanes.lock().unwrap_or_else(PoisonError::into_inner) = Default::default();
    }

    pub(super) fn reaches_wrong_node(&self) -> bool {
        self.0.wrong_node.load(Relaxed)
    }

    pub(super) fn refused_certificate(&self) -> Option<String> {
        self.0.refused_certificate.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Prepares a call on the lane's current connection.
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

    /// Measures the route, and keeps both lanes connected, so that an election waits for no handshake. Call this once
    /// in each [`PROBE_PERIOD`].
    pub(crate) fn keep_warm(&self) {
        self.probe(PROBE_PERIOD / 2);
        let bulk = self.call(Lane::Bulk);
        let answers = self.0.route.round_trip().is_some();
        let is_cold = !bulk.connection.is_warm.swap(answers, Relaxed);
        // Only the lane and `bulk` hold an idle connection. On a busy one, the ping may wait behind other calls.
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

    /// Starts a probe, unless one is running or began less than `period` ago. A sample that differs from the earlier
    /// ones is repeated at once.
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
                        // The next probe tries a new connection. If this one is answered after all, further pings tell
                        // a long route from a cut that has ended.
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

/// One request to a peer, with its answers.
#[derive(Debug)]
pub(super) struct Call {
    peer: PeerChannel,
    connection: Arc<Connection>,
    arrivals: Arrivals,
    /// How many bytes of requests the connection has taken since [`Self::watch_quiet_connection`] last looked.
    sent_bytes: Arc<AtomicUsize>,
}

impl Call {
    pub(super) fn route(&self) -> &Route {
        &self.peer.0.route
    }

    /// Sends a request and the messages that follow it, and returns the stream of answers.
    pub(super) async fn open(
        &self,
        question: PeerRequest,
        more: BoxStream<'static, Frame>,
    ) -> Result<Streaming<Bytes>, Status> {
        let arrivals = self.arrivals.clone();
        let watch = move |response: Response<Body>| response.map(|body| arrivals.watch(body));
        let count = |request: http::Request<Body>| request.map(|body| count_bytes(body, self.sent_bytes.clone()));
        let mut grpc = Grpc::new(MapRequest::new(MapResponse::new(self.connection.channel.clone(), watch), count))
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX);
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        let frames = stream::iter([Frame::new(question)]).chain(more);
        let answers = grpc.streaming(Request::new(frames), PathAndQuery::from_static(PATH), Frames).await;
        if answers.as_ref().is_err_and(|status| status.code() == Code::FailedPrecondition) {
            self.peer.resolve_again();
        }
        let refused = answers.as_ref().err().and_then(refused_certificate);
        *self.peer.0.refused_certificate.lock().unwrap_or_else(PoisonError::into_inner) = refused;
        Ok(answers?.into_inner())
    }

    /// Sends a request that has a single answer, and returns that in encoded form.
    pub(super) async fn answer(&self, question: PeerRequest) -> Result<Bytes, Status> {
        let mut answers = self.open(question, stream::empty().boxed()).await?;
        let answer = answers.message().await?.ok_or_else(|| Status::internal("the peer said nothing"))?;
        answers.trailers().await?;
        Ok(answer)
    }

    /// Measures a round trip with a request that every release answers from memory. None if the peer didn't answer.
    async fn ping(&self) -> Option<Duration> {
        let began = Instant::now();
        match timeout(LATE_MAX, self.answer(PeerRequest::Clock)).await.ok()? {
            // A failure of the connection has a source. A status without one comes from the peer.
            Err(status) if std::error::Error::source(&status).is_some() => None,
            _ => Some(began.elapsed()),
        }
    }

    /// Completes if a new connection answers while this call's connection doesn't, and then ends all calls on the old one.
    /// The caller pings the old connection meanwhile, and drops this future when that ping is answered.
    async fn end_if_dead(&self) {
        sleep(PROBE_MAX + self.route().allowance()).await;
        let asked = Instant::now();
        let second = self.peer.call_on(self.peer.connect(Lane::Control));
        let Some(took) = second.ping().await else { return std::future::pending().await };
        sleep(took.max(PROBE_PERIOD)).await; // A peer that was only busy answers the two pings in any order.
        if self.connection.arrivals.silence() < asked.elapsed() + PROBE_PERIOD {
            return std::future::pending().await; // The ping only waits behind other calls.
        }
        self.connection.is_stuck.store(true, Relaxed);
        self.connection.is_dead.send_replace(true);
    }

    /// Completes when this call's connection in [`Lane::Control`] was replaced, and has turned out to be dead. The
    /// probes use the newest connection, so a stream that gets no answers must check its own.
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

    /// Completes when this call's connection in [`Lane::Bulk`] has died while it carried few bytes. Behind many bytes,
    /// a late ping proves nothing.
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

    /// Waits for a step of this call, for which the peer may work as long as `bound`.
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

    /// Completes when the route has an outage or the connection is dead, with the error for this call.
    pub(super) async fn wait_for_outage(&self) -> TransportError {
        let mut is_dead = self.connection.is_dead.subscribe();
        tokio::select! {
            biased;
            () = self.route().wait_for_outage(self.connection.outages) => {}
            _ = is_dead.wait_for(|is_dead| *is_dead) => {}
        }
        no_answer(PROBE_MAX + self.route().allowance())
    }

    /// Completes when, from now on, nothing has arrived for `bound` plus the route's allowance. Returns that time.
    async fn wait_for_silence(&self, arrivals: &Arrivals, bound: Duration) -> Duration {
        let began = Instant::now();
        loop {
            let limit = bound.saturating_add(self.route().allowance());
            let left = limit.saturating_sub(arrivals.silence().min(began.elapsed()));
            if left.is_zero() {
                return limit;
            }
            sleep(left.min(PROBE_PERIOD / 2)).await;
            self.peer.probe(2 * PROBE_PERIOD); // Nothing else probes a peer that is no member.
        }
    }

    /// Makes later calls use a new connection, and returns the error for this one.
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

fn no_answer(silence: Duration) -> TransportError {
    TransportError::Unreachable(format!("no answer within {} ms", silence.as_millis()))
}

/// Returns the reason if a call has failed because one side refused the other's certificate.
fn refused_certificate(status: &Status) -> Option<String> {
    if status.code() == Code::Unauthenticated {
        return Some(status.message().to_owned());
    }
    CertificateRefused::cause_of(status).map(ToString::to_string)
}
