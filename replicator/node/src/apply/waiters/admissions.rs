//! Admission control for waiters. Tracks which requests are charged to the [`Backlog`] (the admitted, unapplied work),
//! and which are held back. Also tracks entries whose clients have given up, because these entries still take execution
//! time, and may open sessions.

use std::{
    collections::BTreeMap,
    sync::MutexGuard,
    time::{Duration, Instant},
};

use replicator_machine::Outcome;
use replicator_scheduler::{Backlog, CallerId, Charge, MethodId, Slots, TimeUse};
use replicator_types::{Seed, SessionId};

use super::{EntryOutcome, EntryWaiter, Waiters, Waitlist};
use crate::error::NodeError;

/// The node reports overload if a request is held longer than this while the state machine is saturated. This isn't a
/// timeout.
const LONG_WAIT: Duration = Duration::from_millis(500);
/// An abandoned request counts as lost `REQUEST_LOST_AFTER + 2 * expected wait` after it was first sent. That only
/// releases its backlog charge, so a request that is merely late is unharmed.
const REQUEST_LOST_AFTER: Duration = Duration::from_secs(1);
/// Time after which any other abandoned entry counts as lost. It has no backlog charge, so it can be tracked through a
/// long outage.
const COMMAND_LOST_AFTER: Duration = Duration::from_secs(300);
/// Minimum interval between scans for lost entries.
const SEARCH_PERIOD: Duration = Duration::from_millis(250);
/// Maximum number of tracked abandoned entries, and of orphaned sessions. Untracked sessions stay open until they
/// expire.
const FOLLOWED_MAX: usize = 65_536;

/// Decides which limits apply to an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntryKind {
    /// An entry of the node itself or of an operator, such as a tick. No limit applies.
    Node,
    /// A client's command that opens, renews or closes a session or a login. Has its own slots, so requests can't crowd
    /// it out.
    Session,
    /// A client's request.
    Request(CallerId, MethodId),
}

/// The result of [`Waiters::add_all`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Added {
    /// Length of the prefix of the entries that got waiters.
    pub(crate) count: usize,
    /// Length of the prefix that may be proposed now. The remaining added entries are held until [`Admissions::admit`].
    pub(crate) admitted: usize,
}

/// An entry's admission state.
#[derive(Debug, Clone, Copy)]
pub(super) enum Admission {
    /// The entry isn't subject to admission control, because it isn't a request.
    Free,
    /// The request waits for capacity in the backlog. It has never been proposed.
    Held(MethodId),
    Charged(Charge),
}

pub(super) struct AbandonedEntry {
    admission: Admission,
    lost_at: Instant,
}

/// A waiter's slot in the limits on the number and size of waiting entries.
#[derive(Debug, Clone, Copy)]
pub(super) struct Slot {
    kind: EntryKind,
    /// The request's caller. Tracked only under contention: if requests were held, or the shared slots were exhausted.
    caller: Option<CallerId>,
    bytes: usize,
}

impl Waitlist {
    fn slots(&mut self, kind: EntryKind) -> Option<&mut Slots> {
        match kind {
            EntryKind::Node => None,
            EntryKind::Session => Some(&mut self.session_slots),
            EntryKind::Request(..) => Some(&mut self.request_slots),
        }
    }

    /// Allocates a slot for a new entry of size `bytes`. Returns `None` if no slot is available to its caller.
    pub(super) fn take_slot(&mut self, kind: EntryKind, bytes: usize) -> Option<Slot> {
        let is_busy = self.held > 0 || !self.request_slots.has_capacity(None, bytes);
        let caller = match kind {
            EntryKind::Request(caller, _) if is_busy => Some(caller),
            _ => None,
        };
        if let Some(slots) = self.slots(kind) {
            slots.has_capacity(caller, bytes).then(|| slots.take(caller, bytes))?;
        }
        Some(Slot { kind, caller, bytes })
    }

    pub(super) fn release_slot(&mut self, Slot { kind, caller, bytes }: Slot) {
        if let Some(slots) = self.slots(kind) {
            slots.release(caller, bytes);
        }
    }

