//! Mock servers: the real chat module, compiled natively, behind a session table and scripted faults.

mod admin;
mod cluster;
mod module;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
};

use futures::Stream;
use prost::Message as _;
use replicator_proto::{
    chat::v1::{self as chat, chat_query, chat_request::Action, chat_response::Result as Reply},
    replicator::v1::{self as pb, replicator_service_server as service, subscribe_response::Item},
};
use statemachine::{SessionId, TopicId};
use tokio::{
    net::TcpListener,
    runtime::Runtime,
    sync::{broadcast, mpsc, watch},
};
use tokio_stream::{StreamExt as _, wrappers::ReceiverStream};
use tonic::{Code, Request, Response, Status, Streaming, transport::server::TcpIncoming};
use tonic_types::{ErrorDetails, StatusExt as _};

use self::{admin::Admin, module::Module};

/// A text that is longer than the chat of these servers allows.
pub(crate) const TOO_LONG: &str = "a text with more than thirty bytes";

/// What happens to the next request, whichever node it reaches.
#[derive(Debug, Clone)]
pub(crate) enum Fault {
    /// The connection breaks before the request is executed.
    Broken,
    /// The connection breaks after the request was executed, and before its answer.
    ExecutesThenBroken,
    /// The request is refused, as if the recipient's mailbox were full just then.
    MailboxFull,
    /// The request is executed and answered normally.
    Nothing,
}

type Outcome = (Vec<u8>, pb::ExecuteResponse);

#[derive(Debug, Default)]
struct Session {
    last: u64,
    floor: u64,
    outcomes: BTreeMap<u64, Outcome>,
}

struct State {
    chat: Module,
    /// Numbers of the nodes that give wrong answers.
    liars: Vec<usize>,
    sessions: HashMap<Vec<u8>, Session>,
    /// All sessions that the module knows, including those that the servers have forgotten.
    connected: Vec<SessionId>,
    /// The sessions in which tests act, by account. See [`Server::enter`].
    devices: HashMap<String, SessionId>,
    /// The retained events, each with the id of its session or topic.
    pushes: Vec<([u8; 16], pb::Push)>,
    /// All events of the module in this lineage, also those that were dropped.
    emitted: Vec<([u8; 16], Vec<u8>)>,
    /// Whether a version of the module runs that knows neither reactions nor editing.
    is_old: bool,
    /// Whether the nodes reject the admin API, as they do for callers without a certificate if they use TLS.
    is_public: bool,
    drops_events: bool,
    lineage: u64,
    /// *Invariant:* equals the log index that the module saw last.
    log_index: u64,
    faults: VecDeque<Fault>,
    typed_to: Vec<String>,
    /// Number of requests that the module has got.
    request_count: usize,
    /// Number of the clients' queries of the feed.
    feed_query_count: usize,
    /// Ids of the messages that clients have fetched. A set, because a client repeats a query that is slow.
    fetched: BTreeSet<u64>,
}

#[derive(Clone)]
struct Node {
    number: usize,
    state: Arc<Mutex<State>>,
    /// Wakes the subscriptions when the state has changed.
    changed: watch::Sender<()>,
    /// While true, calls and events wait.
    is_paused: watch::Sender<bool>,
    /// While true, queries of the feed wait.
    is_feed_paused: watch::Sender<bool>,
    /// Notices that are pushed and not stored, each with the id of its session or topic.
    passing: broadcast::Sender<([u8; 16], Vec<u8>)>,
}

pub(crate) struct Server {
    node: Node,
    pub(crate) addresses: Vec<String>,
    runtime: Runtime,
}

impl Server {
    pub(crate) fn start(nodes: usize) -> Self {
        Self::with_config(nodes, "")
    }

    /// Starts servers whose chat has further settings.
    pub(crate) fn with_config(nodes: usize, config: &str) -> Self {
        Self::with_module(nodes, Module::start(format!("max_text_bytes=30\n{config}")))
    }

