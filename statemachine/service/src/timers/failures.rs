//! Counts how often timers have failed in a row, for operators.
//!
//! The counts aren't part of snapshots, as the next module version may have fixed the cause.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Maximum number of timers whose failures are counted.
const TIMERS_MAX: usize = 1_000;
/// Maximum length of a stored failure reason, in bytes.
const REASON_BYTES_MAX: usize = 300;
/// A timer with at least this period counts as persistently failing after one failure, as its next attempt is far off.
const LONG_PERIOD_US: i64 = 3_600_000_000;

/// Number of persistently failing timers. The host reads this export (docs/reference/guest-abi.md).
#[cfg_attr(target_arch = "wasm32", unsafe(export_name = "rsm_failing_timers"))]
static FAILING: AtomicU64 = AtomicU64::new(0);

/// The timers whose last run failed, sorted by number. A `Vec` needs less code in each module than a map.
#[derive(Debug, Clone, Default)]
pub(super) struct Failures(Vec<Failure>);

#[derive(Debug, Clone, Default)]
pub(super) struct Failure {
    number: u64,
    /// How many runs in a row have failed.
    pub(super) count: u32,
    /// Why the last run has failed.
    pub(super) reason: String,
    /// Whether the timer counts as persistently failing, in `FAILING`.
    is_lasting: bool,
}

impl Failures {
    pub(super) fn get(&self, number: u64) -> Option<&Failure> {
        self.0.get(self.position(number).ok()?)
    }

    pub(super) fn numbers(&self) -> impl Iterator<Item = u64> {
        self.0.iter().map(|failure| failure.number)
    }

    /// Records a failure of the timer `number`. `every_us` is its period, or 0. `is_step` marks a workflow step.
    pub(super) fn add(&mut self, number: u64, reason: &str, every_us: i64, is_step: bool) {
        let failure = match self.position(number) {
            Ok(position) => &mut self.0[position],
            Err(_) if self.0.len() >= TIMERS_MAX => return,
            Err(position) => self.0.insert_mut(position, Failure { number, ..Failure::default() }),
        };
        failure.count = failure.count.saturating_add(1);
        reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].clone_into(&mut failure.reason);
        failure.is_lasting = is_step || failure.count > 1 || every_us >= LONG_PERIOD_US;
        self.publish();
    }

    /// Forgets the failures of a timer that has succeeded or ended.
    pub(super) fn remove(&mut self, number: u64) {
        if let Ok(position) = self.position(number) {
            self.0.remove(position);
            self.publish();
        }
    }

    fn position(&self, number: u64) -> Result<usize, usize> {
        self.0.binary_search_by_key(&number, |failure| failure.number)
    }

    fn publish(&self) {
        FAILING.store(self.0.iter().filter(|failure| failure.is_lasting).count() as u64, Relaxed);
    }
}
