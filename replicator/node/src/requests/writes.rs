//! Turns requests and commands into log entries, queues them for the proposer, and waits for their outcomes.

use std::{
    sync::{Arc, PoisonError, RwLockReadGuard},
    time::{Duration, Instant},
};

use bytes::Bytes;
use replicator_environment::HeldMemory;
use replicator_machine::{Command, Entry, Outcome, RequestRefusal, RequestResult};
use replicator_scheduler::{CallerId, Ticket};
use replicator_types::{Digest, Position, Seed, Sequence, SessionId, User};
use tokio::sync::oneshot;

use super::{
    Requests,
    methods::Methods,
    proposals::{Closed, Proposal},
};
use crate::{
    apply::{EntryKind, EntryOutcome, EntryResult, ReplyTo, Waiters},
    error::NodeError,
    replica::RunningReplica,
};

/// Maximum size of an encoded entry, which must fit in one log record.
pub(crate) const ENTRY_BYTES_MAX: usize = 12 << 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub session: SessionId,
    /// The user who sent the request, or `None` for an anonymous caller.
    pub user: Option<User>,
    pub caller: CallerId,
    /// The request's number in its session.
    pub sequence: Sequence,
    /// The client has received the outcomes of all lower sequence numbers, so the session table may drop them.
    pub acked_below: Sequence,
    /// The payload for the module, opaque to the node.
    pub request: Bytes,
}

/// The result of a request's first execution. Retries return the same result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecutedRequest {
    pub result: RequestResult,
    /// The log position at which the request was executed.
    pub position: Position,
    /// The running digest after the entry at `position`.
    pub digest: Digest,
}

/// A command that is waiting to be applied. Dropping it removes the waiter, but the command may still execute.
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

/// Context shared by requests that arrive together, for building their log entries.
pub(super) struct RequestBatch<'a> {
    time_us: i64,
    deadline: Instant,
    /// Maximum size of a request, or 0 before the genesis entry is applied.
    request_bytes_max: u64,
    labels: RwLockReadGuard<'a, Arc<Methods>>,
}

/// Converts an entry's outcome to the result for its client.
pub(super) fn outcome_of(done: EntryOutcome) -> Result<ExecutedRequest, NodeError> {
    match done.outcome {
        Outcome::Executed { result, position, digest } => Ok(ExecutedRequest { result, position, digest }),
        Outcome::Refused(refusal) => Err(refusal.into()),
        other => unreachable!("a request became {other:?}"),
    }
}

impl Requests {
    /// Executes a request at most once, and returns the outcome from this replica's state machine.
    ///
    /// # Errors
    /// After [`NodeError::OutcomeUnknown`], the request may have executed or may still execute. After any other error,
    /// this call had no effect.
    pub async fn execute(&self, request: Request, deadline: Instant) -> Result<ExecutedRequest, NodeError> {
        self.running_replica()?;
        let proposal = {
            let batch = self.begin_batch(request.request.len(), deadline).await?;
            self.entry_of(request, &batch)?
        };
        outcome_of(self.propose_and_wait(proposal.kind(), proposal, deadline).await?)
    }

