//! Calls a replicated service over HTTP.
//!
//! The cluster stores the answer to each call under the call's key. So a call can be repeated at another node until
//! there is an answer, and is executed only once. The client switches to another node if one sends nothing for 3
//! seconds. Nodes send a heartbeat each second while they execute a call, and large requests get more time, because the
//! line may be slow. A silent node may just be slow too, so its answer still counts.
//!
//! Calls block the thread. For many calls at once use `replicator-client`, which speaks gRPC.

use std::{
    collections::BTreeMap,
    fmt,
    io::{BufRead, BufReader, ErrorKind, Read},
    marker::PhantomData,
    net::IpAddr,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant, UNIX_EPOCH},
};

use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, value::RawValue};
use ureq::{
    Agent, Body, Proxy, RequestBuilder,
    http::{Response, Uri},
    typestate::WithBody,
};

/// How long a node may be silent, before another one is asked.
const SILENCE: Duration = Duration::from_secs(3);
/// How long a silent request may stay open. No node works longer on a call.
const KEPT_SILENCE: Duration = Duration::from_secs(60);
/// How long a stream may be silent. Nodes send a heartbeat every 3 seconds.
const STREAM_SILENCE: Duration = Duration::from_secs(8);
/// Bytes per second of the slowest line that isn't taken for a silent node.
const SLOWEST_LINE: f64 = 16_000.0;
const PAUSE: Duration = Duration::from_millis(50);
/// The longest pause between attempts of a subscription to reach a node.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// The longest pause that a node or proxy can ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// How long an automatic key is sent. The cluster may forget such a key after five minutes.
const AUTOMATIC_KEY_TIME: Duration = Duration::from_secs(120);
const OUTDATED_KEY: &str = "an automatic key can be repeated for only two minutes, so give such calls a key of your own";

/// Creates the key of a call that has none. With a long deadline, the call gets a key that holds for a day.
fn automatic_key(deadline: Duration) -> String {
    let (key, now) = (format!("{:032x}", rand::random::<u128>()), UNIX_EPOCH.elapsed().unwrap_or_default());
    if deadline > AUTOMATIC_KEY_TIME / 2 { key } else { format!("$auto:{}:{key}", now.as_secs()) }
}

/// Whether `key` is automatic, and too old to be sent. Unlike `Instant`, the system's time runs on during a sleep.
fn is_outdated(key: &str) -> bool {
    let made = key.strip_prefix("$auto:").and_then(|rest| rest.split_once(':')?.0.parse().ok());
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    made.is_some_and(|made| now.saturating_sub(Duration::from_secs(made)) > AUTOMATIC_KEY_TIME)
}

/// Why a call has no result.
#[derive(Debug)]
pub enum Error<E> {
    /// The method has returned this error. Nothing has changed.
    Refused(E),
    /// No node has answered in time. The call may have been executed, or may still be. Repeat it with the same key to
    /// get its result. An automatic key can be repeated for two minutes, and a key of your own for a day.
    Unanswered {
        /// The key of the call.
        key: String,
        /// The error of the last attempt.
        why: String,
    },
    /// The service doesn't understand the request, or this program doesn't understand the answer.
    Invalid(String),
}

impl<E> Error<E> {
    /// Whether a call with this key has succeeded, but its result isn't available, for example after a logout.
    pub fn is_already_executed(&self) -> bool {
        const KEY_SPENT: &str = r#"{"invalid":"a call with this idempotency key was executed already"#;
        matches!(self, Self::Invalid(answer) if answer.starts_with(KEY_SPENT))
    }
}

impl<E: fmt::Debug> fmt::Display for Error<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(error) => write!(f, "refused: {error:?}"),
            Self::Unanswered { why, .. } => write!(f, "no node has answered in time: {why}"),
            Self::Invalid(why) => f.write_str(why),
        }
    }
}

impl<E: fmt::Debug> std::error::Error for Error<E> {}

