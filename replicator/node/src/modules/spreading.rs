//! Distributes modules to the other replicas, and lists which replica has which module.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use replicator_machine::ModuleSpan;
use replicator_replication::{
    Member,
    transport::{ModuleReadiness, ModuleStatus, NodeModuleStatus},
};
use replicator_types::{LogIndex, ModuleHash};
use tokio::sync::mpsc;

use super::{Modules, activation::active_module};
use crate::{apply::AppliedState, error::NodeError, replica::RunningReplica};

/// How long a replica may work on reporting its modules.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// How long a listing waits for module checks that it has triggered, which are local work.
const CHECKS_MAX: Duration = Duration::from_secs(3);
/// The pause between two notifications of the replicas.
const RETRY: Duration = Duration::from_millis(300);
/// The longest delay between attempts to fetch a module that possibly no replica has. If the module is uploaded to
/// another node, that node notifies this one.
const PATIENCE_MAX: Duration = Duration::from_secs(60);
/// How long this node keeps trying to notify a replica of an upload. After that, the replica learns of the module when
/// it is activated.
const SPREAD_MAX: Duration = Duration::from_secs(120);

/// A module, and which replicas have it.
#[derive(Debug, Clone)]
pub struct ListedModule {
    pub hash: ModuleHash,
    /// The module's size, or 0 if no replica has it.
    pub bytes: u64,
    /// The module's own description. Empty if no replica is ready to run it.
    pub description: String,
    /// Whether the module is active.
    pub active: bool,
    /// Whether the module was active before the current one.
    pub previous: bool,
    /// The log indexes at which the module was activated.
    pub since: Vec<LogIndex>,
    /// The module's state at each replica, sorted by name.
    pub nodes: Vec<NodeModuleStatus>,
}

/// A replica and its modules, or None if it doesn't answer.
pub(super) type MemberModules = (Member, Option<Vec<ModuleStatus>>);

impl Modules {
    /// Asks every replica for its modules, including this one. Doesn't wait for a silent replica without a vote.
    pub(super) async fn ask_replicas(
        &self,
        running: &RunningReplica,
        wanted: &[ModuleHash],
        all: bool,
    ) -> Vec<MemberModules> {
        let (members, answering) = (running.members(), running.strategy.group().round_trips());
        let asked = members.iter().filter(|member| !member.witness).map(async |member| {
            if member.disk == running.envelope.from {
                return (member.clone(), Some(self.module_statuses(wanted.to_vec(), all).await));
            }
            if member.never_votes() && !answering.contains_key(&member.disk) {
                return (member.clone(), None);
            }
            let asked = async {
                let channel = self.addresses.member(member)?;
                channel.modules(running.envelope_to(member.disk), wanted, all, ANSWER_MAX).await
            };
            let held =
                asked.await.inspect_err(|error| tracing::debug!(%error, peer = member.node, "got no list of modules"));
            (member.clone(), held.ok())
        });
        join_all(asked).await
    }

    /// Lists the modules of all replicas.
    ///
    /// # Errors
    /// If this node isn't a running member, is a witness, or doesn't know the active module yet.
    pub async fn list(&self) -> Result<Vec<ListedModule>, NodeError> {
        let running = self.requests.running_replica()?;
        let mut holders = self.ask_replicas(&running, &[], true).await;
        if all_held(&holders).any(|held| held.readiness == ModuleReadiness::Checking) {
            self.shelf.wait_for_checks(CHECKS_MAX).await;
            holders = self.ask_replicas(&running, &[], true).await;
        }
        holders.sort_by(|a, b| a.0.node.cmp(&b.0.node));
        let applied = self.applier.state.borrow().clone();
        active_module(&applied)?;
        Ok(sort_modules(&applied, &holders))
    }