    /// Returns the context for requests of up to `bytes` bytes.
    ///
    /// A stale state suffices to pass a request on unchanged, because the state machine validates it on execution.
    /// Rejecting it as too large needs the latest state, and so a linearizable read. That read also waits for the level
    /// floor.
    pub(super) async fn begin_batch(&self, bytes: usize, deadline: Instant) -> Result<RequestBatch<'_>, NodeError> {
        let read_bytes_max = || {
            let state = self.applier.state.borrow();
            state.genesis.as_ref().map_or(0, |genesis| u64::from(genesis.limits.request_bytes))
        };
        let mut request_bytes_max = read_bytes_max();
        if bytes as u64 > request_bytes_max || !self.has_reached_floor() {
            self.replica.check_primary()?;
            Box::pin(self.latest(deadline)).await?;
            request_bytes_max = read_bytes_max();
        }
        let labels = self.labels.read().unwrap_or_else(PoisonError::into_inner);
        Ok(RequestBatch { time_us: self.clocks.stamp(), deadline, request_bytes_max, labels })
    }

    /// Builds a request's log entry and admission ticket. Fails if the request is too large or client memory is full.
    pub(super) fn entry_of(&self, request: Request, batch: &RequestBatch<'_>) -> Result<Proposal, NodeError> {
        let Request { session, user, caller, sequence, acked_below, request } = request;
        let (bytes, max) = (request.len() as u64, batch.request_bytes_max);
        if bytes > max && max > 0 {
            return Err(RequestRefusal::TooLarge { bytes, max }.into());
        }
        let ticket = Some(Ticket { caller, session, method: batch.labels.label(&request), deadline: batch.deadline });
        // Log the user even if the active module ignores users, because another module may execute the entry.
        let command = match user {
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

    pub(super) async fn submit_at(
        &self,
        time_us: i64,
        command: Command,
        deadline: Instant,
    ) -> Result<EntryOutcome, NodeError> {
        self.running_replica()?;
        if !self.has_reached_floor() && !matches!(command, Command::Genesis(_) | Command::RaiseLevel { .. }) {
            self.replica.check_primary()?;
            Box::pin(self.latest(deadline)).await?; // Waits for the level floor.
        }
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

    pub(super) fn encode(&self, time_us: i64, command: Command) -> Result<Proposal, NodeError> {
        let seed = Seed(self.environment.random());
        let entry = Entry { time_us, seed, command };
        let encoded = Bytes::from(entry.encode());
        if encoded.len() > ENTRY_BYTES_MAX {
            let (bytes, max) = (encoded.len() as u64, ENTRY_BYTES_MAX as u64);
            return Err(RequestRefusal::TooLarge { bytes, max }.into());
        }
        Ok(Proposal { seed, encoded, ticket: None, _held: HeldMemory::default() })
    }

    pub(super) async fn propose_and_wait(
        &self,
        kind: EntryKind,
        mut proposal: Proposal,
        deadline: Instant,
    ) -> Result<EntryOutcome, NodeError> {
        self.replica.check_primary()?;
        // Register the waiter before proposing, so that the apply loop can't miss it.
        let (seed, waiters) = (proposal.seed, &self.applier.waiters);
        let (reply, done) = oneshot::channel();
        let entry = (seed, proposal.encoded.len(), kind, ReplyTo::One(reply));
        let added = waiters.add_all([entry].into_iter(), Instant::now());
        if added.count == 0 {
            return Err(self.why_queue_full());
        }
        // An entry that is already admitted bypasses the gate.
        proposal.ticket = proposal.ticket.filter(|_| added.admitted == 0);
        let mut pending = PendingCommand { seed, done, waiters };
        self.queue_proposals(vec![proposal], deadline).await?;
        let done = match tokio::time::timeout_at(deadline.into(), &mut pending.done).await {
            Ok(done) => done,
            Err(_) => match self.stop_waiting(seed) {
                Some(error) => return Err(error),
                // The outcome raced with the timeout, and is about to arrive.
                None => (&mut pending.done).await,
            },
        };
        done.unwrap_or(Err(NodeError::OutcomeUnknown)) // The channel closes only at shutdown.
    }

    /// Queues entries for the proposer, waiting until `deadline` for capacity.
    pub(super) async fn queue_proposals(&self, proposals: Vec<Proposal>, deadline: Instant) -> Result<(), NodeError> {
        match tokio::time::timeout_at(deadline.into(), self.proposals.push(proposals)).await {
            Ok(pushed) => pushed.map_err(|Closed| NodeError::NotReady("this node is stopping".into())),
            Err(_) => Err(self.why_not_proposed()),
        }
    }

    /// Removes a timed-out entry's waiter, and returns the client's error. Returns `None` if the waiter is already
    /// gone.
    pub(super) fn stop_waiting(&self, seed: Seed) -> Option<NodeError> {
        self.applier.waiters.give_up(seed).map(|proposed| match proposed {
            false => self.why_not_proposed(),
            true => NodeError::OutcomeUnknown,
        })
    }

    /// Returns the error for a full waiter table: replication has stalled, or the node is overloaded.
    pub(super) fn why_queue_full(&self) -> NodeError {
        if self.applier.waiters.is_stalled(Instant::now()) { self.why_not_proposed() } else { NodeError::Overloaded }
    }

    /// Returns the error for an entry that wasn't proposed in time: the state machine is busy, or replication has
    /// stalled.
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

    /// While this node is the primary, periodically proposes tick entries, which expire sessions and run timers, if the
    /// state machine needs them. Also sets the log's time back if it is far ahead of the cluster time (safety rule 15).
    pub(crate) async fn tick(self: Arc<Self>, running: Arc<RunningReplica>) {
        let period_us =
            || self.applier.state.borrow().genesis.as_ref().map_or(1_000_000, |genesis| genesis.limits.tick_us);
        loop {
            let tick_us = period_us();
            let tick = Duration::from_micros(tick_us);
            tokio::time::sleep(tick).await;
            if period_us() > tick_us {
                continue; // The tick period was raised during the sleep.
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
                    // The cluster time is unknown. An undated no-op tells backups that the next tick's timestamp is
                    // synthetic.
                    let _ =
                        self.submit(Command::KeepAlive { session: SessionId::default() }, Instant::now() + tick).await;
                }
                let _ = self.submit_at(self.clocks.tick(time, tick_us), Command::Tick, Instant::now() + tick).await;
            }
        }
    }
}