    /// Starts a server whose chat has the default limits.
    pub(crate) fn with_defaults() -> Self {
        Self::with_module(1, Module::start(String::new()))
    }

    fn with_module(nodes: usize, chat: Module) -> Self {
        let runtime = Runtime::new().unwrap();
        let state = State {
            chat,
            liars: Vec::new(),
            sessions: HashMap::new(),
            connected: Vec::new(),
            devices: HashMap::new(),
            is_public: false,
            drops_events: false,
            lineage: 5,
            pushes: Vec::new(),
            emitted: Vec::new(),
            is_old: false,
            log_index: 0,
            faults: VecDeque::new(),
            typed_to: Vec::new(),
            request_count: 0,
            feed_query_count: 0,
            fetched: BTreeSet::new(),
        };
        let node = Node {
            number: 0,
            state: Arc::new(Mutex::new(state)),
            changed: watch::Sender::new(()),
            is_paused: watch::Sender::new(false),
            is_feed_paused: watch::Sender::new(false),
            passing: broadcast::Sender::new(16),
        };
        let mut addresses = Vec::new();
        for number in 0..nodes {
            let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
            addresses.push(listener.local_addr().unwrap().to_string());
            let service = service::ReplicatorServiceServer::new(Node { number, ..node.clone() });
            let incoming = {
                let _guard = runtime.enter();
                TcpIncoming::from(listener).with_nodelay(Some(true))
            };
            let router = tonic::transport::Server::builder().add_service(service).add_service(Admin(node.clone()));
            runtime.spawn(router.serve_with_incoming(incoming));
        }
        Self { node, addresses, runtime }
    }

    pub(crate) fn faults(&self, faults: &[Fault]) {
        self.node.state().faults = faults.iter().cloned().collect();
    }

    /// Removes the faults that no request has met, and returns their number.
    pub(crate) fn clear_faults(&self) -> usize {
        std::mem::take(&mut self.node.state().faults).len()
    }

    pub(crate) fn forget_sessions(&self) {
        self.node.state().sessions.clear();
        self.node.changed.send_replace(());
    }

    /// From now on these nodes answer wrongly, each in its own way.
    pub(crate) fn let_lie(&self, nodes: &[usize]) {
        self.node.state().liars = nodes.to_vec();
    }

    /// From now on a version runs that knows neither reactions nor editing.
    pub(crate) fn roll_back(&self) {
        self.node.state().is_old = true;
    }

    /// From now on no client is an operator of the cluster.
    pub(crate) fn make_public(&self) {
        self.node.state().is_public = true;
    }

    pub(crate) fn request_count(&self) -> usize {
        self.node.state().request_count
    }

    pub(crate) fn feed_query_count(&self) -> usize {
        self.node.state().feed_query_count
    }

    pub(crate) fn fetched_count(&self) -> usize {
        self.node.state().fetched.len()
    }

    /// Delivers a message, as if its sender used another client.
    pub(crate) fn deliver(&self, from: &str, to: &str, text: &str) {
        self.act(from, Action::Send(chat::Send { to: to.to_owned(), text: text.to_owned() }));
    }

    /// Deletes an account, as another session of it would.
    pub(crate) fn delete_account(&self, account: &str) {
        self.act(account, Action::DeleteAccount(chat::DeleteAccount {}));
    }

    fn act(&self, account: &str, action: Action) {
        let reply = self.request(account, action);
        assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
    }

    /// Executes a request in a session of `account`.
    pub(crate) fn request(&self, account: &str, action: Action) -> Reply {
        let mut state = self.node.state();
        let session = state.session_of(account);
        let reply = decode(&state.apply(session, &chat::ChatRequest { action: Some(action) }.encode_to_vec()));
        self.node.changed.send_replace(());
        reply
    }

