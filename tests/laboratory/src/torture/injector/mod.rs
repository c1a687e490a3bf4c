//! Injects faults into the cluster, and heals it afterwards.

mod progress;
mod sickness;
mod transfer;

use std::{
    collections::BTreeSet,
    fs,
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail, ensure};
use replicator_cli::FLUSH_DELAY;
use replicator_client::Session;
use replicator_cluster::{Cluster, DEFAULT_TIMEOUT, LinkFault, NodeProcess, Proxy, wait_until};
use replicator_dev::local_cluster::survey;
use replicator_proto::replicator::v1::StatusResponse;
use test_harness::SmallDisk;
use tokio::process::Command;

use super::{clocks, members, probe::Probe, run::Run};
use crate::gap::longest_gap;

const POLL: Duration = Duration::from_millis(10);
/// How long to watch for an outage after a node is killed or leadership is transferred.
const OUTAGE_WATCHED: Duration = Duration::from_millis(1_500);
/// Polling interval for the `disk_full` flag in the nodes' status.
const NOTICE_POLL: Duration = Duration::from_millis(50);

/// Path of the file that holds the injected delay for each of the node's fsyncs, in milliseconds. No file means no
/// delay.
fn flush_delay(node: &NodeProcess) -> PathBuf {
    node.config.with_extension("flush-delay")
}

/// Makes a node read its [`flush_delay`] file from its next start on.
pub(super) fn allow_flush_delay(node: &mut NodeProcess) {
    node.environment.push((FLUSH_DELAY.to_owned(), flush_delay(node).display().to_string()));
}

pub(super) struct FaultInjector<'a> {
    pub(super) cluster: &'a mut Cluster,
    disks: &'a [SmallDisk],
    run: &'a Run,
    probe: &'a mut Probe,
    /// Descriptions of the faults of this round.
    faults: Vec<String>,
    /// Nodes that were started in this round.
    started: BTreeSet<usize>,
    /// A node that was wiped, and isn't known to be a full member again.
    wiped: Option<usize>,
    /// Nodes with full disks.
    full: BTreeSet<usize>,
    /// A node whose disk hangs.
    hung: Option<usize>,
    /// Nodes that were killed, suspended or removed, and aren't yet known to have rejoined.
    down: BTreeSet<usize>,
    /// True if a disk delay, link latency or bandwidth limit was injected in this round.
    is_slow: bool,
    /// Size of the write with which progress is checked. Large while bandwidth is limited.
    probe_bytes: usize,
    is_chain: bool,
    /// A session that was opened before a clock was changed. It stays idle, to check that sessions still expire.
    idle: Option<Session>,
}

impl<'a> FaultInjector<'a> {
    pub(super) fn new(
        cluster: &'a mut Cluster,
        disks: &'a [SmallDisk],
        run: &'a Run,
        probe: &'a mut Probe,
        is_chain: bool,
    ) -> Self {
        let (faults, started, wiped, full, hung, down, is_slow, probe_bytes, idle) = Default::default();
        Self {
            cluster,
            disks,
            run,
            probe,
            faults,
            started,
            wiped,
            full,
            hung,
            down,
            is_slow,
            probe_bytes,
            is_chain,
            idle,
        }
    }

    /// Appends `fault` to this round's description, and updates the tracker of write outages.
    fn note(&mut self, fault: String) {
        self.faults.push(fault);
        self.run.pauses().set_faults(self.description());
        self.update_majority();
    }

    /// Returns a comma-separated list of this round's injected faults.
    pub(super) fn description(&self) -> String {
        self.faults.join(", ")
    }

    /// Returns how many nodes may fail without losing the quorum, after subtracting nodes that are wiped or have full
    /// disks.
    pub(super) fn tolerated_failures(&self) -> usize {
        ((self.cluster.len() - 1) / 2).saturating_sub(self.full.len() + usize::from(self.wiped.is_some()))
    }

    /// Returns true if a wipe, full disk or slowdown from this round is still in effect, which would inflate outage
    /// measurements.
    fn has_lasting_fault(&self) -> bool {
        self.wiped.is_some() || !self.full.is_empty() || self.is_slow
    }

