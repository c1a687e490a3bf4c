//! The events that wait for one subscriber. All subscribers of an event share it, and the texts that are made of it.

use std::{
    borrow::Cow,
    collections::VecDeque,
    mem,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};

use replicator_environment::{HeldMemory, MemoryFull};
use replicator_machine::{Push, PushCursor};
use tokio::{sync::Notify, time::Instant};

/// How many pushes may be queued for one subscriber, and how many bytes they may have. A single push may be larger.
pub(super) const BACKLOG_MAX: usize = 1_024;
pub(super) const BACKLOG_BYTES_MAX: usize = 4 << 20;
/// What a queued push needs besides its payload.
const PUSH_BYTES: usize = 256;
/// After a subscriber has got events, it rests for this long for each subscriber that their log entry has reached. That
/// is a few times the cost of a write to a connection. So a busy topic leaves most of the thread to other callers, and
/// its events leave together.
const REST_PER_LISTENER: Duration = Duration::from_micros(40);
/// Shorter rests are left out, because timers aren't finer.
const REST_MIN: Duration = Duration::from_millis(1);
const REST_MAX: Duration = Duration::from_millis(100);
/// A rest ends early when the queue has reached this fraction (1/`URGENT_PART`) of its limits.
const URGENT_PART: usize = 4;

/// A push on its way to subscribers.
#[derive(Debug)]
pub struct SubscriptionEvent {
    /// The position of a push from a log entry, by which it can be requested again. None for a push from a query, which
    /// is delivered at most once.
    pub cursor: Option<PushCursor>,
    pub push: Push,
    texts: [OnceLock<String>; Self::FORMS],
    /// Counts the push and its texts as clients' memory, once for all subscribers.
    memory: HeldMemory,
}

impl SubscriptionEvent {
    /// In how many forms of text an event can be kept.
    pub const FORMS: usize = 2;

    pub(super) fn new(cursor: Option<PushCursor>, push: &Push, memory: &HeldMemory) -> Result<Arc<Self>, MemoryFull> {
        let memory = memory.hold_more(PUSH_BYTES + push.payload.len())?;
        Ok(Arc::new(Self { cursor, push: push.clone(), texts: Default::default(), memory }))
    }

    /// Returns the event as text in the form with this number, which is below [`Self::FORMS`]. The first subscriber
    /// that needs the text writes it for all, if there is memory to keep it.
    pub fn text(&self, form: usize, write: impl FnOnce() -> String) -> Cow<'_, str> {
        if let Some(text) = self.texts[form].get() {
            return text.into();
        }
        let text = write();
        match self.memory.grow(text.capacity()) {
            Ok(()) => self.texts[form].get_or_init(|| text).into(),
            Err(MemoryFull) => text.into(),
        }
    }
}

/// The queue between the hub and one subscriber.
#[derive(Default)]
pub(super) struct Queue {
    backlog: Mutex<Backlog>,
    /// Notified when the queue is no longer empty, or has ended.
    filled: Notify,
    /// Notified when the subscriber must end its rest.
    urgent: Notify,
}

#[derive(Default)]
struct Backlog {
    events: VecDeque<Arc<SubscriptionEvent>>,
    /// The size of the events' payloads.
    bytes: usize,
    /// The most subscribers that one log entry or query has reached, among those since the last rest.
    audience: usize,
    /// Whether no more events are added, because one was left out or the subscriber has gone.
    has_ended: bool,
}

impl Backlog {
    /// Whether a push of `bytes` fits into a fraction (1/`part`) of the limits.
    fn fits(&self, bytes: usize, part: usize) -> bool {
        self.events.len() < BACKLOG_MAX / part && self.bytes + bytes <= BACKLOG_BYTES_MAX / part
    }
}

impl Queue {
    /// Queues an event of an entry or query that reaches `audience` subscribers. Returns false if the queue has ended,
    /// or would exceed a fraction (1/`part`) of its limits.
    pub(super) fn add(&self, event: &Arc<SubscriptionEvent>, audience: usize, part: usize) -> bool {
        let (mut backlog, bytes) = (self.lock(), event.push.payload.len());
        let was_empty = backlog.events.is_empty();
        if backlog.has_ended || !(was_empty || backlog.fits(bytes, part)) {
            return false;
        }
        let is_urgent = !backlog.fits(bytes, URGENT_PART);
        backlog.events.push_back(event.clone());
        backlog.bytes += bytes;
        backlog.audience = backlog.audience.max(audience);
        drop(backlog);
        if was_empty {
            self.filled.notify_one();
        }
        if is_urgent {
            self.urgent.notify_one();
        }
        true
    }

    /// Refuses all further events, so that there is no gap. The subscriber still gets those in the queue.
    pub(super) fn end(&self) {
        self.lock().has_ended = true;
        self.filled.notify_one();
    }

    pub(super) fn has_ended(&self) -> bool {
        self.lock().has_ended
    }

    fn lock(&self) -> MutexGuard<'_, Backlog> {
        self.backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A subscriber's end of its queue.
pub struct Subscription {
    /// The subscription covers everything after this cursor.
    pub from: PushCursor,
    /// When the subscription ends, everything up to this cursor was examined: subscribe again after this cursor or the
    /// last push, whichever is later.
    pub scanned: PushCursor,
    pub(super) queue: Arc<Queue>,
    rest_until: Option<Instant>,
}

impl Subscription {
    /// How many bytes of pushes may wait for one subscriber, unless a single push is larger.
    pub const BACKLOG_BYTES_MAX: usize = BACKLOG_BYTES_MAX;

    pub(super) fn new(from: PushCursor) -> Self {
        Self { from, scanned: from, queue: Arc::default(), rest_until: None }
    }

    /// Takes the waiting events, up to the first one with which their payloads reach `bytes_max`. None if the
    /// subscription has ended: the subscriber fell too far behind, or not all retained pushes fitted at once.
    pub fn take(&mut self, bytes_max: usize) -> Option<Vec<Arc<SubscriptionEvent>>> {
        let mut backlog = self.queue.lock();
        if backlog.events.is_empty() {
            return (!backlog.has_ended).then(Vec::new);
        }
        let (mut count, mut bytes) = (0, 0);
        while count < backlog.events.len() && bytes < bytes_max {
            bytes += backlog.events[count].push.payload.len();
            count += 1;
        }
        backlog.bytes -= bytes;
        let later = backlog.events.split_off(count);
        if later.is_empty() {
            assert_eq!(backlog.bytes, 0, "a subscriber's backlog has bytes without events");
        }
        let rest = REST_PER_LISTENER.saturating_mul(mem::take(&mut backlog.audience) as u32);
        if rest >= REST_MIN {
            self.rest_until = Some(Instant::now() + rest.min(REST_MAX));
        }
        Some(mem::replace(&mut backlog.events, later).into())
    }

    /// Waits until [`Self::take`] should be called again. Call it only after that has returned no events.
    ///
    /// Cancel safe.
    pub async fn ready(&mut self) {
        if let Some(rest_until) = self.rest_until {
            let _ = tokio::time::timeout_at(rest_until, self.queue.urgent.notified()).await;
            self.rest_until = None;
        }
        self.queue.filled.notified().await;
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        *self.queue.lock() = Backlog { has_ended: true, ..Backlog::default() };
    }
}
