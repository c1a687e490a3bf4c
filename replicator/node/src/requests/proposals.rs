//! Queues entries for the proposer, and wakes it only when enough have gathered.
//!
//! While a batch is in flight, the next entries can only wait. An ordinary channel would wake the proposer's thread for
//! each of them.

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

/// The approximate size of the queue: a batch is accepted while there are fewer entries.
const ENTRIES_MAX: usize = 16_384;

pub(super) struct Proposal {
    pub(super) seed: Seed,
    pub(super) encoded: Bytes,
    /// Set for a request, unless it was admitted to the log on its arrival.
    pub(super) ticket: Option<Ticket>,
    /// Counts a client's entry while it is queued, which may be longer than its client waits.
    pub(super) _held: HeldMemory,
}

impl Proposal {
    /// Returns the kind of a client's entry, before it is admitted.
    pub(super) fn kind(&self) -> EntryKind {
        self.ticket.map_or(EntryKind::Session, |ticket| EntryKind::Request(ticket.caller, ticket.method))
    }
}

/// The queue of encoded entries. Only the proposer takes entries from it.
#[derive(Default)]
pub(super) struct Proposals {
    queue: Mutex<Queue>,
    enough: Notify,
    room: Notify,
}

#[derive(Default)]
struct Queue {
    entries: VecDeque<Proposal>,
    /// The number of entries at which the proposer wants to be woken. 0 if it isn't waiting.
    wanted: usize,
    closed: bool,
}

/// The proposer has ended, because the node is stopping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Closed;

impl Proposals {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a batch if there is room, or returns it.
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

    /// Adds a batch, after waiting for room if necessary.
    pub(super) async fn push(&self, mut batch: Vec<Proposal>) -> Result<(), Closed> {
        loop {
            let room = self.room.notified(); // Created before the check, so that no notification is missed.
            let Some(refused) = self.try_push(batch)? else { return Ok(()) };
            batch = refused;
            room.await;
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
            self.room.notify_waiters();
        }
    }

    /// Refuses all further batches.
    pub(super) fn close(&self) {
        self.lock().closed = true;
        self.room.notify_waiters();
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
