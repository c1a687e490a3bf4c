//! Serves clients: executes requests, answers reads, and manages subscriptions.
//!
//! A request becomes a log entry with a random seed, for which the client's call waits ([`crate::apply`]). Once the
//! machine has time for it ([`gate`]), the entry is sent to the current primary ([`proposer`]), and the client gets the
//! result of this replica's own machine. A read first waits for its log index ([`read_indexes`]), and is answered between
//! entries ([`queries`]). Decisions about a caller wait until this replica has caught up ([`current`]).

mod current;
mod ephemerals;
mod gate;
mod given;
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

use std::{
    collections::HashSet,
    sync::{Arc, PoisonError, RwLock, RwLockReadGuard},
    time::{Duration, Instant},
};

use bytes::Bytes;
use replicator_environment::{ClientMemory, Environment, HeldMemory, catch_panic};
use replicator_machine::{Command, Entry, Machine, Outcome, PushCursor, RequestRefusal, RequestResult, Rules};
use replicator_scheduler::{CallerId, Ticket};
use replicator_storage::Log;
use replicator_types::{Digest, Lineage, Position, Seed, Sequence, SessionId, User, is_planted};
use tokio::{
    runtime::Handle,
    sync::{oneshot, watch},
};

pub use self::{
    current::{AppliedIndex, CurrentState, ReadConsistency, RulesVersion},
    health::{Health, HealthMonitor},
    live::{LiveQuery, LiveResult, ResultTag},
    methods::{Activity, FindMethod, MachineLoad, MethodLabels, MethodLoad},
    pipeline::{Pipeline, PipelineResult},
    queries::Reads,
    sessions::Sessions,
    upgrading::UpgradeError,
};
use self::{
    methods::Methods,
    proposals::{Closed, Proposal, Proposals},
    proposer::Proposer,
};
use crate::{
    addresses::Addresses,
    apply::{
        AppliedState, ApplyHandle, EntryKind, EntryOutcome, EntryResult, LongExecution, PushTarget, ReplyTo,
        RequestMetrics, Subscription, SubscriptionHub, Waiters, Work,
    },
    clocks::Clocks,
    error::NodeError,
    replica::{Replica, RunningReplica},
};

pub(crate) use self::ephemerals::forward_pushes;

/// How long the apply loop may take to answer a cheap question, which is local work.
const ASK_MAX: Duration = Duration::from_secs(10);
/// The largest encoded entry. It must fit a log record.
pub(crate) const ENTRY_BYTES_MAX: usize = 12 << 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub session: SessionId,
    /// The user who sent the request. None for an anonymous caller.
    pub user: Option<User>,
    pub caller: CallerId,
    /// The request's number in its session.
    pub sequence: Sequence,
    /// The client has received the outcomes of all its requests with numbers below this one, so they needn't be stored.
    pub acked_below: Sequence,
    /// The request itself, as the module gets it.
    pub request: Bytes,
}

/// The result of a request's first execution. Repetitions return the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecutedRequest {
    pub result: RequestResult,
    /// The log position at which the request was executed.
    pub position: Position,
    /// The running digest after the entry at `position`.
    pub digest: Digest,
}

/// A command that is waiting to be applied. Dropping it stops the wait, but the command may still be executed.
struct PendingCommand<'a> {
    seed: Seed,
    done: oneshot::Receiver<EntryResult>,
    waiters: &'a Waiters,
}

impl Drop for PendingCommand<'_> {
    fn drop(&mut self) {
        self.waiters.give_up(self.seed);
    }
}

/// What the entries for requests that arrive together have in common.
struct RequestBatch<'a> {
    time_us: i64,
    deadline: Instant,
    /// The limit on the size of a request. 0 if it isn't known yet.
    request_bytes_max: u64,
    /// Whether entries name their user. They do so even if the active module ignores users, because another module may
    /// be active when they are executed.
    names_users: bool,
    labels: RwLockReadGuard<'a, Arc<Methods>>,
}

/// Converts an entry's outcome to the result for its client.
fn outcome_of(done: EntryOutcome) -> Result<ExecutedRequest, NodeError> {
    match done.outcome {
        Outcome::Executed { result, position, digest } => Ok(ExecutedRequest { result, position, digest }),
        Outcome::Refused(refusal) => Err(refusal.into()),
        other => unreachable!("a request became {other:?}"),
    }
}

