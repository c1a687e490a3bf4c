//! The commands for trying replicator and for developing a module: `demo` and `dev`.
//!
//! `bench` and the laboratory configure and bootstrap their clusters with [`local_cluster`] too.

#![warn(clippy::print_stdout, clippy::print_stderr, reason = "they panic if the output is closed")]

pub mod cluster_layout;
mod demo;
mod dev;
pub mod local_cluster;
mod node_settings;

use clap::Subcommand;
use futures::future::LocalBoxFuture;
use replicator_cli::Failure;

/// Commands that run a cluster on this machine.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start a cluster with the chat application on this computer to try it out, or watch a scripted demo
    Demo(demo::DemoArgs),
    /// Run the module that you are writing on three nodes, and activate the new version whenever you save
    Dev(dev::DevArgs),
}

impl Command {
    /// Runs the command. The future is boxed so that its code is generated in this crate rather than the caller's.
    pub fn run(self) -> LocalBoxFuture<'static, Result<(), Failure>> {
        Box::pin(async {
            match self {
                Self::Demo(args) => demo::run(args).await,
                Self::Dev(args) => dev::run(args).await,
            }
        })
    }
}

/// Wasm modules embedded in the binary, so that the demo needs no module files. `make embed-chat` updates them.
static EMBEDDED_MODULES: [(&str, &[u8]); 2] =
    [("chat", include_bytes!("../generated/chat.wasm")), ("chat-v1", include_bytes!("../generated/chat-v1.wasm"))];
