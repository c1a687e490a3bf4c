//! The kinds of faults in a torture run. To add one, add a variant to [`Fault`], its weight, and what it does in
//! [`Fault::inject`].

use std::{ops::Range, time::Duration};

use clap::ValueEnum;
use replicator_bench::random::SeededRandom;

use super::injector::FaultInjector;

/// Maximum round-trip time that the `SlowLink` fault injects.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(800);
/// Duration of a `SlowLink` fault before progress is checked again. Exceeds the 2 s after which a node considers its
/// primary dead.
const SLOW_LINK_MIN: Duration = Duration::from_millis(2_500);
/// Bandwidth range of the `ThinLink` fault: from the supported minimum to nearly one maximum-size request per second.
const THIN_BYTES_PER_SEC: Range<usize> = 262_144..1_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Fault {
    /// kill -9 one or more nodes, but no majority
    Kill,
    /// kill -9 the primary
    Primary,
    /// kill -9 one replica, primary or not, and measure how long nothing is acknowledged
    Replica,
    /// kill -9 a minority, start it, and kill one of these nodes again while it catches up
    Again,
    /// kill -9 all nodes at once
    All,
    /// Stop a minority of the nodes, and resume them later (SIGSTOP, SIGCONT)
    Stop,
    /// Stop the primary. When it resumes, it doesn't know yet that there is another one
    StopPrimary,
    /// Transfer the primary role to another replica, like `replicator member transfer`, and measure how long nothing is
    /// acknowledged
    Transfer,
    /// kill -9 one node or all, and start them with other peer addresses. The other nodes' configurations may have the
    /// new address or not. Client addresses stay
    Move,
    /// Remove a node with `replicator member remove`, and let it join again with an empty folder. During both changes,
    /// kill -9 another node
    Leave,
    /// Set the wall clock of the primary or of another node a minute or years ahead or back, for a second or two.
    /// Sessions must still expire afterwards
    Clock,
    /// Delay each flush to the disk of the primary, of another node or of all, by up to half a second. Often another
    /// fault follows meanwhile
    SlowDisk,
    /// Raise the round trip between one node and the others, or between all nodes, to up to 800 ms. Often another fault
    /// follows meanwhile
    SlowLink,
    /// Limit the link to one node or to each to between 256 KiB/s and 1 MB/s, and write requests that fill it for a
    /// second. Often another fault follows meanwhile
    ThinLink,
    /// kill -9 one node, delete its folder, and start it again, so that it joins with a new disk under load. Often
    /// another fault follows meanwhile. Only used with --wipe, or if it is named here
    Wipe,
    /// Fill the disk of the primary, of another node or of all, for a second or two. Often another fault follows
    /// meanwhile. Needs root. Only used with --full-disk, or if it is named here
    FullDisk,
    /// Give one follower a hung or slow disk, a thin link, or with --full-disk a full disk. Then add, promote or remove a
    /// node, transfer the primary role, or stop a node cleanly. The cluster may refuse, but must go on. Only used with
    /// --wipe and the default faults, or if it is named here
    SickFollower,
}

impl Fault {
    /// Returns the enabled faults: `named`, or if that is empty all except `Wipe`, `FullDisk` and `SickFollower`. The
    /// flags `wipe` and `full_disk` add their faults, and `wipe` also adds `SickFollower` if `named` is empty.
    pub(super) fn allowed(named: &[Self], wipe: bool, full_disk: bool) -> Vec<Self> {
        let is_allowed = |fault: &Self| {
            let is_wanted = match fault {
                Self::Wipe => wipe,
                Self::FullDisk => full_disk,
                Self::SickFollower => wipe && named.is_empty(),
                _ => named.is_empty(),
            };
            is_wanted || named.contains(fault)
        };
        // Keep the declaration order, because the seeded random choice is by index.
        Self::value_variants().iter().copied().filter(is_allowed).collect()
    }

    /// Relative probability of choosing this fault.
    fn weight(self) -> usize {
        match self {
            Self::Kill
            | Self::Primary
            | Self::Replica
            | Self::StopPrimary
            | Self::Transfer
            | Self::SlowDisk
            | Self::SlowLink
            | Self::Wipe
            | Self::FullDisk
            | Self::SickFollower => 3,
            Self::Again | Self::Stop | Self::Move | Self::Clock | Self::ThinLink => 2,
            Self::Leave | Self::All => 1,
        }
    }

    pub(super) fn choose(allowed: &[Self], random: &mut SeededRandom) -> Self {
        let weights: usize = allowed.iter().map(|fault| fault.weight()).sum();
        let mut left = random.below(weights);
        for &fault in allowed {
            match left.checked_sub(fault.weight()) {
                Some(rest) => left = rest,
                None => return fault,
            }
        }
        unreachable!("the draw is below the sum of the weights")
    }

