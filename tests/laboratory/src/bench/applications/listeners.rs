//! Benchmarks event fan-out and live queries with many listeners, on the test service `tally`.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail, ensure};
use futures::{
    StreamExt as _, TryStreamExt as _,
    future::{try_join, try_join_all},
    stream,
};
use replicator_bench::{load::run_clients, usage::usage};
use replicator_client::{Session, Subscription};
use replicator_cluster::Cluster;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    time::timeout,
};

use super::{Figures, calls::HttpCaller, quantile_ms};
use crate::bench::{
    watchers::{WatchedCalls, Watchers},
    work::{Load, Work},
};

/// How many events a burst has.
const BURST: usize = 256;
/// A counter name that marks the measured events. It occurs nowhere else in a stream, so counting it counts events.
const MARK: char = '~';
/// Number of closed-loop writers in the measurement of write throughput with listeners attached.
const SENDERS: usize = 16;
/// The watched counters begin at 0, so one addition sets a counter.
const COUNTERS: WatchedCalls = WatchedCalls {
    query: |name| format!(r#"{{"get":{{"name":"{name}"}}}}"#),
    pointer: "/ok",
    write: |name, amount| format!(r#"{{"add":{{"name":"{name}","amount":{amount}}}}}"#),
};
/// How many of the watched counters change each second.
const CHANGES_PER_SECOND: u32 = 50;
/// Timeout for an event burst to reach the listeners.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);

enum Listener {
    Http(BufReader<TcpStream>),
    Grpc(Box<Subscription>),
}

impl Listener {
    /// Subscribes to counter events, over HTTP at `path`, or over gRPC if `path` is `None`.
    async fn connect(cluster: &Cluster, node: usize, path: Option<&str>) -> anyhow::Result<Self> {
        let Some(path) = path else {
            let mut events = cluster.builder_of(node).build()?.subscribe(None, ["counters"], None);
            events.established().await?;
            return Ok(Self::Grpc(Box::new(events)));
        };
        let (host, mut status) = (&cluster[node].client_address, String::new());
        let mut connection = BufReader::with_capacity(32 << 10, TcpStream::connect(host).await?);
        connection.write_all(format!("GET {path} HTTP/1.1\r\nhost: {host}\r\n\r\n").as_bytes()).await?;
        connection.read_line(&mut status).await?;
        ensure!(status.starts_with("HTTP/1.1 200"), "a listener got the answer {status:?}");
        Ok(Self::Http(connection))
    }

    async fn receive(&mut self, mut events: usize) -> anyhow::Result<()> {
        while events > 0 {
            events -= match self {
                Self::Grpc(subscription) => {
                    subscription.next().await.context("a subscription has ended")?.map(|_| 1)?
                }
                Self::Http(connection) => {
                    let text = connection.fill_buf().await?;
                    let (bytes, marks) = (text.len(), text.iter().filter(|byte| **byte == MARK as u8).count());
                    ensure!(bytes > 0 && marks <= events, "a stream has ended, or repeats events");
                    connection.consume(bytes);
                    marks
                }
            };
        }
        Ok(())
    }
}

async fn send_event(session: &Session) -> anyhow::Result<()> {
    let answer = session.execute(format!(r#"{{"add":{{"name":"{MARK}","amount":1}}}}"#)).await?.response;
    ensure!(answer.starts_with(br#"{"ok""#), "the module answered {}", String::from_utf8_lossy(&answer));
    Ok(())
}

/// Measures the CPU time per delivered event for each protocol, and then the write throughput with listeners attached.
pub(super) async fn events(cluster: &Cluster, primary: usize, count: usize, seconds: f64) -> anyhow::Result<Figures> {
    let client = cluster.builder_of(primary).deadline(DELIVERY_TIMEOUT).build()?;
    let sessions = try_join_all((0..BURST).map(|_| client.open_session(Some(10 * DELIVERY_TIMEOUT)))).await?;
    let (mut figures, mut listeners) = (Figures::new(), Vec::new());
    for (protocol, path) in
        [("gRPC", None), ("/v1/watch", Some("/v1/watch?topic=counters")), ("/v1/events", Some("/v1/events/counters"))]
    {
        listeners.clear();
        let connecting = stream::iter(0..count).map(|_| Listener::connect(cluster, primary, path));
        listeners = connecting.buffer_unordered(64).try_collect().await.context("can't connect the listeners")?;
        let (began, before, mut deliveries) = (Instant::now(), usage(&cluster.pids()), 0);
        while began.elapsed().as_secs_f64() < seconds {
            let sent = try_join_all(sessions.iter().map(send_event));
            let received = try_join_all(listeners.iter_mut().map(|listener: &mut Listener| listener.receive(BURST)));
            timeout(DELIVERY_TIMEOUT, try_join(sent, received)).await.context("a burst of events hasn't arrived")??;
            deliveries += BURST * count;
        }
        let cpu_us = usage(&cluster.pids()).since(&before).cpu_seconds * 1e6 / deliveries as f64;
        figures.push((format!("delivery, {count} listeners, {protocol}: CPU of the nodes"), "us each", cpu_us));
    }
    let senders = HttpCaller::connect_all(&cluster[primary].client_address, SENDERS).await?;
    let load = Load::new(SENDERS, seconds, Work::Bytes(0));
    let (sent, _) = tokio::select! {
        sent = run_clients(&load, senders, Arc::default()) => sent?,
        // The senders' events lack `MARK`, so `receive(1)` drains them and returns only on an error.
        ended = try_join_all(listeners.iter_mut().map(|listener| listener.receive(1))) => bail!("a listener has ended: {ended:?}"),
    };
    figures.push((format!("calls of {SENDERS} senders, each with an event to all"), "/s", sent.requests_per_sec()));
    Ok(figures)
}

/// Measures the latency from sending a write to receiving the live query's update.
pub(super) async fn live_queries(
    cluster: &Cluster,
    primary: usize,
    count: u64,
    seconds: u32,
) -> anyhow::Result<Figures> {
    let mut watchers = Watchers::open(cluster, primary, COUNTERS, count).await?;
    let (began, before) = (Instant::now(), usage(&cluster.pids()));
    let delays = watchers.measure_delays(CHANGES_PER_SECOND * seconds, CHANGES_PER_SECOND).await?;
    let cpu_share = usage(&cluster.pids()).since(&before).cpu_seconds / began.elapsed().as_secs_f64();
    Ok(vec![
        (format!("a change reaches its watcher, {count} live queries: p50"), "ms", quantile_ms(delays.clone(), 0.5)),
        ("a change reaches its watcher: p99".to_owned(), "ms", quantile_ms(delays, 0.99)),
        ("live queries: CPU of the nodes".to_owned(), "% of a core", cpu_share * 100.0),
    ])
}
