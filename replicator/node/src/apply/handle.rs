//! The handle through which other tasks send work to the apply loop and watch its state.

use std::{io, sync::Arc};

use futures::{FutureExt, future::BoxFuture};
use replicator_environment::{ClientMemory, Environment};
use replicator_machine::{Image, ImageUnavailable, Machine, Push};
use replicator_replication::{ApplySink, CommittedEntry};
use replicator_scheduler::{BatchPlanner, MachineTurns};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::Instant,
};

use super::{
    AppliedState, ApplyError, ApplyLoop, CommittedLog, ExecutionTimes, Helpers, LongExecutions, ReplyQueue,
    ReportedEntries, SlowState, StateChanges, SubscriptionHub, WORK_MAX, Waiters, query_queue::QueryQueue,
};
use crate::{error::NodeError, module_cache::ModuleCache, module_log::ModuleLog, quarantine::Quarantine};

/// Number of client requests that may await their outcomes, excluding the reserve for light callers.
/// `WAITING_BYTES_MAX` limits their total size. Session commands have a separate pool of the same size.
const WAITERS_MAX: usize = 32_768;
const WAITING_BYTES_MAX: usize = 512 << 20;

/// A closure that runs on the apply thread, with access to the state machine and the subscriptions. It sends its own
/// reply.
pub(crate) type MachineQuestion = Box<dyn FnOnce(&mut Machine, &mut SubscriptionHub) + Send>;

/// A message to the apply loop.
pub(crate) enum Work {
    /// Runs a task on the apply loop's runtime.
    Spawn(BoxFuture<'static, ()>),
    /// Applies committed entries, and replies when done. Doesn't reply at an engine barrier or after a halt.
    Apply(Vec<CommittedEntry>, oneshot::Sender<()>),
    /// Delivers the pushes of queries that ran on other nodes.
    Deliver(Vec<Push>),
    /// Runs `question`. It is discarded if the state machine is dropped, or is quarantined and `anyway` is false.
    Ask { question: MachineQuestion, anyway: bool },
    /// Captures an in-memory image (snapshot) of the state machine. The caller persists the image.
    Image(oneshot::Sender<Result<Image, ImageUnavailable>>),
    /// Like [`Work::Image`], for an image that isn't persisted, and so doesn't postpone the next periodic image.
    TemporaryImage(oneshot::Sender<Result<Image, ImageUnavailable>>),
    /// Installs this state machine, unless the current state machine is ahead of it and hasn't been dropped.
    AdoptMachine(Box<Machine>, oneshot::Sender<()>),
    /// Drops the state machine to free memory for its replacement, and replies whether there was anything to free. With
    /// `only_wrong`, does nothing unless the state machine is marked as divergent.
    DropMachine { only_wrong: bool, done: oneshot::Sender<bool> },
    /// Halts the state machine until the node restarts, for the given reason.
    Halt(String),
    /// Drops all waiters and subscribers, because the replica is quarantined.
    DropClients,
    /// Replaces a divergent state machine with `machine`, after replaying the log on `machine`.
    Renew {
        machine: Box<Machine>,
        /// Provides the entries for the replay.
        log: CommittedLog,
        done: oneshot::Sender<Result<(), ApplyError>>,
    },
}

/// A cloneable handle for sending work to the apply loop and watching its state.
#[derive(Clone)]
pub(crate) struct ApplyHandle {
    work: mpsc::Sender<Work>,
    pub(super) queries: Arc<QueryQueue>,
    pub(crate) state: watch::Receiver<AppliedState>,
    pub(crate) slow_state: watch::Receiver<SlowState>,
    pub(crate) changes: StateChanges,
    pub(crate) waiters: Arc<Waiters>,
    pub(crate) client_memory: ClientMemory,
    pub(crate) quarantine: Arc<Quarantine>,
    pub(crate) reported: ReportedEntries,
    pub(crate) long_executions: LongExecutions,
    pub(crate) module_log: Arc<ModuleLog>,
}

impl ApplyHandle {
    /// Starts the apply loop on its own thread. Queries' pushes go to `ephemeral`, for forwarding to the other nodes.
    /// Replies are sent by a task on the current runtime.
    pub(crate) fn start(
        module_cache: &Arc<ModuleCache>,
        quarantine: Arc<Quarantine>,
        ephemeral: mpsc::Sender<Vec<Push>>,
        client_memory: ClientMemory,
        environment: &Environment,
    ) -> io::Result<Self> {
        let (work, queue) = mpsc::channel(WORK_MAX);
        let (queries, asked) = QueryQueue::new();
        let (published, state) = watch::channel(AppliedState::default());
        let (published_slow_state, slow_state) = watch::channel(SlowState::default());
        let waiters = Arc::new(Waiters::new(WAITERS_MAX, WAITING_BYTES_MAX));
        let (reported, long_executions) = (ReportedEntries::default(), LongExecutions::default());
        let module_log = Arc::new(ModuleLog::new(environment.clock.clone()));
        let helpers = Helpers::for_all_cores();
        let applying = ApplyLoop {
            machine: Machine::new(module_cache.clone()),
            waiters: waiters.clone(),
            client_memory: client_memory.clone(),
            quarantine: quarantine.clone(),
            module_cache: module_cache.clone(),
            state: AppliedState::default(),
            published,
            published_slow_state,
            hub: SubscriptionHub::new(&client_memory),
            ephemeral,
            replies: ReplyQueue::start(),
            faults: environment.faults.clone(),
            image_position: None,
            machine_dropped: false,
            reported: reported.clone(),
            old_traps: 0,
            entry_began: Instant::now(),
            times: ExecutionTimes { query_cores: helpers.threads_max, ..ExecutionTimes::default() },
            long_executions: long_executions.clone(),
            module_log: module_log.clone(),
            module_without_accounts: None,
            queries: asked,
            turns: MachineTurns::default(),
            planner: BatchPlanner::new(helpers.threads_max),
            helpers,
            log_began: Instant::now(),
        };
        let changes = applying.hub.changes.clone();
        let stack_bytes = replicator_machine::apply_stack_bytes();
        environment.threads.start_apply("apply", stack_bytes, applying.run(queue).boxed())?;
        Ok(Self {
            work,
            queries,
            state,
            slow_state,
            changes,
            waiters,
            client_memory,
            quarantine,
            reported,
            long_executions,
            module_log,
        })
    }