    /// Pushes a notice to an account, without storing it.
    pub(crate) fn pass(&self, to: &str, event: chat::chat_push::Event) {
        let session = self.node.state().session_of(to);
        self.node.passing.send((session.0, chat::ChatPush::from(event).encode_to_vec())).unwrap();
    }

    /// Returns how many messages of an account are unread.
    pub(crate) fn unread(&self, account: &str) -> u64 {
        self.mailbox(account).unread
    }

    /// Returns the accounts to which typing notices were sent.
    pub(crate) fn typed_to(&self) -> Vec<String> {
        self.node.state().typed_to.clone()
    }

    /// Returns the content of the file that alice has received with a message.
    pub(crate) fn file(&self, message_id: u64) -> Vec<u8> {
        let mut state = self.node.state();
        let (session, mut file) = (state.session_of("alice"), Vec::new());
        loop {
            let read = chat_query::Action::ReadFile(chat::ReadFile { message_id, offset: file.len() as u64 });
            let Reply::FileData(part) = state.ask(session, read) else { panic!("message {message_id} has no file") };
            file.extend(part.data);
            if file.len() as u64 == part.bytes {
                return file;
            }
        }
    }

    pub(crate) fn texts(&self, account: &str) -> Vec<String> {
        self.mailbox(account).messages.into_iter().map(|message| message.text).collect()
    }

    fn mailbox(&self, account: &str) -> chat::Messages {
        let mut state = self.node.state();
        let session = state.session_of(account);
        match state.ask(session, chat_query::Action::ListMessages(chat::ListMessages::default())) {
            Reply::Messages(messages) => messages,
            reply => panic!("{reply:?}"),
        }
    }
}

fn decode(response: &[u8]) -> Reply {
    chat::ChatResponse::decode(response).unwrap().result.unwrap()
}

fn encode(reply: Reply) -> Vec<u8> {
    chat::ChatResponse { result: Some(reply) }.encode_to_vec()
}

/// Converts the id of a session. An empty one becomes zeros, which stand for no session.
fn session_id(bytes: &[u8]) -> SessionId {
    SessionId(bytes.try_into().unwrap_or_default())
}

fn error(code: Code, reason: pb::ErrorReason, last_sequence: u64) -> pb::Error {
    pb::Error {
        code: code as i32,
        reason: reason.into(),
        message: "said the server".into(),
        last_sequence,
        ..Default::default()
    }
}

fn status(error: &pb::Error) -> Status {
    let metadata = HashMap::from([("last_sequence".to_owned(), error.last_sequence.to_string())]);
    let reason = error.reason().name();
    let details = ErrorDetails::with_error_info(reason, "replicator", metadata);
    Status::with_error_details(Code::from_i32(error.code), error.message.clone(), details)
}

impl State {
    fn execute(&mut self, request: &pb::ExecuteRequest, is_full: bool) -> Result<pb::ExecuteResponse, pb::Error> {
        let Some(session) = self.sessions.get_mut(&request.session_id[..]) else {
            return Err(error(Code::NotFound, pb::ErrorReason::SessionExpired, 0));
        };
        let (sequence, last) = (request.sequence, session.last);
        session.floor = session.floor.max(request.acked_below);
        session.outcomes = session.outcomes.split_off(&session.floor);
        if sequence < session.floor {
            return Err(error(Code::OutOfRange, pb::ErrorReason::SequenceStale, last));
        }
        if let Some((known, outcome)) = session.outcomes.get(&sequence) {
            return match known[..] == request.request[..] {
                true => Ok(outcome.clone()),
                false => Err(error(Code::InvalidArgument, pb::ErrorReason::SequenceReused, last)),
            };
        }
        if sequence != last + 1 {
            return Err(error(Code::FailedPrecondition, pb::ErrorReason::SequenceGap, last));
        }
        let full = chat::ChatError { code: chat::ChatErrorCode::MailboxFull.into(), message: "it is full".into() };
        let response = match is_full {
            true => encode(Reply::Error(full)).into(),
            false => self.apply(session_id(&request.session_id), &request.request).into(),
        };
        let log_index = self.log_index;
        let outcome = pb::ExecuteResponse { response, log_index, epoch: 1, node_id: "n1".into(), state_digest: 1 };
        let session = self.sessions.get_mut(&request.session_id[..]).unwrap();
        session.last = sequence;
        session.outcomes.insert(sequence, (request.request.to_vec(), outcome.clone()));
        Ok(outcome)
    }

