//! Keeps the [`Backlog`] in step with the waiters: which requests are in the log, and which are held back. Also follows
//! entries whose clients have given up, because they take the machine's time too, and may open sessions.

use std::{
    collections::BTreeMap,
    sync::MutexGuard,
    time::{Duration, Instant},
};

use replicator_machine::Outcome;
use replicator_scheduler::{Backlog, CallerId, Charge, MethodId, Places, TimeUse};
use replicator_types::{Seed, SessionId};

use super::{EntryOutcome, EntryWaiter, Waiters, Waitlist};
use crate::error::NodeError;

/// A held request that waits longer than this for a busy machine shows that the node is overloaded. It ends no wait.
const LONG_WAIT: Duration = Duration::from_millis(500);
/// An abandoned request counts as lost if it isn't applied this long after it was expected to be. That only frees
/// its room in the backlog, so a request that is just late comes to no harm.
const REQUEST_LOST_AFTER: Duration = Duration::from_secs(1);
/// The same for a command of a session. It takes no room in the backlog, so it can be followed through a long outage.
const COMMAND_LOST_AFTER: Duration = Duration::from_secs(300);
/// The time between two searches for lost entries.
const SEARCH_PERIOD: Duration = Duration::from_millis(250);
/// The most abandoned commands that are followed, and the most orphans. Further sessions stay until they expire.
const FOLLOWED_MAX: usize = 65_536;

/// Decides which limits apply to an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntryKind {
    /// An entry of the node itself or of an operator, such as a tick. No limit applies.
    Node,
    /// A client's command that begins, extends or ends a session or a login. Requests never delay or displace it.
    Session,
    /// A client's request.
    Request(CallerId, MethodId),
}

/// The result of [`Waiters::add_all`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Added {
    /// How many of the first entries have a waiter now.
    pub(crate) count: usize,
    /// How many of the first entries may be proposed. The others are held, and need [`Admissions::admit`].
    pub(crate) admitted: usize,
}

/// An entry's relation to the backlog.
#[derive(Debug, Clone, Copy)]
pub(super) enum Admission {
    /// The entry is no request, and doesn't count.
    Free,
    /// The request waits for room in the log. It was never proposed.
    Held(MethodId),
    Charged(Charge),
}

pub(super) struct AbandonedEntry {
    admission: Admission,
    lost_at: Instant,
}

/// The place that an entry has taken.
#[derive(Debug, Clone, Copy)]
pub(super) struct Place {
    kind: EntryKind,
    /// The caller of a request, if other requests were held or had taken the common places.
    caller: Option<CallerId>,
    bytes: usize,
}

impl Waitlist {
    fn places(&mut self, kind: EntryKind) -> Option<&mut Places> {
        match kind {
            EntryKind::Node => None,
            EntryKind::Session => Some(&mut self.session_places),
            EntryKind::Request(..) => Some(&mut self.request_places),
        }
    }

    /// Takes a place for a new entry. None if there is none for its caller.
    pub(super) fn take_place(&mut self, kind: EntryKind, bytes: usize) -> Option<Place> {
        let is_busy = self.held > 0 || !self.request_places.has_room(None, bytes);
        let caller = match kind {
            EntryKind::Request(caller, _) if is_busy => Some(caller),
            _ => None,
        };
        if let Some(places) = self.places(kind) {
            places.has_room(caller, bytes).then(|| places.take(caller, bytes))?;
        }
        Some(Place { kind, caller, bytes })
    }

    pub(super) fn release_place(&mut self, Place { kind, caller, bytes }: Place) {
        if let Some(places) = self.places(kind) {
            places.release(caller, bytes);
        }
    }

    /// Admits a new entry, unless the backlog is full or other requests are held.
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

    /// Learns the cost of an applied entry.
    pub(super) fn learn(&mut self, admission: Admission, done: &EntryOutcome) {
        if let Admission::Charged(charge) = admission {
            let is_executed = matches!(done.outcome, Outcome::Executed { position, .. } if position == done.position);
            self.backlog.on_applied(charge, is_executed.then_some(done.took));
        }
    }

    /// Removes the waiter of a client that gives up. A proposed entry keeps its part of the backlog: otherwise each
    /// request that times out would make room for another, and the backlog would grow without a limit.
    pub(super) fn abandon(&mut self, seed: Seed) -> Option<EntryWaiter> {
        let waiter = self.entries.get_mut(&seed)?;
        if waiter.proposed > 0
            && let Some(sent_at) = waiter.sent_at
            && self.abandoned.len() < FOLLOWED_MAX
        {
            let admission = std::mem::replace(&mut waiter.admission, Admission::Free);
            let patience = match admission {
                Admission::Charged(_) => REQUEST_LOST_AFTER + 2 * self.backlog.wait_behind(0.0),
                _ => COMMAND_LOST_AFTER,
            };
            self.abandoned.insert(seed, AbandonedEntry { admission, lost_at: sent_at + patience });
        }
        self.remove(seed)
    }

    /// Handles an applied entry without a waiter, which may have been abandoned here.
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

    /// Lets time pass: forgets old measurements, and abandoned entries that never reached the log.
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

/// Decides about held requests. It locks the waiters for as long as it exists.
pub(crate) struct Admissions<'a> {
    waiting: MutexGuard<'a, Waitlist>,
    now: Instant,
}

impl Admissions<'_> {
    pub(crate) fn backlog(&self) -> &Backlog {
        &self.waiting.backlog
    }

    /// How many held requests still have a client.
    pub(crate) fn held(&self) -> usize {
        self.waiting.held
    }

    /// Whether a client still waits for the entry.
    pub(crate) fn contains(&self, seed: Seed) -> bool {
        self.waiting.entries.contains_key(&seed)
    }

    /// Admits a held request to the log. Returns false if there is no room for it.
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

    /// Refuses a held request, because the machine is busy for about `retry_after`.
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
    pub(crate) async fn wait_for_room(&self) {
        self.room.notified().await;
    }

    /// Records that the machine begins to apply committed entries.
    pub(crate) fn begin_batch(&self, now: Instant) {
        self.lock().backlog.begin_batch(now);
    }

    pub(crate) fn end_batch(&self) {
        self.lock().backlog.end_batch();
    }

    /// Returns the error for an entry that wasn't proposed in time, if the machine is the reason.
    pub(crate) fn blame_machine(&self, now: Instant) -> Option<NodeError> {
        let backlog = &mut self.lock().backlog;
        backlog.is_busy(now).then(|| {
            backlog.note_overload(now);
            NodeError::busy(backlog.wait_behind(0.0))
        })
    }

    /// Whether requests pile up because nothing is committed, for example while a disk hangs.
    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        self.lock().backlog.is_stalled(now)
    }

    /// Returns how the machine's time is used, and how many requests of each method are held.
    pub(crate) fn time_use(&self, now: Instant) -> (TimeUse, BTreeMap<MethodId, u64>) {
        let waiting = self.lock();
        let mut held = BTreeMap::new();
        for waiter in waiting.entries.values() {
            if let Admission::Held(method) = waiter.admission {
                *held.entry(method).or_default() += 1;
            }
        }
        (waiting.backlog.time_use(now), held)
    }

    /// Forgets what was learned about the methods, because another module is active.
    pub(crate) fn forget_methods(&self) {
        self.lock().backlog.forget_methods();
    }

    /// Adds an open session that nobody will use or close.
    pub(crate) fn add_orphan(&self, session: SessionId) {
        self.lock().add_orphan(session);
        self.has_orphans.notify_one();
    }

    /// Waits for orphans, and returns at most `max`.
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
