//! Lets handlers take turns after their requests have conflicted.
//!
//! If many handlers query a value that each of their requests changes, only one request gets through in each round. By
//! retrying one at a time, the others don't conflict with each other again.

use std::{
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    sync::Arc,
    time::Duration,
};

use tokio::sync::{Mutex, OwnedMutexGuard};
use tonic::Status;

const QUEUES: usize = 64;
/// The bounds of the pause after a conflict within a turn. It doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// A node's queues of handlers. Conflicts are hashed to them. Clones share the queues.
#[derive(Clone)]
pub(in crate::http) struct Turns(Arc<[Arc<Mutex<()>>; QUEUES]>);

impl Default for Turns {
    fn default() -> Self {
        Self(Arc::new(std::array::from_fn(|_| Arc::default())))
    }
}

impl Turns {
    /// Waits behind the handlers that have got the same `stale_reply`. The turn ends when the result is dropped.
    ///
    /// # Errors
    /// If that takes longer than `time_max`.
    pub(super) async fn wait(&self, stale_reply: &[u8], time_max: Duration) -> Result<Turn, Status> {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(stale_reply);
        let queue = self.0[hash as usize % QUEUES].clone();
        let turn = tokio::time::timeout(time_max, queue.lock_owned()).await;
        turn.map(|guard| Turn { _guard: guard, pause: PAUSE_MIN }).map_err(|_| {
            Status::unavailable("nothing was changed, as too many requests depend on the same data: try again")
        })
    }
}

/// A handler's place at the head of its queue.
pub(super) struct Turn {
    _guard: OwnedMutexGuard<()>,
    pause: Duration,
}

impl Turn {
    /// Sleeps with exponential backoff. A turn excludes only this node's queued handlers, so a handler can still conflict
    /// with other writers, and must not use up its limited attempts in one burst of theirs.
    pub(super) async fn back_off(&mut self) {
        tokio::time::sleep(self.pause).await;
        self.pause = PAUSE_MAX.min(2 * self.pause);
    }
}
