//! Starts all clients, and checks the end of a run. Those in this file write and read by the Rust client.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::future::join_all;
use replicator_client::{Client, Consistency, Digest, Error, LogIndex, Session};
use replicator_environment::{Network as _, build_runtime};
use serde::Deserialize;
use tokio::{runtime::Builder, time::sleep};

use super::{
    browser,
    host::{Settings, client_address},
    ledger::{self, Ending, Reply, Values},
    limits, operator, subscriber, threads, upgrade, web,
};
use crate::{
    events::{count, fail, one_in, random_ms, tell, trace},
    network::SimulatedNetwork,
    progress,
    system::{lock, now_ns},
};

/// The host of all that isn't a node: clients, operators and the web server.
pub(super) const HOST: usize = 100;
const CLIENTS: u64 = 4;

/// The digests of the state after the answered writes, by their log index.
static DIGESTS: Mutex<BTreeMap<LogIndex, Digest>> = Mutex::new(BTreeMap::new());
static ANSWERS: AtomicU64 = AtomicU64::new(0);
/// Whether the clients shall end.
static IS_OVER: AtomicBool = AtomicBool::new(false);
/// What keeps the run from ending. None after the clients have ended, and everything was checked.
static MISSING: Mutex<Option<String>> = Mutex::new(None);

/// The answer to the query `audit`.
#[derive(Deserialize)]
struct Audit {
    values: Values,
    events: u64,
    is_intact: bool,
}

/// How many requests were answered.
pub(super) fn answers() -> u64 {
    ANSWERS.load(Relaxed)
}

/// Returns a client of the cluster.
pub(super) fn connect(settings: Settings) -> Client {
    let client =
        Client::builder().endpoints((0..settings.hosts()).map(client_address)).secret(super::host::operator_secret());
    let client = client.connect_with(async |endpoint| Ok(SimulatedNetwork(HOST).channel(endpoint)));
    client.build().unwrap_or_else(|error| fail(&error.to_string()))
}

/// Runs `work` on a new thread of [`HOST`].
pub(super) fn spawn<F: Future<Output = ()>>(work: impl FnOnce() -> F + Send + 'static) {
    let run = move || match build_runtime(&mut Builder::new_current_thread()) {
        Ok(runtime) => runtime.block_on(work()),
        Err(error) => fail(&error.to_string()),
    };
    if let Err(error) = threads::spawn(HOST, "client".to_owned(), run) {
        fail(&format!("no thread: {error}"));
    }
}

/// Runs all clients until [`end`], and then the last checks. The subscriber and the web server go on after that.
pub(super) async fn run_all(settings: Settings) {
    let events = subscriber::subscribe(&connect(settings)).await;
    let callers = async {
        *lock(&MISSING) = Some("some clients get no answers".to_owned());
        tokio::join!(join_all((0..CLIENTS).map(|_| run(connect(settings)))), browser::run_all(settings));
        check_end(&connect(settings), settings).await;
        tell("the clients have ended");
    };
    tokio::join!(callers, subscriber::follow(events), subscriber::watch(connect(settings)), web::serve());
}

/// Lets the clients end.
pub(super) fn end() {
    IS_OVER.store(true, Relaxed);
}

/// Whether the clients shall end.
pub(super) fn is_over() -> bool {
    IS_OVER.load(Relaxed)
}

/// Returns what keeps the run from ending. None after the clients have ended, and everything was checked.
pub(super) fn missing() -> Option<String> {
    lock(&MISSING).clone()
}

/// Starts a new client, which ends after its first write that is answered.
pub(super) fn write_once(settings: Settings) {
    spawn(move || async move {
        let (client, before) = (connect(settings), answers());
        while answers() == before {
            if let Ok(session) = client.open_session(None).await {
                write(&session, 0).await;
            }
        }
    });
}

/// Starts a new client, which sends one large request. The module can't read it, so it changes nothing.
pub(super) fn write_large(settings: Settings, bytes: usize) {
    tell(format!("a client sends a write of {bytes} bytes"));
    spawn(move || async move {
        if let Ok(session) = connect(settings).open_session(None).await {
            count("large_writes", session.execute(vec![0xff; bytes]).await.is_ok().into());
            let _ = session.close().await; // Otherwise the session expires.
        }
    });
}

