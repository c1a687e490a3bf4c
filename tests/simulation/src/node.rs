//! A simulated node: a replication strategy with its log, machine and peers.

use std::{
    sync::{Arc, OnceLock, atomic::Ordering::Relaxed},
    time::Duration,
};

use replicator_chain::PersistOrder;
use replicator_replication::{
    Member, Placement, ReplicaRole, Strategy,
    chain::{Chain, ChainSetup},
    majority::{Majority, MajoritySetup, RaftTiming},
    steward::{self, Condition, Host},
    transport::{Envelope, Join, Peers},
};
use replicator_storage::Log as _;
use replicator_types::{ClusterId, Lineage, LogIndex};
use tokio::{runtime::Handle, sync::oneshot};

use crate::{
    clients,
    disk::{Disk, Promises},
    events::{fail, tell},
    history,
    machine::Machine,
    network::{SimulatedNetwork, address},
    peer_api,
};

/// How the nodes replicate their log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Majority,
    Chain(PersistOrder),
}

/// What all nodes of a cluster have in common.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Settings {
    pub(crate) mode: Mode,
    /// The number of nodes with a log.
    pub(crate) replicas: usize,
    /// The number of witnesses, which follow the replicas.
    pub(crate) witnesses: usize,
    /// The shortest chain that takes writes.
    pub(crate) least_chain: u32,
}

impl Settings {
    pub(crate) const fn hosts(&self) -> usize {
        self.replicas + self.witnesses
    }

    pub(crate) fn member(&self, disk: &Disk) -> Member {
        Member {
            node: name(disk.host),
            disk: disk.id,
            client_address: format!("n{}:{}", disk.host + 1, 6_001 + disk.host),
            peer_address: address(disk.host),
            voter: true,
            witness: disk.host >= self.replicas,
            placement: Placement::Ordinary,
        }
    }

    /// Returns the request of a new disk to join the cluster.
    pub(crate) fn join(&self, disk: &Disk) -> Join {
        let member = self.member(disk);
        Join {
            node: member.node,
            disk: member.disk,
            client_address: member.client_address,
            peer_address: member.peer_address,
            witness: member.witness,
            placement: member.placement,
            chain: self.mode != Mode::Majority,
            invited: true, // An operator may have removed the name.
        }
    }
}

pub(crate) fn name(host: usize) -> String {
    format!("n{}", host + 1)
}

/// A running node.
pub(crate) struct Node {
    pub(crate) disk: Arc<Disk>,
    pub(crate) settings: Settings,
    pub(crate) machine: Arc<Machine>,
    /// The node's part in its group, once it has one.
    pub(crate) strategy: OnceLock<Arc<dyn Strategy>>,
}

impl Node {
    pub(crate) fn new(disk: Arc<Disk>, settings: Settings) -> Arc<Self> {
        Arc::new(Self { machine: Machine::new(disk.clone()), disk, settings, strategy: OnceLock::new() })
    }

    /// Starts the node. A blank disk first joins the cluster, unless this is a new cluster. `founders` are the members
    /// of a new cluster; only one node gets them.
    pub(crate) async fn run(self: Arc<Self>, is_new_cluster: bool, founders: Option<Vec<Member>>) {
        let peers = Peers::new(Arc::new(SimulatedNetwork(self.disk.host)));
        tokio::spawn(peer_api::serve(self.clone()));
        if self.disk.is_blank() && !is_new_cluster {
            self.join(&peers, || false).await;
        }
        let strategy = match self.start_strategy(&peers).await {
            Ok(strategy) => strategy,
            Err(error) => fail(&format!("{} can't start: {error}", name(self.disk.host))),
        };
        let _ = self.strategy.set(strategy.clone());
        steward::start(strategy.clone(), self.clone());
        tokio::spawn(watch_stop(self.disk.host, strategy.clone()));
        tokio::spawn(watch_role(self.disk.clone(), strategy.clone()));
        if let Some(founders) = founders
            && let Err(error) = strategy.group().found(founders).await
        {
            fail(&format!("the cluster can't be founded: {error}"));
        }
        if self.disk.host < self.settings.replicas {
            tokio::spawn(self.machine.clone().take_images(strategy.clone()));
            clients::start(self.disk.host, &strategy, &self.machine);
        }
        let (view, own) = (strategy.view(), self.disk.id);
        if !is_new_cluster {
            self.join(&peers, || view.borrow().members.iter().any(|member| member.disk == own && member.voter)).await;
        }
    }