    /// Notifies the other replicas of modules uploaded here, and fetches the modules that this replica may need: the
    /// active and the previous one.
    pub(crate) async fn spread_uploads(self: Arc<Self>, mut uploads: mpsc::UnboundedReceiver<ModuleHash>) {
        tokio::spawn(self.clone().keep_level());
        let mut slow_state = self.applier.slow_state.clone();
        let mut known: Arc<[ModuleSpan]> = Arc::default();
        // For each uploaded module, how often the other replicas were notified.
        let mut spreading: BTreeMap<ModuleHash, u32> = BTreeMap::new();
        let (mut lacking, mut patience) = (false, RETRY);
        loop {
            let wait = if spreading.is_empty() { patience } else { RETRY };
            tokio::select! {
                uploaded = uploads.recv() => match uploaded {
                    Some(hash) => drop(spreading.insert(hash, 0)),
                    None => return,
                },
                changed = async { slow_state.wait_for(|now| now.modules != known).await.map(|now| now.modules.clone()) } => match changed {
                    Ok(modules) => (known, patience) = (modules, RETRY),
                    Err(_) => return,
                },
                () = tokio::time::sleep(wait), if lacking || !spreading.is_empty() => {
                    patience = (patience * 2).min(PATIENCE_MAX);
                }
            }
            let needed = self.applier.state.borrow().runnable();
            let held = self.module_statuses(needed, false).await;
            lacking = held.iter().any(|held| matches!(held.readiness, ModuleReadiness::Missing(_)));
            if let Ok(running) = self.replica.running() {
                self.notify_replicas(&running, &mut spreading).await;
            }
        }
    }

    /// Notifies the other replicas of these modules, and removes those from `spreading` that all replicas have.
    async fn notify_replicas(&self, running: &RunningReplica, spreading: &mut BTreeMap<ModuleHash, u32>) {
        let wanted: Vec<ModuleHash> = spreading.keys().copied().collect();
        if wanted.is_empty() {
            return;
        }
        let holders = self.ask_replicas(running, &wanted, false).await;
        spreading.retain(|hash, rounds| {
            *rounds += 1;
            let has_it =
                |held: &ModuleStatus| held.hash == *hash && !matches!(held.readiness, ModuleReadiness::Missing(_));
            let everywhere = holders.iter().all(|(_, held)| held.iter().flatten().any(has_it));
            !everywhere && RETRY * *rounds < SPREAD_MAX
        });
    }
}

/// Iterates over the modules of all replicas. A module occurs once for each replica that has it.
fn all_held(holders: &[MemberModules]) -> impl Iterator<Item = &ModuleStatus> {
    holders.iter().flat_map(|(_, held)| held.iter().flatten())
}

/// Sorts the modules: the active one first, then earlier ones, the latest first, then the others by hash.
fn sort_modules(applied: &AppliedState, holders: &[MemberModules]) -> Vec<ListedModule> {
    let history = &applied.modules;
    let mut hashes: Vec<ModuleHash> = Vec::new();
    let others: BTreeSet<ModuleHash> = all_held(holders).map(|held| held.hash).collect();
    for hash in history.iter().rev().map(|span| span.module).chain(others) {
        if !hashes.contains(&hash) {
            hashes.push(hash);
        }
    }
    let one = |hash: ModuleHash| {
        let nodes: Vec<NodeModuleStatus> = holders
            .iter()
            .map(|(member, held)| at_replica(hash, member, held.as_deref(), !member.never_votes()))
            .collect();
        let held = || nodes.iter().filter_map(|node| node.held.as_ref());
        let bytes = held().map(|held| held.bytes).max().unwrap_or_default();
        let description = description_of(&nodes);
        ListedModule {
            hash,
            bytes,
            description,
            active: applied.active_module() == Some(hash),
            previous: applied.previous_module() == Some(hash),
            since: history.iter().filter(|span| span.module == hash).map(|span| span.from.index).collect(),
            nodes,
        }
    };
    hashes.into_iter().map(one).collect()
}

/// Returns the module's description from a replica that is ready to run it. Empty if there is none.
pub(super) fn description_of(nodes: &[NodeModuleStatus]) -> String {
    let held = nodes.iter().filter_map(|node| node.held.as_ref());
    let ready = held.filter_map(|held| match &held.readiness {
        ModuleReadiness::Ready { description } => Some(description.clone()),
        _ => None,
    });
    ready.max().unwrap_or_default()
}

/// Returns the module's state at one replica. `held` is None if the replica didn't answer.
pub(super) fn at_replica(
    hash: ModuleHash,
    member: &Member,
    held: Option<&[ModuleStatus]>,
    required: bool,
) -> NodeModuleStatus {
    let missing = || ModuleStatus { hash, bytes: 0, readiness: ModuleReadiness::Missing(String::new()) };
    let held = held.map(|held| held.iter().find(|held| held.hash == hash).cloned().unwrap_or_else(missing));
    NodeModuleStatus { node: member.node.clone(), held, required }
}
