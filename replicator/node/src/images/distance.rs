//! Measures how far away the peers are that may have an image. A new disk has no measurements yet: it knows no members.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::{Instant, timeout_at};

use crate::addresses::Addresses;

/// How many requests each peer gets. The first one also connects, and one may meet a pause.
const SAMPLES: usize = 3;
/// How long a peer may work on its answer.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// How long the other peers are waited for once one is measured.
const LATE_MAX: Duration = Duration::from_millis(500);

/// Returns the shortest round trip to each of the `peers` that answers, by its address.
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
        channel.clock(ANSWER_MAX).await.ok()?;
        shortest = shortest.min(began.elapsed());
    }
    Some((address, shortest))
}
