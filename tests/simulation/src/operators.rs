//! What operators do to a simulated cluster, also in the wrong order.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use replicator_replication::{
    Strategy,
    steward::{self, Change, ChangeResult},
    transport::Peers,
};
use replicator_types::DiskId;
use tokio::time::{Instant, sleep};

use crate::{
    cluster::Cluster,
    events::{count, fail, random, random_ms, tell},
    faults::find_primary,
    network::{SimulatedNetwork, address},
    node::name,
};

/// What operators have to tidy up later.
#[derive(Debug, Default)]
pub(crate) struct Mistakes {
    /// Disks that were removed from the cluster while their nodes ran.
    pub(crate) removed: BTreeSet<DiskId>,
    /// Disks of nodes that were started with the name of another one.
    namesakes: BTreeSet<DiskId>,
    /// Each command holds a clone until it is answered, or its node ends.
    commands: Arc<()>,
}

/// Whether a transfer or a removal still waits for its answer.
pub(crate) fn awaits_answer(cluster: &Cluster) -> bool {
    Arc::strong_count(&cluster.mistakes.commands) > 1
}

/// Asks for a change as `replicator member` does: again while it waits, for a minute at most.
pub(crate) async fn ask(strategy: Arc<dyn Strategy>, change: Change) -> ChangeResult {
    let began = Instant::now();
    loop {
        match steward::ask(strategy.clone(), change.clone()).await {
            ChangeResult::Waiting(_) if began.elapsed() < Duration::from_secs(60) => {
                sleep(Duration::from_millis(100)).await
            }
            answer => return answer,
        }
    }
}

/// Gives a command to the primary, or sometimes to another node.
fn give(cluster: &mut Cluster, primary: usize, change: Change) {
    let other = random(0..=2 * cluster.hosts.len() as u64) as usize;
    let is_member =
        |at: &usize| cluster.hosts.get(*at).is_some_and(|host| !cluster.mistakes.removed.contains(&host.disk.id));
    let mut asked = Some(other).into_iter().filter(is_member).chain([primary]);
    let Some((at, strategy)) = asked.find_map(|at| Some((at, cluster.strategy(at)?))) else { return };
    let unanswered = cluster.mistakes.commands.clone();
    cluster.spawn(at, async move {
        let answer = ask(strategy, change.clone()).await;
        count("accepted_commands", (answer == ChangeResult::Done).into());
        tell(format!("{} answers {change:?} with {answer:?}", name(at)));
        drop(unanswered);
    });
}

/// Asks the cluster to make this host the primary.
pub(crate) fn transfer(cluster: &mut Cluster, to: usize) {
    let Some(from) = find_primary(cluster) else { return };
    tell(format!("{} shall be the primary instead of {}", name(to), name(from)));
    give(cluster, from, Change::Transfer(cluster.hosts[to].disk.id));
}

/// Moves the primary role in a cluster without faults, which must succeed at the first attempt however slow it is.
pub(crate) fn check_transfer(cluster: &mut Cluster, patience: Duration) {
    let Some(from) = find_primary(cluster) else { return };
    let to = (from + 1) % cluster.settings.replicas;
    transfer(cluster, to);
    if !cluster.wait_until(patience, |cluster| find_primary(cluster) == Some(to)) {
        fail(&format!("all nodes run, and {} hasn't become the primary in {} s", name(to), patience.as_secs()));
    }
    count("checked_transfers", 1);
}

/// Stops a node, and starts it again later. It first gives up its role, or its place in the chain.
pub(crate) fn stop(cluster: &mut Cluster, at: usize) {
    let Some(strategy) = cluster.strategy(at) else { return };
    let (time, left) = (random_ms(10..=5_000), Arc::new(AtomicBool::new(false)));
    tell(format!("{} is stopped, for {} ms", name(at), time.as_millis()));
    let leaving = left.clone();
    cluster.spawn(at, async move {
        let _ = strategy.group().steward().ask_here(Change::Stop).await; // The node also stops if the others can't continue without it.
        leaving.store(true, Relaxed);
    });
    cluster.wait_until(Duration::from_secs(10), |_| left.load(Relaxed));
    cluster.crash(at, time, false);
}

/// Replaces a host's disk, if the cluster can lose it.
pub(crate) fn wipe(cluster: &mut Cluster, at: usize) {
    if can_lose_disk(cluster, at) && !may_remove_member(cluster) {
        let time = random_ms(10..=5_000);
        tell(format!("{} crashes, and gets a blank disk after {} ms", name(at), time.as_millis()));
        cluster.crash(at, time, false);
        cluster.wipe(at);
    }
}

/// Removes a member whose node runs. [`tidy_up`] gives it a blank disk, with which it joins again.
pub(crate) fn remove(cluster: &mut Cluster, at: usize) {
    let Some(primary) = find_primary(cluster).filter(|_| can_lose_disk(cluster, at) && !may_remove_member(cluster))
    else {
        return;
    };
    tell(format!("{} is removed from the cluster, and goes on running", name(at)));
    let disk = cluster.hosts[at].disk.id;
    cluster.mistakes.removed.insert(disk);
    give(cluster, primary, Change::Remove(disk));
}

