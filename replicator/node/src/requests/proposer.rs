//! Batches entries and proposes them to the current primary, in submission order.
//!
//! An entry stays pending until this node has applied it or its client has given up. Pending entries are retried:
//!
//! - After a leadership change, an unknown outcome or a timeout: all of them, in order. The session table deduplicates
//!   retries, and the order prevents gaps in a session's sequence numbers.
//! - After a rejection: only the rejected batch and its successors, because the primary has the earlier batches.
//!
//! [`Gate`] does admission control for the state machine, and [`Pacer`] decides when to send a batch. Behind slow
//! in-flight batches, even a small batch is sent after a [`spacing`] interval (time-triggered pipelining).

mod unapplied;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use replicator_environment::Clock;
use replicator_replication::{
    GroupView, Member, ProposalOutcome, ReplicaRole,
    transport::{BatchOrder, Envelope, ForwardResult},
};
use replicator_storage::Log;
use replicator_types::{LogIndex, Seed};
use tokio::{sync::watch, time::Instant};

use self::unapplied::Unapplied;
use super::{
    gate::{self, Gate},
    pacer::{Pacer, spacing},
    proposals::Proposals,
};
use crate::{
    addresses::Addresses,
    apply::{AppliedState, Waiters},
    clocks::Clocks,
    error::NodeError,
    replica::{Delays, RunningReplica},
};

/// Number of in-flight batches at which time-triggered pipelining stops.
const PIPELINE_DEPTH_MAX: usize = 256;
/// Delay before the next send after a batch has failed, or when there is no primary.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);
/// Initial retry timeout for the oldest pending entry. The timeout doubles with each retry.
const RETRY_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Cap on the retry timeout's exponential backoff. Also the base timeout of the RPC that forwards a batch.
const RETRY_TIMEOUT_MAX: Duration = Duration::from_secs(8);
/// A forwarding RPC's timeout grows by `TRANSMISSION_FACTOR * members * t`, where `t` is the transmission time of the
/// sent entries on a low-bandwidth link. In a chain, entries cross each link in turn and share it with other nodes'
/// entries. The transport detects a dead primary sooner.
const TRANSMISSION_FACTOR: u32 = 4;
/// Interval for polling the admission gate, so that held requests are rejected on time even if no entries are applied.
const GATE_POLL_INTERVAL: Duration = Duration::from_millis(25);

pub(super) struct Proposer {
    pub(super) proposals: Arc<Proposals>,
    pub(super) waiters: Arc<Waiters>,
    pub(super) running: Arc<RunningReplica>,
    pub(super) log: Arc<dyn Log>,
    pub(super) addresses: Addresses,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) clocks: Arc<Clocks>,
    pub(super) applied: watch::Receiver<AppliedState>,
}

struct Batch {
    /// Offset of the batch's first entry, as defined by [`Unapplied`].
    start: usize,
    /// Offset one past the batch's last entry.
    end: usize,
    seeds: Vec<Seed>,
}

/// A batch's outcome, and the primary's last log index when it responded (0 if not reported). For a forwarded batch,
/// `Applied` only means that the primary has proposed the entries.
type BatchResponse = (ProposalOutcome, LogIndex);

/// Batches awaiting a result from the primary, which may be this node.
type InFlightBatches = FuturesUnordered<BoxFuture<'static, (BatchResponse, Batch)>>;

/// The proposer's pending entries, in-flight batches and timers.
struct SendState {
    pending: Unapplied,
    in_flight: InFlightBatches,
    /// Identifies the oldest pending entry. The retry timer tracks only this entry, because progress of later entries
    /// doesn't prove that it reached the log.
    oldest_seed: Option<Seed>,
    /// Current retry timeout, in `RETRY_TIMEOUT_MIN..=RETRY_TIMEOUT_MAX`.
    retry_timeout: Duration,
    retry_at: Instant,
    /// Earliest time at which the next batch may be sent.
    send_at: Instant,
    /// True while a retry waits for `in_flight` to empty, which suspends time-triggered pipelining. Cancelling instead
    /// would retransmit whole batches over a possibly slow link, and a local proposal stays in the log anyway until it
    /// is applied or the epoch ends.
    is_draining: bool,
}

