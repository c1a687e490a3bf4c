//! What goes wrong in a simulated cluster: above all, things are slow. The seed decides what happens, when, and how
//! often.

use std::{collections::BTreeSet, sync::atomic::Ordering::Relaxed, time::Duration};

use replicator_replication::{ProposalOutcome, ReplicaRole};
use replicator_storage::Log as _;
use replicator_types::DiskId;

use crate::{
    clients,
    cluster::Cluster,
    events::{count, fail, one_in, pick, random, random_ms, tell},
    history, links,
    node::name,
    operators, progress,
};

/// How long fast nodes need to learn of each other's condition.
pub(crate) const REPORTS_MAX: Duration = Duration::from_millis(1_500);

/// How slow all disks and links stay when everything else works again.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Slowness {
    /// The longest flush.
    pub(crate) flush_ms: u64,
    pub(crate) round_trip_ms: u64,
    /// The longest random delay of a delivery, on top of the round trip.
    pub(crate) jitter_ms: u64,
    pub(crate) kb_per_s: Option<u64>,
}

impl Slowness {
    /// Draws how slow things stay, and tells that the faults are over.
    pub(crate) fn draw() -> Self {
        let slowness = Self {
            flush_ms: pick([0, 20, 300, 2_000]),
            jitter_ms: pick([0, 0, 5, 25]),
            round_trip_ms: pick([0, 0, 80, 200, 800]),
            kb_per_s: pick([None, None, Some(1_000), Some(links::THINNEST_KB_PER_S)]),
        };
        tell(format!("everything works again, with {slowness:?}"));
        slowness
    }
}

/// A kind of fault.
#[derive(Debug, Clone, Copy)]
enum Fault {
    SlowDisk,
    FastDisks,
    SlowLinks,
    Pause,
    Crash,
    PowerLossOfAll,
    Cut,
    FullDisk,
    UnfitMachine,
    WrongClock,
    Transfer,
    BlankDisk,
    Stop,
    Removal,
    SecondFounding,
    SecondNode,
    Division,
    FarLinks,
    ThinLinks,
}

impl Fault {
    /// Picks a random kind of fault. A kind that is listed twice is twice as likely.
    #[rustfmt::skip]
    fn draw() -> Self {
        use Fault::*;
        pick([
            SlowDisk, SlowDisk, FastDisks, SlowLinks, Pause, Crash, Crash, PowerLossOfAll, Cut, Cut, FullDisk, UnfitMachine,
            WrongClock, Transfer, Transfer, BlankDisk, Stop, Removal, SecondFounding, SecondNode, Division, Division,
        ])
    }
}

fn random_host(cluster: &Cluster) -> usize {
    // Most faults hit the primary, where they matter most.
    if one_in(2)
        && let Some(primary) = find_primary(cluster)
    {
        return primary;
    }
    usize::try_from(random(0..=cluster.hosts.len() as u64 - 1)).unwrap_or(0)
}

/// Returns the primary of the newest epoch. A node that was cut off or removed may still believe that it is the primary.
pub(crate) fn find_primary(cluster: &Cluster) -> Option<usize> {
    let primaries = (0..cluster.hosts.len()).filter_map(|host| {
        let strategy = cluster.strategy(host)?;
        let view = strategy.view();
        let view = view.borrow();
        (view.role == ReplicaRole::Primary).then_some((view.epoch, host))
    });
    primaries.max().map(|(_, host)| host)
}

/// Lets one thing go wrong.
pub(crate) fn inject(cluster: &mut Cluster) {
    operators::tidy_up(cluster);
    let at = random_host(cluster);
    inject_at(cluster, at, Fault::draw());
    // Routes change on top of other faults, which so stay as frequent.
    if one_in(8) {
        let at = random_host(cluster);
        inject_at(cluster, at, pick([Fault::FarLinks, Fault::ThinLinks]));
    }
}

