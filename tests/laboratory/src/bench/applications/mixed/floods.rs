//! The heavy background callers of the mixed load. Each runs until its future is dropped.

use std::{cell::Cell, time::Duration};

use anyhow::{Context as _, bail};
use bytes::Bytes;
use futures::future::try_join_all;
use replicator_client::Client;
use replicator_proto::replicator::v1::{self as pb, watch_response};
use serde_json::json;
use tokio::time::{sleep, timeout};
use tonic::Streaming;

use super::{
    Connection, FLOOD_DEADLINE, Figures, REGISTER, check_answer, encode, orders_query, parse_id, place_request,
};

/// Number of concurrent report queries.
const REPORTS: u64 = 64;
/// End of the period that a report query covers: January 2025, with the first 89,280 generated orders.
const REPORT_UNTIL_MS: u64 = 1_738_368_000_000;
/// Backoff after a failed report query.
const REPORT_BACKOFF: Duration = Duration::from_millis(100);
/// How many imports run at once, each in its own session.
const IMPORTS: usize = 8;
/// Number of orders per import, all pipelined at once.
const IMPORT_ORDERS: usize = 512;
/// How many live queries stay open. All read the table that the imports change.
const LIVE_QUERIES: u64 = 1_000;

/// Counts of the background callers' completed calls.
#[derive(Default)]
pub(super) struct FloodCounts {
    reports: Cell<u64>,
    failed_reports: Cell<u64>,
    imported_orders: Cell<u64>,
}

impl FloodCounts {
    pub(super) fn reset(&self) {
        for count in [&self.reports, &self.failed_reports, &self.imported_orders] {
            count.set(0);
        }
    }

    pub(super) fn rates(&self, elapsed: Duration) -> Figures {
        let rate = |count: &Cell<u64>| count.get() as f64 / elapsed.as_secs_f64();
        vec![
            ("mixed: answered reports".to_owned(), "/s", rate(&self.reports)),
            ("mixed: refused or failed reports".to_owned(), "/s", rate(&self.failed_reports)),
            ("mixed: imported orders".to_owned(), "/s", rate(&self.imported_orders)),
        ]
    }
}

/// Returns an expensive report query. `number` makes it unique without changing its cost, so a node can't share results
/// between callers.
fn report_query(number: u64) -> Bytes {
    encode(json!({ "turnover": { "from_ms": number, "until_ms": REPORT_UNTIL_MS } }))
}

pub(super) async fn send_reports(node: &Connection, counts: &FloodCounts) -> anyhow::Result<()> {
    try_join_all((1..=REPORTS).map(|number| repeat_report(node.clone(), number, counts))).await.map(drop)
}

async fn repeat_report(mut node: Connection, number: u64, counts: &FloodCounts) -> anyhow::Result<()> {
    loop {
        let mut query = tonic::Request::new(pb::QueryRequest { request: report_query(number), ..Default::default() });
        query.set_timeout(FLOOD_DEADLINE);
        if let Ok(answer) = node.query(query).await {
            check_answer(&answer.into_inner().response)?;
            counts.reports.set(counts.reports.get() + 1);
        } else {
            counts.failed_reports.set(counts.failed_reports.get() + 1);
            sleep(REPORT_BACKOFF).await;
        }
    }
}

pub(super) async fn send_imports(client: &Client, counts: &FloodCounts) -> anyhow::Result<()> {
    try_join_all((0..IMPORTS).map(|_| repeat_import(client, counts))).await.map(drop)
}

/// Repeatedly imports a new customer's orders and erases them, so that the state doesn't grow in a long run.
async fn repeat_import(client: &Client, counts: &FloodCounts) -> anyhow::Result<()> {
    let session = client.open_session(None).await?;
    let pipeline = session.pipeline(IMPORT_ORDERS).await?;
    loop {
        let customer = parse_id(&pipeline.submit(REGISTER).await?.await?.response)?;
        let (order, mut outcomes) = (place_request(customer), Vec::new());
        for _ in 0..IMPORT_ORDERS {
            outcomes.push(pipeline.submit(order.clone()).await?);
        }
        for outcome in outcomes {
            check_answer(&outcome.await?.response)?;
            counts.imported_orders.set(counts.imported_orders.get() + 1);
        }
        let erase = encode(json!({ "erase": { "customer": customer } }));
        check_answer(&pipeline.submit(erase).await?.await?.response)?;
    }
}

/// Opens live queries for one report and many customers' orders, and waits for their initial results.
pub(super) async fn open_live_queries(node: &mut Connection) -> anyhow::Result<Streaming<pb::WatchResponse>> {
    let queries = (0..LIVE_QUERIES).map(|number| {
        let request = if number == 0 { report_query(0) } else { orders_query(number) };
        pb::WatchedQuery { number, request, ..Default::default() }
    });
    let mut results = node.watch(pb::WatchRequest { queries: queries.collect() }).await?.into_inner();
    for _ in 0..LIVE_QUERIES {
        timeout(FLOOD_DEADLINE, next_live_answer(&mut results)).await.context("a first result hasn't arrived")??;
    }
    Ok(results)
}

/// Waits for the next live query result. An error from the node is returned as a [`tonic::Status`].
pub(super) async fn next_live_answer(results: &mut Streaming<pb::WatchResponse>) -> anyhow::Result<()> {
    loop {
        match results.message().await?.context("the live queries have ended")?.result {
            Some(watch_response::Result::Response(answer)) => return check_answer(&answer.response),
            Some(watch_response::Result::Error(error)) => {
                return Err(tonic::Status::new(tonic::Code::from_i32(error.code), error.message).into());
            }
            None => {}
        }
    }
}

/// Discards live query results until the stream ends. Ignores errors of single evaluations, such as running out of
/// memory.
pub(super) async fn drain_live_results(mut results: Streaming<pb::WatchResponse>) -> anyhow::Result<()> {
    while results.message().await.context("the live queries have failed")?.is_some() {}
    bail!("the live queries have ended")
}
