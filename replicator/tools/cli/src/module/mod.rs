//! `replicator module`: creates and checks modules, and uploads, activates and removes them.

pub mod activate;
mod build;
mod check;
mod client;
pub mod diff;
mod differing_parts;
pub mod losses;
pub(crate) mod mixed_values;
mod new;
pub mod nodes;
pub(crate) mod online;
pub(crate) mod store;
pub mod test;
pub mod trial;
pub mod typescript;
pub mod upload;
pub(crate) mod visitors;
mod web;

use std::path::Path;

use clap::Subcommand;
pub use replicator_web::page::Page;

use super::{ClusterArgs, Failure, interface};

#[derive(Debug, Subcommand)]
pub enum ModuleCommand {
    /// Create the folder of a new service, in Rust or TypeScript. `replicator dev` or `replicator demo --module FILE` runs it
    New(new::NewArgs),
    /// Build the module of a service in TypeScript, or link WASI into a module
    Build(build::BuildArgs),
    /// Check a module file without a cluster: whether it is valid and deterministic
    Check(check::CheckArgs),
    /// Generate a typed client for a service, in TypeScript, Python, Rust or Go
    Client(client::ClientArgs),
    /// Embed a folder with a web page in a module, so that the nodes serve it
    Web(web::WebArgs),
    /// Compare a new module with the active one before you activate it: run both over a snapshot and the log after it,
    /// and show the differences
    Diff(diff::DiffArgs),
    /// Upload a module to all replicas, which check and compile it. Doesn't activate it
    Upload(upload::UploadArgs),
    /// List the modules of the replicas: which one is active, since when, and which replicas are ready to run each
    List(ClusterArgs),
    /// Show the methods of the running service, and its events
    Interface(ClusterArgs),
    /// Download a module from the cluster into a file
    Download(store::DownloadArgs),
    /// Activate another module, at the same log index on every replica. If that fails, the active module keeps running
    Activate(activate::ActivateArgs),
    /// Return to the previous module, with the current state. Names the data that it has no place for
    Rollback(activate::RollbackArgs),
    /// Delete an unused module from all replicas
    Remove(store::RemoveArgs),
}

pub async fn run(command: ModuleCommand) -> Result<(), Failure> {
    match command {
        ModuleCommand::New(args) => new::run(args),
        ModuleCommand::Build(args) => build::run(args).await,
        ModuleCommand::Check(args) => check::run(&args),
        ModuleCommand::Client(args) => client::run(args).await,
        ModuleCommand::Web(args) => web::run(args),
        ModuleCommand::Diff(args) => diff::run(args).await,
        ModuleCommand::Upload(args) => upload::run(args).await,
        ModuleCommand::List(args) => store::list(args).await,
        ModuleCommand::Interface(cluster) => interface::run(&cluster).await,
        ModuleCommand::Download(args) => store::download(args).await,
        ModuleCommand::Activate(args) => activate::run(args).await,
        ModuleCommand::Rollback(args) => activate::roll_back(args).await,
        ModuleCommand::Remove(args) => store::remove(args).await,
    }
}

/// Quotes a path for the shell, if necessary.
pub fn quoted(path: &Path) -> String {
    shlex::try_quote(&path.to_string_lossy()).expect("a path from the system has no zero byte").into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_quoted_for_the_shell() {
        for (path, expected) in [
            ("/a/my-app_1.0", "/a/my-app_1.0"),
            ("/My Projects/a", "'/My Projects/a'"),
            ("it's", r#""it's""#),
            ("~", "'~'"),
        ] {
            assert_eq!(quoted(Path::new(path)), expected);
        }
    }
}