    /// Gives a request to the module, retains its events, and returns its response.
    fn apply(&mut self, session: SessionId, request: &[u8]) -> Vec<u8> {
        let action = chat::ChatRequest::decode(request).unwrap().action;
        // A module sees no action in a request whose action it doesn't know.
        let is_unknown = self.is_old && matches!(action, Some(Action::React(_) | Action::Edit(_)));
        let request = if is_unknown { Vec::new() } else { request.to_vec() };
        let outcome = self.chat.request(session, request);
        self.request_count += 1;
        self.log_index += 1;
        let events = Vec::from_iter(outcome.pushes.into_iter().map(|push| (push.to, push.payload)));
        self.emitted.extend(events.clone());
        if !self.drops_events {
            self.retain(events);
        }
        outcome.reply.unwrap()
    }

    /// Retains the events of the last log entry.
    fn retain(&mut self, events: impl IntoIterator<Item = ([u8; 16], Vec<u8>)>) {
        for ((to, payload), ordinal) in events.into_iter().zip(0..) {
            let cursor = Some(self.cursor(ordinal));
            self.pushes.push((to, pb::Push { cursor, topic: String::new(), payload: payload.into() }));
        }
    }

    /// Returns a position in the last log entry.
    const fn cursor(&self, ordinal: u32) -> pb::Cursor {
        pb::Cursor { lineage: self.lineage, log_index: self.log_index, ordinal }
    }

    fn connect(&mut self) -> SessionId {
        let session = self.chat.connect();
        self.log_index += 1;
        self.connected.push(session);
        session
    }

    fn ask(&mut self, session: SessionId, action: chat_query::Action) -> Reply {
        decode(self.chat.query(session, chat::ChatQuery { action: Some(action) }).reply())
    }

    /// Returns the test's own session of an account, or else the newest session that is logged in to it.
    fn session_of(&mut self, account: &str) -> SessionId {
        if let Some(session) = self.devices.get(account) {
            return *session;
        }
        let found = self.connected.clone().into_iter().rfind(|session| {
            let reply = self.ask(*session, chat_query::Action::WhoAmI(chat::WhoAmI {}));
            matches!(reply, Reply::LoggedIn(login) if login.account == account)
        });
        found.unwrap_or_else(|| panic!("{account} isn't logged in"))
    }
}

impl Node {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn name(&self) -> String {
        format!("n{}", self.number + 1)
    }

    async fn wait_while_paused(&self) {
        self.is_paused.subscribe().wait_for(|is_paused| !is_paused).await.unwrap();
    }

    fn lies(&self) -> bool {
        self.state().liars.contains(&self.number)
    }

    /// Executes a request, unless the next scripted fault prevents it. A `Status` stands for a broken connection.
    fn execute_or_fail(&self, request: &pb::ExecuteRequest) -> Result<Result<pb::ExecuteResponse, pb::Error>, Status> {
        let mut state = self.state();
        let fault = state.faults.pop_front();
        if !matches!(fault, Some(Fault::Broken)) {
            let outcome = state.execute(request, matches!(fault, Some(Fault::MailboxFull)));
            self.changed.send_replace(());
            drop(state);
            if matches!(fault, None | Some(Fault::Nothing | Fault::MailboxFull)) {
                return Ok(outcome.map(|mut response| {
                    response.node_id = self.name();
                    response.state_digest += self.lies() as u64 * (self.number as u64 + 1);
                    response
                }));
            }
        }
        Err(Status::unavailable("connection reset"))
    }
}

