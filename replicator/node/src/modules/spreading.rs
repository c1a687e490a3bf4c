//! Distributes modules to the other replicas, and lists which replica has which module.
//!
//! Distribution is pull-based: a status request that names a module makes the receiver fetch that module.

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

/// Timeout of a module status RPC. The transport adds the network delay.
const RPC_TIMEOUT: Duration = Duration::from_secs(1);
/// How long [`Modules::list`] waits for this node's pending module validations.
const VALIDATION_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay between notification rounds, and the initial backoff for fetching a missing module.
const RETRY_INTERVAL: Duration = Duration::from_millis(300);
/// Maximum backoff for fetching a missing module, which possibly no replica has. It can be long, because a node that
/// receives the module as an upload notifies this node.
const FETCH_BACKOFF_MAX: Duration = Duration::from_secs(60);
/// Notifications of an upload stop after `NOTIFY_TIMEOUT / RETRY_INTERVAL` rounds. A replica that missed them fetches
/// the module when it is activated.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(120);

/// A module, and which replicas have it.
#[derive(Debug, Clone)]
pub struct ListedModule {
    pub hash: ModuleHash,
    /// The module's size, or 0 if no reachable replica has it.
    pub bytes: u64,
    /// The description that the module declares. Empty if no reachable replica has the module ready.
    pub description: String,
    pub active: bool,
    /// True if the active module replaced this module, so a rollback would reactivate it.
    pub previous: bool,
    /// The log indexes at which the module was activated.
    pub since: Vec<LogIndex>,
    /// The module's status on each replica, sorted by node name.
    pub nodes: Vec<NodeModuleStatus>,
}

/// A replica and its module statuses, which are `None` if the replica is unreachable.
pub(super) type MemberModules = (Member, Option<Vec<ModuleStatus>>);

impl Modules {
    /// Calls [`Self::module_statuses`] concurrently on every replica, including this node. Omits witnesses, which store
    /// no modules. A permanent non-voter that fails its link probes is reported as unreachable without an RPC.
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
                channel.modules(running.envelope_to(member.disk), wanted, all, RPC_TIMEOUT).await
            };
            let held =
                asked.await.inspect_err(|error| tracing::debug!(%error, peer = member.node, "got no list of modules"));
            (member.clone(), held.ok())
        });
        join_all(asked).await
    }

    /// Lists the modules that were ever active, or that a reachable replica stores.
    ///
    /// # Errors
    /// If this node isn't a running member, is a witness, is halted or quarantined, or doesn't know the active module
    /// yet.
    pub async fn list(&self) -> Result<Vec<ListedModule>, NodeError> {
        let running = self.requests.running_replica()?;
        let mut holders = self.ask_replicas(&running, &[], true).await;
        if all_held(&holders).any(|held| held.readiness == ModuleReadiness::Checking) {
            self.module_cache.wait_for_checks(VALIDATION_TIMEOUT).await;
            holders = self.ask_replicas(&running, &[], true).await;
        }
        holders.sort_by(|a, b| a.0.node.cmp(&b.0.node));
        let applied = self.applier.state.borrow().clone();
        active_module(&applied)?;
        Ok(build_listing(&applied, &holders))
    }

    /// Background task that notifies the other replicas of `uploads`, and fetches the active and the previous module if
    /// this replica lacks them. Also spawns [`Self::keep_level`].
    pub(crate) async fn spread_uploads(self: Arc<Self>, mut uploads: mpsc::UnboundedReceiver<ModuleHash>) {
        tokio::spawn(self.clone().keep_level());
        let mut slow_state = self.applier.slow_state.clone();
        let mut known: Arc<[ModuleSpan]> = Arc::default();
        // Uploads that some replica may still lack, each with its number of notification rounds so far.
        let mut spreading: BTreeMap<ModuleHash, u32> = BTreeMap::new();
        let (mut lacking, mut backoff) = (false, RETRY_INTERVAL);
        loop {
            let wait = if spreading.is_empty() { backoff } else { RETRY_INTERVAL };
            tokio::select! {
                uploaded = uploads.recv() => match uploaded {
                    Some(hash) => drop(spreading.insert(hash, 0)),
                    None => return,
                },
                changed = async { slow_state.wait_for(|now| now.modules != known).await.map(|now| now.modules.clone()) } => match changed {
                    Ok(modules) => (known, backoff) = (modules, RETRY_INTERVAL),
                    Err(_) => return,
                },
                () = tokio::time::sleep(wait), if lacking || !spreading.is_empty() => {
                    backoff = (backoff * 2).min(FETCH_BACKOFF_MAX);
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

    /// Runs one notification round. Removes a module from `spreading` once every replica has it, or after
    /// [`NOTIFY_TIMEOUT`].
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
            !everywhere && RETRY_INTERVAL * *rounds < NOTIFY_TIMEOUT
        });
    }
}

/// Iterates over the statuses from all reachable replicas, so a module may occur once per replica.
fn all_held(holders: &[MemberModules]) -> impl Iterator<Item = &ModuleStatus> {
    holders.iter().flat_map(|(_, held)| held.iter().flatten())
}

/// Returns one entry per module: the active module, then formerly active modules (latest first), then the rest by hash.
fn build_listing(applied: &AppliedState, holders: &[MemberModules]) -> Vec<ListedModule> {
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
            .map(|(member, held)| status_at_replica(hash, member, held.as_deref(), !member.never_votes()))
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

/// Extracts the status of module `hash` from `member`'s response `held`, which is `None` if `member` is unreachable.
/// `required` says whether `member` counts towards the activation quorum.
pub(super) fn status_at_replica(
    hash: ModuleHash,
    member: &Member,
    held: Option<&[ModuleStatus]>,
    required: bool,
) -> NodeModuleStatus {
    let missing = || ModuleStatus { hash, bytes: 0, readiness: ModuleReadiness::Missing(String::new()) };
    let held = held.map(|held| held.iter().find(|held| held.hash == hash).cloned().unwrap_or_else(missing));
    NodeModuleStatus { node: member.node.clone(), held, required }
}
