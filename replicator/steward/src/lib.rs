//! The *steward* decides every planned change of a cluster: membership, voting rights, and the choice of the primary.
//!
//! Raft makes such changes safe, but doesn't check that the cluster stays available. Take three nodes, of which n2 has
//! a hung disk. n1 and n3 commit everything, and n2 still acknowledges heartbeats. Raft would agree to remove n3, and
//! every later write would wait for n2. The steward rejects that, by the first of its two rules:
//!
//! 1. **A change may depend only on caught-up members** ([`keeping_up`]), which have persisted all entries older than a
//!    few seconds. Before changing the voters, the steward appends a no-op entry, the *canary*. It proceeds once
//!    caught-up members that form a quorum of both the old and the new voters have persisted the canary. The next
//!    primary must be caught up too, and a lagging node fails its readiness check.
//! 2. **One ranking chooses the next primary** ([`ranking`]). Leadership moves to the best replica when the primary
//!    stops, is removed or can't serve clients, and when a preferred node has ranked first for a while.
//!
//! ```text
//! Asked(Remove(n3))                    → AppendCanary
//! Observed(n1 and n3 have the canary)  → nothing yet
//! Observed(5 s later, n2 lacks it)     → Answer(Refused("the 2 nodes that would be left have no majority …"))
//! ```
//!
//! The steward is a state machine without I/O: [`Steward::step`] takes an [`Event`] and returns [`Effect`]s. Every node
//! runs a steward, and feeds it a [`Report`] from each member about once a second. The Raft leader's steward changes
//! the membership ([`members`]), the primary's steward transfers leadership ([`role`]), and the others redirect. In
//! majority mode, the leader is the primary. In chain mode, the Raft group only decides the chain's configuration, so
//! its leader may be another node. Each steward runs one change at a time.
//!
//! The steward takes no part in failover, because elections and the chain's coordinator must not wait for reports. They
//! only learn from it which replicas can't serve clients. Safety rests on Raft's membership changes and the chain's
//! compare-and-set, not on the steward. The exceptions are two checks in [`members`], which keep a new replica from
//! replacing a live replica, or a chain's last copy of the data.
//!
//! `tests/stories` shows the steward's behaviour in scenarios.

mod disks;
mod interface;
mod keeping_up;
mod member;
mod members;
mod ranking;
mod report;
mod role;
mod steward;

pub use interface::{
    Change, ChangeResult, Effect, Event, Leadership, MemberChange, MembershipState, Situation, Standing,
};
pub use member::{Join, MEMBERS_MAX, Member, Placement};
pub use report::{Condition, HANG_MIN, Lag, Peer, Report, Tenure};
pub use steward::Steward;
