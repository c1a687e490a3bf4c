//! `laboratory chat`: gives the chat, Valkey and NATS JetStream the same loads of messages, in alternating rounds.
//!
//! Each load runs on fresh servers. `loads` has one round of each, written against the traits of `system`. A run fails
//! unless every listener gets every message exactly once, in the order of its sender.

mod audience;
mod loads;
mod nats;
mod replicator;
mod system;
mod texts;
mod valkey;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context as _;
use bytes::Bytes;
use clap::{Args, ValueEnum, builder::RangedU64ValueParser};
use replicator_bench::local_cluster_args::{LocalClusterArgs, NodeSetup};
use replicator_cli::{
    Failure,
    output::{self, Format},
};
use replicator_cluster::Cluster;
use replicator_dev::{
    cluster_layout::ClusterLayout,
    local_cluster::{bundled_module, module_beside},
};

use self::{
    nats::Nats,
    replicator::{Chat, Population},
    system::System,
    valkey::Valkey,
};
use super::{
    against::{nats::servers::Durability, processes::find_program},
    clusters::start_baseline,
    comparison::{Comparison, Figures},
};
use crate::nodes::replicator_program;

#[derive(Debug, Args)]
#[command(after_help = "  laboratory chat --against valkey,nats
  laboratory chat --loads one-pair,idle --baseline /opt/old/bin/replicator")]
pub(crate) struct ChatArgs {
    /// The systems to compare with
    #[arg(long, value_enum, value_name = "SYSTEM,…", value_delimiter = ',')]
    against: Vec<Peer>,
    /// Also compare with the nodes of another replicator program, such as an earlier release. They run the chat in the
    /// folder `modules` beside it, for the clients of this build
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,
    /// The loads to run. Default: all
    #[arg(long, value_enum, value_name = "LOAD,…", value_delimiter = ',')]
    loads: Vec<Scenario>,
    /// Run `busy-group` on NATS too, which takes minutes
    #[arg(long)]
    slow: bool,
    /// How often each load runs on each system, in turn
    #[arg(long, value_name = "N", default_value = "5", value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Duration of each measurement in milliseconds. Default: from 1 to 6 s, depending on the load
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..=60_000))]
    duration_ms: Option<u64>,
    /// For `pairs`: number of pairs
    #[arg(long, value_name = "N", default_value = "64", value_parser = count_parser(1, 1_000))]
    pairs: usize,
    /// For `group` and `busy-group`: number of members
    #[arg(long, value_name = "N", default_value = "1000", value_parser = count_parser(2, 1_000))]
    members: usize,
    /// For `idle`: number of users
    #[arg(long, value_name = "N", default_value = "10000", value_parser = count_parser(1, 10_000))]
    idle_users: usize,
    #[command(flatten)]
    cluster: LocalClusterArgs,
}

fn count_parser(min: u64, max: u64) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(min..=max)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Peer {
    /// A primary and two replicas, with streams
    Valkey,
    /// Three nodes of NATS JetStream 2.10 or later, which sync each write
    Nats,
}

impl Peer {
    /// Fails with advice if the system isn't installed, or is too old.
    fn check_installed(self) -> anyhow::Result<()> {
        match self {
            Self::Valkey => find_program(valkey::PROGRAM).map(drop),
            Self::Nats => Durability::SyncAlways.find_program().map(drop),
        }
    }

