//! Serves clients' writes, reads and subscriptions.
//!
//! A write becomes a log entry with a random seed ([`writes`]), under which the client waits ([`crate::apply`]). After
//! admission control ([`gate`]), the entry is sent to the primary ([`proposer`]). The client gets the result from this
//! replica's own state machine. A read waits until its read index is applied ([`read_indexes`]), and runs between
//! entries ([`queries`]). Authorization decisions wait until this replica has caught up ([`current`]).
//!
//! Dependencies go one way: [`Sessions`] and [`Reads`] use [`Requests`], which uses [`HealthMonitor`].

mod current;
mod ephemerals;
mod floor;
mod forwarded;
mod gate;
mod health;
mod live;
mod logins;
mod methods;
mod pacer;
mod pipeline;
mod proposals;
mod proposer;
mod queries;
mod read_indexes;
mod sessions;
mod upgrading;
mod writes;

use std::{
    collections::HashSet,
    sync::{Arc, RwLock},
    time::{Duration, Instant},
};

use replicator_environment::{ClientMemory, Environment, catch_panic};
use replicator_machine::{Machine, PushCursor, RequestRefusal};
use replicator_storage::Log;
use replicator_types::{Digest, Lineage, SessionId};
use tokio::{runtime::Handle, sync::watch};

pub use self::{
    current::{CurrentState, ReadConsistency, RulesVersion},
    health::{Health, HealthMonitor},
    live::{LiveQuery, LiveResult, ResultTag},
    methods::{Activity, FindMethod, MachineLoad, MethodLabels, MethodLoad},
    pipeline::{Pipeline, PipelineResult},
    queries::Reads,
    sessions::Sessions,
    upgrading::UpgradeError,
    writes::{ExecutedRequest, Request},
};
use self::{methods::Methods, proposals::Proposals, proposer::Proposer};
use crate::{
    addresses::Addresses,
    apply::{
        AppliedState, ApplyHandle, LongExecution, PushTarget, RequestMetrics, Subscription, SubscriptionHub, Work,
    },
    clocks::Clocks,
    error::NodeError,
    replica::{Replica, RunningReplica},
};

pub(crate) use self::{ephemerals::forward_pushes, writes::ENTRY_BYTES_MAX};

/// Timeout for a call into the apply loop. The call is local, so no network delay is added.
const ASK_MAX: Duration = Duration::from_secs(10);

/// Executes the requests of a node's clients, and waits for its replica to catch up.
pub struct Requests {
    is_witness: bool,
    environment: Environment,
    pub(crate) replica: Replica,
    applier: ApplyHandle,
    clocks: Arc<Clocks>,
    /// Provides the log's last index, and whether its disk has free space.
    log: Arc<dyn Log>,
    proposals: Arc<Proposals>,
    forwarders: forwarded::Forwarders,
    labels: RwLock<Arc<Methods>>,
    pub(crate) health: Arc<HealthMonitor>,
}

impl Requests {
    pub(crate) fn new(
        is_witness: bool,
        environment: Environment,
        replica: Replica,
        applier: ApplyHandle,
        clocks: Arc<Clocks>,
        log: Arc<dyn Log>,
        health: Arc<HealthMonitor>,
    ) -> Arc<Self> {
        Arc::new(Self {
            is_witness,
            environment,
            replica,
            applier,
            clocks,
            log,
            proposals: Arc::default(),
            forwarders: forwarded::Forwarders::default(),
            labels: RwLock::default(),
            health,
        })
    }

    /// Starts the task that sends entries to the primary, on the replication runtime.
    pub(crate) fn start_proposer(&self, group: &Handle, running: &Arc<RunningReplica>, addresses: &Addresses) {
        let proposer = Proposer {
            proposals: self.proposals.clone(),
            waiters: self.applier.waiters.clone(),
            running: running.clone(),
            log: self.log.clone(),
            addresses: addresses.clone(),
            clock: self.environment.clock.clone(),
            clocks: self.clocks.clone(),
            applied: self.applied(),
        };
        group.spawn(proposer.run());
    }

    /// Watches the applied state, which may be stale. Authorization decisions must use [`Self::current`].
    pub(crate) fn applied(&self) -> watch::Receiver<AppliedState> {
        self.applier.state.clone()
    }

    /// Returns the budget for the memory that this node holds for its clients.
    #[must_use]
    pub fn client_memory(&self) -> &ClientMemory {
        &self.applier.client_memory
    }

    /// Returns the request metrics of this node's clients.
    #[must_use]
    pub fn answers(&self) -> RequestMetrics {
        self.applier.waiters.answers()
    }

    /// Registers `report` as the callback for module calls that take longer than [`crate::LONG_EXECUTION`]. `report`
    /// must return quickly. Only the first registration has an effect.
    ///
    /// Calls are reported only once the node has caught up after its start. Before, it executes old entries.
    pub fn report_long_executions(&self, report: impl Fn(LongExecution) + Send + Sync + 'static) {
        let health = Arc::downgrade(&self.health); // The monitor owns the callback, through the apply handle.
        self.applier.long_executions.report_to(Box::new(move |execution| {
            if health.upgrade().is_some_and(|health| health.get().started) {
                report(execution);
            }
        }));
    }

