//! Decides when the next batch of entries goes to the primary.
//!
//! Each batch has a fixed cost on every node: thread switches, messages and an fsync. So entries that arrive while a
//! batch is in flight form the next one, as in Nagle's algorithm. The next batch is sent early once it is as large as
//! the one in flight, so that the nodes process one batch while the disks write the other. With many clients, those
//! that were just answered are about to send their next request, so the next batch is held back for a moment to include
//! these too. If that doesn't make batches larger, it is soon given up. With few clients, nothing is held back.
//!
//! With far nodes or slow disks, waiting for the batch in flight would double the time of a write. So the next batch
//! leaves after a short [`spacing`], however small it is.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use replicator_environment::Clock;

/// Batches are held back only if at least this many clients are active.
const ENTRIES_MIN: usize = 16;
/// The longest time to hold a batch back.
const HOLD_MAX: Duration = Duration::from_micros(3_000);
/// When `patience` falls below this, batches are no longer held back, because that doesn't make them larger.
const HOLD_MIN: Duration = Duration::from_micros(100);
/// Batches are no longer held back if that doesn't make them larger. It is tried again after this many batches.
const RETRY: u32 = 256;
/// From this measured round trip on, nodes aren't in one room.
const FAR: Duration = Duration::from_millis(10);
/// The longest pause between two batches. Batches in one room are applied sooner.
const SPACING_MAX: Duration = Duration::from_millis(20);

/// Returns how long after one batch the next one stops waiting for it.
pub(super) fn spacing(round_trip: Duration) -> Duration {
    if round_trip < FAR { SPACING_MAX } else { SPACING_MAX.min(round_trip / 10) }
}

/// Adapts the size and delay of batches to the clients' behaviour.
pub(super) struct Pacer {
    clock: Arc<dyn Clock>,
    /// The current time to hold a batch back. Grows while this makes batches larger.
    patience: Duration,
    /// How many batches were sent since the pacer stopped delaying batches.
    given_up: u32,
    /// The next batch is held back until it has this many entries, or until the timer `hold` ends.
    entries: usize,
    /// The timer that ends the delay. None if no batch is held back.
    hold: Option<BoxFuture<'static, ()>>,
}

impl Pacer {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, patience: HOLD_MAX, given_up: 0, entries: 0, hold: None }
    }

    pub(super) fn on_batch_sent(&mut self) {
        if self.hold.take().is_some() {
            // The held batch became large enough before the delay was over, so holding batches back pays off.
            self.patience = (2 * self.patience).min(HOLD_MAX);
        }
    }

    /// Records that `answered` entries of a batch were applied, so that their clients may send new requests, while
    /// `waiting` entries are queued.
    pub(super) fn on_batch_applied(&mut self, answered: usize, waiting: usize) {
        let about = answered + waiting;
        if about < ENTRIES_MIN {
            return;
        }
        if self.patience < HOLD_MIN {
            self.given_up += 1;
            if self.given_up < RETRY {
                return;
            }
            (self.given_up, self.patience) = (0, HOLD_MAX);
        }
        self.entries = about - about / 8; // Some clients have no further request.
        self.hold = Some(self.clock.pause(self.patience));
    }

    /// The number of entries at which a batch is sent without further delay.
    pub(super) fn entries_needed(&self) -> usize {
        if self.hold.is_some() { self.entries } else { 1 }
    }

    /// Completes when the held batch must be sent. Never completes if none is held back.
    pub(super) async fn wait_for_release(&mut self) {
        match &mut self.hold {
            Some(hold) => hold.await,
            None => std::future::pending().await,
        }
        self.hold = None;
        self.patience /= 2;
    }
}
