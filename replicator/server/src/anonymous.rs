//! Limits anonymous callers' sessions, so that they can't exhaust the cluster's session table.
//!
//! A session is cluster-wide, and can be used on any node. So each node counts the anonymous sessions that were opened
//! or used on it, and admits only a share of the cluster's limit.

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
/// One client network may hold at most `1 / NETWORKS_MIN` of a node's anonymous sessions, rounded up.
const NETWORKS_MIN: usize = 16;

/// The anonymous sessions that are in use at this node.
#[derive(Default)]
pub(super) struct AnonymousSessions(Mutex<HashMap<SessionId, InUse>>);

struct InUse {
    /// The IP network of the caller that first opened or used the session on this node.
    network: IpAddr,
    /// When the session expires, unless it is used again.
    until: Instant,
}

/// Returns this node's quota of anonymous sessions: `limit / (members + 1)`, but at least 1. The extra share is left
/// for other callers.
pub(super) fn sessions_max(node: &Node, state: &CurrentState) -> usize {
    let nodes = node.running().map_or(1, |running| running.members().len());
    (state.sessions_max as usize / (nodes + 1)).max(1)
}

impl AnonymousSessions {
    /// Checks that a caller in `network` may add a session, without reserving a slot. `max` is this node's quota.
    ///
    /// # Errors
    /// If the node's quota, or `network`'s share of it, is used up.
    pub(super) fn check_quota(&self, network: IpAddr, max: usize, now: Instant) -> Result<(), Status> {
        let mut sessions = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        sessions.retain(|_, session| session.until > now);
        let in_network = sessions.values().filter(|session| session.network == network).count();
        if sessions.len() < max && in_network < max.div_ceil(NETWORKS_MIN) {
            return Ok(());
        }
        Err(Status::resource_exhausted("too many sessions of anonymous callers are open: try again later, or log in"))
    }

    /// Counts `session` against the quota for [`TTL_MAX`].
    pub(super) fn add(&self, session: SessionId, network: IpAddr, now: Instant) {
        let opened = InUse { network, until: now + TTL_MAX };
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(session, opened);
    }

    /// Restarts the time to live of `session`. Returns false if this node isn't counting it.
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
            let admitted = sessions.check_quota(network, 64, now).is_ok();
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