/// Serves the clients of a node.
pub struct Requests {
    is_witness: bool,
    environment: Environment,
    pub(crate) replica: Replica,
    applier: ApplyHandle,
    clocks: Arc<Clocks>,
    /// Reports whether the disk has space for more entries.
    log: Arc<dyn Log>,
    proposals: Arc<Proposals>,
    forwarders: given::Forwarders,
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
            forwarders: given::Forwarders::default(),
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

    /// Watches whether this node can serve clients.
    #[must_use]
    pub fn health(&self) -> watch::Receiver<Health> {
        self.health.subscribe()
    }

    /// Watches the applied state, which may be old. Decisions about callers need [`Self::current`].
    pub(crate) fn applied(&self) -> watch::Receiver<AppliedState> {
        self.applier.state.clone()
    }

    /// Returns the memory that this node holds for its clients.
    #[must_use]
    pub fn client_memory(&self) -> &ClientMemory {
        &self.applier.client_memory
    }

    /// Returns counters about the requests of this node's clients.
    #[must_use]
    pub fn answers(&self) -> RequestMetrics {
        self.applier.waiters.answers()
    }

    /// Passes each call of the module that takes longer than [`crate::LONG_EXECUTION`] to `report`, which must return
    /// quickly. Only the first call of this method has an effect.
    pub fn report_long_executions(&self, report: impl Fn(LongExecution) + Send + Sync + 'static) {
        self.applier.long_executions.report_to(Box::new(report));
    }

    /// Returns the deadline for a step that may take `fixed` in one room: the measured time of a write is added.
    #[must_use]
    pub fn deadline(&self, fixed: Duration) -> Instant {
        Instant::now() + fixed + self.replica.delays().write
    }

    /// Returns the cluster's time. After a start, that takes until the other nodes have told theirs.
    pub(crate) async fn cluster_time(&self, deadline: Instant) -> Result<i64, NodeError> {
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

    /// Checks that a cursor or log index of a client belongs to the current lineage. 0 means that the client didn't
    /// give a lineage, and is accepted.
    ///
    /// # Errors
    /// [`NodeError::LineageMismatch`], or an error if the node has no lineage yet.
    pub fn check_lineage(&self, given: Lineage) -> Result<(), NodeError> {
        let ours = self.lineage()?;
        if given == Lineage(0) || given == ours { Ok(()) } else { Err(NodeError::LineageMismatch { given, ours }) }
    }

    /// Checks that a session was opened in the current lineage, as far as its id tells.
    ///
    /// # Errors
    /// [`RequestRefusal::LineageMismatch`], or an error if the node has no lineage yet.
    pub fn check_session(&self, session: SessionId) -> Result<(), NodeError> {
        if session.is_of(self.lineage()?) { Ok(()) } else { Err(RequestRefusal::LineageMismatch.into()) }
    }

    /// Executes a request at most once, and returns this replica's own outcome.
    ///
    /// # Errors
    /// A refusal by the machine is final. Other errors say whether the request may have been executed.
    pub async fn execute(&self, request: Request, deadline: Instant) -> Result<ExecutedRequest, NodeError> {
        self.running_replica()?;
        let proposal = {
            let batch = self.begin_batch(request.user.is_some(), request.request.len(), deadline).await?;
            self.entry_of(request, &batch)?
        };
        outcome_of(self.propose_and_wait(proposal.kind(), proposal, deadline).await?)
    }

    /// Prepares for requests of up to `bytes`. The machine decides about a request when it executes it, so an old state
    /// is enough to pass one on unchanged. Only refusing it or dropping its user needs the latest state.
    async fn begin_batch(
        &self,
        has_user: bool,
        bytes: usize,
        deadline: Instant,
    ) -> Result<RequestBatch<'_>, NodeError> {
        let read = || {
            let state = self.applier.state.borrow();
            let bytes_max = state.genesis.as_ref().map_or(0, |genesis| u64::from(genesis.limits.request_bytes));
            (Rules::at(state.level).names_users, bytes_max)
        };
        let (mut names_users, mut request_bytes_max) = read();
        if (has_user && !names_users || bytes as u64 > request_bytes_max) && !is_planted("lost-user") {
            self.replica.check_primary()?;
            Box::pin(self.latest(deadline)).await?;
            (names_users, request_bytes_max) = read();
        }
        let labels = self.labels.read().unwrap_or_else(PoisonError::into_inner);
        Ok(RequestBatch { time_us: self.clocks.stamp(), deadline, request_bytes_max, names_users, labels })
    }

