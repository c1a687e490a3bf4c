//! Activates modules: decides when an activation may be proposed, and reports its result.
//!
//! The primary proposes an activation only when the module is durable, checked and compiled on every member of the
//! chain, or on a majority of the voters (safety rule 21). So no crash can leave an activation in the log whose module
//! is lost. The primary also waits a little for the other replicas, because a replica that lacks the module stops at
//! the activation until it has fetched the module. The activation is rehearsed first
//! ([`super::rehearsal`]). Whether the module takes over is decided when the entry is applied, equally on every replica.
//!
//! An activation names the module that it replaces. So if a call is repeated after a lost answer, the module is
//! activated only once, and the repeated call returns the index of the first activation.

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
    spreading::{at_replica, description_of},
};
use crate::{apply::AppliedState, error::NodeError, replica::RunningReplica, requests::ReadConsistency};

/// How often replicas are asked whether the module is ready.
const POLL: Duration = Duration::from_millis(50);
/// How long to wait for replicas that aren't needed for the activation. The measured time of two writes is added.
const OTHERS_MAX: Duration = Duration::from_secs(2);
/// How long the primary may take to answer one request to prepare a module, before it is asked again.
const PREPARE_MAX: Duration = Duration::from_secs(5);
/// How long to search for a module that no replica has reported. It never cuts a round of questions short.
const UNKNOWN_MAX: Duration = Duration::from_millis(700);
/// The pause before the primary is asked again.
const RETRY: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActivationResult {
    /// The active module.
    pub module: ModuleHash,
    /// The module's own description.
    pub description: String,
    /// The log index at which the module became active.
    pub since: LogIndex,
    /// The module that was active before. None if this is the first one.
    pub previous: Option<ModuleHash>,
    /// Whether the module was already active, so that the call did nothing.
    pub already: bool,
    /// How long the activation blocked this node's state machine, and the running digest after it. None if an earlier
    /// call activated the module.
    pub switched: Option<(Duration, Digest)>,
    /// Replicas that weren't ready to run the module yet when its activation was proposed.
    pub lacking: Vec<String>,
}

/// Why a module was not activated.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ActivateError {
    /// This node can't serve, or doesn't know the outcome.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// Too few replicas are ready to run the module, or one lacks the memory for the swap.
    #[error("{0}")]
    NotReady(String),
    /// No replica that answers has the module.
    #[error("no replica that answers has the module {0}: upload it first. Nothing was done")]
    Unknown(ModuleHash),
    /// The active module isn't the expected one.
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
    /// The module can't take over the state of the old one, which stays active.
    #[error("the module was not activated: {reason}. The active module goes on as if nothing had been")]
    Refused {
        /// Log index of the refused activation. 0 if it was refused in its rehearsal.
        index: LogIndex,
        reason: String,
    },
    #[error("no module ran before the active one, {0}: there is nothing to roll back to")]
    NoPrevious(ModuleHash),
}

