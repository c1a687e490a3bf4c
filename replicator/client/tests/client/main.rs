//! Tests the client against fake nodes with scripted faults.
#![allow(clippy::unwrap_used, reason = "clippy.toml allows it in test functions, but not in their helpers")]

mod execute;
mod fake;
mod late;
mod live;
mod pipeline;
mod query;
mod streams;
mod subscribe;
mod votes;
