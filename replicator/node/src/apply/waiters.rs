//! Connects waiting clients with the outcomes of their log entries. Used by the service, the proposer and the apply
//! loop.
//!
//! Until an entry has an index, its seed identifies it. Every node applies every entry; the node whose client waits
//! finds the seed here, and answers with its own outcome.

use std::{
    collections::HashMap,
    hash::{BuildHasherDefault, Hasher},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Instant,
};

use replicator_machine::{Outcome, RequestRefusal};
use replicator_types::{Digest, DiskId, Epoch, Position, Seed, is_planted};
use tokio::sync::{mpsc, oneshot};

use super::latency::{ExecutionTimes, RequestMetrics};
use crate::error::NodeError;

/// The outcome of an entry on this replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EntryOutcome {
    pub(crate) position: Position,
    pub(crate) outcome: Outcome,
    /// The running digest after the entry, which covers all outcomes so far and is equal on all replicas.
    pub(crate) digest: Digest,
}

/// An entry's outcome, or the reason why this node can't report one.
pub(crate) type EntryResult = Result<EntryOutcome, NodeError>;

/// Where to send an entry's outcome.
pub(crate) enum ReplyTo {
    /// Sends the outcome to a caller that waits for this entry only.
    One(oneshot::Sender<EntryResult>),
    /// Sends the outcome to a caller that waits for several entries, with the seed to tell them apart.
    Many(mpsc::UnboundedSender<(Seed, EntryResult)>),
}

impl ReplyTo {
    /// Sends the outcome. Fails only if the caller no longer waits.
    fn send(self, seed: Seed, result: EntryResult) {
        match self {
            Self::One(reply) => drop(reply.send(result)),
            Self::Many(reply) => drop(reply.send((seed, result))),
        }
    }
}

/// An outcome and the channel for it. Send it on the runtime that serves clients: then all answers of a batch are ready
/// before the connections are written to, and leave together.
pub(crate) type OwnOutcome = (oneshot::Sender<EntryResult>, EntryOutcome);

struct EntryWaiter {
    reply: ReplyTo,
    bytes: usize,
    /// How often the entry was sent to any primary. If it was sent, it may be executed although no outcome arrives
    /// (safety rule 14).
    proposed: u32,
    /// The primary that the entry was last sent to.
    primary: Option<DiskId>,
    /// The epoch in which `primary` first got the entry.
    since: Epoch,
    /// How often the entry was sent to `primary` since the epoch `since`.
    copies: u32,
    /// Whether `primary` is this node.
    is_own: bool,
    /// Whether a copy was sent to another node that was the primary before `primary`. If that copy is delayed until
    /// this other node is the primary again, it still reaches the log.
    may_have_strays: bool,
    arrived_at: Instant,
    /// When the entry was first sent to a primary.
    sent_at: Option<Instant>,
}

impl EntryWaiter {
    fn propose(&mut self, primary: DiskId, is_own: bool, epoch: Epoch) {
        self.proposed = self.proposed.saturating_add(1);
        // Copies of the entry that this node proposed as the primary of an earlier epoch can't reach the log any more,
        // so the count starts again. Copies sent to another node still can.
        if self.primary != Some(primary) || is_own && epoch > self.since {
            self.may_have_strays |= self.copies > 0 && !self.is_own;
            (self.primary, self.is_own, self.since, self.copies) = (Some(primary), is_own, epoch, 0);
        }
        self.copies = self.copies.saturating_add(1);
    }

    fn undo_proposal(&mut self) {
        self.proposed = self.proposed.saturating_sub(1);
        self.copies = self.copies.saturating_sub(1);
    }

    /// Handles the machine's refusal of one copy of the entry, which was proposed in epoch `refused`. Returns whether
    /// another copy, from a repeated proposal, may still be executed. Once the log contains a copy that the last
    /// primary proposed, all copies that earlier primaries proposed come before it or are lost.
    fn on_refused_copy(&mut self, refused: Epoch) -> bool {
        let is_of_last = refused >= self.since;
        let may_come = self.proposed > 1 && (self.copies > 1 || !is_of_last);
        if may_come {
            self.proposed -= 1;
            self.copies -= u32::from(is_of_last);
        }
        may_come
    }
}

