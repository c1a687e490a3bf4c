//! `replicator bench --against`: runs the same loads on other systems and on ours, in turn, so that other work on the
//! machine slows all of them.
//!
//! All systems run on this machine, with their data on the same disk. The clients run in a closed loop, and share four
//! connections to the leader.

pub(super) mod etcd;
mod nats;
mod pipeline;
mod processes;
mod spacetimedb;
mod zookeeper;

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, anyhow, bail};
use clap::ValueEnum as _;
use futures::future::LocalBoxFuture;
use replicator_cli::{
    Failure,
    output::{self, Format},
};
use replicator_client::Consistency;
use replicator_cluster::Cluster;

use self::{etcd::Etcd, nats::Nats, processes::find_program, spacetimedb::SpacetimeDb, zookeeper::Zookeeper};
use super::{
    BenchArgs,
    comparison::Comparison,
    load::{self, Load, LoadMeasurement, Work},
    machine::{COUNTED, PerfCounters, Usage, usage},
};

/// How long all systems are idle, to measure what that costs.
const IDLE: Duration = Duration::from_secs(5);

/// A system to compare with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum OtherProgram {
    /// Three nodes, of which a majority syncs each write before the answer
    Etcd,
    /// NATS JetStream: three nodes, which answer before they sync. Only writes are compared
    Nats,
    /// Three nodes, of which a majority syncs each write before the answer
    Zookeeper,
    /// One node, which answers before it syncs. Transfers between accounts are compared
    Spacetimedb,
}

impl OtherProgram {
    /// The name in reports, and what an acknowledged write has survived.
    fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::Etcd => ("etcd", "etcd has 3 nodes, and syncs on a majority before it answers"),
            Self::Nats => ("nats", "NATS JetStream has 3 nodes, and answers before any of them syncs"),
            Self::Zookeeper => ("zookeeper", "ZooKeeper has 3 nodes, and syncs on a majority before it answers"),
            Self::Spacetimedb => ("spacetimedb", "SpacetimeDB has 1 node, and answers before it syncs"),
        }
    }

    fn executable(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Nats => "nats-server",
            Self::Zookeeper => "zkServer.sh",
            Self::Spacetimedb => "spacetimedb-standalone",
        }
    }

    /// Whether the system has requests like those of the load.
    fn supports(self, load: &Load) -> bool {
        match self {
            Self::Etcd | Self::Zookeeper => load.work != Work::Transfers,
            Self::Nats => load.work != Work::Transfers && load.query.is_none(),
            Self::Spacetimedb => load.work == Work::Transfers,
        }
    }

    /// Starts the system with its data in `dir`.
    async fn start(self, dir: &Path) -> anyhow::Result<Box<dyn OtherSystem>> {
        Ok(match self {
            Self::Etcd => Box::new(Etcd::start(dir).await?),
            Self::Nats => Box::new(Nats::start(dir).await?),
            Self::Zookeeper => Box::new(Zookeeper::start(dir).await?),
            Self::Spacetimedb => Box::new(SpacetimeDb::start(dir).await?),
        })
    }
}

/// A system that runs on this machine until this is dropped.
pub(super) trait OtherSystem {
    /// Process ids of its nodes.
    fn pids(&self) -> Vec<u32>;

    /// Runs a load, and counts the answers in `done`.
    fn run<'a>(&'a self, load: &'a Load, done: Arc<AtomicU64>) -> LocalBoxFuture<'a, anyhow::Result<LoadMeasurement>>;
}

