//! Limits the sessions of anonymous callers, so that they can't use up all sessions of the cluster.
//!
//! Sessions belong to the whole cluster, and may be used at any node. So each node counts the anonymous sessions that
//! were opened or used here, and admits only a part of the cluster's limit.

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use replicator_node::{CurrentState, Node};
use replicator_types::SessionId;
use tonic::Status;

/// The longest time to live of an anonymous session.
pub(super) const TTL_MAX: Duration = Duration::from_mins(15);
/// Minimum number of networks that it takes to use up a node's anonymous sessions.
const NETWORKS_MIN: usize = 16;

/// The anonymous sessions that are in use at this node.
#[derive(Default)]
pub(super) struct AnonymousSessions(Mutex<HashMap<SessionId, InUse>>);

struct InUse {
    /// The network of the caller who opened the session.
    network: IpAddr,
    /// When the session expires, unless it is used again.
    until: Instant,
}

/// Returns how many anonymous sessions each node admits. All nodes together admit less than the cluster's limit.
pub(super) fn sessions_max(node: &Node, state: &CurrentState) -> usize {
    let nodes = node.running().map_or(1, |running| running.members().len());
    (state.sessions_max as usize / (nodes + 1)).max(1)
}

impl AnonymousSessions {
    /// Checks whether a caller in this network may open another session. `max` is the number that this node admits.
    ///
    /// # Errors
    /// If there are too many anonymous sessions, in all or in this network.
    pub(super) fn check_room(&self, network: IpAddr, max: usize, now: Instant) -> Result<(), Status> {
        let mut sessions = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        sessions.retain(|_, session| session.until > now);
        let in_network = sessions.values().filter(|session| session.network == network).count();
        if sessions.len() < max && in_network < max.div_ceil(NETWORKS_MIN) {
            return Ok(());
        }
        Err(Status::resource_exhausted("too many sessions of anonymous callers are open: try again later, or log in"))
    }

    /// Counts a new session until its time to live has passed.
    pub(super) fn add(&self, session: SessionId, network: IpAddr, now: Instant) {
        let opened = InUse { network, until: now + TTL_MAX };
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(session, opened);
    }

    /// Restarts the time to live of a session. Returns false if this node doesn't count the session yet.
    pub(super) fn renew(&self, session: &SessionId, now: Instant) -> bool {
        let mut sessions = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        sessions.get_mut(session).map(|session| session.until = now + TTL_MAX).is_some()
    }

    /// Stops counting a session that was closed.
    pub(super) fn remove(&self, session: &SessionId) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(session);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_network_cannot_use_up_the_anonymous_sessions() {
        let (sessions, start) = (AnonymousSessions::default(), Instant::now());
        let id = |network: u8, number: u8| SessionId(std::array::from_fn(|at| if at == 0 { network } else { number }));
        let open = |last: u8, number: u8, now| {
            let network = IpAddr::from([192, 0, 2, last]);
            let admitted = sessions.check_room(network, 64, now).is_ok();
            if admitted {
                sessions.add(id(last, number), network, now);
            }
            admitted
        };
        let opened = |network, now| (1..100).filter(|&number| open(network, number, now)).count();
        assert!(open(1, 0, start));
        assert_eq!((opened(1, start), opened(2, start)), (3, 4));
        let in_all: usize = (3..50).map(|network| opened(network, start)).sum();
        assert_eq!(in_all, 64 - 8, "all networks together have a limit too");

        let later = start + TTL_MAX / 2;
        assert!(sessions.renew(&id(1, 0), later));
        assert_eq!(opened(1, start + TTL_MAX), 3, "the others have expired");
    }
}
