//! Queues query work for the apply thread, which dequeues it in the scheduler's order.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use replicator_scheduler::{BriefQueue, CallerId};
use tokio::sync::Notify;

use super::{batches::QueryGroup, queries::QueryWork};

/// The caller that is charged for query work, and whether the work must wait in the fair queue.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Turn {
    Awaited(CallerId),
    /// The work bypasses the fair queue, because the queue of long or live queries has already scheduled it.
    Granted(CallerId),
}

pub(super) struct QueryQueue {
    /// `None` once the apply loop has stopped serving queries.
    waiting: Mutex<Option<BriefQueue<QueryWork>>>,
    has_work: Notify,
}

impl QueryQueue {
    pub(super) fn new() -> (Arc<Self>, QueryReceiver) {
        let queue = Arc::new(Self { waiting: Mutex::new(Some(BriefQueue::default())), has_work: Notify::new() });
        (queue.clone(), QueryReceiver(queue))
    }

    fn lock(&self) -> MutexGuard<'_, Option<BriefQueue<QueryWork>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Enqueues `work`. Work that is rejected, now or later, is dropped, which closes its reply channel.
    pub(super) fn push(&self, turn: Turn, work: QueryWork) {
        match (self.lock().as_mut(), turn) {
            (Some(waiting), Turn::Awaited(caller)) => drop(waiting.push(caller, work)),
            (Some(waiting), Turn::Granted(caller)) => waiting.push_scheduled(caller, work),
            (None, _) => {}
        }
        self.has_work.notify_one();
    }
}

/// The apply loop's end of the query queue. Dropping it rejects all queued and future work.
pub(super) struct QueryReceiver(Arc<QueryQueue>);

impl QueryReceiver {
    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().as_ref().is_none_or(BriefQueue::is_empty)
    }

    pub(super) fn pop(&self) -> Option<(CallerId, QueryWork)> {
        self.0.lock().as_mut()?.pop()
    }

    /// Returns `group` to the front of its queue, because the batch ended before reaching it.
    pub(super) fn put_back(&self, group: QueryGroup) {
        match (self.0.lock().as_mut(), group.turn) {
            (Some(waiting), Turn::Awaited(caller)) => waiting.put_back(caller, QueryWork::Answer(group)),
            (Some(waiting), Turn::Granted(caller)) => waiting.put_back_scheduled(caller, QueryWork::Answer(group)),
            (None, _) => {}
        }
    }

    pub(super) async fn wait_for_work(&self) {
        tokio::task::coop::consume_budget().await; // The log reader task shares this thread.
        while self.is_empty() {
            self.0.has_work.notified().await;
        }
    }

    pub(super) fn charge(&self, caller: CallerId, took: Duration) {
        if let Some(waiting) = self.0.lock().as_mut() {
            waiting.charge(caller, took);
        }
    }
}

impl Drop for QueryReceiver {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}
