//! `replicator bench`: measures throughput and latency.
//!
//! The load is a closed loop: each client has a session with one request in flight. The clients share a set of
//! connections to the primary. Latency is measured at the clients.

mod against;
mod applications;
mod bank;
mod chart;
mod comparison;
mod distance;
mod failover;
mod idle;
mod images;
mod lag;
mod load;
mod local_cluster_args;
mod machine;
mod plain;
mod replay;
mod report;
mod soak;
mod state;
mod swap;
mod tables;
mod template;
mod threads;
mod traps;
mod typescript;
mod watchers;
mod write_cost;

use std::{path::PathBuf, sync::Arc};

use anyhow::{Context as _, anyhow, bail};
use clap::{Args, Subcommand};
use replicator_cli::{Failure, output, run_until_signal, status};
use replicator_client::{Client, ClientBuilder, Consistency};
use replicator_cluster::Cluster;
use replicator_launcher::local_cluster::EmbeddedModules;
use replicator_proto::replicator::v1::{NodeState, StatusResponse};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;

use self::{
    against::OtherProgram,
    load::{DEADLINE, Load, LoadMeasurement, Work},
    local_cluster_args::LocalClusterArgs,
    machine::HostInfo,
    report::Report,
};

/// Limit on the size of a request. A cluster's own limit is lower.
const REQUEST_BYTES_MAX: usize = 64 << 20;

/// Minimum size of a request to the journal module: it contains the writer's name and a number.
const JOURNAL_BYTES_MIN: usize = 64;

#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Without --endpoints it starts its own nodes on this computer, with fdatasync before each acknowledgement, and stops
them at the end. On one computer, clients and nodes share its cores: the last columns show how much each used.

  replicator bench --clients 1,64,1024
  replicator bench --clients 64 --query --unary -o json
  replicator bench --against postgres --seconds 3 --rounds 5
  replicator bench --against etcd,nats,zookeeper --seconds 1
  replicator bench images --state-mib 512"
)]
pub struct BenchArgs {
    #[command(subcommand)]
    experiment: Option<Experiment>,
    /// Number of clients, each with one request in flight. Several numbers run several loads on the same cluster
    #[arg(long, value_name = "N,…", value_delimiter = ',', default_value = "64", value_parser = clap::value_parser!(u32).range(1..=50_000))]
    clients: Vec<u32>,
    /// Size of each request in bytes
    #[arg(long, value_name = "B", default_value_t = 128, value_parser = request_bytes)]
    bytes: usize,
    /// Send this text instead of random bytes, such as a call of a service. {random:N} becomes a number below N
    #[arg(long, value_name = "TEXT", value_parser = template::Template::parse, conflicts_with = "bytes")]
    request: Option<&'static template::Template>,
    /// Duration of the measurement in seconds, after one second to warm up
    #[arg(long, value_name = "S", default_value = "6", value_parser = clap::value_parser!(u32).range(1..=3_600))]
    seconds: u32,
    /// The module to run: the name of a bundled one (echo, journal), or a file
    #[arg(long, value_name = "NAME|FILE.wasm", default_value = "echo")]
    module: String,
    /// Use a unary call for each request, instead of streams
    #[arg(long)]
    unary: bool,
    /// Send queries instead of writes
    #[arg(long)]
    query: bool,
    #[command(flatten)]
    idle: idle::Idle,
    /// Consistency of the queries
    #[arg(long, value_enum, default_value_t = Reads::Linearizable, requires = "query")]
    consistency: Reads,
    /// Connections that the clients share
    #[arg(long, value_name = "N", default_value = "4", value_parser = clap::value_parser!(u32).range(1..=50_000))]
    connections: u32,
    /// Number of replicas to start: 1, 3 or 5 in majority mode
    #[arg(long, default_value_t = 3, value_name = "N", conflicts_with = "endpoints")]
    nodes: usize,
    /// Client addresses of a running cluster, to use instead of a new one
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', conflicts_with = "data_dir")]
    endpoints: Vec<String>,
    /// Use TLS, with generated certificates. With --endpoints, use the certificate at PATH
    #[arg(long, value_name = "PATH")]
    tls: Option<Option<PathBuf>>,
    /// Compare with other systems, which are started on this computer too. Runs a fixed set of loads, and takes some
    /// minutes
    #[arg(long, value_enum, value_name = "PROGRAM,…", value_delimiter = ',', conflicts_with_all = ["endpoints", "clients", "bytes", "unary", "query", "tls"])]
    against: Vec<OtherProgram>,
    /// With --against: how often each load runs on each system, in turn
    #[arg(long, value_name = "N", default_value = "9", requires = "against", value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// With --against: run only the loads whose names contain this text, such as "64 clients". May be repeated
    #[arg(long, value_name = "TEXT", requires = "against")]
    only: Vec<String>,
    /// With --against: also compare with the nodes of another replicator program, such as an earlier release. They run
    /// the modules in the folder `modules` beside it
    #[arg(long, value_name = "PROGRAM", requires = "against")]
    baseline: Option<PathBuf>,
    /// With --against: also draw the rates as a bar chart into this file, which is replaced
    #[arg(long, value_name = "FILE.svg", requires = "against")]
    chart: Option<PathBuf>,
    #[command(flatten)]
    cluster: LocalClusterArgs,
}

