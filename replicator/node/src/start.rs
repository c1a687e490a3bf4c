//! Starts a node: opens its data directory, creates its components, and joins the replication group.
//!
//! An uninitialised node waits until `replicator init` bootstraps a cluster, a primary accepts its join request, or a
//! cluster that has added its disk id sends it a message. A node with a log first checks with the voters that its data
//! directory isn't a stale copy. No node bootstraps a cluster on its own (safety rule 1).

use std::sync::Arc;

use replicator_environment::{ClientMemory, Environment};
use replicator_machine::Erasure;
use replicator_replication::{
    Strategy,
    chain::{self, Chain},
    majority::{self, Majority},
    transport::{Envelope, JoinAnswer, Peers},
};
use replicator_storage::{Log as _, NodeDir};
use replicator_types::{ClusterId, Lineage, LogIndex, is_planted};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_stream::wrappers::WatchStream;

use crate::{
    Node,
    addresses::Addresses,
    apply::{ApplyHandle, QUERIES_WAITING_MAX},
    changes::Changes,
    clocks::Clocks,
    comparison::{Comparison, Rounds},
    config::{Mode, NodeConfig},
    fetches::FetchQueue,
    folder::{LOG, NodeFolder, StartError, blocking},
    founding::{ClusterSettings, FoundingError},
    full_disk::watch_disk_space,
    identity::NodeIdentity,
    images::NodeImages,
    module_cache::ModuleCache,
    modules::Modules,
    quarantine::Quarantine,
    repair::{DamagedLogs, NodeLogs, open_log},
    replica::{DelayMeter, Replica, ReplicaState, RunningReplica},
    requests::{HealthMonitor, Reads, Requests, Sessions, forward_pushes},
    restart::{StartProgress, StartReport},
    stalls::CommitWatch,
    stewardship::StewardHost,
};

/// A `replicator init` request: the new cluster's settings, and the reply channel for the genesis entry's index.
pub(crate) type FoundingCall = (ClusterSettings, oneshot::Sender<Result<LogIndex, FoundingError>>);