/// Founds the cluster again, at a node that is a member.
pub(crate) fn found_again(cluster: &mut Cluster, at: usize) {
    let Some(strategy) = cluster.strategy(at).filter(|_| cluster.hosts[at].disk.has_voted()) else { return };
    tell(format!("{} is told to found a cluster", name(at)));
    let founder = cluster.settings.member(&cluster.hosts[at].disk);
    cluster.spawn(at, async move {
        if strategy.group().found(vec![founder]).await.is_ok() {
            fail("a member has founded another cluster");
        }
    });
}

/// Starts a node with an empty folder and the name of this host's node.
pub(crate) fn start_second_node(cluster: &mut Cluster, at: usize) {
    let namesake = DiskId(0xffff_0000 + cluster.mistakes.namesakes.len() as u64);
    let mut join = cluster.settings.join(&cluster.hosts[at].disk);
    (join.disk, join.peer_address) = (namesake, address(cluster.hosts.len()));
    let (from, hosts, time) = ((at + 1) % cluster.hosts.len(), cluster.hosts.len(), random_ms(50..=8_000));
    tell(format!("a second {} with an empty folder wants to join, for {} ms", name(at), time.as_millis()));
    cluster.mistakes.namesakes.insert(namesake);
    // Once an operator has removed the first node, its name is free.
    let (first, view) = (cluster.hosts[at].disk.id, cluster.strategy(at).map(|strategy| strategy.group().view()));
    let is_member =
        move || view.as_ref().is_none_or(|view| view.borrow().members.iter().any(|member| member.disk == first));
    cluster.spawn(from, async move {
        let peers = Peers::new(Arc::new(SimulatedNetwork(from)));
        let joining = async {
            loop {
                for host in 0..hosts {
                    let Ok(channel) = peers.channel(&address(host)) else { continue };
                    let answer = channel.join(&join, Duration::from_secs(1)).await;
                    if let Ok(answer) = answer
                        && answer.accepted
                    {
                        // Any other detail describes a namesake that is a member already.
                        if host == at && answer.detail == "learns" && is_member() {
                            fail(&format!("{} has accepted another node in its own place", name(at)));
                        }
                        return tell(format!("{} has accepted the second {}", name(host), name(at)));
                    }
                }
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        };
        let _ = tokio::time::timeout(time, joining).await;
    });
}

/// Corrects earlier mistakes: removes nodes that had the names of others, completes the removal of members, which may
/// have been interrupted, and gives blank disks to removed ones.
pub(crate) fn tidy_up(cluster: &mut Cluster) {
    let Some(primary) = find_primary(cluster) else { return };
    let Some(strategy) = cluster.strategy(primary) else { return };
    let members: BTreeSet<_> = strategy.view().borrow().members.iter().map(|member| member.disk).collect();
    let Mistakes { removed, namesakes, .. } = &cluster.mistakes;
    let unwanted: Vec<_> = namesakes.union(removed).filter(|disk| members.contains(disk)).copied().collect();
    for disk in unwanted {
        give(cluster, primary, Change::Remove(disk)); // Repeated later if it fails.
    }
    for at in 0..cluster.hosts.len() {
        let disk = cluster.hosts[at].disk.id;
        if cluster.mistakes.removed.contains(&disk) && !members.contains(&disk) {
            tell(format!("{} gets a blank disk", name(at)));
            cluster.crash(at, Duration::from_secs(1), false);
            cluster.wipe(at);
        }
    }
}

/// Whether a member may still be removed, although the operator was told that it isn't.
pub(crate) fn may_remove_member(cluster: &Cluster) -> bool {
    cluster.hosts.iter().any(|host| cluster.mistakes.removed.contains(&host.disk.id))
}

/// Whether the cluster survives the loss of this host's disk: all other disks are full members, and one of them has
/// everything that was answered.
pub(crate) fn can_lose_disk(cluster: &Cluster, at: usize) -> bool {
    let disks: BTreeSet<_> = cluster.hosts.iter().map(|host| host.disk.id).collect();
    let strategies = || (0..cluster.hosts.len()).filter_map(|host| cluster.strategy(host));
    // A majority knows these members, so no other leader can undo the change that made them members.
    let knows_all = strategies().filter(|strategy| {
        let view = strategy.view();
        let members = &view.borrow().members;
        let voters: BTreeSet<_> = members.iter().filter(|member| member.voter).map(|member| member.disk).collect();
        voters == disks
    });
    if 2 * knows_all.count() <= disks.len() || disks.len() == 1 {
        return false;
    }
    let Some(chain) = strategies().filter_map(|strategy| strategy.chain()).max_by_key(|chain| chain.epoch) else {
        return true;
    };
    // A member's promise for the newest epoch shows that the chain is being changed, perhaps to one that consists of
    // this disk. A learner's promise may be left from an attempt that was given up.
    let mut members =
        cluster.hosts.iter().filter(|host| chain.members.iter().any(|member| member.disk == host.disk.id));
    let is_changing = members.any(|host| host.disk.promise().epoch >= chain.epoch);
    let is_other = |disk| disk != cluster.hosts[at].disk.id && disks.contains(&disk);
    !is_changing && chain.members.iter().any(|member| is_other(member.disk))
}
