//! Demands progress while faults last, of both kinds of nodes.
//!
//! Most faults end by themselves after some seconds, so a cluster that only waits them out would pass. [`demand`] keeps
//! the current faults as they are, until a new write and a new read are answered. Whether the cluster owes these is
//! decided by [`must_make_progress`], as in torture. Slowness is no excuse, and only adds to the time allowed. Nor is
//! an operator's command ([`demand_after_command`]).

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use replicator_replication::{ChainView, Member};
use replicator_types::DiskId;
use test_harness::progress::{MemberCondition, must_make_progress};

use crate::{
    events::{count, fail},
    links,
    node::name,
    run::World,
    system::{now_ns, ns},
    ways,
};

/// How often [`demand`] looks at the cluster.
const STEP: Duration = Duration::from_millis(100);
/// How long a fast cluster may pause. Connections that were cut need seconds to recover, and the pause after many
/// failed elections is ten seconds.
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// How many flushes and round trips an election, a change of the chain and a write may need together.
const EXCHANGES_MAX: u32 = 10;
/// How many bytes the large writes of a run have at most. Each one adds to the time allowed.
const LARGE_BYTES_MAX: u64 = 2_000_000;

/// When the newest answered write and the newest answered read were sent.
static WRITE_SENT_NS: AtomicU64 = AtomicU64::new(0);
static READ_SENT_NS: AtomicU64 = AtomicU64::new(0);
/// The size of all large writes so far.
static LARGE_BYTES: AtomicU64 = AtomicU64::new(0);

/// The faults of one host, and what its node knows.
pub(crate) struct HostState {
    /// False if the program has ended or stands still, or if an operator removes it.
    pub(crate) is_running: bool,
    pub(crate) can_write: bool,
    pub(crate) is_witness: bool,
    /// How long the host may need to store something.
    pub(crate) store_time: Duration,
    pub(crate) clock_percent: u64,
    /// None while the node takes no part in the group.
    pub(crate) knowledge: Option<Knowledge>,
}

/// What a node knows about its group.
#[derive(Clone)]
pub(crate) struct Knowledge {
    pub(crate) disk: DiskId,
    pub(crate) members: Vec<Member>,
    pub(crate) chain: Option<ChainView>,
}

/// Keeps the current faults until a write and a read are answered that clients send from now on, or until the cluster
/// needn't answer, in which case it returns false. Fails the run if the answers take too long.
pub(crate) fn demand(world: &mut impl World) -> bool {
    wait_for_answers(world, true)
}

/// Gives an operator's command, and keeps the current faults. If the cluster has owed progress before the command, it
/// still does after its answer, whoever votes then. `awaits_answer` says whether any command is still open.
pub(crate) fn demand_after_command<W: World>(
    world: &mut W,
    give: impl FnOnce(&mut W),
    awaits_answer: impl Fn(&W) -> bool,
) {
    let is_owed = !awaits_answer(world) && demand(world);
    give(world);
    if is_owed {
        let end_ns = now_ns() + ns(patience(&world.host_states()));
        while awaits_answer(world) && now_ns() < end_ns {
            keep_faults(world);
        }
        wait_for_answers(world, false);
        count("checked_commands", 1);
    }
}

/// Does the work of [`demand`]. Only with `accepts_excuse` may the faults release the cluster from answering.
fn wait_for_answers(world: &mut impl World, accepts_excuse: bool) -> bool {
    let (began_ns, patience) = (now_ns(), patience(&world.host_states()));
    let kinds = [("write", &WRITE_SENT_NS), ("read", &READ_SENT_NS)];
    loop {
        let members = conditions(&world.host_states());
        let can_reach = |from, to| ways::get(from, to).cut_for().is_none();
        if accepts_excuse && !must_make_progress(world.replication(), &members, can_reach) {
            return false;
        }
        let Some((missing, _)) = kinds.iter().find(|(_, sent_ns)| sent_ns.load(Relaxed) < began_ns) else { break };
        if now_ns() > began_ns + ns(patience) {
            let (seconds, faults) = (patience.as_secs(), describe_faults(&members));
            let when = if accepts_excuse { "" } else { " after a command" };
            fail(&format!("no {missing} was answered for {seconds} s{when}, with only these faults: [{faults}]"));
        }
        keep_faults(world);
    }
    count("progress_shown", 1);
    true
}

