//! HTTP requests to routes and webhooks. Authors use the types that the crate's root exports.
//!
//! `call` is the module's side. `exchange`, `stand_ins` and `fields` are the host's side, which nodes and the test
//! harness share. `wire` and `form` serve both sides.

pub(crate) mod call;
#[cfg(not(target_arch = "wasm32"))]
pub mod exchange;
#[cfg(not(target_arch = "wasm32"))]
pub mod fields;
pub mod form;
pub(crate) mod messages;
#[cfg(not(target_arch = "wasm32"))]
pub mod stand_ins;
pub mod wire;
