//! Deliberate bugs in the product's code, which the simulation must find (docs/internals/testing.md, "Planted bugs").

use std::sync::OnceLock;

/// True if this build contains the planted bugs. Release builds don't.
pub const IS_AVAILABLE: bool = cfg!(debug_assertions);

static PLANTED: OnceLock<String> = OnceLock::new();

/// Enables the named bug for the rest of this process. Only the simulation calls this (`tests/layers.sh`).
pub fn plant(bug: &str) {
    let _ = PLANTED.set(bug.to_owned()); // Only the first bug planted in a process takes effect.
}

/// True if [`plant`] has enabled the named bug. In a release build this is the constant `false`, so the compiler
/// removes the bug's code.
#[inline]
#[must_use]
pub fn is_planted(bug: &str) -> bool {
    IS_AVAILABLE && PLANTED.get().is_some_and(|planted| planted == bug)
}