/// The arguments of a call, by their names. Each is kept as JSON text, so that integers of any length stay exact.
#[derive(Debug, Default, Serialize)]
#[serde(transparent)]
pub struct Arguments(BTreeMap<&'static str, Option<Box<RawValue>>>);

impl Arguments {
    /// Adds an argument.
    pub fn with(mut self, name: &'static str, value: &impl Serialize) -> Self {
        // A value without a JSON form, such as a map whose keys aren't text, is refused by the service as a wrong
        // argument.
        self.0.insert(name, serde_json::value::to_raw_value(value).ok());
        self
    }
}

/// The nodes of a cluster. Any of them answers any call.
#[derive(Debug)]
pub struct Cluster {
    endpoints: Vec<String>,
    /// Makes the connections.
    pub agent: Agent,
    /// A bearer token, if the nodes require one: `replicator certificates token`.
    pub token: Option<String>,
    /// How long a call is repeated until a node answers it.
    pub deadline: Duration,
    /// The key for calls, if it was set by [`Cluster::with_key`]. Otherwise each call gets a random key.
    key: Option<String>,
    at: AtomicUsize,
}

/// Why a node has given no answer.
struct NoAnswer {
    why: String,
    /// How long the node has asked to wait before the next attempt at any node.
    retry_after: Duration,
}

impl NoAnswer {
    /// The pause that the node has asked for, but not beyond `end`.
    fn asked_pause(&self, end: Option<Instant>) -> Duration {
        // The random part keeps refused clients from returning all at once.
        let asked = self.retry_after.mul_f64(1.0 + rand::random::<f64>() / 2.0);
        end.map_or(asked, |end| asked.min(end.saturating_duration_since(Instant::now())))
    }
}

impl From<String> for NoAnswer {
    fn from(why: String) -> Self {
        Self { why, retry_after: Duration::ZERO }
    }
}

/// The members of an answer, as JSON text, so that integers of any length stay exact.
type Answer = BTreeMap<String, Box<RawValue>>;

/// A request to one node. It runs in a thread, so that it can stay open while the next node is asked.
struct Attempt {
    node: usize,
    /// Whether the request stays open if the node is silent.
    is_kept: bool,
    /// When the node counts as silent.
    silent_at: Mutex<Instant>,
}

impl Cluster {
    /// Takes the client addresses of the nodes, such as `127.0.0.1:7101` or `https://n1.example.org:7101`. `https`
    /// needs the feature `tls`.
    pub fn new<S: Into<String>>(endpoints: impl IntoIterator<Item = S>) -> Self {
        let address = |one: S| {
            let one = one.into();
            let one = one.trim().trim_end_matches('/');
            if one.contains("://") { one.to_owned() } else { format!("http://{one}") }
        };
        let endpoints: Vec<String> = endpoints.into_iter().map(address).collect();
        #[cfg(feature = "tls")]
        #[allow(deprecated, reason = "the other provider takes minutes to compile")]
        let _ = rustls::crypto::ring::default_provider().install_default(); // fails if the program has another one
        // The proxy that environment variables name can't reach this machine's own addresses.
        let proxy = Proxy::try_from_env().filter(|_| !endpoints.iter().all(|endpoint| is_local(endpoint)));
        Self {
            endpoints,
            agent: Agent::config_builder().proxy(proxy).build().into(),
            token: None,
            deadline: Duration::from_secs(30),
            key: None,
            at: AtomicUsize::new(0),
        }
    }

    /// Trusts the certificates in `authority`, the content of `authority.pem`, instead of those of public authorities.
    ///
    /// # Errors
    /// If a certificate in it is damaged.
    #[cfg(feature = "tls")]
    pub fn with_authority(mut self, authority: &[u8]) -> Result<Self, ureq::Error> {
        use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};
        let certificates = parse_pem(authority).filter_map(|item| match item {
            Ok(PemItem::Certificate(certificate)) => Some(Ok(certificate)),
            Ok(_) => None,
            Err(error) => Some(Err(error)),
        });
        let certificates: Vec<Certificate> = certificates.collect::<Result<_, _>>()?;
        let tls = TlsConfig::builder().root_certs(RootCerts::new_with_certs(&certificates)).build();
        let proxy = self.agent.config().proxy().cloned();
        self.agent = Agent::config_builder().proxy(proxy).tls_config(tls).build().into();
        Ok(self)
    }

    /// Returns the same cluster, for one call with this key: a repeated call with the same key gets the first answer,
    /// and isn't executed again.
    pub fn with_key(&self, key: &str) -> Self {
        Self {
            endpoints: self.endpoints.clone(),
            agent: self.agent.clone(),
            token: self.token.clone(),
            deadline: self.deadline,
            key: Some(key.to_owned()),
            at: AtomicUsize::new(self.at.load(Ordering::Relaxed)),
        }
    }

    /// Executes a request at most once, even if it has to be sent to several nodes.
    pub fn call<T: DeserializeOwned, E: DeserializeOwned>(
        &self,
        method: &str,
        arguments: &impl Serialize,
    ) -> Result<T, Error<E>> {
        let key = self.key.clone().unwrap_or_else(|| automatic_key(self.deadline));
        self.call_once(&key, method, arguments)
    }

    /// Executes a request once, with this key: a repeated call with the same key gets the first answer, and isn't
    /// executed again.
    pub fn call_once<T: DeserializeOwned, E: DeserializeOwned>(
        &self,
        key: &str,
        method: &str,
        arguments: &impl Serialize,
    ) -> Result<T, Error<E>> {
        if is_outdated(key) {
            return Err(Error::Invalid(format!("the call may have been executed before: {OUTDATED_KEY}")));
        }
        self.ask(&format!("call/{method}"), key, arguments)
    }

    /// Executes a query. Its result includes all changes that were acknowledged before.
    pub fn query<T: DeserializeOwned, E: DeserializeOwned>(
        &self,
        method: &str,
        arguments: &impl Serialize,
    ) -> Result<T, Error<E>> {
        self.ask(&format!("query/{method}"), "", arguments)
    }

    fn ask<T: DeserializeOwned, E: DeserializeOwned>(
        &self,
        path: &str,
        key: &str,
        arguments: &impl Serialize,
    ) -> Result<T, Error<E>> {
        let invalid = |error: serde_json::Error| Error::Invalid(format!("{path}: {error}"));
        let body = serde_json::to_string(arguments).map_err(invalid)?;
        let sending_time = Duration::from_secs_f64(body.len() as f64 / SLOWEST_LINE);
        let end = Instant::now().checked_add(self.deadline.saturating_add(sending_time));
        let asked = self.race(key, body.into(), SILENCE + sending_time, end, |endpoint, silence| {
            let request = self.agent.post(format!("{endpoint}/v1/{path}")).header("content-type", "application/json");
            // The node then sends a space each second until it has the answer.
            let request = request.header("heartbeats", "1");
            let request = if key.is_empty() { request } else { request.header("idempotency-key", key.as_bytes()) };
            // A redirected call would become a GET request without arguments.
            self.prepare(request, silence).config().max_redirects(0).build()
        });
        let answer = asked.map_err(|why| Error::Unanswered { key: key.to_owned(), why })?;
        result_of(path, answer.map_err(Error::Invalid)?)
    }

    /// Sends `body` to one node after the other, and returns the first answer. The next node is asked when all attempts
    /// have failed or have been silent for `silence`. One silent attempt for each node stays open.
    fn race(
        &self,
        key: &str,
        body: Arc<str>,
        silence: Duration,
        end: Option<Instant>,
        request: impl Fn(&str, Duration) -> RequestBuilder<WithBody>,
    ) -> Result<Result<Answer, String>, String> {
        let (sender, outcomes) = mpsc::channel();
        let mut open: Vec<Arc<Attempt>> = Vec::new();
        // `newest` is the node of the newest attempt, or None during the pause after it.
        let (mut newest, mut paused_until, mut why) = (None, Instant::now(), String::new());
        loop {
            let now = Instant::now();
            let left = end.map_or(Duration::MAX, |end| end.saturating_duration_since(now));
            let silent_at = open.iter().filter_map(|one| Some(*one.silent_at.lock().ok()?)).max().unwrap_or(now);
            if let Some(node) = newest.take_if(|_| now >= silent_at) {
                if left.is_zero() {
                    return Err(why);
                }
                self.leave(node);
                paused_until = paused_until.max(now + PAUSE);
            }
            let wait = silent_at.max(paused_until).saturating_duration_since(now);
            if wait.is_zero() {
                if is_outdated(key) {
                    return Err(OUTDATED_KEY.to_owned()); // The computer has slept.
                }
                let node = self.at.load(Ordering::Relaxed) % self.endpoints.len();
                let is_kept = !open.iter().any(|other| other.node == node && other.is_kept);
                let timeout = if is_kept { silence + left.min(KEPT_SILENCE) } else { silence };
                let request = request(&self.endpoints[node], timeout);
                let attempt = Arc::new(Attempt { node, is_kept, silent_at: Mutex::new(now + silence) });
                let (sender, body, own) = (sender.clone(), Arc::clone(&body), Arc::downgrade(&attempt));
                let run = move || drop(sender.send((exchange(request, &body, end, &own), own)));
                thread::Builder::new().spawn(run).map_err(|error| error.to_string())?;
                open.push(attempt);
                (newest, why) = (Some(node), format!("timeout: {} is silent", self.endpoints[node]));
            } else if let Ok((outcome, ended)) = outcomes.recv_timeout(wait.min(SILENCE)) {
                let failed = match outcome {
                    Ok(answer) => return Ok(answer),
                    Err(failed) => failed,
                };
                open.retain(|one| Arc::as_ptr(one) != ended.as_ptr());
                paused_until = paused_until.max(Instant::now() + failed.asked_pause(end));
                why = failed.why;
            }
        }
    }

    /// Adds what all requests have in common. `silence` is how long the node may send nothing.
    fn prepare<B>(&self, request: RequestBuilder<B>, silence: Duration) -> RequestBuilder<B> {
        // Web pages can't send this header. So the node answers whatever host name the endpoint has.
        let request = request.header("sec-fetch-site", "none");
        let request = match &self.token {
            Some(token) => request.header("authorization", format!("Bearer {token}")),
            None => request,
        };
        let config = request.config().http_status_as_error(false).timeout_connect(Some(SILENCE));
        config.timeout_per_write(Some(SILENCE)).timeout_per_read(Some(silence)).build()
    }

    /// Asks one node after the other until one opens a stream. Gives up at the time `end`. If that is None, it never
    /// does.
    fn until_answered<T>(
        &self,
        end: Option<Instant>,
        once: impl Fn(usize, &str) -> Result<T, NoAnswer>,
    ) -> Result<T, String> {
        let mut pause = PAUSE;
        loop {
            let at = self.at.load(Ordering::Relaxed);
            match once(at, &self.endpoints[at % self.endpoints.len()]) {
                Err(failed) if end.is_none_or(|end| Instant::now() < end) => {
                    self.leave(at);
                    thread::sleep(pause.max(failed.asked_pause(end)));
                    if end.is_none() {
                        pause = (pause * 2).min(PAUSE_MAX);
                    }
                }
                answered => return answered.map_err(|failed| failed.why),
            }
        }
    }

    /// Switches to the next node, unless another call has already switched away from `node`.
    fn leave(&self, node: usize) {
        let (at, nodes) = (self.at.load(Ordering::Relaxed), self.endpoints.len());
        if at % nodes == node % nodes {
            let _ = self.at.compare_exchange(at, at + 1, Ordering::Relaxed, Ordering::Relaxed);
        }
    }

    /// Returns the events of a topic: those after the position `after`, or else those from now on. All events arrive in
    /// order, even if the nodes can't be reached for a while.
    pub fn subscribe(&self, topic: &str, after: Option<&str>) -> Result<Events<'_>, Error<Value>> {
        let mut events = Events(Messages::new(self, format!("events/{}", percent_encode(topic)), None));
        after.unwrap_or_default().clone_into(&mut events.0.last);
        while events.0.last.is_empty() {
            events.0.next()?; // until a node has sent the position from which it begins
        }
        Ok(events)
    }

    /// Watches a query: returns its result now, and again after each change, even if the nodes can't be reached for a
    /// while.
    pub fn watch<T, E>(&self, method: &str, arguments: &impl Serialize) -> LiveResults<'_, T, E> {
        // A value that isn't JSON is refused by the service as a wrong argument.
        let arguments = serde_json::to_string(arguments).unwrap_or_default();
        let messages = Messages::new(self, format!("query/{method}"), Some(arguments));
        LiveResults { messages, known: String::new(), kind: PhantomData }
    }
}

