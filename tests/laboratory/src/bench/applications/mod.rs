//! `laboratory applications`: measures the paths that applications use, and what overload does to them.
//!
//! Each round of each load runs on a fresh cluster. With `--baseline`, rounds alternate between this build and the
//! baseline.

mod calls;
mod listeners;
mod mixed;
mod overload;
mod queries;

use std::{path::PathBuf, sync::Arc};

use anyhow::{Context as _, bail, ensure};
use clap::{Args, ValueEnum};
use replicator_bench::{
    load::{self, LoadMeasurement},
    local_cluster_args::{LocalClusterArgs, NodeSetup},
};
use replicator_cli::{
    Failure,
    output::{self, Format},
};
use replicator_cluster::Cluster;
use replicator_dev::local_cluster::{bundled_module, module_beside};
use replicator_proto::replicator::v1 as pb;

use super::{
    comparison::{Comparison, Figures, quantile_ms},
    state,
    work::{Load, Work},
};
use crate::nodes::replicator_program;

/// A query's fuel limit: enough to compute for several seconds.
const QUERY_FUEL: u64 = 100_000_000_000;
/// Maximum `--seconds` for all loads except `mixed`, because some need a session or an idempotency key per call.
const SECONDS_MAX: u32 = 60;

#[derive(Debug, Args)]
#[command(after_help = "  laboratory applications
  laboratory applications --loads mixed --seconds 600 --rounds 1
  laboratory applications --loads events,live --baseline /opt/old/bin/replicator")]
pub(crate) struct ApplicationsArgs {
    /// The loads to run. Default: all
    #[arg(long, value_enum, value_name = "LOAD,…", value_delimiter = ',')]
    loads: Vec<Scenario>,
    /// Compare with the nodes of another replicator program, such as an earlier release. They run the modules in the
    /// folder `modules` beside it, if it has them
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,
    /// Duration of each measurement in seconds: up to 60, or 3600 for `mixed`
    #[arg(long, value_name = "S", default_value = "3", value_parser = clap::value_parser!(u32).range(1..=3_600))]
    seconds: u32,
    /// How often each load runs
    #[arg(long, value_name = "N", default_value = "3", value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// For `memory`: size of the state in MiB
    #[arg(long, value_name = "MIB", default_value = "768", value_parser = clap::value_parser!(u32).range(2..=900))]
    state_mib: u32,
    /// For `calls`: how many calls with a key come before the measurement
    #[arg(long, value_name = "N", default_value = "100000")]
    keys: u64,
    /// For `events`: number of listeners, each with its own connection
    #[arg(long, value_name = "N", default_value = "1000", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    listeners: u32,
    /// For `live`: number of different live queries
    #[arg(long, value_name = "N", default_value = "10000", value_parser = clap::value_parser!(u32).range(1..=16_000))]
    live_queries: u32,
    /// For `mixed`: number of orders in the shop
    #[arg(long, value_name = "N", default_value = "300000", value_parser = clap::value_parser!(u32).range(1..))]
    orders: u32,
    /// Number of replicas to start: 1, 3 or 5 in majority mode
    #[arg(long, default_value_t = 3, value_name = "N")]
    nodes: usize,
    #[command(flatten)]
    cluster: LocalClusterArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Scenario {
    /// Ten times the requests that the module can execute, beside a quiet client
    Overload,
    /// Writes beside a query of one second
    LongQuery,
    /// A write and a query, with a small and a large state
    Memory,
    /// A service's calls over HTTP: plain ones, with keys, failing ones, and those of a page with a login
    Calls,
    /// Bursts of events to many listeners, over HTTP and gRPC
    Events,
    /// Changes among many live queries
    Live,
    /// Writes of 1,024 clients over streams
    Writes,
    /// A quiet caller of a shop, beside floods of reports and imports, and 1,000 live queries
    Mixed,
}

impl Scenario {
    const fn module(self) -> &'static str {
        match self {
            Self::Overload | Self::LongQuery | Self::Memory => state::MODULE,
            Self::Calls | Self::Events | Self::Live => "tally",
            Self::Writes => "echo",
            Self::Mixed => "shop-tables",
        }
    }