    /// Returns true if the apply loop has exited. A halted loop hasn't: it keeps discarding work.
    pub(crate) fn has_ended(&self) -> bool {
        self.work.is_closed()
    }

    /// Fails if the state machine has halted, the apply loop has exited, or the replica is quarantined.
    pub(crate) fn check_halted(&self) -> Result<(), NodeError> {
        if let Some(reason) = &self.state.borrow().halted {
            return Err(NodeError::Halted(reason.clone()));
        }
        if self.has_ended() {
            return Err(NodeError::Halted("the thread that applies the log has ended; start the node again".into()));
        }
        self.quarantine.check()
    }

    /// Sends work to the loop without waiting for a reply.
    pub(crate) async fn send_work(&self, work: Work) {
        let _ = self.work.send(work).await; // Fails only when the node ends.
    }

    /// Sends work to the apply loop, and waits for the reply. Returns `None` if the loop discards the work, as after a
    /// halt.
    pub(crate) async fn ask<T>(&self, work: impl FnOnce(oneshot::Sender<T>) -> Work) -> Option<T> {
        let (answer, answered) = oneshot::channel();
        self.send_work(work(answer)).await;
        answered.await.ok()
    }
}

impl ApplySink for ApplyHandle {
    fn apply(&self, batch: Vec<CommittedEntry>) -> BoxFuture<'static, ()> {
        let work = self.work.clone();
        async move {
            let (done, applied) = oneshot::channel();
            if work.send(Work::Apply(batch, done)).await.is_err() || applied.await.is_err() {
                std::future::pending::<()>().await; // The machine has halted, but replication goes on (safety rule 18).
            }
        }
        .boxed()
    }

    fn spawn_feeder(&self, applying: BoxFuture<'static, ()>) {
        let work = self.work.clone();
        tokio::spawn(async move { work.send(Work::Spawn(applying)).await });
    }

    fn abandon_waiters(&self) {
        self.waiters.clear();
    }
}
