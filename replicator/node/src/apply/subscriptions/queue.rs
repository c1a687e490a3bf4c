//! The bounded event queue of one subscriber. An event and its cached text encodings are shared by all its subscribers.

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

/// Maximum number of queued events per subscriber. `BACKLOG_BYTES_MAX` limits their payloads, but an empty queue
/// accepts an event of any size.
pub(super) const BACKLOG_MAX: usize = 1_024;
pub(super) const BACKLOG_BYTES_MAX: usize = 4 << 20;
/// Estimated memory overhead of an event, excluding its payload.
const PUSH_BYTES: usize = 256;
/// After taking events, a subscriber pauses for `REST_PER_LISTENER * audience`. The constant is a few times the cost of
/// a socket write, so a topic with high fan-out leaves most of the thread to other callers, and its events are batched.
const REST_PER_LISTENER: Duration = Duration::from_micros(40);
/// Shorter pauses are skipped, because they are below the timer resolution.
const REST_MIN: Duration = Duration::from_millis(1);
const REST_MAX: Duration = Duration::from_millis(100);
/// A subscriber's pause ends early once its queue exceeds `1 / URGENT_PART` of either limit.
const URGENT_PART: usize = 4;

/// A push (a message from the module), as queued for its subscribers.
#[derive(Debug)]
pub struct SubscriptionEvent {
    /// The push's position in the log, from which a subscription can resume. `None` for a query's push, which is
    /// delivered at most once.
    pub cursor: Option<PushCursor>,
    pub push: Push,
    texts: [OnceLock<String>; Self::FORMS],
    /// Charges the push and `texts` to the client memory budget, once for all subscribers.
    memory: HeldMemory,
}

impl SubscriptionEvent {
    /// Number of text encodings that an event can cache.
    pub const FORMS: usize = 2;

    pub(super) fn new(cursor: Option<PushCursor>, push: &Push, memory: &HeldMemory) -> Result<Arc<Self>, MemoryFull> {
        let memory = memory.hold_more(PUSH_BYTES + push.payload.len())?;
        Ok(Arc::new(Self { cursor, push: push.clone(), texts: Default::default(), memory }))
    }

    /// Returns the event in the text encoding `form`, which must be less than [`Self::FORMS`]. On a cache miss, calls
    /// `write`, and caches the text for all subscribers if the memory budget allows.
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
    /// Notified when the queue becomes non-empty, or ends.
    filled: Notify,
    /// Notified when the queue is filling up, to end the subscriber's pause early.
    urgent: Notify,
}

#[derive(Default)]
struct Backlog {
    events: VecDeque<Arc<SubscriptionEvent>>,
    /// Total size of the payloads in `events`.
    bytes: usize,
    /// The largest fan-out (subscribers reached by one entry or query) among the events added since the last `take`.
    audience: usize,
    /// True if no more events are accepted, because an event was missed or the subscription was dropped.
    has_ended: bool,
}

impl Backlog {
    /// Returns true if another event with a payload of `bytes` fits within `1 / part` of both limits.
    fn fits(&self, bytes: usize, part: usize) -> bool {
        self.events.len() < BACKLOG_MAX / part && self.bytes + bytes <= BACKLOG_BYTES_MAX / part
    }
}

impl Queue {
    /// Queues `event`, whose entry or query reaches `audience` subscribers. Returns false, without queuing it, if the
    /// queue has ended, or is non-empty and would exceed `1 / part` of a limit.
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

    /// Rejects all further events, so that the subscriber sees no gap. Queued events are still delivered.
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

/// The receiving end of a subscriber's event queue.
pub struct Subscription {
    /// The subscription delivers the pushes after this cursor.
    pub from: PushCursor,
    /// Retained pushes were scanned up to this cursor. When the subscription ends, resubscribe from this cursor or from
    /// the last received cursor, whichever is later.
    pub scanned: PushCursor,
    pub(super) queue: Arc<Queue>,
    rest_until: Option<Instant>,
}

impl Subscription {
    /// Maximum total payload size queued for one subscriber. A single push may be larger.
    pub const BACKLOG_BYTES_MAX: usize = BACKLOG_BYTES_MAX;

    pub(super) fn new(from: PushCursor) -> Self {
        Self { from, scanned: from, queue: Arc::default(), rest_until: None }
    }

    /// Dequeues events until their payloads total at least `bytes_max`, or the queue is empty. Returns `None` once the
    /// subscription has ended and is drained: for example, the subscriber fell behind, the retained pushes didn't
    /// fit, or its session has ended.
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

    /// Waits until [`Self::take`] may have something new. Call this only after `take` has returned an empty vector.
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
