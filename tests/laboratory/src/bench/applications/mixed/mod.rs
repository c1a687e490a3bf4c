//! The mixed load on the `shop-tables` service: measures how heavy callers affect a light ("quiet") caller's latency.
//!
//! A node identifies anonymous callers by IP address, so each caller connects from its own loopback address. The
//! importer uses the client library, and thus 127.0.0.1.

mod floods;
mod quiet;

use std::{
    net::{IpAddr, Ipv4Addr},
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use futures::future::try_join3;
use replicator_client::Client;
use replicator_cluster::Cluster;
use replicator_proto::replicator::v1::{self as pb, replicator_service_client::ReplicatorServiceClient};
use serde_json::{Value, json};
use tonic::transport::{Channel, Endpoint};

use self::{floods::FloodCounts, quiet::QuietCaller};
use super::Figures;

const REPORTER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
const WATCHER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 3);
const QUIET_CALLER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 4);

/// Orders generated per request during setup.
const FILL_ORDERS: u32 = 2_000;
/// Number of orders that the quiet caller's page query returns.
const PAGE_ROWS: usize = 150;
/// How long the background load runs before the measurement, so that the node's queues are full.
const SETTLING: Duration = Duration::from_secs(1);
/// Timeout for the background callers' calls.
const FLOOD_DEADLINE: Duration = Duration::from_secs(60);

/// Request that registers a customer, and returns the customer's id.
const REGISTER: &str = r#"{"register":{"name":"Ann Miller","email":"ann@example.com","country":"GB"}}"#;

/// A raw gRPC client. Unlike the client library, it never retries, so every rejection is visible.
type Connection = ReplicatorServiceClient<Channel>;

pub(super) async fn measure(cluster: &Cluster, primary: usize, orders: u32, seconds: f64) -> anyhow::Result<Figures> {
    let address = &cluster[primary].client_address;
    let importer = cluster.builder_of(primary).deadline(FLOOD_DEADLINE).attempt_timeout(FLOOD_DEADLINE).build()?;
    let page_customer = fill_shop(&importer, orders).await.context("can't fill the shop")?;
    let (reporter, mut watcher) = (connect(address, REPORTER).await?, connect(address, WATCHER).await?);
    let live_results = floods::open_live_queries(&mut watcher).await?;
    let quiet = QuietCaller::new(connect(address, QUIET_CALLER).await?, page_customer);

    let counts = FloodCounts::default();
    let flooding = try_join3(
        floods::send_reports(&reporter, &counts),
        floods::send_imports(&importer, &counts),
        floods::drain_live_results(live_results),
    );
    let measuring = async {
        tokio::time::sleep(SETTLING).await;
        counts.reset();
        let began = Instant::now();
        let mut figures = quiet.measure(began + Duration::from_secs_f64(seconds)).await?;
        figures.extend(counts.rates(began.elapsed()));
        anyhow::Ok(figures)
    };
    let mut figures = tokio::select! {
        figures = measuring => figures?,
        ended = flooding => {
            ended.context("a flood has failed")?;
            bail!("the floods have ended early")
        }
    };
    for index in 0..cluster.len() {
        let status = cluster.status(index).await?;
        ensure!(status.state() != pb::NodeState::Halted, "{} has halted: {}", status.node_id, status.detail);
    }
    let memory_mib = (cluster.status(primary).await?.memory_bytes >> 20) as f64;
    figures.push(("mixed: the module's memory at the end".to_owned(), "MiB", memory_mib));
    Ok(figures)
}

async fn connect(address: &str, from: Ipv4Addr) -> anyhow::Result<Connection> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?.local_address(Some(IpAddr::V4(from)));
    let channel = endpoint.connect().await.with_context(|| format!("can't connect from {from} to {address}"))?;
    Ok(ReplicatorServiceClient::new(channel))
}

/// Generates `orders` orders, and registers a customer with `PAGE_ROWS` more. Returns that customer's id.
async fn fill_shop(client: &Client, orders: u32) -> anyhow::Result<u64> {
    let session = client.open_session(None).await?;
    for filled in (0..orders).step_by(FILL_ORDERS as usize) {
        let count = FILL_ORDERS.min(orders - filled);
        check_answer(&session.execute(encode(json!({ "fill": { "count": count } }))).await?.response)?;
    }
    let customer = parse_id(&session.execute(REGISTER).await?.response)?;
    for _ in 0..PAGE_ROWS {
        check_answer(&session.execute(place_request(customer)).await?.response)?;
    }
    Ok(customer)
}

/// Returns a request that places an order. The response is the order's id.
fn place_request(customer: u64) -> Bytes {
    let lines = json!([{ "sku": "sku-1", "count": 1, "cents": 209 }]);
    encode(json!({ "place": { "customer": customer, "address": "Mill Lane 1", "lines": lines } }))
}

fn orders_query(customer: u64) -> Bytes {
    encode(json!({ "orders_of": { "customer": customer } }))
}

fn encode(call: Value) -> Bytes {
    call.to_string().into()
}

/// Fails unless the module's response is `{"ok": …}`.
fn check_answer(answer: &[u8]) -> anyhow::Result<()> {
    let is_ok = answer.starts_with(br#"{"ok""#);
    ensure!(is_ok, "the module answered {}", String::from_utf8_lossy(answer));
    Ok(())
}

fn parse_id(answer: &[u8]) -> anyhow::Result<u64> {
    let answer: Value = serde_json::from_slice(answer)?;
    answer["ok"].as_u64().with_context(|| format!("the module answered {answer}"))
}
