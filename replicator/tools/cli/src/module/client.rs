//! `replicator module client`: writes a typed client of a service, in one of four languages.

use std::path::PathBuf;

use anyhow::anyhow;
use clap::{Args, ValueEnum};
use replicator_codegen::{foreign_file, go, python, rust, typescript, write};
use serde_json::json;

use crate::{
    ClusterArgs, Failure, init,
    interface::{self, Interface},
};

#[derive(Debug, Args)]
#[command(
    mut_arg("endpoints", |arg| arg.required(false).help("Client addresses of one or more nodes of a running cluster")),
    mut_arg("tls", |arg| arg.help("Your certificate, if the nodes require one")),
    after_help = "The client uses HTTP, unless --grpc is given. An earlier client in the same folder is overwritten.

Examples:
  replicator module client --lang typescript hall.wasm
  replicator module client --lang python --endpoints 127.0.0.1:7101 --dir clients/python"
)]
pub struct ClientArgs {
    /// The service's module. Default: the active module of the cluster at --endpoints
    #[arg(value_name = "FILE.wasm", required_unless_present = "endpoints")]
    module: Option<PathBuf>,
    /// Language of the generated client
    #[arg(long, value_enum)]
    lang: Language,
    /// The folder to write the client to. Default: APP-client
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Generate a Rust client with asynchronous methods, which uses gRPC. REPLICATOR is a checkout of replicator, or
    /// the URL of its Git repository: the client needs the crate replicator-client
    #[arg(long, value_name = "REPLICATOR")]
    grpc: Option<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Language {
    Typescript,
    Python,
    Rust,
    Go,
}

pub(super) async fn run(args: ClientArgs) -> Result<(), Failure> {
    let interface = match &args.module {
        Some(module) => Interface::of(&init::read_module(module, args.cluster.format())?)?,
        None => interface::fetch_interface(&args.cluster.client()?).await?,
    };
    let interface = interface.ok_or_else(|| {
        anyhow!(
            "this module doesn't say which methods it has: the crate `service` has it say so, or see docs/reference/guest-abi.md"
        )
    })?;
    let files = match (args.lang, &args.grpc) {
        (Language::Rust, Some(replicator)) => rust::grpc_files(&interface, replicator),
        (_, Some(_)) => return Err(Failure::Usage("--grpc is for clients in Rust only".to_owned())),
        (Language::Typescript, None) => typescript::files(&interface),
        (Language::Python, None) => python::files(&interface),
        (Language::Rust, None) => rust::files(&interface),
        (Language::Go, None) => go::files(&interface),
    };
    let dir = args.dir.unwrap_or_else(|| format!("{}-client", interface.app).into());
    if let Some(file) = foreign_file(&dir, &files) {
        return Err(Failure::Usage(format!(
            "{} is there already, and of no client: give another folder with --dir",
            file.display()
        )));
    }
    write(&dir, &files)?;
    let names: Vec<&str> = files.iter().map(|(name, _)| name.as_str()).collect();
    let json =
        json!({ "dir": dir.display().to_string(), "files": names, "app": interface.app, "version": interface.version });
    args.cluster.print(json, || {
        format!("wrote a client of {} {} to {}: {}", interface.app, interface.version, dir.display(), names.join(", "))
    })
}
