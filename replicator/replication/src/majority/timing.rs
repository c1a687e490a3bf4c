//! The time limits of a Raft group: a configured part, which suits one room, plus measured round trips.
//!
//! The header of [`majority`](super) explains how they fit together.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use replicator_types::DiskId;
use tokio::sync::watch;

use crate::{
    GroupView, Member,
    transport::{PROBE_PERIOD, Peers},
};

/// Heartbeat and election times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftTiming {
    /// The interval between heartbeats.
    pub heartbeat_ms: u64,
    /// The shortest silence after which a follower starts an election.
    pub election_min_ms: u64,
    /// The longest silence after which a follower starts an election.
    pub election_max_ms: u64,
}

impl RaftTiming {
    /// The round trip for which time limits allow even if a shorter one is measured.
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

/// Computes the current time limits of this replica.
#[derive(Clone)]
pub(super) struct Limits {
    pub(super) timing: RaftTiming,
    peers: Peers,
    /// The other members.
    others: watch::Sender<Arc<[Member]>>,
}

impl Limits {
    pub(super) fn new(timing: RaftTiming, peers: Peers) -> Self {
        Self { timing, peers, others: watch::Sender::default() }
    }

    /// Measures the round trips from `own` to the other members, until the group stops.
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

    /// Connects anew to the voters that don't answer, if there is no majority without them. An attempt to connect that
    /// began during a cut may wait for seconds after its end, as the system repeats it ever more rarely.
    pub(super) fn reconnect_without_majority(&self) {
        let (answering, others) = (self.round_trips(|member| member.voter), self.others.borrow().clone());
        let silent = others.iter().filter(|member| member.voter && !answering.contains_key(&member.disk));
        if silent.clone().count() > answering.len() {
            silent
                .flat_map(|member| self.peers.member(member.disk, &member.peer_address))
                .for_each(|to| to.reconnect());
        }
    }

    /// Returns the round trips to the `chosen` members that answer.
    pub(super) fn round_trips(&self, chosen: impl Fn(&Member) -> bool) -> BTreeMap<DiskId, Duration> {
        let measured = |member: &Member| Some((member.disk, self.peers.round_trip(member.disk, &member.peer_address)?));
        self.others.borrow().iter().filter(|member| chosen(member)).filter_map(measured).collect()
    }

    /// Returns the longest round trip to the `chosen` members, or zero if none of them answers.
    pub(super) fn farthest(&self, chosen: impl Fn(&Member) -> bool) -> Duration {
        self.round_trips(chosen).into_values().max().unwrap_or_default()
    }

    pub(super) fn farthest_voter(&self) -> Duration {
        self.farthest(|member| member.voter)
    }

    /// Returns the round trip to a member, or zero if it doesn't answer.
    pub(super) fn round_trip(&self, disk: DiskId) -> Duration {
        self.farthest(|member| member.disk == disk)
    }

    pub(super) const fn heartbeat(&self) -> Duration {
        Duration::from_millis(self.timing.heartbeat_ms)
    }

    pub(super) const fn election_max(&self) -> Duration {
        Duration::from_millis(self.timing.election_max_ms)
    }

    /// How long a follower supports no other leader after the last byte from this one. Distance doesn't widen the gaps
    /// between heartbeats, but a lost packet does.
    pub(super) fn lease(&self, leader: DiskId) -> Duration {
        self.election_max() + self.round_trip(leader) / 2
    }

    /// How long a follower at this distance may owe an answer, and still be in contact with the leader.
    pub(super) fn contact(&self, round_trip: Duration) -> Duration {
        2 * (self.election_max() + round_trip)
    }

    /// How long a leader without a majority pauses its heartbeats: enough for a lease, a timeout, a pre-vote and a
    /// vote.
    pub(super) fn quiet(&self) -> Duration {
        3 * self.election_max() + 4 * self.farthest_voter()
    }

    /// How long a leader waits for a sign that its successor is taking over.
    pub(super) fn takeover(&self, successor: DiskId) -> Duration {
        self.election_max() + 2 * self.round_trip(successor)
    }
}
