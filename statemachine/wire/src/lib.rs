//! The formats and rules on which a module, its build and the host must agree.
//!
//! This is the only crate of `statemachine/` that the host depends on (`tests/layers.sh`). Authors don't use it directly.

#[cfg(feature = "json")]
pub mod compiler;
#[cfg(feature = "http")]
pub mod http;
#[cfg(feature = "files")]
pub mod migration_files;
#[cfg(feature = "files")]
pub mod pack;
pub mod passwords;
#[cfg(feature = "json")]
pub mod shapes;
pub mod surrogates;
#[cfg(feature = "files")]
pub mod text;
#[cfg(feature = "sql")]
pub mod trial_use;