/// Loads with their names.
type Loads = Vec<(&'static str, Load)>;

/// The loads that any module can answer.
fn general_loads(seconds: f64) -> Loads {
    let writes = |clients, bytes| Load::new(clients, seconds, Work::Bytes(bytes));
    let reads = || Load { query: Some(Consistency::Linearizable), ..writes(64, 128) };
    vec![
        ("writes, 1,024 clients, stream", writes(1_024, 128)),
        ("writes, 64 clients, stream", writes(64, 128)),
        ("writes, 1 client, stream", writes(1, 128)),
        ("writes, 1,024 clients, unary", Load { unary: true, ..writes(1_024, 128) }),
        ("writes, 64 clients, unary", Load { unary: true, ..writes(64, 128) }),
        ("reads, 64 clients, stream", reads()),
        ("reads, 64 clients, unary", Load { unary: true, ..reads() }),
        ("nine reads to a write, 64 clients", Load { mixed: true, ..reads() }),
        ("writes of 4 KiB, 64 clients", writes(64, 4 << 10)),
        ("writes of 64 KiB, 64 clients", writes(64, 64 << 10)),
    ]
}

/// The loads for the module `transfers`.
fn transfer_loads(seconds: f64) -> Loads {
    let transfers = |clients| Load::new(clients, seconds, Work::Transfers);
    vec![
        ("transfers, 1,024 clients", transfers(1_024)),
        ("transfers, 64 clients", transfers(64)),
        ("transfers, 1 client", transfers(1)),
    ]
}

/// Compares with all programs of `--against`, and prints the figures of each load when it has ended.
pub(super) async fn run(args: &BenchArgs) -> Result<(), Failure> {
    let missing = args.against.iter().filter_map(|program| find_program(program.executable()).err());
    let missing: Vec<String> = missing.map(|error| error.to_string()).collect();
    if !missing.is_empty() {
        return Err(Failure::Failed(anyhow!(missing.join("\n"))));
    }
    let seconds = args.seconds.into();
    let layout = args.cluster.mode.layout(args.nodes)?;
    let mut report = None;
    for (module, loads) in [("echo", general_loads(seconds)), ("transfers", transfer_loads(seconds))] {
        let programs = OtherProgram::value_variants().iter().copied();
        let programs = programs.filter(|program| args.against.contains(program));
        let programs: Vec<OtherProgram> =
            programs.filter(|program| loads.iter().any(|(_, load)| program.supports(load))).collect();
        if !programs.is_empty() {
            let earlier = report.take();
            let measuring = async |cluster: &mut Cluster| {
                let mut report = earlier.unwrap_or_else(|| new_report(cluster, args));
                compare(cluster, &programs, &loads, args, &mut report).await.map(|()| report)
            };
            report = Some(args.cluster.run(&layout, "", module, measuring).await?);
        }
    }
    let report = report.context("--against names no program")?;
    match args.cluster.output.output {
        Format::Json => report.print(Format::Json),
        Format::Table => Ok(()),
    }
}

fn new_report(cluster: &Cluster, args: &BenchArgs) -> Comparison {
    let mut report = Comparison::new(cluster);
    let rounds = output::count(args.rounds as usize, "round");
    report.about = format!("{rounds} of {} s in turn; medians, and the median of each round's ratio", args.seconds);
    let programs = OtherProgram::value_variants().iter().filter(|program| args.against.contains(program));
    report.notes.extend(programs.map(|program| program.describe().1.to_owned()));
    report
}

/// Starts the programs, and runs the loads on them and on the cluster.
async fn compare(
    cluster: &Cluster,
    programs: &[OtherProgram],
    loads: &Loads,
    args: &BenchArgs,
    report: &mut Comparison,
) -> anyhow::Result<()> {
    let mut systems = Vec::new();
    for program in programs {
        let (name, _) = program.describe();
        let system = program.start(&cluster.dir().join(name)).await.with_context(|| format!("can't start {name}"))?;
        systems.push((*program, name, system));
    }
    compare_idle(cluster, &systems, report).await;
    report.print_ready(args.cluster.output.output)?;
    for (load_name, load) in loads {
        for _ in 0..args.rounds {
            let primary = cluster.builder_of(cluster.wait_primary().await?);
            let ours = measure(cluster.pids(), async |done| load::run(load, &primary, done).await);
            let ours = ours.await.with_context(|| (*load_name).to_owned())?;
            let mut others = Vec::new();
            for (_, name, system) in systems.iter().filter(|(program, ..)| program.supports(load)) {
                let theirs = measure(system.pids(), async |done| system.run(load, done).await);
                others.push((*name, theirs.await.with_context(|| format!("{name}: {load_name}"))?));
            }
            for (index, (what, unit, ours)) in ours.into_iter().enumerate() {
                let Some(ours) = ours else { continue };
                let figure = report.figure(format!("{load_name}{what}"), unit, ours);
                for (name, theirs) in &others {
                    if let Some(theirs) = theirs[index].2 {
                        figure.add_reference(name, theirs);
                    }
                }
            }
        }
        report.print_ready(args.cluster.output.output)?;
    }
    Ok(())
}

/// Compares the CPU time and memory of systems without clients.
async fn compare_idle(
    cluster: &Cluster,
    systems: &[(OtherProgram, &'static str, Box<dyn OtherSystem>)],
    report: &mut Comparison,
) {
    let pids: Vec<Vec<u32>> =
        std::iter::once(cluster.pids()).chain(systems.iter().map(|(.., system)| system.pids())).collect();
    let before: Vec<Usage> = pids.iter().map(|pids| usage(pids)).collect();
    tokio::time::sleep(IDLE).await;
    let used: Vec<Usage> = pids.iter().zip(&before).map(|(pids, before)| usage(pids).since(before)).collect();
    let values = |usage: &Usage| [usage.cpu_seconds / IDLE.as_secs_f64() * 100.0, usage.resident_bytes as f64 / 1e6];
    for (index, (what, unit)) in [("CPU", "% of a core"), ("memory", "MB")].into_iter().enumerate() {
        let figure = report.figure(format!("left alone: {what}"), unit, values(&used[0])[index]);
        for ((_, name, _), used) in systems.iter().zip(&used[1..]) {
            figure.add_reference(name, values(used)[index]);
        }
    }
}

/// Runs `load`, which counts its answers in its argument, on the nodes with these process ids. Returns figures with
/// their names, units, and values if they could be measured.
async fn measure(
    pids: Vec<u32>,
    load: impl AsyncFnOnce(Arc<AtomicU64>) -> anyhow::Result<LoadMeasurement>,
) -> anyhow::Result<Vec<(String, &'static str, Option<f64>)>> {
    let done = Arc::new(AtomicU64::new(0));
    let counting = PerfCounters::of(&pids).await;
    let before = usage(&pids);
    let measured = load(Arc::clone(&done)).await?;
    if let Some(error) = &measured.first_error {
        bail!("{} errors, the first: {error}", measured.errors);
    }
    let used = usage(&pids).since(&before);
    // `done` counts the answers of the warm-up too, because `used` includes it.
    let each = |total: f64| total / done.load(Ordering::Relaxed).max(1) as f64;
    let mut figures = vec![
        (String::new(), "/s", Some(measured.requests_per_sec())),
        (": p50".to_owned(), "us", Some(measured.latency_us.value_at_quantile(0.5) as f64)),
        (": CPU of the nodes".to_owned(), "us each", Some(each(used.cpu_seconds * 1e6))),
        (": thread switches".to_owned(), "each", Some(each(used.switches as f64))),
    ];
    let counted = COUNTED.iter().zip(counting.end());
    figures.extend(counted.map(|((_, what), count)| (format!(": {what}"), "each", count.map(each))));
    Ok(figures)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_program_has_a_load() {
        for program in OtherProgram::value_variants() {
            let loads = general_loads(1.0).into_iter().chain(transfer_loads(1.0));
            let supported = loads.filter(|(_, load)| program.supports(load)).count();
            assert!(supported >= 3, "{program:?} has {supported} loads");
        }
    }
}
