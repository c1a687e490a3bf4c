//! Takes this node's [`Measurements`], which the chain's time limits follow.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use replicator_chain::Measurements;
use replicator_types::DiskId;
use tokio::time::Instant;

use crate::transport::Arrivals;

/// For how long after their last byte entries count as arriving: enough to repeat a lost packet. The measured round
/// trip is added.
const PAUSE_MAX: Duration = Duration::from_millis(300);

/// What has arrived on one stream of messages from a peer.
pub(super) struct IncomingStream {
    from: DiskId,
    bytes: Arrivals,
    messages: Arrivals,
    entries: Arrivals,
}

impl IncomingStream {
    pub(super) fn new(from: DiskId, bytes: Arrivals) -> Arc<Self> {
        let stream = Self { from, bytes, messages: Arrivals::default(), entries: Arrivals::default() };
        stream.record_message(false); // The request that has opened the stream.
        Arc::new(stream)
    }

    pub(super) fn record_message(&self, has_entries: bool) {
        let now = Instant::now();
        self.messages.record(now);
        if has_entries {
            self.entries.record(now);
        }
    }

    /// The time since the last bytes of entries. Only a message with entries is so large that it arrives in parts.
    fn silence(&self) -> Duration {
        let (messages, bytes) = (self.messages.silence(), self.bytes.silence());
        if bytes < messages { bytes } else { self.entries.silence() }
    }
}

/// The source of this node's measurements.
#[derive(Default)]
pub(super) struct Meter {
    pub(super) streams: Vec<Weak<IncomingStream>>,
    /// Whether a flush has completed since the last measurement.
    pub(super) has_flushed: bool,
    pub(super) last: Measurements,
}

impl Meter {
    /// Measures anew. `flush` may be the age of a flush that hangs. Returns whether the other nodes must be told at
    /// once: a transfer has begun or ended, a peer answers again, or a duration has changed by more than `noise`.
    pub(super) fn measure(
        &mut self,
        round_trips: BTreeMap<DiskId, Duration>,
        flush: Duration,
        noise: Duration,
    ) -> bool {
        let flush = if std::mem::take(&mut self.has_flushed) { flush } else { flush.min(self.last.flush) };
        let mut now = Measurements { round_trips, flush, ..Measurements::default() };
        self.streams.retain(|stream| stream.strong_count() > 0);
        for stream in self.streams.iter().filter_map(Weak::upgrade) {
            if stream.silence() < PAUSE_MAX + now.round_trip(stream.from) {
                now.receiving_from.insert(stream.from);
            }
        }
        let is_news = now.receiving_from != self.last.receiving_from
            || now.round_trips.keys().any(|disk| !self.last.round_trips.contains_key(disk))
            || flush.abs_diff(self.last.flush) > noise
            || now.round_trips.iter().any(|(disk, took)| took.abs_diff(self.last.round_trip(*disk)) > noise);
        self.last = now;
        is_news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(50);

    #[tokio::test(start_paused = true)]
    async fn part_of_a_message_is_progress_and_a_heartbeat_is_not() {
        let stream = IncomingStream::new(DiskId(1), Arrivals::default());
        let mut meter = Meter { streams: vec![Arc::downgrade(&stream)], ..Meter::default() };
        let mut is_receiving_after = async |pause| {
            tokio::time::advance(pause).await;
            meter.measure(BTreeMap::new(), Duration::ZERO, TICK);
            !meter.last.receiving_from.is_empty()
        };
        stream.bytes.record(Instant::now());
        stream.record_message(false);
        assert!(!is_receiving_after(TICK).await);
        stream.bytes.record(Instant::now());
        assert!(is_receiving_after(TICK).await);
        assert!(!is_receiving_after(PAUSE_MAX).await);
        stream.record_message(true);
        assert!(is_receiving_after(TICK).await);
    }

    #[test]
    fn hanging_flush_does_not_count() {
        let mut meter = Meter { has_flushed: true, ..Meter::default() };
        assert!(meter.measure(BTreeMap::new(), 4 * TICK, TICK));
        assert!(!meter.measure(BTreeMap::new(), 100 * TICK, TICK));
        assert_eq!(meter.last.flush, 4 * TICK);
    }
}
