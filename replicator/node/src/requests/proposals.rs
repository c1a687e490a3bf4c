//! Queues entries for the proposer, and wakes the proposer only when enough entries have accumulated.
//!
//! While a batch is in flight, new entries usually have to wait anyway. An ordinary channel would wake the proposer's
//! thread for each entry.

use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use replicator_environment::HeldMemory;
use replicator_scheduler::Ticket;
use replicator_types::Seed;
use tokio::sync::Notify;

use crate::apply::EntryKind;

/// Soft capacity of the queue: a batch of any size is accepted while fewer entries are queued.
const ENTRIES_MAX: usize = 16_384;

pub(super) struct Proposal {
    pub(super) seed: Seed,
    pub(super) encoded: Bytes,
    /// Set for a request that still needs admission. `None` for other entries, and for a request admitted on arrival.
    pub(super) ticket: Option<Ticket>,
    /// Charges the entry to the client memory budget while it is queued, which may be longer than its client waits.
    pub(super) _held: HeldMemory,
}

impl Proposal {
    /// Returns the kind of a client's entry. Valid only before admission, which may clear `ticket`.
    pub(super) fn kind(&self) -> EntryKind {
        self.ticket.map_or(EntryKind::Session, |ticket| EntryKind::Request(ticket.caller, ticket.method))
    }
}

/// The queue of encoded entries. Only the proposer takes entries from it.
#[derive(Default)]
pub(super) struct Proposals {
    queue: Mutex<Queue>,
    enough: Notify,
    not_full: Notify,
}

#[derive(Default)]
struct Queue {
    entries: VecDeque<Proposal>,
    /// The queue length at which to wake the proposer, or 0 if no wakeup is pending.
    wanted: usize,
    closed: bool,
}

/// The proposer has exited, because the node is shutting down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Closed;

impl Proposals {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Enqueues `batch`, or returns it as `Some` if the queue is full.
    fn try_push(&self, batch: Vec<Proposal>) -> Result<Option<Vec<Proposal>>, Closed> {
        let mut queue = self.lock();
        if queue.closed {
            return Err(Closed);
        }
        if queue.entries.len() >= ENTRIES_MAX {
            return Ok(Some(batch));
        }
        queue.entries.extend(batch);
        let wake = queue.wanted > 0 && queue.entries.len() >= queue.wanted;
        if wake {
            queue.wanted = 0;
        }
        drop(queue);
        if wake {
            self.enough.notify_one();
        }
        Ok(None)
    }

    /// Enqueues `batch`, waiting while the queue is full.
    pub(super) async fn push(&self, mut batch: Vec<Proposal>) -> Result<(), Closed> {
        loop {
            let not_full = self.not_full.notified(); // Created before the check, so that no notification is missed.
            let Some(refused) = self.try_push(batch)? else { return Ok(()) };
            batch = refused;
            not_full.await;
        }
    }

    /// Waits until at least `wanted` entries are queued.
    pub(super) async fn wait_for_entries(&self, wanted: usize) {
        loop {
            {
                let mut queue = self.lock();
                if queue.entries.len() >= wanted {
                    queue.wanted = 0;
                    return;
                }
                queue.wanted = wanted;
            }
            self.enough.notified().await;
        }
    }

    pub(super) fn take(&self, taken: &mut VecDeque<Proposal>) {
        let mut queue = self.lock();
        let was_full = queue.entries.len() >= ENTRIES_MAX;
        taken.append(&mut queue.entries);
        drop(queue);
        if was_full {
            self.not_full.notify_waiters();
        }
    }

    /// Fails all waiting and future pushes with [`Closed`].
    pub(super) fn close(&self) {
        self.lock().closed = true;
        self.not_full.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::{pin::pin, sync::Arc};

    use futures::FutureExt;

    use super::*;

    fn batch(entries: usize) -> Vec<Proposal> {
        (0..entries)
            .map(|_| Proposal {
                seed: Seed([0; 16]),
                encoded: Bytes::new(),
                ticket: None,
                _held: HeldMemory::default(),
            })
            .collect()
    }

    #[tokio::test]
    async fn proposer_wakes_up_once_the_batch_is_large_enough() {
        let proposals = Proposals::default();
        let mut gathered = pin!(proposals.wait_for_entries(3));
        assert_eq!(gathered.as_mut().now_or_never(), None);
        proposals.push(batch(2)).await.unwrap();
        assert_eq!(gathered.as_mut().now_or_never(), None);
        proposals.push(batch(1)).await.unwrap();
        assert_eq!(gathered.as_mut().now_or_never(), Some(()));
        let mut taken = VecDeque::new();
        proposals.take(&mut taken);
        assert_eq!(taken.len(), 3);
        assert_eq!(proposals.wait_for_entries(1).now_or_never(), None);
    }

    #[tokio::test]
    async fn push_to_a_full_queue_waits() {
        let proposals = Arc::new(Proposals::default());
        proposals.push(batch(ENTRIES_MAX)).await.unwrap();
        let waiting = tokio::spawn({
            let proposals = proposals.clone();
            async move { proposals.push(batch(1)).await }
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        proposals.take(&mut VecDeque::new());
        assert_eq!(waiting.await.unwrap(), Ok(()));
        assert_eq!(proposals.wait_for_entries(1).now_or_never(), Some(()));
    }

    #[tokio::test]
    async fn closing_the_queue_refuses_waiting_batches() {
        let proposals = Arc::new(Proposals::default());
        proposals.push(batch(ENTRIES_MAX)).await.unwrap();
        let waiting = tokio::spawn({
            let proposals = proposals.clone();
            async move { proposals.push(batch(1)).await }
        });
        tokio::task::yield_now().await;
        proposals.close();
        assert_eq!(waiting.await.unwrap(), Err(Closed));
    }
}