async fn run(client: Client) {
    let mut session = None;
    while !is_over() {
        sleep(random_ms(1..=400)).await;
        if one_in(3) {
            read(&client).await;
            continue;
        }
        let open = match session.take() {
            Some(open) => open,
            None => match client.open_session(None).await {
                Ok(open) => open,
                Err(_) => continue,
            },
        };
        let padding = if one_in(3) { limits::draw_padding() } else { 0 };
        if write(&open, padding).await {
            session = Some(open);
        }
    }
}

/// Adds 1 to a counter. Returns whether the session can be used for the next write.
async fn write(session: &Session, padding: u64) -> bool {
    let (write, sent_ns) = (ledger::begin_write(None, padding), now_ns());
    let mut outcome = session.execute(write.request()).await;
    while let Err(Error::OutcomeUnknown { .. }) = outcome {
        match session.resolve().await {
            Ok(mut resolved) => match resolved.pop() {
                Some((_, resolved)) => outcome = resolved,
                None => fail("an unknown outcome was forgotten"),
            },
            Err(Error::OutcomeUnknown { .. }) => {}
            Err(error) => outcome = Err(error),
        }
    }
    match outcome {
        Ok(executed) => {
            write.on_reply(&executed.response);
            on_executed(sent_ns, executed.log_index, executed.state_digest);
        }
        Err(Error::ModuleTrapped { message, log_index, state_digest }) => {
            write.on_trap(&message);
            write.on_refusal(&message);
            on_executed(sent_ns, log_index, state_digest);
        }
        Err(Error::SessionExpired { message }) => fail(&format!("a session that was in use is gone: {message}")),
        Err(error) if error.is_outcome_unknown() => {
            tell(format!("the outcome of write {} is unknown: {error}", write.id));
            return false;
        }
        Err(error) => write.on_refusal(&error.to_string()),
    }
    true
}

fn on_executed(sent_ns: u64, index: LogIndex, digest: Digest) {
    progress::on_written(sent_ns);
    ANSWERS.fetch_add(1, Relaxed);
    trace(index.0);
    if let Some(other) = lock(&DIGESTS).insert(index, digest).filter(|other| *other != digest) {
        fail(&format!("the state after index {index} has the digests {digest} and {other}"));
    }
}

/// Returns the query for the values of the counters.
pub(super) fn values_query(ending: Ending) -> String {
    format!(r#"{{"values":{{"ending":"{ending:?}"}}}}"#)
}

async fn read(client: &Client) {
    let (before, ending, sent_ns) = (ledger::seen(), Ending::draw(), now_ns());
    match client.query(values_query(ending), Consistency::Linearizable, None).await {
        Ok(answer) => match (ledger::parse(&answer.response), ending) {
            (Reply::Ok(values), Ending::Success) => ledger::on_read(before, values),
            (Reply::Error(_), Ending::Error) => {}
            (reply, _) => fail(&format!("a query that ends with {ending:?} has returned {reply:?}")),
        },
        Err(Error::ModuleTrapped { message, .. }) => ledger::check_trap(ending, &message),
        Err(_) => return,
    }
    progress::on_read(sent_ns);
    ANSWERS.fetch_add(1, Relaxed);
}

/// Waits until nothing is missing. The run fails if this takes too long.
async fn check_end(client: &Client, settings: Settings) {
    *lock(&MISSING) = Some("the feature level doesn't rise".to_owned());
    upgrade::finish(client, settings).await;
    *lock(&MISSING) = Some("the limits can't be raised".to_owned());
    limits::check_end(client, settings).await;
    while let Some(missing) = find_missing(client, settings).await {
        *lock(&MISSING) = Some(missing);
        sleep(Duration::from_millis(500)).await;
    }
    *lock(&MISSING) = None;
}

/// Returns a write, an event or a node that isn't where it must be in the end.
async fn find_missing(client: &Client, settings: Settings) -> Option<String> {
    let before = ledger::seen();
    let answer = match client.query(r#""audit""#, Consistency::Linearizable, None).await {
        Ok(answer) => answer,
        Err(error) => return Some(format!("the state can't be read: {error}")),
    };
    let Reply::Ok(Audit { values, events, is_intact: true }) = ledger::parse(&answer.response) else {
        fail("the module's memory is damaged");
    };
    ledger::on_read(before, values);
    let missing = subscriber::find_missing(events, values).or_else(|| ledger::find_missing(values));
    if let Some(missing) = missing.or_else(web::find_missing) {
        return Some(missing);
    }
    operator::find_unready(client, settings.hosts()).await
}
