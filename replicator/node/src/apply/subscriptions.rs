//! Delivers pushes to subscribers.
//!
//! The apply loop owns the hub. A subscription begins with the retained pushes after its cursor, and continues with
//! those of newly applied entries. There is no gap between the two, since both come from the apply thread. A subscriber
//! that can't keep up is dropped, and subscribes again after its last cursor.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};

use replicator_environment::{ClientMemory, HeldMemory, MemoryFull};
use replicator_machine::{Machine, Push, PushCursor, RetainedPush};
use replicator_types::LogIndex;
use tokio::sync::mpsc;

use crate::error::NodeError;

/// How many pushes may be queued for one subscriber, and how many bytes they may have. A single push may be larger.
const BACKLOG_MAX: usize = 1_024;
const BACKLOG_BYTES_MAX: usize = 4 << 20;
/// What a queued push needs besides its payload.
const PUSH_BYTES: usize = 256;
/// How many retained pushes are examined in one step, since the apply loop does this between batches.
const SCAN_MAX: usize = 8_192;
/// The most subscriptions of one node.
const SUBSCRIBERS_MAX: usize = 16_384;

/// The receiver of a push: a session, or the hash of a topic.
pub type PushTarget = [u8; 16];

/// A push, as a subscriber gets it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SubscriptionEvent {
    /// A push from a log entry. It can be requested again by its cursor.
    Retained(RetainedPush),
    /// A push from a query. It is delivered at most once.
    Ephemeral(Push),
}

pub struct Subscription {
    /// The subscription covers everything after this cursor.
    pub from: PushCursor,
    /// The pushes. Ends when the subscriber falls too far behind, or if not all retained pushes fit at once.
    pub events: mpsc::Receiver<SubscriptionEvent>,
    /// When `events` ends, everything up to this cursor was examined: subscribe again after this cursor or the last
    /// push, whichever is later.
    pub scanned: PushCursor,
}

impl Subscription {
    /// How many bytes of pushes may wait for one subscriber, unless a single push is larger.
    pub const BACKLOG_BYTES_MAX: usize = BACKLOG_BYTES_MAX;
}

struct Subscriber {
    targets: HashSet<PushTarget>,
    events: mpsc::Sender<SubscriptionEvent>,
    /// The sizes of the latest events in bytes, including all that are still queued. `bytes` is their sum.
    sizes: VecDeque<usize>,
    bytes: usize,
}

impl Subscriber {
    /// Queues an event. Returns false if the subscriber has disconnected, or if its queue would exceed this fraction
    /// (1/`part`) of its limits.
    fn add(&mut self, event: SubscriptionEvent, part: usize) -> bool {
        let (SubscriptionEvent::Retained(RetainedPush { push, .. }) | SubscriptionEvent::Ephemeral(push)) = &event;
        let (size, waiting) = (push.payload.len(), BACKLOG_MAX - self.events.capacity());
        while self.sizes.len() > waiting {
            self.bytes -= self.sizes.pop_front().unwrap_or_default();
        }
        let fits = waiting < BACKLOG_MAX / part && self.bytes + size <= BACKLOG_BYTES_MAX / part;
        let added = (waiting == 0 || fits) && self.events.try_send(event).is_ok();
        if added {
            self.sizes.push_back(size);
            self.bytes += size;
        }
        added
    }
}

#[derive(Default)]
pub(crate) struct SubscriptionHub {
    subscribers: BTreeMap<u64, Subscriber>,
    by_target: HashMap<PushTarget, Vec<u64>>,
    next_id: u64,
    /// At this number of subscribers, those that have disconnected are removed. Set to twice the number that remained
    /// last time.
    cleanup_threshold: usize,
    /// Counts the queued pushes, which may outlast their retention.
    memory: HeldMemory,
}

impl SubscriptionHub {
    pub(crate) fn new(memory: &ClientMemory) -> Self {
        Self { memory: memory.shared(), ..Self::default() }
    }

    /// Counts a push as clients' memory, once for all subscribers that get clones of the result.
    fn count(&self, push: &Push) -> Result<Push, MemoryFull> {
        let held = self.memory.hold_more(PUSH_BYTES + push.payload.len())?;
        Ok(Push { to: push.to, payload: held.attach(push.payload.clone()) })
    }

    /// Starts a subscription to all pushes after a cursor. With None, only to pushes from now on.
    pub(crate) fn subscribe(
        &mut self,
        targets: HashSet<PushTarget>,
        after: Option<PushCursor>,
        machine: &Machine,
    ) -> Result<Subscription, NodeError> {
        if self.subscribers.len() >= self.cleanup_threshold {
            self.forget_gone();
            self.cleanup_threshold = (2 * self.subscribers.len()).min(SUBSCRIBERS_MAX);
        }
        if self.subscribers.len() >= SUBSCRIBERS_MAX {
            return Err(NodeError::Overloaded);
        }
        let now = PushCursor::end_of(machine.applied().map_or(LogIndex(0), |at| at.index));
        let from = after.unwrap_or(now);
        let (events, receiver) = mpsc::channel(BACKLOG_MAX);
        let mut subscriber = Subscriber { targets, events, sizes: VecDeque::new(), bytes: 0 };
        let retained = machine.pushes_after(from, SCAN_MAX)?;
        let mut caught_up = retained.len() < SCAN_MAX;
        let mut scanned = from;
        for RetainedPush { cursor, push } in retained {
            if subscriber.targets.contains(&push.to) {
                let is_added = match self.count(&push) {
                    Ok(push) => subscriber.add(SubscriptionEvent::Retained(RetainedPush { cursor, push }), 1),
                    Err(full) if receiver.is_empty() => return Err(full.into()),
                    Err(MemoryFull) => false,
                };
                if !is_added {
                    caught_up = false; // The subscriber gets the rest when it subscribes again after these.
                    break;
                }
            }
            scanned = cursor;
        }
        if caught_up {
            let id = self.next_id;
            self.next_id += 1;
            for target in &subscriber.targets {
                self.by_target.entry(*target).or_default().push(id);
            }
            self.subscribers.insert(id, subscriber);
        }
        Ok(Subscription { from, events: receiver, scanned })
    }

