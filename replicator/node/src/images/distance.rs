//! Measures round-trip times to choose the source of an image. A new replica knows no members yet, so it has no earlier
//! measurements.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::{Instant, timeout_at};

use crate::addresses::Addresses;

/// Number of RPCs per peer, of which the fastest counts. The first RPC includes connecting, and another may be an
/// outlier.
const SAMPLES: usize = 3;
/// Base timeout of one measuring RPC.
const RPC_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for the remaining peers after the first successful measurement.
const LATE_MAX: Duration = Duration::from_millis(500);

/// Returns the minimum round-trip time to each address in `peers`. Omits the peers that fail or respond too late.
pub(super) async fn measure_round_trips(addresses: &Addresses, peers: Vec<String>) -> BTreeMap<String, Duration> {
    let mut measuring: FuturesUnordered<_> = peers.into_iter().map(|address| measure(addresses, address)).collect();
    let (mut round_trips, mut deadline) = (BTreeMap::new(), None);
    loop {
        let next = match deadline {
            Some(deadline) => timeout_at(deadline, measuring.next()).await.ok().flatten(),
            None => measuring.next().await,
        };
        let Some(measured) = next else { return round_trips };
        deadline = deadline.or(measured.is_some().then(|| Instant::now() + LATE_MAX));
        round_trips.extend(measured);
    }
}

async fn measure(addresses: &Addresses, address: String) -> Option<(String, Duration)> {
    let (channel, mut shortest) = (addresses.channel(&address).ok()?, Duration::MAX);
    for _ in 0..SAMPLES {
        let began = Instant::now();
        channel.clock(RPC_TIMEOUT).await.ok()?;
        shortest = shortest.min(began.elapsed());
    }
    Some((address, shortest))
}
