//! Starts, bootstraps and stops the local clusters of `demo`, `dev`, `bench` and `torture`.
//!
//! This crate depends on `cli` and `node`, so it is separate from `cluster`, which the end-to-end tests use without
//! them.

pub mod cluster_layout;
pub mod local_cluster;
pub mod node_settings;
