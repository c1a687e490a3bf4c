//! Cluster members, and a replica's request to join.

use replicator_types::DiskId;
use serde::{Deserialize, Serialize};

/// Maximum number of nodes in a cluster, including witnesses. Each node adds a message and an acknowledgement to every
/// write.
pub const MEMBERS_MAX: usize = 9;

/// A node, as listed in the Raft group's membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub node: String,
    /// The replica id. It identifies the voter, which the name in `node` doesn't (safety rule 1).
    pub disk: DiskId,
    pub client_address: String,
    pub peer_address: String,
    /// False for a learner.
    pub voter: bool,
    /// True for a witness, which votes in a chain's Raft group but holds no application data.
    pub witness: bool,
    pub placement: Placement,
}

impl Member {
    /// Returns true if the member stays a learner even after it has caught up.
    #[must_use]
    pub fn never_votes(&self) -> bool {
        self.placement == Placement::NeverVotes && !self.voter
    }

    /// Returns true if leadership should return to this member.
    #[must_use]
    pub fn is_preferred(&self) -> bool {
        self.placement == Placement::Preferred
    }

    /// Returns true if the member can be the primary: it votes, and holds the application's data.
    #[must_use]
    pub const fn may_lead(&self) -> bool {
        self.voter && !self.witness
    }
}

/// The role that the operator has configured for a replica.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Placement {
    /// The replica votes, and is the primary if it happens to be elected.
    #[default]
    Ordinary,
    /// The replica serves clients, but no commit or election waits for it. Only in majority mode.
    NeverVotes,
    /// The replica votes, and the steward transfers leadership back to it.
    Preferred,
}

/// A replica's request to become a member, or to update its addresses or placement. A new replica first becomes a
/// learner. On promotion, it replaces any older replica with the same node name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    pub node: String,
    pub disk: DiskId,
    /// The node's configured client address. Empty if other nodes can't use it, such as `0.0.0.0`.
    pub client_address: String,
    /// The node's configured peer address. Empty if other nodes can't use it.
    pub peer_address: String,
    pub witness: bool,
    /// Whether the node is configured for chain mode.
    pub chain: bool,
    /// True if an operator is adding the node, so that its name needn't belong to an existing member.
    pub invited: bool,
    /// Transmitted separately, because this struct is a wire format, and can't gain fields.
    #[serde(skip)]
    pub placement: Placement,
}

impl Join {
    /// Builds a request in the name of `member`, which an operator adds. `chain` is true if the cluster runs in chain mode.
    #[must_use]
    pub fn inviting(member: &Member, chain: bool) -> Self {
        let Member { node, disk, client_address, peer_address, witness, placement, .. } = member.clone();
        Self { node, disk, client_address, peer_address, witness, placement, chain, invited: true }
    }

    /// Returns true if this request has other addresses or another placement than `member`. Ignores empty addresses.
    #[must_use]
    pub fn differs_from(&self, member: &Member) -> bool {
        let moved = |now: &str, before: &str| !now.is_empty() && now != before;
        moved(&self.client_address, &member.client_address)
            || moved(&self.peer_address, &member.peer_address)
            || self.placement != member.placement
    }

    /// Converts this request to a non-voting member. Empty addresses are taken from `before`.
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