/// Makes an attempt. The inner error describes a final response that is no answer. Once the call has dropped `attempt`,
/// this ends at the node's next sign of life, or at its timeout.
fn exchange(
    request: RequestBuilder<WithBody>,
    body: &str,
    end: Option<Instant>,
    attempt: &Weak<Attempt>,
) -> Result<Result<Answer, String>, NoAnswer> {
    let mut response = check_status(request.send(body))?;
    let text = read_parts(&mut response, |text| {
        let (attempt, now) = (attempt.upgrade().ok_or("the call has ended")?, Instant::now());
        *attempt.silent_at.lock().expect("no code panics while it holds this") = now + SILENCE;
        let is_executing = !text.is_empty() && text.trim_ascii_start().is_empty();
        if is_executing && end.is_some_and(|end| now > end) {
            return Err("the node is still executing the call");
        }
        Ok(())
    })?;
    let Ok(answer) = serde_json::from_str::<Answer>(&text) else {
        let why = describe(&response, &text);
        // If a node dies, proxies that speak HTTP/1.0 to the node end its response as if it were complete.
        let is_cut = response.status() == 200 && text.trim_start().chars().next().is_none_or(|first| first == '{');
        return if is_cut { Err(why.into()) } else { Ok(Err(why)) };
    };
    // After spaces, a member of the answer replaces the status of the response.
    match answer.get("status").and_then(|status| status.get().parse().ok()) {
        // Such an answer has no header `Retry-After`.
        Some(429) => Err(NoAnswer { why: text.trim().to_owned(), retry_after: Duration::from_secs(1) }),
        Some(status) if is_temporary(status) => Err(text.trim().to_owned().into()),
        _ => Ok(Ok(answer)),
    }
}

