//! `laboratory compare`: runs the same loads on replicator and on other systems.
//!
//! All systems run on this machine, with their data on the same disk. The clients run in a closed loop, and have the
//! same number of connections to the leader of each system. Each system is warmed up before its first load.

pub(super) mod etcd;
pub(super) mod nats;
mod pipeline;
pub(super) mod postgres;
pub(super) mod processes;
mod replicator;
mod suites;
mod turns;

use std::{
    path::{Path, PathBuf},
    pin::pin,
    sync::{Arc, atomic::AtomicU64},
};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use clap::{Args, ValueEnum as _};
use futures::{FutureExt as _, future::LocalBoxFuture};
use replicator_bench::{
    load::LoadMeasurement,
    local_cluster_args::{LocalClusterArgs, NodeSetup},
};
use replicator_cli::{
    Failure,
    new_file::NewFile,
    output::{self, Format},
    run_until_signal,
};
use replicator_cluster::Cluster;
use replicator_dev::cluster_layout::ClusterLayout;

use self::{etcd::Etcd, nats::Nats, postgres::Postgres, processes::find_program, suites::Suite, turns::Contender};
use super::{
    chart,
    clusters::start_baseline,
    comparison::Comparison,
    work::{Load, Work},
    write_cost,
};
use crate::nodes::replicator_program;

#[derive(Debug, Args)]
#[command(after_help = "  laboratory compare --against postgres --seconds 3 --rounds 5
  laboratory compare --against etcd,nats --seconds 1")]
pub(crate) struct CompareArgs {
    /// The systems to compare with
    #[arg(long, value_enum, value_name = "PROGRAM,…", value_delimiter = ',', required = true)]
    against: Vec<OtherProgram>,
    /// Duration of each measurement in seconds, after one second to warm up
    #[arg(long, value_name = "S", default_value = "6", value_parser = clap::value_parser!(u32).range(1..=3_600))]
    seconds: u32,
    /// How often each load runs on each system, in turn
    #[arg(long, value_name = "N", default_value = "9", value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Run only the loads whose names contain this text, such as "64 clients". May be repeated
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// Also compare with the nodes of another replicator program, such as an earlier release. They run
    /// the modules in the folder `modules` beside it
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,
    /// Also draw the rates as a bar chart into this file, which is replaced
    #[arg(long, value_name = "FILE.svg")]
    chart: Option<PathBuf>,
    /// Number of replicas to start: 1, 3 or 5 in majority mode
    #[arg(long, default_value_t = 3, value_name = "N")]
    nodes: usize,
    #[command(flatten)]
    cluster: LocalClusterArgs,
}

/// A system to compare with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum OtherProgram {
    /// Three nodes, of which a majority syncs each write before the answer
    Etcd,
    /// NATS JetStream: three nodes, which answer before they sync. Only writes are compared
    Nats,
    /// A primary and two standbys, of which one syncs each commit before the answer. A bank in SQL is compared
    Postgres,
}

impl OtherProgram {
    /// Returns the system's name for reports, and a sentence about its durability guarantee.
    fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::Etcd => ("etcd", "etcd has 3 nodes, and syncs on a majority before it answers"),
            Self::Nats => ("nats", "NATS JetStream has 3 nodes, and answers before any of them syncs"),
            Self::Postgres => (
                "postgres",
                "PostgreSQL syncs on its primary and 1 of 2 standbys before it answers, reads without asking a standby, \
                 and needs a process for each client, so it gets no load of 1,024 and none on shared connections",
            ),
        }
    }

    fn executable(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Nats => "nats-server",
            Self::Postgres => "postgres",
        }
    }

    /// Returns true if the system has an equivalent of the load's requests, and can handle its clients.
    fn supports(self, load: &Load) -> bool {
        match self {
            Self::Etcd => matches!(load.work, Work::Bytes(_)),
            Self::Nats => matches!(load.work, Work::Bytes(_)) && load.query.is_none(),
            Self::Postgres => {
                matches!(load.work, Work::Bank(_))
                    && load.clients <= postgres::CLIENTS_MAX
                    && load.connections() == load.clients
            }
        }
    }

    /// Starts the system with its data in `dir`.
    async fn start(self, dir: &Path) -> anyhow::Result<Box<dyn OtherSystem>> {
        Ok(match self {
            Self::Etcd => Box::new(Etcd::start(dir).await?),
            Self::Nats => Box::new(Nats::start(dir).await?),
            Self::Postgres => Box::new(Postgres::start(dir).await?),
        })
    }
}

/// A local system under benchmark, which is stopped on drop.
pub(super) trait OtherSystem {
    /// Process ids of its nodes.
    fn pids(&self) -> Vec<u32>;

