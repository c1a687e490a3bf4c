//! Decides how much fuel a query may use before it is restarted as a [`DetachedQuery`](super::DetachedQuery).
//!
//! A restart discards the work so far, and its new view costs as much again as [`FUEL_MAX`]. So the limit should be
//! high. But log entries wait for a brief query, and the attempt of a query that is long anyway is wasted. So the limit
//! is [`FUEL_MIN`] while the restarted queries turn out to need more than [`FUEL_MAX`].
//!
//! The limit only decides where a query runs, and never changes its result.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use crate::imitation::ImitatedHost;

/// The usual limit: 1 to 2 ms of execution, or a page of about 400 rows in TypeScript.
const FUEL_MAX: u64 = 1 << 23;
/// The limit after a query that needed more than [`FUEL_MAX`].
const FUEL_MIN: u64 = 1 << 21;

/// The fuel limit of an application's brief queries. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct BriefFuel {
    /// True if the last detached query that ended had used more than [`FUEL_MAX`].
    expects_long: Arc<AtomicBool>,
}

impl BriefFuel {
    /// Returns the current limit. Tests and benchmarks can override it.
    pub(crate) fn limit(&self) -> u64 {
        match ImitatedHost::current() {
            Some(ImitatedHost::BriefQueryFuel(fuel)) => fuel,
            _ if self.expects_long.load(Relaxed) => FUEL_MIN,
            _ => FUEL_MAX,
        }
    }

    /// Records that a detached query has ended after using `fuel`.
    pub(super) fn record_detached(&self, fuel: u64) {
        self.expects_long.store(fuel > FUEL_MAX, Relaxed);
    }
}
