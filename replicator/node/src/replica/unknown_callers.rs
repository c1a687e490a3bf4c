//! Suspends the service of a lone voter that may run on a stale copy of its data directory (safety rule 2).
//!
//! A call from an unknown replica of the node's own cluster suggests that the cluster has grown since the copy was
//! made. The proof is that replica's response to a `Hello` RPC, which takes several more round trips. The node serves
//! no client meanwhile, because it would lose the writes that it acknowledges.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{PoisonError, RwLock},
    time::{Duration, Instant},
};

use replicator_types::DiskId;

use crate::{config::NODES_MAX, error::NodeError};

/// How long after its last call a replica that hasn't responded still suspends the service. The members of a running
/// cluster call at least once a second.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The unknown replicas that have called this process.
#[derive(Default)]
pub(crate) struct UnknownCallers(RwLock<Callers>);

#[derive(Default)]
struct Callers {
    /// The time of the last call of each replica that hasn't responded. Has at most [`NODES_MAX`] entries.
    unanswered: BTreeMap<DiskId, Instant>,
    /// The replicas whose response has shown no sign of a stale copy.
    answered: BTreeSet<DiskId>,
}

impl UnknownCallers {
    /// Records a call from the unknown replica `disk`.
    pub(crate) fn record_call(&self, disk: DiskId, now: Instant) {
        let Callers { unanswered, answered } = &mut *self.0.write().unwrap_or_else(PoisonError::into_inner);
        unanswered.retain(|_, called| now < *called + CALL_TIMEOUT);
        let has_room = unanswered.len() < NODES_MAX || unanswered.contains_key(&disk);
        if has_room && !answered.contains(&disk) && unanswered.insert(disk, now).is_none() {
            tracing::warn!(%disk, "an unknown node of this cluster has called; serving no client until it responds");
        }
    }

    /// Records that the replica `disk` has responded to a `Hello`, and doesn't know of a newer copy.
    pub(crate) fn record_response(&self, disk: DiskId) {
        let mut callers = self.0.write().unwrap_or_else(PoisonError::into_inner);
        callers.unanswered.remove(&disk);
        callers.answered.insert(disk);
    }

    /// Fails while a recent caller hasn't responded. `now` is called only if there is such a caller.
    pub(crate) fn check(&self, now: impl Fn() -> Instant) -> Result<(), NodeError> {
        let callers = self.0.read().unwrap_or_else(PoisonError::into_inner);
        match callers.unanswered.iter().find(|(_, called)| now() < **called + CALL_TIMEOUT) {
            None => Ok(()),
            Some((disk, _)) => Err(NodeError::NotReady(format!(
                "asking disk {disk}, an unknown node of this cluster that has called, whether this data directory is an \
                 old copy. If that lasts, let this node reach the caller's peer address"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caller_suspends_the_service_until_it_responds_or_stops_calling() {
        let (callers, began) = (UnknownCallers::default(), Instant::now());
        let at = |seconds| began + Duration::from_secs(seconds);
        let serves_at = |seconds| callers.check(|| at(seconds)).is_ok();
        callers.record_call(DiskId(2), at(0));
        callers.record_call(DiskId(2), at(4));
        assert_eq!([8, 9].map(serves_at), [false, true]);

        callers.record_call(DiskId(2), at(10));
        callers.record_call(DiskId(3), at(10));
        callers.record_response(DiskId(2));
        assert!(!serves_at(10), "the other caller may know more");
        callers.record_response(DiskId(3));
        callers.record_call(DiskId(3), at(11));
        assert!(serves_at(11));
    }
}
