//! HTTP requests to routes and webhooks. Authors use the types that the crate's root exports.
//!
//! A webhook is one logged call (`webhook`). A route's handler runs in a query (`run`), and changes data by a request
//! that repeats the handler's queries (`call`). `route` is the handler's API in Rust.

pub(crate) mod call;
pub mod form;
mod keys;
pub(crate) mod messages;
pub(crate) mod route;
pub(crate) mod run;
pub(crate) mod webhook;

pub use statemachine_wire::http as wire;

pub use self::run::{Run, hash_token, note_read};
