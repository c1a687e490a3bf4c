//! A node's role in its cluster. `meta` stores it as text.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A node's role, and with it the cluster's replication mode. Set when the node founds or joins a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum NodeKind {
    /// A replica in majority mode (Raft).
    Majority,
    /// A replica in chain mode.
    Chain,
    /// A witness in chain mode: it votes in the chain's configuration group, but has no application log.
    Witness,
}

impl NodeKind {
    const ALL: [Self; 3] = [Self::Majority, Self::Chain, Self::Witness];

    /// True if the cluster runs in chain mode.
    #[must_use]
    pub const fn is_of_chain(self) -> bool {
        matches!(self, Self::Chain | Self::Witness)
    }
}

impl fmt::Display for NodeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Majority => "majority",
            Self::Chain => "chain",
            Self::Witness => "chain (witness)",
        })
    }
}

impl From<NodeKind> for String {
    fn from(kind: NodeKind) -> Self {
        kind.to_string()
    }
}

impl TryFrom<String> for NodeKind {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let known = Self::ALL.into_iter().find(|kind| kind.to_string() == text);
        known.ok_or_else(|| format!("{text:?} is no mode of a cluster"))
    }
}
