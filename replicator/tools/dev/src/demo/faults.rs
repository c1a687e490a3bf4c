//! Restarts a demo's dead nodes, and injects the faults that the web console requests.

use std::{collections::BTreeMap, fs, time::Duration};

use anyhow::{Context as _, ensure};
use replicator_cli::CLOCK_AHEAD;
use replicator_cluster::{Cluster, LinkFault};
use replicator_console::{FaultCall, FaultOrder, Faults, NodeFaults};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};

use super::{load::Load, print_fault, step};

const RESTART_DELAY: Duration = Duration::from_secs(5);
/// Capacity of the queue of fault requests from the web console.
const ORDERS_MAX: usize = 16;

/// Enables clock skew and link faults on all nodes. Must be called before any node starts.
pub(super) async fn prepare(cluster: &mut Cluster) -> anyhow::Result<()> {
    for node in cluster.iter_mut() {
        node.environment.push((CLOCK_AHEAD.to_owned(), node.clock_file().display().to_string()));
    }
    cluster.link_by_proxies().await
}

/// Tracks the faults injected into a demo's nodes, and executes the web console's fault requests.
pub(super) struct FaultControl {
    orders: mpsc::Receiver<FaultCall>,
    load: Load,
    /// Each node's active faults, by node index.
    nodes: Vec<NodeFaults>,
    /// Scheduled restart time of each dead node, by node index.
    starts: BTreeMap<usize, Instant>,
}

impl FaultControl {
    /// Starts the background load at `load` requests per second. Also returns the sender for the web console's fault
    /// requests.
    pub(super) fn new(cluster: &Cluster, load: u32) -> anyhow::Result<(Self, mpsc::Sender<FaultCall>)> {
        let (sender, orders) = mpsc::channel(ORDERS_MAX);
        let nodes = vec![NodeFaults::default(); cluster.len()];
        Ok((Self { orders, load: Load::start(cluster, load)?, nodes, starts: BTreeMap::new() }, sender))
    }

    /// Restarts dead nodes and executes fault requests, until the user stops the demo.
    pub(super) async fn run(mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        loop {
            let next_start = self.starts.iter().min_by_key(|(_, due)| **due).map(|(index, due)| (*index, *due));
            tokio::select! {
                (died, how) = cluster.wait_for_death() => {
                    print_fault(&format!("{} died ({how}); the others go on, and it comes back in 5 s", cluster[died].name));
                    self.nodes[died] = NodeFaults { is_dead: true, is_frozen: false, ..self.nodes[died].clone() };
                    self.starts.insert(died, Instant::now() + RESTART_DELAY);
                }
                () = sleep_until(next_start.map_or_else(Instant::now, |(_, due)| due)), if next_start.is_some() => {
                    next_start.map_or(Ok(()), |(index, _)| self.start(cluster, index))?;
                }
                Some(FaultCall { order, answer }) = self.orders.recv() => {
                    let changed = self.change(cluster, &order).map_err(|error| format!("{error:#}"));
                    // The browser may have disconnected.
                    let _ = answer.send(changed.map(|()| self.faults(cluster)));
                }
            }
        }
    }

    fn start(&mut self, cluster: &mut Cluster, index: usize) -> anyhow::Result<()> {
        self.starts.remove(&index);
        cluster[index].start(&[])?;
        self.nodes[index].is_dead = false;
        step(&format!("{} is back (pid {})", cluster[index].name, cluster[index].pid().unwrap_or_default()));
        Ok(())
    }

    fn faults(&self, cluster: &Cluster) -> Faults {
        let nodes = cluster.iter().zip(&self.nodes).map(|(node, faults)| (node.name.clone(), faults.clone()));
        let has_proxies = cluster.iter().all(|node| node.link.is_some());
        Faults { nodes: nodes.collect(), load: self.load.rate(), has_proxies }
    }

    fn change(&mut self, cluster: &mut Cluster, order: &FaultOrder) -> anyhow::Result<()> {
        if let Some(load) = order.load {
            self.load.set_rate(load);
        }
        let Some(name) = &order.node else { return Ok(()) };
        let index = cluster.iter().position(|node| node.name == *name);
        let index = index.with_context(|| format!("there is no node {name}"))?;
        match order.kill {
            Some(true) => {
                cluster[index].send_kill()?;
                self.nodes[index].is_dead = true;
            }
            Some(false) if self.starts.contains_key(&index) => self.start(cluster, index)?,
            _ => {}
        }
        let (node, faults) = (&cluster[index], &mut self.nodes[index]);
        if let Some(is_frozen) = order.freeze {
            let changed = if is_frozen { node.pause() } else { node.resume() };
            changed?;
            faults.is_frozen = is_frozen;
        }
        if order.disconnect.is_some() || order.delay_ms.is_some() {
            let link = node.link.as_ref().context("the nodes of a demo with --data-dir are linked directly")?;
            faults.is_disconnected = order.disconnect.unwrap_or(faults.is_disconnected);
            faults.delay_ms = order.delay_ms.unwrap_or(faults.delay_ms);
            let delay = Duration::from_millis(faults.delay_ms);
            link.set_link_fault(LinkFault { is_cut: faults.is_disconnected, delay });
        }
        if let Some(ahead_s) = order.clock_ahead_s {
            ensure!(node.link.is_some(), "the nodes of a demo with --data-dir keep the computer's time");
            fs::write(node.clock_file(), ahead_s.to_string())?;
            faults.clock_ahead_s = ahead_s;
        }
        Ok(())
    }
}
