//! Checks that sessions still expire after a torture run has changed a node's clock.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use replicator_client::{Error, Session};
use replicator_cluster::DEFAULT_TIMEOUT;

/// A session TTL below any cluster's minimum, so the session gets the minimum TTL.
pub(super) const SHORTEST_TTL: Duration = Duration::from_millis(1);
/// How long a session may outlive its time to live, because sessions expire only at ticks of the session clock.
const EXPIRY_DELAY_MAX: Duration = Duration::from_secs(2);

/// Waits until an idle session expires. Each check renews the session, so the interval between checks grows.
pub(super) async fn wait_expired(session: &Session) -> anyhow::Result<()> {
    let began = Instant::now();
    for check in 1.. {
        tokio::time::sleep((session.ttl() + EXPIRY_DELAY_MAX) * check).await;
        match session.execute("about").await {
            Err(Error::SessionExpired { .. }) => return Ok(()),
            Err(error) => return Err(error).context("can't find out whether an idle session has expired"),
            Ok(_) if began.elapsed() > DEFAULT_TIMEOUT => break,
            Ok(_) => {}
        }
    }
    bail!(
        "sessions don't expire any more: one with a time to live of {:?} still exists after {:?}",
        session.ttl(),
        began.elapsed()
    )
}
