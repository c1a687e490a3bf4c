//! This node's lifecycle as a member of its replication group, from an uninitialised data directory to a running
//! replica.

mod delays;
mod unheard;
mod unknown_callers;

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use replicator_replication::{
    Member, ReplicaRole, Strategy,
    transport::{Envelope, JoinAnswer},
};
use replicator_types::DiskId;
use tokio::sync::watch;

use self::unknown_callers::UnknownCallers;
pub(crate) use self::{
    delays::{DelayMeter, Delays},
    unheard::{UnheardPeer, explain_unheard_peers},
};
use crate::error::NodeError;

/// How long a primary may go without responses from a quorum before `status` reports it. Measured from the last
/// response's arrival, so network latency alone doesn't exceed it.
pub(crate) const QUORUM_SILENCE: Duration = Duration::from_secs(1);

/// A running member's handle to its replication group.
pub struct RunningReplica {
    pub strategy: Arc<dyn Strategy>,
    /// The template for the header of this node's messages, which identifies the sender. `to` is replaced for each
    /// message.
    pub envelope: Envelope,
    pub(crate) meter: DelayMeter,
}

impl RunningReplica {
    /// Returns the header for a message to the replica `disk`.
    pub(crate) fn envelope_to(&self, disk: DiskId) -> Envelope {
        Envelope { to: disk, ..self.envelope }
    }

    /// Returns the current primary, if this node knows it.
    pub(crate) fn primary(&self) -> Option<Member> {
        self.strategy.view().borrow().primary().cloned()
    }

    /// Returns true if this node believes that it is the primary.
    pub(crate) fn is_primary(&self) -> bool {
        self.strategy.view().borrow().role == ReplicaRole::Primary
    }

    /// Describes the chain's current problem, or the reason for its reconfiguration. `None` if the chain is healthy, or
    /// in majority mode.
    pub(crate) fn chain_trouble(&self) -> Option<String> {
        self.strategy.chain().map(|chain| chain.detail).filter(|detail| !detail.is_empty())
    }

    #[must_use]
    pub fn members(&self) -> Arc<[Member]> {
        self.strategy.view().borrow().members.clone()
    }

    /// Returns the member with the replica id `disk`.
    pub(crate) fn member(&self, disk: DiskId) -> Option<Member> {
        self.members().iter().find(|member| member.disk == disk).cloned()
    }

    /// Returns true if this node is a permanent non-voter (`votes = false`).
    pub(crate) fn never_votes(&self) -> bool {
        self.member(self.envelope.from).is_some_and(|own| own.never_votes())
    }
}

/// The cluster's rejection of this node, which was removed or replaced, or belongs to an earlier lineage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Exclusion {
    /// The member that rejected this node. It is reachable, so clients are redirected to it.
    pub(crate) by: Member,
    /// The member's reason for the rejection.
    pub(crate) why: String,
}

/// A node's startup stage. Each string explains to clients and operators why the node isn't ready.
#[derive(Clone)]
pub(crate) enum ReplicaState {
    /// The node is uninitialised: it doesn't take part in any cluster yet.
    Blank(String),
    /// The node knows its cluster, but is still checking with peers that its data directory isn't a stale copy, or
    /// loading its state.
    Checking(String),
    /// The node is a running member.
    Running(Arc<RunningReplica>),
}

/// A shared handle to this node's startup stage, and to the reasons why it can't reach a primary.
#[derive(Clone)]
pub(crate) struct Replica {
    stage: watch::Sender<ReplicaState>,
    /// True if no primary has confirmed its leadership for several seconds. Requests that need a primary then fail
    /// fast.
    has_lost_primary: Arc<AtomicBool>,
    /// Set while the cluster rejects this node.
    excluded: Arc<Mutex<Option<Exclusion>>>,
    /// The members that gave no usable response in the last round of `Hello` RPCs.
    unheard: Arc<Mutex<Vec<UnheardPeer>>>,
    /// Why the last join request hasn't completed. Empty if no reason is known.
    join_obstacle: Arc<Mutex<String>>,
    pub(crate) unknown_callers: Arc<UnknownCallers>,
}

impl Replica {
    pub(crate) fn new() -> Self {
        Self {
            stage: watch::Sender::new(ReplicaState::Blank("starting".into())),
            has_lost_primary: Arc::default(),
            excluded: Arc::default(),
            unheard: Arc::default(),
            join_obstacle: Arc::default(),
            unknown_callers: Arc::default(),
        }
    }

    pub(crate) fn stage(&self) -> ReplicaState {
        self.stage.borrow().clone()
    }

    pub(crate) fn set_stage(&self, stage: ReplicaState) {
        let previous = self.stage.send_replace(stage);
        assert!(!matches!(previous, ReplicaState::Running(_)), "a running member returns to a startup stage");
    }

    /// Returns the running member, or [`NodeError::NotReady`] if the node isn't a running member yet.
    pub(crate) fn running(&self) -> Result<Arc<RunningReplica>, NodeError> {
        match &*self.stage.borrow() {
            ReplicaState::Running(running) => Ok(running.clone()),
            ReplicaState::Blank(detail) | ReplicaState::Checking(detail) => Err(NodeError::NotReady(detail.clone())),
        }
    }