    /// Creates the log entry for a request, with a ticket, unless the request is too long.
    fn entry_of(&self, request: Request, batch: &RequestBatch<'_>) -> Result<Proposal, NodeError> {
        let Request { session, user, caller, sequence, acked_below, request } = request;
        let (bytes, max) = (request.len() as u64, batch.request_bytes_max);
        if bytes > max && max > 0 {
            return Err(RequestRefusal::TooLarge { bytes, max }.into());
        }
        let ticket = Some(Ticket { caller, session, method: batch.labels.label(&request), deadline: batch.deadline });
        let command = match user.filter(|_| batch.names_users) {
            Some(user) => Command::UserRequest { user, session, sequence, acked_below, request },
            None => Command::Request { session, sequence, acked_below, request },
        };
        let Proposal { seed, encoded, .. } = self.encode(batch.time_us, command)?;
        let proposal = Proposal { _held: self.client_memory().hold(encoded.len())?, seed, encoded, ticket };
        tracing::debug!(id = %proposal.seed, sequence = sequence.0, "accepted a client's request");
        Ok(proposal)
    }

    /// Proposes a command, and waits until this replica has applied it.
    pub(crate) async fn submit(&self, command: Command, deadline: Instant) -> Result<EntryOutcome, NodeError> {
        self.submit_at(self.clocks.stamp(), command, deadline).await
    }

    async fn submit_at(&self, time_us: i64, command: Command, deadline: Instant) -> Result<EntryOutcome, NodeError> {
        self.running_replica()?;
        let kind = match command {
            Command::OpenSession { .. }
            | Command::OpenSharedSession
            | Command::KeepAlive { .. }
            | Command::CloseSession { .. }
            | Command::LogIn { .. }
            | Command::LogOut { .. } => EntryKind::Session,
            _ => EntryKind::Node,
        };
        self.propose_and_wait(kind, self.encode(time_us, command)?, deadline).await
    }

    fn encode(&self, time_us: i64, command: Command) -> Result<Proposal, NodeError> {
        let seed = Seed(self.environment.random());
        let entry = Entry { time_us, seed, command };
        let encoded = Bytes::from(entry.encode());
        if encoded.len() > ENTRY_BYTES_MAX {
            let (bytes, max) = (encoded.len() as u64, ENTRY_BYTES_MAX as u64);
            return Err(RequestRefusal::TooLarge { bytes, max }.into());
        }
        Ok(Proposal { seed, encoded, ticket: None, _held: HeldMemory::default() })
    }

    async fn propose_and_wait(
        &self,
        kind: EntryKind,
        mut proposal: Proposal,
        deadline: Instant,
    ) -> Result<EntryOutcome, NodeError> {
        self.replica.check_primary()?;
        let (seed, waiters) = (proposal.seed, &self.applier.waiters);
        let (reply, done) = oneshot::channel();
        let entry = (seed, proposal.encoded.len(), kind, ReplyTo::One(reply));
        let added = waiters.add_all([entry].into_iter(), Instant::now());
        if added.count == 0 {
            return Err(self.why_queue_full());
        }
        proposal.ticket = proposal.ticket.filter(|_| added.admitted == 0);
        let mut pending = PendingCommand { seed, done, waiters };
        self.queue_proposals(vec![proposal], deadline).await?;
        let done = match tokio::time::timeout_at(deadline.into(), &mut pending.done).await {
            Ok(done) => done,
            Err(_) => match self.stop_waiting(seed) {
                Some(error) => return Err(error),
                // The outcome was sent at this moment, and is about to arrive.
                None => (&mut pending.done).await,
            },
        };
        done.unwrap_or(Err(NodeError::OutcomeUnknown)) // Fails only when the node ends.
    }

    /// Queues entries for the proposer.
    async fn queue_proposals(&self, proposals: Vec<Proposal>, deadline: Instant) -> Result<(), NodeError> {
        match tokio::time::timeout_at(deadline.into(), self.proposals.push(proposals)).await {
            Ok(pushed) => pushed.map_err(|Closed| NodeError::NotReady("this node is stopping".into())),
            Err(_) => Err(self.why_not_proposed()),
        }
    }

    /// Stops waiting for an entry whose deadline has passed. None if it was answered or dropped already.
    fn stop_waiting(&self, seed: Seed) -> Option<NodeError> {
        self.applier.waiters.give_up(seed).map(|proposed| match proposed {
            false => self.why_not_proposed(),
            true => NodeError::OutcomeUnknown,
        })
    }

