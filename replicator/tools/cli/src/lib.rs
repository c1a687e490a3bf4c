//! The commands of `replicator` for operators and module authors, and the one that runs a node.

#![warn(clippy::print_stdout, clippy::print_stderr, reason = "they panic if the output is closed")]

pub mod app_config;
mod backup;
mod call;
mod certificates;
pub mod chain;
pub mod code_cache;
pub mod confirmation;
mod connections;
mod erase;
pub mod export;
pub mod failure;
mod fetches;
mod import;
pub mod init;
pub mod interface;
mod limits;
mod listen;
mod log;
mod log_writer;
mod logout;
pub mod logs;
mod member;
mod metrics;
pub mod module;
pub mod new_file;
mod node;
mod old_logins;
pub mod output;
mod perf_map;
mod recover;
mod replay;
mod signals;
mod snapshot;
mod sql;
pub mod status;
mod stopped;
mod timers;
mod upgrade;
mod watch;
mod workflows;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use futures::future::LocalBoxFuture;
use replicator_client::{Client, ClientBuilder};
use replicator_environment::Environment;
use replicator_terminal::list;
use serde_json::Value;

pub use self::{
    failure::Failure,
    node::{CLOCK_AHEAD, FLUSH_DELAY},
    signals::run_until_signal,
};
use self::{output::Format, status::NodeSurvey};

/// The commands for operators and module authors.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run one node
    Node(node::NodeArgs),
    /// Run a witness: a voter of a chain's configuration group, without application data
    Witness(node::NodeArgs),
    /// Create a cluster from running blank nodes
    Init(init::InitArgs),
    /// Show the state of a cluster's nodes
    Status(status::StatusArgs),
    /// Show the metrics of a cluster's nodes
    Metrics(metrics::MetricsArgs),
    /// Execute a request, exactly once
    Call(call::CallArgs),
    /// Read the state without changing it
    Query(call::query::QueryArgs),
    /// Print the events of topics as they arrive
    Listen(listen::ListenArgs),
    /// Print the module's log lines and faults, from all nodes
    Logs(logs::LogsArgs),
    /// Run SQL on the module's tables: of a running cluster, of a backup, or as of a time
    Sql(sql::SqlArgs),
    /// Write the module's data as JSON lines, CSV or a SQLite file: of a running cluster, of a backup, or as of a time
    Export(export::ExportArgs),
    /// Fill the module's tables from a SQLite file, or one table from a CSV file
    Import(import::ImportArgs),
    /// Add, remove or replace nodes, or change the primary
    #[command(subcommand)]
    Member(member::MemberCommand),
    /// Replace the module that the cluster runs: upload another one, activate it, or roll back. Also checks and
    /// compares modules, and creates new ones
    #[command(subcommand)]
    Module(module::ModuleCommand),
    /// Show or replace the application's configuration
    AppConfig(app_config::command::AppConfigArgs),
    /// Show or change the limits of the module and of sessions
    Limits(limits::LimitsArgs),
    /// Remove the traces of deleted data from the state, so that new backups lack them, and give unused memory back
    Erase(erase::EraseArgs),
    /// Log a user out in all browsers
    Logout(logout::LogoutArgs),
    /// List the module's requests to other servers that have no response yet, give some up, or release held ones
    Fetches(fetches::FetchesArgs),
    /// List the timers of a service, with their failures, or end one
    Timers(timers::TimersArgs),
    /// List the runs of a service's workflows, show the steps of one, or cancel it
    Workflows(workflows::WorkflowsArgs),
    /// Check whether the cluster has this program's wasm engine. If not, and you confirm, stop all replicas to switch
    Upgrade(upgrade::UpgradeArgs),
    /// Back up a cluster every second to S3 or a folder, verify the backup, and restore any time from it
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Create and list images of a node's state, save one as a snapshot file, and restore it into a new cluster
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// List what users have asked for and who has changed the cluster, check a stopped node's data directory for
    /// corruption, or print its log
    #[command(subcommand)]
    Log(log::LogCommand),
    /// Replay a log offline: show the state at any index, find out why an answer was wrong, and make a test of it
    Replay(replay::ReplayArgs),
    /// Create and revoke certificates for nodes, operators and clients
    #[command(subcommand)]
    Certificates(certificates::CertificatesCommand),
    /// Recover a cluster from one node's data directory after too many other nodes are lost. Writes that it lacks are
    /// lost
    Recover(recover::RecoverArgs),
}

/// The cluster to use, and the output format.
#[derive(Debug, Clone, Args)]
pub struct ClusterArgs {
    /// Client addresses of one or more nodes
    #[arg(long, env = "REPLICATOR_ENDPOINTS", value_name = "HOST:PORT,…", value_delimiter = ',', required = true)]
    endpoints: Vec<String>,
    /// Your certificate, if the nodes require one: a PEM file with its key and the authority's certificate, or a folder
    /// with such files
    #[arg(long, env = "REPLICATOR_TLS", value_name = "PATH")]
    tls: Option<PathBuf>,
    #[command(flatten)]
    output: Output,
}

