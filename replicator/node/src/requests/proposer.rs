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
use replicator_replication::{
    GroupView, Member, ProposalOutcome, ReplicaRole,
    transport::{BatchOrder, Envelope, ForwardResult},
};
use replicator_storage::Log;
use replicator_types::{LogIndex, Seed};
use tokio::{sync::watch, time::Instant};

use self::unapplied::Unapplied;
use super::{
    gate::Gate,
    pacer::{Pacer, spacing},
    proposals::Proposals,
};
use crate::{
    addresses::Addresses,
    apply::{AppliedState, Waiters},
    error::NodeError,
    replica::RunningReplica,
};

/// With this many batches in flight, small ones no longer overlap them.
const OVERLAP_MAX: usize = 256;
/// The feature level from which on a primary keeps forwarded batches in order.
const ORDER_LEVEL: u8 = 6;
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

impl Proposer {
    pub(super) async fn run(self) {
        self.propose().await;
        self.proposals.close();
    }

    async fn propose(&self) {
        let mut view: watch::Receiver<GroupView> = self.running.strategy.view();
        let mut pending = Unapplied::default();
        let mut gate = Gate::default();
        let mut under_way = BatchesUnderWay::new();
        let mut pacer = Pacer::new(self.clock.clone());
        let mut silence = SILENCE;
        let mut repeat_at = Instant::now() + silence;
        let mut front = None;
        let mut give_at = Instant::now();
        let mut given_at = give_at;
        let mut order = BatchOrder { number: 0, follows: false };
        let leadership = |view: &GroupView| (view.epoch, view.role, view.primary().map(|primary| primary.disk));
        let mut known = leadership(&view.borrow());
        // Entries are sent again only while no batch is in flight, so no new batch overlaps those until then. A call to
        // another node is never cancelled: over a slow link, it would have to start from the beginning. What this node
        // proposes as the primary stays in its log until it is applied, or another epoch begins.
        let mut is_draining = false;
        loop {
            let (primary, delays) = (known.2 == Some(self.running.envelope.from), self.running.delays());
            let overlap_at = given_at + spacing(delays.round_trip);
            let can_overlap = primary || order.follows;
            let overlaps =
                |batches, is_draining: bool| can_overlap && !is_draining && (1..OVERLAP_MAX).contains(&batches);
            let may_overlap = overlaps(under_way.len(), is_draining);
            let is_slow = may_overlap && Instant::now() >= overlap_at;
            let missing = match is_slow {
                true => usize::from(pending.waiting() == 0),
                false => pending.missing_entries(under_way.len(), &pacer, &gate, primary),
            };
            let (idle, room) = (pending.queue.is_empty(), pending.has_room());
            let mut answered = None;
            tokio::select! {
                biased;
                changed = view.changed() => if changed.is_err() {
                    return;
                },
                Some(((fate, logged_by), Batch { place, end, seeds })) = under_way.next() => {
                    match fate {
                        ProposalOutcome::Applied => {
                            answered = Some(seeds.len());
                            pending.mark_taken(end, logged_by);
                        }
                        ProposalOutcome::Refused => self.waiters.unmark_proposed(seeds.into_iter()),
                        ProposalOutcome::NoRoom => self.waiters.refuse(seeds.into_iter(), &self.disk_full(&view)),
                        ProposalOutcome::Unknown => {
                            pending.mark_unsent(&self.waiters);
                            under_way.clear();
                        }
                    }
                    if pending.is_first(place) {
                        repeat_at = Instant::now() + silence + delays.write + pending.crossing_time();
                    }
                    if fate != ProposalOutcome::Applied {
                        pending.take_back(place);
                        is_draining |= !primary; // The primary refuses the forwarded batches behind this one too.
                        give_at = Instant::now() + BACKOFF;
                    }
                }
                () = pacer.wait_for_release() => {}
                () = self.waiters.wait_for_room() => {}
                () = async { tokio::time::sleep(GATE_PERIOD).await }, if !gate.is_empty() => {}
                () = self.proposals.wait_for_entries(missing.max(1)), if room => {}
                () = tokio::time::sleep_until(give_at), if missing == 0 => {}
                () = tokio::time::sleep_until(overlap_at), if may_overlap && !is_slow => {}
                () = tokio::time::sleep_until(repeat_at), if !idle && !is_draining => {}
            }
            let view = view.borrow().clone();
            if leadership(&view) != known {
                known = leadership(&view);
                pending.mark_unsent(&self.waiters);
                under_way.clear();
                give_at = Instant::now();
            }
            let (now, new) = (Instant::now(), pending.queue.len());
            if room {
                self.proposals.take(&mut pending.queue);
            }
            gate.pass(&mut pending.queue, new, &self.waiters, now.into_std());
            if let Some(answered) = answered {
                pacer.on_batch_applied(answered, pending.waiting());
            }
            pending.prune(&self.waiters);
            // The time without an answer is measured for the first entry, because progress of later ones doesn't show
            // what happened to it.
            let first = pending.queue.front().map(|proposal| proposal.seed);
            if first != front {
                (front, silence) = (first, SILENCE);
                is_draining &= !primary; // A busy primary always has a batch in flight.
                repeat_at = now + silence + delays.write + pending.crossing_time();
            } else if first.is_some() && now >= repeat_at {
                if pending.is_first_coming(self.applied.borrow().index().unwrap_or_default()) {
                    repeat_at = now + SILENCE;
                } else if under_way.is_empty() {
                    silence = (2 * silence).min(SILENCE_MAX);
                    repeat_at = now + silence + delays.write + pending.crossing_time();
                    pending.mark_unsent(&self.waiters);
                } else {
                    is_draining = true;
                }
            }
            if under_way.is_empty() {
                (is_draining, order.follows) = (false, false);
            }
            let is_due = overlaps(under_way.len(), is_draining) && now >= overlap_at && pending.waiting() > 0;
            if (is_due || pending.missing_entries(under_way.len(), &pacer, &gate, primary) == 0) && now >= give_at {
                given_at = now;
                pacer.on_batch_sent();
                if let Some(given) = self.send_batch(&mut pending, &view, &mut order).await {
                    under_way.push(given);
                } else {
                    give_at = Instant::now() + BACKOFF;
                }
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
            propose(&self.running, &*self.log, batch).await.map(|fate| (fate, LogIndex(0))).boxed()
        } else {
            order.number += 1;
            let own_order = (self.applied.borrow().level >= ORDER_LEVEL).then_some(*order);
            order.follows = own_order.is_some();
            let envelope = self.running.envelope_to(primary.disk);
            let crossings = CROSSINGS_PER_MEMBER * u32::try_from(view.members.len()).unwrap_or(1);
            let bound = SILENCE_MAX + self.running.delays().write + crossings * pending.crossing_time();
            forward_to_primary(self.addresses.clone(), primary.clone(), envelope, own_order, batch, bound).boxed()
        };
        let end = pending.next_place();
        Some(given.map(move |answer| (answer, Batch { place, end, seeds })).boxed())
    }

    fn disk_full(&self, view: &watch::Receiver<GroupView>) -> NodeError {
        NodeError::DiskFull { node: view.borrow().primary().map(|primary| primary.node.clone()).unwrap_or_default() }
    }
}

/// Proposes entries at this node, which should be the primary. On return, the replication group has accepted them in
/// order.
pub(super) async fn propose(
    running: &RunningReplica,
    log: &dyn Log,
    entries: Vec<Bytes>,
) -> BoxFuture<'static, ProposalOutcome> {
    if running.is_primary() && !log.room().open {
        return std::future::ready(ProposalOutcome::NoRoom).boxed();
    }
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