    async fn measure(self, args: &ApplicationsArgs, cluster: &Cluster) -> anyhow::Result<Figures> {
        let (primary, seconds) = (cluster.wait_primary().await?, f64::from(args.seconds));
        match self {
            Self::Overload => overload::measure(cluster, primary, seconds).await,
            Self::LongQuery => queries::long_query(cluster, primary).await,
            Self::Memory => queries::large_memory(cluster, args.state_mib, seconds).await,
            Self::Calls => calls::measure(cluster, primary, args.keys, seconds).await,
            Self::Events => listeners::events(cluster, primary, args.listeners as usize, seconds).await,
            Self::Live => listeners::live_queries(cluster, primary, args.live_queries.into(), args.seconds).await,
            Self::Mixed => mixed::measure(cluster, primary, args.orders, seconds).await,
            Self::Writes => {
                let writes = Load { servers: cluster.pids(), ..Load::new(1_024, seconds, Work::Bytes(128)) };
                let measured = load::run(&writes, &cluster.builder_of(primary), Arc::default()).await?;
                Ok(vec![
                    ("writes, 1,024 clients, stream".to_owned(), "/s", measured.requests_per_sec()),
                    ("writes: CPU of the nodes".to_owned(), "us each", cpu_us_each(&measured)?),
                ])
            }
        }
    }
}

pub(super) async fn run(args: ApplicationsArgs) -> Result<(), Failure> {
    if args.seconds > SECONDS_MAX && args.loads != [Scenario::Mixed] {
        return Err(Failure::Usage(format!("--seconds can be above {SECONDS_MAX} only with --loads mixed")));
    }
    let find = |program: &PathBuf| program.canonicalize().with_context(|| format!("can't find {}", program.display()));
    let baseline = args.baseline.as_ref().map(find).transpose()?;
    let (layout, format) = (args.cluster.mode.layout(args.nodes)?, args.cluster.output.output);
    let limits = pb::Limits { query_fuel: QUERY_FUEL, ..pb::Limits::default() };
    let mut report = None;
    for &scenario in if args.loads.is_empty() { Scenario::value_variants() } else { &args.loads } {
        let mut measure = async |program: Option<&PathBuf>| {
            let own = program.and_then(|program| module_beside(program, scenario.module()).transpose());
            let module = own.unwrap_or_else(|| bundled_module(scenario.module()))?;
            let program = program.cloned().map_or_else(replicator_program, Ok)?;
            let setup = NodeSetup { program, settings: "", module, limits };
            let measuring = async |cluster: &mut Cluster| {
                report.get_or_insert_with(|| new_report(cluster, &args));
                scenario.measure(&args, cluster).await
            };
            args.cluster.run(&layout, setup, measuring).await
        };
        let mut rounds = Vec::new();
        for _ in 0..args.rounds {
            let ours = measure(None).await?;
            rounds.push((ours, if baseline.is_some() { measure(baseline.as_ref()).await? } else { Vec::new() }));
        }
        let report: &mut Comparison = report.as_mut().context("no load has run")?;
        for (ours, theirs) in rounds {
            report.add_round(ours, &theirs);
        }
        report.print_ready(format)?;
    }
    match (format, report) {
        (Format::Json, Some(report)) => report.print(format),
        _ => Ok(()),
    }
}

fn new_report(cluster: &Cluster, args: &ApplicationsArgs) -> Comparison {
    let mut report = Comparison::new(cluster);
    let (nodes, rounds) = (output::count(cluster.len(), "node"), output::count(args.rounds as usize, "round"));
    report.about = format!("{nodes}; medians of {rounds} of {} s", args.seconds);
    report.notes.extend(args.baseline.iter().map(|program| format!("the baseline is {}", program.display())));
    report
}

/// Returns the nodes' total CPU time per request, in microseconds. Fails if any request failed.
pub(super) fn cpu_us_each(measured: &LoadMeasurement) -> anyhow::Result<f64> {
    if let Some(error) = &measured.first_error {
        bail!("{} errors, the first: {error}", measured.errors);
    }
    ensure!(!measured.latency_us.is_empty(), "no request ended in time; give it more --seconds");
    let seconds = measured.server_cpu_seconds.context("can't read the CPU time of the nodes")?;
    Ok(seconds * 1e6 / measured.latency_us.len() as f64)
}
