//! A node: one replica of a wasm application, with its files, threads and connections.
//!
//! Each module of this crate owns part of the node's state. The modules are layered, in the order that
//! `tests/layers.sh` enforces. [`Node`] connects them, and is the API for the gRPC and HTTP servers. This crate uses no
//! protobuf types.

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
mod module_cache;
mod module_log;
mod modules;
mod quarantine;
mod recovery;
mod repair;
mod replica;
mod requests;
mod restart;
mod stalls;
mod start;
mod status;
mod stewardship;

use std::sync::Arc;

use futures::{FutureExt, future::BoxFuture};
use replicator_environment::{Environment, ReplicationRuntime};
use replicator_replication::transport::{DigestAt, DigestsAnswer};
use replicator_types::{ClusterId, Lineage, LogIndex};
use tokio::sync::{mpsc, oneshot};

use self::{
    apply::ApplyHandle, clocks::Clocks, config::NodeConfig, replica::ReplicaState, restart::StartProgress,
    stalls::CommitWatch, start::FoundingCall,
};
pub use replicator_scheduler::CallerId;

pub use self::{
    apply::{
        AppliedState, LATENCY_BOUNDS_US, LONG_EXECUTION, LatencyHistogram, LongExecution, PushTarget, QueryAnswer,
        QueryRequest, RequestMetrics, Subscription, SubscriptionEvent, Swap,
    },
    changes::{BegunCall, CallKind, Changes, OperatorCall},
    error::{EnvelopeError, NodeError},
    fetches::{AttemptGuard, FetchQueue},
    folder::StartError,
    folder::{GROUP_LOG, LOG},
    founding::{ClusterSettings, FoundingError},
    identity::NodeIdentity,
    images::{
        ImageHistory, ImageTransfer, LogReading, NodeImages, OutgoingImage, ReadLogError, TakeImageError, TakenImage,
    },
    module_cache::MODULE_BYTES_MAX,
    module_log::{FaultId, KeptLines, LineLevel, LineSource, ModuleLine, ModuleLog, NameMethod},
    modules::{
        ActivateError, ActivationResult, EraseError, ListedModule, Modules, RemoveModuleError, SetAppConfigError,
        SetLimitsError, StoreModuleError,
    },
    quarantine::{DIVERGENCE_MESSAGE, Divergence, DivergentRequest},
    recovery::{
        FolderSummary, KnownChain, Recovered, Recovery, RecoveryError, Restore, RestoreError, clusters_of_peers,
        set_folder_aside,
    },
    repair::{DamagedLogs, NodeLogs},
    replica::RunningReplica,
    requests::{
        Activity, CurrentState, ExecutedRequest, FindMethod, Health, HealthMonitor, LiveQuery, LiveResult, MachineLoad,
        MethodLabels, MethodLoad, Pipeline, PipelineResult, ReadConsistency, Reads, Request, Requests, ResultTag,
        RulesVersion, Sessions, UpgradeError,
    },
    restart::StartReport,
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
    /// Sends `replicator init` requests to the startup task.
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
    /// The audit log of cluster changes.
    pub changes: Arc<Changes>,
    commits: Arc<CommitWatch>,
}

impl Node {
    /// Opens the data directory and starts the node. The returned node responds "not ready" until it is a running
    /// member of its cluster. A corrupt log is repaired before this returns, which may require waiting for peers.
    /// Meanwhile, `damaged` serves the log's readable entries to peers.
    ///
    /// The future is boxed so that the tasks it spawns are compiled in this crate, at this crate's optimisation level.
    ///
    /// # Errors
    /// If the data directory is locked, corrupt or belongs to another node, or if a thread can't be started.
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

    /// Returns the module's latest log lines and faults on this node.
    #[must_use]
    pub const fn module_log(&self) -> &Arc<ModuleLog> {
        &self.applier.module_log
    }

    /// Returns a random number that distinguishes this process from the node's earlier and later processes.
    #[must_use]
    pub fn start_id(&self) -> u64 {
        self.identity.start
    }

    /// Reports that an essential component has stopped. [`Self::failed`] then returns, and its caller ends the process.
    pub fn fail(&self, why: String) {
        self.identity.folder.fail(StartError::Stopped(why));
    }

    /// Waits until the node can't continue, for example because its disk has failed, and returns the reason. The
    /// process must then end.
    pub async fn failed(&self) -> &StartError {
        self.identity.folder.failed().await
    }

