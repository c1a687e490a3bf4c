//! Sends entries to the current primary, in the order in which clients submitted them.
//!
//! An entry stays pending until this node has applied it, or its client has given up. When in doubt (after a new
//! primary, a lost answer or a long silence) all pending entries are proposed again in order. The session table makes
//! repeats harmless, and the order avoids gaps in a session's sequence numbers. After a refusal, only the refused batch
//! and everything behind it are proposed again, because the log has the earlier ones. A silence counts only once
//! the machine has passed the entry's place in the primary's log, so slow entries aren't repeated.
//!
//! [`Gate`] holds back requests for which the machine has no time yet, and [`Pacer`] decides when a batch is sent.

mod unapplied;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use replicator_environment::Clock;
use replicator_machine::Rules;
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

/// With this many batches in flight, small ones no longer overlap them.
const OVERLAP_MAX: usize = 256;
/// The delay after a refusal before the next attempt.
const BACKOFF: Duration = Duration::from_millis(20);
/// Entries are proposed again after this long without an answer, plus the measured time of a write. Doubles with each
/// repetition.
const SILENCE: Duration = Duration::from_secs(1);
/// The longest wait before entries are proposed again, and how long the primary may work on a forwarded batch. The time
/// of a write, and that of the entries on a thin link, are added to both.
const SILENCE_MAX: Duration = Duration::from_secs(8);
/// How many times their time on a thin link forwarded entries may take for each member. In a chain they cross the links
/// one after another, and share them with those of other nodes. The transport ends a call to a dead primary sooner.
const CROSSINGS_PER_MEMBER: u32 = 4;
/// How often held requests are looked at while the machine reports no results, so that refusals aren't late.
const GATE_PERIOD: Duration = Duration::from_millis(25);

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

/// Entries that were sent to the primary together.
struct Batch {
    /// The place of the first entry in the sequence of all entries ever queued.
    place: usize,
    /// The place after the last entry.
    end: usize,
    seeds: Vec<Seed>,
}

/// What became of a batch, and the last index of the primary's log after it. That is 0 if the primary didn't tell it.
type Answer = (ProposalOutcome, LogIndex);

/// Batches that the primary has, until they are applied or refused.
type BatchesUnderWay = FuturesUnordered<BoxFuture<'static, (Answer, Batch)>>;

/// What the proposer has sent, and when it sends next.
struct SendState {
    pending: Unapplied,
    under_way: BatchesUnderWay,
    /// The first pending entry. The time without an answer is measured for it alone, because progress of later entries
    /// doesn't show what happened to it.
    front: Option<Seed>,
    /// The current wait for an answer, from [`SILENCE`] to [`SILENCE_MAX`].
    silence: Duration,
    repeat_at: Instant,
    /// The earliest time for the next batch.
    send_at: Instant,
    /// Entries are sent again only while no batch is in flight, so no new batch overlaps those until then. A call to
    /// another node is never cancelled: over a slow link, it would have to start from the beginning. What this node
    /// proposes as the primary stays in its log until it is applied, or another epoch begins.
    is_draining: bool,
}

impl SendState {
    fn new(now: Instant) -> Self {
        Self {
            pending: Unapplied::default(),
            under_way: BatchesUnderWay::new(),
            front: None,
            silence: SILENCE,
            repeat_at: now + SILENCE,
            send_at: now,
            is_draining: false,
        }
    }

    /// Whether batches are in flight, and a small one may follow them.
    fn allows_overlap(&self) -> bool {
        !self.is_draining && (1..OVERLAP_MAX).contains(&self.under_way.len())
    }

    fn restart_silence(&mut self, now: Instant, delays: Delays) {
        self.repeat_at = now + self.silence + delays.write + self.pending.crossing_time();
    }

    /// Forgets the batches in flight, so that all pending entries are sent again.
    fn start_over(&mut self, waiters: &Waiters) {
        self.pending.mark_unsent(waiters);
        self.under_way.clear();
    }
}

impl Proposer {
    pub(super) async fn run(self) {
        self.propose().await;
        self.proposals.close();
    }

