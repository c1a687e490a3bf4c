//! Sends entries to the current primary, in the order in which clients submitted them.
//!
//! An entry stays pending until this node has applied it, or its client has given up. When in doubt (after a new
//! primary, a lost answer or a long silence) all pending entries are proposed again in order. The session table makes
//! repeats harmless, and the order avoids gaps in a session's sequence numbers. After a refusal, only the refused batch
//! and everything behind it are proposed again, because the log has the earlier ones.
//!
//! [`Gate`] holds back requests for which the machine has no time yet, and [`Pacer`] decides when a batch is sent.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use replicator_environment::Clock;
use replicator_replication::{
    GroupView, Member, ProposalOutcome, ReplicaRole,
    transport::{Envelope, ForwardResult},
};
use replicator_storage::Log;
use replicator_types::{Seed, crossing_time};
use tokio::{sync::watch, time::Instant};

use super::{
    gate::Gate,
    pacer::Pacer,
    proposals::{Proposal, Proposals},
};
use crate::{addresses::Addresses, apply::Waiters, error::NodeError, replica::RunningReplica};

/// The most entries in a batch.
const BATCH_ENTRIES_MAX: usize = 1_024;
/// A batch with this many entries is sent immediately.
const BATCH_ENTRIES_FULL: usize = 256;
/// A batch with fewer entries waits until no other one is in flight.
const BATCH_ENTRIES_FEW: usize = 8;
/// The most bytes in a batch, unless a single entry is larger.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// The delay after a refusal before the next attempt.
const BACKOFF: Duration = Duration::from_millis(20);
/// Entries are proposed again after this long without an answer. Doubles with each repetition.
const SILENCE: Duration = Duration::from_secs(1);
/// The longest wait before entries are proposed again, and how long a batch may take to reach another node. The
/// [`crossing_time`] of the entries is added to both.
const SILENCE_MAX: Duration = Duration::from_secs(8);
/// How often held requests are looked at while the machine reports no results, so that refusals aren't late.
const GATE_PERIOD: Duration = Duration::from_millis(25);

pub(super) struct Proposer {
    pub(super) proposals: Arc<Proposals>,
    pub(super) waiters: Arc<Waiters>,
    pub(super) running: Arc<RunningReplica>,
    pub(super) log: Arc<dyn Log>,
    pub(super) addresses: Addresses,
    pub(super) clock: Arc<dyn Clock>,
}

/// The pending entries, and how many of them the current primary has.
#[derive(Default)]
struct Unapplied {
    queue: VecDeque<Proposal>,
    given: usize,
    /// How many entries have left the front of the queue since the start. Added to an index in the queue, this gives
    /// the entry's permanent place.
    dropped: usize,
}

/// Entries that were sent to the primary together.
struct Batch {
    /// The place of the first entry in the sequence of all entries ever queued.
    place: usize,
    seeds: Vec<Seed>,
}

impl Unapplied {
    /// Removes the entries at the front of the queue that no client waits for any more.
    fn prune(&mut self, waiters: &Waiters) {
        let finished = waiters.count_finished(self.queue.iter().map(|proposal| proposal.seed));
        self.queue.drain(..finished);
        self.given = self.given.saturating_sub(finished);
        self.dropped += finished;
    }

    /// Whether all entries sent before the batch at `place` are finished.
    fn is_first(&self, place: usize) -> bool {
        place <= self.dropped
    }

    /// Returns the place of the next entry to send, in the sequence of all entries ever queued.
    fn next_place(&self) -> usize {
        self.dropped + self.given
    }

    /// Marks the refused batch at `place`, and everything behind it, as not sent.
    fn take_back(&mut self, place: usize) {
        self.given = self.given.min(place.saturating_sub(self.dropped));
    }

    fn mark_unsent(&mut self, waiters: &Waiters) {
        self.queue.retain(|proposal| waiters.contains(proposal.seed));
        self.given = 0;
    }

    /// How long the first entry may take to reach the other nodes.
    fn crossing_time(&self) -> Duration {
        crossing_time(self.queue.front().map_or(0, |proposal| proposal.encoded.len()))
    }

    /// The number of entries that weren't sent yet.
    fn waiting(&self) -> usize {
        self.queue.len() - self.given
    }

    /// Returns how many more entries are needed before the next batch may be sent. 0 if it may be sent now.
    fn missing_entries(&self, under_way: &BatchesUnderWay, pacer: &Pacer, gate: &Gate, primary: bool) -> usize {
        let enough = match (under_way.len(), primary) {
            (0, _) | (_, true) if !gate.is_empty() => 1, // The batch can't grow before earlier entries are applied.
            (0, _) => pacer.entries_needed().min(BATCH_ENTRIES_FULL),
            (1, true) => self.given.clamp(BATCH_ENTRIES_FEW, BATCH_ENTRIES_FULL),
            (_, true) => BATCH_ENTRIES_FULL,
            (_, false) => usize::MAX, // Two concurrent calls to another node could arrive in the wrong order.
        };
        enough.saturating_sub(self.waiting())
    }

    /// Returns the entries of the next batch, without removing them.
    fn batch(&self) -> impl Iterator<Item = &Proposal> {
        let mut bytes = 0;
        self.queue.iter().skip(self.given).take(BATCH_ENTRIES_MAX).take_while(move |proposal| {
            let first = bytes == 0;
            bytes += proposal.encoded.len();
            first || bytes <= BATCH_BYTES_MAX
        })
    }
}