    /// Returns `now + fixed + estimated write latency`, where `fixed` is a timeout that suits a LAN.
    #[must_use]
    pub fn deadline(&self, fixed: Duration) -> Instant {
        Instant::now() + fixed + self.replica.delays().write
    }

    /// Returns the cluster time in microseconds since 1970. After a restart, waits until a quorum's clocks agree.
    ///
    /// # Errors
    /// If they don't agree by `deadline`.
    pub async fn cluster_time(&self, deadline: Instant) -> Result<i64, NodeError> {
        let known = tokio::time::timeout_at(deadline.into(), self.clocks.wait_for_time()).await;
        known.map_err(|_| NodeError::NotReady("the nodes haven't agreed on the time yet".into()))
    }

    /// Returns the cluster's current lineage.
    ///
    /// # Errors
    /// If the node has none yet.
    pub fn lineage(&self) -> Result<Lineage, NodeError> {
        Ok(self.replica.running()?.envelope.lineage)
    }

    /// Checks that `given`, the lineage of a client's cursor or log index, is the current lineage. 0 means unspecified,
    /// and is accepted.
    ///
    /// # Errors
    /// [`NodeError::LineageMismatch`], or an error if the node has no lineage yet.
    pub fn check_lineage(&self, given: Lineage) -> Result<(), NodeError> {
        let ours = self.lineage()?;
        if given == Lineage(0) || given == ours { Ok(()) } else { Err(NodeError::LineageMismatch { given, ours }) }
    }

    /// Checks that a session was opened in the current lineage, judging by its id's prefix.
    ///
    /// # Errors
    /// [`RequestRefusal::LineageMismatch`], or an error if the node has no lineage yet.
    pub fn check_session(&self, session: SessionId) -> Result<(), NodeError> {
        if session.is_of(self.lineage()?) { Ok(()) } else { Err(RequestRefusal::LineageMismatch.into()) }
    }

    /// Returns the running replica, if its state machine may serve clients.
    pub(crate) fn running_replica(&self) -> Result<Arc<RunningReplica>, NodeError> {
        let running = self.replica.running()?;
        self.replica.unknown_callers.check(Instant::now)?;
        self.check_halted().map(|()| running)
    }

    /// Fails if the state machine is halted or quarantined, or if this node is a witness, which has no state.
    fn check_halted(&self) -> Result<(), NodeError> {
        if self.is_witness {
            let replica = self.replica.redirect_target();
            let replica =
                replica.map(|(node, address)| format!(", for example {node} at {address}")).unwrap_or_default();
            let trouble = self.replica.running().ok().and_then(|running| running.chain_trouble());
            let trouble = trouble.map(|trouble| format!("; {trouble}")).unwrap_or_default();
            return Err(NodeError::NotReady(format!(
                "this node is a witness, without application data; ask a replica{replica}{trouble}"
            )));
        }
        self.applier.check_halted()
    }

    /// Subscribes to the module's pushes to `targets`, resuming from the cursor `after` if given.
    ///
    /// # Errors
    /// If the pushes after the cursor are no longer retained, the node can't serve clients, or it has too many
    /// subscriptions.
    pub async fn subscribe(
        &self,
        targets: HashSet<PushTarget>,
        after: Option<PushCursor>,
    ) -> Result<Subscription, NodeError> {
        // The cursor is untrusted input, so a panic must not crash the node.
        let subscribed =
            self.ask_machine(false, move |machine, hub| catch_panic(|| hub.subscribe(targets, after, machine)));
        subscribed.await?.map_err(|panicked| NodeError::NotReady(panicked.to_string()))?
    }

    /// Runs `question` on the apply thread, between batches. With `anyway`, it runs even on a quarantined replica.
    pub(crate) async fn ask_machine<T: Send + 'static>(
        &self,
        anyway: bool,
        question: impl FnOnce(&mut Machine, &mut SubscriptionHub) -> T + Send + 'static,
    ) -> Result<T, NodeError> {
        if !anyway {
            self.check_halted()?;
        }
        let asked = self.applier.ask(|answer| Work::Ask {
            question: Box::new(move |machine, hub| drop(answer.send(question(machine, hub)))),
            anyway,
        });
        tokio::time::timeout(ASK_MAX, asked).await.ok().flatten().ok_or_else(|| self.why_no_answer())
    }

    /// Returns the error for a call that the apply loop didn't respond to: it has halted meanwhile, or is busy.
    fn why_no_answer(&self) -> NodeError {
        let busy = || NodeError::NotReady("the state machine is busy; try again, or another node".into());
        self.check_halted().err().unwrap_or_else(busy)
    }

    /// Returns a hash of the state machine's entire state, and the matching [`AppliedState`]. Slow, because it reads
    /// all of the state.
    ///
    /// # Errors
    /// If the state machine has halted, is being replaced, or doesn't respond in time.
    pub async fn state_hash(&self) -> Result<(Digest, AppliedState), NodeError> {
        // The apply loop publishes after each batch, so between batches `published` matches the state machine.
        let published = self.applier.state.clone();
        self.ask_machine(true, move |machine, _| (machine.state_hash(), published.borrow().clone())).await
    }
}