impl SendState {
    fn new(now: Instant) -> Self {
        Self {
            pending: Unapplied::default(),
            in_flight: InFlightBatches::new(),
            oldest_seed: None,
            retry_timeout: RETRY_TIMEOUT_MIN,
            retry_at: now + RETRY_TIMEOUT_MIN,
            send_at: now,
            is_draining: false,
        }
    }

    /// Returns true if batches are in flight and a small batch may be pipelined behind them.
    fn pipeline_is_open(&self) -> bool {
        !self.is_draining && (1..PIPELINE_DEPTH_MAX).contains(&self.in_flight.len())
    }

    /// Sets `retry_at = now + retry_timeout + write latency + transmission time of the sent entries`.
    fn reset_retry_timer(&mut self, now: Instant, delays: Delays) {
        self.retry_at = now + self.retry_timeout + delays.write + self.pending.transmission_time();
    }

    /// Drops the in-flight batches, cancelling their RPCs, and marks all pending entries as unsent.
    fn requeue_all(&mut self, waiters: &Waiters) {
        self.pending.mark_all_unsent(waiters);
        self.in_flight.clear();
    }
}

impl Proposer {
    pub(super) async fn run(self) {
        self.event_loop().await;
        self.proposals.close();
    }

    async fn event_loop(&self) {
        let mut view: watch::Receiver<GroupView> = self.running.strategy.view();
        let mut sent_at = Instant::now();
        let mut state = SendState::new(sent_at);
        let mut gate = Gate::default();
        let mut pacer = Pacer::new(self.clock.clone());
        let mut order = BatchOrder { number: 0, follows: false };
        let leadership = |view: &GroupView| (view.epoch, view.role, view.primary().map(|primary| primary.disk));
        let mut last_leadership = leadership(&view.borrow());
        loop {
            let (is_primary, delays) = (last_leadership.2 == Some(self.running.envelope.from), self.running.delays());
            let pipeline_at = sent_at + spacing(delays.round_trip);
            // Pipelining is safe only if batches reach the log in order: either they are proposed locally, or the
            // primary orders them by `BatchOrder`.
            let keeps_order = is_primary || order.follows;
            let may_pipeline = keeps_order && state.pipeline_is_open();
            let spacing_elapsed = may_pipeline && Instant::now() >= pipeline_at;
            // Once the spacing has elapsed, one entry suffices for a batch.
            let entries_needed = match spacing_elapsed {
                true => usize::from(state.pending.unsent_count() == 0),
                false => state.pending.missing_entries(state.in_flight.len(), &pacer, &gate, is_primary),
            };
            let (is_idle, has_capacity) = (state.pending.queue.is_empty(), state.pending.has_capacity());
            let mut accepted = None;
            tokio::select! {
                biased;
                changed = view.changed() => if changed.is_err() {
                    return;
                },
                Some((result, batch)) = state.in_flight.next() => {
                    accepted = (result.0 == ProposalOutcome::Applied).then_some(batch.seeds.len());
                    self.on_batch_response(&mut state, result, batch, is_primary, delays);
                }
                () = pacer.wait_for_release() => {}
                // Entries were applied, so the gate may admit held requests.
                () = self.waiters.wait_for_capacity() => {}
                () = async { tokio::time::sleep(GATE_POLL_INTERVAL).await }, if !gate.is_empty() => {}
                () = self.proposals.wait_for_entries(entries_needed.max(1)), if has_capacity => {}
                // A batch is ready and waits only for the backoff.
                () = tokio::time::sleep_until(state.send_at), if entries_needed == 0 => {}
                // The in-flight batches are slow, so stop waiting for their results.
                () = tokio::time::sleep_until(pipeline_at), if may_pipeline && !spacing_elapsed => {}
                () = tokio::time::sleep_until(state.retry_at), if !is_idle && !state.is_draining => {}
            }
            let view = view.borrow().clone();
            // After a leadership change, any sent entry may be lost. Retry all pending entries immediately.
            if leadership(&view) != last_leadership {
                last_leadership = leadership(&view);
                state.requeue_all(&self.waiters);
                state.send_at = Instant::now();
            }
            // Take new entries through admission control, then prune entries that no client waits for.
            let (now, first_new) = (Instant::now(), state.pending.queue.len());
            if has_capacity {
                self.proposals.take(&mut state.pending.queue);
            }
            gate::pass(&mut gate, &mut state.pending.queue, first_new, &self.waiters, now.into_std());
            if let Some(accepted) = accepted {
                pacer.on_batch_applied(accepted, state.pending.unsent_count());
            }
            state.pending.prune(&self.waiters);
            self.check_retry_timer(&mut state, now, is_primary, delays);
            if state.in_flight.is_empty() {
                (state.is_draining, order.follows) = (false, false);
            }
            // Send if the batch is large enough, or if the pipelining interval has elapsed.
            let is_due =
                keeps_order && state.pipeline_is_open() && now >= pipeline_at && state.pending.unsent_count() > 0;
            let is_ready =
                is_due || state.pending.missing_entries(state.in_flight.len(), &pacer, &gate, is_primary) == 0;
            if is_ready && now >= state.send_at {
                if !keeps_order {
                    assert_eq!(state.in_flight.len(), 0, "a batch could overtake the batches in flight");
                }
                sent_at = now;
                pacer.on_batch_sent();
                match self.send_batch(&mut state.pending, &view, &mut order).await {
                    Some(sent) => state.in_flight.push(sent),
                    None => state.send_at = Instant::now() + RETRY_BACKOFF,
                }
            }
        }
    }

