//! Decides when the next batch of entries is sent to the primary.
//!
//! Each batch has a fixed cost on every node: context switches, messages and an fsync. So:
//!
//! - Entries that arrive while a batch is in flight form the next batch, as in Nagle's algorithm.
//! - The next batch is sent early once it is as large as the batch in flight, so that CPU work overlaps disk writes.
//! - With many clients, those that just got a response are about to send again, so the next batch is briefly *held* to
//!   include their requests. Holding is suspended if it doesn't fill batches.
//! - With distant nodes or slow disks, waiting for the batch in flight would double the write latency. So even a small
//!   batch is sent after a short [`spacing`].

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use replicator_environment::Clock;

/// A batch is held only if the entries just applied and the queued entries total at least this many.
const ENTRIES_MIN: usize = 16;
/// Upper bound and initial value of [`Pacer::hold_time`].
const HOLD_MAX: Duration = Duration::from_micros(3_000);
/// Holding is suspended when [`Pacer::hold_time`] falls below this.
const HOLD_MIN: Duration = Duration::from_micros(100);
/// Number of batches, of those that qualify for holding, after which suspended holding is tried again.
const RETRY: u32 = 256;
/// Minimum round-trip time at which the nodes no longer count as being on a LAN.
const FAR: Duration = Duration::from_millis(10);
/// Upper bound of [`spacing`], and its value on a LAN, where batches are normally applied sooner.
const SPACING_MAX: Duration = Duration::from_millis(20);

/// Returns the delay after sending a batch at which the next batch may be sent, even if the first is still in flight.
pub(super) fn spacing(round_trip: Duration) -> Duration {
    if round_trip < FAR { SPACING_MAX } else { SPACING_MAX.min(round_trip / 10) }
}

/// Adaptively holds back a batch, so that it includes the next requests of clients that just got a response.
pub(super) struct Pacer {
    clock: Arc<dyn Clock>,
    /// How long to hold a batch. Doubles when a held batch is sent before the timer fires, and halves otherwise.
    hold_time: Duration,
    /// Number of batches that weren't held since holding was suspended.
    given_up: u32,
    /// Target size of the held batch. The batch is released at this size, or when `hold` fires.
    entries: usize,
    /// The timer that releases the held batch. `None` if no batch is held.
    hold: Option<BoxFuture<'static, ()>>,
}

impl Pacer {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, hold_time: HOLD_MAX, given_up: 0, entries: 0, hold: None }
    }

    pub(super) fn on_batch_sent(&mut self) {
        if self.hold.take().is_some() {
            // The batch is sent before the timer fired, so holding pays off.
            self.hold_time = (2 * self.hold_time).min(HOLD_MAX);
        }
    }

    /// Decides whether to hold the next batch. `answered` entries were just applied, so their clients may send new
    /// requests, and `waiting` entries are queued.
    pub(super) fn on_batch_applied(&mut self, answered: usize, waiting: usize) {
        let about = answered + waiting;
        if about < ENTRIES_MIN {
            return;
        }
        if self.hold_time < HOLD_MIN {
            self.given_up += 1;
            if self.given_up < RETRY {
                return;
            }
            (self.given_up, self.hold_time) = (0, HOLD_MAX);
        }
        self.entries = about - about / 8; // Some clients have no further request.
        self.hold = Some(self.clock.pause(self.hold_time));
    }

    /// Returns the batch size at which the pacer no longer delays sending.
    pub(super) fn entries_needed(&self) -> usize {
        if self.hold.is_some() { self.entries } else { 1 }
    }

    /// Completes when the hold timer fires. Never completes if no batch is held.
    pub(super) async fn wait_for_release(&mut self) {
        match &mut self.hold {
            Some(hold) => hold.await,
            None => std::future::pending().await,
        }
        self.hold = None;
        self.hold_time /= 2;
    }
}