/// Returns the result in an answer to a call or a query.
fn result_of<T: DeserializeOwned, E: DeserializeOwned>(path: &str, answer: Answer) -> Result<T, Error<E>> {
    let invalid = |error: serde_json::Error| Error::Invalid(format!("{path}: {error}"));
    if let Some(value) = answer.get("ok") {
        return serde_json::from_str(value.get()).map_err(invalid);
    }
    match answer.get("error") {
        Some(error) => Err(Error::Refused(serde_json::from_str(error.get()).map_err(invalid)?)),
        None => Err(Error::Invalid(serde_json::to_string(&answer).map_err(invalid)?)),
    }
}

/// Whether an endpoint is an address of this machine.
fn is_local(endpoint: &str) -> bool {
    let endpoint: Option<Uri> = endpoint.parse().ok();
    let host = endpoint.as_ref().and_then(Uri::host).unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Encodes a text as a part of a URL's path.
fn percent_encode(text: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    text.bytes().map(|byte| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") }).collect()
}

/// Reads the whole body of a response.
fn read_body(response: &mut Response<Body>) -> Result<String, String> {
    read_parts(response, |_| Ok(()))
}

/// Reads the whole body of a response. Before each part, `check` gets what has arrived, and may end the reading.
fn read_parts(
    response: &mut Response<Body>,
    check: impl Fn(&[u8]) -> Result<(), &'static str>,
) -> Result<String, String> {
    let mut body = response.body_mut().with_config().limit(u64::MAX).reader();
    let (mut text, mut part) = (Vec::new(), [0; 16 << 10]);
    loop {
        check(&text)?;
        match body.read(&mut part) {
            Ok(0) => return Ok(String::from_utf8_lossy(&text).into_owned()),
            Ok(length) => text.extend_from_slice(&part[..length]),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error.to_string()),
        }
    }
}

/// Whether another node or a later attempt may give another answer than this HTTP status.
fn is_temporary(status: u16) -> bool {
    matches!(status, 429 | 502 | 503 | 504)
}

/// Returns the response, or an error if the request should be repeated at another node.
fn check_status(response: Result<Response<Body>, ureq::Error>) -> Result<Response<Body>, NoAnswer> {
    let mut response = response.map_err(|error| error.to_string())?;
    if !is_temporary(response.status().as_u16()) {
        return Ok(response);
    }
    let text = read_body(&mut response)?;
    let seconds = response.headers().get("retry-after").and_then(|seconds| seconds.to_str().ok()?.parse().ok());
    let retry_after = Duration::from_secs(seconds.unwrap_or(0)).min(RETRY_AFTER_MAX);
    Err(NoAnswer { why: describe(&response, &text), retry_after })
}

/// Describes a response by its status, and the address or the first line of text in it.
fn describe(response: &Response<Body>, text: &str) -> String {
    let location = response.headers().get("location").and_then(|location| location.to_str().ok());
    // Without the tags, the first line of a web page is its title.
    let mut parts = text.split('<').map(|part| part.split_once('>').map_or(part, |(_, shown)| shown).trim());
    let page = parts.find(|part| !part.is_empty()).filter(|_| text.trim_start().starts_with('<'));
    let line = location.or(page).unwrap_or(text.trim()).lines().next().unwrap_or_default();
    format!("{}: {}", response.status(), line.chars().take(500).collect::<String>())
}

/// The events of a topic.
pub struct Events<'a>(Messages<'a>);

