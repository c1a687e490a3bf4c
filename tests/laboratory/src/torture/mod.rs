//! `laboratory torture`: kills, stops, wipes, fills and slows down nodes under load, and then accounts for every
//! request, read and event.
//!
//! Writers send numbered requests to the journal module, so any lost or duplicated request is detected at the end. A
//! seed determines the fault schedule, but not the OS's process scheduling, so runs aren't fully reproducible.

mod clocks;
mod faults;
mod injector;
mod limits;
mod listeners;
mod members;
mod operator;
mod pauses;
mod probe;
mod report;
mod rounds;
mod run;
mod statistics;
mod swaps;
mod usage;
mod writers;

use std::{
    fs,
    io::{self, Write as _},
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Context as _, anyhow, bail};
use clap::{Args, ValueEnum as _};
use indicatif::ProgressBar;
use replicator_bench::{progress, random::SeededRandom};
use replicator_cli::{CLOCK_AHEAD, Failure, Output, output::Format, status};
use replicator_client::Consistency;
use replicator_cluster::{Cluster, DEFAULT_TIMEOUT};
use replicator_dev::{
    cluster_layout::{ClusterLayout, ModeFlags},
    local_cluster::{self, ClusterRunResult, bundled_module, found_cluster, survey, temporary_dir},
};
use replicator_node::DIVERGENCE_MESSAGE;
use test_harness::{
    SmallDisk,
    load::{Application, Runs},
};

use self::{
    faults::Fault,
    limits::LimitChanges,
    listeners::{ReadTiming, read, subscribe},
    probe::Probe,
    report::Report,
    run::{Run, Tasks, wait_for_failure, writer_name},
    swaps::Swaps,
    writers::Writer,
};
use crate::nodes::{image_settings, replicator_program};

/// Without a terminal, one line of progress is printed per this number of rounds.
const ROUNDS_PER_LINE: u32 = 10;
const POLL: Duration = Duration::from_millis(20);
/// XOR mask for the run's seed, so that module swaps are timed independently of faults.
const SWAP_SEED: u64 = 0x5357_4150;
/// XOR mask for the run's seed, so that limit changes are timed independently of faults and module swaps.
const LIMITS_SEED: u64 = 0x4c49_4d49;
/// Bytes of log between two images in runs that wipe or fill disks: the minimum, so that logs are purged within a
/// second.
const IMAGE_LOG_BYTES: u64 = 64 << 10;
/// Size of each node's tmpfs for `--full-disk`. The log takes up to three 64 MiB segments, and rejects new entries when
/// 64 MiB are left. The rest is for images.
const DISK_BYTES: u64 = 384 << 20;
/// An empty wasm custom section. Appending it changes a module's hash, but not its code.
const NEXT_SECTION: &[u8] = b"\0\x05\x04next";

/// The consistency that readers ask for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Reads {
    /// Answers include everything that was acknowledged before the read began
    Linearizable,
    /// Answers include what the node has applied so far
    Local,
}

#[derive(Debug, Args)]
#[command(
    after_help = "Exit code 0: no acknowledged request was lost or doubled, no read was stale, every event arrived, all replicas are equal,
and every restarted replica reported how it caught up. 3: one of these checks failed. 1: the run failed, or the cluster made no progress. After 1 and 3
the nodes' folders and logs are kept. 2: wrong usage, or disks for --full-disk can't be mounted.

  acknowledged  requests answered, each exactly once
  lost          acknowledged, and missing at the end
  doubled       executed or pushed more than once, or answered with two different executions
  unknown       sent, and their outcome was never learned: no defect
  stale         linearizable reads that missed a request which was acknowledged or read before they began
  missing       executed, and never pushed to the subscriber
  phantom       executed or pushed, though never sent, or refused
  disordered    answers or events whose positions in the log contradict each other
  expired       sessions that were reported as expired long before their time
  refused       copies of requests that a node refused because the primary's disk is full: not executed, and sent again

While a majority of the nodes runs and has room on its disks, the cluster must answer, however slow disks and links are.