/// Opens the data directory, and starts the components that need no cluster. A background task then joins the
/// replication group.
pub(crate) async fn start(
    config: NodeConfig,
    environment: Environment,
    damaged: DamagedLogs,
) -> Result<Arc<Node>, StartError> {
    let dir = NodeDir::open(&config.data_dir, config.name.as_str())?;
    let meta = dir.meta();
    let folder = NodeFolder::new(dir.clone());
    let addresses = Addresses::new(dir.clone(), &config.peers, Peers::new(environment.network.clone()));
    let (log, report) = open_log(&folder, &addresses, LOG, &damaged, |_| ()).await?;
    let logs = NodeLogs::new(folder.clone(), log, damaged);
    let known = known_cluster(&dir, &logs);
    // A node may switch between majority mode, chain mode and witness only while it has no log entries and no vote.
    if let Some(stored) = meta.mode.filter(|stored| known.is_some() && *stored != config.node_kind()) {
        return Err(StartError::Refused(format!(
            "the data directory {} belongs to a node of mode {stored}, and this node is configured for mode {}. Correct `mode` in its configuration, or start it \
             with the other command, `replicator node` or `replicator witness`",
            dir.path().display(),
            config.node_kind()
        )));
    }
    // Increment the incarnation before sending anything, so that peers can distinguish any two starts on this data
    // directory (safety rule 2).
    let incarnation = dir.raise_incarnation()?;
    let is_alone = meta.is_lone_voter() || meta.members.is_empty() && meta.incarnation.0 > 0;
    if is_alone && meta.lone_start().is_none() && !is_planted("unanswered-caller") {
        dir.update(|meta| meta.set_lone_start(Some(logs.last_index())))?;
    }
    tracing::info!(records = report.records, bytes = report.bytes, new = report.created, "opened the log");

    dir.reserve_disk_space()?;
    let replica = Replica::new();
    if known.is_some() {
        replica.set_stage(ReplicaState::Checking("starting".into()));
    }
    let module_cache = ModuleCache::open(folder.clone(), addresses.clone(), environment.threads.clone())?;
    let quarantine = Quarantine::open(folder.clone())?;
    let (ephemeral, pushed) = mpsc::channel(QUERIES_WAITING_MAX);
    let client_memory = ClientMemory::new(config.client_memory_bytes);
    let applier = ApplyHandle::start(&module_cache, Arc::new(quarantine), ephemeral, client_memory, &environment)?;
    applier.reported.extend_to(logs.last_index());
    let group = environment.threads.start_replication_runtime("group")?;
    let log = logs.application.clone();
    let clocks = Arc::new(Clocks::new(environment.clock.clone(), log.ends().last.is_none()));
    let health = HealthMonitor::new(
        config.witness,
        replica.clone(),
        applier.clone(),
        config.timing.round_trip_max(),
        config.level_floor,
    );
    let requests = Requests::new(
        config.witness,
        environment.clone(),
        replica.clone(),
        applier.clone(),
        clocks.clone(),
        log.clone(),
        health.clone(),
    );
    let fetches = FetchQueue::new(requests.clone(), applier.clone(), clocks.clone(), logs.application.clone());
    let images = NodeImages::open(
        folder.clone(),
        log.clone(),
        module_cache.clone(),
        applier.clone(),
        addresses.clone(),
        environment.clone(),
        config.images,
    )?;
    let (uploads, uploaded) = mpsc::unbounded_channel();
    let modules = Arc::new(Modules {
        folder: folder.clone(),
        log,
        replica: replica.clone(),
        addresses: addresses.clone(),
        module_cache: module_cache.clone(),
        applier: applier.clone(),
        requests: requests.clone(),
        uploads,
        holds_upgrade: dir.holds_upgrade().into(),
        rehearsal: Default::default(),
    });
    let (adoptions, adopted) = mpsc::channel(1);
    let identity = Arc::new(NodeIdentity {
        config,
        disk: meta.disk,
        incarnation,
        start: u64::from_le_bytes(environment.random()),
        folder: folder.clone(),
        logs: logs.clone(),
        addresses: addresses.clone(),
        replica: replica.clone(),
        requests: requests.clone(),
        adoptions,
        lengths_paused_until: Arc::default(),
        accepted_by: Default::default(),
    });
    let restarting = StartProgress {
        identity: identity.clone(),
        images: images.clone(),
        report: watch::Sender::new(StartReport::default()),
    };
    tokio::spawn(health.clone().check_periodically());
    tokio::spawn(modules.clone().spread_uploads(uploaded));
    let erase_every = identity.config.images.erase_every;
    if !erase_every.is_zero() {
        tokio::spawn(modules.clone().erase_periodically(erase_every, environment.clone()));
    }
    tokio::spawn(forward_pushes(replica, addresses, pushed));
    let (foundings, founded) = mpsc::channel(1);
    let changes = start_recording(dir, &identity.config, &applier, &environment);
    let node = Arc::new(Node {
        environment,
        group,
        applier,
        clocks,
        restarting,
        foundings,
        identity,
        health,
        reads: Reads::new(requests.clone()),
        sessions: Sessions::new(requests.clone()),
        requests,
        fetches,
        modules,
        images,
        logs,
        changes,
        commits: Arc::new(CommitWatch::default()),
    });
    let starting = node.clone();
    tokio::spawn(async move {
        if let Err(error) = starting.start_replication(MembershipChannels { founded, adopted }).await {
            folder.fail(error);
        }
    });
    Ok(node)
}

/// Creates the audit log, and spawns the task that applies the state machine's erasures to it.
fn start_recording(
    dir: NodeDir,
    config: &NodeConfig,
    applier: &ApplyHandle,
    environment: &Environment,
) -> Arc<Changes> {
    // A witness never learns of erasures. Assume one at infinity, so that its records never hold user data.
    let of_witness = config.witness.then_some(Erasure { index: LogIndex(u64::MAX), time_us: i64::MAX });
    let state = applier.state.clone();
    let changes = Changes::new(dir, config.name.as_str(), environment.clock.clone(), move || {
        let state = state.borrow();
        (state.index().unwrap_or_default(), of_witness.unwrap_or(state.last_erasure))
    });
    tokio::spawn(changes.clone().follow_erasures(WatchStream::new(applier.slow_state.clone())));
    changes
}

/// Returns the cluster and lineage of this data directory. Without log entries and a vote, the node has promised
/// nothing, so it counts as uninitialised even if `meta` names a cluster.
fn known_cluster(dir: &NodeDir, logs: &NodeLogs) -> Option<(ClusterId, Lineage)> {
    let meta = dir.meta();
    meta.cluster.filter(|_| logs.application.ends().last.is_some() || meta.vote.is_some())
}