    async fn propose(&self) {
        let mut view: watch::Receiver<GroupView> = self.running.strategy.view();
        let mut sent_at = Instant::now();
        let mut state = SendState::new(sent_at);
        let mut gate = Gate::default();
        let mut pacer = Pacer::new(self.clock.clone());
        let mut order = BatchOrder { number: 0, follows: false };
        let leadership = |view: &GroupView| (view.epoch, view.role, view.primary().map(|primary| primary.disk));
        let mut known = leadership(&view.borrow());
        loop {
            let (primary, delays) = (known.2 == Some(self.running.envelope.from), self.running.delays());
            let overlap_at = sent_at + spacing(delays.round_trip);
            let can_overlap = primary || order.follows;
            let may_overlap = can_overlap && state.allows_overlap();
            let is_slow = may_overlap && Instant::now() >= overlap_at;
            let missing = match is_slow {
                true => usize::from(state.pending.waiting() == 0),
                false => state.pending.missing_entries(state.under_way.len(), &pacer, &gate, primary),
            };
            let (idle, room) = (state.pending.queue.is_empty(), state.pending.has_room());
            let mut answered = None;
            tokio::select! {
                biased;
                changed = view.changed() => if changed.is_err() {
                    return;
                },
                Some((answer, batch)) = state.under_way.next() => {
                    answered = (answer.0 == ProposalOutcome::Applied).then_some(batch.seeds.len());
                    self.on_answer(&mut state, answer, batch, primary, delays);
                }
                () = pacer.wait_for_release() => {}
                () = self.waiters.wait_for_room() => {}
                () = async { tokio::time::sleep(GATE_PERIOD).await }, if !gate.is_empty() => {}
                () = self.proposals.wait_for_entries(missing.max(1)), if room => {}
                () = tokio::time::sleep_until(state.send_at), if missing == 0 => {}
                () = tokio::time::sleep_until(overlap_at), if may_overlap && !is_slow => {}
                () = tokio::time::sleep_until(state.repeat_at), if !idle && !state.is_draining => {}
            }
            let view = view.borrow().clone();
            if leadership(&view) != known {
                known = leadership(&view);
                state.start_over(&self.waiters);
                state.send_at = Instant::now();
            }
            let (now, new) = (Instant::now(), state.pending.queue.len());
            if room {
                self.proposals.take(&mut state.pending.queue);
            }
            gate::pass(&mut gate, &mut state.pending.queue, new, &self.waiters, now.into_std());
            if let Some(answered) = answered {
                pacer.on_batch_applied(answered, state.pending.waiting());
            }
            state.pending.prune(&self.waiters);
            self.check_silence(&mut state, now, primary, delays);
            if state.under_way.is_empty() {
                (state.is_draining, order.follows) = (false, false);
            }
            let is_due = can_overlap && state.allows_overlap() && now >= overlap_at && state.pending.waiting() > 0;
            let is_ready = is_due || state.pending.missing_entries(state.under_way.len(), &pacer, &gate, primary) == 0;
            if is_ready && now >= state.send_at {
                sent_at = now;
                pacer.on_batch_sent();
                match self.send_batch(&mut state.pending, &view, &mut order).await {
                    Some(sent) => state.under_way.push(sent),
                    None => state.send_at = Instant::now() + BACKOFF,
                }
            }
        }
    }

    /// Handles the primary's answer to a batch. Unless the batch was taken, it is sent again after a backoff.
    fn on_answer(&self, state: &mut SendState, answer: Answer, batch: Batch, is_primary: bool, delays: Delays) {
        let ((fate, logged_by), Batch { place, end, seeds }) = (answer, batch);
        match fate {
            ProposalOutcome::Applied => state.pending.mark_taken(end, logged_by),
            ProposalOutcome::Refused => self.waiters.unmark_proposed(seeds.into_iter()),
            ProposalOutcome::NoRoom => self.waiters.refuse(seeds.into_iter(), &self.disk_full()),
            ProposalOutcome::Unknown => state.start_over(&self.waiters),
        }
        if state.pending.is_first(place) {
            state.restart_silence(Instant::now(), delays);
        }
        if fate != ProposalOutcome::Applied {
            state.pending.take_back(place);
            state.is_draining |= !is_primary; // The primary refuses the forwarded batches behind this one too.
            state.send_at = Instant::now() + BACKOFF;
        }
    }