Before a folder is deleted, all nodes must be full members (voters, and in the chain), so that no entry is only there. With --wipe or --full-disk the
nodes take an image after each 64 KiB of log, so that a node that comes back often needs an image instead of the log."
)]
pub(crate) struct TortureArgs {
    #[command(flatten)]
    mode: ModeFlags,
    /// Number of rounds. Each injects a fault, and sometimes a second one, and takes a few seconds
    #[arg(long, value_name = "N", default_value = "50", value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Decides which faults are injected, and when. Default: a random seed
    #[arg(long, value_name = "S")]
    seed: Option<u64>,
    /// Number of replicas: 3 or 5 in majority mode. The cluster must survive the death of a node
    #[arg(long, value_name = "N", default_value_t = 3)]
    nodes: usize,
    /// Writers, each with its own session. They use in turn a pipeline, unary calls, shared streams, and copies to all
    /// nodes at once
    #[arg(long, value_name = "W", default_value = "8", value_parser = clap::value_parser!(u16).range(1..=256))]
    writers: u16,
    /// Faults to choose from. Default: all but the last three
    #[arg(long, value_name = "FAULT,…", value_enum, value_delimiter = ',')]
    faults: Vec<Fault>,
    /// Sometimes delete the folder of a node, which may be a witness: one at a time. Without --faults, also change the
    /// members while a follower is sick
    #[arg(long)]
    wipe: bool,
    /// Sometimes fill the disks of nodes. Each node gets its own small disk (tmpfs), which only root can mount
    #[arg(long)]
    full_disk: bool,
    /// Use TLS with certificates for nodes and clients
    #[arg(long)]
    tls: bool,
    /// In each round, activate the second version of the journal module and roll back, while faults are injected
    #[arg(long)]
    swap: bool,
    /// Run the journal as a service that keeps its state in SQL tables
    #[arg(long)]
    tables: bool,
    /// In each round, raise each limit of `replicator limits` and lower all of them again, while faults are injected
    #[arg(long)]
    limits: bool,
    /// Consistency of reads. Local reads are expected to be stale, which shows that stale reads are found
    #[arg(long, value_enum, default_value_t = Reads::Linearizable)]
    consistency: Reads,
    /// Folder for the nodes' data, which is removed at the end. Default: the system's temporary folder
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    output: Output,
}

impl TortureArgs {
    /// Returns the command line that reproduces this run.
    fn repeat_command(&self, layout: &ClusterLayout, seed: u64) -> String {
        let Self { rounds, writers, faults, wipe, full_disk, swap, tables, limits, consistency, .. } = self;
        let layout = layout.flags();
        let mut command = format!("laboratory torture {layout} --rounds {rounds} --seed {seed} --writers {writers}");
        if !faults.is_empty() {
            let names = faults.iter().filter_map(|fault| Some(fault.to_possible_value()?.get_name().to_owned()));
            command = format!("{command} --faults {}", names.collect::<Vec<_>>().join(","));
        }
        let flags = [
            (*wipe, " --wipe"),
            (*full_disk, " --full-disk"),
            (*swap, " --swap"),
            (*tables, " --tables"),
            (*limits, " --limits"),
            (*consistency == Reads::Local, " --consistency local"),
        ];
        flags.iter().filter(|(given, _)| *given).for_each(|(_, flag)| command.push_str(flag));
        command
    }
}

pub(crate) async fn run(args: TortureArgs) -> Result<(), Failure> {
    let seed = match args.seed {
        Some(seed) => seed,
        None => getrandom::u32().context("no random bytes")?.into(), // A short number is easier to type.
    };
    let layout = args.mode.layout(args.nodes)?.with_tls(args.tls);
    if layout.deaths_survived() == 0 {
        return Err(Failure::Usage(
            "torture needs at least 3 nodes, including witnesses, so that the cluster survives the death of one".into(),
        ));
    }
    let faults = Fault::allowed(&args.faults, args.wipe, args.full_disk);
    let has_sick_follower = faults.contains(&Fault::SickFollower);
    if (faults.contains(&Fault::Wipe) || has_sick_follower) && layout.replicas < 2 {
        return Err(Failure::Usage(
            "can't wipe the only replica, as its data has no other copy; give more --nodes".into(),
        ));
    }
    let repeat = args.repeat_command(&layout, seed);
    // With -o json, standard output has only the report.
    match args.output.output {
        Format::Table => replicator_cli::output::print_text(format_args!("seed {seed}: {repeat}"))?,
        Format::Json => drop(writeln!(io::stderr(), "seed {seed}: {repeat}")),
    }
    let dir = temporary_dir(args.data_dir.as_deref(), "torture");
    let takes_disks = faults.contains(&Fault::Wipe) || faults.contains(&Fault::FullDisk);
    let images = if takes_disks { image_settings(IMAGE_LOG_BYTES, None) } else { String::new() };
    let mut cluster = local_cluster::prepare_program(&replicator_program()?, &layout, &images, &dir)?;
    if faults.contains(&Fault::Clock) {
        for node in cluster.iter_mut() {
            node.environment.push((CLOCK_AHEAD.to_owned(), node.clock_file().display().to_string()));
        }
    }
    if faults.contains(&Fault::SlowDisk) || has_sick_follower {
        cluster.iter_mut().for_each(injector::allow_flush_delay);
    }
    if faults.contains(&Fault::SlowLink) || faults.contains(&Fault::ThinLink) || has_sick_follower {
        cluster.link_by_proxies().await?;
    }
    let disks = if faults.contains(&Fault::FullDisk) { mount_disks(&cluster)? } else { Vec::new() };
    let ClusterRunResult { result, mut unexpected_exits, .. } =
        local_cluster::run_on_cluster(&mut cluster, async |cluster| {
            torture(&args, &layout, seed, &faults, cluster, &disks).await
        })
        .await;
    // No injected fault can make replicas diverge, so a quarantine for divergence is always a defect.
    unexpected_exits.extend(quarantined(&cluster));
    let mut kept =
        format!("the nodes' folders and logs are kept in {}; to repeat the run: {repeat}", cluster.dir().display());
    let is_clean = unexpected_exits.is_empty() && result.as_ref().is_ok_and(Report::is_clean);
    for disk in disks.into_iter().filter(|_| !is_clean) {
        if let Err(error) = disk.keep() {
            kept = format!("{kept}, except some files: {error:#}");
        }
    }
    let report = match result {
        Ok(report) => report,
        Err(error) if unexpected_exits.is_empty() => return Err(Failure::Failed(error.context(kept))),
        Err(error) => return Err(Failure::Damage(error.context(format!("{}; {kept}", unexpected_exits.join(", "))))),
    };
    report.print(args.output.output)?;
    if !unexpected_exits.is_empty() {
        return Err(Failure::Damage(anyhow!("{}; {kept}", unexpected_exits.join(", "))));
    }
    if !report.is_clean() {
        return Err(Failure::Damage(anyhow!("the cluster broke a promise; {kept}")));
    }
    let _ = fs::remove_dir_all(cluster.dir());
    Ok(())
}

