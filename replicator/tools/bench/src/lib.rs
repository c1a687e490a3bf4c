//! `replicator bench`: measures the throughput and latency of a user's module or cluster.
//!
//! The load is a closed loop: each client has a session with one request in flight. The clients share a set of
//! connections to the primary. Latency is measured at the clients.
//!
//! The public modules are the load generator, which the benchmarks of `tests/laboratory` use too.

#![warn(clippy::print_stdout, clippy::print_stderr, reason = "they panic if the output is closed")]

pub mod host;
mod idle;
pub mod load;
pub mod local_cluster_args;
pub mod payload;
pub mod progress;
pub mod random;
pub mod report;
pub mod template;
pub mod threads;
pub mod usage;

use std::{env, path::PathBuf, sync::Arc};

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use futures::future::LocalBoxFuture;
use replicator_cli::{Failure, interface::fetch_interface, output, run_until_signal, status};
use replicator_client::{Client, ClientBuilder, Consistency};
use replicator_cluster::Cluster;
use replicator_proto::replicator::v1::{NodeState, StatusResponse};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;

use self::{
    host::HostInfo,
    load::{DEADLINE, Load, LoadMeasurement, Workload as _},
    local_cluster_args::{LocalClusterArgs, NodeSetup},
    payload::Payload,
    random::SeededRandom,
    report::Report,
};

/// Limit on the size of a request. A cluster's own limit is lower.
const REQUEST_BYTES_MAX: usize = 64 << 20;

#[derive(Debug, Args)]
#[command(
    after_help = "Without --endpoints it starts its own nodes on this computer, with fdatasync before each acknowledgement, and stops
them at the end. On one computer, clients and nodes share its cores: the last columns show how much each used.

  replicator bench --clients 1,64,1024
  replicator bench --clients 64 --query --unary -o json
  replicator bench --module app.wasm --request '{\"add\":{\"name\":\"n{random:1000}\",\"amount\":1}}'
  replicator bench --endpoints n1:7101,n2:7101,n3:7101 --query --request '{\"get\":{\"name\":\"n1\"}}'"
)]
pub struct BenchArgs {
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
    /// The module to run: a file, or the name of a bundled example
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
    #[command(flatten)]
    cluster: LocalClusterArgs,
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

/// Runs the command. The future is boxed so that its code is generated in this crate rather than the caller's.
pub fn run(args: BenchArgs) -> LocalBoxFuture<'static, Result<(), Failure>> {
    raise_file_limit();
    Box::pin(throughput(args))
}

/// Raises this process's limit on file descriptors, for the connections of a load. If that fails, connecting reports
/// the error.
pub fn raise_file_limit() {
    let files = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files });
}

/// Runs loads with different numbers of clients on one cluster.
async fn throughput(args: BenchArgs) -> Result<(), Failure> {
    let report = if args.endpoints.is_empty() {
        let layout = args.cluster.mode.layout(args.nodes)?.with_tls(args.tls.is_some());
        let measuring = async |cluster: &mut Cluster| measure(&args, Some(&*cluster)).await;
        let setup = NodeSetup::new(env::current_exe()?, "", args.cluster.read_module(&args.module)?);
        args.cluster.run(&layout, setup, measuring).await?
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
    let at_primary = builder.clone().endpoints([&first]).deadline(DEADLINE);
    if args.request.is_none() && fetch_interface(&at_primary.clone().build()?).await?.is_some() {
        bail!(r#"a service rejects random bytes; give a call of one of its methods: --request '{{"METHOD":{{…}}}}'"#);
    }
    let work = args.request.map_or(Payload::Random(args.bytes), Payload::Template);
    let bytes = work.request(&mut SeededRandom::new(0, 0), args.query).len();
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