    pub(crate) fn publish(&mut self, index: LogIndex, pushes: &[Push]) {
        if self.subscribers.is_empty() {
            return;
        }
        let mut behind = HashSet::new();
        for (push, ordinal) in pushes.iter().zip(0..) {
            let Some(ids) = self.by_target.get(&push.to) else { continue };
            let Ok(push) = self.count(push) else {
                behind.extend(ids.iter().copied());
                continue;
            };
            for id in ids {
                if behind.contains(id) {
                    continue; // Skipping one push skips all later ones, so that there is no gap.
                }
                let retained = RetainedPush { cursor: PushCursor { index, ordinal }, push: push.clone() };
                let subscriber = self.subscribers.get_mut(id);
                if !subscriber.is_some_and(|subscriber| subscriber.add(SubscriptionEvent::Retained(retained), 1)) {
                    behind.insert(*id);
                }
            }
        }
        self.forget(&behind);
    }

    /// Delivers a query's pushes to current subscribers. A subscriber with a long queue misses them, because pushes of
    /// log entries have priority.
    pub(crate) fn publish_ephemeral(&mut self, pushes: &[Push]) {
        for push in pushes {
            let Some(ids) = self.by_target.get(&push.to) else { continue };
            let Ok(push) = self.count(push) else { continue };
            for id in ids {
                if let Some(subscriber) = self.subscribers.get_mut(id) {
                    // A subscriber that has disconnected is removed later.
                    subscriber.add(SubscriptionEvent::Ephemeral(push.clone()), 2);
                }
            }
        }
    }

    fn forget(&mut self, ids: &HashSet<u64>) {
        let forgotten = ids.iter().filter_map(|id| self.subscribers.remove(id));
        let targets: HashSet<PushTarget> = forgotten.flat_map(|subscriber| subscriber.targets).collect();
        for target in targets {
            if let Some(listeners) = self.by_target.get_mut(&target) {
                listeners.retain(|id| !ids.contains(id));
                if listeners.is_empty() {
                    self.by_target.remove(&target);
                }
            }
        }
    }

    fn forget_gone(&mut self) {
        let gone = self.subscribers.iter().filter(|(_, subscriber)| subscriber.events.is_closed());
        let gone = gone.map(|(id, _)| *id).collect();
        self.forget(&gone);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use replicator_machine::ModuleSource;
    use replicator_types::ModuleHash;

    use super::*;

    const TOPIC: PushTarget = [7; 16];

    struct NoModules;

    impl ModuleSource for NoModules {
        fn module(&self, _: &ModuleHash) -> Option<Bytes> {
            None
        }
    }

    fn listen(hub: &mut SubscriptionHub) -> Subscription {
        hub.subscribe(HashSet::from([TOPIC]), None, &Machine::new(Arc::new(NoModules))).unwrap()
    }

    fn push(bytes: usize) -> Push {
        Push { to: TOPIC, payload: Bytes::from(vec![0; bytes]) }
    }

    #[test]
    fn slow_subscriber_is_disconnected_at_the_backlog_limit() {
        let mut hub = SubscriptionHub::default();
        let mut slow = listen(&mut hub);
        hub.publish(LogIndex(1), &[push(BACKLOG_BYTES_MAX + 1)]);
        hub.publish_ephemeral(&[push(1)]);
        assert_eq!((slow.events.len(), hub.subscribers.len()), (1, 1), "one alone may have more, and is waited for");
        slow.events.try_recv().unwrap();
        let quarters = vec![push(BACKLOG_BYTES_MAX / 4); 4];
        hub.publish(LogIndex(2), &quarters);
        assert_eq!((slow.events.len(), hub.subscribers.len()), (4, 1));
        hub.publish(LogIndex(3), &quarters[..1]);
        assert_eq!((slow.events.len(), hub.subscribers.len()), (4, 0));
    }

    #[test]
    fn queued_pushes_count_once_for_all_subscribers() {
        let mut hub = SubscriptionHub::new(&ClientMemory::new(2 << 20));
        let slow = [listen(&mut hub), listen(&mut hub)];
        hub.publish(LogIndex(1), &[push(600_000)]);
        assert_eq!(hub.subscribers.len(), 2);
        hub.publish(LogIndex(2), &[push(600_000), push(1)]);
        assert_eq!((slow.each_ref().map(|slow| slow.events.len()), hub.subscribers.len()), ([1, 1], 0), "no gap");
        drop(slow);
        let next = listen(&mut hub);
        hub.publish(LogIndex(3), &[push(600_000)]);
        assert_eq!(next.events.len(), 1);
    }

    #[test]
    fn closed_subscribers_are_removed_when_new_ones_arrive() {
        let mut hub = SubscriptionHub::default();
        let stay = [listen(&mut hub), listen(&mut hub)];
        (0..100).for_each(|_| drop(listen(&mut hub)));
        assert!(hub.subscribers.len() <= 2 * stay.len(), "{} subscribers", hub.subscribers.len());
        assert_eq!(hub.by_target[&TOPIC].len(), hub.subscribers.len());
    }
}
