//! This node's state as a member of its group, from a blank folder to a running replica.

mod delays;
mod unheard;

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use replicator_replication::{Member, ReplicaRole, Strategy, transport::Envelope};
use replicator_types::DiskId;
use tokio::sync::watch;

pub(crate) use self::{
    delays::{DelayMeter, Delays},
    unheard::{UnheardPeer, explain_unheard_peers},
};
use crate::error::NodeError;

/// How long a primary may get no answers from a quorum before `status` reports it. Counts from the last answer's
/// arrival, and distance doesn't widen the gaps between answers.
pub(crate) const QUORUM_SILENCE: Duration = Duration::from_secs(1);

/// What a running member needs to replicate.
pub struct RunningReplica {
    pub strategy: Arc<dyn Strategy>,
    /// The envelope for this node's messages, which identifies it as the sender. The receiver is filled in for each
    /// message.
    pub envelope: Envelope,
    pub(crate) meter: DelayMeter,
}

impl RunningReplica {
    /// Returns the envelope for a message to `disk`.
    pub(crate) fn envelope_to(&self, disk: DiskId) -> Envelope {
        Envelope { to: disk, ..self.envelope }
    }

    /// Returns the primary that this node knows.
    pub(crate) fn primary(&self) -> Option<Member> {
        self.strategy.view().borrow().primary().cloned()
    }

    /// Whether this node believes that it is the primary.
    pub(crate) fn is_primary(&self) -> bool {
        self.strategy.view().borrow().role == ReplicaRole::Primary
    }

    /// Returns what is wrong with the chain, or why its members are being changed. None if it is healthy, or in
    /// majority mode.
    pub(crate) fn chain_trouble(&self) -> Option<String> {
        self.strategy.chain().map(|chain| chain.detail).filter(|detail| !detail.is_empty())
    }

    #[must_use]
    pub fn members(&self) -> Arc<[Member]> {
        self.strategy.view().borrow().members.clone()
    }

    /// Whether this node is a replica that never votes.
    pub(crate) fn never_votes(&self) -> bool {
        self.members().iter().any(|member| member.disk == self.envelope.from && member.never_votes())
    }
}

/// Why the cluster refuses this node: it was removed or replaced, or belongs to an earlier history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Exclusion {
    /// The member that refuses this node. It is reachable, so clients are redirected to it.
    pub(crate) by: Member,
    /// The member's reason for refusing this node.
    pub(crate) why: String,
}

/// How far a node has come since its start, from a blank disk to a running member.
#[derive(Clone)]
pub(crate) enum ReplicaState {
    /// The node belongs to no cluster yet.
    Blank(String),
    /// The node is asking its peers whether its folder is the newest copy.
    Checking(String),
    /// The node is a running member.
    Running(Arc<RunningReplica>),
}

/// Shares a node's state, and why it can't serve clients. Clones refer to the same state.
#[derive(Clone)]
pub(crate) struct Replica {
    stage: watch::Sender<ReplicaState>,
    /// Whether no primary has confirmed its role for some seconds. Requests that need a primary are then refused at
    /// once.
    has_lost_primary: Arc<AtomicBool>,
    /// Why the cluster refuses this node, if it does.
    excluded: Arc<Mutex<Option<Exclusion>>>,
    /// The members that didn't answer this node's last hello, or gave an answer that it can't use.
    unheard: Arc<Mutex<Vec<UnheardPeer>>>,
}

impl Replica {
    pub(crate) fn new() -> Self {
        Self {
            stage: watch::Sender::new(ReplicaState::Blank("starting".into())),
            has_lost_primary: Arc::default(),
            excluded: Arc::default(),
            unheard: Arc::default(),
        }
    }

    pub(crate) fn stage(&self) -> ReplicaState {
        self.stage.borrow().clone()
    }

    pub(crate) fn set_stage(&self, stage: ReplicaState) {
        self.stage.send_replace(stage);
    }

    /// Returns the running member, or an error if the node isn't one yet.
    pub(crate) fn running(&self) -> Result<Arc<RunningReplica>, NodeError> {
        match &*self.stage.borrow() {
            ReplicaState::Running(running) => Ok(running.clone()),
            ReplicaState::Blank(detail) | ReplicaState::Checking(detail) => Err(NodeError::NotReady(detail.clone())),
        }
    }

    /// Returns the name and client address of the node to which clients should go: the primary, or a member that
    /// refuses this node.
    pub(crate) fn redirect_target(&self) -> Option<(String, String)> {
        let running = self.running().ok()?;
        let member = self.exclusion().map(|excluded| excluded.by).or_else(|| running.primary());
        member.map(|member| (member.node, member.client_address))
    }

    /// Records whether requests that need a primary are refused, and the reason if the cluster refuses this node.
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

    /// Describes why the cluster refuses this node, if it does.
    pub(crate) fn refusal(&self) -> Option<String> {
        self.exclusion().map(|excluded| format!("the cluster refuses this node: {}", excluded.why))
    }

    /// Records which members this node can't talk to, and logs those that refuse it.
    pub(crate) fn set_unheard(&self, unheard: Vec<UnheardPeer>) {
        let mut known = self.unheard.lock().unwrap_or_else(PoisonError::into_inner);
        for peer in unheard.iter().filter(|peer| !peer.is_down && !known.contains(peer)) {
            tracing::warn!("{}", peer.why);
        }
        *known = unheard;
    }

    /// Returns the members that this node can't talk to.
    pub(crate) fn unheard(&self) -> Vec<UnheardPeer> {
        self.unheard.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns an error if no primary has confirmed its role for some seconds, so that callers don't wait in vain.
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

    /// Explains that too few voters can be reached for a majority, if that is the case.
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
