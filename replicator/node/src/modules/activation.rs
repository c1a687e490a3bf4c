//! Module activation: a log entry at which every replica *swaps* to a new module, which takes over the state.
//!
//! The node that receives the call takes three steps:
//!
//! 1. Prepare. The primary polls the replicas until the module is durable, validated and compiled on a quorum: every
//!    chain member, or a majority of the voters (safety rule 21). A crash therefore can't leave an activation in the
//!    log whose module is lost. The primary also waits briefly for stragglers, because a replica without the module
//!    stalls at the entry until it has fetched the module.
//! 2. Rehearse: dry-run the swap on a copy of the state ([`super::rehearsal`]).
//! 3. Propose the entry. On applying it, each replica decides deterministically whether the swap succeeds.
//!
//! An activation is a compare-and-swap on the active module. A retry after a lost response therefore doesn't activate
//! the module twice, and returns the log index of the original activation.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use replicator_machine::{ActivationRefusal, Command, ModuleSpan, Outcome};
use replicator_replication::{
    ReplicaRole,
    transport::{ModuleReadiness, NodeModuleStatus, PreparationStatus},
};
use replicator_types::{Digest, DiskId, LogIndex, ModuleHash};

use super::{
    Modules,
    rehearsal::{Change, RehearsalError},
    spreading::{description_of, status_at_replica},
};
use crate::{apply::AppliedState, error::NodeError, replica::RunningReplica, requests::ReadConsistency};

/// Interval at which the primary polls the replicas for a module's readiness.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The primary waits up to `STRAGGLER_TIMEOUT + 2 * write latency`, counted from its first poll, for reachable replicas
/// that the quorum doesn't need.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time that the primary polls the replicas for one prepare request. The requester then retries.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after which the primary gives up on a module that no reachable replica has. Checked only between polls.
const NOT_FOUND_TIMEOUT: Duration = Duration::from_millis(700);
/// Delay between prepare requests to the primary.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActivationResult {
    /// The module that is now active.
    pub module: ModuleHash,
    /// The description that the module declares for itself.
    pub description: String,
    /// Log index at which the module was activated.
    pub since: LogIndex,
    /// The previously active module, or `None` if `module` is the cluster's first.
    pub previous: Option<ModuleHash>,
    /// True if the module was already active, so the call was a no-op.
    pub already: bool,
    /// How long the swap paused this node's state machine, and the running digest after the activation entry. `None` if
    /// the module was already active.
    pub switched: Option<(Duration, Digest)>,
    /// Names of the replicas that were unreachable or not ready to run the module when the prepare step ended.
    pub lacking: Vec<String>,
}

/// Why an activation or a rollback failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ActivateError {
    /// This node can't serve the request, or the activation's outcome is unknown.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// Too few replicas have the module ready, a replica can't run it, or the rehearsal hit a host problem such as
    /// insufficient memory.
    #[error("{0}")]
    NotReady(String),
    /// No reachable replica has the module.
    #[error("no replica that answers has the module {0}: upload it first. Nothing was done")]
    Unknown(ModuleHash),
    /// The compare-and-swap failed: the active module isn't `expected`.
    #[error(
        "module {active} has been active since log index {since}, and not {expected} as was expected: nothing was done. See what runs now (`replicator \
         module list`), and decide again"
    )]
    NotExpected {
        active: ModuleHash,
        /// Log index at which `active` was activated.
        since: LogIndex,
        expected: ModuleHash,
    },
    /// The state machine rejected the new module, for example because it can't restore the current state. The old
    /// module stays active.
    #[error("the module was not activated: {reason}. The active module goes on as if nothing had been")]
    Refused {
        /// Log index of the rejected activation entry, or 0 if the rehearsal rejected the module.
        index: LogIndex,
        reason: String,
    },
    #[error("no module ran before the active one, {0}: there is nothing to roll back to")]
    NoPrevious(ModuleHash),
}

