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
use crate::{error::NodeError, quarantine::Quarantine, shelf::ModuleCache};

/// The common places for its clients' requests that a node has, and their total size. Sessions have as many again.
const WAITERS_MAX: usize = 32_768;
const WAITING_BYTES_MAX: usize = 512 << 20;

/// A closure that inspects the machine and its subscriptions on the apply thread, and sends its own reply.
pub(crate) type MachineQuestion = Box<dyn FnOnce(&mut Machine, &mut SubscriptionHub) + Send>;

/// A message to the apply loop.
pub(crate) enum Work {
    /// Runs a task on the apply loop's runtime.
    Spawn(BoxFuture<'static, ()>),
    /// Applies committed entries, and replies when that is done.
    Apply(Vec<CommittedEntry>, oneshot::Sender<()>),
    /// Delivers pushes that queries made at other nodes.
    Deliver(Vec<Push>),
    /// Runs a [`MachineQuestion`]. While the machine's state isn't trusted, only if `anyway` is true.
    Ask { question: MachineQuestion, anyway: bool },
    /// Takes an image of the machine in memory. The caller writes it to the disk.
    Image(oneshot::Sender<Result<Image, ImageUnavailable>>),
    /// Replaces the machine by this one, unless the current machine has applied more.
    AdoptMachine(Box<Machine>, oneshot::Sender<()>),
    /// Drops the machine to free its memory for its successor, and replies whether there was any to free. With
    /// `only_wrong`, only if the state is still known to be wrong.
    DropMachine { only_wrong: bool, done: oneshot::Sender<bool> },
    /// Halts the machine for good, for this reason.
    Halt(String),
    /// Drops all waiting clients and subscribers, because the machine's state isn't trusted.
    DropClients,
    /// Replaces a machine whose state is wrong by a new one, after the new one has applied the same entries.
    Renew {
        machine: Box<Machine>,
        /// The entries that the new machine needs to catch up.
        log: CommittedLog,
        done: oneshot::Sender<Result<(), ApplyError>>,
    },
}

/// Sends work to the apply loop. Clones share it.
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
}

impl ApplyHandle {
    /// Starts the apply loop on its own thread. Pushes made by queries go to `ephemeral`, for the other nodes. Outcomes
    /// are sent on the caller's runtime.
    pub(crate) fn start(
        shelf: &Arc<ModuleCache>,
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
        let helpers = Helpers::for_all_cores();
        let applying = ApplyLoop {
            machine: Machine::new(shelf.clone()),
            waiters: waiters.clone(),
            client_memory: client_memory.clone(),
            quarantine: quarantine.clone(),
            shelf: shelf.clone(),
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
            times: ExecutionTimes::default(),
            long_executions: long_executions.clone(),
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
        })
    }

    /// Whether the loop has ended, so that it answers nobody.
    pub(crate) fn has_ended(&self) -> bool {
        self.work.is_closed()
    }

    /// Checks that the machine is running and its state is trusted.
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

    /// Sends work to the loop and waits for its reply. None if the machine has halted.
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
}