impl Events<'_> {
    /// The position of the last event. Pass it to `subscribe` to continue there.
    pub fn last(&self) -> &str {
        &self.0.last
    }

    /// Waits for the next event.
    pub fn next<T: DeserializeOwned>(&mut self) -> Result<T, Error<Value>> {
        loop {
            let data = self.0.next()?;
            if !data.is_empty() {
                return serde_json::from_str(&data).map_err(|error| Error::Invalid(format!("{data}: {error}")));
            }
        }
    }
}

/// The current result of a query, and then each new one. A result never comes after a newer one. Results that follow
/// each other quickly may be skipped, but never the latest one.
///
/// The iterator has no end. An error of the query is an item too, and others follow.
pub struct LiveResults<'a, T, E> {
    messages: Messages<'a>,
    /// The last answer. It is skipped if another node sends it again.
    known: String,
    kind: PhantomData<fn() -> (T, E)>,
}

impl<T, E> LiveResults<'_, T, E> {
    /// The log position of the last result. Pass it to `subscribe` to get the events after it.
    pub fn last(&self) -> &str {
        &self.messages.last
    }
}

impl<T: DeserializeOwned, E: DeserializeOwned> Iterator for LiveResults<'_, T, E> {
    type Item = Result<T, Error<E>>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.messages.next() {
                Ok(data) if data.is_empty() || data == self.known => {}
                Ok(data) => {
                    self.known.clone_from(&data);
                    let answer = serde_json::from_str(&data).map_err(|_| Error::Invalid(data));
                    return Some(answer.and_then(|answer| result_of(&self.messages.path, answer)));
                }
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

/// A stream of server-sent events, each with an id. If the node fails, the stream continues at another one.
struct Messages<'a> {
    cluster: &'a Cluster,
    path: String,
    /// The arguments of a query. None for events.
    arguments: Option<String>,
    /// The id of the last message.
    last: String,
    node: usize,
    lines: Option<BufReader<Box<dyn Read + Send>>>,
}

