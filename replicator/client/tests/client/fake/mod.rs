//! A fake cluster in the test's process: real tonic servers that share one simple session table. Each node follows a
//! script of faults, or works normally without one. Connections are in memory, so that tests can pause tokio's clock.

mod admin;
mod line;
mod node;
mod streams;

use std::{
    collections::{BTreeMap, HashMap, HashSet, VecDeque},
    io,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use hyper_util::rt::TokioIo;
use replicator_client::{
    Client, ClientBuilder,
    proto::{self as pb, admin_service_server as admin_server, replicator_service_server as server},
};
use tokio::{io::DuplexStream, sync::mpsc, task::JoinHandle, time::Instant};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Status, transport::Uri};
use tonic_types::{ErrorDetails, StatusExt as _};

pub(crate) use self::line::Line;
use self::node::Node;

/// An address that accepts connections and never answers.
pub(crate) const MUTE: &str = "mute:2";
/// The port of the first node. The other nodes have the following ones.
const PORT: usize = 7_000;
pub(crate) const LINEAGE: u64 = 77;
/// Requests that contain this are too large.
pub(crate) const TOO_LARGE: &[u8] = b"large";
/// The fake module traps when a request begins with this.
pub(crate) const TRAP: &[u8] = b"trap";

/// What a node does with one call instead of serving it.
#[derive(Debug, Clone)]
pub(crate) enum Fault {
    /// Refuses the call, and names the primary.
    NotReady { primary: Option<String> },
    /// Fails like a broken connection, without executing the request.
    Broken,
    /// Executes the request, and then fails like a broken connection.
    ExecutesThenBroken,
    /// Never answers, and doesn't execute the request.
    Silent,
    /// Executes the request, and never answers.
    ExecutesThenSilent,
    /// In a stream: executes this many requests, answers them, executes one more, and breaks the stream. In a live
    /// query: sends this many results, and breaks the stream.
    BreaksAfter(usize),
    /// In a stream: answers the first request with an unknown outcome, like a node that forwarded it to a dying
    /// primary. The error names `primary`.
    LosesFirst { primary: Option<String> },
    /// In a stream: waits until there are this many results, and sends them in reverse order.
    Reverses(usize),
    /// In a stream: sends each result twice.
    Repeats,
    /// In a stream: sends the first result only after the second request has arrived.
    Delays,
    /// In a subscription: sends this many events, beginning with one that the client has seen, and breaks the stream.
    DoublesThenBreaks(usize),
}

/// How a node answers when it is asked to describe the application.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Health {
    Serving,
    CutOff,
    Frozen,
}

/// The state that all fake nodes share.
#[derive(Debug, Default)]
pub(crate) struct State {
    sessions: HashMap<Vec<u8>, Table>,
    /// The executed requests, in order.
    pub(crate) log: Vec<Vec<u8>>,
    /// Every `ExecuteRequest` that arrived: (node, sequence, acked_below, request).
    pub(crate) received: Vec<(usize, u64, u64, Vec<u8>)>,
    pub(crate) queries: Vec<pb::QueryRequest>,
    pub(crate) subscriptions: Vec<(usize, Option<pb::Cursor>)>,
    scripts: HashMap<usize, VecDeque<Fault>>,
    pub(crate) events: Vec<(u64, u32)>,
    /// The results that every live query returns, one after the other. Each result is also its own tag.
    pub(crate) results: Vec<&'static str>,
    /// The tags that clients sent when they opened live queries.
    pub(crate) known_tags: Vec<Vec<u8>>,
    pub(crate) cursor_expired: bool,
    /// Whether an ephemeral event precedes each event.
    pub(crate) ephemerals: bool,
    /// The shared streams that were opened, as node and kind.
    pub(crate) streams: Vec<(usize, &'static str)>,
    /// What happens on every shared stream, whatever the scripts say.
    pub(crate) stream_fault: Option<Fault>,
    /// How many requests each message on the shared streams had.
    pub(crate) messages: Vec<usize>,
    /// Whether results in streams omit the session. Nodes may do that for the session of the first request.
    pub(crate) anonymous: bool,
    /// Whether the next query gets another response, from the state before the last entry.
    pub(crate) lags_once: bool,
    /// Text that a faulty node appends to each response, by node.
    pub(crate) wrong: HashMap<usize, &'static str>,
    /// Nodes that refuse every request.
    pub(crate) refusing: HashSet<usize>,
    /// Whether the stored replies leave no room for another one.
    pub(crate) is_full: bool,
    /// How many connections clients have tried to open.
    pub(crate) connections: usize,
    /// The members that every node lists.
    pub(crate) members: Vec<pb::Member>,
    /// How often nodes were asked for their status.
    pub(crate) statuses: usize,
    /// How the nodes respond to `DescribeApplication`. `None` makes that RPC fail.
    pub(crate) health: Option<Health>,
    /// The lineage that a node describes in place of [`LINEAGE`], by node.
    pub(crate) lineages: HashMap<usize, u64>,
    /// Time between the execution of a call and its answer.
    pub(crate) delay: Duration,
    /// How long it takes to open a connection.
    pub(crate) connect_delay: Duration,
    /// The line of new connections, if it is thin.
    pub(crate) line: Option<Line>,
    /// The `grpc-timeout` of the last unary request.
    pub(crate) timeout: Option<String>,
    /// Each silent unary call holds a clone until the client cancels it.
    silent_calls: Arc<()>,
}

#[derive(Debug, Default)]
struct Table {
    last: u64,
    floor: u64,
    outcomes: BTreeMap<u64, (Vec<u8>, Result<pb::ExecuteResponse, pb::Error>)>,
}

#[derive(Debug)]
pub(crate) struct Cluster {
    state: Arc<Mutex<State>>,
    pub(crate) addresses: Vec<String>,
    servers: Vec<JoinHandle<()>>,
    /// The queues of new connections, by node.
    listeners: Vec<mpsc::UnboundedSender<io::Result<DuplexStream>>>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.servers.iter().for_each(JoinHandle::abort);
    }
}

