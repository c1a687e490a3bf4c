//! Matches waiting clients with the outcomes of their log entries. Shared by request handlers, the proposer and the
//! apply loop.
//!
//! Waiters are keyed by the entry's random seed, because its log index isn't known in advance. Every replica applies
//! every entry, and the replica that has the waiter responds with its own outcome. Retries may put several *copies* of
//! an entry into the log.

mod admissions;

use std::{
    collections::HashMap,
    hash::{BuildHasherDefault, Hasher},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use replicator_machine::{Outcome, RequestRefusal};
use replicator_scheduler::{Amount, Backlog, Slots};
use replicator_types::{Digest, DiskId, Epoch, Position, Seed, SessionId, is_planted};
use tokio::sync::{Notify, mpsc, oneshot};

use self::admissions::{AbandonedEntry, Admission, Slot};
pub(crate) use self::admissions::{Added, Admissions, EntryKind};
use super::{
    latency::{ExecutionTimes, RequestMetrics},
    replies::Reply,
};
use crate::error::NodeError;

/// The outcome of an entry on this replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EntryOutcome {
    pub(crate) position: Position,
    pub(crate) outcome: Outcome,
    /// The running digest after the entry, which covers all outcomes so far and is equal on all replicas.
    pub(crate) digest: Digest,
    /// The entry's execution time.
    pub(crate) took: Duration,
}

/// An entry's outcome, or the reason why this node can't report one.
pub(crate) type EntryResult = Result<EntryOutcome, NodeError>;

/// Sends outcomes to a pipelining caller, each tagged with the caller's number for the entry.
pub(crate) type OutcomesSender = Arc<mpsc::UnboundedSender<Vec<(u64, EntryResult)>>>;

/// Where to send an entry's outcome.
pub(crate) enum ReplyTo {
    /// A caller that waits for this entry only.
    One(oneshot::Sender<EntryResult>),
    /// A pipelining caller, and its number for this entry.
    Many(OutcomesSender, u64),
}

impl ReplyTo {
    /// Sends `result`, or discards it if the caller is gone.
    fn send(self, result: EntryResult) {
        match self {
            Self::One(reply) => drop(reply.send(result)),
            Self::Many(reply, number) => drop(reply.send(vec![(number, result)])),
        }
    }
}

struct EntryWaiter {
    reply: ReplyTo,
    slot: Slot,
    admission: Admission,
    /// Number of copies of the entry sent to any primary, minus those known to be rejected. While this is nonzero, the
    /// entry may execute even if no outcome arrives (safety rule 14).
    proposed: u32,
    /// The primary that the entry was last sent to.
    primary: Option<DiskId>,
    /// The epoch in which the first of `copies` was sent.
    since_epoch: Epoch,
    /// How often the entry was sent to `primary` since `since_epoch`, minus the known rejections.
    copies: u32,
    /// Whether `primary` is this node.
    is_local: bool,
    /// True if a copy was forwarded to a remote primary before `primary`. That copy can still reach the log, if it is
    /// delayed until its recipient regains leadership.
    may_have_strays: bool,
    arrived_at: Instant,
    /// When the entry was first sent to a primary.
    sent_at: Option<Instant>,
}

impl EntryWaiter {
    fn propose(&mut self, primary: DiskId, is_local: bool, epoch: Epoch) {
        self.proposed = self.proposed.saturating_add(1);
        // Restart the count for a new primary, or a new epoch of this node's leadership. Copies proposed locally in an
        // earlier epoch can no longer be appended, but forwarded copies can.
        if self.primary != Some(primary) || is_local && epoch > self.since_epoch {
            self.may_have_strays |= self.copies > 0 && !self.is_local;
            (self.primary, self.is_local, self.since_epoch, self.copies) = (Some(primary), is_local, epoch, 0);
        }
        self.copies = self.copies.saturating_add(1);
    }

    fn undo_proposal(&mut self) {
        self.proposed = self.proposed.saturating_sub(1);
        self.copies = self.copies.saturating_sub(1);
    }

