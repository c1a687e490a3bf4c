//! The limits on the number of live queries and watchers of a node.

/// Live queries that share their limits. A subscriber has a query for each of its topics, so these have a pool of their
/// own, and can't take the place of the queries that clients watch.
#[derive(Debug, Clone, Copy)]
pub(super) enum Pool {
    /// The queries that clients watch.
    Clients,
    /// The queries that decide whether a subscriber may follow a topic.
    Permissions,
}

impl Pool {
    pub(super) const ALL: [Self; 2] = [Self::Clients, Self::Permissions];

    /// Maximum number of different queries.
    pub(super) const fn queries_max(self) -> usize {
        match self {
            Self::Clients => 16_384,
            Self::Permissions => 131_072,
        }
    }

    pub(super) const fn watchers_max(self) -> usize {
        4 * self.queries_max()
    }
}