    /// Admits a new entry. A request is held instead if the backlog is full, or if other requests are already held.
    pub(super) fn admit_or_hold(&mut self, kind: EntryKind, now: Instant) -> Admission {
        let EntryKind::Request(_, method) = kind else { return Admission::Free };
        if self.held == 0
            && let Some(charge) = self.backlog.admit(method, now)
        {
            return Admission::Charged(charge);
        }
        self.held += 1;
        Admission::Held(method)
    }

    pub(super) fn release(&mut self, admission: Admission) {
        match admission {
            Admission::Free => {}
            Admission::Held(method) => {
                assert!(self.held > 0, "a held request of {method:?} is released, but none is counted");
                self.held -= 1;
            }
            Admission::Charged(charge) => self.backlog.release(charge),
        }
    }

    /// Updates the backlog's cost estimates with an applied entry. The duration of a deduplicated retry is ignored.
    pub(super) fn learn(&mut self, admission: Admission, done: &EntryOutcome) {
        if let Admission::Charged(charge) = admission {
            let is_executed = matches!(done.outcome, Outcome::Executed { position, .. } if position == done.position);
            self.backlog.on_applied(charge, is_executed.then_some(done.took));
        }
    }

    /// Removes the waiter of a client that has given up. A proposed entry keeps its backlog charge: otherwise each
    /// timeout would admit another request, and the real backlog would grow without bound.
    pub(super) fn abandon(&mut self, seed: Seed) -> Option<EntryWaiter> {
        let waiter = self.entries.get_mut(&seed)?;
        if waiter.proposed > 0
            && let Some(sent_at) = waiter.sent_at
            && self.abandoned.len() < FOLLOWED_MAX
        {
            let admission = std::mem::replace(&mut waiter.admission, Admission::Free);
            let lost_after = match admission {
                Admission::Charged(_) => REQUEST_LOST_AFTER + 2 * self.backlog.wait_behind(0.0),
                _ => COMMAND_LOST_AFTER,
            };
            self.abandoned.insert(seed, AbandonedEntry { admission, lost_at: sent_at + lost_after });
        }
        self.remove(seed)
    }

    /// Handles an applied entry that has no waiter. If it was abandoned here, releases its charge, and marks a session
    /// that it opened as orphaned.
    #[inline]
    pub(super) fn on_abandoned_applied(&mut self, seed: Seed, done: &EntryOutcome) {
        if self.abandoned.is_empty() {
            return;
        }
        let Some(AbandonedEntry { admission, .. }) = self.abandoned.remove(&seed) else { return };
        self.release(admission);
        self.learn(admission, done);
        if let Outcome::SessionOpened { session, .. } = done.outcome {
            self.add_orphan(session);
        }
    }

    fn add_orphan(&mut self, session: SessionId) {
        if self.orphans.len() < FOLLOWED_MAX {
            self.orphans.push(session);
        }
    }

    /// Ages the backlog's measurements, and releases the abandoned entries that count as lost at `now`.
    pub(super) fn advance(&mut self, now: Instant) {
        self.backlog.advance(now);
        if self.abandoned.is_empty() || self.search_abandoned_at.is_some_and(|at| now < at) {
            return;
        }
        self.search_abandoned_at = Some(now + SEARCH_PERIOD);
        let lost: Vec<_> = self.abandoned.extract_if(|_, entry| entry.lost_at <= now).collect();
        lost.into_iter().for_each(|(_, entry)| self.release(entry.admission));
    }
}

/// A guard for admitting or rejecting held requests. Holds the lock of the [`Waiters`] until dropped.
pub(crate) struct Admissions<'a> {
    waiting: MutexGuard<'a, Waitlist>,
    now: Instant,
}

