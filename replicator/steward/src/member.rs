//! The members of a cluster, and a disk's request to be one.

use replicator_types::DiskId;
use serde::{Deserialize, Serialize};

/// The most nodes of a cluster, including witnesses. Each node costs every write a message and an answer.
pub const MEMBERS_MAX: usize = 9;

/// A node of the cluster, as its Raft group lists it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub node: String,
    /// The id of the node's disk, which identifies the voter.
    pub disk: DiskId,
    pub client_address: String,
    pub peer_address: String,
    /// Whether the member is a voter. A learner isn't.
    pub voter: bool,
    /// Whether the member is a witness, which votes in a chain's configuration group and has no application data.
    pub witness: bool,
    pub placement: Placement,
}

impl Member {
    /// Whether the member gets no vote when it has caught up.
    #[must_use]
    pub fn never_votes(&self) -> bool {
        self.placement == Placement::NeverVotes && !self.voter
    }

    /// Whether the primary role should return to this member.
    #[must_use]
    pub fn is_preferred(&self) -> bool {
        self.placement == Placement::Preferred
    }

    /// Whether the member votes and has the application's data, as a primary must.
    #[must_use]
    pub const fn may_lead(&self) -> bool {
        self.voter && !self.witness
    }
}

/// Which roles an operator wants a replica to have.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Placement {
    /// The replica votes, and is the primary if it happens to be elected.
    #[default]
    Ordinary,
    /// The replica serves clients, but no commit or election waits for it. Only in majority mode.
    NeverVotes,
    /// The replica votes, and the primary role returns to it.
    Preferred,
}

impl Placement {
    /// The feature level from which a member can have another placement than [`Self::Ordinary`].
    pub const LEVEL: u8 = 6;
}

/// A disk's request to be a member with its current details. A new disk first becomes a learner, and then replaces the
/// old disk of the same node. A disk that has moved gets its new addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    pub node: String,
    pub disk: DiskId,
    /// The address for clients in the node's configuration. Empty if other nodes can't use it, such as 0.0.0.0.
    pub client_address: String,
    /// The address for peers in the node's configuration. Empty if other nodes can't use it.
    pub peer_address: String,
    pub witness: bool,
    /// Whether the node is configured for chain mode.
    pub chain: bool,
    /// Whether an operator wants to add the node although no member has had its name.
    pub invited: bool,
    /// Sent beside the released fields, which can't grow.
    #[serde(skip)]
    pub placement: Placement,
}

impl Join {
    /// Returns the request with which an operator adds `member` to a cluster, which may be a `chain`.
    #[must_use]
    pub fn inviting(member: &Member, chain: bool) -> Self {
        let Member { node, disk, client_address, peer_address, witness, placement, .. } = member.clone();
        Self { node, disk, client_address, peer_address, witness, placement, chain, invited: true }
    }

    /// Whether this disk, known as `member`, reports new addresses or another placement.
    #[must_use]
    pub fn differs_from(&self, member: &Member) -> bool {
        let moved = |now: &str, before: &str| !now.is_empty() && now != before;
        moved(&self.client_address, &member.client_address)
            || moved(&self.peer_address, &member.peer_address)
            || self.placement != member.placement
    }

    /// Describes the disk as a member without a vote. Addresses that are missing here stay as they were `before`.
    pub(crate) fn to_member(&self, before: Option<&Member>) -> Member {
        let or_before =
            |now: &String, before: Option<&String>| before.filter(|_| now.is_empty()).unwrap_or(now).clone();
        Member {
            node: self.node.clone(),
            disk: self.disk,
            client_address: or_before(&self.client_address, before.map(|member| &member.client_address)),
            peer_address: or_before(&self.peer_address, before.map(|member| &member.peer_address)),
            voter: false,
            witness: self.witness,
            placement: self.placement,
        }
    }
}