/// Uses the last 8 bytes of a seed as its hash, since seeds are random.
#[derive(Default)]
pub(crate) struct SeedHasher(u64);

pub(crate) type BySeed<T> = HashMap<Seed, T, BuildHasherDefault<SeedHasher>>;

impl Hasher for SeedHasher {
    fn write(&mut self, bytes: &[u8]) {
        if let Some(last) = bytes.last_chunk() {
            self.0 = u64::from_le_bytes(*last);
        }
    }

    /// Ignores the length that `[u8; 16]` also hashes, which is always the same.
    fn write_usize(&mut self, _: usize) {}

    fn finish(&self) -> u64 {
        self.0
    }
}

#[derive(Default)]
struct Waitlist {
    entries: BySeed<EntryWaiter>,
    bytes: usize,
    answers: RequestMetrics,
}

impl Waitlist {
    fn remove(&mut self, seed: Seed) -> Option<EntryWaiter> {
        let waiter = self.entries.remove(&seed)?;
        self.bytes -= waiter.bytes;
        Some(waiter)
    }
}

/// The entries for which clients of this node wait. Limited in number and bytes.
pub(crate) struct Waiters {
    waiting: Mutex<Waitlist>,
    entries_max: usize,
    bytes_max: usize,
}

impl Waiters {
    pub(crate) fn new(entries_max: usize, bytes_max: usize) -> Self {
        Self { waiting: Mutex::default(), entries_max, bytes_max }
    }

    fn lock(&self) -> MutexGuard<'_, Waitlist> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts waiting for an entry of `bytes` bytes. Returns None if the limits are reached.
    pub(crate) fn add(&self, seed: Seed, bytes: usize) -> Option<oneshot::Receiver<EntryResult>> {
        let (done, receiver) = oneshot::channel();
        (self.add_all([(seed, bytes, ReplyTo::One(done))].into_iter()) == 1).then_some(receiver)
    }

    /// Starts waiting for as many of the first entries as the limits allow. Returns their number.
    pub(crate) fn add_all(&self, entries: impl Iterator<Item = (Seed, usize, ReplyTo)>) -> usize {
        let arrived_at = Instant::now();
        let mut waiting = self.lock();
        let mut added = 0;
        for (seed, bytes, reply) in entries {
            if waiting.entries.len() >= self.entries_max || waiting.bytes + bytes > self.bytes_max {
                break;
            }
            let waiter = EntryWaiter {
                reply,
                bytes,
                proposed: 0,
                primary: None,
                since: Epoch(0),
                copies: 0,
                is_own: false,
                may_have_strays: false,
                arrived_at,
                sent_at: None,
            };
            waiting.entries.insert(seed, waiter);
            waiting.bytes += bytes;
            added += 1;
        }
        added
    }

    /// Stops waiting for an entry. Returns whether it was sent to a primary, or None if it was answered or dropped
    /// already.
    pub(crate) fn give_up(&self, seed: Seed) -> Option<bool> {
        let mut waiting = self.lock();
        let waiter = waiting.remove(seed)?;
        waiting.answers.late += 1;
        Some(waiter.proposed > 0)
    }

    pub(crate) fn give_up_all(&self, seeds: impl Iterator<Item = Seed>) {
        let mut waiting = self.lock();
        seeds.for_each(|seed| drop(waiting.remove(seed)));
    }

    /// Whether a client waits for any entry.
    pub(crate) fn has_any(&self) -> bool {
        !self.lock().entries.is_empty()
    }

    /// Whether a client still waits for the entry.
    pub(crate) fn contains(&self, seed: Seed) -> bool {
        self.lock().entries.contains_key(&seed)
    }

    /// Marks entries as sent to the primary of this epoch, and returns those that clients still wait for. `is_own` says
    /// that this node is the primary.
    pub(crate) fn mark_proposed(
        &self,
        to: DiskId,
        is_own: bool,
        epoch: Epoch,
        seeds: impl Iterator<Item = Seed>,
    ) -> Vec<bool> {
        let now = Instant::now();
        let mut waiting = self.lock();
        seeds
            .map(|seed| match waiting.entries.get_mut(&seed) {
                Some(waiter) => {
                    waiter.sent_at.get_or_insert(now);
                    waiter.propose(to, is_own, epoch);
                    true
                }
                None => false,
            })
            .collect()
    }

