//! The tests of the SDK.
#![forbid(unsafe_code)]

mod harness;
mod topics;
