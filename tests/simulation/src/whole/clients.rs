//! Clients that count, and check that each write was executed exactly once, and that reads and writes are linearizable.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::future::join_all;
use replicator_client::{Client, Consistency, Error, Executed, Session};
use replicator_environment::{Network as _, build_runtime};
use tokio::runtime::Builder;

use super::{host::client_address, operator, subscriber, threads};
use crate::{
    events::{fail, one_in, random, random_ms, tell, trace},
    network::SimulatedNetwork,
    system::lock,
};

/// The first host that runs clients instead of a node.
const HOST: usize = 100;
const CLIENTS: u64 = 4;
/// How many counters the clients share.
const COUNTERS: u64 = 2;

/// What is known about a counter of the cluster, to which every write adds 1.
#[derive(Default)]
struct Counter {
    /// How many writes have begun.
    begun: i64,
    /// The values that were answered to writes, with the log index of the write.
    answered: BTreeMap<i64, u64>,
    /// The largest value that was answered to any client.
    seen: i64,
    /// How many writes may have been executed without an answer.
    unknown: i64,
}

static COUNTS: Mutex<BTreeMap<u64, Counter>> = Mutex::new(BTreeMap::new());
/// The digests of the state after the answered writes, by their log index.
static DIGESTS: Mutex<BTreeMap<u64, u64>> = Mutex::new(BTreeMap::new());
static ANSWERS: AtomicU64 = AtomicU64::new(0);
/// Whether the clients shall end.
static IS_OVER: AtomicBool = AtomicBool::new(false);
/// How long the nodes may need to become ready after the clients have ended.
static READY_MAX: Mutex<Duration> = Mutex::new(Duration::ZERO);
/// Whether the clients have ended, and everything was checked.
static IS_CHECKED: AtomicBool = AtomicBool::new(false);

/// How many requests were answered.
pub(super) fn answers() -> u64 {
    ANSWERS.load(Relaxed)
}

/// Returns a client of the cluster that runs on a host of its own.
pub(super) fn connect(host: usize, nodes: usize) -> Client {
    let client = Client::builder().endpoints((0..nodes).map(client_address)).connect_with(move |endpoint| async move {
        Ok(SimulatedNetwork(host).channel(endpoint)) //
    });
    client.build().unwrap_or_else(|error| fail(&error.to_string()))
}

/// Runs `work` on a host for clients, on a thread of its own.
pub(super) fn spawn<F: Future<Output = ()>>(host: usize, work: impl FnOnce(usize) -> F + Send + 'static) {
    let host = HOST + host;
    let run = move || match build_runtime(&mut Builder::new_current_thread()) {
        Ok(runtime) => runtime.block_on(work(host)),
        Err(error) => fail(&error.to_string()),
    };
    if let Err(error) = threads::spawn(host, format!("client {host}"), run) {
        fail(&format!("no thread: {error}"));
    }
}

/// Starts the clients.
pub(super) fn start(nodes: usize) {
    subscriber::start(nodes);
    spawn(1, move |host| async move {
        join_all((0..CLIENTS).map(|_| run(connect(host, nodes)))).await;
        check_end(&connect(host, nodes)).await;
        let ready_max = *lock(&READY_MAX);
        operator::check_nodes(&connect(host, nodes), nodes, ready_max).await;
        tell("the clients have ended");
        IS_CHECKED.store(true, Relaxed);
    });
}

/// Lets the clients end, and then checks the counters, and that all nodes are ready within `ready_max`.
pub(super) fn end(ready_max: Duration) {
    *lock(&READY_MAX) = ready_max;
    IS_OVER.store(true, Relaxed);
}

/// Starts a new client, which ends after its first write that is answered.
pub(super) fn write_once(nodes: usize) {
    spawn(1, move |host| async move {
        let (client, before) = (connect(host, nodes), answers());
        while answers() == before {
            if let Ok(session) = client.open_session(None).await {
                write(&session, 1).await;
            }
        }
    });
}

