//! Delivers the module's pushes to subscribers, and records state changes for live queries.
//!
//! A subscription first gets the retained pushes after its cursor, and then the pushes of newly applied entries. Both
//! happen on the apply thread, so there is no gap in between (safety rule 23). A subscriber that falls too far behind
//! is dropped, and resubscribes from its last cursor.

mod changes;
mod queue;
#[cfg(test)]
mod tests;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use replicator_environment::{ClientMemory, HeldMemory, MemoryFull};
use replicator_machine::{Machine, Push, PushCursor, RetainedPush};
use replicator_types::{LogIndex, SessionId};

pub(crate) use self::changes::{Dependency, StateChanges, TakenChanges};
use self::queue::Queue;
pub use self::queue::{Subscription, SubscriptionEvent};
use crate::error::NodeError;

/// Maximum number of retained pushes that one `subscribe` call scans, because the scan blocks the apply loop.
const SCAN_MAX: usize = 8_192;
/// Maximum number of subscriptions per node.
const SUBSCRIBERS_MAX: usize = 16_384;

/// The address of a push: a session id, or the hash of a topic.
pub type PushTarget = [u8; 16];

struct Subscriber {
    targets: HashSet<PushTarget>,
    queue: Arc<Queue>,
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.queue.end();
    }
}

#[derive(Default)]
pub(crate) struct SubscriptionHub {
    subscribers: Vec<Subscriber>,
    by_target: HashMap<PushTarget, Vec<Arc<Queue>>>,
    /// Length of `subscribers` at which ended subscribers are removed. Twice the length after the last cleanup, which
    /// amortizes the cost.
    cleanup_threshold: usize,
    /// Charges queued pushes to the client memory budget, because they may outlive their retention in the state
    /// machine.
    memory: HeldMemory,
    /// The state changes that invalidate live queries.
    pub(crate) changes: StateChanges,
}

impl SubscriptionHub {
    pub(crate) fn new(memory: &ClientMemory) -> Self {
        Self { memory: memory.shared(), ..Self::default() }
    }

    /// Ends all subscriptions, and invalidates all live queries.
    pub(crate) fn clear(&mut self) {
        self.subscribers.clear();
        self.by_target.clear();
        self.changes.record_everything();
    }

    /// Subscribes to the pushes to `targets` after the cursor `after`, or only to future pushes if `after` is `None`.
    ///
    /// If the retained pushes exceed the scan, queue or memory limit, the subscription delivers a prefix and then ends.
    pub(crate) fn subscribe(
        &mut self,
        targets: HashSet<PushTarget>,
        after: Option<PushCursor>,
        machine: &Machine,
    ) -> Result<Subscription, NodeError> {
        if self.subscribers.len() >= self.cleanup_threshold {
            self.forget_ended();
            self.cleanup_threshold = (2 * self.subscribers.len()).min(SUBSCRIBERS_MAX);
        }
        if self.subscribers.len() >= SUBSCRIBERS_MAX {
            return Err(NodeError::Overloaded);
        }
        let now = PushCursor::end_of(machine.applied().map_or(LogIndex(0), |at| at.index));
        let mut subscription = Subscription::new(after.unwrap_or(now));
        let subscriber = Subscriber { targets, queue: subscription.queue.clone() };
        let retained = machine.pushes_after(subscription.from, SCAN_MAX)?;
        let (mut caught_up, mut is_empty) = (retained.len() < SCAN_MAX, true);
        for RetainedPush { cursor, push } in retained {
            if subscriber.targets.contains(&push.to) {
                let is_added = match SubscriptionEvent::new(Some(cursor), &push, &self.memory) {
                    Ok(event) => subscriber.queue.add(&event, 1, 1),
                    Err(full) if is_empty => return Err(full.into()),
                    Err(MemoryFull) => false,
                };
                if !is_added {
                    caught_up = false; // The subscriber gets the remaining pushes when it resubscribes.
                    break;
                }
                is_empty = false;
            }
            subscription.scanned = cursor;
        }
        if caught_up {
            for target in &subscriber.targets {
                self.by_target.entry(*target).or_default().push(subscriber.queue.clone());
            }
            self.subscribers.push(subscriber);
        }
        Ok(subscription)
    }

    pub(crate) fn publish(&mut self, index: LogIndex, pushes: &[Push]) {
        let audience = self.audience(pushes);
        for (push, ordinal) in pushes.iter().zip(0..) {
            let Some(queues) = self.by_target.get_mut(&push.to) else { continue };
            let event = SubscriptionEvent::new(Some(PushCursor { index, ordinal }), push, &self.memory);
            queues.retain(|queue| {
                let is_added = event.as_ref().is_ok_and(|event| queue.add(event, audience, 1));
                if !is_added {
                    queue.end();
                }
                is_added
            });
            if queues.is_empty() {
                self.by_target.remove(&push.to);
            }
        }
    }

    /// Ends the subscriptions of `sessions`, after the pushes that they have queued.
    pub(crate) fn end_sessions(&mut self, sessions: &[SessionId]) {
        let queues = sessions.iter().filter_map(|session| self.by_target.remove(&session.0));
        queues.flatten().for_each(|queue| queue.end());
    }

    /// Delivers a query's pushes to current subscribers, best-effort. These pushes may fill only half of a queue, to
    /// leave space for the pushes of log entries.
    pub(crate) fn publish_ephemeral(&mut self, pushes: &[Push]) {
        let audience = self.audience(pushes);
        for push in pushes {
            let Some(queues) = self.by_target.get(&push.to) else { continue };
            let Ok(event) = SubscriptionEvent::new(None, push, &self.memory) else { continue };
            for queue in queues {
                queue.add(&event, audience, 2); // A subscriber that has disconnected is removed later.
            }
        }
    }

    /// Estimates how many subscribers `pushes` reach. Consecutive pushes to the same target count once.
    fn audience(&self, pushes: &[Push]) -> usize {
        let runs = pushes.chunk_by(|one, next| one.to == next.to);
        let queues = runs.filter_map(|run| self.by_target.get(&run[0].to));
        queues.map(Vec::len).sum::<usize>().min(self.subscribers.len())
    }

    /// Removes the subscribers that have disconnected or fallen behind.
    fn forget_ended(&mut self) {
        let ended = self.subscribers.extract_if(.., |subscriber| subscriber.queue.has_ended());
        let targets: HashSet<PushTarget> =
            ended.flat_map(|mut subscriber| std::mem::take(&mut subscriber.targets)).collect();
        for target in targets {
            if let Some(queues) = self.by_target.get_mut(&target) {
                queues.retain(|queue| !queue.has_ended());
                if queues.is_empty() {
                    self.by_target.remove(&target);
                }
            }
        }
        if self.subscribers.is_empty() {
            assert_eq!(self.by_target.len(), 0, "targets have queues without a subscriber");
        }
    }
}
