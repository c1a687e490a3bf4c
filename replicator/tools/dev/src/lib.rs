//! The commands for trying replicator and for developing a module: `demo` and `dev`.

#![warn(clippy::print_stdout, clippy::print_stderr, reason = "they panic if the output is closed")]

mod demo;
mod dev;

use bytes::Bytes;
use clap::Subcommand;
use futures::future::LocalBoxFuture;
use replicator_cli::Failure;
use replicator_launcher::local_cluster::{EmbeddedModules, bundled_module_or};

/// Commands that run a cluster on this machine.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start a cluster with the chat application on this computer to try it out, or watch a scripted demo
    Demo(demo::DemoArgs),
    /// Run the module that you are writing on three nodes, and activate the new version whenever you save
    Dev(dev::DevArgs),
}

impl Command {
    /// Runs the command. Boxed, so that it is compiled in this crate, and not in the one that awaits it.
    pub fn run(self) -> LocalBoxFuture<'static, Result<(), Failure>> {
        Box::pin(async {
            match self {
                Self::Demo(args) => demo::run(args).await,
                Self::Dev(args) => dev::run(args).await,
            }
        })
    }
}

/// Modules that are part of this program, so that the demo works without any other files. `make embed-chat` updates
/// them.
pub static EMBEDDED_MODULES: EmbeddedModules =
    &[("chat", include_bytes!("../generated/chat.wasm")), ("chat-v1", include_bytes!("../generated/chat-v1.wasm"))];

/// Returns a version of the chat module. A file next to this program takes precedence over the embedded one.
fn chat_module(name: &str) -> anyhow::Result<Bytes> {
    bundled_module_or(name, EMBEDDED_MODULES)
}
