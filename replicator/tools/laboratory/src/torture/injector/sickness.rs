//! Gives an operator's command while one follower is sick.
//!
//! The cluster may accept or refuse the command, but must go on. It owed progress before the command, because all nodes
//! were full members, and it survives the failure of one. The members after the command aren't consulted: a change that
//! ends all writes would then excuse itself.

use std::{fs, time::Duration};

use anyhow::{Context as _, ensure};
use replicator_launcher::local_cluster::survey;

use super::FaultInjector;
use crate::random::SeededRandom;

/// A delay of flushes that outlasts every round.
const HANG: Duration = Duration::from_secs(3_600);
const SLOW_FLUSH: Duration = Duration::from_millis(500);
/// The least speed of a link that nodes support.
const THIN_BYTES_PER_SEC: usize = 262_144;
/// How long a disk is full before the command, at least, so that its node can notice that.
const FULL_MIN: Duration = Duration::from_secs(2);
/// Time limit of a command: twice as long as `replicator member` waits for an obstacle to go.
const COMMAND_MAX: Duration = Duration::from_secs(120);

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
    /// Makes a follower sick, gives one command, and demands progress. Then ends the sickness, and restores the members.
    pub(in crate::torture) async fn command_beside_sick_follower(
        &mut self,
        random: &mut SeededRandom,
    ) -> anyhow::Result<()> {
        use Operation::{Add, Promote, Remove, Stop, Transfer};
        use Sickness::{FullDisk, HungDisk, SlowDisk, ThinLink};
        let nodes = self.cluster.len();
        // The last choices need small disks, and majority mode.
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

        // With a vote, a hung newcomer would be the second sick voter of four. It hangs until its process is killed.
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
        // Only a stop is a second fault, which may excuse the cluster.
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

    /// Makes a node sick, and lets the sickness take effect for about `time`.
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

    /// Starts a further node, and returns its index. It stays blank, unless it is to be a member `without_vote`.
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

    /// Runs `replicator member` with `args`, and notes whether the cluster has accepted the command.
    async fn give_command(&mut self, args: &[&str]) -> anyhow::Result<()> {
        self.note(format!("member {}", args[..2].join(" ")));
        let output = tokio::time::timeout(COMMAND_MAX, self.member_command(args).output()).await;
        let output = output.with_context(|| format!("no answer within {} s", COMMAND_MAX.as_secs()))??;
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
