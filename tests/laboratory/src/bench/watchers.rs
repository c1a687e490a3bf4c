//! Watches many live queries of a service, and measures how long a change takes to reach its watcher.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use futures::{
    StreamExt as _,
    future::try_join,
    stream::{self, SelectAll},
};
use replicator_client::Session;
use replicator_cluster::Cluster;
use replicator_proto::replicator::v1::{self as pb, watch_response};
use tokio::time::timeout;
use tonic::Streaming;

/// How many live queries share a stream.
const STREAM_QUERIES: u64 = 1_000;
/// Timeout for a result to reach its watcher.
const RESULT_TIMEOUT: Duration = Duration::from_secs(60);

/// The calls by which a service reads and writes one number for each key.
#[derive(Clone, Copy)]
pub(super) struct WatchedCalls {
    /// Returns the query for a key.
    pub(super) query: fn(u64) -> String,
    /// JSON pointer to the number in the query's response.
    pub(super) pointer: &'static str,
    /// Returns the request that gives a key, the first parameter, a new number.
    pub(super) write: fn(u64, u128) -> String,
}

/// One live query for each of the keys `0..count`, and a session that changes their results.
pub(super) struct Watchers {
    calls: WatchedCalls,
    count: u64,
    results: SelectAll<Streaming<pb::WatchResponse>>,
    session: Session,
}

impl Watchers {
    /// Opens `count` live queries at `node`, and waits for their first results.
    pub(super) async fn open(cluster: &Cluster, node: usize, calls: WatchedCalls, count: u64) -> anyhow::Result<Self> {
        let client = cluster.builder_of(node).build()?;
        let mut node = client.node(&cluster[node].client_address).await?;
        let mut streams = Vec::new();
        for first in (0..count).step_by(STREAM_QUERIES as usize) {
            let query =
                |number| pb::WatchedQuery { number, request: (calls.query)(number).into(), ..Default::default() };
            let queries = (first..count.min(first + STREAM_QUERIES)).map(query).collect();
            streams.push(node.watch(pb::WatchRequest { queries }).await?.into_inner());
        }
        let mut results = stream::select_all(streams);
        for _ in 0..count {
            next_number(&mut results, calls.pointer).await?;
        }
        Ok(Self { calls, count, results, session: client.open_session(None).await? })
    }

    /// Changes up to `changes` different keys, `per_second` each second. Returns the time from sending each write to
    /// receiving its result. For this, a write stores its send time as the key's number.
    pub(super) async fn measure_delays(&mut self, changes: u32, per_second: u32) -> anyhow::Result<Vec<Duration>> {
        let (began, changes) = (Instant::now(), self.count.min(changes.into()));
        let writing = async {
            let mut turns = tokio::time::interval(Duration::from_secs(1) / per_second);
            for change in 0..changes {
                // Use the scheduled time, so that a stall also counts for the writes that it delays.
                let due = turns.tick().await.into_std().saturating_duration_since(began);
                let request = (self.calls.write)(change * self.count / changes, due.as_micros().max(1));
                let answer = self.session.execute(request).await?.response;
                ensure!(answer.starts_with(br#"{"ok""#), "the module answered {}", String::from_utf8_lossy(&answer));
            }
            anyhow::Ok(())
        };
        let watching = async {
            let mut delays = Vec::new();
            for _ in 0..changes {
                let written_us = next_number(&mut self.results, self.calls.pointer).await?;
                delays.push(began.elapsed().saturating_sub(Duration::from_micros(written_us)));
            }
            Ok(delays)
        };
        Ok(try_join(writing, watching).await?.1)
    }
}

/// Waits for the next result of any live query, and returns the number at `pointer` in it.
async fn next_number(results: &mut SelectAll<Streaming<pb::WatchResponse>>, pointer: &str) -> anyhow::Result<u64> {
    loop {
        let next = timeout(RESULT_TIMEOUT, results.next()).await.context("a live query's result hasn't arrived")?;
        match next.context("the live queries have ended")??.result {
            Some(watch_response::Result::Response(answer)) => {
                let answer: serde_json::Value = serde_json::from_slice(&answer.response)?;
                let number = answer.pointer(pointer).and_then(serde_json::Value::as_u64);
                return number.with_context(|| format!("the module answered {answer}"));
            }
            Some(watch_response::Result::Error(error)) => bail!("a live query has failed: {error:?}"),
            None => {}
        }
    }
}