impl Modules {
    /// Activates `module` if `expected` is the active module. `None` expects whichever module is active.
    ///
    /// # Errors
    /// After [`NodeError::OutcomeUnknown`], retry with the same `expected`. After any other error, the call had no
    /// effect.
    pub async fn activate(
        &self,
        module: ModuleHash,
        expected: Option<ModuleHash>,
        deadline: Instant,
    ) -> Result<ActivationResult, ActivateError> {
        let applied = self.caught_up(deadline).await?;
        let active = active_module(&applied)?;
        if active.module == module {
            return Ok(already_active_result(&applied, active));
        }
        let expected = expected.unwrap_or(active.module);
        if expected != active.module {
            return Err(not_expected_error(active, expected));
        }
        let prepared = self.wait_until_prepared(module, deadline).await?;
        let rehearsed = self.rehearse(Change::Module(module), deadline).await;
        // Recheck the active module first: a concurrent activation invalidates the rehearsal's result.
        let applied = self.applier.state.borrow().clone();
        match (active_module(&applied)?, rehearsed) {
            (active, _) if active.module == module => return Ok(already_active_result(&applied, active)),
            (active, _) if active.module != expected => return Err(not_expected_error(active, expected)),
            (_, Ok(())) => {}
            (_, Err(RehearsalError::Node(error))) => return Err(error.into()),
            (_, Err(RehearsalError::Unable(why))) => return Err(ActivateError::NotReady(why)),
            (_, Err(RehearsalError::Refused(refusal))) => {
                tracing::warn!(%module, %refusal, "refused an activation");
                return self.handle_rejection(LogIndex(0), refusal);
            }
        }
        let entry = self.requests.submit(Command::Activate { module, expected }, deadline).await?;
        let index = entry.position.index;
        match entry.outcome {
            Outcome::Activated { .. } => {}
            Outcome::ActivationRefused(refusal) => return self.handle_rejection(index, refusal),
            Outcome::Refused(refusal) => return Err(NodeError::from(refusal).into()),
            other => unreachable!("an activation became {other:?}"),
        }
        let paused = self.applier.state.borrow().last_switch.filter(|(at, _)| *at == index).map(|(_, paused)| paused);
        Ok(ActivationResult {
            module,
            description: description_of(&prepared.nodes),
            since: index,
            previous: Some(expected),
            already: false,
            switched: Some((paused.unwrap_or_default(), entry.digest)),
            lacking: prepared.nodes.iter().filter(|node| !is_ready(node)).map(|node| node.node.clone()).collect(),
        })
    }

    /// Reactivates the previous module if `expected` is the active module. `None` expects whichever module is active.
    ///
    /// # Errors
    /// As [`Self::activate`], plus [`ActivateError::NoPrevious`] if only one module has ever been active.
    pub async fn roll_back(
        &self,
        expected: Option<ModuleHash>,
        deadline: Instant,
    ) -> Result<ActivationResult, ActivateError> {
        let applied = self.caught_up(deadline).await?;
        let active = active_module(&applied)?;
        let previous = applied.previous_module().ok_or(ActivateError::NoPrevious(active.module))?;
        match expected.filter(|expected| *expected != active.module) {
            None => self.activate(previous, Some(active.module), deadline).await,
            // The latest activation already replaced `expected`. Assume that this call is a retry of that rollback.
            Some(expected) if expected == previous => Ok(already_active_result(&applied, active)),
            Some(expected) => Err(not_expected_error(active, expected)),
        }
    }

    /// Returns the applied state once it includes every write acknowledged before the call (a linearizable read).
    pub(super) async fn caught_up(&self, deadline: Instant) -> Result<AppliedState, NodeError> {
        let requests = &self.requests;
        requests.running_replica()?;
        requests.wait_for_consistency(ReadConsistency::Acknowledged, deadline).await?;
        Ok(self.applier.state.borrow().clone())
    }

    /// Maps a rejected activation to the caller's result. `AlreadyActive` counts as success if the module is still
    /// active.
    fn handle_rejection(&self, index: LogIndex, refusal: ActivationRefusal) -> Result<ActivationResult, ActivateError> {
        let applied = self.applier.state.borrow().clone();
        let active = active_module(&applied)?;
        match refusal {
            ActivationRefusal::AlreadyActive { module } if active.module == module => {
                Ok(already_active_result(&applied, active))
            }
            ActivationRefusal::Unexpected { expected, .. } => Err(not_expected_error(active, expected)),
            refusal => Err(ActivateError::Refused { index, reason: refusal.to_string() }),
        }
    }

