//! Deliberate faults in the code of the product, which the simulation must find (docs/internals/testing.md, "Planted faults").

use std::sync::OnceLock;

static PLANTED: OnceLock<String> = OnceLock::new();

/// Plants a fault for the rest of this process.
pub fn plant(bug: &str) {
    let _ = PLANTED.set(bug.to_owned()); // A process has at most one.
}

/// Whether the code that asks shall contain this deliberate fault. The constant `false`, unless the program has
/// the feature `planted-bugs`. Only the simulation calls [`plant`].
#[inline]
#[must_use]
pub fn is_planted(bug: &str) -> bool {
    cfg!(feature = "planted-bugs") && PLANTED.get().is_some_and(|planted| planted == bug)
}