    /// Says what the system guarantees, and what it does less than the chat.
    const fn describe(self) -> &'static str {
        match self {
            Self::Valkey => {
                "Valkey syncs on its primary and 1 of 2 replicas before it answers. It has no logins, members, failover \
                 or exactly-once sending, and a listener gets a message before a replica has it"
            }
            Self::Nats => {
                "NATS JetStream has 3 nodes, which sync each write for the chat. It has no logins, members or \
                 exactly-once sending here, and listeners who don't mark get no missed messages"
            }
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Scenario {
    /// Direct messages in many pairs, each delivered and marked as read before the next
    Pairs,
    /// The time from sending to receipt, for one pair on idle servers
    OnePair,
    /// One message at a time to a group, whose members don't mark it
    Group,
    /// 100 messages a second to a group, whose members mark them as `chat listen` does
    BusyGroup,
    /// Users who listen, and get nothing
    Idle,
}

impl Scenario {
    fn name(self, args: &ChatArgs) -> String {
        match self {
            Self::Pairs => format!("chat, delivered and marked, {}", output::count(args.pairs, "pair")),
            Self::OnePair => "chat, from send to receipt, 1 pair".to_owned(),
            Self::Group => format!("chat, unmarked, {} members", args.members),
            Self::BusyGroup => {
                let listeners = output::count(args.members - loads::busy_senders(args.members), "member");
                format!("chat, {} a second, marked by {listeners}", loads::BUSY_RATE)
            }
            Self::Idle => format!("chat, {}", output::count(args.idle_users, "idle user")),
        }
    }

    fn population(self, args: &ChatArgs) -> Population {
        let users = match self {
            Self::Pairs => 2 * args.pairs,
            Self::OnePair => 2,
            Self::Group | Self::BusyGroup => args.members,
            Self::Idle => args.idle_users + 1,
        };
        Population {
            users,
            has_group: matches!(self, Self::Group | Self::BusyGroup),
            uses_streams: self == Self::Pairs,
        }
    }

    /// Runs one round on `system`.
    async fn measure(self, system: &impl System, args: &ChatArgs) -> anyhow::Result<Figures> {
        let lasting = |default_ms| Duration::from_millis(args.duration_ms.unwrap_or(default_ms));
        let figures = match self {
            Self::Pairs => loads::pairs(system, args.pairs, lasting(1_000)).await,
            Self::OnePair => loads::one_pair(system, lasting(1_000)).await,
            Self::Group => loads::group(system, args.members, lasting(2_000)).await,
            Self::BusyGroup => loads::busy_group(system, args.members, lasting(3_000)).await,
            Self::Idle => loads::idle(system, args.idle_users, lasting(6_000)).await,
        };
        Ok(figures?.into_iter().map(|(suffix, unit, value)| (self.name(args) + &suffix, unit, value)).collect())
    }
}

pub(super) async fn run(args: ChatArgs) -> Result<(), Failure> {
    args.against.iter().try_for_each(|peer| peer.check_installed())?;
    let baseline = args.baseline.as_deref().map(find_baseline).transpose()?;
    let (layout, format, mut report) = (args.cluster.mode.layout(3)?, args.cluster.output.output, None);
    for &scenario in if args.loads.is_empty() { Scenario::value_variants() } else { &args.loads } {
        let measuring = async |cluster: &mut Cluster| {
            let baseline = match &baseline {
                Some((program, module)) => Some(start_baseline(program, module, &layout, "", cluster).await?),
                None => None,
            };
            let report = report.get_or_insert_with(|| new_report(cluster, &layout, &args));
            compare(scenario, cluster, baseline.as_ref(), &args, report).await.with_context(|| scenario.name(&args))?;
            Ok(report.print_ready(format)?)
        };
        args.cluster
            .run(&layout, NodeSetup::new(replicator_program()?, "", bundled_module("chat")?), measuring)
            .await?;
    }
    match (format, report) {
        (Format::Json, Some(report)) => report.print(format),
        _ => Ok(()),
    }
}

/// Returns the canonical path of the baseline `program`, and its chat module.
fn find_baseline(program: &Path) -> anyhow::Result<(PathBuf, Bytes)> {
    let program = program.canonicalize().with_context(|| format!("can't find {}", program.display()))?;
    let missing = || format!("chat.wasm is not in a folder `modules` beside {}", program.display());
    let module = module_beside(&program, "chat")?.with_context(missing)?;
    Ok((program, module))
}

/// A system that the chat is compared with.
enum Other {
    Baseline(Box<Chat>),
    Valkey(Valkey),
    Nats(Nats),
}

/// Starts the peers, and runs all rounds of `scenario`.
async fn compare(
    scenario: Scenario,
    cluster: &Cluster,
    baseline: Option<&Cluster>,
    args: &ChatArgs,
    report: &mut Comparison,
) -> anyhow::Result<()> {
    let (ours, mut others) = (Chat::populate(cluster, scenario.population(args)).await?, Vec::new());
    if let Some(baseline) = baseline {
        others.push(("baseline", Other::Baseline(Chat::populate(baseline, scenario.population(args)).await?.into())));
    }
    if args.against.contains(&Peer::Valkey) {
        others.push(("valkey", Other::Valkey(Valkey::start(&cluster.dir().join("valkey")).await?)));
    }
    if args.against.contains(&Peer::Nats) && (scenario != Scenario::BusyGroup || args.slow) {
        others.push(("nats", Other::Nats(Nats::start(&cluster.dir().join("nats")).await?)));
    }
    for _ in 0..args.rounds {
        let (figures, mut references) = (scenario.measure(&ours, args).await?, Vec::new());
        for (name, other) in &others {
            let theirs = match other {
                Other::Baseline(system) => scenario.measure(&**system, args).await,
                Other::Valkey(system) => scenario.measure(system, args).await,
                Other::Nats(system) => scenario.measure(system, args).await,
            };
            references.push((*name, theirs.context(*name)?));
        }
        report.add_round_beside(figures, &references);
    }
    Ok(())
}

fn new_report(cluster: &Cluster, layout: &ClusterLayout, args: &ChatArgs) -> Comparison {
    let mut report = Comparison::new(cluster);
    let rounds = output::count(args.rounds as usize, "round");
    report.about = format!("the chat: {rounds} in turn; medians, and the median of each round's ratio");
    report.notes.push(format!("replicator has {} in mode {layout}", output::count(cluster.len(), "node")));
    report.notes.push("each user of the chat has a connection; replicator's pairs call on gRPC streams".to_owned());
    report.notes.extend(args.baseline.iter().map(|program| format!("the baseline is {}", program.display())));
    report.notes.extend(args.against.iter().map(|peer| peer.describe().to_owned()));
    report
}
