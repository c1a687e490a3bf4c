//! Cuts nodes off from each other while clients can still reach them, in both directions or only one. No acknowledged
//! request is lost, none is executed twice, and no read is stale. Nodes that can reach each other continue, and after
//! healing all are members and equal again.
//!
//! The cuts use the kernel's packet filter, which needs root, so `make faults` runs these tests. `RUNS=20` repeats each
//! cut at other moments, and `SEED=7` sets the first seed. Each test prints its measurements.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use replicator_client::proto::{Consistency, NodeState, StatusResponse};
use replicator_tests::{Cluster, Links, Load, Residents, Scenario, module, number, scenario, settle, wait_until};
use tokio::task::JoinHandle;

/// How many cuts a cluster is used for. After each one, a chain waits longer before a replica may join again (1, 2, 4,
/// … s), which would slow down these tests.
const CUTS_PER_CLUSTER: usize = 3;
/// Number of answers that shows that a node continues to serve.
const ADVANCE: u64 = 20;
/// How long the affected node may take to report a problem.
const REPORT_MAX: Duration = Duration::from_secs(4);
/// How often the status is polled while times are measured.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The direction in which a node or a link is cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    Both,
    /// Drops packets from the affected node, or from the first end of a link.
    Sends,
    /// Drops packets to the affected node, or to the first end of a link.
    Receives,
}

impl Direction {
    fn pairs(self, victim: usize, others: impl IntoIterator<Item = usize>) -> Vec<(usize, usize)> {
        let pair = |other| match self {
            Self::Both => vec![(victim, other), (other, victim)],
            Self::Sends => vec![(victim, other)],
            Self::Receives => vec![(other, victim)],
        };
        others.into_iter().flat_map(pair).collect()
    }
}

/// A kind of cut. Replicas are given by their places in the chain. In majority mode the primary has place 0.
#[derive(Debug, Clone, Copy)]
enum Cut {
    /// Cuts a replica off from all other nodes.
    Replica { place: usize, direction: Direction },
    /// Cuts the link between two replicas.
    Link { places: (usize, usize), direction: Direction },
    /// Cuts a replica off from all witnesses.
    FromWitnesses { place: usize, direction: Direction },
    /// Cuts the configuration group's leader off from all other nodes.
    Coordinator { direction: Direction },
}

/// The expected reaction to a cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reaction {
    /// The other replicas continue with the same primary.
    SamePrimary,
    /// The other replicas continue with a new primary.
    NewPrimary,
    /// The chain keeps all replicas, and changes their order so that these two aren't neighbours. If one of them is the
    /// primary, clients of the other one aren't served.
    Reordered(usize, usize),
}

/// A cut in effect.
struct ActiveCut {
    /// Senders and receivers of the dropped packets.
    pairs: Vec<(usize, usize)>,
    /// The affected node, whose status is watched.
    victim: usize,
    reaction: Reaction,
}

/// The measurements of a cut.
struct CutMeasurements {
    silence: Duration,
    problem: Option<(Duration, String)>,
    repaired: Duration,
    epochs: u64,
}

/// A number below `bound` that the seed determines.
fn draw(seed: u64, what: &str, bound: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    (seed, what).hash(&mut hasher);
    hasher.finish() % bound
}

async fn all_statuses(cluster: &Cluster) -> Vec<StatusResponse> {
    let mut all = Vec::new();
    for index in 0..cluster.len() {
        all.extend(cluster.status(index).await.ok());
    }
    all
}

fn index_of(cluster: &Cluster, name: &str) -> Result<usize> {
    (0..cluster.len()).find(|index| cluster[*index].name == name).with_context(|| format!("no node {name}"))
}

/// Waits until all replicas are members in the same epoch. Returns them in the chain's order, with the primary first.
async fn wait_for_all_members(cluster: &Cluster) -> Result<Vec<usize>> {
    wait_until("all replicas take part", async || all_members(cluster).await).await
}

