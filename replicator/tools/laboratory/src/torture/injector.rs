//! Injects faults into the cluster, and heals it afterwards.

use std::{
    collections::BTreeSet,
    fs,
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail, ensure};
use replicator_client::Session;
use replicator_cluster::{Cluster, NodeProcess, PATIENCE, SmallDisk, wait_until};
use replicator_launcher::local_cluster::survey;
use replicator_proto::replicator::v1::{StatusResponse, TransferPrimaryRequest};
use tokio::process::Command;

use super::{clocks, members, rounds::ACKS_PER_ROUND, run::Run};
use crate::gap::longest_gap;

const POLL: Duration = Duration::from_millis(10);
/// How long after a node's death or a transfer of the primary role an outage may begin.
const OUTAGE_WATCHED: Duration = Duration::from_millis(1_500);
/// Interval at which nodes are asked whether they have noticed that their disks are full.
const NOTICE_POLL: Duration = Duration::from_millis(50);
/// The longest one-way delay of a link at which torture still expects the node behind it to work. Nodes allow 90 ms for
/// a round trip, so this leaves 30 ms for scheduling delays.
pub(super) const NEAR_DELAY_MAX_MS: u64 = 30;

/// The file with the number of milliseconds by which each flush to a node's disk is delayed. Without the file, none is.
pub(super) fn flush_delay(node: &NodeProcess) -> PathBuf {
    node.config.with_extension("flush-delay")
}

pub(super) struct FaultInjector<'a> {
    pub(super) cluster: &'a mut Cluster,
    disks: &'a [SmallDisk],
    run: &'a Run,
    /// Descriptions of the faults of this round.
    faults: Vec<String>,
    /// Nodes that were started in this round.
    started: BTreeSet<usize>,
    /// A node that was wiped, and isn't known to be a full member again.
    wiped: Option<usize>,
    /// Nodes with full disks.
    full: BTreeSet<usize>,
    /// Nodes that were killed or stopped, and haven't answered since.
    down: BTreeSet<usize>,
    /// Whether disks or links are slow.
    is_slow: bool,
    /// Whether the link to some node is delayed by more than [`NEAR_DELAY_MAX_MS`]. Such a node counts as failed.
    has_distant_node: bool,
    is_chain: bool,
    /// A session that was opened before a clock was changed. It stays idle, to check that sessions still expire.
    idle: Option<Session>,
}

impl<'a> FaultInjector<'a> {
    pub(super) fn new(cluster: &'a mut Cluster, disks: &'a [SmallDisk], run: &'a Run, is_chain: bool) -> Self {
        let (faults, started, wiped, full, down, is_slow, has_distant_node, idle) = Default::default();
        Self { cluster, disks, run, faults, started, wiped, full, down, is_slow, has_distant_node, is_chain, idle }
    }

    /// Adds a fault that begins now to the description.
    fn note(&mut self, fault: String) {
        self.faults.push(fault);
        self.run.pauses().set_faults(self.description());
        self.update_majority();
    }

    /// Tells the watch of pauses whether writes are expected.
    fn update_majority(&self) {
        let lives =
            |index: &usize| !self.down.contains(index) && !self.full.contains(index) && self.wiped != Some(*index);
        let living = (0..self.cluster.len()).filter(lives).count();
        self.run.pauses().set_majority(2 * living > self.cluster.len());
    }

    /// Describes what was done in this round.
    pub(super) fn description(&self) -> String {
        self.faults.join(", ")
    }

    /// How many nodes may fail now while the others go on. 0 while a disk is full, because only a node with a full disk
    /// may be able to lead. A chain may have left out a slow node, which then lacks entries.
    pub(super) fn tolerated_failures(&self) -> usize {
        let minority = (self.cluster.len() - 1) / 2;
        let has_failed_node = self.wiped.is_some() || self.has_distant_node || (self.is_slow && self.is_chain);
        if self.has_full_disk() { 0 } else { minority.saturating_sub(has_failed_node.into()) }
    }

    pub(super) fn has_full_disk(&self) -> bool {
        !self.full.is_empty()
    }

    /// Waits until a primary answers a linearizable read, and returns its index. In a chain with a very slow link such
    /// reads may time out, so there it is enough that a node reports itself as primary.
    pub(super) async fn wait_primary(&self) -> anyhow::Result<usize> {
        if !(self.is_chain && self.has_distant_node) {
            return self.cluster.wait_primary().await;
        }
        let replicas: Vec<usize> = self.cluster.replicas().collect();
        wait_until("a primary is there", async || self.cluster.claimed_primary(&replicas).await).await
    }

    /// Whether an earlier fault of this round lasts. The cluster may then refuse to transfer the primary role, and
    /// outages may take any time.
    fn has_lasting_fault(&self) -> bool {
        self.wiped.is_some() || self.has_full_disk() || self.is_slow
    }

