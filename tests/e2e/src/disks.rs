//! Nodes on simulated disks, which forget all changes without an fsync in a power loss.

use std::{env, fs, time::Duration};

use anyhow::{Context as _, Result, ensure};
use forgetful::{Disk, PowerLoss, Unsynced};
use test_harness::copy_folder;

use crate::{Cluster, Scenario};

/// Replication mode of a cluster with three replicas. A chain goes on with its last working disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Majority,
    /// Chain mode with two witnesses. The primary writes to its own disk last.
    BackupsFirst,
    /// Chain mode with two witnesses. All members write at the same time.
    Parallel,
}

impl Mode {
    pub const ALL: [Self; 3] = [Self::Majority, Self::BackupsFirst, Self::Parallel];

    /// Creates nodes without starting them. `settings` are the last lines of their configurations.
    pub async fn prepare(self, s: &Scenario, settings: &str) -> Result<Cluster> {
        let (witnesses, mode) = match self {
            Self::Majority => (0, "mode = \"majority\"\n"),
            Self::BackupsFirst => {
                (2, "mode = \"chain\"\n[chain]\nleast_length = 1\npersist_order = \"backups-first\"\n")
            }
            Self::Parallel => (2, "mode = \"chain\"\n[chain]\nleast_length = 1\npersist_order = \"parallel\"\n"),
        };
        s.prepare_with(3, witnesses, &format!("{mode}{settings}")).await
    }
}

/// Duration of an fsync. It is as long as on an SSD, so that many power losses occur during an fsync.
pub const SYNC_TIME: Duration = Duration::from_micros(300);

/// The sums over all power losses.
#[derive(Debug, Clone, Copy, Default)]
pub struct Blackout {
    /// Number of power losses.
    pub losses: u64,
    /// In how many of them changes without an fsync were forgotten.
    pub forgot: u64,
    /// All changes without an fsync.
    pub unsynced: Unsynced,
}

impl Blackout {
    fn add(&mut self, unsynced: Unsynced) {
        self.losses += 1;
        self.forgot += u64::from(unsynced != Unsynced::default());
        self.unsynced.blocks += unsynced.blocks;
        self.unsynced.names += unsynced.names;
    }
}

impl Cluster {
    /// Gives each node a simulated disk of its own. No node may have run yet.
    pub fn on_forgetful_disks(&mut self) -> Result<()> {
        for index in 0..self.len() {
            let path = self[index].data_dir.clone();
            ensure!(self[index].pid().is_none() && !path.exists(), "{} has run already", self[index].name);
            fs::create_dir(&path)?;
            let disk = Disk::mount(&path).with_context(|| format!("can't mount {}", path.display()))?;
            disk.set_sync_time(SYNC_TIME);
            self.disks.push(disk);
        }
        Ok(())
    }

    pub fn disk(&self, index: usize) -> &Disk {
        &self.disks[index]
    }

    /// Cuts the power of these nodes at the same moment, so that their disks forget. Returns when the power is back,
    /// and none of their processes runs.
    pub fn lose_power(&mut self, indexes: &[usize], loss: PowerLoss, blackout: &mut Blackout) -> Result<()> {
        for &index in indexes {
            self.disks[index].cut_power();
        }
        // A killed process ends only when its requests to the disk have an answer. They fail now.
        let killed = indexes.iter().try_for_each(|&index| self[index].send_kill());
        for &index in indexes {
            self.disks[index].fail_pending_requests();
        }
        killed?;
        for &index in indexes {
            self[index].kill()?;
            let unsynced = self.disks[index].restore_power(match loss {
                PowerLoss::Clean => PowerLoss::Clean,
                PowerLoss::Torn(seed) => PowerLoss::Torn(seed.wrapping_mul(31).wrapping_add(index as u64)),
            })?;
            blackout.add(unsynced);
        }
        Ok(())
    }

    /// Simulates a power loss on the disk of a node that has ended.
    pub fn restore_disk(&mut self, index: usize, loss: PowerLoss) -> Result<Unsynced> {
        ensure!(self[index].pid().is_none(), "{} runs", self[index].name);
        Ok(self.disks[index].restore_power(loss)?)
    }

    /// Copies the disks' content next to the nodes' logs, because the disks are lost when the test ends.
    pub fn keep_disks(&self) -> Result<()> {
        for index in 0..self.disks.len() {
            let name = format!("{}-as-it-was", self[index].name);
            copy_folder(&self[index].data_dir, &self.dir().join(name))?;
        }
        Ok(())
    }
}

/// Reads a number from an environment variable.
pub fn number(key: &str, default: u64) -> u64 {
    env::var(key).ok().map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{key}={text:?} is no number")))
}