async fn all_members(cluster: &Cluster) -> Result<Vec<usize>> {
    let replicas = cluster.replicas().count();
    let all = all_statuses(cluster).await;
    ensure!(all.len() == cluster.len(), "{} nodes answer", all.len());
    let parts: Vec<&StatusResponse> = all.iter().filter(|status| !status.witness).collect();
    let newest = parts.iter().max_by_key(|status| status.epoch).context("no replica")?;
    for status in &parts {
        let takes_part = matches!(status.state(), NodeState::Primary | NodeState::Follower);
        let (name, epoch) = (&status.node_id, status.epoch);
        ensure!(takes_part && epoch == newest.epoch, "{name} is {:?} in epoch {epoch}", status.state());
    }
    let mut order: Vec<&str> = match &newest.chain {
        Some(chain) => chain.members.iter().map(|member| member.node_id.as_str()).collect(),
        None => parts.iter().map(|status| status.node_id.as_str()).collect(),
    };
    ensure!(order.len() == replicas, "epoch {}: {order:?}", newest.epoch);
    ensure!(order.contains(&newest.primary_node_id.as_str()), "the primary is {:?}", newest.primary_node_id);
    order.sort_by_key(|name| *name != newest.primary_node_id);
    order.into_iter().map(|name| index_of(cluster, name)).collect()
}

async fn choose_links(cluster: &Cluster, order: &[usize], cut: Cut) -> Result<ActiveCut> {
    let witnesses = || (0..cluster.len()).filter(|&index| cluster[index].witness);
    let off = |victim: usize, direction: Direction| {
        let reaction = if victim == order[0] { Reaction::NewPrimary } else { Reaction::SamePrimary };
        ActiveCut { pairs: direction.pairs(victim, cluster.others(victim)), victim, reaction }
    };
    Ok(match cut {
        Cut::Replica { place, direction } => off(order[place], direction),
        Cut::Link { places: (from, to), direction } => {
            let (from, to) = (order[from], order[to]);
            let chain = cluster.len() > order.len();
            let reaction = if chain { Reaction::Reordered(from, to) } else { Reaction::SamePrimary };
            // In a chain, the second replica also loses its link to the primary, once the order has changed.
            ActiveCut { pairs: direction.pairs(from, [to]), victim: to, reaction }
        }
        Cut::FromWitnesses { place, direction } => {
            let victim = order[place];
            ActiveCut { pairs: direction.pairs(victim, witnesses()), victim, reaction: Reaction::SamePrimary }
        }
        Cut::Coordinator { direction } => off(coordinator(cluster).await?, direction),
    })
}

/// The leader of the configuration group, according to most nodes.
async fn coordinator(cluster: &Cluster) -> Result<usize> {
    let all = all_statuses(cluster).await;
    let told = all.iter().filter_map(|status| Some(status.chain.as_ref()?.coordinator_node_id.clone()));
    let told: Vec<String> = told.collect();
    let name = told.iter().find(|name| 2 * told.iter().filter(|other| other == name).count() > cluster.len());
    index_of(cluster, name.context("no majority knows a coordinator")?)
}

/// Waits for the expected reaction to a cut. Returns the replicas whose clients must be served.
async fn wait_for_reaction(
    cluster: &Cluster,
    order: &[usize],
    active_cut: &ActiveCut,
    epoch: u64,
) -> Result<Vec<usize>> {
    let without = |victim: usize| order.iter().copied().filter(|&index| index != victim).collect::<Vec<_>>();
    match active_cut.reaction {
        Reaction::SamePrimary => {
            // Long enough for all nodes to react. There is no condition to wait for, because possibly none has to.
            tokio::time::sleep(Duration::from_millis(500)).await;
            Ok(without(active_cut.victim))
        }
        Reaction::NewPrimary => {
            wait_until("another replica leads", async || {
                for index in without(active_cut.victim) {
                    let status = cluster.status(index).await?;
                    if status.state() == NodeState::Primary && status.epoch > epoch {
                        return Ok(without(active_cut.victim));
                    }
                }
                anyhow::bail!("none says so")
            })
            .await
        }
        Reaction::Reordered(one, other) => {
            wait_until("the chain has turned", async || {
                let order = all_members(cluster).await?;
                let bad = |pair: &[usize]| pair == [one, other] || pair == [other, one];
                ensure!(!order.windows(2).any(bad), "{order:?} has the bad link in it");
                // A replica forwards its clients' requests to the primary, so it needs a link to it.
                Ok(match order[0] {
                    primary if primary == one => without(other),
                    primary if primary == other => without(one),
                    _ => order,
                })
            })
            .await
        }
    }
}

