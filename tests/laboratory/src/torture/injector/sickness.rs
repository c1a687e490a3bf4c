//! Runs an operator command while one follower is degraded ("sick") by a hung, slow or full disk, or a low-bandwidth
//! link.
//!
//! The cluster may accept or reject the command, but must keep making progress, as it tolerated the one degraded node
//! before. Liveness is judged by the membership before the command; otherwise a change that blocks all writes would
//! excuse itself.

use std::{fs, time::Duration};

use anyhow::{Context as _, ensure};
use replicator_bench::random::SeededRandom;
use replicator_dev::local_cluster::survey;

use super::FaultInjector;

/// An fsync delay longer than any round, which simulates a hung disk.
const HANG: Duration = Duration::from_secs(3_600);
const SLOW_FLUSH: Duration = Duration::from_millis(500);
/// The minimum link bandwidth that nodes support.
const THIN_BYTES_PER_SEC: usize = 262_144;
/// Minimum time for which a disk is full before the command, so that its node can detect the condition.
const FULL_MIN: Duration = Duration::from_secs(2);
/// Timeout for an operator command: twice as long as `replicator member` waits for a blocked change.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, Copy)]
enum Sickness {
    HungDisk,
    SlowDisk,
    ThinLink,
    FullDisk,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Remove,
    Transfer,
    Stop,
    Add,
    Promote,
}