impl Admissions<'_> {
    pub(crate) fn backlog(&self) -> &Backlog {
        &self.waiting.backlog
    }

    /// Returns the number of held requests whose clients still wait.
    pub(crate) fn held(&self) -> usize {
        self.waiting.held
    }

    /// Whether a client still waits for the entry.
    pub(crate) fn contains(&self, seed: Seed) -> bool {
        self.waiting.entries.contains_key(&seed)
    }

    /// Admits a held request, so that it may be proposed. Returns false if the backlog is full, and true also if the
    /// request is no longer held.
    pub(crate) fn admit(&mut self, seed: Seed) -> bool {
        let Waitlist { entries, backlog, held, .. } = &mut *self.waiting;
        let Some(waiter) = entries.get_mut(&seed) else { return true };
        let Admission::Held(method) = waiter.admission else { return true };
        let Some(charge) = backlog.admit(method, self.now) else { return false };
        assert_eq!(waiter.proposed, 0, "the request {seed} was proposed before its admission (14)");
        waiter.admission = Admission::Charged(charge);
        *held -= 1;
        if backlog.is_saturated(self.now) && self.now.saturating_duration_since(waiter.arrived_at) > LONG_WAIT {
            backlog.note_overload(self.now);
        }
        true
    }

    /// Rejects a held request because of overload, and tells its client to retry after `retry_after`.
    pub(crate) fn refuse(&mut self, seed: Seed, retry_after: Duration) {
        let Some(waiter) = self.waiting.remove(seed) else { return };
        assert_eq!(waiter.proposed, 0, "the held request {seed} was proposed (14)");
        self.waiting.backlog.note_overload(self.now);
        waiter.reply.send(Err(NodeError::busy(retry_after)));
    }
}

impl Waiters {
    pub(crate) fn admissions(&self, now: Instant) -> Admissions<'_> {
        let mut waiting = self.lock();
        waiting.advance(now);
        Admissions { waiting, now }
    }

    /// Completes when entries were applied while requests are held.
    pub(crate) async fn wait_for_capacity(&self) {
        self.room.notified().await;
    }

    /// Records that the state machine starts to apply a batch of committed entries.
    pub(crate) fn begin_batch(&self, now: Instant) {
        self.lock().backlog.begin_batch(now);
    }

    pub(crate) fn end_batch(&self) {
        self.lock().backlog.end_batch();
    }

    /// Returns the overload error for an entry that wasn't proposed in time, or `None` if the state machine isn't busy.
    pub(crate) fn blame_machine(&self, now: Instant) -> Option<NodeError> {
        let backlog = &mut self.lock().backlog;
        backlog.is_busy(now).then(|| {
            backlog.note_overload(now);
            NodeError::busy(backlog.wait_behind(0.0))
        })
    }

    /// Returns true if admitted requests are waiting but no entries are committed, for example while a disk hangs.
    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        self.lock().backlog.is_stalled(now)
    }

    /// Returns the breakdown of the state machine's time, and the number of held requests per method.
    pub(crate) fn time_use(&self, now: Instant) -> (TimeUse, BTreeMap<MethodId, u64>) {
        let waiting = self.lock();
        let mut held = BTreeMap::new();
        for waiter in waiting.entries.values() {
            if let Admission::Held(method) = waiter.admission {
                *held.entry(method).or_default() += 1;
            }
        }
        assert_eq!(held.values().sum::<u64>(), waiting.held as u64, "the count of held requests is wrong");
        (waiting.backlog.time_use(now), held)
    }

    /// Resets the per-method cost estimates. Call this when another module becomes active.
    pub(crate) fn forget_methods(&self) {
        self.lock().backlog.forget_methods();
    }

    /// Queues an open session that no client will use or close, so that this node closes it.
    pub(crate) fn add_orphan(&self, session: SessionId) {
        self.lock().add_orphan(session);
        self.has_orphans.notify_one();
    }

    /// Waits until there are orphaned sessions, and dequeues up to `max` of them.
    pub(crate) async fn take_orphans(&self, max: usize) -> Vec<SessionId> {
        loop {
            {
                let orphans = &mut self.lock().orphans;
                if !orphans.is_empty() {
                    return orphans.split_off(orphans.len().saturating_sub(max));
                }
            }
            self.has_orphans.notified().await;
        }
    }
}
