//! The commands that measure and test a cluster: `bench` and `torture`.

#![warn(clippy::print_stdout, clippy::print_stderr, reason = "they panic if the output is closed")]

mod bench;
mod gap;
mod progress;
mod random;
mod torture;

use clap::Subcommand;
use futures::future::LocalBoxFuture;
use replicator_cli::Failure;
use replicator_launcher::local_cluster::EmbeddedModules;

/// Commands that measure and test a cluster.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Measure the throughput and latency of a cluster
    #[command(display_order = 100)]
    Bench(Box<bench::BenchArgs>),
    /// Kill and stop nodes under load, and account for every request afterwards
    #[command(display_order = 100)]
    Torture(torture::TortureArgs),
}

impl Command {
    /// Runs the command. `bench --module` may name one of the `embedded` modules. The future is boxed so that its code
    /// is generated in this crate rather than the caller's.
    pub fn run(self, embedded: EmbeddedModules) -> LocalBoxFuture<'static, Result<(), Failure>> {
        Box::pin(async move {
            match self {
                Self::Bench(args) => bench::run(*args, embedded).await,
                Self::Torture(args) => torture::run(args).await,
            }
        })
    }
}