fn inject_at(cluster: &mut Cluster, at: usize, fault: Fault) {
    let (host, hosts) = (name(at), cluster.hosts.len());
    count(format!("{fault:?}"), 1);
    match fault {
        Fault::SlowDisk => {
            let longest = pick([5, 100, 1_000, 3_000]);
            let shortest = if one_in(2) { longest } else { 0 };
            tell(format!("{host}'s disk takes {shortest} to {longest} ms for each flush"));
            cluster.hosts[at].disk.speed.set_flush_ms(shortest, longest);
        }
        Fault::FastDisks => {
            tell("all disks are fast again");
            cluster.hosts.iter().for_each(|host| host.disk.speed.set_flush_ms(0, 0));
        }
        Fault::SlowLinks => links::slow_down(at, hosts),
        Fault::Pause => {
            let time = random_ms(50..=6_000);
            tell(format!("{host} stands still for {} ms", time.as_millis()));
            cluster.pause(at, time);
        }
        Fault::Crash => {
            let (time, is_power_failure) = (random_ms(10..=pick([100, 1_000, 8_000])), one_in(2));
            let what = if is_power_failure { "loses its power" } else { "crashes" };
            tell(format!("{host} {what}, for {} ms", time.as_millis()));
            cluster.crash(at, time, is_power_failure);
        }
        Fault::PowerLossOfAll => {
            tell("all nodes lose their power");
            for at in 0..cluster.hosts.len() {
                cluster.crash(at, random_ms(10..=2_000), true);
            }
        }
        Fault::Cut => links::cut_off(at, hosts),
        Fault::FullDisk => {
            let time = random_ms(50..=3_000);
            tell(format!("{host}'s disk is full for {} ms", time.as_millis()));
            cluster.hosts[at].disk.speed.fill_for(time);
        }
        Fault::UnfitMachine => {
            tell(format!("{host}'s machine can't answer clients"));
            let disk = cluster.hosts[at].disk.id;
            set_unfit(cluster, &[disk].into());
        }
        Fault::WrongClock => {
            let percent = pick([20, 90, 110, 500]);
            tell(format!("{host}'s clock has {percent} % of the right speed"));
            cluster.hosts[at].clock.set_speed(percent);
        }
        Fault::Transfer => give_command(cluster, |cluster| operators::transfer(cluster, at)),
        Fault::BlankDisk => operators::wipe(cluster, at),
        Fault::Stop => operators::stop(cluster, at),
        Fault::Removal => give_command(cluster, |cluster| operators::remove(cluster, at)),
        Fault::SecondFounding => operators::found_again(cluster, at),
        Fault::SecondNode => operators::start_second_node(cluster, at),
        Fault::Division => links::divide(at, hosts),
        Fault::FarLinks => links::lengthen(at, hosts),
        Fault::ThinLinks => {
            links::narrow(at, hosts);
            write_large_entry(cluster, pick([250_000, 1_000_000]));
        }
    }
}

/// Gives an operator's command. Mostly it races with the faults around it. Sometimes these stay as they are, perhaps with
/// one more disk that hangs, and the command must not end the progress that the cluster owes.
fn give_command(cluster: &mut Cluster, give: impl FnOnce(&mut Cluster)) {
    if !one_in(3) {
        return give(cluster);
    }
    if one_in(2) {
        let at = random_host(cluster);
        tell(format!("{}'s disk hangs", name(at)));
        cluster.hosts[at].disk.speed.fill_for(Duration::from_secs(1));
    }
    progress::demand_after_command(cluster, give, operators::awaits_answer);
}

fn write_large_entry(cluster: &mut Cluster, bytes: usize) {
    if let Some(at) = find_primary(cluster)
        && let Some(strategy) = cluster.strategy(at)
        && progress::admit_large_write(bytes)
    {
        tell(format!("{} gets a write of {bytes} bytes", name(at)));
        cluster.spawn(at, async move {
            let outcome = clients::write(history::ask(at), &*strategy, bytes).await;
            count("large_writes", (outcome == ProposalOutcome::Applied).into());
        });
    }
}