    /// Runs `load`, and increments `done` for each successful request.
    fn run<'a>(&'a self, load: &'a Load, done: Arc<AtomicU64>) -> LocalBoxFuture<'a, anyhow::Result<LoadMeasurement>>;

    /// Returns true if the system's application implements the methods for this workload. An older release's may not.
    fn has_methods(&self, _: Work) -> LocalBoxFuture<'_, anyhow::Result<bool>> {
        Box::pin(async { Ok(true) })
    }

    /// Checks the system after a workload. Fails if it has lost a replica or data, which would invalidate the results.
    fn check(&self, _: Work) -> LocalBoxFuture<'_, anyhow::Result<()>> {
        Box::pin(async { Ok(()) })
    }
}

/// The programs and loads of one suite that `--against` and `--only` select.
struct Selection {
    suite: Suite,
    programs: Vec<OtherProgram>,
    loads: Vec<(String, Load)>,
}

/// Benchmarks replicator against each program of `--against`, and prints each load's results as it completes.
pub(super) async fn run(args: &CompareArgs) -> Result<(), Failure> {
    let layout = args.cluster.mode.layout(args.nodes)?;
    let selections = select(&args.against, &args.only, args.seconds.into()).map_err(Failure::Usage)?;
    let missing = args.against.iter().filter_map(|program| find_program(program.executable()).err());
    let missing: Vec<String> = missing.map(|error| error.to_string()).collect();
    if !missing.is_empty() {
        return Err(Failure::Failed(anyhow!(missing.join("\n"))));
    }
    if args.chart.as_deref() == Some(Path::new("-")) {
        return Err(Failure::Usage("the report takes standard output, so give --chart a file".to_owned()));
    }
    let chart = args.chart.as_deref().map(|path| NewFile::begin(path, Some(true))).transpose()?;
    let mut modules = Vec::new();
    for selection in &selections {
        modules.push(run_until_signal(find_modules(selection.suite, args.baseline.as_deref())).await??);
    }
    let mut report = None;
    // Keep a signal listener alive, so that Ctrl-C isn't lost between two suites.
    let mut interruption = pin!(run_until_signal(std::future::pending::<()>()));
    for (selection, (module, baseline)) in selections.iter().zip(modules) {
        interruption.as_mut().now_or_never().transpose()?;
        let measuring = async |cluster: &mut Cluster| {
            let is_first = report.is_none();
            let report = report.get_or_insert_with(|| new_report(cluster, &layout, args));
            let lone_writes = selection.loads.iter().find(|(_, load)| load.clients == 1 && load.query.is_none());
            if let Some((_, load)) = lone_writes.filter(|_| is_first) {
                report.notes.extend(write_cost::check(cluster, load.work).await);
            }
            let baseline = match baseline {
                Some((program, module)) => Some(start_baseline(&program, &module, &layout, "", cluster).await?),
                None => None,
            };
            compare(cluster, baseline.as_ref(), selection, args, report).await
        };
        let setup = NodeSetup::new(replicator_program()?, "", module);
        args.cluster.run(&layout, setup, measuring).await?;
    }
    let report = report.context("--against names no program")?;
    if let Some(file) = chart {
        std::fs::write(&file.scratch, chart::draw(&[report.json()], &[])?).context("can't write the chart")?;
        file.finish()?;
    }
    match args.cluster.output.output {
        Format::Json => report.print(Format::Json),
        Format::Table => Ok(()),
    }
}

/// Selects the suites that apply to the programs in `against`. A non-empty `only` keeps just the loads whose names
/// contain one of its strings.
fn select(against: &[OtherProgram], only: &[String], seconds: f64) -> Result<Vec<Selection>, String> {
    let mut selections = Vec::from(Suite::ALL.map(|suite| {
        let loads = suite.loads(seconds);
        let programs = OtherProgram::value_variants().iter().copied().filter(|program| against.contains(program));
        let programs = programs.filter(|program| loads.iter().any(|(_, load)| program.supports(load))).collect();
        Selection { suite, programs, loads }
    }));
    selections.retain(|selection| !selection.programs.is_empty());
    let names: Vec<&str> = selections.iter().flat_map(|all| &all.loads).map(|(name, _)| name.as_str()).collect();
    if let Some(text) = only.iter().find(|text| !names.iter().any(|name| name.contains(*text))) {
        return Err(format!("--only {text:?} is part of no load's name; the loads are: {}", names.join("; ")));
    }
    for selection in &mut selections {
        selection.loads.retain(|(name, _)| only.is_empty() || only.iter().any(|text| name.contains(text)));
    }
    selections.retain(|selection| !selection.loads.is_empty());
    Ok(selections)
}