    /// Randomly chooses a second fault, or none, to overlap with this fault. Never wipes a second node, and never
    /// follows `FullDisk` with a fault that starts a node.
    pub(super) fn choose_second(self, allowed: &[Self], random: &mut SeededRandom) -> Option<Self> {
        let mut seconds = allowed.to_vec();
        seconds.retain(|second| *second != Self::SickFollower); // `SickFollower` needs a healthy cluster.
        match self {
            Self::Wipe => seconds.retain(|second| ![Self::Wipe, Self::Leave].contains(second)),
            Self::SlowDisk | Self::SlowLink | Self::ThinLink => {
                // A chain may drop a slow node, and a wipe must wait until all nodes are full members.
                let needs_members = [Self::Wipe, Self::FullDisk, Self::Leave];
                seconds.retain(|second| !needs_members.contains(second));
            }
            Self::FullDisk => {
                let starting = [Self::Wipe, Self::FullDisk, Self::Again, Self::Move, Self::Leave];
                seconds.retain(|second| !starting.contains(second));
            }
            _ => return None,
        }
        (random.coin() && !seconds.is_empty()).then(|| Self::choose(&seconds, random))
    }

    /// Injects the fault. Nodes may be dead or stopped afterwards, until the round heals the cluster.
    ///
    /// The draws from `random` don't depend on the cluster's behaviour, so a seed always yields the same fault
    /// schedule.
    pub(super) async fn inject(
        self,
        injector: &mut FaultInjector<'_>,
        random: &mut SeededRandom,
    ) -> anyhow::Result<()> {
        let nodes = injector.cluster.len();
        let tolerated = injector.tolerated_failures();
        let all: Vec<usize> = (0..nodes).collect();
        let victims = random.sample(1 + random.clone().below(tolerated.max(1)), nodes);
        let (short, under_load, coin) = (random.millis(0..=150), random.millis(100..=500), random.coin());
        // If `coin` is false, some faults skip the progress check, so that nodes can return in the middle of a
        // failover.
        match self {
            Self::Kill | Self::Primary => {
                let victims =
                    if self == Self::Primary { vec![injector.cluster.wait_primary().await?] } else { victims };
                injector.kill(&victims)?;
                if coin {
                    injector.demand_progress().await?;
                }
                pause(under_load).await;
            }
            Self::Replica => {
                let replicas: Vec<usize> = injector.cluster.replicas().collect();
                let victim = replicas[victims[0] % replicas.len()];
                injector.kill(&[victim])?;
                injector.measure_outage().await;
                injector.demand_progress().await?;
            }
            Self::Again => {
                injector.kill(&victims)?;
                pause(under_load).await;
                injector.start(&victims)?;
                pause(short).await;
                injector.kill(&victims[..1])?;
            }
            Self::All => {
                injector.kill(&all)?;
                pause(short).await;
            }
            Self::Stop => {
                injector.stop(&victims)?;
                if coin {
                    injector.demand_progress().await?;
                }
                pause(under_load).await;
            }
            Self::StopPrimary => {
                let primary = injector.cluster.wait_primary().await?;
                injector.stop(&[primary])?;
                // Wait until a new primary has committed writes, so that the old primary is stale when it resumes.
                injector.demand_progress().await?;
                pause(under_load).await;
            }
            Self::Transfer => {
                // A random delay varies the transfer's timing relative to requests and heartbeats.
                pause(short).await;
                injector.transfer(victims[0]).await?;
            }
            Self::Move => {
                // Peers learn a node's new address from that node. But if all nodes move, no old address works, so
                // every configuration must be updated.
                let (moved, in_peer_configurations) =
                    if random.below(3) == 0 { (&all[..], true) } else { (&victims[..1], coin) };
                injector.kill(moved)?;
                for &node in moved {
                    injector.change_address(node, in_peer_configurations).await?;
                }
                injector.start(moved)?;
                pause(under_load).await;
            }
            Self::Leave => {
                let dying = (victims[0] + 1 + random.below(nodes - 1)) % nodes;
                injector.replace(victims[0], dying, short).await?;
            }
            Self::Clock => {
                const YEARS_S: i64 = 10 * 365 * 86_400;
                let ahead_s = [60, -60, YEARS_S, -YEARS_S][random.below(4)];
                let (of_primary, time) = (random.coin(), random.millis(1_000..=2_000));
                let node = if of_primary { injector.cluster.wait_primary().await? } else { victims[0] };
                injector.change_clock(node, ahead_s).await?;
                pause(time).await;
            }
            Self::SlowDisk => {
                let (whose, delay) = (random.below(3), random.millis(20..=500));
                let primary = injector.cluster.wait_primary().await?;
                match whose {
                    0 => injector.slow_disks(&[primary], delay)?,
                    1 => injector.slow_disks(&victims[..1], delay)?,
                    _ => injector.slow_disks(&all, delay)?,
                }
                pause(under_load).await;
                injector.demand_progress().await?;
            }
            Self::SlowLink => {
                // Half of the round trips are at most 200 ms. Clamping makes `ROUND_TRIP_MAX` frequent.
                let range = if random.coin() { 10..=200 } else { 200..=1_000 };
                let round_trip = random.millis(range).min(ROUND_TRIP_MAX);
                injector.slow_links(coin.then_some(victims[0]), round_trip);
                let has_lasted_at = tokio::time::Instant::now() + SLOW_LINK_MIN;
                pause(under_load).await;
                injector.demand_progress().await?;
                tokio::time::sleep_until(has_lasted_at).await;
                injector.demand_progress().await?;
            }
            Self::ThinLink => {
                let bytes_per_sec = THIN_BYTES_PER_SEC.start + random.below(THIN_BYTES_PER_SEC.len());
                injector.thin_links(if coin { &victims[..1] } else { &all }, bytes_per_sec);
                injector.demand_progress().await?;
            }
            Self::Wipe => {
                let (of_primary, observed) = (random.below(3) == 0, random.millis(0..=6_000));
                let victim = if of_primary { injector.cluster.wait_primary().await? } else { victims[0] };
                injector.wipe(victim).await?;
                if coin {
                    injector.demand_progress().await?;
                }
                pause(short).await;
                injector.start(&[victim])?;
                // With a random wait, the next fault comes before the node joins, while it catches up, or afterwards.
                injector.wait_while_catching_up(victim, observed).await?;
            }
            Self::FullDisk => {
                let (whose, time) = (random.below(3), random.millis(1_000..=2_000));
                let primary = injector.cluster.wait_primary().await?;
                let other = (primary + 1 + victims[0] % (nodes - 1)) % nodes;
                match whose {
                    0 => injector.fill_disks(&[primary], time).await?,
                    1 => injector.fill_disks(&[other], time).await?,
                    _ => injector.fill_disks(&all, time).await?,
                }
                if coin {
                    injector.demand_progress().await?;
                }
            }
            Self::SickFollower => injector.command_beside_sick_follower(random).await?,
        }
        Ok(())
    }
}