    /// Has all pending entries sent again if the first one has been without an answer for too long.
    fn check_silence(&self, state: &mut SendState, now: Instant, is_primary: bool, delays: Delays) {
        let first = state.pending.queue.front().map(|proposal| proposal.seed);
        if first != state.front {
            (state.front, state.silence) = (first, SILENCE);
            state.is_draining &= !is_primary; // A busy primary always has a batch in flight.
            state.restart_silence(now, delays);
        } else if first.is_some() && now >= state.repeat_at {
            if state.pending.is_first_coming(self.applied.borrow().index().unwrap_or_default()) {
                state.repeat_at = now + SILENCE;
            } else if state.under_way.is_empty() {
                state.silence = (2 * state.silence).min(SILENCE_MAX);
                state.restart_silence(now, delays);
                state.pending.mark_unsent(&self.waiters);
            } else {
                state.is_draining = true;
            }
        }
    }

    /// Sends the next batch to the primary. Returns None if there is nothing to send or no primary. `order` has the
    /// number of the last forwarded batch, and whether the next one may follow it before its answer.
    async fn send_batch(
        &self,
        pending: &mut Unapplied,
        view: &GroupView,
        order: &mut BatchOrder,
    ) -> Option<BoxFuture<'static, (Answer, Batch)>> {
        let (primary, place) = (view.primary()?, pending.next_place());
        let is_own = primary.disk == self.running.envelope.from;
        if is_own && view.role != ReplicaRole::Primary {
            // The epoch has changed. Entries marked as sent in the old epoch must not be proposed in the new one.
            return None;
        }
        let seeds = pending.batch().map(|proposal| proposal.seed);
        let wanted = self.waiters.mark_proposed(primary.disk, is_own, view.epoch, seeds);
        let batch = pending.batch().zip(&wanted).filter(|(_, wanted)| **wanted);
        let (seeds, batch): (Vec<Seed>, Vec<Bytes>) =
            batch.map(|(proposal, _)| (proposal.seed, proposal.encoded.clone())).unzip();
        pending.mark_sent(wanted.len(), batch.iter().map(Bytes::len).sum());
        let given = if batch.is_empty() {
            std::future::ready((ProposalOutcome::Applied, LogIndex(0))).boxed() // No client waits for these entries.
        } else if is_own {
            propose(&self.running, &*self.log, &self.clocks, batch).await.map(|fate| (fate, LogIndex(0))).boxed()
        } else {
            order.number += 1;
            let own_order = Rules::at(self.applied.borrow().level).orders_batches.then_some(*order);
            order.follows = own_order.is_some();
            let envelope = self.running.envelope_to(primary.disk);
            let crossings = CROSSINGS_PER_MEMBER * u32::try_from(view.members.len()).unwrap_or(1);
            let bound = SILENCE_MAX + self.running.delays().write + crossings * pending.crossing_time();
            forward_to_primary(self.addresses.clone(), primary.clone(), envelope, own_order, batch, bound).boxed()
        };
        let end = pending.next_place();
        Some(given.map(move |answer| (answer, Batch { place, end, seeds })).boxed())
    }

    fn disk_full(&self) -> NodeError {
        let view = self.running.strategy.view();
        NodeError::DiskFull { node: view.borrow().primary().map(|primary| primary.node.clone()).unwrap_or_default() }
    }
}

/// Proposes entries at this node, which should be the primary. On return, the replication group has accepted them in
/// order.
pub(super) async fn propose(
    running: &RunningReplica,
    log: &dyn Log,
    clocks: &Clocks,
    mut entries: Vec<Bytes>,
) -> BoxFuture<'static, ProposalOutcome> {
    if running.is_primary() && !log.room().open {
        return std::future::ready(ProposalOutcome::NoRoom).boxed();
    }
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
    order: Option<BatchOrder>,
    batch: Vec<Bytes>,
    bound: Duration,
) -> Answer {
    let proposed = match (addresses.member(&primary), order) {
        (Ok(channel), Some(order)) => channel.propose_in_order(envelope, order, batch, bound).await,
        (Ok(channel), None) => channel.propose(envelope, batch, bound).await.map(|result| (result, LogIndex(0))),
        (Err(error), _) => Err(error),
    };
    match proposed {
        Ok((ForwardResult::Taken, last)) => (ProposalOutcome::Applied, last),
        Ok((ForwardResult::NotPrimary, last)) => (ProposalOutcome::Refused, last),
        Ok((ForwardResult::NoRoom, last)) => (ProposalOutcome::NoRoom, last),
        Err(error) => {
            tracing::debug!(%error, primary = primary.node, "passing entries on failed");
            (ProposalOutcome::Unknown, LogIndex(0))
        }
    }
}