impl Cluster {
    pub(crate) async fn start(nodes: usize) -> Self {
        let state = Arc::new(Mutex::new(State::default()));
        let (mut addresses, mut servers, mut listeners) = (Vec::new(), Vec::new(), Vec::new());
        for name in 0..nodes {
            let (listener, incoming) = mpsc::unbounded_channel();
            listeners.push(listener);
            addresses.push(format!("127.0.0.1:{}", PORT + name));
            let node = Node { name, state: Arc::clone(&state) };
            let serve = tonic::transport::Server::builder()
                .add_service(admin_server::AdminServiceServer::new(node.clone()))
                .add_service(server::ReplicatorServiceServer::new(node))
                .serve_with_incoming(UnboundedReceiverStream::new(incoming));
            servers.push(tokio::spawn(async move { serve.await.unwrap() }));
        }
        Self { state, addresses, servers, listeners }
    }

    /// Makes every node list `voters` as voters, and the others as learners.
    pub(crate) fn name_members(&self, voters: &[usize]) {
        let member = |(at, address): (usize, &String)| pb::Member {
            node_id: format!("n{at}"),
            client_address: address.clone(),
            voter: voters.contains(&at),
            ..Default::default()
        };
        self.state().members = self.addresses.iter().enumerate().map(member).collect();
    }

    /// Builds a client of all nodes.
    pub(crate) fn builder(&self) -> ClientBuilder {
        self.builder_of(&self.addresses).attempt_timeout(Duration::from_secs(20))
    }

    /// Builds a client that knows these addresses.
    pub(crate) fn builder_of(&self, addresses: impl IntoIterator<Item = impl ToString>) -> ClientBuilder {
        let (listeners, state) = (self.listeners.clone(), Arc::clone(&self.state));
        let connector = tower::service_fn(move |address: Uri| {
            let mut state = state.lock().unwrap();
            state.connections += 1;
            let delay = state.connect_delay;
            let (ours, mut theirs) = state.line.as_ref().map_or_else(|| tokio::io::duplex(1 << 16), Line::connect);
            let node = usize::from(address.port_u16().unwrap()).checked_sub(PORT);
            let is_accepted = match address.authority().unwrap() == MUTE {
                true => {
                    tokio::spawn(async move { tokio::io::copy(&mut theirs, &mut tokio::io::sink()).await });
                    true
                }
                false => node.is_some_and(|node| listeners[node].send(Ok(theirs)).is_ok()),
            };
            async move {
                wait_until(Instant::now() + delay).await;
                is_accepted.then(|| TokioIo::new(ours)).ok_or(io::Error::from(io::ErrorKind::ConnectionRefused))
            }
        });
        let addresses = addresses.into_iter().map(|address| address.to_string());
        Client::builder().endpoints(addresses).connect_with(move |endpoint| {
            let connector = connector.clone();
            async move { endpoint.connect_with_connector(connector).await }
        })
    }

    /// Builds a client that soon gives up on a silent node.
    pub(crate) fn impatient(&self) -> ClientBuilder {
        self.builder().attempt_timeout(Duration::from_millis(200))
    }