    /// Undoes one call of [`Self::mark_proposed`], for entries that the primary didn't accept after all.
    pub(crate) fn unmark_proposed(&self, seeds: impl Iterator<Item = Seed>) {
        let mut waiting = self.lock();
        for seed in seeds {
            if let Some(waiter) = waiting.entries.get_mut(&seed) {
                waiter.undo_proposal();
            }
        }
    }

    /// Handles a primary's refusal of these entries. Undoes one call of [`Self::mark_proposed`], and sends the error
    /// `why` to the clients whose entries no other primary may have.
    pub(crate) fn refuse(&self, seeds: impl Iterator<Item = Seed>, why: &NodeError) {
        let mut waiting = self.lock();
        for seed in seeds {
            let Some(waiter) = waiting.entries.get_mut(&seed) else { continue };
            waiter.undo_proposal();
            if waiter.proposed > 0 {
                continue; // An earlier copy may still be executed.
            }
            if let Some(waiter) = waiting.remove(seed) {
                waiter.reply.send(seed, Err(why.clone()));
            }
        }
    }

    /// Takes a batch of applied entries and finds those that clients wait for. Sends the outcomes to callers that wait
    /// for several entries; returns the others, to be sent.
    ///
    /// If an entry was refused, but a later copy of it might be accepted and may still come, its client goes on
    /// waiting. If that copy is most likely lost, the client is told that the outcome is unknown.
    #[must_use]
    pub(crate) fn complete(&self, applied: impl Iterator<Item = (Seed, EntryOutcome)>) -> Vec<OwnOutcome> {
        let now = Instant::now();
        let mut waiting = self.lock();
        let mut answers = Vec::new();
        for (seed, done) in applied {
            let is_transient = is_transient(&done.outcome);
            if is_transient
                && let Some(waiter) = waiting.entries.get_mut(&seed)
                && waiter.on_refused_copy(done.position.epoch)
            {
                continue; // The client goes on waiting for another copy of the entry.
            }
            let Some(waiter) = waiting.remove(seed) else { continue };
            if is_transient && waiter.proposed > 1 && waiter.may_have_strays {
                waiter.reply.send(seed, Err(NodeError::OutcomeUnknown));
                continue;
            }
            waiting.answers.count(&done.outcome, waiter.arrived_at, waiter.sent_at.unwrap_or(now), now);
            match waiter.reply {
                ReplyTo::One(reply) => answers.push((reply, done)),
                many => many.send(seed, Ok(done)),
            }
        }
        answers
    }

    /// Tells the client of an entry that this node has no outcome for it. Its session has the outcome, so the client
    /// asks again.
    pub(super) fn lose_outcome(&self, seed: Seed) {
        if let Some(waiter) = self.lock().remove(seed) {
            waiter.reply.send(seed, Err(NodeError::OutcomeUnknown));
        }
    }

    pub(super) fn set_execution_times(&self, ExecutionTimes { executed, queried }: ExecutionTimes) {
        let answers = &mut self.lock().answers;
        (answers.executed, answers.queried) = (executed, queried);
    }

    /// Returns the counters of all outcomes so far.
    pub(crate) fn answers(&self) -> RequestMetrics {
        self.lock().answers
    }

    /// Drops all waiters, because their entries won't be answered here, for example after the machine has halted. Their
    /// clients are told that the outcome is unknown, and ask again.
    pub(crate) fn clear(&self) {
        let entries = {
            let mut waiting = self.lock();
            waiting.bytes = 0;
            std::mem::take(&mut waiting.entries)
        };
        for (seed, waiter) in entries {
            waiter.reply.send(seed, Err(NodeError::OutcomeUnknown));
        }
    }
}