    /// Measures the longest time without an acknowledgement.
    async fn outage(&self) -> Duration {
        // Keep watching for a while, because in-flight requests may still be acknowledged before the outage begins.
        longest_gap(|| self.run.acknowledged(), OUTAGE_WATCHED).await
    }

    /// Measures and records the outage after a node was killed, unless another fault is still in effect.
    pub(super) async fn measure_outage(&self) {
        if !self.has_lasting_fault() {
            let outage = self.outage().await;
            self.run.statistics().outages.push(outage);
        }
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

    /// Kills a node and empties its data directory; the caller restarts it with [`Self::start`]. First waits until all
    /// nodes are full members, because this node might otherwise hold the only copy of an entry.
    pub(super) async fn wipe(&mut self, index: usize) -> anyhow::Result<()> {
        self.wait_full_members().await.context("no node can be wiped yet")?;
        self.kill(&[index])?;
        self.note(format!("wipe {}", self.cluster[index].name));
        self.wiped = Some(index);
        self.run.statistics().wiped += 1;
        self.cluster.wipe(index)
    }

    /// Removes node `leaving` from the cluster, and rejoins it with an empty data directory. During each of the two
    /// membership changes, kills and restarts node `dying` after the delay `after`.
    pub(super) async fn replace(&mut self, leaving: usize, dying: usize, after: Duration) -> anyhow::Result<()> {
        self.wait_full_members().await.context("no node can be removed yet")?;
        let name = self.cluster[leaving].name.clone();
        self.down.insert(leaving);
        self.note(format!("remove {name}"));
        let removing = tokio::spawn(self.member_command(&["remove", &name]).output());
        self.kill_and_start(dying, after).await?;
        removing.await??;
        self.complete_removal(leaving).await?;
        self.join_again(leaving, dying)?;
        self.kill_and_start(dying, after).await
    }

    /// Repeats `replicator member remove` until node `index` is no longer a member.
    async fn complete_removal(&self, index: usize) -> anyhow::Result<()> {
        let name = self.cluster[index].name.as_str();
        wait_until("the removed node has left the cluster", async || {
            let primary = self.cluster.wait_primary().await?;
            if self.cluster.status(primary).await?.members.iter().any(|member| member.node_id == name) {
                // Run the same command again, because it finishes an interrupted removal.
                let output = self.member_command(&["remove", name]).output().await?;
                bail!("{name} is still a member: {}", String::from_utf8_lossy(&output.stderr).trim());
            }
            Ok(())
        })
        .await
    }

    /// Kills and wipes the `removed` node, and restarts it to join the cluster through node `member`.
    fn join_again(&mut self, removed: usize, member: usize) -> anyhow::Result<()> {
        self.kill(&[removed])?;
        self.cluster.wipe(removed)?;
        self.wiped = Some(removed);
        self.note(format!("join {}", self.cluster[removed].name));
        self.started.insert(removed);
        let address = self.cluster[member].peer_address.clone();
        self.cluster[removed].start(&["--join", &address])
    }

    async fn kill_and_start(&mut self, index: usize, after: Duration) -> anyhow::Result<()> {
        tokio::time::sleep(after).await;
        self.kill(&[index])?;
        self.start(&[index])
    }

    fn member_command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.cluster[0].program);
        command.arg("member").args(args).args(["--endpoints", &self.run.endpoints.join(",")]).kill_on_drop(true);
        if let Some(certificate) = self.cluster.tls() {
            command.arg("--tls").arg(certificate);
        }
        command
    }

    /// Assigns a new peer address to a dead node; the caller restarts it with [`Self::start`]. With
    /// `in_peer_configurations`, also updates the other nodes' configuration files.
    pub(super) async fn change_address(&mut self, index: usize, in_peer_configurations: bool) -> anyhow::Result<()> {
        self.cluster.move_node(index, in_peer_configurations).await?;
        let node = &self.cluster[index];
        let unknown = if in_peer_configurations { "" } else { ", which its peers' configurations don't have" };
        self.note(format!("move {} to {}{unknown}", node.name, node.peer_address));
        Ok(())
    }

    /// Delays each fsync of `nodes` by `delay`.
    pub(super) fn slow_disks(&mut self, nodes: &[usize], delay: Duration) -> anyhow::Result<()> {
        self.is_slow = true;
        for &index in nodes {
            self.note(format!("slow down the disk of {} by {} ms", self.cluster[index].name, delay.as_millis()));
            fs::write(flush_delay(&self.cluster[index]), delay.as_millis().to_string())?;
        }
        Ok(())
    }

    /// Sets the round-trip time between `node` and its peers, or between all nodes if `node` is `None`.
    pub(super) fn slow_links(&mut self, node: Option<usize>, round_trip: Duration) {
        self.is_slow = true;
        let to = node.map_or("each node", |index| &self.cluster[index].name);
        self.note(format!("slow down the link to {to} to a round trip of {} ms", round_trip.as_millis()));
        // This replaces an earlier delay, so that round trips don't add up.
        for (index, link) in self.links().enumerate() {
            link.set_round_trip(if node.is_none() { round_trip } else { Duration::ZERO });
            let delay = if node == Some(index) { round_trip / 2 } else { Duration::ZERO };
            link.set_link_fault(LinkFault { is_cut: false, delay });
        }
    }

    /// Limits the bandwidth of connections to `nodes`. Later progress checks write enough to saturate such a link for a
    /// second, which exceeds the followers' heartbeat timeout.
    pub(super) fn thin_links(&mut self, nodes: &[usize], bytes_per_sec: usize) {
        (self.is_slow, self.probe_bytes) = (true, bytes_per_sec);
        for &index in nodes {
            self.note(format!("limit the link to {} to {} kB/s", self.cluster[index].name, bytes_per_sec / 1_000));
            if let Some(link) = &self.cluster[index].link {
                link.set_bandwidth(Some(bytes_per_sec as u64));
            }
        }
    }

    fn links(&self) -> impl Iterator<Item = &Proxy> {
        self.cluster.iter().filter_map(|node| node.link.as_ref())
    }

    pub(super) async fn change_clock(&mut self, index: usize, ahead_s: i64) -> anyhow::Result<()> {
        // Opening a session is a write, which the cluster must reject while all its disks are full.
        if self.full.len() < self.cluster.len() {
            let client = self.run.client().deadline(DEFAULT_TIMEOUT).build()?;
            self.idle = Some(client.open_session(Some(clocks::SHORTEST_TTL)).await?);
        }
        self.note(format!("move the clock of {} by {ahead_s} s", self.cluster[index].name));
        Ok(fs::write(self.cluster[index].clock_file(), ahead_s.to_string())?)
    }

    /// Fills the disks of `nodes`, waits for `time`, and fails unless reads are still served. The disks are filled only
    /// once, so nodes can use space that they free or had reserved.
    pub(super) async fn fill_disks(&mut self, nodes: &[usize], time: Duration) -> anyhow::Result<()> {
        let log_ends: Vec<_> = nodes.iter().map(|&index| (index, self.cluster[index].log_bytes())).collect();
        for &index in nodes {
            self.full.insert(index);
            self.note(format!("fill {}", self.cluster[index].name));
            self.run.statistics().filled += 1;
            self.disks[index].fill(0)?;
        }
        let answered_reads = || self.run.load.ledger().answered_reads().values().sum::<u64>();
        let reads_before = answered_reads();
        let mut noticed = BTreeSet::new();
        let waiting = async {
            tokio::time::sleep(time).await;
            // Elections work with full disks, so a read must succeed even if it has to wait for an election.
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
        // Also check the logs, because a node may have freed space before its status was polled.
        for (index, log_end) in log_ends {
            if self.cluster[index].log_since(log_end)?.contains("disk is full") {
                noticed.insert(index);
            }
        }
        self.run.statistics().noticed += noticed.len() as u64;
        waited.context("with full disks")
    }

    /// Polls the nodes with filled disks forever, and adds each node that reports `disk_full` to `noticed`.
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

    /// Waits for `time`, or until the wiped node `index` is a full member again.
    pub(super) async fn wait_while_catching_up(&mut self, index: usize, time: Duration) -> anyhow::Result<()> {
        let began = Instant::now();
        while began.elapsed() < time {
            if self.incomplete_member().await.is_none() {
                // Commit another write, so that not only the primary knows about the new voter.
                self.demand_progress().await?;
                self.down.remove(&index);
                break;
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    async fn wait_full_members(&self) -> anyhow::Result<()> {
        let check = async || self.incomplete_member().await.map_or(Ok(()), |reason| bail!(reason));
        wait_until("all nodes are full members", check).await
    }

    /// Returns the reason why some node is unreachable or not yet a full member, or `None` if all are full members.
    async fn incomplete_member(&self) -> Option<String> {
        let statuses: Result<Vec<StatusResponse>, String> =
            survey(self.cluster).await.into_iter().map(|node| node.status).collect();
        match statuses {
            Ok(nodes) => members::incomplete(&nodes, nodes.iter().any(|node| node.chain.is_some())),
            Err(unreachable) => Some(unreachable),
        }
    }

    /// Ends all faults, without waiting for the nodes.
    fn end_faults(&mut self) -> anyhow::Result<()> {
        // A hung fsync can't be interrupted, so kill the node.
        if let Some(index) = self.hung.take() {
            self.kill(&[index])?;
        }
        for link in self.links() {
            link.set_round_trip(Duration::ZERO);
            link.set_link_fault(LinkFault::default());
            link.set_bandwidth(None);
        }
        for index in std::mem::take(&mut self.full) {
            self.disks[index].free()?;
        }
        for index in 0..self.cluster.len() {
            for file in [self.cluster[index].clock_file(), flush_delay(&self.cluster[index])] {
                if file.exists() {
                    fs::remove_file(file)?;
                }
            }
            match self.cluster[index].pid() {
                // SIGCONT is harmless if the node isn't suspended.
                Some(_) => self.cluster[index].resume()?,
                None => self.spawn(index)?,
            }
        }
        Ok(())
    }

    /// Clears all faults, waits until every node is healthy, and records whether restarted replicas caught up by log or
    /// by image.
    pub(super) async fn heal(&mut self) -> anyhow::Result<()> {
        let joins_on_full_disk = self.wiped.filter(|wiped| self.full.contains(wiped));
        self.end_faults()?;
        if let Some(index) = joins_on_full_disk {
            self.restart_if_start_was_refused(index).await?;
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

    /// Restarts a wiped node that exited because its disk was too full to start. Checks that it exited with code 1 and
    /// a message about the disk. It must be able to start from the files that it left behind.
    async fn restart_if_start_was_refused(&mut self, index: usize) -> anyhow::Result<()> {
        let ended = wait_until("the wiped node joins or ends", async || {
            let exit = self.cluster[index].exit_status();
            ensure!(exit.is_some() || !self.cluster.status(index).await?.members.is_empty(), "it is no member");
            Ok(exit)
        });
        let Some(exit) = ended.await? else { return Ok(()) };
        let log = self.cluster[index].log_since(0)?;
        let last = log.lines().next_back().unwrap_or_default();
        let names_disk = ["is full", "no room", "No space"].iter().any(|words| last.contains(words));
        ensure!(exit.code() == Some(1) && names_disk, "{} ended ({exit}): {last}", self.cluster[index].name);
        self.cluster[index].wait_for_exit().await?;
        self.start(&[index])
    }

    async fn count_catch_up(&self, index: usize) -> anyhow::Result<()> {
        let began = Instant::now();
        let restart = loop {
            let restart = self.cluster.wait_healthy(index).await?.restart;
            let caught_up = restart.as_ref().is_some_and(|restart| restart.caught_up);
            if caught_up || began.elapsed() > DEFAULT_TIMEOUT {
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