async fn run(client: Client) {
    let mut session = None;
    while !IS_OVER.load(Relaxed) {
        tokio::time::sleep(random_ms(1..=300)).await;
        let counter = random(1..=COUNTERS);
        if one_in(3) {
            read(&client, counter).await;
            continue;
        }
        let open = match session.take() {
            Some(open) => open,
            None => match client.open_session(None).await {
                Ok(open) => open,
                Err(error) => {
                    tell(format!("no session: {error}"));
                    continue;
                }
            },
        };
        if write(&open, counter).await {
            session = Some(open);
        }
    }
}

/// Adds 1 to a counter. Returns whether the session can be used for the next write.
async fn write(session: &Session, counter: u64) -> bool {
    let before = with(counter, |counts| {
        counts.begun += 1;
        counts.seen
    });
    let mut outcome = session.execute(format!("add c{counter} 1")).await;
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
        Ok(executed) => on_written(counter, before, &executed),
        Err(Error::Unavailable { .. }) => with(counter, |counts| counts.begun -= 1),
        Err(Error::SessionExpired { message }) => fail(&format!("a session that was in use is gone: {message}")),
        Err(error) => {
            tell(format!("the outcome of a write is unknown: {error}"));
            with(counter, |counts| counts.unknown += 1);
            return false;
        }
    }
    true
}

fn with<T>(counter: u64, change: impl FnOnce(&mut Counter) -> T) -> T {
    change(lock(&COUNTS).entry(counter).or_default())
}

fn value(response: &[u8]) -> i64 {
    let text = str::from_utf8(response).unwrap_or("no text");
    text.parse().unwrap_or_else(|_| fail(&format!("the answer of the counter is {text:?}")))
}

fn on_written(counter: u64, before: i64, executed: &Executed) {
    let (value, index) = (value(&executed.response), executed.log_index.0);
    ANSWERS.fetch_add(1, Relaxed);
    trace(index);
    with(counter, |counts| {
        if value <= before || value > counts.begun {
            let begun = counts.begun;
            fail(&format!("a write made the counter {value}, after {before} was answered, and with {begun} writes"));
        }
        if let Some(other) = counts.answered.insert(value, index) {
            fail(&format!("the writes of index {other} and {index} both made the counter {value}"));
        }
        counts.seen = counts.seen.max(value);
    });
    let digest = executed.state_digest.0;
    if let Some(other) = lock(&DIGESTS).insert(index, digest).filter(|other| *other != digest) {
        fail(&format!("the state after index {index} has the digests {digest:x} and {other:x}"));
    }
}

async fn read(client: &Client, counter: u64) -> Option<i64> {
    let before = with(counter, |counts| counts.seen);
    let answer = client.query(format!("get c{counter}"), Consistency::Linearizable, None).await.ok()?;
    let value = value(&answer.response);
    ANSWERS.fetch_add(1, Relaxed);
    with(counter, |counts| {
        if value < before || value > counts.begun {
            let begun = counts.begun;
            fail(&format!("a read saw {value}, after {before} was answered, and with {begun} writes"));
        }
        counts.seen = counts.seen.max(value);
    });
    Some(value)
}

/// Checks that each write was executed once, when no client writes any more.
async fn check_end(client: &Client) {
    for counter in 1..=COUNTERS {
        let value = loop {
            if let Some(value) = read(client, counter).await {
                break value;
            }
        };
        with(counter, |counts| {
            let (answered, unknown) = (counts.answered.len() as i64, counts.unknown);
            if !(answered..=answered + unknown).contains(&value) {
                fail(&format!("the counter is {value} after {answered} answered writes and {unknown} unknown ones"));
            }
        });
        while subscriber::last_value(&format!("c{counter}")).is_some_and(|last| last != value) {
            tokio::time::sleep(Duration::from_millis(100)).await; // The simulation fails if this takes too long.
        }
    }
}

/// Whether the clients have ended since [`end`], and everything was checked.
pub(super) fn have_ended() -> bool {
    IS_CHECKED.load(Relaxed)
}