impl Modules {
    /// Activates a module in place of `expected`. None means whichever module is active now.
    ///
    /// # Errors
    /// After [`NodeError::OutcomeUnknown`], call this again with the same `expected`. After any other error nothing has
    /// changed.
    pub async fn activate(
        &self,
        module: ModuleHash,
        expected: Option<ModuleHash>,
        deadline: Instant,
    ) -> Result<ActivationResult, ActivateError> {
        let applied = self.caught_up(deadline).await?;
        let active = active_module(&applied)?;
        if active.module == module {
            return Ok(active_already(&applied, active));
        }
        let expected = expected.unwrap_or(active.module);
        if expected != active.module {
            return Err(not_expected(active, expected));
        }
        let prepared = self.prepared_module(module, deadline).await?;
        let rehearsed = self.rehearse(Change::Module(module), deadline).await;
        // Another call may have activated a module meanwhile, and then the rehearsal says nothing.
        let applied = self.applier.state.borrow().clone();
        match (active_module(&applied)?, rehearsed) {
            (active, _) if active.module == module => return Ok(active_already(&applied, active)),
            (active, _) if active.module != expected => return Err(not_expected(active, expected)),
            (_, Ok(())) => {}
            (_, Err(RehearsalError::Node(error))) => return Err(error.into()),
            (_, Err(RehearsalError::Unable(why))) => return Err(ActivateError::NotReady(why)),
            (_, Err(RehearsalError::Refused(refusal))) => {
                tracing::warn!(%module, %refusal, "refused an activation");
                return self.interpret_refusal(LogIndex(0), refusal);
            }
        }
        let done = self.requests.submit(Command::Activate { module, expected }, deadline).await?;
        let index = done.position.index;
        match done.outcome {
            Outcome::Activated { .. } => {}
            Outcome::ActivationRefused(refusal) => return self.interpret_refusal(index, refusal),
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
            switched: Some((paused.unwrap_or_default(), done.digest)),
            lacking: prepared.nodes.iter().filter(|node| !is_ready(node)).map(|node| node.node.clone()).collect(),
        })
    }

    /// Activates the previous module in place of `expected`. None means whichever module is active now.
    ///
    /// # Errors
    /// As [`Self::activate`], and [`ActivateError::NoPrevious`] if only one module has ever been active.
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
            // The last activation has already replaced `expected`, because of this call or an equal one.
            Some(expected) if expected == previous => Ok(active_already(&applied, active)),
            Some(expected) => Err(not_expected(active, expected)),
        }
    }

    /// Waits until this replica has applied every write that was acknowledged before the call, and returns its state.
    pub(super) async fn caught_up(&self, deadline: Instant) -> Result<AppliedState, NodeError> {
        let requests = &self.requests;
        requests.running_replica()?;
        requests.wait_for_consistency(ReadConsistency::Acknowledged, deadline).await?;
        Ok(self.applier.state.borrow().clone())
    }

    /// Turns the refusal of an activation into the result of the call. It is a success if the module is active already,
    /// because of an earlier activation.
    fn interpret_refusal(
        &self,
        index: LogIndex,
        refusal: ActivationRefusal,
    ) -> Result<ActivationResult, ActivateError> {
        let applied = self.applier.state.borrow().clone();
        let active = active_module(&applied)?;
        match refusal {
            ActivationRefusal::AlreadyActive { module } if active.module == module => {
                Ok(active_already(&applied, active))
            }
            ActivationRefusal::Unexpected { expected, .. } => Err(not_expected(active, expected)),
            refusal => Err(ActivateError::Refused { index, reason: refusal.to_string() }),
        }
    }

    /// Asks the primary to prepare the module on the replicas.
    async fn prepared_module(&self, module: ModuleHash, deadline: Instant) -> Result<PreparationStatus, ActivateError> {
        // Leaves a third of the time for the activation itself.
        let until = deadline - deadline.saturating_duration_since(Instant::now()) / 3;
        let mut known = None;
        loop {
            let wait = until.saturating_duration_since(Instant::now()).min(PREPARE_MAX);
            if let Some(prepared) = self.ask_primary(module, wait).await {
                if prepared.ready {
                    return Ok(prepared);
                }
                let why = not_ready(module, &prepared.nodes);
                if find_refusing_replica(&prepared.nodes).is_some() || nobody_has(&prepared.nodes) {
                    return Err(why);
                }
                known = Some(why);
            }
            if Instant::now() + RETRY >= until {
                return Err(known.unwrap_or_else(|| NodeError::NotReady(self.replica.why_no_primary()).into()));
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Asks the primary to prepare the module on the replicas. Returns None if no primary answers.
    async fn ask_primary(&self, module: ModuleHash, wait: Duration) -> Option<PreparationStatus> {
        let running = self.replica.running().ok()?;
        let primary = running.primary()?;
        if primary.disk == running.envelope.from {
            return self.prepare_here(&running, module, Instant::now() + wait).await;
        }
        let channel = self.addresses.member(&primary).ok()?;
        channel.prepare_module(running.envelope_to(primary.disk), module, wait).await.ok()?
    }

    /// Makes the replicas fetch and check a module. Waits until enough of them are ready, and a little for the others.
    /// Returns None if this node isn't the primary.
    pub async fn prepare(
        self: &Arc<Self>,
        running: Arc<RunningReplica>,
        module: ModuleHash,
        until: Instant,
    ) -> Option<PreparationStatus> {
        let modules = self.clone();
        // This task runs on the shelf's runtime, because it may wait for files and peers, which must not delay
        // replication.
        let prepared = self.shelf.runtime.spawn(async move { modules.prepare_here(&running, module, until).await });
        prepared.await.ok()?
    }

    async fn prepare_here(
        &self,
        running: &RunningReplica,
        module: ModuleHash,
        until: Instant,
    ) -> Option<PreparationStatus> {
        let began = Instant::now();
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
            let holders = self.ask_replicas(running, &[module], false).await;
            let nodes = holders
                .iter()
                .map(|(member, held)| at_replica(module, member, held.as_deref(), voters.contains(&member.disk)));
            let nodes: Vec<NodeModuleStatus> = nodes.collect();
            let ready = nodes.iter().filter(|node| node.required && is_ready(node)).count();
            let ready = match chain {
                Some(_) => !voters.is_empty() && ready == voters.len(),
                None => ready > voters.len() / 2,
            };
            let refused = find_refusing_replica(&nodes).is_some();
            let others_come = nodes.iter().any(|node| node.held.is_some() && !is_ready(node));
            let unknown = nobody_has(&nodes) && began.elapsed() > UNKNOWN_MAX;
            let waits = !ready || (others_come && began.elapsed() < OTHERS_MAX + 2 * running.delays().write);
            if refused || unknown || !waits || Instant::now() + POLL >= until {
                return Some(PreparationStatus { ready: ready && !refused, nodes });
            }
            tokio::time::sleep(POLL).await;
        }
    }
}

/// Returns the active module.
///
/// # Errors
/// If this replica hasn't applied the genesis entry since its start.
pub(super) fn active_module(applied: &AppliedState) -> Result<ModuleSpan, NodeError> {
    let none = || NodeError::NotReady("this node has just started, and doesn't know the active module yet".into());
    applied.modules.last().copied().ok_or_else(none)
}

fn active_already(applied: &AppliedState, active: ModuleSpan) -> ActivationResult {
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

fn not_expected(active: ModuleSpan, expected: ModuleHash) -> ActivateError {
    ActivateError::NotExpected { active: active.module, since: active.from.index, expected }
}

/// The state of the module at a replica. None if the replica doesn't answer.
fn readiness(node: &NodeModuleStatus) -> Option<&ModuleReadiness> {
    node.held.as_ref().map(|held| &held.readiness)
}

fn is_ready(node: &NodeModuleStatus) -> bool {
    matches!(readiness(node), Some(ModuleReadiness::Ready { .. }))
}

/// Finds a replica that can't run the module. Returns its name and the reason.
fn find_refusing_replica(nodes: &[NodeModuleStatus]) -> Option<(&str, &str)> {
    nodes.iter().find_map(|node| match readiness(node) {
        Some(ModuleReadiness::Refused(why)) => Some((node.node.as_str(), why.as_str())),
        _ => None,
    })
}

fn nobody_has(nodes: &[NodeModuleStatus]) -> bool {
    nodes.iter().all(|node| matches!(readiness(node), None | Some(ModuleReadiness::Missing(_))))
}

fn not_ready(module: ModuleHash, nodes: &[NodeModuleStatus]) -> ActivateError {
    if let Some((node, why)) = find_refusing_replica(nodes) {
        return ActivateError::NotReady(format!("{node} can't run the module {module}: {why}. Nothing was done"));
    }
    if nobody_has(nodes) {
        return ActivateError::Unknown(module);
    }
    let lacking = nodes.iter().filter(|node| node.required && !is_ready(node));
    let lacking: Vec<String> = lacking.map(|node| format!("{} {}", node.node, state_of(node))).collect();
    ActivateError::NotReady(format!(
        "the module {module} isn't ready at enough replicas: {}. Nothing was done; `replicator module list` shows how it gets on",
        lacking.join(", ")
    ))
}

fn state_of(node: &NodeModuleStatus) -> String {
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
        let words = |nodes: &[NodeModuleStatus]| not_ready(MODULE, nodes).to_string();
        let missing = || Some(ModuleReadiness::Missing(String::new()));
        assert!(words(&[node("n1", missing()), node("n2", None)]).contains("upload it first"));
        let told = words(&[node("n1", ready()), node("n2", None), node("n3", Some(ModuleReadiness::Checking))]);
        assert!(told.contains("n2 doesn't answer, n3 is checking it") && !told.contains("n1"), "{told}");
        let told = words(&[node("n1", ready()), node("n2", Some(ModuleReadiness::Refused("too long".into())))]);
        assert!(told.contains("n2 can't run") && told.contains("too long"), "{told}");
    }
}
