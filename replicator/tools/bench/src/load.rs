//! The measured load: a closed loop, in which each client has one request in flight.

use std::{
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

use crate::{progress, random::SeededRandom, threads::ThreadTimes, usage::cpu_seconds};

/// How long a request may take before it counts as an error.
pub const DEADLINE: Duration = Duration::from_secs(10);
/// Time before the measurement, for connections, caches and the first growth of buffers.
pub const WARM_UP: Duration = Duration::from_secs(1);
/// Backoff after a failed request, so that fast failures don't dominate the load.
const ERROR_BACKOFF: Duration = Duration::from_millis(5);
/// Number of latency histograms that the clients share. A histogram per client would thrash the CPU caches.
const HISTOGRAMS: usize = 4;
/// How many sessions are opened or closed at the same time.
const OPENING: usize = 256;

/// The requests that a load sends to a module, and the responses that it expects.
pub trait Workload: Copy + Send + 'static {
    /// Generates a client's next request from that client's `random` stream.
    fn request(self, random: &mut SeededRandom, is_query: bool) -> Bytes;

    /// Returns true if `response` is an application-level error, which the load counts as a failed request.
    fn is_error(self, response: &[u8], is_query: bool) -> bool;

    /// Returns true if each request is meant to trap, so that a trap counts as a success and a response as an error.
    fn expects_trap(self) -> bool {
        false
    }
}

/// The shape of a load, whose requests `work` generates.
#[derive(Debug, Clone)]
pub struct Load<W> {
    pub clients: usize,
    pub seconds: f64,
    pub work: W,
    /// If set, the load ends after this many successful requests, including the warm-up.
    pub requests: Option<u64>,
    /// Sends queries with this consistency instead of writes.
    pub query: Option<Consistency>,
    /// In a query load, every `write_period`-th request is a write.
    pub write_period: Option<u64>,
    /// If true, the caller runs one write-only client beside this load, and reports that client's latency separately.
    pub has_lone_writer: bool,
    /// If true, each request is a unary RPC instead of a message on a stream.
    pub unary: bool,
    /// Limit on the connections that the clients share.
    pub connections: usize,
    /// Process ids of the nodes, if they run on this machine.
    pub servers: Vec<u32>,
    /// Process id of the primary, if its threads are to be measured.
    pub primary: Option<u32>,
}

impl<W> Load<W> {
    /// Creates a write load over streams, on 4 shared connections.
    pub const fn new(clients: usize, seconds: f64, work: W) -> Self {
        Self {
            clients,
            seconds,
            work,
            requests: None,
            query: None,
            write_period: None,
            has_lone_writer: false,
            unary: false,
            connections: 4,
            servers: Vec::new(),
            primary: None,
        }
    }

    pub fn connections(&self) -> usize {
        self.connections.min(self.clients)
    }
}

pub struct LoadMeasurement {
    pub clients: usize,
    pub latency_us: Histogram<u64>,
    pub seconds: f64,
    pub errors: u64,
    pub first_error: Option<String>,
    pub server_cpu_seconds: Option<f64>,
    pub client_cpu_seconds: Option<f64>,
    /// CPU time of each thread of [`Load::primary`] during the measurement.
    pub primary_threads: ThreadTimes,
}

impl LoadMeasurement {
    pub fn requests_per_sec(&self) -> f64 {
        self.latency_us.len() as f64 / self.seconds
    }
}

pub trait LoadClient: Send + 'static {
    /// Generates the next request: a query with this consistency, or a write if `query` is `None`. The returned future
    /// sends it and awaits the response.
    fn ask(&mut self, query: Option<Consistency>) -> impl Future<Output = Result<(), String>> + Send;
}

/// Runs `load` against the endpoints of `builder`, with one session per client. Increments `done` for each successful
/// request.
pub async fn run(
    load: &Load<impl Workload>,
    builder: &ClientBuilder,
    done: Arc<AtomicU64>,
) -> anyhow::Result<LoadMeasurement> {
    let builder = builder.clone().deadline(DEADLINE).streams(!load.unary);
    let connections: Vec<Client> =
        (0..load.connections()).map(|_| builder.clone().build()).collect::<Result<_, _>>()?;
    let sessions: Vec<Session> = stream::iter(0..load.clients)
        .map(|client| connections[client % connections.len()].open_session(None))
        .buffered(OPENING)
        .try_collect()
        .await
        .with_context(|| format!("can't open {} sessions", load.clients))?;
    let client = |(number, session)| SessionClient { session, work: load.work, random: SeededRandom::new(number, 0) };
    let (measured, clients) = run_clients(load, (0..).zip(sessions).map(client).collect(), done).await?;
    // A session that can't be closed expires by itself.
    stream::iter(&clients).for_each_concurrent(OPENING, |client| async { drop(client.session.close().await) }).await;
    Ok(measured)
}

/// Runs `load` with one task per client. Returns the measurement, and the clients for reuse.
pub async fn run_clients<W, C: LoadClient>(
    load: &Load<W>,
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

struct SessionClient<W> {
    session: Session,
    work: W,
    random: SeededRandom,
}

impl<W: Workload> LoadClient for SessionClient<W> {
    fn ask(&mut self, query: Option<Consistency>) -> impl Future<Output = Result<(), String>> + Send {
        let request = self.work.request(&mut self.random, query.is_some());
        async move {
            let answered = match query {
                Some(consistency) => self.session.client().query(request, consistency, None).await.map(|a| a.response),
                None => self.session.execute(request).await.map(|done| done.response),
            };
            match answered {
                Ok(answer) if self.work.is_error(&answer, query.is_some()) => {
                    Err(String::from_utf8_lossy(&answer).into_owned())
                }
                Ok(_) if self.work.expects_trap() => Err("a request that should trap was answered".into()),
                Ok(_) => Ok(()),
                Err(Error::ModuleTrapped { .. }) if self.work.expects_trap() => Ok(()),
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
}