    /// Explains why no more entries may wait: replication stands still, or clients send too much.
    fn why_queue_full(&self) -> NodeError {
        if self.applier.waiters.is_stalled(Instant::now()) { self.why_not_proposed() } else { NodeError::Overloaded }
    }

    /// Explains why an entry wasn't proposed before its deadline: the machine is busy, or replication stands still.
    fn why_not_proposed(&self) -> NodeError {
        let has_primary = self.replica.running().is_ok_and(|running| running.primary().is_some());
        if !has_primary || !self.health.get().confirmed || self.replica.check_primary().is_err() {
            return NodeError::NotReady(self.replica.why_no_primary());
        }
        let serves = self.health.get().serves();
        let busy = serves.then(|| self.applier.waiters.blame_machine(Instant::now())).flatten();
        busy.unwrap_or_else(|| {
            let why = match self.replica.running().ok().and_then(|running| running.chain_trouble()) {
                Some(trouble) => trouble,
                None if serves => "earlier writes wait for the nodes' disks or for the network".to_owned(),
                None => "this node is still catching up".to_owned(),
            };
            NodeError::NotReady(format!("{why}. This request had no effect; `replicator status` says more"))
        })
    }

    /// Checks that this node is a running member with a machine that may answer.
    pub(crate) fn running_replica(&self) -> Result<Arc<RunningReplica>, NodeError> {
        let running = self.replica.running()?;
        self.check_halted().map(|()| running)
    }

    /// Checks that the machine is running and its state is trusted.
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

    /// Starts a subscription at this replica, after a cursor.
    ///
    /// # Errors
    /// If the pushes after the cursor are no longer retained, the node can't serve clients, or it has too many
    /// subscriptions.
    pub async fn subscribe(
        &self,
        targets: HashSet<PushTarget>,
        after: Option<PushCursor>,
    ) -> Result<Subscription, NodeError> {
        // The client chooses the cursor, so a panic must not end the node.
        let subscribed =
            self.ask_machine(false, move |machine, hub| catch_panic(|| hub.subscribe(targets, after, machine)));
        subscribed.await?.map_err(|panicked| NodeError::NotReady(panicked.to_string()))?
    }

    /// Runs `question` on the apply thread between batches. With `anyway`, even if the machine's state isn't trusted.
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

    /// Explains why the machine didn't answer. It may have halted in the meantime.
    fn why_no_answer(&self) -> NodeError {
        let busy = || NodeError::NotReady("the state machine is busy; try again, or another node".into());
        self.check_halted().err().unwrap_or_else(busy)
    }

    /// Returns the hash of the machine's whole state, and the position, digest and module of that same state. This
    /// takes long, because all of the state is read.
    ///
    /// # Errors
    /// If the machine has halted.
    pub async fn state_hash(&self) -> Result<(Digest, AppliedState), NodeError> {
        // The apply thread publishes after each batch, so between batches the published state is the machine's.
        let published = self.applier.state.clone();
        self.ask_machine(true, move |machine, _| (machine.state_hash(), published.borrow().clone())).await
    }

    /// Periodically proposes ticks while this node is the primary and there are sessions. They advance the session
    /// clock. Also sets the log's time back if it is far ahead of the clocks.
    pub(crate) async fn tick(self: Arc<Self>, running: Arc<RunningReplica>) {
        let period_us =
            || self.applier.state.borrow().genesis.as_ref().map_or(1_000_000, |genesis| genesis.limits.tick_us);
        loop {
            let tick_us = period_us();
            let tick = Duration::from_micros(tick_us);
            tokio::time::sleep(tick).await;
            if period_us() > tick_us {
                continue; // The genesis or new limits have set a longer period meanwhile.
            }
            let (time, wants_ticks) = {
                let state = self.applier.state.borrow();
                (state.time, state.wants_ticks)
            };
            let Some(time) = time.filter(|_| running.is_primary() && !self.clocks.awaits_answers()) else { continue };
            if self.clocks.sets_back(time) {
                tracing::warn!("the log's time is ahead of the nodes' clocks, which agree: setting it back");
                let _ = self.submit(Command::SetBack { from_us: time.now_us }, Instant::now() + tick).await;
            } else if wants_ticks {
                if self.clocks.stamp() == 0 {
                    // An entry without a time tells backups that the time of the next tick is made up.
                    let _ =
                        self.submit(Command::KeepAlive { session: SessionId::default() }, Instant::now() + tick).await;
                }
                let _ = self.submit_at(self.clocks.tick(time, tick_us), Command::Tick, Instant::now() + tick).await;
            }
        }
    }
}
