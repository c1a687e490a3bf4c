//! Counts how often timers have failed in a row, for operators.
//!
//! The counts aren't saved: the next version of the module may have removed the cause.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Maximum number of timers whose failures are counted.
const TIMERS_MAX: usize = 1_000;
/// How much of a failure's reason is kept, in bytes.
const REASON_BYTES_MAX: usize = 300;
/// A timer with at least this period counts as failing after its first failure, as the second one is far away.
const LONG_PERIOD_US: i64 = 3_600_000_000;

/// How many timers keep failing. The host reads this number (docs/reference/guest-abi.md).
#[cfg_attr(target_arch = "wasm32", unsafe(export_name = "rsm_failing_timers"))]
static FAILING: AtomicU64 = AtomicU64::new(0);

/// The timers whose last run has failed, sorted by their numbers. A map would make each module larger.
#[derive(Debug, Clone, Default)]
pub(super) struct Failures(Vec<Failure>);

#[derive(Debug, Clone, Default)]
pub(super) struct Failure {
    number: u64,
    /// How many runs in a row have failed.
    pub(super) count: u32,
    /// Why the last run has failed.
    pub(super) reason: String,
    /// Whether the timer counts as one that keeps failing.
    is_lasting: bool,
}

impl Failures {
    pub(super) fn get(&self, number: u64) -> Option<&Failure> {
        self.0.get(self.place(number).ok()?)
    }

    pub(super) fn numbers(&self) -> impl Iterator<Item = u64> {
        self.0.iter().map(|failure| failure.number)
    }

    /// Counts a failure of a timer with the period `every_us`, which is 0 if it isn't repeated.
    pub(super) fn add(&mut self, number: u64, reason: &str, every_us: i64, is_step: bool) {
        let failure = match self.place(number) {
            Ok(place) => &mut self.0[place],
            Err(_) if self.0.len() >= TIMERS_MAX => return,
            Err(place) => self.0.insert_mut(place, Failure { number, ..Failure::default() }),
        };
        failure.count = failure.count.saturating_add(1);
        reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].clone_into(&mut failure.reason);
        failure.is_lasting = is_step || failure.count > 1 || every_us >= LONG_PERIOD_US;
        self.publish();
    }

    /// Forgets the failures of a timer that has succeeded or ended.
    pub(super) fn remove(&mut self, number: u64) {
        if let Ok(place) = self.place(number) {
            self.0.remove(place);
            self.publish();
        }
    }

    fn place(&self, number: u64) -> Result<usize, usize> {
        self.0.binary_search_by_key(&number, |failure| failure.number)
    }

    fn publish(&self) {
        FAILING.store(self.0.iter().filter(|failure| failure.is_lasting).count() as u64, Relaxed);
    }
}