    /// Handles a batch's result. A failed batch and its successors are retried after a backoff. If the primary's disk
    /// is full, clients get an error instead, unless an earlier copy of their entry may still execute.
    fn on_batch_response(
        &self,
        state: &mut SendState,
        result: BatchResponse,
        batch: Batch,
        is_primary: bool,
        delays: Delays,
    ) {
        let ((outcome, logged_by), Batch { start, end, seeds }) = (result, batch);
        match outcome {
            ProposalOutcome::Applied => state.pending.mark_accepted(end, logged_by),
            ProposalOutcome::Refused => self.waiters.unmark_proposed(seeds.into_iter()),
            ProposalOutcome::DiskFull => self.waiters.refuse(seeds.into_iter(), &self.disk_full_error()),
            ProposalOutcome::Unknown => state.requeue_all(&self.waiters),
        }
        if state.pending.is_oldest_batch(start) {
            state.reset_retry_timer(Instant::now(), delays);
        }
        if outcome != ProposalOutcome::Applied {
            state.pending.mark_unsent_from(start);
            state.is_draining |= !is_primary; // The primary also rejects forwarded batches pipelined behind this batch.
            state.send_at = Instant::now() + RETRY_BACKOFF;
        }
    }

    /// Resets the retry timer if the oldest pending entry has changed. Otherwise, if the timer has expired and that
    /// entry appears lost, schedules a retry of all pending entries.
    fn check_retry_timer(&self, state: &mut SendState, now: Instant, is_primary: bool, delays: Delays) {
        let oldest = state.pending.queue.front().map(|proposal| proposal.seed);
        if oldest != state.oldest_seed {
            (state.oldest_seed, state.retry_timeout) = (oldest, RETRY_TIMEOUT_MIN);
            state.is_draining &= !is_primary; // A busy primary would never finish draining.
            state.reset_retry_timer(now, delays);
        } else if oldest.is_some() && now >= state.retry_at {
            if state.pending.is_oldest_in_transit(self.applied.borrow().index().unwrap_or_default()) {
                // The oldest entry is slow, not lost: the primary hasn't responded yet, or this node hasn't applied the
                // log up to the index that the primary reported.
                state.retry_at = now + RETRY_TIMEOUT_MIN;
            } else if state.in_flight.is_empty() {
                state.retry_timeout = (2 * state.retry_timeout).min(RETRY_TIMEOUT_MAX);
                state.reset_retry_timer(now, delays);
                state.pending.mark_all_unsent(&self.waiters);
            } else {
                state.is_draining = true;
            }
        }
    }

