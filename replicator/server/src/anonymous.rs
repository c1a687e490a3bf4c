//! Limits anonymous callers' sessions, so that they can't exhaust the cluster's session table.
//!
//! A session is cluster-wide, and can be used on any node. So each node counts the anonymous sessions that were opened
//! or used on it, and admits only a share of the cluster's limit.

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{Mutex, MutexGuard, PoisonError},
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
pub(super) struct AnonymousSessions(Mutex<Usage>);

#[derive(Default)]
struct Usage {
    sessions: HashMap<SessionId, InUse>,
    /// Slots for sessions whose ids are unknown, by the number of their [`Reservation`].
    reserved: HashMap<u64, InUse>,
    next_reservation: u64,
}

/// A slot of the quota for a session that is being opened. If it is dropped, the slot stays taken for [`TTL_MAX`],
/// because the entry of a call that is cancelled or times out may still commit.
pub(super) struct Reservation<'a> {
    quota: &'a AnonymousSessions,
    number: u64,
    network: IpAddr,
}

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
    /// Reserves a slot for a session of a caller in `network`. `max` is this node's quota. The slot counts at once, so
    /// that concurrent calls can't all pass the check while their sessions await the commit.
    ///
    /// # Errors
    /// If the node's quota, or `network`'s share of it, is used up.
    pub(super) fn reserve(&self, network: IpAddr, max: usize, now: Instant) -> Result<Reservation<'_>, Status> {
        let mut usage = self.lock();
        let Usage { sessions, reserved, next_reservation } = &mut *usage;
        sessions.retain(|_, slot| slot.until > now);
        reserved.retain(|_, slot| slot.until > now);
        let in_network = sessions.values().chain(reserved.values()).filter(|slot| slot.network == network).count();
        if sessions.len() + reserved.len() < max && in_network < max.div_ceil(NETWORKS_MIN) {
            let number = *next_reservation;
            *next_reservation += 1;
            reserved.insert(number, InUse { network, until: now + TTL_MAX });
            return Ok(Reservation { quota: self, number, network });
        }
        Err(Status::resource_exhausted("too many sessions of anonymous callers are open: try again later"))
    }

    /// Whether this node is counting `session`.
    pub(super) fn contains(&self, session: &SessionId, now: Instant) -> bool {
        self.lock().sessions.get(session).is_some_and(|slot| slot.until > now)
    }

    /// Restarts the time to live of `session`. Returns false if this node isn't counting it.
    pub(super) fn renew(&self, session: &SessionId, now: Instant) -> bool {
        self.lock().sessions.get_mut(session).map(|session| session.until = now + TTL_MAX).is_some()
    }

    /// Stops counting a session that was closed.
    pub(super) fn remove(&self, session: &SessionId) {
        self.lock().sessions.remove(session);
    }

    fn lock(&self) -> MutexGuard<'_, Usage> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Reservation<'_> {
    /// Gives the slot to `session`, which then counts against the quota for [`TTL_MAX`].
    pub(super) fn assign(self, session: SessionId, now: Instant) {
        let mut usage = self.quota.lock();
        usage.reserved.remove(&self.number);
        usage.sessions.insert(session, InUse { network: self.network, until: now + TTL_MAX });
    }

    /// Frees the slot, after a call that has certainly opened no session.
    pub(super) fn release(self) {
        self.quota.lock().reserved.remove(&self.number);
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
            sessions.reserve(network, 64, now).map(|slot| slot.assign(id(last, number), now)).is_ok()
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

    #[test]
    fn sessions_that_await_their_commit_count_against_the_quota() {
        let (sessions, now) = (AnonymousSessions::default(), Instant::now());
        let reserve = |last: u8| sessions.reserve(IpAddr::from([192, 0, 2, last]), 64, now).ok();
        let first: Vec<_> = (0..100).filter_map(|_| reserve(0)).collect();
        let others: Vec<_> = (1..100).filter_map(reserve).collect();
        assert_eq!((first.len(), others.len()), (4, 60));
        drop(others);
        assert!(reserve(1).is_none(), "the entry of a cancelled call may still commit");
        first.into_iter().for_each(Reservation::release);
        assert_eq!((0..100).filter_map(|_| reserve(0)).count(), 4, "a rejected call frees its slot");
        assert!(sessions.reserve(IpAddr::from([192, 0, 2, 1]), 64, now + TTL_MAX).is_ok(), "the slots have expired");
    }
}
