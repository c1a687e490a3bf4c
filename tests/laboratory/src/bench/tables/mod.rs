//! `laboratory tables`: measures ordinary queries of a service in TypeScript, `tests/modules/orders`.
//!
//! Each load runs on a fresh cluster of one node. With `--baseline`, its rounds alternate with those on a second one.

mod loads;

use std::{
    fmt::Write as _,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use bytes::Bytes;
use clap::{Args, ValueEnum};
use replicator_bench::local_cluster_args::{LocalClusterArgs, NodeSetup};
use replicator_cli::{
    Failure,
    output::{self, Format},
    run_until_signal,
};
use replicator_cluster::{Cluster, free_ports};

use self::loads::Target;
use super::{
    clusters::start_baseline,
    comparison::{Comparison, Figures},
    typescript,
};
use crate::nodes::replicator_program;

const APP: &str = include_str!("../../../../modules/orders/app.ts");
const DRIZZLE_APP: &str = include_str!("../../../../modules/orders/drizzle-app.ts");
const DRIZZLE_DRIVER: &str = include_str!("../../../../e2e/tests/typescript/drizzle/db.ts");
const SCHEMA: &str = include_str!("../../../../modules/orders/migrations/001_orders.sql");
/// Number of tables in [`SCHEMA`].
const TABLES: usize = 3;
/// Number of tables for [`Scenario::LargeSchema`].
const LARGE_SCHEMA_TABLES: usize = 300;

#[derive(Debug, Args)]
#[command(after_help = "  laboratory tables
  laboratory tables --loads pages,writer --baseline /opt/old/bin/replicator
  laboratory tables --loads drizzle --node-modules node_modules")]
pub(crate) struct TablesArgs {
    /// The loads to run. Default: all, but `drizzle` only with --node-modules
    #[arg(long, value_enum, value_name = "LOAD,…", value_delimiter = ',')]
    loads: Vec<Scenario>,
    /// Compare with a node of another replicator program, such as an earlier release. It builds the service itself
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,
    /// Duration of each measurement in seconds
    #[arg(long, value_name = "S", default_value = "1", value_parser = clap::value_parser!(u32).range(1..=60))]
    seconds: u32,
    /// How often each load runs
    #[arg(long, value_name = "N", default_value = "3", value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// For `live`: number of customers who watch their orders
    #[arg(long, value_name = "N", default_value = "10000", value_parser = clap::value_parser!(u64).range(1..=16_000))]
    watchers: u64,
    /// For `drizzle`: a folder in which npm has installed drizzle-orm
    #[arg(long, value_name = "DIR")]
    node_modules: Option<PathBuf>,
    #[command(flatten)]
    cluster: LocalClusterArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Scenario {
    /// How many of 1,000 live queries on one table a write evaluates
    Evaluations,
    /// 100 writes a second to a table, whose rows many customers watch
    Live,
    /// Pages of 50 to 1,000 rows with texts
    Pages,
    /// A lone writer beside 64 readers of long pages
    Writer,
    /// A look-up by a fixed statement and by a built one, with 3 tables
    Statements,
    /// The same with 300 tables
    LargeSchema,
    /// A look-up through Drizzle
    Drizzle,
}

impl Scenario {
    /// Lets `program` build the service for this load.
    async fn build_module(self, program: &Path, node_modules: Option<&Path>) -> anyhow::Result<Bytes> {
        let mut schema = SCHEMA.to_owned();
        for table in (TABLES..LARGE_SCHEMA_TABLES).filter(|_| self == Self::LargeSchema) {
            writeln!(schema, "create table other{table} (id integer primary key, owner integer, name text unique);")?;
            writeln!(schema, "create index owners{table} on other{table} (owner);")?;
        }
        let app = if self == Self::Drizzle { DRIZZLE_APP } else { APP };
        let files = [("app.ts", app), ("db.ts", DRIZZLE_DRIVER), ("migrations/001_orders.sql", &schema)];
        typescript::build(program, &files, node_modules).await
    }

    async fn measure(self, target: &Target<'_>, watchers: u64) -> anyhow::Result<Figures> {
        match self {
            Self::Evaluations => target.count_evaluations().await,
            Self::Live => target.measure_live_queries(watchers).await,
            Self::Pages => target.measure_pages().await,
            Self::Writer => target.measure_writer().await,
            Self::Statements => target.measure_statements(TABLES).await,
            Self::LargeSchema => target.measure_statements(LARGE_SCHEMA_TABLES).await,
            Self::Drizzle => target.measure_drizzle().await,
        }
    }
}

pub(super) async fn run(mut args: TablesArgs) -> Result<(), Failure> {
    for path in [&mut args.baseline, &mut args.node_modules].into_iter().flatten() {
        *path = path.canonicalize().with_context(|| format!("can't find {}", path.display()))?;
    }
    let can_run = |scenario: &Scenario| *scenario != Scenario::Drizzle || args.node_modules.is_some();
    if !args.loads.iter().all(can_run) {
        return Err(Failure::Usage("the load `drizzle` needs --node-modules, a folder with drizzle-orm".to_owned()));
    }
    let scenarios = if args.loads.is_empty() { Scenario::value_variants() } else { &args.loads };
    let mut report = None;
    for scenario in scenarios.iter().copied().filter(can_run) {
        compare(scenario, &args, &mut report).await?;
    }
    match (args.cluster.output.output, report) {
        (Format::Json, Some(report)) => report.print(Format::Json),
        _ => Ok(()),
    }
}

/// Runs all rounds of `scenario`, and prints their figures.
async fn compare(scenario: Scenario, args: &TablesArgs, report: &mut Option<Comparison>) -> Result<(), Failure> {
    let (layout, program) = (args.cluster.mode.layout(1)?, replicator_program()?);
    let module = run_until_signal(scenario.build_module(&program, args.node_modules.as_deref())).await??;
    let metrics_ports = free_ports(2)?;
    let settings = |side: usize| format!("metrics_address = \"127.0.0.1:{}\"\n", metrics_ports[side]);
    let measuring = async |cluster: &mut Cluster| {
        let mut baseline = None;
        if let Some(program) = &args.baseline {
            let module = scenario.build_module(program, args.node_modules.as_deref()).await?;
            baseline = Some(start_baseline(program, &module, &layout, &settings(1), cluster).await?);
        }
        let report = report.get_or_insert_with(|| new_report(cluster, args));
        let measure = async |cluster: &Cluster, side: usize| {
            let target = Target { cluster, metrics_port: metrics_ports[side], seconds: args.seconds };
            scenario.measure(&target, args.watchers).await
        };
        for _ in 0..args.rounds {
            let ours = measure(cluster, 0).await?;
            let theirs = match &baseline {
                Some(baseline) => measure(baseline, 1).await.context("the baseline has failed")?,
                None => Figures::new(),
            };
            report.add_round(ours, &theirs);
        }
        Ok(report.print_ready(args.cluster.output.output)?)
    };
    let own_settings = settings(0);
    let setup = NodeSetup::new(program, &own_settings, module);
    args.cluster.run(&layout, setup, measuring).await
}

fn new_report(cluster: &Cluster, args: &TablesArgs) -> Comparison {
    let mut report = Comparison::new(cluster);
    let rounds = output::count(args.rounds as usize, "round");
    report.about = format!("a service in TypeScript on 1 node; medians of {rounds} of {} s", args.seconds);
    report.notes.extend(args.baseline.iter().map(|program| format!("the baseline is {}", program.display())));
    report
}
