//! Lets tests and benchmarks imitate a computer with little memory, or one on which most queries are long.

use std::cell::Cell;

thread_local! {
    static IMITATED: Cell<Option<ImitatedHost>> = const { Cell::new(None) };
}

/// A host that keeps the memory, or answers queries, in another way than usual.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImitatedHost {
    /// There is room for a second copy of the module's memory only up to this many bytes.
    SecondCopyUpTo(u64),
    /// A query counts as long after this much fuel.
    BriefQueryFuel(u64),
}

impl ImitatedHost {
    /// Calls `run`. Meanwhile, state machines on the current thread behave as if they ran on this kind of host.
    pub fn runs<T>(self, run: impl FnOnce() -> T) -> T {
        let before = IMITATED.replace(Some(self));
        let done = run();
        IMITATED.set(before);
        done
    }

    /// Returns the host that the current thread imitates, if any.
    pub(crate) fn current() -> Option<Self> {
        IMITATED.get()
    }
}