type Outgoing<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl service::ReplicatorService for Node {
    type ExecuteStreamStream = Outgoing<pb::ExecuteStreamResponse>;
    type QueryStreamStream = Outgoing<pb::QueryStreamResponse>;
    type SubscribeStream = Outgoing<pb::SubscribeResponse>;
    type WatchStream = Outgoing<pb::WatchResponse>;

    async fn describe_application(
        &self,
        _: Request<pb::DescribeApplicationRequest>,
    ) -> Result<Response<pb::DescribeApplicationResponse>, Status> {
        Err(Status::unimplemented("nobody asks"))
    }

    async fn query_stream(
        &self,
        _: Request<Streaming<pb::QueryStreamRequest>>,
    ) -> Result<Response<Self::QueryStreamStream>, Status> {
        Err(Status::unimplemented("chat asks one by one"))
    }

    async fn watch(&self, _: Request<pb::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        Err(Status::unimplemented("chat watches no queries"))
    }

    async fn open_session(
        &self,
        request: Request<pb::OpenSessionRequest>,
    ) -> Result<Response<pb::OpenSessionResponse>, Status> {
        self.wait_while_paused().await;
        let mut state = self.state();
        let session_id = state.connect().0.to_vec();
        state.sessions.insert(session_id.clone(), Session::default());
        Ok(Response::new(pb::OpenSessionResponse {
            session_id: session_id.into(),
            ttl_ms: request.into_inner().ttl_ms,
            window: 16,
            lineage: state.lineage,
            log_index: state.log_index,
            request_bytes_max: 1 << 20,
            ..Default::default()
        }))
    }

    async fn close_session(
        &self,
        request: Request<pb::CloseSessionRequest>,
    ) -> Result<Response<pb::CloseSessionResponse>, Status> {
        self.state().sessions.remove(&request.into_inner().session_id[..]);
        Ok(Response::new(pb::CloseSessionResponse::default()))
    }

    async fn keep_alive(
        &self,
        request: Request<pb::KeepAliveRequest>,
    ) -> Result<Response<pb::KeepAliveResponse>, Status> {
        if !self.state().sessions.contains_key(&request.get_ref().session_id[..]) {
            return Err(status(&error(Code::NotFound, pb::ErrorReason::SessionExpired, 0)));
        }
        Ok(Response::new(pb::KeepAliveResponse::default()))
    }

    async fn execute(&self, request: Request<pb::ExecuteRequest>) -> Result<Response<pb::ExecuteResponse>, Status> {
        self.wait_while_paused().await;
        self.execute_or_fail(request.get_ref())?.map(Response::new).map_err(|error| status(&error))
    }

    async fn execute_stream(
        &self,
        request: Request<Streaming<pb::ExecuteStreamRequest>>,
    ) -> Result<Response<Self::ExecuteStreamStream>, Status> {
        if self.state().is_public {
            return Err(Status::unauthenticated("no certificate was shown"));
        }
        let (mut incoming, node) = (request.into_inner(), self.clone());
        let (sender, receiver) = mpsc::channel(64);
        tokio::spawn(async move {
            while let Some(Ok(message)) = incoming.next().await {
                for request in message.requests {
                    node.wait_while_paused().await;
                    let answer = node.execute_or_fail(&request).map(|outcome| {
                        let result = Some(match outcome {
                            Ok(response) => pb::execute_result::Result::Response(response),
                            Err(error) => pb::execute_result::Result::Error(error),
                        });
                        let result = pb::ExecuteResult { sequence: request.sequence, result, ..Default::default() };
                        pb::ExecuteStreamResponse { results: vec![result] }
                    });
                    let broken = answer.is_err();
                    if sender.send(answer).await.is_err() || broken {
                        return;
                    }
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn query(&self, request: Request<pb::QueryRequest>) -> Result<Response<pb::QueryResponse>, Status> {
        let request = request.into_inner();
        let mut query = chat::ChatQuery::decode(&request.request[..]).unwrap();
        if matches!(query.action, Some(chat_query::Action::ListChanges(_))) {
            self.state().feed_query_count += 1;
            self.is_feed_paused.subscribe().wait_for(|is_paused| !is_paused).await.unwrap();
        }
        self.wait_while_paused().await;
        let lies = self.lies();
        let mut state = self.state();
        if ![0, state.lineage].contains(&request.lineage) {
            return Err(status(&error(Code::FailedPrecondition, pb::ErrorReason::LineageMismatch, 0)));
        }
        if !request.session_id.is_empty() && !state.sessions.contains_key(&request.session_id[..]) {
            return Err(status(&error(Code::NotFound, pb::ErrorReason::SessionExpired, 0)));
        }
        match &mut query.action {
            // Each page has one account, so that clients must ask for the next page.
            Some(chat_query::Action::ListAccounts(list)) => list.page_size = 1,
            Some(chat_query::Action::Typing(typing)) => state.typed_to.push(typing.to.clone()),
            _ => {}
        }
        let outcome = state.chat.query(session_id(&request.session_id), query);
        let mut reply = decode(outcome.reply());
        match &mut reply {
            Reply::LoggedIn(login) => login.unread += u64::from(lies) * (self.number as u64 + 1),
            Reply::Changes(page) => {
                state.fetched.extend(page.changes.iter().flat_map(|one| &one.message).map(|one| one.id))
            }
            Reply::Messages(page) => state.fetched.extend(page.messages.iter().map(|one| one.id)),
            _ => {}
        }
        for push in outcome.pushes {
            let _ = self.passing.send((push.to, push.payload)); // Fails if nobody is subscribed.
        }
        let response = encode(reply).into();
        let log_index = state.log_index;
        Ok(Response::new(pb::QueryResponse { response, log_index, node_id: self.name(), lineage: state.lineage }))
    }

    async fn subscribe(
        &self,
        request: Request<pb::SubscribeRequest>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        let request = request.into_inner();
        let (mut changed, mut passing, node) = (self.changed.subscribe(), self.passing.subscribe(), self.clone());
        let own = session_id(&request.session_id).0;
        let topics = request.topics.iter().map(|topic| (TopicId::of_name(topic).0, topic.clone()));
        let topics: HashMap<_, _> = topics.chain([(own, String::new())]).collect();
        let mut place = request.after.unwrap_or_else(|| self.state().cursor(u32::MAX));
        let (sender, receiver) = mpsc::channel(64);
        tokio::spawn(async move {
            let say = async |item| sender.send(Ok(pb::SubscribeResponse { item: Some(item) })).await.is_ok();
            say(Item::Progress(place)).await;
            while node.state().sessions.contains_key(&own[..]) {
                node.wait_while_paused().await;
                let pushes = node.state().pushes.clone();
                for (to, push) in pushes {
                    let at = push.cursor.unwrap();
                    if let Some(topic) = topics.get(&to).cloned()
                        && at.lineage == place.lineage
                        && (at.log_index, at.ordinal) > (place.log_index, place.ordinal)
                    {
                        place = at;
                        say(Item::Push(pb::Push { topic, ..push })).await;
                    }
                }
                tokio::select! {
                    _ = changed.changed() => {}
                    Ok((to, payload)) = passing.recv() => if let Some(topic) = topics.get(&to).cloned() {
                        say(Item::Ephemeral(pb::EphemeralPush { topic, payload: payload.into() })).await;
                    },
                    () = sender.closed() => return,
                }
            }
            let _ = sender.send(Err(status(&error(Code::NotFound, pb::ErrorReason::SessionExpired, 0)))).await;
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}
