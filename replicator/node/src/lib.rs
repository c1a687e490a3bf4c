//! A node: one replica of an application, with its files, threads and connections.
//!
//! Each module of this crate owns a part of the node's state, and uses only the modules below it; `tests/layers.sh` has
//! their order. [`Node`] connects them, and offers simple functions to the service layer. The types generated from
//! .proto files aren't used here.

mod addresses;
mod apply;
pub mod backup_stores;
mod changes;
mod clocks;
mod comparison;
pub mod config;
mod error;
mod fetches;
mod folder;
mod founding;
#[cfg(test)]
mod founding_tests;
mod full_disk;
mod identity;
mod images;
mod modules;
mod quarantine;
mod recovery;
mod repair;
mod replica;
mod requests;
mod restart;
mod shelf;
mod start;
mod status;
mod stewardship;
mod writes;

use std::sync::Arc;

use futures::{FutureExt, future::BoxFuture};
use replicator_environment::{Environment, ReplicationRuntime};
use replicator_replication::transport::{DigestAt, DigestsAnswer};
use replicator_types::{ClusterId, Lineage, LogIndex};
use tokio::sync::{mpsc, oneshot};

use self::{
    apply::ApplyHandle, clocks::Clocks, config::NodeConfig, replica::ReplicaState, restart::StartProgress,
    start::FoundingCall, writes::CommitWatch,
};
pub use replicator_scheduler::CallerId;

pub use self::{
    apply::{
        AppliedState, LATENCY_BOUNDS_US, LONG_EXECUTION, LatencyHistogram, LongExecution, PushTarget, QueryAnswer,
        QueryRequest, RequestMetrics, Subscription, SubscriptionEvent,
    },
    changes::{BegunCall, CallKind, Changes, OperatorCall},
    error::{EnvelopeError, NodeError},
    fetches::FetchQueue,
    folder::StartError,
    folder::{GROUP_LOG, LOG},
    founding::{ClusterSettings, FoundingError},
    identity::{AdmissionError, NodeIdentity},
    images::{
        ImageHistory, ImageTransfer, LogReading, NodeImages, OutgoingImage, ReadLogError, TakeImageError, TakenImage,
    },
    modules::{
        ActivateError, ActivationResult, EraseError, ListedModule, Modules, RemoveModuleError, SetLimitsError,
        StoreModuleError,
    },
    quarantine::{DIVERGENCE_MESSAGE, Divergence, DivergentRequest},
    recovery::{
        FolderSummary, KnownChain, Recovered, Recovery, RecoveryError, Restore, RestoreError, clusters_of_peers,
        set_folder_aside,
    },
    repair::{DamagedLogs, NodeLogs},
    replica::RunningReplica,
    requests::{
        Activity, AppliedIndex, CurrentState, ExecutedRequest, FindMethod, Health, HealthMonitor, LiveQuery,
        LiveResult, MachineLoad, MethodLabels, MethodLoad, Pipeline, PipelineResult, ReadConsistency, Reads, Request,
        Requests, ResultTag, RulesVersion, Sessions, UpgradeError,
    },
    restart::StartReport,
    shelf::MODULE_BYTES_MAX,
    status::{NodeCondition, NodeStatus},
};

/// A running node.
pub struct Node {
    /// The node's network, clock and threads.
    pub environment: Environment,
    /// The runtime on which replication runs.
    pub group: ReplicationRuntime,
    applier: ApplyHandle,
    clocks: Arc<Clocks>,
    /// Reports how far this node has caught up since its process started.
    pub restarting: StartProgress,
    /// Passes calls of `replicator init` to the task that starts the node.
    foundings: mpsc::Sender<FoundingCall>,
    /// Identifies this node to its peers, and its peers to this node.
    pub identity: Arc<NodeIdentity>,
    pub health: Arc<HealthMonitor>,
    pub requests: Arc<Requests>,
    pub reads: Arc<Reads>,
    pub sessions: Arc<Sessions>,
    pub fetches: Arc<FetchQueue>,
    pub modules: Arc<Modules>,
    pub images: Arc<NodeImages>,
    pub logs: NodeLogs,
    /// Records who has changed the cluster.
    pub changes: Arc<Changes>,
    commits: Arc<CommitWatch>,
}