    /// Sends the next batch and returns a future for its result, or `None` if there is no active primary.
    ///
    /// Updates `order`: the number of the last forwarded batch, and whether the next may be pipelined behind it.
    async fn send_batch(
        &self,
        pending: &mut Unapplied,
        view: &GroupView,
        order: &mut BatchOrder,
    ) -> Option<BoxFuture<'static, (BatchResponse, Batch)>> {
        let (primary, start) = (view.primary()?, pending.next_offset());
        let is_local = primary.disk == self.running.envelope.from;
        if is_local && view.role != ReplicaRole::Primary {
            // This node is listed as primary but lacks leadership. Wait for the next view: entries recorded as sent in
            // the old epoch must not be proposed in the new epoch.
            return None;
        }
        // Record the attempt, and skip entries that no client waits for.
        let seeds = pending.batch().map(|proposal| proposal.seed);
        let wanted = self.waiters.mark_proposed(primary.disk, is_local, view.epoch, seeds);
        assert!(!wanted.is_empty(), "a batch is due at offset {start}, but no entry is unsent");
        let batch = pending.batch().zip(&wanted).filter(|(_, wanted)| **wanted);
        let (seeds, batch): (Vec<Seed>, Vec<Bytes>) =
            batch.map(|(proposal, _)| (proposal.seed, proposal.encoded.clone())).unzip();
        pending.mark_sent(wanted.len(), batch.iter().map(Bytes::len).sum());
        let response = if batch.is_empty() {
            std::future::ready((ProposalOutcome::Applied, LogIndex(0))).boxed() // Every entry was skipped.
        } else if is_local {
            propose(&self.running, &*self.log, &self.clocks, batch).await.map(|outcome| (outcome, LogIndex(0))).boxed()
        } else {
            order.number += 1;
            let batch_order = *order;
            order.follows = true;
            let envelope = self.running.envelope_to(primary.disk);
            let factor = TRANSMISSION_FACTOR * u32::try_from(view.members.len()).unwrap_or(1);
            let timeout = RETRY_TIMEOUT_MAX + self.running.delays().write + factor * pending.transmission_time();
            forward_to_primary(self.addresses.clone(), primary.clone(), envelope, batch_order, batch, timeout).boxed()
        };
        let end = pending.next_offset();
        Some(response.map(move |result| (result, Batch { start, end, seeds })).boxed())
    }

    fn disk_full_error(&self) -> NodeError {
        let view = self.running.strategy.view();
        NodeError::DiskFull { node: view.borrow().primary().map(|primary| primary.node.clone()).unwrap_or_default() }
    }
}

/// Proposes entries on this node, which should be the primary. Returns a future for the outcome once the entries are
/// enqueued or rejected, so consecutive calls preserve their order.
pub(super) async fn propose(
    running: &RunningReplica,
    log: &dyn Log,
    clocks: &Clocks,
    mut entries: Vec<Bytes>,
) -> BoxFuture<'static, ProposalOutcome> {
    if running.is_primary() && !log.capacity().open {
        return std::future::ready(ProposalOutcome::DiskFull).boxed();
    }
    // Until a quorum has reported its clocks, entries would get a stale time (safety rule 15).
    if clocks.awaits_answers() {
        return std::future::ready(ProposalOutcome::Refused).boxed();
    }
    clocks.date_undated(&mut entries);
    running.strategy.propose(entries).await
}

async fn forward_to_primary(
    addresses: Addresses,
    primary: Member,
    envelope: Envelope,
    order: BatchOrder,
    batch: Vec<Bytes>,
    timeout: Duration,
) -> BatchResponse {
    let proposed = async { addresses.member(&primary)?.propose_in_order(envelope, order, batch, timeout).await }.await;
    match proposed {
        Ok((ForwardResult::Taken, last_index)) => (ProposalOutcome::Applied, last_index),
        Ok((ForwardResult::NotPrimary, last_index)) => (ProposalOutcome::Refused, last_index),
        Ok((ForwardResult::DiskFull, last_index)) => (ProposalOutcome::DiskFull, last_index),
        Err(error) => {
            tracing::debug!(%error, primary = primary.node, "passing entries on failed");
            (ProposalOutcome::Unknown, LogIndex(0))
        }
    }
}