/// Returns a message for each node whose log shows that it was quarantined for a diverged state.
fn quarantined(cluster: &Cluster) -> Vec<String> {
    let quarantined = cluster.iter().filter_map(|node| {
        let log = node.log_since(0).ok()?;
        let line = log.lines().find(|line| line.contains(DIVERGENCE_MESSAGE))?;
        Some(format!("{} was quarantined: {line}", node.name))
    });
    quarantined.collect()
}

fn mount_disks(cluster: &Cluster) -> Result<Vec<SmallDisk>, Failure> {
    let disks = cluster.iter().map(|node| SmallDisk::mount_for(node, DISK_BYTES)).collect::<Result<_, _>>();
    disks.map_err(|error| {
        let _ = fs::remove_dir_all(cluster.dir());
        Failure::Usage(format!(
            "can't mount a small disk (tmpfs) for each node: {error}. Run it as root, where mounting is allowed, or leave out --full-disk"
        ))
    })
}

async fn torture(
    args: &TortureArgs,
    layout: &ClusterLayout,
    seed: u64,
    faults: &[Fault],
    cluster: &mut Cluster,
    disks: &[SmallDisk],
) -> anyhow::Result<Report> {
    let began = Instant::now();
    let (application, name) =
        if args.tables { (Application::JournalTables, "journal-tables") } else { (Application::Journal, "journal") };
    let module = bundled_module(name)?;
    found_cluster(cluster, &module).await?;
    let run = Run::new(args.writers.into(), application, cluster);

    // Subscribe before the first request, so that the subscribers must receive every event.
    let mut listeners = Tasks::new();
    for writer in 0..=run.writers {
        listeners.spawn(subscribe(&run, writer).await?.listen());
    }
    let mut load = Tasks::new();
    for writer in Writer::create_all(&run)? {
        load.spawn(writer.write());
    }
    let consistency = match args.consistency {
        Reads::Linearizable => Consistency::Linearizable,
        Reads::Local => Consistency::Local,
    };
    for node in cluster.replicas() {
        for streams in [false, true] {
            let patient = if streams && args.tables { ReadTiming::FLOODING } else { ReadTiming::PATIENT };
            for timing in [ReadTiming::HASTY, patient] {
                load.spawn(read(run.clone(), node, cluster[node].name.clone(), streams, consistency, timing));
            }
        }
    }

    let mut watchers = usage::watch(&run, cluster);
    pauses::watch(&run, &mut watchers);
    let mut swaps = match (args.swap, args.tables) {
        (false, _) => None,
        (true, false) => Some(Swaps::prepare(&run, bundled_module("journal-v2")?).await?),
        (true, true) => Some(Swaps::prepare(&run, [&module[..], NEXT_SECTION].concat().into()).await?),
    };
    let mut limits = if args.limits { Some(LimitChanges::prepare(&run).await?) } else { None };
    let rounds = async {
        let mut probe = Probe::open(&run).await?;
        rounds::wait_progress(&run).await?;
        run.pauses().set_majority(true);
        let bar = progress::bar("round", args.rounds.into(), "");
        for round in 0..args.rounds {
            run.reconnect.send_replace(());
            let random = SeededRandom::new(seed, round.into());
            let mut swap_random = SeededRandom::new(seed ^ SWAP_SEED, round.into());
            let mut limits_random = SeededRandom::new(seed ^ LIMITS_SEED, round.into());
            let swapping = async {
                match &mut swaps {
                    Some(swaps) => swaps.activate_and_roll_back(&run, &mut swap_random).await,
                    None => Ok(()),
                }
            };
            let changing = async {
                match &mut limits {
                    Some(limits) => limits.raise_and_lower(&run, &mut limits_random).await,
                    None => Ok(()),
                }
            };
            let playing = rounds::play(cluster, disks, &run, &mut probe, layout.is_chain(), faults, random);
            let played = futures::future::try_join3(playing, swapping, changing).await;
            let (description, (), ()) = played.with_context(|| format!("round {}", round + 1))?;
            let unexpected_exits = cluster.describe_unexpected_exits();
            if !unexpected_exits.is_empty() {
                bail!("in round {}, after {description}: {}", round + 1, unexpected_exits.join(", "));
            }
            show_progress(&bar, round + 1, &description, run.acknowledged());
        }
        run.pauses().set_majority(false); // The writers stop now, which is not an outage.
        anyhow::Ok(())
    };
    tokio::select! {
        done = rounds => done?,
        error = wait_for_failure(&mut load) => return Err(error),
        error = wait_for_failure(&mut listeners) => return Err(error),
    }

    run.load.stop();
    while let Some(ended) = load.join_next().await {
        ended.context("a part of the load panicked")??;
    }
    let ending = async {
        wait_for_subscribers(&run).await?;
        let verdict = status::verify(cluster.observer(), &survey(cluster).await).await;
        // Wait once more, because a delayed request may have been executed in the meantime.
        anyhow::Ok((wait_for_subscribers(&run).await?, verdict))
    };
    let (executed, verdict) = tokio::select! {
        ended = ending => ended?,
        error = wait_for_failure(&mut listeners) => return Err(error),
    };
    listeners.shutdown().await;
    watchers.shutdown().await;
    if let Some(swaps) = &swaps {
        swaps.check_history(&run).await?;
    }
    if let Some(limits) = &limits {
        limits.check(&run).await?;
    }
    let (statistics, longest_pause) = (run.statistics().clone(), run.pauses().longest().clone());
    let mut ledger = run.load.into_ledger()?;
    statistics.unnoticed_full_disks().into_iter().for_each(|defect| ledger.report(defect));
    let (counts, defects) = ledger.close(&executed);
    Ok(Report {
        seed,
        rounds: args.rounds,
        layout: *layout,
        counts,
        statistics,
        longest_pause,
        defects,
        verdict,
        swaps: swaps.map(|swaps| swaps.counts),
        limit_cycles: limits.map(|limits| limits.cycles),
        seconds: began.elapsed().as_secs_f64(),
    })
}

