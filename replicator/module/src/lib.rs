//! Checks and rewrites wasm modules, without running them.
//!
//! ```text
//! bytes ──▶ load (refuse what isn't deterministic) ──▶ data (take it out) ──▶ instrument (count the stack)
//!       ──▶ marking (mark written pages) ──▶ bytes for the engine
//! ```
//!
//! This crate also has the terms that `runtime` and `machine` share: the [`limits`] and [`rules`] under which a module
//! runs, and what can come of it ([`trap`], [`activation`], [`outcome`]).

#![forbid(unsafe_code)]

pub mod activation;
pub mod data;
pub mod description;
pub mod instrument;
pub mod layout;
pub mod limits;
pub mod load;
pub mod marking;
pub mod names;
pub mod outcome;
pub mod parts;
pub mod rules;
pub mod trap;