/// The first problem that a node reports, and how long after the cut it does so.
type ReportedProblem = Arc<OnceLock<(Duration, String)>>;

/// Polls a node's status until it reports a problem, or until the task is aborted.
fn watch(cluster: &Cluster, node: usize, epoch: u64, since: Instant) -> Result<(ReportedProblem, JoinHandle<()>)> {
    let (client, address) = (cluster.client_of(node)?, cluster[node].client_address.clone());
    let told = ReportedProblem::default();
    let tell = told.clone();
    let task = tokio::spawn(async move {
        while tell.get().is_none() {
            if let Ok(status) = client.status(&address, false).await {
                let (at, state) = (since.elapsed(), status.state());
                let well = matches!(state, NodeState::Primary | NodeState::Follower | NodeState::Witness);
                if !well || !status.faults.is_empty() || status.epoch != epoch {
                    let what = if status.epoch == epoch { "the same" } else { "a later" };
                    let _ = tell.set((at, format!("{state:?} in {what} epoch, {:?}", status.detail)));
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    });
    Ok((told, task))
}

/// Epoch and length of the newest chain that any node knows.
async fn newest(cluster: &Cluster) -> (u64, usize) {
    let all = all_statuses(cluster).await;
    let newest = all.iter().filter_map(|status| status.chain.as_ref()).max_by_key(|chain| chain.epoch);
    newest.map_or((0, 0), |chain| (chain.epoch, chain.members.len()))
}

/// Makes a cut, waits until the other nodes continue, heals the links, and waits until all replicas are equal members
/// again.
async fn run_cut(
    cluster: &Cluster,
    links: &Links,
    residents: &mut Residents,
    cut: Cut,
    seed: u64,
) -> Result<CutMeasurements> {
    let order = wait_for_all_members(cluster).await?;
    if cluster.len() > order.len() {
        // In a new group a replica may still be the leader.
        wait_until("a witness leads the group", async || {
            let leader = coordinator(cluster).await?;
            ensure!(cluster[leader].witness, "{} does", cluster[leader].name);
            Ok(())
        })
        .await?;
    }
    residents.advance(&order, ADVANCE, ADVANCE).await?;
    let active_cut = choose_links(cluster, &order, cut).await?;
    let epoch = cluster.status(active_cut.victim).await?.epoch;
    let lost = links.packets_lost()?;
    // A random moment between two heartbeats and between two requests.
    tokio::time::sleep(Duration::from_millis(draw(seed, "before", 200))).await;
    let began = Instant::now();
    links.cut(&active_cut.pairs)?;
    let (mut told, mut watching) = watch(cluster, active_cut.victim, epoch, began)?;
    let others = wait_for_reaction(cluster, &order, &active_cut, epoch).await?;
    if matches!(active_cut.reaction, Reaction::Reordered(..)) {
        // Only the missing link to the primary counts as a problem, and not the new order of the chain.
        watching.abort();
        let epoch = cluster.status(active_cut.victim).await?.epoch;
        (told, watching) = watch(cluster, active_cut.victim, epoch, began)?;
    }
    let names = || others.iter().map(|&index| cluster[index].name.as_str()).collect::<Vec<_>>().join(", ");
    residents.advance(&others, ADVANCE, ADVANCE).await.with_context(|| format!("{} don't go on", names()))?;
    // Every other cut is short. The others last until the affected node has reported a problem.
    let short = Duration::from_millis(draw(seed, "hold", 1_000));
    let long = seed.is_multiple_of(2);
    let hold = Instant::now();
    while hold.elapsed() < short || (long && told.get().is_none() && hold.elapsed() < REPORT_MAX) {
        residents.check()?;
        let (epoch, members) = newest(cluster).await;
        // In these scenarios at most one replica is cut off at a time (safety rule 9).
        ensure!(members == 0 || members + 1 >= order.len(), "a chain of {members} in epoch {epoch}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    residents.advance(&others, ADVANCE, ADVANCE).await.with_context(|| format!("{} stopped again", names()))?;
    let silence = residents.longest_silence(&others, began, Instant::now());
    ensure!(links.packets_lost()? > lost, "nothing was lost: the cut cuts nothing");
    links.heal()?;
    watching.abort();
    let repairing = Instant::now();
    let order = wait_for_all_members(cluster).await?;
    residents.advance(&order, ADVANCE, ADVANCE).await.context("after healing")?;
    let repaired = repairing.elapsed();
    let epochs = cluster.status(order[0]).await?.epoch - epoch;
    Ok(CutMeasurements { silence, problem: told.get().cloned(), repaired, epochs })
}

/// Creates a cluster. For a chain, the seed selects the persist order.
async fn prepare(s: &Scenario, chain: bool, seed: u64) -> Result<Cluster> {
    if !chain {
        return s.prepare(3).await;
    }
    let order = ["backups-first", "parallel"][usize::from(seed % 2 == 1)];
    s.prepare_with(3, 2, &format!("mode = \"chain\"\n[chain]\npersist_order = \"{order}\"\n")).await
}

/// Makes each of the cuts `RUNS` times, at different moments.
fn cuts(name: &str, chain: bool, cuts: &[Cut]) {
    let (runs, first) = (number("RUNS", 1), number("SEED", 1));
    let mut plays = Vec::new();
    for seed in first..first + runs {
        // Varies which direction is cut first on a new cluster.
        let turned = usize::try_from(draw(seed, "first", 3)).unwrap_or(0);
        let in_turn = cuts.chunks(CUTS_PER_CLUSTER).flat_map(|some| some.iter().cycle().skip(turned).take(some.len()));
        plays.extend(in_turn.map(|cut| (*cut, seed)));
    }
    let mut measured: Vec<(String, CutMeasurements)> = Vec::new();
    for some in plays.chunks(CUTS_PER_CLUSTER) {
        let first = some[0].1;
        scenario(async |s| {
            s.run_again_by(format!("make faults TEST={name} SEED={first} RUNS={runs}"));
            let mut cluster = prepare(s, chain, first).await?;
            let links = cluster.links()?;
            cluster.start_all().await?;
            cluster.init(&module("counter"), &[]).await?;
            let loads = Load::several(&cluster, 1).await?;
            let mut residents = Residents::start(&cluster).await?;
            for (cut, seed) in some {
                let done = run_cut(&cluster, &links, &mut residents, *cut, *seed).await;
                let done = done.with_context(|| format!("{cut:?} with seed {seed}, one of {some:?}"))?;
                measured.push((format!("{cut:?}"), done));
            }
            residents.settle(&cluster).await?;
            settle(&cluster, loads).await
        });
    }
    for cut in cuts {
        let what = format!("{cut:?}");
        let of_this: Vec<&CutMeasurements> =
            measured.iter().filter(|(cut, _)| *cut == what).map(|(_, one)| one).collect();
        let told = of_this.iter().filter_map(|one| one.problem.as_ref());
        println!(
            "\n{}, {what}, {} times (least/median/greatest):\n  nothing acknowledged at the others for {}; {} epochs until all were equal members again, {} after healing\n  \
             its status told after {}, {} times",
            if chain { "chain" } else { "majority" },
            of_this.len(),
            spread(of_this.iter().map(|one| one.silence.as_millis()), "ms"),
            spread(of_this.iter().map(|one| one.epochs.into()), ""),
            spread(of_this.iter().map(|one| one.repaired.as_millis()), "ms"),
            spread(told.clone().map(|(at, _)| at.as_millis()), "ms"),
            told.clone().count(),
        );
        for words in told.map(|(_, words)| words).collect::<BTreeSet<_>>() {
            println!("    {words}");
        }
    }
}

/// Formats the minimum, the median and the maximum.
fn spread(numbers: impl Iterator<Item = u128>, unit: &str) -> String {
    let mut sorted: Vec<u128> = numbers.collect();
    sorted.sort_unstable();
    match (sorted.first(), sorted.last()) {
        (Some(least), Some(most)) => format!("{least}/{}/{most} {unit}", sorted[sorted.len() / 2]),
        _ => "-".to_owned(),
    }
}

const WAYS: [Direction; 3] = [Direction::Both, Direction::Sends, Direction::Receives];

fn replica(place: usize) -> [Cut; 3] {
    WAYS.map(|direction| Cut::Replica { place, direction })
}

fn link(from: usize, to: usize) -> [Cut; 3] {
    WAYS.map(|direction| Cut::Link { places: (from, to), direction })
}

#[test]
#[ignore = "checks the other tests of cuts: make faults"]
fn checker_detects_stale_reads() {
    scenario(async |s| {
        let cluster = s.chain(3, 0, "parallel", &module("counter")).await?;
        let mut residents = Residents::start_at(&cluster, &[0, 1, 2], Consistency::Local).await?;
        wait_until("a local read is found stale", async || match residents.check() {
            Err(error) => {
                assert!(error.to_string().contains("stale"), "{error:#}");
                Ok(())
            }
            Ok(()) => anyhow::bail!("none was"),
        })
        .await
    });
}

#[test]
#[ignore = "needs root and nft: make faults"]
fn chain_continues_without_an_isolated_primary() {
    cuts("chain_continues_without_an_isolated_primary", true, &replica(0));
}

#[test]
#[ignore = "needs root and nft: make faults"]
fn chain_continues_without_an_isolated_middle_member() {
    cuts("chain_continues_without_an_isolated_middle_member", true, &replica(1));
}

#[test]
#[ignore = "needs root and nft: make faults"]
fn chain_continues_without_an_isolated_tail() {
    cuts("chain_continues_without_an_isolated_tail", true, &replica(2));
}

#[test]
#[ignore = "needs root and nft: make faults"]
fn chain_reorders_around_a_cut_link_after_the_primary() {
    cuts("chain_reorders_around_a_cut_link_after_the_primary", true, &link(0, 1));
}

#[test]
#[ignore = "needs root and nft: make faults"]
fn chain_reorders_around_a_cut_link_before_the_tail() {
    cuts("chain_reorders_around_a_cut_link_before_the_tail", true, &link(1, 2));
}

#[test]
#[ignore = "needs root and nft: make faults"]
fn chain_is_unaffected_by_a_cut_between_primary_and_tail() {
    cuts("chain_is_unaffected_by_a_cut_between_primary_and_tail", true, &link(0, 2));
}

#[test]
#[ignore = "needs root and nft: make faults"]
fn chain_continues_while_a_replica_reaches_no_witness() {
    let of = |place| WAYS.map(move |direction| Cut::FromWitnesses { place, direction });
    cuts("chain_continues_while_a_replica_reaches_no_witness", true, &[of(0), of(1), of(2)].concat());
}

#[test]
#[ignore = "needs root and nft: make faults"]
fn chain_continues_while_its_coordinator_is_isolated() {
    let cut = WAYS.map(|direction| Cut::Coordinator { direction });
    cuts("chain_continues_while_its_coordinator_is_isolated", true, &cut);
}

#[test]
#[ignore = "needs root and nft: make faults"]
fn majority_continues_without_an_isolated_primary() {
    cuts("majority_continues_without_an_isolated_primary", false, &replica(0));
}

#[test]
#[ignore = "needs root and nft: make faults"]
fn majority_continues_without_an_isolated_follower() {
    cuts("majority_continues_without_an_isolated_follower", false, &replica(1));
}

#[test]
#[ignore = "needs root and nft: make faults"]
fn majority_continues_while_primary_and_a_follower_are_disconnected() {
    cuts("majority_continues_while_primary_and_a_follower_are_disconnected", false, &link(0, 1));
}