    pub(crate) fn client(&self) -> Client {
        self.builder().build().unwrap()
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Applies `faults` to the next calls, in this order, at whichever nodes they arrive. Each fault occurs once.
    pub(crate) fn everywhere(&self, faults: &[Fault]) {
        self.state().scripts.insert(usize::MAX, faults.iter().cloned().collect());
    }

    pub(crate) fn at(&self, node: usize, faults: &[Fault]) {
        self.state().scripts.insert(node, faults.iter().cloned().collect());
    }

    pub(crate) fn stop(&self, node: usize) {
        self.servers[node].abort();
    }

    /// How often `request` arrived at any node.
    pub(crate) fn received(&self, request: &str) -> usize {
        self.state().received.iter().filter(|received| received.3 == request.as_bytes()).count()
    }

    /// How many silent unary calls are open.
    pub(crate) fn silent_calls(&self) -> usize {
        Arc::strong_count(&self.state().silent_calls) - 1
    }

    pub(crate) fn log(&self) -> Vec<String> {
        self.state().log.iter().map(|request| String::from_utf8_lossy(request).into_owned()).collect()
    }
}

/// Unlike a timer, doesn't yield if `time` has come.
async fn wait_until(time: Instant) {
    if time > Instant::now() {
        tokio::time::sleep_until(time).await;
    }
}

fn error(code: Code, reason: pb::ErrorReason, last_sequence: u64) -> pb::Error {
    pb::Error {
        code: code as i32,
        reason: reason.into(),
        message: "scripted".into(),
        last_sequence,
        ..Default::default()
    }
}

pub(crate) fn status(error: &pb::Error, primary: Option<String>) -> Status {
    let mut metadata = HashMap::from([
        ("last_sequence".to_owned(), error.last_sequence.to_string()),
        ("log_index".to_owned(), error.log_index.to_string()),
        ("state_digest".to_owned(), format!("{:016x}", error.state_digest)),
    ]);
    metadata.extend(primary.map(|address| ("primary_address".to_owned(), address)));
    let reason = error.reason().name();
    let details = ErrorDetails::with_error_info(reason, "replicator", metadata);
    Status::with_error_details(Code::from_i32(error.code), error.message.clone(), details)
}

impl State {
    fn execute(&mut self, node: usize, request: &pb::ExecuteRequest) -> Result<pb::ExecuteResponse, pb::Error> {
        self.received.push((node, request.sequence, request.acked_below, request.request.to_vec()));
        if self.is_full {
            return Err(error(Code::ResourceExhausted, pb::ErrorReason::WindowFull, 0));
        }
        if self.refusing.contains(&node) {
            return Err(error(Code::InvalidArgument, pb::ErrorReason::InvalidRequest, 0));
        }
        let mut outcome = self.outcome(node, request);
        if let (Ok(executed), Some(wrong)) = (&mut outcome, self.wrong.get(&node)) {
            executed.response = [&executed.response[..], wrong.as_bytes()].concat().into();
        }
        outcome
    }

    fn outcome(&mut self, node: usize, request: &pb::ExecuteRequest) -> Result<pb::ExecuteResponse, pb::Error> {
        let Some(table) = self.sessions.get_mut(&request.session_id[..]) else {
            return Err(error(Code::NotFound, pb::ErrorReason::SessionExpired, 0));
        };
        table.floor = table.floor.max(request.acked_below);
        table.outcomes = table.outcomes.split_off(&table.floor);
        let (sequence, last) = (request.sequence, table.last);
        if sequence < table.floor {
            return Err(error(Code::OutOfRange, pb::ErrorReason::SequenceStale, last));
        }
        if let Some((known, outcome)) = table.outcomes.get(&sequence) {
            if known[..] != request.request[..] {
                return Err(error(Code::InvalidArgument, pb::ErrorReason::SequenceReused, last));
            }
            return outcome.clone().map(|executed| pb::ExecuteResponse { node_id: format!("n{node}"), ..executed });
        }
        if request.request.windows(TOO_LARGE.len()).any(|part| part == TOO_LARGE) {
            return Err(error(Code::InvalidArgument, pb::ErrorReason::RequestTooLarge, last));
        }
        if sequence != last + 1 {
            return Err(error(Code::FailedPrecondition, pb::ErrorReason::SequenceGap, last));
        }
        self.log.push(request.request.to_vec());
        let log_index = 100 + self.log.len() as u64;
        let outcome = if request.request.starts_with(TRAP) {
            Err(pb::Error { log_index, state_digest: 9, ..error(Code::Aborted, pb::ErrorReason::ModuleTrapped, 0) })
        } else {
            let response = [b"did ", &request.request[..]].concat().into();
            Ok(pb::ExecuteResponse { response, log_index, epoch: 1, node_id: format!("n{node}"), state_digest: 9 })
        };
        table.last = sequence;
        table.outcomes.insert(sequence, (request.request.to_vec(), outcome.clone()));
        outcome
    }

    fn answer(&mut self, node: usize, query: &pb::QueryRequest) -> pb::QueryResponse {
        self.queries.push(query.clone());
        let wrong = self.wrong.get(&node).copied().unwrap_or_default();
        let response = [&query.request[..], wrong.as_bytes()].concat().into();
        let (log_index, node_id) = (100 + self.log.len() as u64, format!("n{node}"));
        if std::mem::take(&mut self.lags_once) {
            return pb::QueryResponse { response: "old".into(), log_index: log_index - 1, node_id, lineage: LINEAGE };
        }
        pb::QueryResponse { response, log_index, node_id, lineage: LINEAGE }
    }

    fn fault(&mut self, node: usize) -> Option<Fault> {
        for key in [node, usize::MAX] {
            if let Some(fault) = self.scripts.get_mut(&key).and_then(VecDeque::pop_front) {
                return Some(fault);
            }
        }
        None
    }
}
