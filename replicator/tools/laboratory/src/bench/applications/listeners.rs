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
use replicator_client::{Session, Subscription};
use replicator_cluster::Cluster;
use replicator_proto::replicator::v1::{self as pb, watch_response};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    time::timeout,
};

use super::{Figures, calls::HttpCaller, quantile_ms};
use crate::bench::{
    load::{Load, Work, run_clients},
    machine::usage,
};

/// How many events a burst has.
const BURST: usize = 256;
/// A counter name that marks the measured events. It occurs nowhere else in a stream, so counting it counts events.
const MARK: char = '~';
/// Number of closed-loop writers in the measurement of write throughput with listeners attached.
const SENDERS: usize = 16;
/// How many live queries share a stream.
const STREAM_QUERIES: u64 = 1_000;
/// How many of the watched counters change each second.
const CHANGES_PER_SECOND: u32 = 50;
/// Timeout for an event burst or a live query update to reach the listeners.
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

async fn add(session: &Session, name: impl std::fmt::Display, amount: u128) -> anyhow::Result<()> {
    let answer = session.execute(format!(r#"{{"add":{{"name":"{name}","amount":{amount}}}}}"#)).await?.response;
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
            let sent = try_join_all(sessions.iter().map(|session| add(session, MARK, 1)));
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

/// Measures the latency from sending a write to receiving the live query's update. Each write stores its send time in a
/// counter.
pub(super) async fn live_queries(
    cluster: &Cluster,
    primary: usize,
    count: u64,
    seconds: u32,
) -> anyhow::Result<Figures> {
    let client = cluster.builder_of(primary).build()?;
    let mut node = client.node(&cluster[primary].client_address).await?;
    let mut streams = Vec::new();
    for first in (0..count).step_by(STREAM_QUERIES as usize) {
        let query = |number| {
            let request = format!(r#"{{"get":{{"name":"{number}"}}}}"#).into();
            pb::WatchedQuery { number, request, ..pb::WatchedQuery::default() }
        };
        let queries = (first..count.min(first + STREAM_QUERIES)).map(query).collect();
        streams.push(node.watch(pb::WatchRequest { queries }).await?.into_inner());
    }
    let mut results = stream::select_all(streams);
    let mut next_value = async || loop {
        match results.next().await.context("the live queries have ended")??.result {
            Some(watch_response::Result::Response(answer)) => {
                let answer: serde_json::Value = serde_json::from_slice(&answer.response)?;
                return answer["ok"].as_u64().with_context(|| format!("the module answered {answer}"));
            }
            Some(watch_response::Result::Error(error)) => bail!("a live query has failed: {error:?}"),
            None => {}
        }
    };
    for _ in 0..count {
        timeout(DELIVERY_TIMEOUT, next_value()).await.context("a first result hasn't arrived")??;
    }
    let (session, changes) = (client.open_session(None).await?, count.min((CHANGES_PER_SECOND * seconds).into()));
    let (began, before) = (Instant::now(), usage(&cluster.pids()));
    let writing = async {
        let mut turns = tokio::time::interval(Duration::from_secs(1) / CHANGES_PER_SECOND);
        for change in 0..changes {
            turns.tick().await;
            add(&session, change * count / changes, began.elapsed().as_micros().max(1)).await?;
        }
        anyhow::Ok(())
    };
    let watching = async {
        let mut delays = Vec::new();
        for _ in 0..changes {
            let written_us = timeout(DELIVERY_TIMEOUT, next_value()).await.context("a change hasn't arrived")??;
            delays.push(began.elapsed().saturating_sub(Duration::from_micros(written_us)));
        }
        Ok(delays)
    };
    let ((), delays) = try_join(writing, watching).await?;
    let cpu_share = usage(&cluster.pids()).since(&before).cpu_seconds / began.elapsed().as_secs_f64();
    Ok(vec![
        (format!("a change reaches its watcher, {count} live queries: p50"), "ms", quantile_ms(delays.clone(), 0.5)),
        ("a change reaches its watcher: p99".to_owned(), "ms", quantile_ms(delays, 0.99)),
        ("live queries: CPU of the nodes".to_owned(), "% of a core", cpu_share * 100.0),
    ])
}