/// The channels through which an uninitialised node can be given a cluster.
struct MembershipChannels {
    /// `replicator init` requests.
    founded: mpsc::Receiver<FoundingCall>,
    /// Clusters that have sent this node a message, which shows that they have added it as a member.
    adopted: mpsc::Receiver<(ClusterId, Lineage)>,
}

impl Node {
    /// Finds or bootstraps the node's cluster, loads the state machine, and joins the replication group. Then keeps
    /// handling `replicator init` requests.
    async fn start_replication(&self, mut beginnings: MembershipChannels) -> Result<(), StartError> {
        let Self { identity, images, logs, restarting, .. } = self;
        let dir = &identity.folder.dir;
        let mut founder = None;
        let (cluster, lineage) = match known_cluster(dir, logs) {
            Some(cluster) => {
                let peers = identity.check_disk().await?;
                tracing::info!(own = logs.last_index().0, ?peers, "the logical clocks, by last log index");
                peers.iter().for_each(|(_, last)| self.applier.reported.extend_to(*last));
                restarting.report.send_modify(|restart| restart.peers = peers);
                cluster
            }
            None => {
                let (cluster, by) = self.wait_for_cluster(&mut beginnings).await;
                founder = by;
                identity.replica.set_stage(ReplicaState::Blank("has found its cluster, and waits for its disk".into()));
                let (dir, mode) = (dir.clone(), self.config().node_kind());
                blocking(move || dir.update(|meta| (meta.cluster, meta.mode) = (Some(cluster), Some(mode)))).await?;
                cluster
            }
        };
        let cleaning = images.clone();
        blocking(move || cleaning.clean()).await?;
        images.load_initial_image(|why| identity.replica.set_stage(ReplicaState::Checking(why.to_owned()))).await?;
        restarting.report.send_modify(|restart| {
            restart.own = logs.last_index();
            restart.image = self.applier.state.borrow().index().unwrap_or_default();
        });
        tokio::spawn(restarting.clone().watch_start());
        let running = self.join_group(cluster, lineage).await?;
        if let Some((founding, answer)) = founder {
            let founded = async {
                let group = running.strategy.group().found(founding.members.clone()).await;
                group.map_err(|error| FoundingError::Incomplete(error.to_string()))?;
                founding.begin_history(&running, identity).await
            };
            let _ = answer.send(founded.await);
        }
        // If `init` was interrupted after creating the group but before the genesis entry, repeating it completes the
        // bootstrap.
        while let Some((founding, answer)) = beginnings.founded.recv().await {
            let cluster = running.envelope.cluster;
            let founded = async {
                if self.applier.state.borrow().genesis.is_some() || founding.cluster != cluster {
                    return Err(FoundingError::Refused(format!(
                        "{} belongs to cluster {cluster} already; `init` makes new clusters only",
                        self.config().name
                    )));
                }
                self.check(&founding).await?;
                founding.begin_history(&running, identity).await
            };
            let _ = answer.send(founded.await);
        }
        Ok(())
    }

    async fn check(&self, founding: &ClusterSettings) -> Result<(), FoundingError> {
        founding.check(&self.identity, &self.modules.module_cache, &self.environment).await
    }

    /// Waits until this uninitialised node has a cluster, sending join requests to its peers meanwhile. Also returns
    /// the `replicator init` request, if that request created the cluster.
    async fn wait_for_cluster(
        &self,
        beginnings: &mut MembershipChannels,
    ) -> ((ClusterId, Lineage), Option<FoundingCall>) {
        loop {
            let detail = match self.identity.replica.join_obstacle().as_str() {
                "" => "waits for `replicator init`, or for `replicator member add` to add it to a cluster".to_owned(),
                why => format!("not let in yet: {why}"),
            };
            self.identity.replica.set_stage(ReplicaState::Blank(detail));
            tokio::select! {
                biased;
                Some((founding, answer)) = beginnings.founded.recv() => {
                    match self.check(&founding).await {
                        Ok(()) => {
                            let lineage = Lineage(u64::from_le_bytes(self.environment.random()));
                            return ((founding.cluster, lineage), Some((founding, answer)));
                        }
                        Err(error) => drop(answer.send(Err(error))),
                    }
                }
                Some(cluster) = beginnings.adopted.recv() => return (cluster, None),
                answer = self.identity.ask_to_join() => {
                    if let JoinAnswer { accepted: true, cluster: Some(cluster), .. } = answer {
                        return (cluster, None);
                    }
                }
            }
        }
    }