/// Whether every node is a full member with its current disk, and has stored everything that was answered.
pub(crate) fn is_complete(cluster: &Cluster) -> bool {
    if operators::may_remove_member(cluster) {
        return false;
    }
    let shown = history::shown();
    let disks = || cluster.hosts.iter().map(|host| host.disk.id);
    cluster.hosts.iter().enumerate().all(|(at, host)| {
        let Some(strategy) = cluster.strategy(at) else { return false };
        let view = strategy.view();
        let votes = |disk| view.borrow().members.iter().any(|member| member.disk == disk && member.voter);
        let is_member = view.borrow().members.len() == cluster.hosts.len() && disks().all(votes);
        let chain = strategy.chain();
        let is_in_chain = chain.is_none_or(|chain| chain.members.len() == cluster.settings.replicas);
        let durable = host.disk.log.ends().durable.map(|durable| durable.index.0);
        is_member && (at >= cluster.settings.replicas || (is_in_chain && durable >= shown))
    })
}

/// Describes each node's log, and the members that it knows.
pub(crate) fn describe_members(cluster: &Cluster) -> String {
    let nodes = cluster.hosts.iter().enumerate().map(|(at, host)| {
        let members = cluster.strategy(at).map(|strategy| strategy.view().borrow().members.clone()).unwrap_or_default();
        let members: Vec<_> = members.iter().map(|member| (member.disk, member.voter)).collect();
        format!("disk {} has {:?} and knows {members:?}", host.disk.id, host.disk.log.ends().durable)
    });
    nodes.collect::<Vec<_>>().join("; ")
}

/// Sets the disks whose machines can't answer clients. The other nodes learn that from the next reports.
pub(crate) fn set_unfit(cluster: &Cluster, disks: &BTreeSet<DiskId>) {
    for host in &cluster.hosts {
        host.disk.has_unfit_machine.store(disks.contains(&host.disk.id), Relaxed);
    }
}

/// Lets a node die for good. A majority is left, and in a chain as many replicas as writes need.
///
/// Sometimes another disk has been slow for long by then, so that a chain goes on without it and must take it back. Or the
/// primary gives its role to the dying node, and the machines of the others can't answer clients.
pub(crate) fn lose_node(cluster: &mut Cluster) {
    let trouble = random(0..=2);
    if trouble == 0 {
        let (at, flush_ms) = (random_host(cluster), pick([200, 1_000]));
        tell(format!("only {}'s disk is slow, and takes {flush_ms} ms for each flush", name(at)));
        cluster.hosts.iter().for_each(|host| host.disk.speed.set_flush_ms(0, 0));
        cluster.hosts[at].disk.speed.set_flush_ms(flush_ms, flush_ms);
        cluster.run_for(random_ms(15_000..=20_000));
    }
    let at = random_host(cluster);
    // A member that was silent for a moment may have left the chain, and joins again.
    if !cluster.wait_until(Duration::from_secs(60), |cluster| operators::can_lose_disk(cluster, at)) {
        fail(&format!("all nodes run, and only {} has what was answered", name(at)));
    }
    if trouble == 1 {
        let primary = find_primary(cluster);
        let others = (0..cluster.hosts.len()).filter(|host| *host != at && Some(*host) != primary);
        let disks = others.map(|host| cluster.hosts[host].disk.id).collect();
        tell("the machines of all nodes but two can't answer clients");
        set_unfit(cluster, &disks);
        cluster.run_for(REPORTS_MAX);
        operators::transfer(cluster, at);
        cluster.run_for(random_ms(0..=pick([1, 20])));
    }
    tell(format!("{} loses its power for good", name(at)));
    cluster.crash(at, Duration::from_secs(1 << 30), true);
}

/// Ends all faults. Disks and links may stay slow.
pub(crate) fn heal(cluster: &mut Cluster, slowness: Slowness) {
    links::heal(cluster.hosts.len(), slowness);
    for host in &cluster.hosts {
        let speed = &host.disk.speed;
        speed.fill_for(Duration::ZERO);
        speed.set_flush_ms(0, slowness.flush_ms);
    }
    set_unfit(cluster, &BTreeSet::new());
    cluster.resume_all();
}
