//! Validates and instruments wasm modules, without running them.
//!
//! ```text
//! bytes ──▶ load (reject nondeterminism) ──▶ data (split off data segments) ──▶ instrument (limit the stack)
//!       ──▶ marking (track dirty pages) ──▶ bytes for the wasm engine
//! ```
//!
//! This crate also defines the types that `runtime` and `machine` share: the [`limits`] and [`rules`] under which a
//! module runs, and the results of running it ([`trap`], [`activation`], [`outcome`]).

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