/// Returns this build's wasm module for `suite`, and the baseline program's canonical path and module.
async fn find_modules(suite: Suite, baseline: Option<&Path>) -> anyhow::Result<(Bytes, Option<(PathBuf, Bytes)>)> {
    let ours = suite.module(&replicator_program()?).await?;
    let Some(program) = baseline else { return Ok((ours, None)) };
    let program = program.canonicalize().with_context(|| format!("can't find {}", program.display()))?;
    let theirs = suite.module(&program).await?;
    Ok((ours, Some((program, theirs))))
}

fn new_report(cluster: &Cluster, layout: &ClusterLayout, args: &CompareArgs) -> Comparison {
    let mut report = Comparison::new(cluster);
    let rounds = output::count(args.rounds as usize, "round");
    report.about = format!("{rounds} of {} s in turn; medians, and the median of each round's ratio", args.seconds);
    report.notes.push(format!("replicator has {} in mode {layout}", output::count(cluster.len(), "node")));
    let connections = "all systems get equal connections: one for each client of a bank, unless the load names a number, and otherwise 4";
    report.notes.push(connections.to_owned());
    let baseline =
        |program: &PathBuf| format!("the baseline is {}; it reads pages only if its bank can", program.display());
    report.notes.extend(args.baseline.as_ref().map(baseline));
    let programs = OtherProgram::value_variants().iter().filter(|program| args.against.contains(program));
    report.notes.extend(programs.map(|program| program.describe().1.to_owned()));
    report
}

/// Starts the selected programs, and runs the selected loads on them and on the clusters.
async fn compare(
    cluster: &Cluster,
    baseline: Option<&Cluster>,
    Selection { suite, programs, loads }: &Selection,
    args: &CompareArgs,
    report: &mut Comparison,
) -> anyhow::Result<()> {
    let mut others = Vec::new();
    for program in programs {
        let (name, _) = program.describe();
        let system = program.start(&cluster.dir().join(name)).await.with_context(|| format!("can't start {name}"))?;
        others.push((name, Some(*program), system));
    }
    let mut contenders = vec![Contender { name: "replicator", program: None, system: cluster }];
    contenders.extend(baseline.map(|system| Contender { name: "baseline", program: None, system }));
    contenders.extend(others.iter().map(|(name, program, system)| Contender {
        name,
        program: *program,
        system: &**system,
    }));
    // Skip the idle comparison with PostgreSQL, because summing its processes' RSS would count shared memory many
    // times.
    if args.only.is_empty() && !programs.contains(&OtherProgram::Postgres) {
        turns::compare_idle(&contenders, report).await;
        report.print_ready(args.cluster.output.output)?;
    }
    for contender in &contenders {
        contender.warm_up(suite.warm_up_work(), loads.iter().any(|(_, load)| load.query.is_some())).await?;
    }
    for load in loads {
        turns::compare_load(&contenders, load, args.rounds, report).await?;
        report.print_ready(args.cluster.output.output)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_program_has_a_load() {
        for program in OtherProgram::value_variants() {
            let loads = Suite::ALL.into_iter().flat_map(|suite| suite.loads(1.0));
            let supported = loads.filter(|(_, load)| program.supports(load)).count();
            assert!(supported >= 3, "{program:?} has {supported} loads");
        }
    }

    #[test]
    fn postgres_gets_each_load_of_the_bank_whose_connections_it_can_match() {
        let others = Suite::RustBank.loads(1.0).into_iter().filter(|(_, load)| !OtherProgram::Postgres.supports(load));
        for (name, _) in others {
            assert!(name.contains("1,024") || name.contains("4 connections"), "{name}");
        }
        let warm_up = Suite::RustBank.warm_up_work().comparable_load(64, 1.0);
        assert!(OtherProgram::Postgres.supports(&warm_up));
        assert!(!OtherProgram::Postgres.supports(&Load { connections: 4, ..warm_up }));
    }

    #[test]
    fn only_selects_among_the_loads_of_the_named_programs() {
        let names = |only: &str| {
            let selections = select(&[OtherProgram::Postgres], &[only.to_owned()], 1.0)?;
            Ok::<Vec<String>, String>(selections.into_iter().flat_map(|one| one.loads).map(|(name, _)| name).collect())
        };
        let hot = ["Rust bank, hot transfers, 64 clients", "TypeScript bank, hot transfers, 64 clients"];
        assert_eq!(names("hot").unwrap(), hot);
        assert!(names("writes").unwrap_err().contains(hot[0]));
    }
}