impl<'a> Messages<'a> {
    fn new(cluster: &'a Cluster, path: String, arguments: Option<String>) -> Self {
        Self { cluster, path, arguments, last: String::new(), node: 0, lines: None }
    }

    /// Reads a message up to the next empty line, stores its id, and returns its data. The data is empty if the
    /// connection is broken, or if the message has none.
    fn next<E>(&mut self) -> Result<String, Error<E>> {
        let mut lines = match self.lines.take() {
            Some(lines) => lines,
            None => self.open()?,
        };
        let (mut data, mut last) = (Vec::new(), self.last.clone());
        loop {
            let mut line = String::new();
            match lines.read_line(&mut line) {
                Ok(0) | Err(_) => {
                    self.cluster.leave(self.node); // The node may be running, but cut off from the others.
                    return Ok(String::new());
                }
                Ok(_) => {}
            }
            match line.trim_end_matches('\n').split_once(": ") {
                Some(("id", id)) => id.clone_into(&mut last),
                Some(("data", text)) => data.push(text.to_owned()),
                None if line == "\n" => break,
                _ => {}
            }
        }
        (self.last, self.lines) = (last, Some(lines));
        Ok(data.join("\n"))
    }

    fn open<E>(&mut self) -> Result<BufReader<Box<dyn Read + Send>>, Error<E>> {
        // Only the first connection has a deadline, like a call. A broken stream is reopened without one.
        let end = if self.last.is_empty() { Instant::now().checked_add(self.cluster.deadline) } else { None };
        let opened = self.cluster.until_answered(end, |node, endpoint| {
            let address = format!("{endpoint}/v1/{}", self.path);
            let get = || self.cluster.prepare(self.cluster.agent.get(&address), STREAM_SILENCE);
            let sent = match &self.arguments {
                None if self.last.is_empty() => get().call(),
                None => get().header("last-event-id", &self.last).call(),
                Some(arguments) => {
                    let request = self.cluster.prepare(self.cluster.agent.post(&address), STREAM_SILENCE);
                    // Accept JSON too: the node then answers with an error status if it can't serve the query now,
                    // instead of with an empty stream.
                    let request = request.header("accept", "text/event-stream, application/json");
                    request.header("content-type", "application/json").send(arguments)
                }
            };
            let mut response = check_status(sent)?;
            let kind = response.headers().get("content-type").and_then(|kind| kind.to_str().ok()).unwrap_or_default();
            if response.status() == 200 && !kind.starts_with("text/event-stream") {
                // It is the page of a proxy, for example to ask for a login to the network.
                let text = read_body(&mut response)?;
                return Err(describe(&response, &text).into());
            }
            Ok((node, response))
        });
        let (node, mut response) = opened.map_err(|why| Error::Unanswered { key: String::new(), why })?;
        self.node = node;
        if !response.status().is_success() {
            let text = read_body(&mut response).unwrap_or_default();
            return Err(Error::Invalid(describe(&response, &text)));
        }
        let body = response.into_body().into_with_config().limit(u64::MAX).reader();
        Ok(BufReader::new(Box::new(body)))
    }
}
