//! Coalesces concurrent reads into one read index request to the replication thread.
//!
//! Otherwise 64 connections with one read each would wake that thread 64 times, and be woken one by one. Also, the
//! first read would start a confirmation round alone, and the other reads would have to wait for the next round.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::{FutureExt as _, future::Shared};
use replicator_types::LogIndex;
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot},
};

use super::ReadWaiter;

type SharedIndex = Shared<oneshot::Receiver<LogIndex>>;

pub(in crate::requests) struct ReadGatherer {
    rounds: mpsc::Sender<ReadWaiter>,
    /// The runtime that serves clients.
    runtime: Handle,
    /// The future read index that a new read joins. Invariant: it hasn't been requested yet (safety rule 11).
    next: Mutex<Option<SharedIndex>>,
}

impl ReadGatherer {
    /// Creates a gatherer that runs its tasks on the current runtime, and sends its requests to `rounds`.
    pub(in crate::requests) fn new(rounds: mpsc::Sender<ReadWaiter>) -> Arc<Self> {
        Arc::new(Self { rounds, runtime: Handle::current(), next: Mutex::default() })
    }

    /// Returns the log index that a read starting now must see, or `None` if this node has lost its primary.
    pub(in crate::requests) async fn read_index(self: &Arc<Self>) -> Option<LogIndex> {
        let begin = || {
            let (reads, index) = oneshot::channel();
            self.runtime.spawn(self.clone().ask(reads));
            index.shared()
        };
        let index = self.next().get_or_insert_with(begin).clone();
        index.await.ok()
    }

    fn next(&self) -> MutexGuard<'_, Option<SharedIndex>> {
        self.next.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Closes the batch, requests its read index, and sends the index to `reads`. Relaying through this task means that
    /// the replication thread wakes only one task.
    async fn ask(self: Arc<Self>, mut reads: ReadWaiter) {
        tokio::task::yield_now().await; // Other connections' reads may be about to arrive.
        let was_open = self.next().take().is_some();
        assert!(was_open, "a batch of reads was closed twice (11)");
        let (waiter, index) = oneshot::channel();
        let asked = async {
            self.rounds.send(waiter).await.ok()?;
            index.await.ok()
        };
        tokio::select! {
            biased;
            index = asked => if let Some(index) = index {
                let _ = reads.send(index); // Fails only if no read waits any more.
            },
            () = reads.closed() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reads_share_a_question_only_until_it_is_asked() {
        let (rounds, mut asked) = mpsc::channel(8);
        let gatherer = ReadGatherer::new(rounds);
        let begin = || {
            let mut read = gatherer.read_index().boxed();
            assert_eq!((&mut read).now_or_never(), None);
            read
        };
        let (first, second) = (begin(), begin());
        let early = asked.recv().await.unwrap();
        let third = begin();
        early.send(LogIndex(7)).unwrap();
        assert_eq!([first.await, second.await], [Some(LogIndex(7)); 2]);
        drop(asked.recv().await);
        assert_eq!(third.await, None);

        drop(begin());
        assert!(asked.recv().await.unwrap().is_closed(), "no read waits for this round");
    }
}