    /// Returns the name and client address to which clients should be redirected: a member that rejects this node, or
    /// else the primary.
    pub(crate) fn redirect_target(&self) -> Option<(String, String)> {
        let running = self.running().ok()?;
        let member = self.exclusion().map(|excluded| excluded.by).or_else(|| running.primary());
        member.map(|member| (member.node, member.client_address))
    }

    /// Sets whether requests that need a primary fail fast, and whether the cluster rejects this node.
    pub(crate) fn set_lost_primary(&self, has_lost_primary: bool, excluded: Option<Exclusion>) {
        let mut known = self.excluded.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(Exclusion { why, .. }) = excluded.as_ref().filter(|_| known.is_none()) {
            tracing::warn!("the cluster refuses this node: {why}");
        }
        *known = excluded;
        self.has_lost_primary.store(has_lost_primary, Ordering::Relaxed);
    }

    fn exclusion(&self) -> Option<Exclusion> {
        self.excluded.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Describes why the cluster rejects this node, if it does.
    pub(crate) fn refusal(&self) -> Option<String> {
        self.exclusion().map(|excluded| format!("the cluster refuses this node: {}", excluded.why))
    }

    /// Records the response to this node's last join request, and logs each new rejection.
    pub(crate) fn set_join_answer(&self, answer: &JoinAnswer) {
        let mut known = self.join_obstacle.lock().unwrap_or_else(PoisonError::into_inner);
        if answer.detail != JoinAnswer::NOT_PRIMARY && answer.detail != *known {
            known.clone_from(&answer.detail);
            if !answer.accepted {
                tracing::warn!(why = answer.detail, "this node isn't accepted as a member");
            }
        }
    }

    /// Explains why this node's last join request hasn't completed. Empty if no reason is known.
    pub(crate) fn join_obstacle(&self) -> String {
        self.join_obstacle.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the list of members without a usable response. Logs each new failure, unless the member is simply down.
    pub(crate) fn set_unheard(&self, unheard: Vec<UnheardPeer>) {
        let mut known = self.unheard.lock().unwrap_or_else(PoisonError::into_inner);
        for peer in unheard.iter().filter(|peer| !peer.is_down && !known.contains(peer)) {
            tracing::warn!("{}", peer.why);
        }
        *known = unheard;
    }

    /// Returns the members that gave no usable response in the last round of `Hello` RPCs.
    pub(crate) fn unheard(&self) -> Vec<UnheardPeer> {
        self.unheard.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Fails if no primary has confirmed its leadership for several seconds, so that callers needn't wait for a
    /// timeout.
    pub(crate) fn check_primary(&self) -> Result<(), NodeError> {
        match self.has_lost_primary.load(Ordering::Relaxed) {
            true => Err(NodeError::NotReady(self.why_no_primary())),
            false => Ok(()),
        }
    }

    /// Explains why no entry can be committed and no read confirmed, as far as this node knows.
    pub(crate) fn why_no_primary(&self) -> String {
        let running = match self.running() {
            Ok(running) => running,
            Err(error) => return error.to_string(),
        };
        if let Some(refused) = self.refusal() {
            return refused;
        }
        if let Some(trouble) = running.chain_trouble() {
            return trouble;
        }
        let silent_for = running.strategy.progress().quorum_silent_for.unwrap_or_default();
        match running.primary() {
            None => match self.few_voters(&running) {
                Some(few) => format!("no primary is known: {few}"),
                None => "no primary is known: the nodes are electing one, or don't reach each other".to_owned(),
            },
            Some(primary) if primary.disk != running.envelope.from => {
                format!(
                    "the primary, {} at {}, doesn't answer this node, and no majority has elected another one",
                    primary.node, primary.client_address
                )
            }
            Some(_) if running.strategy.chain().is_some() => {
                "this node doesn't confirm itself as primary: a member of the chain doesn't answer it, or the chain is being changed"
                    .to_owned()
            }
            Some(_) if silent_for > QUORUM_SILENCE => {
                format!("no majority has answered for {} s: writes and linearizable reads wait for one", silent_for.as_secs())
            }
            Some(_) => "no majority confirms this node as primary".to_owned(),
        }
    }

    /// Names the unreachable voters if the remaining voters are too few for a majority. Otherwise returns `None`.
    fn few_voters(&self, running: &RunningReplica) -> Option<String> {
        let members = running.members();
        let voters = || members.iter().filter(|member| member.voter);
        let unheard = self.unheard();
        let away = voters().filter(|member| unheard.iter().any(|peer| peer.node == member.node));
        let away: Vec<&str> = away.map(|member| member.node.as_str()).collect();
        let all = voters().count();
        (2 * away.len() >= all && !away.is_empty()).then(|| {
            let away = away.join(", ");
            format!("a majority of the {all} nodes that vote is needed, and this one doesn't reach {away}")
        })
    }
}