/// Waits until the subscribers have received all events, but no longer than [`DEFAULT_TIMEOUT`]. Returns the requests
/// that the cluster has executed, for each writer.
async fn wait_for_subscribers(run: &Run) -> anyhow::Result<Vec<Runs>> {
    let client = run.client().deadline(DEFAULT_TIMEOUT).build()?;
    let began = Instant::now();
    loop {
        let mut executed = Vec::new();
        for writer in 0..=run.writers {
            // Query the cluster each time, because it may still execute a request that no client waits for.
            let answer =
                client.query(run.load.application.query(&writer_name(writer)), Consistency::Linearizable, None).await?;
            executed.push(run.load.application.executed(&answer.response)?);
        }
        if run.load.ledger().all_received(&executed) || began.elapsed() > DEFAULT_TIMEOUT {
            return Ok(executed);
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Shows the progress on the bar, or without a terminal with a line after each [`ROUNDS_PER_LINE`] rounds.
fn show_progress(bar: &ProgressBar, round: u32, faults: &str, acknowledged: u64) {
    bar.set_position(round.into());
    bar.set_message(format!("{acknowledged} acknowledged; {faults}"));
    let rounds = bar.length().unwrap_or_default();
    if bar.is_hidden() && (round.is_multiple_of(ROUNDS_PER_LINE) || u64::from(round) == rounds) {
        let _ = writeln!(io::stderr(), "round {round} of {rounds}: {acknowledged} acknowledged; last: {faults}");
    }
}