/// Further measurements. Each starts its own cluster.
#[derive(Debug, Subcommand)]
enum Experiment {
    /// Measure the paths that applications use: overload, long queries, HTTP calls, events and live queries
    Applications(applications::ApplicationsArgs),
    /// Measure ordinary queries on tables: live queries, long pages, built statements and Drizzle
    Tables(tables::TablesArgs),
    /// Measure what images cost clients and nodes, and how fast they are written and transferred
    Images(images::ImagesArgs),
    /// Measure how fast a restarted node applies its log
    Replay(replay::ReplayArgs),
    /// Measure what a follower costs the clients while it catches up after a pause or the loss of its disk
    Lag(lag::LagArgs),
    /// Measure what requests that trap cost other clients
    Traps(traps::TrapsArgs),
    /// Measure how long the activation of another module delays clients
    Swap(swap::SwapArgs),
    /// Measure how much disk space a node uses over millions of entries
    Soak(soak::SoakArgs),
    /// Measure how soon writes continue after the death of the primary when disks are slow, beside etcd
    Failover(failover::FailoverArgs),
    /// Measure latency, throughput and elections when the nodes are far apart, beside etcd
    Distance(distance::DistanceArgs),
}

/// The consistency of queries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Reads {
    /// Answers include everything that was acknowledged before the query began
    Linearizable,
    /// Answers include everything that the connection has seen before
    Session,
    /// Answers include what the node has applied so far
    Local,
}

impl Reads {
    fn consistency(self) -> (Consistency, &'static str) {
        match self {
            Self::Linearizable => (Consistency::Linearizable, "linearizable"),
            Self::Session => (Consistency::Session, "session"),
            Self::Local => (Consistency::Local, "local"),
        }
    }
}

/// Parses a request size. A cluster's own limit may be lower.
fn request_bytes(text: &str) -> Result<usize, String> {
    let bytes = text.parse().ok().filter(|&bytes| bytes <= REQUEST_BYTES_MAX);
    bytes.ok_or_else(|| format!("expected a number of bytes, at most {REQUEST_BYTES_MAX}"))
}

pub(crate) async fn run(mut args: BenchArgs, embedded: EmbeddedModules) -> Result<(), Failure> {
    args.cluster.embedded = embedded;
    // Raise the file descriptor limit for the connections. If that fails, connecting reports the error.
    let files = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files });
    match args.experiment.take() {
        None if !args.against.is_empty() => against::run(&args).await,
        None => throughput(args).await,
        Some(Experiment::Applications(args)) => applications::run(args).await,
        Some(Experiment::Tables(args)) => tables::run(args).await,
        Some(Experiment::Images(args)) => images::run(args).await,
        Some(Experiment::Replay(args)) => replay::run(args, embedded).await,
        Some(Experiment::Lag(args)) => lag::run(args).await,
        Some(Experiment::Traps(args)) => traps::run(args).await,
        Some(Experiment::Swap(args)) => swap::run(args).await,
        Some(Experiment::Soak(args)) => soak::run(args).await,
        Some(Experiment::Failover(args)) => failover::run(args).await,
        Some(Experiment::Distance(args)) => distance::run(args).await,
    }
}

/// Runs loads with different numbers of clients on one cluster.
async fn throughput(args: BenchArgs) -> Result<(), Failure> {
    if args.module == "journal" && args.bytes < JOURNAL_BYTES_MIN {
        return Err(Failure::Usage(too_short_for_a_journal()));
    }
    let report = if args.endpoints.is_empty() {
        let layout = args.cluster.mode.layout(args.nodes)?.with_tls(args.tls.is_some());
        let measuring = async |cluster: &mut Cluster| measure(&args, Some(&*cluster)).await;
        args.cluster.run(&layout, "", &args.module, measuring).await?
    } else {
        run_until_signal(measure(&args, None)).await??
    };
    report.print(args.cluster.output.output)?;
    match report.runs.iter().find(|run| run.latency_us.is_empty()) {
        Some(LoadMeasurement { clients, first_error, .. }) => Err(Failure::Failed(anyhow!(
            "no request of {clients} clients succeeded: {}",
            first_error.as_deref().unwrap_or("none ended in time; give it more --seconds")
        ))),
        None => Ok(()),
    }
}

