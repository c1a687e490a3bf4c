//! Lets tests and benchmarks simulate a host with little memory, or a lower fuel threshold for long queries.

use std::cell::Cell;

thread_local! {
    static IMITATED: Cell<Option<ImitatedHost>> = const { Cell::new(None) };
}

/// An override of one host-dependent threshold, for tests and benchmarks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImitatedHost {
    /// The host can keep the module's memory twice (live pages and rollback copy) only up to this many bytes.
    SecondCopyUpTo(u64),
    /// A query is restarted as a long (detached) query after this much fuel.
    BriefQueryFuel(u64),
}

impl ImitatedHost {
    /// Calls `run` with this override in effect for the current thread.
    pub fn runs<T>(self, run: impl FnOnce() -> T) -> T {
        let before = IMITATED.replace(Some(self));
        let done = run();
        IMITATED.set(before);
        done
    }

    /// Returns the current thread's override, if any.
    pub(crate) fn current() -> Option<Self> {
        IMITATED.get()
    }
}