    /// Records that the state machine has rejected a copy of the entry, logged in epoch `refused`. Returns true if
    /// another copy is still expected. Once the log has a copy from the latest primary, all copies that earlier
    /// primaries appended precede it or are lost.
    fn on_rejected_copy(&mut self, refused: Epoch) -> bool {
        let is_from_latest_primary = refused >= self.since_epoch;
        let expects_another_copy = self.proposed > 1 && (self.copies > 1 || !is_from_latest_primary);
        if expects_another_copy {
            self.proposed -= 1;
            self.copies -= u32::from(is_from_latest_primary);
        }
        expects_another_copy
    }
}

/// Uses the last 8 bytes of a seed as its hash, since seeds are random.
#[derive(Default)]
struct SeedHasher(u64);

type BySeed<T> = HashMap<Seed, T, BuildHasherDefault<SeedHasher>>;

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
    request_slots: Slots,
    session_slots: Slots,
    answers: RequestMetrics,
    backlog: Backlog,
    /// Number of `entries` that admission control holds back.
    held: usize,
    /// Proposed entries whose clients have given up. They may still be applied.
    abandoned: BySeed<AbandonedEntry>,
    /// When `abandoned` is next scanned for lost entries.
    search_abandoned_at: Option<Instant>,
    /// Open sessions that no client will use or close.
    orphans: Vec<SessionId>,
}

impl Waitlist {
    fn remove(&mut self, seed: Seed) -> Option<EntryWaiter> {
        let waiter = self.entries.remove(&seed)?;
        self.release_slot(waiter.slot);
        self.release(waiter.admission);
        let (held, waiting) = (self.held, self.entries.len());
        assert!(held <= waiting, "{held} requests are held, but only {waiting} entries wait");
        Some(waiter)
    }
}

/// The entries whose outcomes this node awaits. Clients' entries are limited in number and bytes.
pub(crate) struct Waiters {
    waiting: Mutex<Waitlist>,
    /// Wakes the proposer when held requests may have become admissible.
    room: Notify,
    has_orphans: Notify,
    /// Notified when a local client's request is rejected because its reply exceeds the `kept_reply_bytes` limit.
    pub(crate) replies_full: Notify,
}

impl Waiters {
    pub(crate) fn new(entries_max: usize, bytes_max: usize) -> Self {
        let slots = || Slots::new(Amount { count: entries_max, bytes: bytes_max });
        let waiting = Mutex::new(Waitlist { request_slots: slots(), session_slots: slots(), ..Waitlist::default() });
        Self { waiting, room: Notify::new(), has_orphans: Notify::new(), replies_full: Notify::new() }
    }

    fn lock(&self) -> MutexGuard<'_, Waitlist> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts waiting for a session's command of `bytes` bytes. Returns None if the limits are reached.
    #[cfg(test)]
    pub(crate) fn add(&self, seed: Seed, bytes: usize) -> Option<oneshot::Receiver<EntryResult>> {
        let (done, receiver) = oneshot::channel();
        let entry = (seed, bytes, EntryKind::Session, ReplyTo::One(done));
        (self.add_all([entry].into_iter(), Instant::now()).count == 1).then_some(receiver)
    }

    /// Registers waiters for the longest prefix of `entries` that fits the limits. The `usize` is an entry's size in
    /// bytes. If there are several entries, all must be requests.
    pub(crate) fn add_all(
        &self,
        entries: impl Iterator<Item = (Seed, usize, EntryKind, ReplyTo)>,
        arrived_at: Instant,
    ) -> Added {
        let mut waiting = self.lock();
        waiting.advance(arrived_at);
        let mut added = Added { count: 0, admitted: 0 };
        for (seed, bytes, kind, reply) in entries {
            let Some(slot) = waiting.take_slot(kind, bytes) else { break };
            let admission = waiting.admit_or_hold(kind, arrived_at);
            if !matches!(admission, Admission::Held(_)) {
                assert_eq!(added.admitted, added.count, "the entry {seed} is admitted behind a held one");
                added.admitted += 1;
            }
            let waiter = EntryWaiter {
                reply,
                slot,
                admission,
                proposed: 0,
                primary: None,
                since_epoch: Epoch(0),
                copies: 0,
                is_local: false,
                may_have_strays: false,
                arrived_at,
                sent_at: None,
            };
            waiting.entries.insert(seed, waiter);
            added.count += 1;
        }
        added
    }

    /// Removes an entry's waiter. Returns whether a primary may have the entry, or `None` if the waiter is already
    /// gone.
    pub(crate) fn give_up(&self, seed: Seed) -> Option<bool> {
        let mut waiting = self.lock();
        let waiter = waiting.abandon(seed)?;
        waiting.answers.late += 1;
        Some(waiter.proposed > 0)
    }