/// Whether an entry with this outcome was refused, but a later copy of it in the log may still be accepted.
/// Each new outcome and refusal needs a decision here, or a client may be told "no effect" wrongly (safety rule 14).
fn is_transient(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Refused(refusal) => match refusal {
            RequestRefusal::RepliesFull { .. } => !is_planted("refused-but-executed"),
            // Other entries fill the gap, free room, raise the limit or begin the history. A session's id depends on
            // the index of the copy.
            RequestRefusal::Gap { .. }
            | RequestRefusal::WindowFull { .. }
            | RequestRefusal::SessionsFull { .. }
            | RequestRefusal::TooLarge { .. }
            | RequestRefusal::NoGenesis
            | RequestRefusal::SessionIdTaken => true,
            // A used number, an ended session, an ended lineage and the time before the genesis never return.
            RequestRefusal::Stale { .. }
            | RequestRefusal::Reused { .. }
            | RequestRefusal::SessionExpired
            | RequestRefusal::LineageMismatch
            | RequestRefusal::SecondGenesis => false,
        },
        // The machine remembers the seed of a refused activation or change of limits, and refuses all later copies. The
        // engine changes only with a restart of all nodes, which no copy outlasts.
        Outcome::ActivationRefused(_)
        | Outcome::LimitsRefused(_)
        | Outcome::UpgradeRefused { .. }
        // The other outcomes are no refusals.
        | Outcome::Genesis
        | Outcome::SessionOpened { .. }
        | Outcome::SessionClosed { .. }
        | Outcome::Kept { .. }
        | Outcome::Ticked { .. }
        | Outcome::Executed { .. }
        | Outcome::Recovered { .. }
        | Outcome::Activated { .. }
        | Outcome::Upgraded
        | Outcome::SetBack { .. }
        | Outcome::LevelRaised { .. }
        | Outcome::LimitsSet
        | Outcome::Erased
        | Outcome::LoggedIn
        | Outcome::LoggedOut { .. }
        | Outcome::FetchMarked { .. }
        | Outcome::FetchAnswered { .. } => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEED: Seed = Seed([7; 16]);

    fn done(outcome: Outcome) -> EntryOutcome {
        EntryOutcome { position: Position::new(1, 2), outcome, digest: Digest(3) }
    }

    fn answer(waiters: &Waiters, done: EntryOutcome) {
        for (reply, done) in waiters.complete([(SEED, done)].into_iter()) {
            reply.send(Ok(done)).unwrap();
        }
    }

    /// Marks the entry as sent to the primary of this epoch. Each epoch has another primary.
    fn propose(waiters: &Waiters, epoch: u64) -> Vec<bool> {
        waiters.mark_proposed(DiskId(epoch), false, Epoch(epoch), [SEED].into_iter())
    }

    #[test]
    fn entry_that_was_never_proposed_had_no_effect() {
        let waiters = Waiters::new(10, 1_000);
        let _done = waiters.add(SEED, 10).unwrap();
        assert_eq!(waiters.give_up(SEED), Some(false));
        let _done = waiters.add(SEED, 10).unwrap();
        assert_eq!(propose(&waiters, 1), [true]);
        waiters.unmark_proposed([SEED].into_iter());
        assert_eq!(waiters.give_up(SEED), Some(false));
        let _done = waiters.add(SEED, 10).unwrap();
        assert_eq!(propose(&waiters, 1), [true]);
        assert_eq!(waiters.give_up(SEED), Some(true));
        assert_eq!(propose(&waiters, 1), [false]);
    }

    #[test]
    fn outcome_is_not_lost_when_the_caller_gives_up_concurrently() {
        let waiters = Waiters::new(10, 1_000);
        let mut receiver = waiters.add(SEED, 10).unwrap();
        propose(&waiters, 1);
        answer(&waiters, done(Outcome::Genesis));
        assert_eq!(waiters.give_up(SEED), None);
        assert_eq!(receiver.try_recv().unwrap().unwrap().outcome, Outcome::Genesis);
        waiters.clear();
        assert_eq!(waiters.answers().done, 1, "it is counted for as long as the node runs");
    }

    #[test]
    fn refusal_that_can_pass_is_not_final_while_another_copy_is_pending() {
        let last = replicator_types::Sequence(1);
        for refusal in [
            RequestRefusal::Gap { last },
            RequestRefusal::WindowFull { last },
            RequestRefusal::RepliesFull { max: 1 },
            RequestRefusal::SessionsFull { max: 1 },
            RequestRefusal::TooLarge { bytes: 2, max: 1 },
            RequestRefusal::NoGenesis,
            RequestRefusal::SessionIdTaken,
        ] {
            let waiters = Waiters::new(10, 1_000);
            let mut receiver = waiters.add(SEED, 10).unwrap();
            propose(&waiters, 1);
            propose(&waiters, 1);
            answer(&waiters, done(Outcome::Refused(refusal.clone())));
            assert!(receiver.try_recv().is_err(), "{refusal:?}");
            answer(&waiters, done(Outcome::Genesis));
            assert_eq!(receiver.try_recv().unwrap().unwrap().outcome, Outcome::Genesis);
        }
    }

    #[test]
    fn refusal_is_an_unknown_outcome_if_a_copy_for_an_earlier_primary_is_missing() {
        for (refused_in, is_unknown) in [(&[2][..], true), (&[1, 2], false)] {
            let waiters = Waiters::new(10, 1_000);
            let mut receiver = waiters.add(SEED, 10).unwrap();
            propose(&waiters, 1);
            propose(&waiters, 2);
            for epoch in refused_in {
                let full = done(Outcome::Refused(RequestRefusal::RepliesFull { max: 8 }));
                answer(&waiters, EntryOutcome { position: Position::new(*epoch, 9), ..full });
            }
            assert_eq!(matches!(receiver.try_recv().unwrap(), Err(NodeError::OutcomeUnknown)), is_unknown);
        }
    }

    #[test]
    fn entry_is_refused_once_all_its_copies_are() {
        let waiters = Waiters::new(10, 1_000);
        let mut receiver = waiters.add(SEED, 10).unwrap();
        propose(&waiters, 1);
        propose(&waiters, 1);
        let full = || done(Outcome::Refused(RequestRefusal::SessionsFull { max: 8 }));
        assert!(waiters.complete([(SEED, full())].into_iter()).is_empty());
        answer(&waiters, full());
        assert_eq!(receiver.try_recv().unwrap().unwrap(), full());
    }

    #[test]
    fn copies_lost_with_an_old_primary_do_not_delay_a_refusal() {
        let waiters = Waiters::new(10, 1_000);
        let mut receiver = waiters.add(SEED, 10).unwrap();
        let mut refused = |epoch| {
            let full = Outcome::Refused(RequestRefusal::SessionsFull { max: 8 });
            let done = EntryOutcome { position: Position::new(epoch, 9), ..done(full) };
            answer(&waiters, done);
            receiver.try_recv().is_ok()
        };
        for epoch in [1, 1, 1, 1, 2, 2] {
            propose(&waiters, epoch);
        }
        assert!(!refused(1), "the next primary has it too");
        assert!(!refused(2), "and has it twice");
        assert!(refused(2));
    }

    #[test]
    fn copies_lost_between_own_terms_do_not_delay_a_refusal() {
        for is_own in [true, false] {
            let waiters = Waiters::new(10, 1_000);
            let _receiver = waiters.add(SEED, 10).unwrap();
            for epoch in [1, 2] {
                waiters.mark_proposed(DiskId(1), is_own, Epoch(epoch), [SEED].into_iter());
            }
            let full = done(Outcome::Refused(RequestRefusal::SessionsFull { max: 8 }));
            let refused = EntryOutcome { position: Position::new(2, 9), ..full };
            let answers = waiters.complete([(SEED, refused)].into_iter());
            assert_eq!(answers.len(), usize::from(is_own), "an old call may yet come to another node");
        }
    }

    #[test]
    fn entry_that_may_be_in_the_log_is_not_refused() {
        let waiters = Waiters::new(10, 1_000);
        let full = NodeError::DiskFull { node: "n1".into() };
        let mut receiver = waiters.add(SEED, 10).unwrap();
        propose(&waiters, 1);
        propose(&waiters, 1);
        waiters.refuse([SEED].into_iter(), &full);
        assert!(receiver.try_recv().is_err() && waiters.contains(SEED));
        waiters.refuse([SEED].into_iter(), &full);
        assert!(matches!(receiver.try_recv(), Ok(Err(NodeError::DiskFull { node })) if node == "n1"));
        assert!(!waiters.contains(SEED));
    }

    #[test]
    fn waiting_entries_and_bytes_are_limited() {
        let waiters = Waiters::new(2, 100);
        let one = waiters.add(SEED, 90);
        assert!(one.is_some() && waiters.add(Seed([8; 16]), 20).is_none());
        waiters.give_up(SEED);
        assert!(waiters.add(Seed([8; 16]), 20).is_some() && waiters.add(Seed([9; 16]), 20).is_some());
        assert!(waiters.add(SEED, 1).is_none());
    }
}
