//! The measured load: a closed loop, in which each client has one request in flight.

use std::{
    fmt::Write as _,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::Context as _;
use bytes::Bytes;
use futures::{
    future::join_all,
    stream::{self, StreamExt as _, TryStreamExt as _},
};
use hdrhistogram::Histogram;
use replicator_client::{Client, ClientBuilder, Consistency, Error, Session};
use replicator_cluster::load::journal;

use super::{
    bank::{self, Accounts},
    machine::cpu_seconds,
    template::Template,
    threads::ThreadTimes,
};
use crate::{progress, random::SeededRandom};

/// How long a request may take before it counts as an error.
pub(super) const DEADLINE: Duration = Duration::from_secs(10);
/// Time before the measurement, for connections, caches and the first growth of buffers.
pub(super) const WARM_UP: Duration = Duration::from_secs(1);
/// Backoff after a failed request, so that fast failures don't dominate the load.
const ERROR_BACKOFF: Duration = Duration::from_millis(5);
/// Number of latency histograms that the clients share. A histogram per client would thrash the CPU caches.
const HISTOGRAMS: usize = 4;
/// Number of accounts that the module `transfers` creates.
const ACCOUNTS: usize = 100_000;
/// How many sessions are opened or closed at the same time.
const OPENING: usize = 256;

/// The kind of requests that a load sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    /// Requests of this many random bytes.
    Bytes(usize),
    /// Requests of this many bytes for the journal module.
    Journal(usize),
    /// Write requests of `len` bytes, each to a random block of the module `blocks`.
    Blocks { len: usize, blocks: u64 },
    /// Requests that write to random blocks and then trap.
    Traps { blocks: u64 },
    /// CPU-bound requests that loop this many times in the module `blocks`.
    Spin(u64),
    /// Transfers between two random accounts, for the module `transfers`.
    Transfers,
    /// Calls of the module `bank`: writes are transfers, and queries read a balance or a page of accounts.
    Bank(Accounts),
    /// Requests generated from the `--request` template.
    Template(&'static Template),
}

#[derive(Debug, Clone)]
pub(super) struct Load {
    pub(super) clients: usize,
    pub(super) seconds: f64,
    pub(super) work: Work,
    /// If set, the load ends after this many successful requests, including the warm-up.
    pub(super) requests: Option<u64>,
    /// Sends queries with this consistency instead of writes.
    pub(super) query: Option<Consistency>,
    /// In a query load, every `write_period`-th request is a write.
    pub(super) write_period: Option<u64>,
    /// If true, `bench --against` adds one write-only client, whose latency is reported separately.
    pub(super) has_lone_writer: bool,
    /// If true, each request is a unary RPC instead of a message on a stream.
    pub(super) unary: bool,
    /// Limit on the connections that the clients share.
    pub(super) connections: usize,
    /// Process ids of the nodes, if they run on this machine.
    pub(super) servers: Vec<u32>,
    /// Process id of the primary, if its threads are to be measured.
    pub(super) primary: Option<u32>,
}

impl Load {
    /// Creates a write load over streams, on 4 shared connections. Bank clients get a connection each, as PostgreSQL
    /// requires.
    pub(super) const fn new(clients: usize, seconds: f64, work: Work) -> Self {
        Self {
            clients,
            seconds,
            work,
            requests: None,
            query: None,
            write_period: None,
            has_lone_writer: false,
            unary: false,
            connections: if matches!(work, Work::Bank(_)) { clients } else { 4 },
            servers: Vec::new(),
            primary: None,
        }
    }

    pub(super) fn connections(&self) -> usize {
        self.connections.min(self.clients)
    }
}

pub(super) struct LoadMeasurement {
    pub(super) clients: usize,
    pub(super) latency_us: Histogram<u64>,
    pub(super) seconds: f64,
    pub(super) errors: u64,
    pub(super) first_error: Option<String>,
    pub(super) server_cpu_seconds: Option<f64>,
    pub(super) client_cpu_seconds: Option<f64>,
    /// CPU time of each thread of [`Load::primary`] during the measurement.
    pub(super) primary_threads: ThreadTimes,
}

impl LoadMeasurement {
    pub(super) fn requests_per_sec(&self) -> f64 {
        self.latency_us.len() as f64 / self.seconds
    }
}

pub(super) trait LoadClient: Send + 'static {
    /// Generates the next request: a query with this consistency, or a write if `query` is `None`. The returned future
    /// sends it and awaits the response.
    fn ask(&mut self, query: Option<Consistency>) -> impl Future<Output = Result<(), String>> + Send;
}

