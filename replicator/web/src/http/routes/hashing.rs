//! Hashes the passwords of routes within limits of CPU and memory, and fairly among callers.
//!
//! A hash waits first for its caller's queue, and then for a thread. Each queue has at most one hash waiting for a
//! thread, so callers take turns. Callers are hashed to a fixed number of queues (stochastic fairness queueing).

use std::{
    num::NonZero,
    sync::{Arc, Mutex, PoisonError},
    thread::available_parallelism,
};

use replicator_environment::Environment;
use replicator_node::CallerId;
use replicator_scheduler::{Amount, Slots};
use statemachine_wire::http::{Password, Rejection};
use tokio::sync::{self, Semaphore, oneshot};
use tonic::Status;

use crate::passwords;

/// Limit on the hashes that wait or run, not counting the reserve of [`Slots`].
const REQUESTS_MAX: usize = 128;
/// Each thread needs up to 256 MiB, for an imported hash.
const THREADS_MAX: usize = 4;
const QUEUES: usize = 256;

/// A node's capacity for hashing passwords. Clones share it.
#[derive(Clone)]
pub(in crate::http) struct Hashers(Arc<Capacity>);

struct Capacity {
    slots: Mutex<Slots>,
    queues: [Arc<sync::Mutex<()>>; QUEUES],
    threads: Arc<Semaphore>,
}

/// Permit for one hash, released on drop.
pub(super) struct Slot(Arc<Capacity>, CallerId);

impl Default for Hashers {
    fn default() -> Self {
        let threads = (available_parallelism().map_or(1, NonZero::get) / 2).clamp(1, THREADS_MAX);
        Self(Arc::new(Capacity {
            slots: Mutex::new(Slots::new(Amount { count: REQUESTS_MAX, bytes: 0 })),
            queues: std::array::from_fn(|_| Arc::default()),
            threads: Arc::new(Semaphore::new(threads)),
        }))
    }
}

impl Hashers {
    /// # Errors
    /// If the slots are taken, and `caller` has its share of them.
    pub(super) fn reserve(&self, caller: CallerId) -> Result<Slot, Status> {
        // Ignore the connection, or each new connection would get a part of the reserve.
        let caller = CallerId::new(caller.caller(), ());
        let mut slots = self.0.slots.lock().unwrap_or_else(PoisonError::into_inner);
        if !slots.has_capacity(Some(caller), 0) {
            return Err(Status::resource_exhausted("too many requests with passwords are in flight: try again"));
        }
        slots.take(Some(caller), 0);
        Ok(Slot(self.0.clone(), caller))
    }
}

impl Slot {
    /// Runs [`passwords::hash`] on a low-priority thread, when it is the caller's turn.
    pub(super) async fn hash(
        &self,
        environment: &Environment,
        Password { password, hash: stored }: Password,
    ) -> Result<Result<Option<String>, Rejection>, Status> {
        let turn = self.0.queues[self.1.caller() as usize % QUEUES].clone().lock_owned().await;
        let thread = self.0.threads.clone().acquire_owned().await.expect("the semaphore is never closed");
        let ((done, result), mut salt) = (oneshot::channel(), [0; 16]);
        environment.entropy.fill(&mut salt);
        // The thread owns the permits, because it runs on if the client disconnects.
        let work = move || {
            let _permits = (thread, turn);
            let _ = done.send(passwords::hash(&password, stored.as_deref(), salt));
        };
        let failed = |error: &dyn std::fmt::Display| Status::unavailable(format!("can't hash a password: {error}"));
        environment.threads.start_low_priority("password-hash", Box::new(work)).map_err(|error| failed(&error))?;
        result.await.map_err(|error| failed(&error))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.slots.lock().unwrap_or_else(PoisonError::into_inner).release(Some(self.1), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caller_with_many_connections_leaves_slots_for_others() {
        let hashers = Hashers::default();
        let flood: Vec<_> =
            (0..1_000).filter_map(|connection| hashers.reserve(CallerId::new("a", connection)).ok()).collect();
        assert!((REQUESTS_MAX..2 * REQUESTS_MAX).contains(&flood.len()), "{}", flood.len());
        assert!(hashers.reserve(CallerId::new("b", 0)).is_ok());
        drop(flood);
        assert!(hashers.reserve(CallerId::new("a", 0)).is_ok());
    }
}