    pub(crate) fn give_up_all(&self, seeds: impl Iterator<Item = Seed>) {
        let mut waiting = self.lock();
        seeds.for_each(|seed| drop(waiting.abandon(seed)));
    }

    /// Returns true if any entry has a waiter, or is abandoned but still tracked.
    pub(crate) fn has_any(&self) -> bool {
        let waiting = self.lock();
        !waiting.entries.is_empty() || !waiting.abandoned.is_empty()
    }

    /// Returns the length of the prefix of `seeds` that has no waiters.
    pub(crate) fn count_finished(&self, seeds: impl Iterator<Item = Seed>) -> usize {
        let waiting = self.lock();
        seeds.take_while(|seed| !waiting.entries.contains_key(seed)).count()
    }

    /// Whether a client still waits for the entry.
    pub(crate) fn contains(&self, seed: Seed) -> bool {
        self.lock().entries.contains_key(&seed)
    }

    /// Records that the entries are being sent to `to`, the primary of `epoch`, which is this node if `is_local`.
    /// Returns, for each seed, whether it still has a waiter.
    pub(crate) fn mark_proposed(
        &self,
        to: DiskId,
        is_local: bool,
        epoch: Epoch,
        seeds: impl Iterator<Item = Seed>,
    ) -> Vec<bool> {
        let now = Instant::now();
        let mut waiting = self.lock();
        seeds
            .map(|seed| match waiting.entries.get_mut(&seed) {
                Some(waiter) => {
                    waiter.sent_at.get_or_insert(now);
                    waiter.propose(to, is_local, epoch);
                    true
                }
                None => false,
            })
            .collect()
    }

    /// Undoes one [`Self::mark_proposed`], for entries that the primary has rejected.
    pub(crate) fn unmark_proposed(&self, seeds: impl Iterator<Item = Seed>) {
        let mut waiting = self.lock();
        for seed in seeds {
            if let Some(waiter) = waiting.entries.get_mut(&seed) {
                waiter.undo_proposal();
            }
        }
    }

    /// Like [`Self::unmark_proposed`], but also fails each waiter with `why`, unless an earlier copy of its entry may
    /// still execute.
    pub(crate) fn refuse(&self, seeds: impl Iterator<Item = Seed>, why: &NodeError) {
        let mut waiting = self.lock();
        for seed in seeds {
            let Some(waiter) = waiting.entries.get_mut(&seed) else { continue };
            waiter.undo_proposal();
            if waiter.proposed > 0 {
                continue;
            }
            if let Some(waiter) = waiting.remove(seed) {
                waiter.reply.send(Err(why.clone()));
            }
        }
    }

    /// Removes the waiters of the `applied` entries, and returns the replies for the caller to send. Consecutive
    /// outcomes for one pipeline share a reply.
    ///
    /// After a transient rejection, a waiter stays if another copy of its entry is expected. If another copy is
    /// unlikely but possible, the client immediately gets [`NodeError::OutcomeUnknown`] (safety rule 14).
    #[must_use]
    pub(crate) fn complete(&self, applied: impl Iterator<Item = (Seed, EntryOutcome)>, now: Instant) -> Vec<Reply> {
        let mut waiting = self.lock();
        waiting.advance(now);
        let mut answers = Vec::new();
        for (seed, done) in applied {
            let is_transient = is_transient(&done.outcome);
            if is_transient
                && let Some(waiter) = waiting.entries.get_mut(&seed)
                && waiter.on_rejected_copy(done.position.epoch)
            {
                continue; // Keep waiting for the other copy.
            }
            let Some(waiter) = waiting.remove(seed) else {
                waiting.on_abandoned_applied(seed, &done);
                continue;
            };
            waiting.learn(waiter.admission, &done);
            if matches!(done.outcome, Outcome::Refused(RequestRefusal::RepliesFull { .. })) {
                self.replies_full.notify_one();
            }
            // To be safe, assume that another copy executed before the session expired, among entries that an image has
            // replaced.
            let has_lost_session = matches!(done.outcome, Outcome::Refused(RequestRefusal::SessionExpired));
            if waiter.proposed > 1 && (has_lost_session || is_transient && waiter.may_have_strays) {
                waiter.reply.send(Err(NodeError::OutcomeUnknown));
                continue;
            }
            waiting.answers.count(&done.outcome, waiter.arrived_at, waiter.sent_at.unwrap_or(now), now);
            match waiter.reply {
                ReplyTo::One(reply) => answers.push(Reply::Outcome(reply, done)),
                ReplyTo::Many(sender, number) => match answers.last_mut() {
                    Some(Reply::Pipelined(last, outcomes)) if Arc::ptr_eq(last, &sender) => {
                        outcomes.push((number, Ok(done)))
                    }
                    _ => answers.push(Reply::Pipelined(sender, vec![(number, Ok(done))])),
                },
            }
        }
        let (executed, queried) = (waiting.answers.executed.sum, waiting.answers.query_batches);
        waiting.backlog.on_results(now, executed, queried);
        let (has_held, has_orphans) = (waiting.held > 0, !waiting.orphans.is_empty());
        drop(waiting);
        if has_held {
            self.room.notify_one();
        }
        if has_orphans {
            self.has_orphans.notify_one();
        }
        answers
    }

