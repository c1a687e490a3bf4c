//! Recognises a module that was built with an outdated SDK or TypeScript engine.
//!
//! Both libraries are compiled into the module, so only a rebuild fixes their bugs. All versions with known wrong
//! results omit `sdk=` from the module's description.

use replicator_machine::description::word;

/// What to do about a module for which [`has_outdated_sdk`] is true.
pub const REBUILD_ADVICE: &str = "rebuild the module: its description lacks `sdk=`, so its SDK is outdated, and may give \
    wrong results. A module that is written without the SDK can say `sdk=none`";

/// Whether the module with this `description` and `interface` needs a rebuild. The known bugs concern only services,
/// which all have an interface.
#[must_use]
pub fn has_outdated_sdk(description: &str, interface: &str) -> bool {
    !interface.is_empty() && word(description, "sdk").is_none()
}