/// Lets a step pass, in which no fault ends.
fn keep_faults(world: &mut impl World) {
    links::prolong_cuts(world.host_states().len(), 2 * STEP);
    world.prolong_faults(2 * STEP);
    world.run_for(STEP);
}

/// Returns how long a cluster may pause, with its current disks, links and clocks.
pub(crate) fn patience(hosts: &[HostState]) -> Duration {
    let ways = || links::all(hosts.len()).map(|(from, to)| ways::get(from, to));
    let round_trip = 2 * ways().map(|way| way.delay_max()).max().unwrap_or_default();
    let store_time = hosts.iter().map(|host| host.store_time).max().unwrap_or_default();
    let clock_percent = hosts.iter().map(|host| host.clock_percent).fold(100, u64::min);
    // Large entries may still have to pass from host to host.
    let bytes = LARGE_BYTES.load(Relaxed) * (hosts.len() as u64 - 1);
    let crossing_ms = ways().filter_map(|way| way.kb_per_s).min().map_or(0, |bytes_per_ms| bytes / bytes_per_ms);
    PAUSE_MAX * 100 / clock_percent as u32
        + EXCHANGES_MAX * (store_time + round_trip)
        + Duration::from_millis(crossing_ms)
}

fn conditions(hosts: &[HostState]) -> Vec<MemberCondition> {
    let known = || hosts.iter().filter(|host| host.is_running).filter_map(|host| host.knowledge.as_ref());
    let chain = known().filter_map(|known| known.chain.as_ref()).max_by_key(|chain| chain.epoch);
    let condition = |(at, host): (usize, &HostState)| {
        let (node, disk) = (name(at), host.knowledge.as_ref().map(|known| known.disk));
        // Until a new disk has replaced the old one everywhere, the dead one may count as the voter.
        let votes = known().filter(|known| !known.members.is_empty()).all(|known| {
            let voters = known.members.iter().filter(|member| member.voter && member.node == node);
            voters.map(|member| Some(member.disk)).eq([disk])
        });
        MemberCondition {
            is_running: host.is_running && disk.is_some() && votes,
            can_write: host.can_write,
            is_voter: true,
            is_witness: host.is_witness,
            is_in_chain: chain.is_some_and(|chain| chain.members.iter().any(|member| Some(member.disk) == disk)),
        }
    };
    hosts.iter().enumerate().map(condition).collect()
}

fn describe_faults(members: &[MemberCondition]) -> String {
    let hosts = members.iter().enumerate().filter(|(_, member)| !member.is_running || !member.can_write);
    let hosts = hosts.map(|(at, member)| format!("{} {}", name(at), if member.is_running { "full" } else { "down" }));
    let cuts = links::all(members.len()).filter(|&(from, to)| ways::get(from, to).cut_for().is_some());
    hosts.chain(cuts.map(|(from, to)| format!("{}>{} cut", name(from), name(to)))).collect::<Vec<_>>().join(", ")
}

/// Records the answer to a write that was sent at this time.
pub(crate) fn on_written(sent_ns: u64) {
    WRITE_SENT_NS.fetch_max(sent_ns, Relaxed);
}

/// Records the answer to a linearizable read that was sent at this time.
pub(crate) fn on_read(sent_ns: u64) {
    READ_SENT_NS.fetch_max(sent_ns, Relaxed);
}

/// Records a large write, or returns false if the run has had enough of them.
pub(crate) fn admit_large_write(bytes: usize) -> bool {
    let sum = LARGE_BYTES.load(Relaxed) + bytes as u64;
    if sum <= LARGE_BYTES_MAX {
        LARGE_BYTES.store(sum, Relaxed);
    }
    sum <= LARGE_BYTES_MAX
}

/// Lets a fault that lasts until `end_ns`, and hasn't ended, last for at least `time`.
pub(crate) fn prolong(end_ns: &mut u64, time: Duration) {
    if *end_ns > now_ns() {
        *end_ns = (*end_ns).max(now_ns() + ns(time));
    }
}