impl Node {
    /// Opens the node's folder, and starts the node. The returned node answers requests immediately, but with "not
    /// ready" until it is a running member of its cluster. A damaged log is repaired before this returns, which may
    /// have to wait for peers. During the repair, peers can get the log's readable entries from `damaged`.
    ///
    /// The future is boxed, so that the code of the tasks that it spawns is compiled in this crate, with this crate's
    /// optimisation level.
    ///
    /// # Errors
    /// If the folder is locked, damaged or belongs to another node, or if a thread can't be started.
    pub fn start(
        config: NodeConfig,
        environment: Environment,
        damaged: DamagedLogs,
    ) -> BoxFuture<'static, Result<Arc<Self>, StartError>> {
        start::start(config, environment, damaged).boxed()
    }

    #[must_use]
    pub fn config(&self) -> &NodeConfig {
        &self.identity.config
    }

    /// Ends the process, because a part of the node has ended that it can't do without.
    pub fn fail(&self, why: String) {
        self.identity.folder.fail(StartError::Stopped(why));
    }

    /// Waits until the node can't continue, for example because its disk has failed, and returns the reason. The
    /// process must then end.
    pub async fn failed(&self) -> &StartError {
        self.identity.folder.failed().await
    }

    /// Prepares for the end of the process: leaves the chain, and hands over the primary role if this node has it.
    /// Without this, writes would have to wait until the other members notice that this node is gone. Takes less than a
    /// minute.
    pub async fn hand_over_and_leave(&self) {
        if let Ok(running) = self.running() {
            stewardship::stop(&self.identity, &running).await;
        }
    }

    /// Returns this node's membership in its replication group.
    ///
    /// # Errors
    /// If the node isn't a running member yet.
    pub fn running(&self) -> Result<Arc<RunningReplica>, NodeError> {
        self.identity.replica.running()
    }

    /// Returns the name and client address of another node, for clients that this node can't serve: the primary, or a
    /// member that refuses this node.
    #[must_use]
    pub fn redirect_target(&self) -> Option<(String, String)> {
        self.identity.replica.redirect_target()
    }

    /// Whether this node believes that it is the primary. Another node may have taken over without its knowledge.
    #[must_use]
    pub fn is_primary(&self) -> bool {
        self.running().is_ok_and(|running| running.is_primary())
    }

    /// Returns how often this node's state was found to differ from that of other replicas, since its process started.
    #[must_use]
    pub fn wrong_states(&self) -> u64 {
        self.applier.quarantine.wrong_states()
    }

    /// Creates a cluster of blank nodes, including this one. Returns the index of the genesis entry.
    ///
    /// # Errors
    /// If this node isn't blank or doesn't have the module, or if the others can't be reached in time.
    pub async fn found_cluster(&self, founding: ClusterSettings) -> Result<LogIndex, FoundingError> {
        if let ReplicaState::Checking(why) = self.identity.replica.stage() {
            let why = format!("{} is of a cluster already, and not ready: {why}", self.config().name);
            return Err(FoundingError::Refused(why));
        }
        let (answer, founded) = oneshot::channel();
        self.foundings.send((founding, answer)).await.map_err(|_| FoundingError::Stopping)?;
        founded.await.unwrap_or(Err(FoundingError::Stopping))
    }

    /// Takes an image, which is durable on return. Waits if another image is being taken.
    ///
    /// # Errors
    /// If the node isn't a running member yet, the other image takes over a minute, or the image can't be written.
    pub async fn take_image(&self) -> Result<TakenImage, TakeImageError> {
        self.images.take_image_in_turn(&self.running()?).await
    }

    /// Starts reading the entries of this replica's log, from index `from` to the last one that it has applied.
    ///
    /// # Errors
    /// [`ReadLogError::NotReady`] if the node isn't a running member or has applied nothing; [`ReadLogError::Purged`]
    /// if the log begins later.
    pub fn read_log(&self, from: LogIndex) -> Result<LogReading, ReadLogError> {
        let running = self.running().map_err(|error| ReadLogError::NotReady(error.to_string()))?;
        self.images.read_log(running, from)
    }

    /// Returns the digests of the checkpoints from `first` to `last` and of the entry `last`, as far as this replica
    /// still has them.
    ///
    /// # Errors
    /// If this replica's state isn't trusted.
    pub fn trusted_digests(&self, first: LogIndex, last: LogIndex) -> Result<Vec<DigestAt>, NodeError> {
        let quarantine = &self.applier.quarantine;
        quarantine.check().map(|()| quarantine.digests.within(first, last))
    }
}

/// Answers to requests from peers that involve several modules of this crate.
impl Node {
    /// Returns the digests of this node's state machine after the entries at `indexes`. Also stores the digests at the
    /// `noted` indexes, because the peer may ask for them later.
    ///
    /// # Errors
    /// If the peer belongs to another history, or asks for too many digests.
    pub fn on_digests(
        &self,
        history: (ClusterId, Lineage),
        indexes: &[LogIndex],
        noted: &[LogIndex],
    ) -> Result<DigestsAnswer, EnvelopeError> {
        let running = self.running().map_err(|error| EnvelopeError::NotReady(error.to_string()))?;
        comparison::answer(&self.applier.quarantine, &running, history, indexes, noted)
    }
}
