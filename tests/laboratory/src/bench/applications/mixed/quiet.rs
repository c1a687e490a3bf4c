//! The light ("quiet") caller of the mixed load. It runs three sequential probes concurrently: a write, a page query
//! and a live query.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::future::try_join3;
use replicator_bench::load::DEADLINE;
use replicator_proto::replicator::v1 as pb;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::{
    Connection, Figures, PAGE_ROWS, check_answer, encode, floods::next_live_answer, orders_query, parse_id,
    place_request,
};
use crate::bench::applications::quantile_ms;

/// The pause between two probes of one kind.
const PAUSE: Duration = Duration::from_millis(100);
/// The customer for whom the probes place orders. No query lists these orders, so no response grows during a run.
const BUYER: u64 = 0;

/// An action whose latency is measured.
#[derive(Clone, Copy)]
enum Probe {
    Write,
    Page,
    LiveResult,
}

/// A session in which all requests so far have succeeded.
struct OpenSession {
    id: Bytes,
    next_sequence: u64,
}

pub(super) struct QuietCaller {
    node: Connection,
    /// The customer whose orders the page probe queries.
    page_customer: u64,
    /// How many probes got an error from the node.
    refusals: Cell<u32>,
    /// How many probes took longer than [`DEADLINE`].
    timeouts: Cell<u32>,
}

impl QuietCaller {
    pub(super) fn new(node: Connection, page_customer: u64) -> Self {
        Self { node, page_customer, refusals: Cell::new(0), timeouts: Cell::new(0) }
    }

    pub(super) async fn measure(&self, end: Instant) -> anyhow::Result<Figures> {
        let (writes, pages, live_results) = try_join3(
            self.repeat_probe(Probe::Write, end),
            self.repeat_probe(Probe::Page, end),
            self.repeat_probe(Probe::LiveResult, end),
        )
        .await?;
        let (page, mut figures) = (format!("page of {PAGE_ROWS} rows"), Figures::new());
        for (what, times) in [("write", writes), (page.as_str(), pages), ("live result", live_results)] {
            figures.push((format!("mixed: a quiet caller's {what}, p50"), "ms", quantile_ms(times.clone(), 0.5)));
            figures.push((format!("mixed: a quiet caller's {what}, p99"), "ms", quantile_ms(times, 0.99)));
        }
        figures.push(("mixed: a quiet caller's refusals".to_owned(), "calls", f64::from(self.refusals.get())));
        figures.push(("mixed: a quiet caller's timeouts".to_owned(), "calls", f64::from(self.timeouts.get())));
        Ok(figures)
    }

    /// Repeats `probe` until `end`, and returns the latencies. A rejected or timed-out probe counts as `DEADLINE`.
    async fn repeat_probe(&self, probe: Probe, end: Instant) -> anyhow::Result<Vec<Duration>> {
        let (mut session, mut times) = (None, Vec::new());
        let count_failure = |count: &Cell<u32>| {
            count.set(count.get() + 1);
            DEADLINE
        };
        while Instant::now() < end {
            times.push(match timeout(DEADLINE, self.time_probe(probe, &mut session)).await {
                Ok(Ok(time)) => time,
                Ok(Err(error)) if error.is::<tonic::Status>() => count_failure(&self.refusals),
                Ok(Err(error)) => return Err(error),
                Err(_) => count_failure(&self.timeouts),
            });
            sleep(PAUSE).await;
        }
        Ok(times)
    }

    async fn time_probe(&self, probe: Probe, session: &mut Option<OpenSession>) -> anyhow::Result<Duration> {
        let mut node = self.node.clone();
        match probe {
            Probe::Write => {
                let (sent, _) = self.write(session, place_request(BUYER)).await?;
                Ok(sent.elapsed())
            }
            Probe::Page => {
                let query = pb::QueryRequest { request: orders_query(self.page_customer), ..Default::default() };
                let sent = Instant::now();
                check_answer(&node.query(query).await?.into_inner().response)?;
                Ok(sent.elapsed())
            }
            // Watch a new order, pay it, and measure the time from sending the payment to receiving the update.
            Probe::LiveResult => {
                let (_, placed) = self.write(session, place_request(BUYER)).await?;
                let order = parse_id(&placed)?;
                let request = encode(json!({ "order": { "id": order } }));
                let queries = vec![pb::WatchedQuery { request, ..Default::default() }];
                let mut results = node.watch(pb::WatchRequest { queries }).await?.into_inner();
                next_live_answer(&mut results).await?;
                let payment = encode(json!({ "pay": { "order": order, "payment": "cash" } }));
                let (sent, _) = self.write(session, payment).await?;
                next_live_answer(&mut results).await?;
                Ok(sent.elapsed())
            }
        }
    }

    /// Sends a request without retries, and returns its send time and response. After a failure the next sequence
    /// number is unknown, so `session` stays `None`, and the next write opens a new session.
    async fn write(&self, session: &mut Option<OpenSession>, request: Bytes) -> anyhow::Result<(Instant, Bytes)> {
        let mut node = self.node.clone();
        let OpenSession { id, next_sequence: sequence } = match session.take() {
            Some(open) => open,
            None => {
                let opened = node.open_session(pb::OpenSessionRequest::default()).await?.into_inner();
                OpenSession { id: opened.session_id, next_sequence: 1 }
            }
        };
        let execute = pb::ExecuteRequest { session_id: id.clone(), sequence, acked_below: sequence, request };
        let sent = Instant::now();
        let answer = node.execute(execute).await?.into_inner().response;
        check_answer(&answer)?;
        *session = Some(OpenSession { id, next_sequence: sequence + 1 });
        Ok((sent, answer))
    }
}