/// Runs `load` against the endpoints of `builder`, with one session per client. Increments `done` for each successful
/// request.
pub(super) async fn run(load: &Load, builder: &ClientBuilder, done: Arc<AtomicU64>) -> anyhow::Result<LoadMeasurement> {
    let builder = builder.clone().deadline(DEADLINE).streams(!load.unary);
    let connections: Vec<Client> =
        (0..load.connections()).map(|_| builder.clone().build()).collect::<Result<_, _>>()?;
    // Use a unique writer name, because each load numbers its journal requests from 0.
    let name = format!("{:012x}", getrandom::u64().context("no random bytes")? >> 16);
    let sessions: Vec<Session> = stream::iter(0..load.clients)
        .map(|client| connections[client % connections.len()].open_session(None))
        .buffered(OPENING)
        .try_collect()
        .await
        .with_context(|| format!("can't open {} sessions", load.clients))?;
    let client = |(number, session)| SessionClient { session, requests: Requests::new(load.work, &name, number) };
    let (measured, clients) = run_clients(load, (0..).zip(sessions).map(client).collect(), done).await?;
    // A session that can't be closed expires by itself.
    stream::iter(&clients).for_each_concurrent(OPENING, |client| async { drop(client.session.close().await) }).await;
    Ok(measured)
}

/// Runs `load` with one task per client. Returns the measurement, and the clients for reuse.
pub(super) async fn run_clients<C: LoadClient>(
    load: &Load,
    clients: Vec<C>,
    done: Arc<AtomicU64>,
) -> anyhow::Result<(LoadMeasurement, Vec<C>)> {
    let _progress = progress::of_load(load.clients, load.requests, load.seconds, Arc::clone(&done));
    let warm = Instant::now() + WARM_UP;
    let end = warm + Duration::from_secs_f64(load.seconds);
    let latencies: Vec<_> = (0..HISTOGRAMS).map(|_| Arc::new(Mutex::new(histogram()))).collect();
    let clients = clients.into_iter().enumerate().map(|(number, mut client)| {
        let mut count = ClientRecorder::new(warm, Arc::clone(&latencies[number % latencies.len()]));
        let (done, done_max) = (Arc::clone(&done), load.requests.unwrap_or(u64::MAX));
        let (query, write_period) = (load.query, load.write_period);
        tokio::spawn(async move {
            // Stagger the clients' counters, so that they don't all write at once under `write_period`.
            for turn in number as u64.. {
                if Instant::now() >= end || done.load(Ordering::Relaxed) >= done_max {
                    break;
                }
                let answer =
                    client.ask(query.filter(|_| write_period.is_none_or(|period| !turn.is_multiple_of(period))));
                let began = Instant::now();
                match answer.await {
                    Ok(()) => {
                        done.fetch_add(1, Ordering::Relaxed);
                        count.record_answer(began);
                    }
                    Err(why) => {
                        count.record_error(began, why);
                        tokio::time::sleep(ERROR_BACKOFF).await;
                    }
                }
            }
            (client, count)
        })
    });
    let mut ended = join_all(clients.collect::<Vec<_>>());
    tokio::time::sleep_until(warm.into()).await;
    let own = [std::process::id()];
    let threads = || load.primary.map(ThreadTimes::of_node).unwrap_or_default();
    let before = (cpu_seconds(&load.servers), cpu_seconds(&own), threads());
    let all = tokio::select! {
        all = &mut ended, if load.requests.is_some() => Some(all),
        () = tokio::time::sleep_until(end.into()) => None,
    };
    let seconds = if all.is_some() { warm.elapsed().as_secs_f64() } else { load.seconds };
    let after = (cpu_seconds(&load.servers), cpu_seconds(&own));
    let used = |before: Option<f64>, after: Option<f64>| Some(after? - before?);

    let mut measured = LoadMeasurement {
        clients: load.clients,
        latency_us: histogram(),
        seconds,
        errors: 0,
        first_error: None,
        server_cpu_seconds: used(before.0, after.0).filter(|_| !load.servers.is_empty()),
        client_cpu_seconds: used(before.1, after.1),
        primary_threads: threads().since(&before.2),
    };
    let mut clients = Vec::with_capacity(load.clients);
    let all = match all {
        Some(all) => all,
        None => ended.await,
    };
    for client in all {
        let (client, count) = client.context("a client of the load panicked")?;
        measured.errors += count.errors;
        measured.first_error = measured.first_error.or(count.first_error);
        clients.push(client);
    }
    for latency_us in &latencies {
        measured.latency_us.add(&*latency_us.lock().expect(NO_PANIC))?;
    }
    Ok((measured, clients))
}

/// A histogram with three significant digits, which grows as needed.
fn histogram() -> Histogram<u64> {
    Histogram::new(3).expect("three digits are allowed")
}

const NO_PANIC: &str = "no code panics while it holds this";

/// Records the latencies and errors of a client's requests that began after the warm-up.
struct ClientRecorder {
    warm: Instant,
    /// Latency histogram, shared with some other clients.
    latency_us: Arc<Mutex<Histogram<u64>>>,
    errors: u64,
    first_error: Option<String>,
}

impl ClientRecorder {
    fn new(warm: Instant, latency_us: Arc<Mutex<Histogram<u64>>>) -> Self {
        Self { warm, latency_us, errors: 0, first_error: None }
    }

    fn record_answer(&self, began: Instant) {
        if began >= self.warm {
            let us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
            self.latency_us.lock().expect(NO_PANIC).record(us).expect("it grows with what it is given");
        }
    }