    /// Starts the replication strategy and all tasks that depend on it, and marks the node as a running member.
    async fn join_group(&self, cluster: ClusterId, lineage: Lineage) -> Result<Arc<RunningReplica>, StartError> {
        let Self { environment, group, applier, clocks, identity, requests, images, logs, .. } = self;
        let NodeIdentity { disk, incarnation, folder, .. } = &**identity;
        let envelope = Envelope { cluster, lineage, from: *disk, incarnation: *incarnation, to: *disk };
        let addresses = identity.addresses.with_own_connections();
        let strategy = self.start_strategy(envelope, addresses.channels()).await?;
        let running = Arc::new(RunningReplica { strategy, envelope, meter: DelayMeter::new(logs.application.clone()) });
        requests.start_proposer(&group.handle, &running, &addresses);
        self.sessions.start_closing(&group.handle);
        self.health.start_read_indexes(&group.handle, &running, &addresses);
        tokio::spawn(watch_group(folder.clone(), logs.clone(), running.clone()));
        tokio::spawn(identity.clone().remember_members(running.clone()));
        tokio::spawn(identity.clone().announce_start(running.clone()));
        tokio::spawn(identity.clone().greet_returning_peers());
        tokio::spawn(clocks.clone().compare_periodically(running.clone(), identity.addresses.clone()));
        tokio::spawn(requests.clone().tick(running.clone()));
        tokio::spawn(self.fetches.clone().follow_role(running.clone()));
        tokio::spawn(images.clone().take_images_periodically(running.clone()));
        tokio::spawn(watch_disk_space(identity.clone(), images.clone(), running.clone()));
        tokio::spawn(images.clone().watch_barrier(running.clone()));
        tokio::spawn(self.changes.clone().record_primaries(running.strategy.clone()));
        tokio::spawn(self.commits.clone().run(running.clone(), logs.application.clone()));
        let (changes, fetches) = (self.changes.clone(), self.fetches.clone());
        StewardHost { identity: identity.clone(), applier: applier.clone(), changes, fetches }.start(&running);
        let comparison = Comparison {
            folder: folder.clone(),
            log: logs.application.clone(),
            addresses: identity.addresses.clone(),
            running: running.clone(),
            applier: applier.clone(),
            images: images.clone(),
            clock: environment.clock.clone(),
            rounds: Rounds::default(),
        };
        tokio::spawn(comparison.run());
        identity.replica.set_stage(ReplicaState::Running(running.clone()));
        tracing::info!(node = %self.config().name, %disk, %cluster, %lineage, incarnation = incarnation.0, "takes part");
        Ok(running)
    }

    async fn start_strategy(&self, envelope: Envelope, peers: Peers) -> Result<Arc<dyn Strategy>, StartError> {
        let Self { group, identity, images, logs, .. } = self;
        let NodeIdentity { config, folder, replica, .. } = &**identity;
        let (log, timing, images) = (logs.application.clone(), config.timing, images.clone());
        let (promises, sink) = (Arc::new(folder.clone()), Arc::new(self.applier.clone()));
        Ok(match config.mode {
            Mode::Majority => {
                let parts =
                    majority::MajoritySetup { envelope, log, peers, promises, sink, images: Some(images), timing };
                Arc::new(Majority::start(parts, &group.handle).await?)
            }
            Mode::Chain => {
                let waiting = |why: &str| replica.set_stage(ReplicaState::Checking(why.to_owned()));
                let parts = chain::ChainSetup {
                    envelope,
                    log,
                    group_log: logs.open_group(&identity.addresses, waiting).await?,
                    peers,
                    promises,
                    sink,
                    timing,
                    images,
                    persist_order: config.chain.persist_order.into(),
                    least_chain: config.chain.least_length,
                    witness: config.witness,
                };
                Arc::new(Chain::start(parts, &group.handle).await?)
            }
        })
    }
}

/// Waits until the replication group stops, and reports that as a fatal error. Blames storage only if a log has failed
/// or is blocked on a full disk.
async fn watch_group(folder: NodeFolder, logs: NodeLogs, running: Arc<RunningReplica>) {
    let why = format!("the replication group has stopped: {}", running.strategy.stopped().await);
    tracing::error!("{why}");
    folder.fail(match logs.failure() {
        Some(error) => StartError::Storage(error),
        // While a log waits for disk space, the group buffers only a limited number of entries, and then stops.
        None if logs.is_stalled() => folder.full(),
        None => StartError::Stopped(why),
    });
}