    /// Fails an entry's waiter with [`NodeError::OutcomeUnknown`]. The client's retry gets the outcome from the session
    /// table.
    pub(super) fn lose_outcome(&self, seed: Seed) {
        if let Some(waiter) = self.lock().remove(seed) {
            waiter.reply.send(Err(NodeError::OutcomeUnknown));
        }
    }

    pub(crate) fn set_execution_times(&self, times: ExecutionTimes) {
        let answers = &mut self.lock().answers;
        (answers.executed, answers.queried) = (times.executed, times.queried);
        (answers.query_batches, answers.query_cores) = (times.query_batches, times.query_cores);
    }

    /// Returns the cumulative request metrics.
    pub(crate) fn answers(&self) -> RequestMetrics {
        self.lock().answers
    }

    /// Fails all waiters with [`NodeError::OutcomeUnknown`], so that their clients retry. For when this replica can't
    /// report outcomes, such as after a halt.
    pub(crate) fn clear(&self) {
        let entries = {
            let mut waiting = self.lock();
            let entries = std::mem::take(&mut waiting.entries);
            for waiter in entries.values() {
                waiting.release_slot(waiter.slot);
                waiting.release(waiter.admission);
            }
            assert_eq!(waiting.held, 0, "requests are held without a waiter");
            entries
        };
        for waiter in entries.into_values() {
            waiter.reply.send(Err(NodeError::OutcomeUnknown));
        }
    }
}

/// Returns true if `outcome` is a rejection, but a later copy of the entry may still be accepted. The match is
/// exhaustive on purpose: a misclassified variant could wrongly tell a client "no effect" (safety rule 14).
fn is_transient(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Refused(refusal) => match refusal {
            RequestRefusal::RepliesFull { .. } => !is_planted("refused-but-executed"),
            // Later entries may fill the gap, free capacity, raise the limit or be the genesis. A session id depends on
            // the copy's log index.
            RequestRefusal::Gap { .. }
            | RequestRefusal::WindowFull { .. }
            | RequestRefusal::SessionsFull { .. }
            | RequestRefusal::TooLarge { .. }
            | RequestRefusal::NoGenesis
            | RequestRefusal::SessionIdTaken => true,
            // Permanent: a used sequence number, an ended session or lineage, and the genesis can't be undone.
            RequestRefusal::Stale { .. }
            | RequestRefusal::Reused { .. }
            | RequestRefusal::SessionExpired
            | RequestRefusal::LineageMismatch
            | RequestRefusal::SecondGenesis => false,
        },
        // The state machine remembers the seed of a rejected activation or limit change, and rejects later copies.
        // Changing the wasm engine takes a restart of all nodes, which no copy survives.
        Outcome::ActivationRefused(_)
        | Outcome::LimitsRefused(_)
        | Outcome::UpgradeRefused { .. }
        // The remaining outcomes aren't rejections.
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
        | Outcome::AppConfigSet
        | Outcome::Erased
        | Outcome::LoggedIn
        | Outcome::LoggedOut { .. }
        | Outcome::FetchMarked { .. } | Outcome::FetchHoldSet
        | Outcome::FetchAnswered { .. } => false,
    }
}

#[cfg(test)]
#[path = "waiters_tests.rs"]
mod tests;
