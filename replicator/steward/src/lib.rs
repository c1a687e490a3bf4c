//! The steward decides about every planned change of a cluster: who is a member, who votes, and who is the primary.
//!
//! Raft makes such changes safe, but it doesn't ask whether they are wise. Take three nodes, of which n2 has a hung
//! disk. n1 and n3 commit everything, and n2 still answers heartbeats. Raft would agree to remove n3, and from then on
//! every write would wait for n2. The steward refuses that, by the first of its two rules:
//!
//! 1. **A change may depend only on members that keep up** ([`keeping_up`]). A member keeps up if it has stored all
//!    entries that are older than a few seconds. Before a change of the voters, the steward appends a blank entry, the
//!    *probe*. It goes on when the probe was stored by members that keep up, and these are a majority of the old voters
//!    and of the new ones. The next primary must pass the same test, and a node that doesn't keep up isn't ready.
//! 2. **One ranking chooses the next primary** ([`ranking`]). The role moves to the best replica when the primary stops,
//!    is removed or can't serve clients, and when a preferred node has been the best for a while.
//!
//! ```text
//! Asked(Remove(n3))                  → Probe
//! Observed(n1 and n3 have the probe) → nothing yet
//! Observed(5 s later, n2 lacks it)   → Answer(Refused("the 2 nodes that would be left have no majority without n2. …"))
//! ```
//!
//! The steward is a state machine without I/O: [`Steward::step`] takes an [`Event`], and returns [`Effect`]s. Every node
//! has one, and gives it a [`Report`] from each member about once a second. The steward of the Raft leader changes the
//! members ([`members`]), and that of the primary gives the role away ([`role`]). The others say whom to ask. By
//! majority, the leader is the primary. In a chain, the Raft group only decides who is in the chain, so its leader may
//! be another node. Each steward runs one change at a time.
//!
//! Failover is none of its business: elections and a chain's coordinator must not wait for reports. They only learn from
//! the steward which replicas can't answer clients. Nor does safety rest on it, but on Raft's changes of the membership
//! and the chain's compare-and-set. The exceptions are two checks in [`members`], which keep a new disk from replacing a
//! living one, or the last copy of a chain.
//!
//! `tests/stories` shows what the steward does, story by story.

mod disks;
mod interface;
mod keeping_up;
mod member;
mod members;
mod ranking;
mod report;
mod role;
mod steward;

pub use interface::{Answer, Change, Effect, Event, Leadership, MemberChange, MembershipState, Situation, Standing};
pub use member::{Join, MEMBERS_MAX, Member, Placement};
pub use report::{Condition, HANG_MIN, Lag, Peer, Report, Tenure};
pub use steward::Steward;
