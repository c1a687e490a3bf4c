//! A local cluster of real node processes, with proxies that inject faults into their links. Used by `demo`, `dev`,
//! `bench`, the laboratory and the end-to-end tests.
//!
//! The nodes listen on free ports of 127.0.0.1, and exit with this process, even if it crashes. This crate only spawns
//! the node binary and calls its gRPC services, so dependents don't have to compile the node.

mod cluster;
mod links;
mod node;
mod ports;
mod proxy;
mod wait;

use replicator_client::OperatorSecret;

pub use self::{
    cluster::Cluster,
    links::LinkFault,
    node::NodeProcess,
    ports::free_ports,
    proxy::Proxy,
    wait::{DEFAULT_TIMEOUT, wait_until, wait_until_within},
};

/// Removes the `REPLICATOR_*` and `CHAT_*` variables from the environment of `command`. Keeps `REPLICATOR_PERF_MAP`, so
/// that the nodes of `dev` and `bench` can be profiled, and the path of the operators' secret, which this process must
/// share with its nodes.
pub fn clear_environment(command: &mut std::process::Command) {
    let is_kept = |key: &std::ffi::OsStr| key == "REPLICATOR_PERF_MAP" || key == OperatorSecret::FILE_VARIABLE;
    for (key, _) in std::env::vars_os().filter(|(key, _)| !is_kept(key)) {
        if key.to_str().is_some_and(|key| key.starts_with("REPLICATOR_") || key.starts_with("CHAT_")) {
            command.env_remove(key);
        }
    }
}