    async fn start_strategy(&self, peers: &Peers) -> std::io::Result<Arc<dyn Strategy>> {
        let disk = &self.disk;
        if let Some(image) = disk.image()
            && !disk.log.holds(image.position).map_err(std::io::Error::other)?
        {
            // The log ends before the image, so it continues after that.
            disk.log.purge_through(image.position).map_err(std::io::Error::other)?;
            let (done, flushed) = oneshot::channel();
            disk.log.flush(Box::new(|result| drop(done.send(result)))).map_err(std::io::Error::other)?;
            let _ = flushed.await;
        }
        let envelope = Envelope {
            cluster: ClusterId([1; 16]),
            lineage: Lineage(1),
            from: disk.id,
            incarnation: disk.next_incarnation(),
            to: disk.id,
        };
        let (log, peers, timing) = (Arc::new(disk.log.clone()), peers.clone(), RaftTiming::default());
        let promises = Arc::new(Promises(disk.clone()));
        let (sink, images, group) = (self.machine.clone(), self.machine.clone(), Handle::current());
        Ok(match self.settings.mode {
            Mode::Majority => {
                let parts = MajoritySetup { envelope, log, peers, promises, sink, images: Some(images), timing };
                Arc::new(Majority::start(parts, &group).await?)
            }
            Mode::Chain(persist_order) => {
                let parts = ChainSetup {
                    envelope,
                    log,
                    group_log: Arc::new(disk.group_log.clone()),
                    peers,
                    promises,
                    sink,
                    timing,
                    images,
                    persist_order,
                    least_chain: self.settings.least_chain,
                    witness: disk.host >= self.settings.replicas,
                };
                Arc::new(Chain::start(parts, &group).await?)
            }
        })
    }

    /// Asks all nodes to accept this disk, until one does, or until `is_member` returns true.
    async fn join(&self, peers: &Peers, is_member: impl Fn() -> bool) {
        let join = self.settings.join(&self.disk);
        while !is_member() {
            for host in (0..self.settings.hosts()).filter(|host| *host != self.disk.host) {
                let Ok(channel) = peers.channel(&address(host)) else { continue };
                let answer = channel.join(&join, Duration::from_secs(1)).await;
                if answer.is_ok_and(|answer| answer.accepted) && self.strategy.get().is_none() {
                    return;
                }
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

impl Host for Node {
    fn condition(&self) -> Condition {
        let flush = self.disk.speed.typical_flush_time();
        Condition {
            applied: self.machine.applied().borrow().map_or(LogIndex(0), |position| position.index),
            is_sound: !self.disk.has_unfit_machine.load(Relaxed),
            has_started: true,
            has_room: true, // A full disk of these nodes only hangs.
            flush,
            completed_flush: flush,
            recent_elections: 0,
        }
    }

    fn durable(&self) -> LogIndex {
        self.disk.log.ends().durable.map_or(LogIndex(0), |position| position.index)
    }

    fn record(&self, cause: String, what: String) {
        tell(format!("{} records for {cause}: {what}", name(self.disk.host)));
    }
}

/// Ends the simulation if the group stops, which no fault of this simulation may cause.
async fn watch_stop(host: usize, strategy: Arc<dyn Strategy>) {
    let why = strategy.stopped().await;
    fail(&format!("the group of {} has stopped: {why}", name(host)));
}

/// Records when this node becomes the primary, and its promises.
async fn watch_role(disk: Arc<Disk>, strategy: Arc<dyn Strategy>) {
    let mut view = strategy.view();
    let mut last = None;
    loop {
        let (role, epoch) = {
            let now = view.borrow_and_update();
            (now.role, now.epoch)
        };
        // A chain without a tick hasn't begun to run.
        if let Some(chain) = strategy.chain().filter(|chain| !chain.tick.is_zero()) {
            history::on_promise(disk.id, chain.sealed);
            // Only a learner or a witness may be outside the chain: a replica in any other role reports itself ready.
            let is_outside = matches!(role, ReplicaRole::Learner | ReplicaRole::Witness);
            if !is_outside && chain.members.iter().all(|member| member.disk != disk.id) {
                fail(&format!("{} is a {role:?}, and not in the chain of epoch {epoch}", name(disk.host)));
            }
        }
        if role == ReplicaRole::Primary && last != Some(epoch) {
            last = Some(epoch);
            tell(format!("{} is the primary of epoch {epoch}", name(disk.host)));
            history::on_primary(disk.id, epoch);
        }
        if view.changed().await.is_err() {
            return;
        }
    }
}
