//! Connects waiting clients with the outcomes of their log entries. Used by the service, the proposer and the apply
//! loop.
//!
//! Until an entry has an index, its seed identifies it. Every node applies every entry; the node whose client waits
//! finds the seed here, and answers with its own outcome.

mod admissions;

use std::{
    collections::HashMap,
    hash::{BuildHasherDefault, Hasher},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use replicator_machine::{Outcome, RequestRefusal};
use replicator_scheduler::{Amount, Backlog, Places};
use replicator_types::{Digest, DiskId, Epoch, Position, Seed, SessionId, is_planted};
use tokio::sync::{Notify, mpsc, oneshot};

use self::admissions::{AbandonedEntry, Admission, Place};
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
    /// How long the machine took for the entry.
    pub(crate) took: Duration,
}

/// An entry's outcome, or the reason why this node can't report one.
pub(crate) type EntryResult = Result<EntryOutcome, NodeError>;

/// Sends outcomes to a caller that waits for several entries. Each has the number that the caller gave its entry.
pub(crate) type OutcomesSender = Arc<mpsc::UnboundedSender<Vec<(u64, EntryResult)>>>;

/// Where to send an entry's outcome.
pub(crate) enum ReplyTo {
    /// Sends the outcome to a caller that waits for this entry only.
    One(oneshot::Sender<EntryResult>),
    /// Sends the outcome to a caller that waits for several entries, with this number.
    Many(OutcomesSender, u64),
}

impl ReplyTo {
    /// Sends the outcome. Fails only if the caller no longer waits.
    fn send(self, result: EntryResult) {
        match self {
            Self::One(reply) => drop(reply.send(result)),
            Self::Many(reply, number) => drop(reply.send(vec![(number, result)])),
        }
    }
}

struct EntryWaiter {
    reply: ReplyTo,
    place: Place,
    admission: Admission,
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
    request_places: Places,
    session_places: Places,
    answers: RequestMetrics,
    backlog: Backlog,
    /// How many of the `entries` wait for room in the log.
    held: usize,
    /// Proposed entries whose clients have given up. They may still be applied.
    abandoned: BySeed<AbandonedEntry>,
    /// When `abandoned` is next searched for entries that are lost.
    search_abandoned_at: Option<Instant>,
    /// Open sessions that nobody will use or close.
    orphans: Vec<SessionId>,
}

impl Waitlist {
    fn remove(&mut self, seed: Seed) -> Option<EntryWaiter> {
        let waiter = self.entries.remove(&seed)?;
        self.release_place(waiter.place);
        self.release(waiter.admission);
        let (held, waiting) = (self.held, self.entries.len());
        assert!(held <= waiting, "{held} requests are held, but only {waiting} entries wait");
        Some(waiter)
    }
}

/// The entries for which clients of this node wait. Limited in number and bytes.
pub(crate) struct Waiters {
    waiting: Mutex<Waitlist>,
    /// Tells the proposer that held requests may fit into the log now.
    room: Notify,
    has_orphans: Notify,
    /// Tells that the reply to a client of this node didn't fit the limit `kept_reply_bytes`.
    pub(crate) replies_full: Notify,
}

impl Waiters {
    pub(crate) fn new(entries_max: usize, bytes_max: usize) -> Self {
        let places = || Places::new(Amount { count: entries_max, bytes: bytes_max });
        let waiting =
            Mutex::new(Waitlist { request_places: places(), session_places: places(), ..Waitlist::default() });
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

    /// Starts waiting for as many of the first entries as the limits allow. Each has its size in bytes, and all are
    /// requests if there are several.
    pub(crate) fn add_all(
        &self,
        entries: impl Iterator<Item = (Seed, usize, EntryKind, ReplyTo)>,
        arrived_at: Instant,
    ) -> Added {
        let mut waiting = self.lock();
        waiting.advance(arrived_at);
        let mut added = Added { count: 0, admitted: 0 };
        for (seed, bytes, kind, reply) in entries {
            let Some(place) = waiting.take_place(kind, bytes) else { break };
            let admission = waiting.admit_or_hold(kind, arrived_at);
            if !matches!(admission, Admission::Held(_)) {
                assert_eq!(added.admitted, added.count, "the entry {seed} is admitted behind a held one");
                added.admitted += 1;
            }
            let waiter = EntryWaiter {
                reply,
                place,
                admission,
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
            added.count += 1;
        }
        added
    }

    /// Stops waiting for an entry. Returns whether it was sent to a primary, or None if it was answered or dropped
    /// already.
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

    /// Whether this node needs the outcome of any entry.
    pub(crate) fn has_any(&self) -> bool {
        let waiting = self.lock();
        !waiting.entries.is_empty() || !waiting.abandoned.is_empty()
    }

    /// Returns how many of the first entries no client waits for any more.
    pub(crate) fn count_finished(&self, seeds: impl Iterator<Item = Seed>) -> usize {
        let waiting = self.lock();
        seeds.take_while(|seed| !waiting.entries.contains_key(seed)).count()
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
                waiter.reply.send(Err(why.clone()));
            }
        }
    }

    /// Takes a batch of applied entries and finds those that clients wait for. Sends the outcomes to callers that wait
    /// for several entries, together; returns the others, to be sent.
    ///
    /// If an entry was refused, but a later copy of it might be accepted and may still come, its client goes on
    /// waiting. If that copy is most likely lost, the client is told that the outcome is unknown.
    #[must_use]
    pub(crate) fn complete(&self, applied: impl Iterator<Item = (Seed, EntryOutcome)>, now: Instant) -> Vec<Reply> {
        let mut waiting = self.lock();
        waiting.advance(now);
        let mut answers = Vec::new();
        for (seed, done) in applied {
            let is_transient = is_transient(&done.outcome);
            if is_transient
                && let Some(waiter) = waiting.entries.get_mut(&seed)
                && waiter.on_refused_copy(done.position.epoch)
            {
                continue; // The client goes on waiting for another copy of the entry.
            }
            let Some(waiter) = waiting.remove(seed) else {
                waiting.on_abandoned_applied(seed, &done);
                continue;
            };
            waiting.learn(waiter.admission, &done);
            if matches!(done.outcome, Outcome::Refused(RequestRefusal::RepliesFull { .. })) {
                self.replies_full.notify_one();
            }
            // Another copy may have been executed while the session was open, among entries that an image has replaced.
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

    /// Tells the client of an entry that this node has no outcome for it. Its session has the outcome, so the client
    /// asks again.
    pub(super) fn lose_outcome(&self, seed: Seed) {
        if let Some(waiter) = self.lock().remove(seed) {
            waiter.reply.send(Err(NodeError::OutcomeUnknown));
        }
    }

    pub(crate) fn set_execution_times(&self, ExecutionTimes { executed, queried, query_batches }: ExecutionTimes) {
        let answers = &mut self.lock().answers;
        (answers.executed, answers.queried, answers.query_batches) = (executed, queried, query_batches);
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
            let entries = std::mem::take(&mut waiting.entries);
            for waiter in entries.values() {
                waiting.release_place(waiter.place);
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
        | Outcome::FetchMarked { .. } | Outcome::FetchHoldSet
        | Outcome::FetchAnswered { .. } => false,
    }
}

#[cfg(test)]
#[path = "waiters_tests.rs"]
mod tests;
