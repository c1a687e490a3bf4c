//! Collects this node's [`Measurements`], to which the chain's timeouts adapt.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use replicator_chain::Measurements;
use replicator_types::DiskId;
use tokio::time::Instant;

use crate::transport::Arrivals;

/// How long after its last byte a transfer of entries still counts as active: enough to retransmit a lost packet. The
/// measured round-trip time is added.
const PAUSE_MAX: Duration = Duration::from_millis(300);

/// When bytes, complete messages, and messages with entries last arrived on one stream from a peer.
pub(super) struct IncomingStream {
    from: DiskId,
    bytes: Arrivals,
    messages: Arrivals,
    entries: Arrivals,
}

impl IncomingStream {
    pub(super) fn new(from: DiskId, bytes: Arrivals) -> Arc<Self> {
        let stream = Self { from, bytes, messages: Arrivals::default(), entries: Arrivals::default() };
        stream.record_message(false); // Counts the request that opened the stream.
        Arc::new(stream)
    }

    pub(super) fn record_message(&self, has_entries: bool) {
        let now = Instant::now();
        self.messages.record(now);
        if has_entries {
            self.entries.record(now);
        }
    }

    /// Returns the time since bytes of entries last arrived. Bytes of an incomplete message count as entries, because
    /// only those messages are large enough to arrive in parts.
    fn silence(&self) -> Duration {
        let (messages, bytes) = (self.messages.silence(), self.bytes.silence());
        if bytes < messages { bytes } else { self.entries.silence() }
    }
}

/// Produces this node's [`Measurements`].
#[derive(Default)]
pub(super) struct Meter {
    pub(super) streams: Vec<Weak<IncomingStream>>,
    /// True if a flush has completed since the last measurement.
    pub(super) has_flushed: bool,
    pub(super) last: Measurements,
}

impl Meter {
    /// Updates `last`. Returns true if the peers must be told immediately: a transfer of entries has started or
    /// stopped, a peer has become responsive, or a latency has changed by more than `noise`.
    pub(super) fn measure(
        &mut self,
        round_trips: BTreeMap<DiskId, Duration>,
        flush: Duration,
        noise: Duration,
    ) -> bool {
        // `flush` may be the age of a hung flush, which must not extend its own timeout. So it may rise only after a
        // flush has completed.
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