    /// Prepares a graceful shutdown: leaves the chain, and transfers leadership if this node is the primary. Otherwise
    /// writes would stall until the other members detect the node's absence. Takes less than a minute.
    pub async fn hand_over_and_leave(&self) {
        if let Ok(running) = self.running() {
            let deadline = tokio::time::Instant::now() + stewardship::STOP_MAX;
            self.fetches.gate.close().await;
            stewardship::stop(&self.identity, &running, deadline).await;
        }
    }

    /// Returns this node's membership in its replication group.
    ///
    /// # Errors
    /// If the node isn't a running member yet.
    pub fn running(&self) -> Result<Arc<RunningReplica>, NodeError> {
        self.identity.replica.running()
    }

    /// Returns the name and client address to which clients should be redirected: a member that rejects this node's
    /// membership, or else the primary, which may be this node.
    #[must_use]
    pub fn redirect_target(&self) -> Option<(String, String)> {
        self.identity.replica.redirect_target()
    }

    /// Returns true if this node believes that it is the primary. It may have been deposed without knowing it.
    #[must_use]
    pub fn is_primary(&self) -> bool {
        self.running().is_ok_and(|running| running.is_primary())
    }

    /// Returns how often this node's state has diverged from other replicas since the process started.
    #[must_use]
    pub fn wrong_states(&self) -> u64 {
        self.applier.quarantine.wrong_states()
    }

    /// Bootstraps a cluster from uninitialised nodes, including this node. Returns the index of the genesis entry,
    /// which names the first module.
    ///
    /// # Errors
    /// If this node already belongs to a cluster or lacks the module, or if the other nodes can't be reached in time.
    pub async fn found_cluster(&self, founding: ClusterSettings) -> Result<LogIndex, FoundingError> {
        if let ReplicaState::Checking(why) = self.identity.replica.stage() {
            let why = format!("{} is of a cluster already, and not ready: {why}", self.config().name);
            return Err(FoundingError::Refused(why));
        }
        let (answer, founded) = oneshot::channel();
        self.foundings.send((founding, answer)).await.map_err(|_| FoundingError::Stopping)?;
        founded.await.unwrap_or(Err(FoundingError::Stopping))
    }

    /// Takes an image (a snapshot of the state machine), which is durable on return. Waits for any image in progress.
    ///
    /// # Errors
    /// If the node isn't a running member yet, that wait exceeds a minute, or the image can't be written.
    pub async fn take_image(&self) -> Result<TakenImage, TakeImageError> {
        self.images.take_image_in_turn(&self.running()?).await
    }

    /// Starts reading this replica's log, from index `from` through the currently applied index.
    ///
    /// # Errors
    /// [`ReadLogError::NotReady`] if the node isn't a running member or has applied nothing; [`ReadLogError::Purged`]
    /// if the log starts after `from`.
    pub fn read_log(&self, from: LogIndex) -> Result<LogReading, ReadLogError> {
        let running = self.running().map_err(|error| ReadLogError::NotReady(error.to_string()))?;
        self.images.read_log(running, from)
    }

    /// Returns the digests that this replica still has for the checkpoints in `first..last` and for the entry `last`.
    ///
    /// # Errors
    /// If this replica is quarantined because its state may have diverged.
    pub fn trusted_digests(&self, first: LogIndex, last: LogIndex) -> Result<Vec<DigestAt>, NodeError> {
        let quarantine = &self.applier.quarantine;
        quarantine.check().map(|()| quarantine.digests.within(first, last))
    }
}

/// Handlers of peer RPCs that span several modules of this crate.
impl Node {
    /// Returns this replica's digests at `indexes`, omitting unknown digests. Also retains the digests at `noted`,
    /// which the peer may request later.
    ///
    /// # Errors
    /// If this node isn't a running member, or the peer has another cluster id or lineage, or requests too many
    /// digests.
    pub fn on_digests(
        &self,
        history: (ClusterId, Lineage),
        indexes: &[LogIndex],
        noted: &[LogIndex],
    ) -> Result<DigestsAnswer, EnvelopeError> {
        let running = self.running().map_err(|error| EnvelopeError::NotReady(error.to_string()))?;
        self.identity.check_validated()?;
        comparison::answer(&self.applier.quarantine, &running, history, indexes, noted)
    }
}
