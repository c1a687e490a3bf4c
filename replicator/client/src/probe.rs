//! Distinguishes a large request that is still in transit from a request whose node has failed.
//!
//! A large request crosses several links: to the node, to the primary, and along a chain. Each retry would cross them
//! again and delay all writes. A health probe on another connection is nearly free, so the client probes the node, and
//! postpones the retry while the node is healthy.

use std::time::Duration;

use futures::future::BoxFuture;
use replicator_proto::replicator::v1 as pb;
use replicator_types::transmission_time;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::{
    client::service,
    link::LinkKind,
    pool::{NodeRef, Pool},
};

/// A retry is postponed by at most this multiple of the request's transmission time on a low-bandwidth link, because
/// the request's connection may be dead although the node is healthy.
const CROSSINGS_MAX: u32 = 16;
/// Interval between health probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// Returns a future that completes when a request of `bytes`, which times out at `due`, may be retried: when `node`
/// fails a health probe, or at the latest in time for one more attempt before `deadline`. `None` if the retry needn't
/// wait.
pub(crate) fn delay_copy(
    pool: &Pool,
    node: NodeRef,
    bytes: usize,
    due: Instant,
    deadline: Instant,
) -> Option<BoxFuture<'_, ()>> {
    if LinkKind::of(bytes) == LinkKind::General {
        return None;
    }
    let (limit, crossing) = (pool.attempt_timeout, transmission_time(bytes));
    let last_start = deadline.checked_sub(limit.saturating_add(crossing)).filter(|&start| start > due)?;
    // Start probing early, so that a frozen node has been detected by the time the attempt times out.
    let first = due.checked_sub(limit)?;
    let probe = async move {
        sleep_until(first).await;
        while timeout(limit, serves_clients(pool, node)).await.unwrap_or(false) {
            sleep(PROBE_INTERVAL).await;
        }
    };
    let end = last_start.min(due + crossing * CROSSINGS_MAX);
    Some(Box::pin(async move { timeout_at(end, probe).await.unwrap_or_default() }))
}

async fn serves_clients(pool: &Pool, node: NodeRef) -> bool {
    let link = match pool.linked(node, LinkKind::General) {
        Some(link) => Ok(link),
        None => pool.connect(node, LinkKind::General).await,
    };
    let Ok(link) = link else { return false };
    let described = service(link.channel().separate()).describe_application(pb::DescribeApplicationRequest {}).await;
    // A node reports a nonzero lineage only while it serves clients.
    described.is_ok_and(|described| described.get_ref().lineage != 0)
}