    /// Measures the longest time without an acknowledgement.
    async fn outage(&self) -> Duration {
        // Watch for a while, because requests that were already on their way may be acknowledged before the outage
        // begins.
        longest_gap(|| self.run.acknowledged(), OUTAGE_WATCHED).await
    }

    /// Measures how long nothing is acknowledged after a node's death, unless another fault lasts.
    pub(super) async fn measure_outage(&self) {
        if !self.has_lasting_fault() {
            let outage = self.outage().await;
            self.run.statistics().outages.push(outage);
        }
    }

    /// Transfers the primary role to another replica, and measures the outage. `choice` selects one of the replicas
    /// that are neither primary nor wiped.
    ///
    /// A refusal with a reason is no defect: for example, a chain doesn't connect two nodes whose link was stuck a
    /// moment ago, which happens on a busy machine. The refusal is counted, and the transfer is requested again, as an
    /// operator would do, unless a lasting fault may prevent it for longer.
    pub(super) async fn transfer(&mut self, choice: usize) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            let primary = self.wait_primary().await?;
            let others = self.cluster.replicas().filter(|&index| index != primary && Some(index) != self.wiped);
            let others: Vec<usize> = others.collect();
            if others.is_empty() {
                return Ok(());
            }
            let target = others[choice % others.len()];
            let fault = format!("transfer {} to {}", self.cluster[primary].name, self.cluster[target].name);
            let (answer, outage) = if self.has_lasting_fault() {
                (self.request_transfer(primary, target).await, None)
            } else {
                let (answer, outage) = tokio::join!(self.request_transfer(primary, target), self.outage());
                (answer, Some(outage))
            };
            let refusal = match answer {
                Ok(took) => {
                    self.note(format!("{fault} (answered after {} ms)", took.as_millis()));
                    self.run.statistics().transfer_outages.extend(outage);
                    return Ok(());
                }
                Err(refusal) => refusal.context(format!("{fault} failed")),
            };
            self.run.statistics().refused_transfers += 1;
            self.note(format!("{refusal:#}"));
            if self.has_lasting_fault() {
                return Ok(());
            }
            if began.elapsed() > PATIENCE {
                return Err(refusal);
            }
        }
    }

    /// Asks the primary once to transfer its role. Returns how long the answer took.
    async fn request_transfer(&self, primary: usize, target: usize) -> anyhow::Result<Duration> {
        let mut admin = self.cluster.observer().admin(&self.run.endpoints[primary]).await?;
        let asked = Instant::now();
        let request = TransferPrimaryRequest { node_id: self.cluster[target].name.clone() };
        let answer = tokio::time::timeout(PATIENCE, admin.transfer_primary(request)).await;
        answer.with_context(|| format!("no answer within {} s", PATIENCE.as_secs()))??;
        Ok(asked.elapsed())
    }

    /// Kills these nodes (SIGKILL), unless they are dead already.
    pub(super) fn kill(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        for &index in nodes {
            self.started.remove(&index);
            self.down.insert(index);
            if self.cluster[index].pid().is_some() {
                self.note(format!("kill {}", self.cluster[index].name));
                self.cluster[index].kill()?;
            }
        }
        Ok(())
    }

    /// Starts dead nodes, without waiting until they serve.
    pub(super) fn start(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        for &index in nodes {
            self.note(format!("start {}", self.cluster[index].name));
            self.spawn(index)?;
        }
        Ok(())
    }

    fn spawn(&mut self, index: usize) -> anyhow::Result<()> {
        self.started.insert(index);
        self.cluster[index].start(&[])
    }

    /// Stops these nodes (SIGSTOP). They resume when the cluster is healed.
    pub(super) fn stop(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        for &index in nodes {
            self.down.insert(index);
            self.note(format!("stop {}", self.cluster[index].name));
            self.cluster[index].pause()?;
        }
        Ok(())
    }

    /// Kills a node and deletes its folder, to be followed by [`Self::start`]. First waits until all nodes are full
    /// members: otherwise the folder might have the only copy of an entry.
    pub(super) async fn wipe(&mut self, index: usize) -> anyhow::Result<()> {
        self.wait_full_members().await.context("no node can be wiped yet")?;
        self.kill(&[index])?;
        self.note(format!("wipe {}", self.cluster[index].name));
        self.wiped = Some(index);
        self.run.statistics().wiped += 1;
        self.cluster.wipe(index)
    }

    /// Removes a node from the cluster, as an operator does, and lets it join again with an empty disk. During both
    /// changes, another node is killed `after` this time.
    pub(super) async fn replace(&mut self, leaving: usize, dying: usize, after: Duration) -> anyhow::Result<()> {
        self.wait_full_members().await.context("no node can be removed yet")?;
        let name = self.cluster[leaving].name.clone();
        self.down.insert(leaving);
        self.note(format!("remove {name}"));
        let removing = tokio::spawn(self.remove_command(&name).output());
        self.kill_and_start(dying, after).await?;
        removing.await??;
        wait_until("the removed node has left the cluster", async || {
            let primary = self.cluster.wait_primary().await?;
            if self.cluster.status(primary).await?.members.iter().any(|member| member.node_id == name) {
                // Run the same command again, because it finishes an interrupted removal.
                let output = self.remove_command(&name).output().await?;
                bail!("{name} is still a member: {}", String::from_utf8_lossy(&output.stderr).trim());
            }
            Ok(())
        })
        .await?;
        self.kill(&[leaving])?;
        self.cluster.wipe(leaving)?;
        self.wiped = Some(leaving);
        self.note(format!("join {name}"));
        self.started.insert(leaving);
        let member = self.cluster[dying].peer_address.clone();
        self.cluster[leaving].start(&["--join", &member])?;
        self.kill_and_start(dying, after).await
    }

    async fn kill_and_start(&mut self, index: usize, after: Duration) -> anyhow::Result<()> {
        tokio::time::sleep(after).await;
        self.kill(&[index])?;
        self.start(&[index])
    }

    fn remove_command(&self, name: &str) -> Command {
        let mut command = Command::new(&self.cluster[0].program);
        command.args(["member", "remove", name, "--endpoints", &self.run.endpoints.join(",")]);
        command
    }

    /// Gives a dead node another peer address, to be followed by [`Self::start`]. `in_peer_configurations`: whether the
    /// other nodes' configurations get it too.
    pub(super) async fn change_address(&mut self, index: usize, in_peer_configurations: bool) -> anyhow::Result<()> {
        self.cluster.move_node(index, in_peer_configurations).await?;
        let node = &self.cluster[index];
        let unknown = if in_peer_configurations { "" } else { ", which its peers' configurations don't have" };
        self.note(format!("move {} to {}{unknown}", node.name, node.peer_address));
        Ok(())
    }

    /// Delays each flush to the disks of these nodes.
    pub(super) fn slow_disks(&mut self, nodes: &[usize], delay: Duration) -> anyhow::Result<()> {
        self.is_slow = true;
        for &index in nodes {
            self.note(format!("slow down the disk of {} by {} ms", self.cluster[index].name, delay.as_millis()));
            fs::write(flush_delay(&self.cluster[index]), delay.as_millis().to_string())?;
        }
        Ok(())
    }

    /// Delays everything that these nodes receive from other nodes, and their answers.
    pub(super) fn slow_links(&mut self, nodes: &[usize], delay: Duration) {
        self.is_slow = true;
        self.has_distant_node |= delay > Duration::from_millis(NEAR_DELAY_MAX_MS);
        for &index in nodes {
            self.note(format!("slow down the link to {} by {} ms", self.cluster[index].name, delay.as_millis()));
            self.delay_link(index, delay);
        }
    }

    fn delay_link(&self, index: usize, delay: Duration) {
        if let Some(link) = &self.cluster[index].link {
            link.set_delay(delay);
        }
    }

    pub(super) async fn change_clock(&mut self, index: usize, ahead_s: i64) -> anyhow::Result<()> {
        let client = self.run.client().deadline(PATIENCE).build()?;
        self.idle = Some(client.open_session(Some(clocks::SHORTEST_TTL)).await?);
        self.note(format!("move the clock of {} by {ahead_s} s", self.cluster[index].name));
        Ok(fs::write(self.cluster[index].clock_file(), ahead_s.to_string())?)
    }

    /// Fills the disks of these nodes once. The nodes may use what they free afterwards, and the space that they had
    /// reserved.
    pub(super) async fn fill_disks(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        // A wiped node creates its files when it rejoins the cluster, and exits if its disk is full by then.
        if let Some(wiped) = self.wiped.filter(|wiped| nodes.contains(wiped)) {
            self.cluster.wait_status(wiped, "has joined", |status| !status.members.is_empty()).await?;
        }
        for &index in nodes {
            self.full.insert(index);
            self.note(format!("fill {}", self.cluster[index].name));
            self.run.statistics().filled += 1;
            self.disks[index].fill(0)?;
        }
        Ok(())
    }

    /// Waits with full disks for `time`, and then, if `until_progress`, until the other nodes have acknowledged
    /// requests. Reads must be answered meanwhile.
    pub(super) async fn stay_full(&mut self, time: Duration, until_progress: bool) -> anyhow::Result<()> {
        let answered_reads = || self.run.load.ledger().answered_reads().values().sum::<u64>();
        let reads_before = answered_reads();
        let mut noticed = BTreeSet::new();
        let waiting = async {
            tokio::time::sleep(time).await;
            self.wait_progress(until_progress).await?;
            // Elections work with full disks, so a read that has to wait for one is answered too.
            wait_until("a read is answered", async || {
                ensure!(answered_reads() > reads_before, "no read was answered");
                Ok(())
            })
            .await
        };
        let waited = tokio::select! {
            waited = waiting => waited,
            never = self.watch_full_disks(&mut noticed) => never,
        };
        self.run.statistics().noticed += noticed.len() as u64;
        waited.context("with full disks")
    }

    /// Adds to `noticed` each node that reports its full disk. Never ends.
    async fn watch_full_disks(&self, noticed: &mut BTreeSet<usize>) -> anyhow::Result<()> {
        loop {
            for &index in &self.full {
                let status = self.cluster.status(index).await;
                if status.is_ok_and(|status| status.disk_full) {
                    noticed.insert(index);
                }
            }
            tokio::time::sleep(NOTICE_POLL).await;
        }
    }

    /// If `wanted`, checks that the remaining nodes go on without the others: waits until they have acknowledged
    /// requests.
    pub(super) async fn wait_progress(&self, wanted: bool) -> anyhow::Result<()> {
        if !wanted {
            return Ok(());
        }
        let before = self.run.acknowledged();
        wait_until("the remaining nodes go on", async || {
            let acknowledged = self.run.acknowledged() - before;
            ensure!(acknowledged > ACKS_PER_ROUND, "no progress: they acknowledged {acknowledged} requests");
            Ok(())
        })
        .await
    }

    /// Waits for `time`, or until a wiped node is a full member again.
    pub(super) async fn wait_while_catching_up(&self, time: Duration) {
        let began = Instant::now();
        while began.elapsed() < time && self.incomplete_member().await.is_some() {
            tokio::time::sleep(POLL).await;
        }
    }

    async fn wait_full_members(&self) -> anyhow::Result<()> {
        let check = async || self.incomplete_member().await.map_or(Ok(()), |reason| bail!(reason));
        wait_until("all nodes are full members", check).await
    }

    /// Returns why one of the nodes isn't a full member yet, or doesn't answer. None if all are full members.
    async fn incomplete_member(&self) -> Option<String> {
        let statuses: Result<Vec<StatusResponse>, String> =
            survey(self.cluster).await.into_iter().map(|node| node.status).collect();
        match statuses {
            Ok(nodes) => members::incomplete(&nodes, nodes.iter().any(|node| node.chain.is_some())),
            Err(unreachable) => Some(unreachable),
        }
    }

    /// Ends all faults, waits until every node serves, and counts how the restarted ones caught up.
    pub(super) async fn heal(&mut self) -> anyhow::Result<()> {
        for index in std::mem::take(&mut self.full) {
            self.disks[index].free()?;
        }
        for index in 0..self.cluster.len() {
            for file in [self.cluster[index].clock_file(), flush_delay(&self.cluster[index])] {
                if file.exists() {
                    fs::remove_file(file)?;
                }
            }
            self.delay_link(index, Duration::ZERO);
            match self.cluster[index].pid() {
                // A node that isn't stopped ignores the signal.
                Some(_) => self.cluster[index].resume()?,
                None => self.spawn(index)?,
            }
        }
        for index in std::mem::take(&mut self.down) {
            self.cluster.wait_answers(index).await?;
        }
        self.update_majority();
        for index in 0..self.cluster.len() {
            self.cluster.wait_healthy(index).await.context("no progress after healing")?;
        }
        if self.wiped.take().is_some() {
            self.wait_full_members().await.context("no progress after healing")?;
        }
        for index in std::mem::take(&mut self.started) {
            if !self.cluster[index].witness {
                self.count_catch_up(index).await?;
            }
        }
        match self.idle.take() {
            Some(idle) => clocks::wait_expired(&idle).await,
            None => Ok(()),
        }
    }

    async fn count_catch_up(&self, index: usize) -> anyhow::Result<()> {
        let began = Instant::now();
        let restart = loop {
            let restart = self.cluster.wait_healthy(index).await?.restart;
            let caught_up = restart.as_ref().is_some_and(|restart| restart.caught_up);
            if caught_up || began.elapsed() > PATIENCE {
                break restart;
            }
            tokio::time::sleep(POLL).await;
        };
        let name = &self.cluster[index].name;
        let defect = self.run.statistics().count_catch_up(name, restart.as_ref(), &self.description());
        if let Some(defect) = defect {
            self.run.load.ledger().report(defect);
        }
        Ok(())
    }
}
