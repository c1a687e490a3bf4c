//! Raft's timeouts: a configured base that suits a LAN, plus measured round-trip times.
//!
//! The documentation of [`majority`](super) explains how they fit together.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use replicator_types::DiskId;
use tokio::sync::watch;

use crate::{
    GroupView, Member,
    transport::{PROBE_PERIOD, Peers},
};

/// Raft's configured heartbeat interval and election timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftTiming {
    /// The interval between heartbeats.
    pub heartbeat_ms: u64,
    /// Lower bound of the random election timeout, which starts when the leader's lease expires.
    pub election_min_ms: u64,
    /// Upper bound of the random election timeout. Also the base length of the leader's lease.
    pub election_max_ms: u64,
}

impl RaftTiming {
    /// Returns the round-trip time that timeouts allow for even if the measured time is shorter.
    #[must_use]
    pub fn round_trip_max(&self) -> Duration {
        Duration::from_millis(self.heartbeat_ms) * 18 / 10
    }
}

impl Default for RaftTiming {
    fn default() -> Self {
        Self { heartbeat_ms: 50, election_min_ms: 150, election_max_ms: 300 }
    }
}

/// Computes this replica's timeouts from [`RaftTiming`] and the measured round-trip times.
#[derive(Clone)]
pub(super) struct Limits {
    pub(super) timing: RaftTiming,
    peers: Peers,
    /// The group's members, except this replica.
    others: watch::Sender<Arc<[Member]>>,
}

impl Limits {
    pub(super) fn new(timing: RaftTiming, peers: Peers) -> Self {
        Self { timing, peers, others: watch::Sender::default() }
    }

    /// Probes the other members and keeps their connections open, until the group stops. `own` is this replica.
    pub(super) async fn measure(self, own: DiskId, mut view: watch::Receiver<GroupView>) {
        loop {
            let members = view.borrow_and_update().members.clone();
            let others: Arc<[Member]> = members.iter().filter(|member| member.disk != own).cloned().collect();
            for channel in others.iter().flat_map(|member| self.peers.member(member.disk, &member.peer_address)) {
                channel.keep_warm();
            }
            self.others.send_replace(others);
            if let Ok(Err(_)) = tokio::time::timeout(PROBE_PERIOD, view.changed()).await {
                return;
            }
        }
    }

    /// Reconnects to the unresponsive voters if there is no quorum without them. A connection attempt that began during
    /// a partition can hang for seconds after it heals, because TCP backs off its retransmissions.
    pub(super) fn reconnect_without_majority(&self) {
        let (answering, others) = (self.round_trips(|member| member.voter), self.others.borrow().clone());
        let silent = others.iter().filter(|member| member.voter && !answering.contains_key(&member.disk));
        if silent.clone().count() > answering.len() {
            silent
                .flat_map(|member| self.peers.member(member.disk, &member.peer_address))
                .for_each(|to| to.reconnect());
        }
    }

    /// Returns the round-trip time to each responsive member that matches `chosen`.
    pub(super) fn round_trips(&self, chosen: impl Fn(&Member) -> bool) -> BTreeMap<DiskId, Duration> {
        let measured = |member: &Member| Some((member.disk, self.peers.round_trip(member.disk, &member.peer_address)?));
        self.others.borrow().iter().filter(|member| chosen(member)).filter_map(measured).collect()
    }

    /// Returns the longest round-trip time to a member that matches `chosen`, or zero if none responds.
    pub(super) fn farthest(&self, chosen: impl Fn(&Member) -> bool) -> Duration {
        self.round_trips(chosen).into_values().max().unwrap_or_default()
    }

    pub(super) fn farthest_voter(&self) -> Duration {
        self.farthest(|member| member.voter)
    }

    /// Returns the round-trip time to the member `disk`, or zero if it doesn't respond.
    pub(super) fn round_trip(&self, disk: DiskId) -> Duration {
        self.farthest(|member| member.disk == disk)
    }

    pub(super) const fn heartbeat(&self) -> Duration {
        Duration::from_millis(self.timing.heartbeat_ms)
    }

    pub(super) const fn election_max(&self) -> Duration {
        Duration::from_millis(self.timing.election_max_ms)
    }

    /// Returns how long a follower rejects other candidates' pre-votes after the last byte from `leader`. Latency
    /// doesn't widen the gaps between heartbeats, but retransmitting a lost packet does.
    pub(super) fn lease(&self, leader: DiskId) -> Duration {
        self.election_max() + self.round_trip(leader) / 2
    }

    /// Returns how long a heartbeat response may be outstanding before a follower at this `round_trip` is out of
    /// contact.
    pub(super) fn contact(&self, round_trip: Duration) -> Duration {
        2 * (self.election_max() + round_trip)
    }

    /// Returns how long a leader without a quorum pauses its heartbeats: enough for the followers' lease, an election
    /// timeout, a pre-vote and a vote.
    pub(super) fn quiet(&self) -> Duration {
        3 * self.election_max() + 4 * self.farthest_voter()
    }

    /// Returns how long a leader waits for a sign that `successor` is taking over in a leadership transfer.
    pub(super) fn takeover(&self, successor: DiskId) -> Duration {
        self.election_max() + 2 * self.round_trip(successor)
    }
}