/// Batches that the primary has, until they are applied or refused.
type BatchesUnderWay = FuturesUnordered<BoxFuture<'static, (ProposalOutcome, Batch)>>;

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
        let (mut silence, mut silence_min) = (SILENCE, SILENCE);
        let mut repeat_at = Instant::now() + silence;
        let mut front = None;
        let mut give_at = Instant::now();
        let mut given_at = give_at;
        loop {
            let primary = view.borrow().primary == Some(self.running.envelope.from);
            // Entries are sent again only while no batch is in flight. A call to another node is never cancelled: over
            // a slow link, it would have to start from the beginning. What this node proposes as the primary stays in
            // its log until it is applied, or another epoch begins.
            let may_repeat = BatchesUnderWay::is_empty;
            let missing = pending.missing_entries(&under_way, &pacer, &gate, primary);
            let idle = pending.queue.is_empty();
            let room = pending.queue.len() < 16 * BATCH_ENTRIES_MAX;
            let mut answered = None;
            tokio::select! {
                biased;
                changed = view.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    pending.mark_unsent(&self.waiters);
                    under_way.clear();
                    give_at = Instant::now();
                }
                Some((fate, Batch { place, seeds })) = under_way.next() => {
                    match fate {
                        ProposalOutcome::Applied => {
                            answered = Some(seeds.len());
                            // If this batch took long, the next one may too, so wait longer before entries are proposed
                            // again.
                            silence_min = (2 * given_at.elapsed()).clamp(SILENCE, SILENCE_MAX);
                        }
                        ProposalOutcome::Refused => self.waiters.unmark_proposed(seeds.into_iter()),
                        ProposalOutcome::NoRoom => self.waiters.refuse(seeds.into_iter(), &self.disk_full(&view)),
                        ProposalOutcome::Unknown => {
                            pending.mark_unsent(&self.waiters);
                            under_way.clear();
                        }
                    }
                    if pending.is_first(place) {
                        silence = silence.max(silence_min);
                        repeat_at = Instant::now() + silence + pending.crossing_time();
                    }
                    if fate != ProposalOutcome::Applied {
                        pending.take_back(place);
                        give_at = Instant::now() + BACKOFF;
                    }
                }
                () = pacer.wait_for_release() => {}
                () = self.waiters.wait_for_room() => {}
                () = async { tokio::time::sleep(GATE_PERIOD).await }, if !gate.is_empty() => {}
                () = self.proposals.wait_for_entries(missing.max(1)), if room => {}
                () = tokio::time::sleep_until(give_at), if missing == 0 => {}
                () = tokio::time::sleep_until(repeat_at), if !idle && may_repeat(&under_way) => {}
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
                (front, silence) = (first, silence_min);
                repeat_at = now + silence + pending.crossing_time();
            } else if first.is_some() && now >= repeat_at && may_repeat(&under_way) {
                pending.mark_unsent(&self.waiters);
                under_way.clear();
                silence = (2 * silence).min(SILENCE_MAX);
                repeat_at = now + silence + pending.crossing_time();
            }
            if pending.missing_entries(&under_way, &pacer, &gate, primary) == 0 && now >= give_at {
                given_at = now;
                let view = view.borrow().clone();
                pacer.on_batch_sent();
                if let Some(given) = self.send_batch(&mut pending, &view).await {
                    under_way.push(given);
                } else {
                    give_at = Instant::now() + BACKOFF;
                }
            }
        }
    }

    /// Sends the next batch to the primary. Returns None if there is nothing to send or no primary.
    async fn send_batch(
        &self,
        pending: &mut Unapplied,
        view: &GroupView,
    ) -> Option<BoxFuture<'static, (ProposalOutcome, Batch)>> {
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
        pending.given += wanted.len();
        let given = if batch.is_empty() {
            std::future::ready(ProposalOutcome::Applied).boxed() // No client waits for any of these entries.
        } else if is_own {
            propose(&self.running, &*self.log, batch).await
        } else {
            forward_to_primary(self.addresses.clone(), primary.clone(), self.running.envelope_to(primary.disk), batch)
                .boxed()
        };
        Some(given.map(move |fate| (fate, Batch { place, seeds })).boxed())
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
    batch: Vec<Bytes>,
) -> ProposalOutcome {
    let bound = SILENCE_MAX + crossing_time(batch.iter().map(Bytes::len).sum());
    let proposed = match addresses.member(&primary) {
        Ok(channel) => channel.propose(envelope, batch, bound).await,
        Err(error) => Err(error),
    };
    match proposed {
        Ok(ForwardResult::Taken) => ProposalOutcome::Applied,
        Ok(ForwardResult::NotPrimary) => ProposalOutcome::Refused,
        Ok(ForwardResult::NoRoom) => ProposalOutcome::NoRoom,
        Err(error) => {
            tracing::debug!(%error, primary = primary.node, "passing entries on failed");
            ProposalOutcome::Unknown
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_entry_is_proposed_again_with_all_later_ones() {
        let (waiters, mut pending) = (Waiters::new(10, 1_000), Unapplied::default());
        let seeds: Vec<Seed> = (0..7).map(|i| Seed([i; 16])).collect();
        let waiting: Vec<_> = seeds.iter().map(|seed| waiters.add(*seed, 1)).collect();
        pending.queue.extend(seeds.iter().map(|seed| Proposal {
            seed: *seed,
            encoded: Bytes::from_static(b"x"),
            ticket: None,
            _held: Default::default(),
        }));
        let mut give = |entries| {
            let place = pending.next_place();
            pending.given += entries;
            place
        };
        let (first, refused, behind) = (give(2), give(2), give(2));
        waiters.give_up(seeds[0]);
        pending.prune(&waiters);
        assert_eq!([first, refused].map(|place| pending.is_first(place)), [true, false]);
        for place in [refused, behind] {
            pending.take_back(place);
            assert_eq!(pending.batch().map(|proposal| proposal.seed).collect::<Vec<_>>(), seeds[2..]);
        }
        drop(waiting);
    }
}
