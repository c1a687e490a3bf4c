//! A cluster of real node processes on this machine, and a load that checks their answers. `demo`, `bench`, `torture`
//! and the end-to-end tests use it.
//!
//! The nodes listen on free ports of 127.0.0.1, and end with this process, even if it crashes. This crate knows them
//! only as a program with gRPC services, so its users don't have to compile a node.

mod cluster;
mod disk;
mod links;
pub mod load;
mod node;
mod ports;
pub mod progress;
mod proxy;
mod wait;

pub use self::{
    cluster::Cluster,
    disk::{SmallDisk, copy_folder},
    links::LinkFault,
    node::NodeProcess,
    ports::free_ports,
    proxy::Proxy,
    wait::{PATIENCE, wait_until, wait_until_within},
};

/// Removes the variables that configure our programs from the environment of `command`. The one for profiles stays, so
/// that the nodes of `dev` and `bench` can be profiled.
pub fn clear_environment(command: &mut std::process::Command) {
    for (key, _) in std::env::vars_os().filter(|(key, _)| key != "REPLICATOR_PERF_MAP") {
        if key.to_str().is_some_and(|key| key.starts_with("REPLICATOR_") || key.starts_with("CHAT_")) {
            command.env_remove(key);
        }
    }
}
