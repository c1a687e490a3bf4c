//! Offers the module `blocks` ten times its capacity, while a light client sends cheap requests.
//!
//! Both loads are open-loop: each request is sent on schedule, regardless of other requests, and is never retried.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures::{
    StreamExt as _, TryStreamExt as _,
    future::{try_join, try_join_all},
    stream,
};
use replicator_bench::load::{self, DEADLINE};
use replicator_client::{CallChannel, Client, Consistency};
use replicator_cluster::Cluster;
use replicator_proto::replicator::v1::{self as pb, replicator_service_client::ReplicatorServiceClient};

use super::{Figures, quantile_ms, queries::steps_for};
use crate::bench::work::{Load, Work};

/// CPU time that each overload request takes in the module.
const WORK: Duration = Duration::from_millis(5);
/// The offered load, as a multiple of the measured capacity.
const FACTOR: f64 = 10.0;
/// The time limit of the overload's requests.
const OVERLOAD_DEADLINE: Duration = Duration::from_secs(2);
/// How long the overload runs before it is measured: long enough for its first requests to time out.
const SETTLING: Duration = Duration::from_millis(2_500);
const QUIET_CALLS_PER_SECOND: f64 = 50.0;
/// The cluster counts as recovered once all overload requests have completed and a linearizable query is faster than
/// this.
const NORMAL_QUERY: Duration = Duration::from_millis(100);
/// Maximum time to wait for recovery after the overload.
const RECOVERY_MAX: Duration = Duration::from_secs(30);

/// An open-loop load with its own connection, and one session per request.
struct Offer {
    node: ReplicatorServiceClient<CallChannel>,
    sessions: Vec<Bytes>,
}

struct Call {
    sent: Instant,
    ended: Instant,
    is_served: bool,
}

impl Offer {
    async fn prepare(cluster: &Cluster, primary: usize, calls: f64) -> anyhow::Result<Self> {
        let node = cluster.builder_of(primary).build()?.node(&cluster[primary].client_address).await?;
        let open = stream::iter(0..calls as usize).map(async |_| {
            let request = pb::OpenSessionRequest { ttl_ms: 600_000 };
            node.clone().open_session(request).await.map(|opened| opened.into_inner().session_id)
        });
        let sessions = open.buffer_unordered(256).try_collect().await.context("can't open the sessions")?;
        Ok(Self { node, sessions })
    }

    /// Sends one request per session, evenly spaced from `start` to `end`, and waits for all to complete.
    async fn send(self, request: Bytes, [start, end]: [Instant; 2], deadline: Duration) -> anyhow::Result<Vec<Call>> {
        let interval = (end - start).div_f64(self.sessions.len().max(1) as f64);
        let calls = (0..).zip(self.sessions).map(|(number, session_id): (u32, _)| {
            let execute = pb::ExecuteRequest { session_id, sequence: 1, acked_below: 1, request: request.clone() };
            let (mut node, mut execute) = (self.node.clone(), tonic::Request::new(execute));
            execute.set_timeout(deadline);
            tokio::spawn(async move {
                tokio::time::sleep_until((start + interval * number).into()).await;
                let sent = Instant::now();
                let is_served = node.execute(execute).await.is_ok();
                Call { sent, ended: Instant::now(), is_served }
            })
        });
        Ok(try_join_all(calls).await?)
    }
}

pub(super) async fn measure(cluster: &Cluster, primary: usize, seconds: f64) -> anyhow::Result<Figures> {
    let builder = cluster.builder_of(primary);
    let client = builder.clone().deadline(RECOVERY_MAX).build()?;
    let steps = steps_for(&client, WORK).await?;
    let capacity = load::run(&Load::new(8, seconds, Work::Spin(steps)), &builder, Arc::default()).await?;
    let capacity = capacity.requests_per_sec();
    ensure!(capacity > 0.0, "no request was served without overload");
    let duration = SETTLING + Duration::from_secs_f64(seconds);
    let overload = Offer::prepare(cluster, primary, FACTOR * capacity * duration.as_secs_f64()).await?;
    let quiet = Offer::prepare(cluster, primary, QUIET_CALLS_PER_SECOND * seconds).await?;

    let start = Instant::now();
    let (settled, end) = (start + SETTLING, start + duration);
    let overloading = async {
        let calls = overload.send(format!("spin {steps}").into(), [start, end], OVERLOAD_DEADLINE).await?;
        let _ = tokio::time::timeout_at((end + RECOVERY_MAX).into(), wait_until_normal(&client)).await;
        Ok((calls, end.elapsed()))
    };
    let ((calls, recovery), quiet) = try_join(overloading, quiet.send("size".into(), [settled, end], DEADLINE)).await?;

    let (served, failed): (Vec<_>, Vec<_>) = calls.iter().partition(|call| call.is_served);
    let served = served.iter().filter(|call| (settled..end).contains(&call.ended)).count() as f64;
    let refusals: Vec<_> =
        failed.iter().filter(|call| call.sent >= settled).map(|call| call.ended - call.sent).collect();
    // Count a failed request with the latency `DEADLINE`.
    let quiet = quiet.iter().map(|call| if call.is_served { call.ended - call.sent } else { DEADLINE }).collect();
    let figures = [
        ("overload: capacity".to_owned(), "/s", capacity),
        ("overload: share of the capacity that is served".to_owned(), "%", 100.0 * served / seconds / capacity),
        ("overload: a refusal or timeout, p50".to_owned(), "ms", quantile_ms(refusals.clone(), 0.5)),
        ("overload: a refusal or timeout, p99".to_owned(), "ms", quantile_ms(refusals, 0.99)),
        ("overload: a quiet client, p99".to_owned(), "ms", quantile_ms(quiet, 0.99)),
        (format!("overload: normal again after, up to {RECOVERY_MAX:?}"), "s", recovery.as_secs_f64()),
    ];
    Ok(figures.into())
}

async fn wait_until_normal(client: &Client) {
    loop {
        let began = Instant::now();
        if client.query("size", Consistency::Linearizable, None).await.is_ok() && began.elapsed() < NORMAL_QUERY {
            return;
        }
        tokio::time::sleep(NORMAL_QUERY / 10).await;
    }
}
