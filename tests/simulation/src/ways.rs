//! The ways between the hosts, one for each direction: their length, their bandwidth, their losses and their cuts.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use crate::{
    events,
    system::{lock, now_ns, ns},
};

/// After how long lost bytes are sent again.
const RESEND: Duration = Duration::from_millis(200);
/// The connections of a thin way take turns, each of which lasts at most this long.
const TURN_MS: u64 = 10;

/// The way from one host to another. The default is that of one room.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Way {
    /// The delay of every delivery.
    pub(crate) distance: Duration,
    /// The longest random delay on top of `distance`.
    pub(crate) jitter_ms: u64,
    /// The bandwidth, if it is limited.
    pub(crate) kb_per_s: Option<u64>,
    /// One in this many deliveries is lost, and arrives only when it is sent again. 0: none.
    pub(crate) lost_one_in: u64,
    cut_until_ns: u64,
    /// When the last turn of a connection ends.
    busy_until_ns: u64,
}

/// The ways that were changed, by their two hosts.
static WAYS: Mutex<BTreeMap<(usize, usize), Way>> = Mutex::new(BTreeMap::new());

pub(crate) fn get(from: usize, to: usize) -> Way {
    lock(&WAYS).get(&(from, to)).copied().unwrap_or_default()
}

pub(crate) fn change<T>(from: usize, to: usize, change: impl FnOnce(&mut Way) -> T) -> T {
    change(lock(&WAYS).entry((from, to)).or_default())
}

/// Lets nothing pass from one host to another for a while.
pub(crate) fn cut(from: usize, to: usize, time: Duration) {
    change(from, to, |way| way.cut_until_ns = now_ns() + ns(time));
}

impl Way {
    /// Returns how much longer the way is cut, or None if it is open.
    pub(crate) fn cut_for(&self) -> Option<Duration> {
        (self.cut_until_ns > now_ns()).then(|| Duration::from_nanos(self.cut_until_ns - now_ns()))
    }

    /// Draws how long something that is sent now is on its way.
    pub(crate) fn draw_delay(&self) -> Duration {
        let resend = if self.lost_one_in > 0 && events::one_in(self.lost_one_in) { RESEND } else { Duration::ZERO };
        let jitter = Duration::from_micros(events::random(50..=500 + 1_000 * self.jitter_ms));
        self.cut_for().unwrap_or_default() + resend + self.distance + jitter
    }

    /// Returns about the longest delay while the way is open.
    pub(crate) fn delay_max(&self) -> Duration {
        self.distance + Duration::from_millis(self.jitter_ms) + RESEND * u32::from(self.lost_one_in > 0)
    }

    /// Gives the next turn to a connection with `bytes` to send. Returns how many of them it sends, and when the turn
    /// ends.
    pub(crate) fn take_turn(&mut self, bytes: usize) -> (usize, u64) {
        let Some(bytes_per_ms) = self.kb_per_s else { return (bytes, now_ns()) };
        let sent = (bytes as u64).min(TURN_MS * bytes_per_ms);
        self.busy_until_ns = self.busy_until_ns.max(now_ns()) + sent * 1_000_000 / bytes_per_ms;
        (sent as usize, self.busy_until_ns)
    }
}