    /// Retries prepare requests until a quorum has the module ready. Fails early if a replica rejects the module or no
    /// reachable replica has it.
    async fn wait_until_prepared(
        &self,
        module: ModuleHash,
        deadline: Instant,
    ) -> Result<PreparationStatus, ActivateError> {
        // Reserve a third of the remaining time for the rehearsal and the proposal.
        let until = deadline - deadline.saturating_duration_since(Instant::now()) / 3;
        let mut last_error = None;
        loop {
            let wait = until.saturating_duration_since(Instant::now()).min(PREPARE_TIMEOUT);
            if let Some(prepared) = self.request_prepare(module, wait).await {
                if prepared.ready {
                    return Ok(prepared);
                }
                let error = not_ready_error(module, &prepared.nodes);
                if find_rejecting_replica(&prepared.nodes).is_some() || is_missing_everywhere(&prepared.nodes) {
                    return Err(error);
                }
                last_error = Some(error);
            }
            if Instant::now() + RETRY_BACKOFF >= until {
                return Err(last_error.unwrap_or_else(|| NodeError::NotReady(self.replica.why_no_primary()).into()));
            }
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    }

    /// Sends one prepare request to the primary, which may be this node. Returns `None` if no primary is known, the RPC
    /// fails, or the target has lost leadership.
    async fn request_prepare(&self, module: ModuleHash, wait: Duration) -> Option<PreparationStatus> {
        let running = self.replica.running().ok()?;
        let primary = running.primary()?;
        if primary.disk == running.envelope.from {
            return self.prepare_as_primary(&running, module, Instant::now() + wait).await;
        }
        let channel = self.addresses.member(&primary).ok()?;
        channel.prepare_module(running.envelope_to(primary.disk), module, wait).await.ok()?
    }

    /// Serves a peer's prepare request: has the replicas fetch and validate `module`, and waits for a quorum, then
    /// briefly for stragglers. Polling stops at `until`. Returns `None` if this node isn't the primary.
    pub async fn prepare(
        self: &Arc<Self>,
        running: Arc<RunningReplica>,
        module: ModuleHash,
        until: Instant,
    ) -> Option<PreparationStatus> {
        let modules = self.clone();
        // Run on the module cache's runtime, so that waiting for files and peers doesn't delay replication.
        let prepared =
            self.module_cache.runtime.spawn(async move { modules.prepare_as_primary(&running, module, until).await });
        prepared.await.ok()?
    }

    async fn prepare_as_primary(
        &self,
        running: &RunningReplica,
        module: ModuleHash,
        until: Instant,
    ) -> Option<PreparationStatus> {
        let started_at = Instant::now();
        loop {
            let view = running.strategy.view().borrow().clone();
            if view.role != ReplicaRole::Primary {
                return None;
            }
            let chain = running.strategy.chain();
            let voters: Vec<DiskId> = match &chain {
                Some(chain) => chain.members.iter().map(|life| life.disk).collect(),
                None => view.members.iter().filter(|member| member.voter).map(|member| member.disk).collect(),
            };
            // Polling also makes each replica start to fetch and validate the module.
            let responses = self.ask_replicas(running, &[module], false).await;
            let nodes = responses.iter().map(|(member, held)| {
                status_at_replica(module, member, held.as_deref(), voters.contains(&member.disk))
            });
            let nodes: Vec<NodeModuleStatus> = nodes.collect();
            let ready_count = nodes.iter().filter(|node| node.required && is_ready(node)).count();
            let has_quorum = match chain {
                Some(_) => !voters.is_empty() && ready_count == voters.len(),
                None => ready_count > voters.len() / 2,
            };
            let is_rejected = find_rejecting_replica(&nodes).is_some();
            let has_stragglers = nodes.iter().any(|node| node.held.is_some() && !is_ready(node));
            let is_not_found = is_missing_everywhere(&nodes) && started_at.elapsed() > NOT_FOUND_TIMEOUT;
            let keep_waiting = !has_quorum
                || (has_stragglers && started_at.elapsed() < STRAGGLER_TIMEOUT + 2 * running.delays().write);
            if is_rejected || is_not_found || !keep_waiting || Instant::now() + POLL_INTERVAL >= until {
                // A rejection by any replica vetoes the activation, even if a quorum is ready.
                return Some(PreparationStatus { ready: has_quorum && !is_rejected, nodes });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the active module and the position of its activation.
///
/// # Errors
/// If the state machine has no module history yet, as happens just after startup.
pub(super) fn active_module(applied: &AppliedState) -> Result<ModuleSpan, NodeError> {
    let not_ready = || NodeError::NotReady("this node has just started, and doesn't know the active module yet".into());
    applied.modules.last().copied().ok_or_else(not_ready)
}

fn already_active_result(applied: &AppliedState, active: ModuleSpan) -> ActivationResult {
    ActivationResult {
        module: active.module,
        description: applied.module.clone(),
        since: active.from.index,
        previous: applied.previous_module(),
        already: true,
        switched: None,
        lacking: Vec::new(),
    }
}

fn not_expected_error(active: ModuleSpan, expected: ModuleHash) -> ActivateError {
    ActivateError::NotExpected { active: active.module, since: active.from.index, expected }
}

/// Returns the module's readiness on a replica, or `None` if the replica didn't respond.
fn readiness(node: &NodeModuleStatus) -> Option<&ModuleReadiness> {
    node.held.as_ref().map(|held| &held.readiness)
}

fn is_ready(node: &NodeModuleStatus) -> bool {
    matches!(readiness(node), Some(ModuleReadiness::Ready { .. }))
}

/// Returns the name of the first replica that can't run the module, and the reason.
fn find_rejecting_replica(nodes: &[NodeModuleStatus]) -> Option<(&str, &str)> {
    nodes.iter().find_map(|node| match readiness(node) {
        Some(ModuleReadiness::Refused(why)) => Some((node.node.as_str(), why.as_str())),
        _ => None,
    })
}

fn is_missing_everywhere(nodes: &[NodeModuleStatus]) -> bool {
    nodes.iter().all(|node| matches!(readiness(node), None | Some(ModuleReadiness::Missing(_))))
}

fn not_ready_error(module: ModuleHash, nodes: &[NodeModuleStatus]) -> ActivateError {
    if let Some((node, why)) = find_rejecting_replica(nodes) {
        return ActivateError::NotReady(format!("{node} can't run the module {module}: {why}. Nothing was done"));
    }
    if is_missing_everywhere(nodes) {
        return ActivateError::Unknown(module);
    }
    let lacking = nodes.iter().filter(|node| node.required && !is_ready(node));
    let lacking: Vec<String> = lacking.map(|node| format!("{} {}", node.node, describe_readiness(node))).collect();
    ActivateError::NotReady(format!(
        "the module {module} isn't ready at enough replicas: {}. Nothing was done; `replicator module list` shows how it gets on",
        lacking.join(", ")
    ))
}

fn describe_readiness(node: &NodeModuleStatus) -> String {
    match readiness(node) {
        None => "doesn't answer".into(),
        Some(ModuleReadiness::Missing(why)) if why.is_empty() => "lacks it".into(),
        Some(ModuleReadiness::Missing(why)) => format!("lacks it ({why})"),
        Some(ModuleReadiness::Checking) => "is checking it".into(),
        Some(ModuleReadiness::Refused(why)) => format!("refuses it ({why})"),
        Some(ModuleReadiness::Ready { .. }) => "is ready".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use replicator_replication::transport::ModuleStatus;

    const MODULE: ModuleHash = ModuleHash([7; 32]);

    fn node(name: &str, readiness: Option<ModuleReadiness>) -> NodeModuleStatus {
        let held = readiness.map(|readiness| ModuleStatus { hash: MODULE, bytes: 1, readiness });
        NodeModuleStatus { node: name.into(), held, required: true }
    }

    fn ready() -> Option<ModuleReadiness> {
        Some(ModuleReadiness::Ready { description: "app=a".into() })
    }

    #[test]
    fn activation_refusal_names_nodes_and_their_problems() {
        let words = |nodes: &[NodeModuleStatus]| not_ready_error(MODULE, nodes).to_string();
        let missing = || Some(ModuleReadiness::Missing(String::new()));
        assert!(words(&[node("n1", missing()), node("n2", None)]).contains("upload it first"));
        let told = words(&[node("n1", ready()), node("n2", None), node("n3", Some(ModuleReadiness::Checking))]);
        assert!(told.contains("n2 doesn't answer, n3 is checking it") && !told.contains("n1"), "{told}");
        let told = words(&[node("n1", ready()), node("n2", Some(ModuleReadiness::Refused("too long".into())))]);
        assert!(told.contains("n2 can't run") && told.contains("too long"), "{told}");
    }
}