/// Sleeps while the load keeps running. The delay is deliberate: there is no condition to poll.
async fn pause(time: Duration) {
    tokio::time::sleep(time).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_allowed_faults_are_chosen() {
        let mut random = SeededRandom::new(1, 0);
        let mut chosen: Vec<Fault> = (0..500).map(|_| Fault::choose(Fault::value_variants(), &mut random)).collect();
        chosen.sort_unstable();
        chosen.dedup();
        assert_eq!(chosen, Fault::value_variants());
        assert!((0..100).all(|_| Fault::choose(&[Fault::All, Fault::Stop], &mut random) != Fault::Kill));
    }

    #[test]
    fn disk_faults_need_their_flag_or_name() {
        let usual = Fault::allowed(&[], false, false);
        assert!(!usual.contains(&Fault::Wipe) && !usual.contains(&Fault::FullDisk));
        assert_eq!(usual.len() + 3, Fault::value_variants().len(), "the default faults are all but three");
        assert_eq!(Fault::allowed(&[], true, true), Fault::value_variants());
        assert_eq!(Fault::allowed(&[Fault::Wipe, Fault::Kill], true, false), [Fault::Kill, Fault::Wipe]);
    }

    #[test]
    fn second_fault_loses_no_second_disk() {
        let mut random = SeededRandom::new(2, 0);
        let mut seconds = |first: Fault| -> Vec<Fault> {
            let all = Fault::value_variants();
            let mut seconds: Vec<Fault> = (0..500).filter_map(|_| first.choose_second(all, &mut random)).collect();
            seconds.sort_unstable();
            seconds.dedup();
            seconds
        };
        let rest = |without: &[Fault]| -> Vec<Fault> {
            let is_second = |fault: &Fault| *fault != Fault::SickFollower && !without.contains(fault);
            Fault::value_variants().iter().copied().filter(is_second).collect()
        };
        assert_eq!(seconds(Fault::Wipe), rest(&[Fault::Wipe, Fault::Leave]));
        let starting = [Fault::Wipe, Fault::FullDisk, Fault::Again, Fault::Move, Fault::Leave];
        assert_eq!(seconds(Fault::FullDisk), rest(&starting));
        for slow in [Fault::SlowDisk, Fault::SlowLink, Fault::ThinLink] {
            assert_eq!(seconds(slow), rest(&[Fault::Wipe, Fault::FullDisk, Fault::Leave]));
        }
        assert_eq!(seconds(Fault::Kill), []);
        assert_eq!(seconds(Fault::SickFollower), []);
        assert_eq!(Fault::Wipe.choose_second(&[Fault::Wipe], &mut random), None);
    }
}
