//! Tells a large request that is still on its way from one whose node has failed.
//!
//! A large request crosses several links: to the node, to the primary, and along a chain. Each copy would cross them
//! again, and delay everybody's writes. A question on another connection costs nearly nothing, so the client asks the
//! node whether it serves clients, and sends no copy while it does.

use std::time::Duration;

use futures::future::BoxFuture;
use replicator_proto::replicator::v1 as pb;
use replicator_types::crossing_time;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::{
    client::service,
    link::LinkKind,
    pool::{NodeRef, Pool},
};

/// The longest delay of a copy, in crossings of a slow link. The request's connection may be dead although its node
/// works.
const CROSSINGS_MAX: u32 = 16;
/// Pause between two questions.
const PAUSE: Duration = Duration::from_millis(500);

/// Returns a future that ends when a request of `bytes`, whose answer from `node` is `due`, may be copied. That is
/// early enough for one more attempt before `deadline`. None if the copy needn't wait.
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
    let (limit, crossing) = (pool.attempt_timeout, crossing_time(bytes));
    let last_start = deadline.checked_sub(limit.saturating_add(crossing)).filter(|&start| start > due)?;
    // The questions begin early, so that a frozen node is known when the answer is due.
    let first = due.checked_sub(limit)?;
    let probe = async move {
        sleep_until(first).await;
        while timeout(limit, serves_clients(pool, node)).await.unwrap_or(false) {
            sleep(PAUSE).await;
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
    // A node names its lineage only while it serves clients.
    described.is_ok_and(|described| described.get_ref().lineage != 0)
}