/// A stopped node's folder, and the output format.
#[derive(Debug, Args)]
pub struct FolderArgs {
    /// The node's data directory
    #[arg(long, env = "REPLICATOR_DATA_DIR", value_name = "DIR")]
    data_dir: PathBuf,
    #[command(flatten)]
    output: Output,
}

impl ClusterArgs {
    pub const fn new(endpoints: Vec<String>, tls: Option<PathBuf>) -> Self {
        Self { endpoints, tls, output: Output { output: Format::Table } }
    }

    /// Returns the configured endpoints, without whitespace and empty entries.
    pub fn endpoints(&self) -> impl Iterator<Item = &str> {
        self.endpoints.iter().flat_map(|endpoint| list(endpoint))
    }

    /// Returns the path of the caller's certificate.
    pub fn tls(&self) -> Option<&Path> {
        self.tls.as_deref()
    }

    fn builder(&self) -> ClientBuilder {
        let builder = Client::builder().endpoints(self.endpoints());
        match &self.tls {
            Some(path) => builder.tls(path),
            None => builder,
        }
    }

    fn client(&self) -> replicator_client::Result<Client> {
        self.builder().build()
    }

    /// Returns a client, and the status of all known nodes.
    async fn survey(&self) -> replicator_client::Result<(Client, Vec<NodeSurvey>)> {
        let client = self.client()?;
        let nodes = status::try_survey(&client).await?;
        Ok((client, nodes))
    }

    /// Returns a client, and the nodes in order of preference. If a node is `named`, the search waits for its status
    /// too.
    async fn find_nodes(&self, named: Option<&str>) -> replicator_client::Result<(Client, Vec<NodeSurvey>)> {
        let client = self.client()?;
        let nodes = status::find_nodes(&client, named).await?;
        Ok((client, nodes))
    }

    /// Tries `call` on each replica in turn. Moves on after `Unavailable`, because another replica may reach a primary.
    async fn call_any_replica<T>(
        &self,
        call: impl AsyncFn(module::nodes::Admin) -> Result<tonic::Response<T>, tonic::Status>,
    ) -> Result<T, Failure> {
        let (client, nodes) = self.find_nodes(None).await?;
        let mut refused = None;
        for (endpoint, _) in status::answers(&nodes).filter(|(_, status)| !status.witness) {
            match call(client.admin(endpoint).await?).await {
                Err(status) if status.code() == tonic::Code::Unavailable => refused = Some(status),
                answer => return Ok(answer?.into_inner()),
            }
        }
        Err(refused.map_or_else(|| anyhow::anyhow!("no replica responds").into(), Failure::from))
    }

    pub const fn format(&self) -> Format {
        self.output.output
    }

    /// Prints the result of a command: `json` for programs, `text` for people.
    pub fn print(&self, json: Value, text: impl FnOnce() -> String) -> Result<(), Failure> {
        output::print(self.output.output, json, text)
    }
}

/// One node of a cluster.
#[derive(Debug, Args)]
pub struct NodeNameArgs {
    /// The node's name
    #[arg(value_name = "NODE")]
    node: String,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The output format.
#[derive(Debug, Clone, Copy, Args)]
pub struct Output {
    /// A table for people, or JSON for programs
    #[arg(short, long, value_enum, default_value_t = Format::Table, value_name = "FORMAT")]
    pub output: Format,
}

impl Command {
    /// Runs the command. `environment` provides a node's clock, entropy and network. The future is boxed so that it is
    /// compiled in this crate, and not in the caller's.
    pub fn run(self, environment: Environment) -> LocalBoxFuture<'static, Result<(), Failure>> {
        Box::pin(async {
            match self {
                Self::Node(args) => node::run(args, false, environment).await,
                Self::Witness(args) => node::run(args, true, environment).await,
                Self::Init(args) => init::run(args).await,
                Self::Status(args) => status::run(args).await,
                Self::Metrics(args) => metrics::run(args).await,
                Self::Call(args) => call::run(args).await,
                Self::Query(args) => call::query::run(args).await,
                Self::Listen(args) => listen::run(args).await,
                Self::Logs(args) => logs::run(args).await,
                Self::Sql(args) => sql::run(args).await,
                Self::Export(args) => export::run(args).await,
                Self::Import(args) => import::run(args).await,
                Self::Member(command) => member::run(command).await,
                Self::Module(command) => module::run(command).await,
                Self::AppConfig(args) => app_config::command::run(args).await,
                Self::Limits(args) => limits::run(args).await,
                Self::Erase(args) => erase::run(args).await,
                Self::Logout(args) => logout::run(args).await,
                Self::Fetches(args) => fetches::run(args).await,
                Self::Timers(args) => timers::run(args).await,
                Self::Workflows(args) => workflows::run(args).await,
                Self::Upgrade(args) => upgrade::run(args).await,
                Self::Backup(command) => backup::run(command).await,
                Self::Snapshot(command) => snapshot::run(command).await,
                Self::Log(command) => log::run(command).await,
                Self::Replay(args) => replay::run(&args).await,
                Self::Certificates(command) => certificates::run(command),
                Self::Recover(args) => recover::run(args).await,
            }
        })
    }
}
