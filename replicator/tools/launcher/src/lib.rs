//! Starts, founds and stops the local clusters of `demo`, `dev`, `bench` and `torture`.
//!
//! This needs `cli` and `node`, so it isn't part of `cluster`, which the end-to-end tests use without them.

pub mod cluster_layout;
pub mod local_cluster;
pub mod node_settings;