impl FaultInjector<'_> {
    /// Degrades a follower, runs one random operator command, and checks for progress. Then clears the fault, and
    /// restores the membership.
    pub(in crate::torture) async fn command_beside_sick_follower(
        &mut self,
        random: &mut SeededRandom,
    ) -> anyhow::Result<()> {
        use Operation::{Add, Promote, Remove, Stop, Transfer};
        use Sickness::{FullDisk, HungDisk, SlowDisk, ThinLink};
        let nodes = self.cluster.len();
        // Exclude `FullDisk` unless tmpfs disks are mounted, and `Promote` in chain mode.
        let sickness = [HungDisk, SlowDisk, ThinLink, FullDisk][random.below(4 - usize::from(self.disks.is_empty()))];
        let operation = [Remove, Remove, Transfer, Stop, Add, Promote][random.below(6 - usize::from(self.is_chain))];
        let (follower, choice, time) = (random.below(nodes - 1), random.below(1 << 16), random.millis(0..=6_000));

        self.wait_full_members().await.context("no node can be made sick yet")?;
        let newcomer = match operation {
            Add | Promote => Some(self.start_newcomer(operation == Promote).await?),
            _ => None,
        };
        let primary = self.cluster.wait_primary().await?;
        let sick = (primary + 1 + follower) % nodes;
        let is_target = |&index: &usize| match operation {
            Transfer => index != primary && !self.cluster[index].witness,
            Stop => index != sick, // A process can't end cleanly while its disk hangs.
            _ => true,
        };
        let targets: Vec<usize> = (0..nodes).filter(is_target).collect();
        let target = newcomer.unwrap_or(targets[choice % targets.len()]);
        let (name, address) = (self.cluster[target].name.clone(), self.cluster[target].client_address.clone());

        // Sometimes hang the new node's disk too, until it is killed. If it got a vote, two of four voters would be
        // degraded.
        if let Some(newcomer) = newcomer.filter(|_| choice % 2 == 0) {
            self.hang_disk(newcomer)?;
        }
        self.make_sick(sick, sickness, time).await?;
        match operation {
            Remove => self.give_command(&["remove", &name]).await?,
            Transfer => self.give_command(&["transfer", &name]).await?,
            Stop => self.stop_if_all_are_ready(target).await?,
            Add => self.give_command(&["add", &address, "--timeout", "30"]).await?,
            Promote => self.give_command(&["promote", &name]).await?,
        }
        // Only `Stop` takes down a second node, which may legitimately block progress.
        if self.down.is_empty() {
            self.expect_progress().await?
        } else {
            self.demand_progress().await?
        }

        self.end_faults()?;
        match operation {
            // A command that has failed may still take effect. Completing the removal leaves no doubt.
            Remove => {
                self.complete_removal(target).await?;
                self.join_again(target, (target + 1) % nodes)
            }
            Add | Promote => {
                self.complete_removal(target).await?;
                let folder = self.cluster[target].data_dir.clone();
                self.cluster.remove_node(&name);
                Ok(fs::remove_dir_all(folder)?)
            }
            Transfer | Stop => Ok(()),
        }
    }

    /// Injects `sickness` into node `index`, and lets it take effect for about `time`.
    async fn make_sick(&mut self, index: usize, sickness: Sickness, time: Duration) -> anyhow::Result<()> {
        match sickness {
            Sickness::HungDisk => {
                self.hung = Some(index);
                self.hang_disk(index)?;
                tokio::time::sleep(time).await;
            }
            Sickness::SlowDisk => {
                self.slow_disks(&[index], SLOW_FLUSH)?;
                tokio::time::sleep(time).await;
            }
            Sickness::ThinLink => {
                self.thin_links(&[index], THIN_BYTES_PER_SEC);
                // Each of these writes puts the node a second further behind.
                for _ in 0..2 * time.as_secs() {
                    self.expect_progress().await?;
                }
            }
            Sickness::FullDisk => self.fill_disks(&[index], time.max(FULL_MIN)).await?,
        }
        Ok(())
    }

    fn hang_disk(&mut self, index: usize) -> anyhow::Result<()> {
        self.note(format!("hang the disk of {}", self.cluster[index].name));
        Ok(fs::write(super::flush_delay(&self.cluster[index]), HANG.as_millis().to_string())?)
    }

    /// Starts an additional node, and returns its index. With `without_vote`, it joins as a non-voting member;
    /// otherwise it waits to be added.
    async fn start_newcomer(&mut self, without_vote: bool) -> anyhow::Result<usize> {
        self.run.statistics().newcomers += 1;
        let name = format!("new{}", self.run.statistics().newcomers);
        let index = self.cluster.add_node(&name, without_vote)?;
        super::allow_flush_delay(&mut self.cluster[index]);
        self.cluster[index].start(if without_vote { &["--votes", "false"] } else { &[] })?;
        if without_vote {
            self.cluster.wait_serves(index).await?
        } else {
            self.cluster.wait_answers(index).await?
        };
        Ok(index)
    }

    /// Runs `replicator member` with `args`, and records whether the cluster accepted the command.
    async fn give_command(&mut self, args: &[&str]) -> anyhow::Result<()> {
        self.note(format!("member {}", args[..2].join(" ")));
        let output = tokio::time::timeout(COMMAND_TIMEOUT, self.member_command(args).output()).await;
        let output = output.with_context(|| format!("no answer within {} s", COMMAND_TIMEOUT.as_secs()))??;
        let stderr = String::from_utf8_lossy(&output.stderr);
        let error = stderr.lines().next_back().unwrap_or_default();
        ensure!(matches!(output.status.code(), Some(0 | 1)), "the command ended with {}: {stderr}", output.status);
        self.note(if output.status.success() { "accepted".into() } else { format!("refused ({error})") });
        Ok(())
    }

    /// Stops a node cleanly (SIGTERM) if all nodes say that they are ready, as a rolling restart does.
    async fn stop_if_all_are_ready(&mut self, index: usize) -> anyhow::Result<()> {
        let name = self.cluster[index].name.clone();
        let mut statuses = survey(self.cluster).await.into_iter().map(|node| node.status);
        if !statuses.all(|status| status.is_ok_and(|status| status.unready().is_empty())) {
            self.note(format!("don't shut down {name}, as a node isn't ready"));
            return Ok(());
        }
        self.down.insert(index);
        self.note(format!("shut down {name}"));
        self.cluster[index].shut_down().await
    }
}