    fn record_error(&mut self, began: Instant, why: String) {
        if began >= self.warm {
            self.errors += 1;
            self.first_error.get_or_insert(why);
        }
    }
}

struct SessionClient {
    session: Session,
    requests: Requests,
}

impl LoadClient for SessionClient {
    fn ask(&mut self, query: Option<Consistency>) -> impl Future<Output = Result<(), String>> + Send {
        let request = self.requests.next(query.is_some());
        async move {
            let answered = match query {
                Some(consistency) => self.session.client().query(request, consistency, None).await.map(|a| a.response),
                None => self.session.execute(request).await.map(|done| done.response),
            };
            match answered {
                Ok(answer) if self.requests.is_refused(&answer, query.is_some()) => {
                    Err(String::from_utf8_lossy(&answer).into_owned())
                }
                Ok(_) if self.requests.traps() => Err("a request that should trap was answered".into()),
                Ok(_) => Ok(()),
                Err(Error::ModuleTrapped { .. }) if self.requests.traps() => Ok(()),
                Err(error) => {
                    if matches!(error, Error::SessionExpired { .. })
                        && let Ok(session) = self.session.client().open_session(None).await
                    {
                        self.session = session;
                    }
                    Err(error.to_string())
                }
            }
        }
    }
}

pub(super) struct Requests {
    work: Work,
    writer: String,
    number: u64,
    random: SeededRandom,
}

impl Requests {
    pub(super) fn new(work: Work, load: &str, client: u64) -> Self {
        Self { work, writer: format!("{load}-{client}"), number: 0, random: SeededRandom::new(client, 0) }
    }

    /// Returns true if `answer` is an application-level error. Always false for workloads without a known error format.
    fn is_refused(&self, answer: &[u8], query: bool) -> bool {
        match self.work {
            Work::Journal(_) | Work::Blocks { .. } | Work::Transfers => answer.starts_with(b"error: "),
            Work::Bank(_) => !bank::is_success(answer, query),
            Work::Template(_) => answer.starts_with(br#"{"error":"#) || answer.starts_with(br#"{"invalid":"#),
            Work::Bytes(_) | Work::Traps { .. } | Work::Spin(_) => false,
        }
    }

    fn traps(&self) -> bool {
        matches!(self.work, Work::Traps { .. })
    }

    pub(super) fn next(&mut self, query: bool) -> Bytes {
        match self.work {
            Work::Blocks { blocks, .. } if query => format!("read {}", self.random.next() % blocks).into(),
            Work::Blocks { len, blocks } => {
                let mut request = format!("write {} ", self.random.next() % blocks);
                while request.len() < len {
                    write!(request, "{:016x}", self.random.next()).expect("a String takes everything");
                }
                request.truncate(len);
                request.into()
            }
            Work::Traps { blocks } => format!("trap {}", self.random.next() % blocks).into(),
            Work::Template(template) => template.fill(&mut self.random).into(),
            Work::Bank(accounts) => accounts.draw_call(&mut self.random, query).json().into(),
            Work::Spin(steps) => format!("spin {steps}").into(),
            Work::Transfers => {
                let [from, to] = [(); 2].map(|()| self.random.below(ACCOUNTS) as u32);
                let amount = self.random.next() % 100;
                [&from.to_le_bytes()[..], &to.to_le_bytes(), &amount.to_le_bytes()].concat().into()
            }
            Work::Journal(_) if query => format!("runs {}", self.writer).into(),
            Work::Journal(len) => {
                let number = self.number;
                self.number += 1;
                journal::append_request(&self.writer, number, len).into()
            }
            Work::Bytes(len) => {
                let mut request = vec![0; len];
                for chunk in request.chunks_mut(8) {
                    chunk.copy_from_slice(&self.random.next().to_le_bytes()[..chunk.len()]);
                }
                request.into()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_of_the_warm_up_are_not_counted() {
        let latency_us = Arc::new(Mutex::new(histogram()));
        let began = Instant::now();
        let warm = began + Duration::from_nanos(1);
        let mut count = ClientRecorder::new(warm, Arc::clone(&latency_us));
        count.record_answer(began);
        count.record_error(began, "early".into());
        assert_eq!((count.errors, &count.first_error, latency_us.lock().unwrap().len()), (0, &None, 0));
        count.record_answer(warm);
        count.record_error(warm, "first".into());
        count.record_error(warm, "second".into());
        let first = Some("first".to_owned());
        assert_eq!((count.errors, &count.first_error, latency_us.lock().unwrap().len()), (2, &first, 1));
    }

    #[test]
    fn requests_have_the_configured_length_and_differ() {
        let mut requests = Requests::new(Work::Bytes(13), "a", 0);
        let (first, second) = (requests.next(false), requests.next(false));
        assert_eq!((first.len(), second.len()), (13, 13));
        assert_ne!(first, second);
        assert_ne!(first, Requests::new(Work::Bytes(13), "a", 1).next(false), "clients differ too");
    }
}