fn too_short_for_a_journal() -> String {
    format!("a request to the journal takes at least {JOURNAL_BYTES_MIN} bytes; give it more --bytes")
}

async fn measure(args: &BenchArgs, own: Option<&Cluster>) -> anyhow::Result<Report> {
    let servers = own.map(Cluster::pids).unwrap_or_default();
    let endpoints = own.map_or_else(|| args.endpoints.clone(), Cluster::replica_endpoints);
    let builder = match (own, &args.tls) {
        (Some(own), _) => own.builder(),
        (None, Some(Some(tls))) => Client::builder().tls(tls),
        (None, Some(None)) => bail!("with --endpoints, --tls wants the path of your certificate"),
        (None, None) => Client::builder(),
    };
    let machine = HostInfo::here(own.map(Cluster::dir));
    let (consistency, consistency_name) = args.consistency.consistency();
    let (first, status) = primary(&builder, &endpoints).await?;
    let work = match (args.request, status.module_description.starts_with("app=journal ")) {
        (Some(template), _) => Work::Template(template),
        (None, true) if args.bytes < JOURNAL_BYTES_MIN => bail!("{}", too_short_for_a_journal()),
        (None, true) => Work::Journal(args.bytes),
        (None, false) => Work::Bytes(args.bytes),
    };
    let bytes = args.request.map_or(args.bytes, |_| load::Requests::new(work, "", 0).next(args.query).len());
    // If this command has started the cluster, describe its mode by the flags, which say more than the node's status.
    let mode = match &own {
        Some(_) => args.cluster.mode.layout(args.nodes).map_or(status.mode, |layout| layout.to_string()),
        None => status.mode,
    };
    let transport = match (args.query, args.unary) {
        (false, false) => "ExecuteStream",
        (false, true) => "Execute",
        (true, false) => "QueryStream",
        (true, true) => "Query",
    };
    let (module, nodes) = (status.module_description, status.members.len());
    let threads = tokio::runtime::Handle::current().metrics().num_workers();
    let mut report = Report {
        notes: machine.warnings(),
        machine,
        about: format!(
            "{transport}{} of {} bytes to {module}, {} in mode {mode}, {}; the load has {}",
            if args.query { format!(" ({consistency_name})") } else { String::new() },
            bytes,
            output::count(nodes, "node"),
            output::count(args.connections as usize, "connection"),
            output::count(threads, "thread"),
        ),
        settings: json!({
            "mode": mode,
            "transport": transport,
            "consistency": args.query.then_some(consistency_name),
            "module": module,
            "nodes": nodes,
            "bytes": bytes,
            "connections": args.connections,
            "client_threads": threads,
        }),
        runs: Vec::new(),
    };
    let at_primary = builder.clone().endpoints([&first]).deadline(DEADLINE);
    let _listening = args.idle.open(&at_primary, &servers, &mut report.notes).await?;
    for clients in &args.clients {
        let clients = *clients as usize;
        let (before, _) = primary(&builder, &endpoints).await?;
        let load = Load {
            query: args.query.then_some(consistency),
            unary: args.unary,
            connections: args.connections as usize,
            servers: servers.clone(),
            primary: own.and_then(|own| own.iter().find(|node| node.client_address == before)?.pid()),
            ..Load::new(clients, args.seconds.into(), work)
        };
        report.runs.push(load::run(&load, &builder.clone().endpoints([&before]), Arc::default()).await?);
        let (after, _) = primary(&builder, &endpoints).await?;
        if after != before {
            report.notes.push(format!("the primary moved while {clients} clients measured: from {before} to {after}"));
        }
    }
    if let Some(own) = own
        .filter(|_| args.clients.contains(&1) && !args.query && !args.unary && bytes <= write_cost::REQUEST_BYTES_MAX)
    {
        report.notes.extend(write_cost::check(own, work).await);
    }
    Ok(report)
}

/// Finds the primary, and returns its address and status.
async fn primary(builder: &ClientBuilder, endpoints: &[String]) -> anyhow::Result<(String, StatusResponse)> {
    let client = builder.clone().endpoints(endpoints.iter().cloned()).build()?;
    let mut nodes = status::survey(&client, endpoints).await.into_iter();
    let leader = nodes.find_map(|node| {
        let status = node.status.ok().filter(|status| status.state() == NodeState::Primary)?;
        Some((node.endpoint, status))
    });
    leader.context("no primary is known now; `replicator status` tells why")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_size_is_limited() {
        assert_eq!(request_bytes("0"), Ok(0));
        assert_eq!(request_bytes("67108864"), Ok(REQUEST_BYTES_MAX));
        for bad in ["67108865", "18446744073709551615", "99999999999999999999", "-1", "1k", ""] {
            assert!(request_bytes(bad).is_err(), "{bad:?} was accepted");
        }
    }
}
