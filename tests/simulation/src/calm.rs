//! Lets one thing after another go wrong with the primary of a healthy cluster in majority mode. Among many faults, a
//! needless election or a slow one can't be told from a necessary one, and few primaries live long enough to have an
//! image of their own term.

use std::{collections::BTreeSet, sync::mpsc, time::Duration};

use crate::{
    cluster::Cluster,
    events::{count, fail, pick, tell},
    faults::{self, Slowness, find_primary},
    history, links,
    node::name,
    operators,
    run::wait_for_write,
};

/// How long flushes, elections and broken connections from the time of the faults may still have effects.
const SETTLE: Duration = Duration::from_secs(5);
/// How long a crash may stop writes. That is enough for several elections, but a node whose machine can't answer clients
/// waits longer before it starts one.
const FAILOVER_MAX: Duration = Duration::from_millis(2_500);
/// How long each flush takes in an election with slow disks, and how long a crash may stop writes then.
const SLOW_FLUSH_MS: u64 = 500;
const SLOW_FAILOVER_MAX: Duration = Duration::from_secs(15);
/// How long a node may need to catch up after its start.
const RETURN_MAX: Duration = Duration::from_secs(20);

/// Makes all disks and links fast, and lets one thing after another go wrong. The cluster needs three voters or more.
pub(crate) fn check(cluster: &mut Cluster) {
    tell("all disks and links are fast");
    links::heal(cluster.hosts.len(), Slowness::default());
    set_flush_ms(cluster, 0);
    cluster.run_for(SETTLE);
    check_slow_disks(cluster);
    restart_primary(cluster);
    check_failed_transfer(cluster);
    for _ in 0..3 {
        let primary = primary(cluster);
        let pause = crash(cluster, primary, "after the primary had crashed");
        count("failovers", 1);
        count("failover_ms", pause.as_millis() as u64);
    }
    cut_off_primary(cluster);
    check_slow_election(cluster);
}

/// Neither slow disks nor a transfer to the primary itself may cause an election.
fn check_slow_disks(cluster: &mut Cluster) {
    let (primary, epochs, flush_ms) = (primary(cluster), history::epochs(), pick([1_000, 2_000]));
    tell(format!("all disks take {flush_ms} ms for each flush"));
    set_flush_ms(cluster, flush_ms);
    operators::transfer(cluster, primary);
    cluster.run_for(Duration::from_millis(flush_ms + 500));
    set_flush_ms(cluster, 0);
    cluster.run_for(Duration::from_millis(flush_ms + 500));
    if history::epochs() != epochs || find_primary(cluster) != Some(primary) {
        fail(&format!("there was an election, although {} ran and reached all nodes", name(primary)));
    }
}

/// Restarts the primary before the others can elect another one. Its machine begins with an old image, which no read may
/// see.
fn restart_primary(cluster: &mut Cluster) {
    let primary = primary(cluster);
    tell(format!("{} crashes, and starts again at once", name(primary)));
    cluster.crash(primary, Duration::from_millis(10), false);
    wait_for_write(cluster, FAILOVER_MAX, "after the primary had restarted");
    wait_for_members(cluster);
}

/// Cuts off a primary whose clock is slow. It must answer no read after the others have accepted a write.
fn cut_off_primary(cluster: &mut Cluster) {
    let primary = primary(cluster);
    tell(format!("nothing passes from or to {}, whose clock has 20 % of the right speed", name(primary)));
    cluster.hosts[primary].clock.set_speed(20);
    links::isolate(primary, cluster.hosts.len(), FAILOVER_MAX);
    let pause = wait_for_write(cluster, FAILOVER_MAX, "after the primary was cut off");
    cluster.run_for(FAILOVER_MAX.saturating_sub(pause));
    wait_for_members(cluster);
}

/// If the successor crashes during a transfer, the old primary must take its role back, and not wait for the others.
fn check_failed_transfer(cluster: &mut Cluster) {
    let primary = primary(cluster);
    let successor = (primary + 1) % cluster.hosts.len();
    let others = (0..cluster.hosts.len()).filter(|host| ![primary, successor].contains(host));
    let disks = others.map(|host| cluster.hosts[host].disk.id).collect();
    tell("the machines of all nodes but two can't answer clients");
    faults::set_unfit(cluster, &disks);
    cluster.run_for(faults::REPORTS_MAX);
    // The successor answers the primary, and crashes before it has stored its vote.
    let Some(strategy) = cluster.strategy(primary) else { return };
    let (disk, (asked, answer)) = (cluster.hosts[successor].disk.clone(), mpsc::channel());
    cluster.spawn(primary, async move {
        let result = strategy.transfer(disk.id).await;
        disk.speed.fill_for(Duration::from_millis(100));
        let _ = asked.send(result); // Fails only after the run has failed.
    });
    if !cluster.wait_until(FAILOVER_MAX, |_| matches!(answer.try_recv(), Ok(Ok(())))) {
        fail(&format!("{} doesn't ask {} to take over", name(primary), name(successor)));
    }
    let pause = crash(cluster, successor, "after the next primary had crashed");
    count("failed_transfers", 1);
    count("failed_transfer_ms", pause.as_millis() as u64);
    faults::set_unfit(cluster, &BTreeSet::new());
    cluster.run_for(faults::REPORTS_MAX);
}

/// If all disks are equally slow, no vote arrives within an election timeout, and an election must succeed even so.
fn check_slow_election(cluster: &mut Cluster) {
    let primary = primary(cluster);
    tell(format!("all disks take {SLOW_FLUSH_MS} ms for each flush, and {} crashes", name(primary)));
    set_flush_ms(cluster, SLOW_FLUSH_MS);
    cluster.crash(primary, 2 * SLOW_FAILOVER_MAX, false);
    let pause = wait_for_write(cluster, SLOW_FAILOVER_MAX, "after the primary had crashed, with slow disks");
    count("slow_failovers", 1);
    count("slow_failover_ms", pause.as_millis() as u64);
    set_flush_ms(cluster, 0);
    wait_for_members(cluster);
}

/// Ends a node's program until the others accept writes, and returns how long that took.
fn crash(cluster: &mut Cluster, at: usize, when: &str) -> Duration {
    tell(format!("{} crashes", name(at)));
    cluster.crash(at, 2 * FAILOVER_MAX, false);
    let pause = wait_for_write(cluster, FAILOVER_MAX, when);
    wait_for_members(cluster);
    pause
}

/// Starts all nodes, corrects their clocks, and waits until they have caught up.
fn wait_for_members(cluster: &mut Cluster) {
    cluster.resume_all();
    if !cluster.wait_until(RETURN_MAX, faults::is_complete) {
        fail(&format!("not all nodes have caught up after {} s", RETURN_MAX.as_secs()));
    }
    cluster.run_for(Duration::from_millis(500));
}

fn primary(cluster: &Cluster) -> usize {
    find_primary(cluster).unwrap_or_else(|| fail("all nodes run, and none is the primary"))
}

fn set_flush_ms(cluster: &Cluster, flush_ms: u64) {
    cluster.hosts.iter().for_each(|host| host.disk.speed.set_flush_ms(flush_ms, flush_ms));
}
