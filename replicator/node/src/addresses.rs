//! The address book: resolves peers to network addresses, and creates the channels to them.
//!
//! A peer's address has three sources: the peer's own report, this node's configuration, and the membership, which
//! `meta` persists for the next start. Nodes can move, so any source may be stale. `identity` therefore tries a `Hello`
//! RPC at every candidate address. Messages go to the address at which the peer last proved its identity or, until
//! then, to the most likely address.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use replicator_replication::{
    Member,
    transport::{PeerChannel, Peers, TransportError},
};
use replicator_storage::NodeDir;
use replicator_types::DiskId;
use tokio::sync::Notify;

use crate::config::ConfiguredPeer;

/// A peer and its candidate addresses.
#[derive(Debug, Clone, Default)]
pub(crate) struct KnownPeer {
    is_member: bool,
    /// Candidate addresses, without duplicates, the most likely first.
    pub(crate) addresses: Vec<String>,
}

impl KnownPeer {
    /// Returns the most likely address, or an empty string if none is known.
    pub(crate) fn address(&self) -> &str {
        self.addresses.first().map_or("", |address| address)
    }

    fn may_be_at(&mut self, address: &str) {
        if !address.is_empty() && !self.addresses.iter().any(|known| known == address) {
            self.addresses.push(address.to_owned());
        }
    }
}

/// Peers by node name. A name belongs to one disk id at a time.
pub(crate) type KnownPeers = BTreeMap<String, KnownPeer>;

/// The address book of this node's peers, with one channel per address.
#[derive(Clone)]
pub(crate) struct Addresses {
    dir: NodeDir,
    configured: Arc<[ConfiguredPeer]>,
    channels: Peers,
    /// Addresses that peers have reported for themselves since this node started, by node name.
    told: Arc<Mutex<BTreeMap<String, String>>>,
    /// Members' addresses as reported by the primary, by node name. A new node needs them until its log contains the
    /// membership.
    introduced: Arc<Mutex<BTreeMap<String, String>>>,
    news: Arc<Notify>,
}

impl Addresses {
    pub(crate) fn new(dir: NodeDir, configured: &[ConfiguredPeer], channels: Peers) -> Self {
        Self {
            dir,
            configured: configured.into(),
            channels,
            told: Arc::default(),
            introduced: Arc::default(),
            news: Arc::default(),
        }
    }

    /// Returns a handle to the same address book with separate connections, because a connection is bound to the
    /// runtime that created it.
    pub(crate) fn with_own_connections(&self) -> Self {
        Self { channels: self.channels.with_own_connections(), ..self.clone() }
    }

    /// Returns all peers that are configured or known as members. While `meta` lists no members, includes the members
    /// that the primary has reported.
    pub(crate) fn others(&self) -> KnownPeers {
        let meta = self.dir.meta();
        let introduced = self.introduced.lock().unwrap_or_else(PoisonError::into_inner);
        let introduced =
            || introduced.iter().filter(|_| meta.members.is_empty()).map(|(node, at)| (node.as_str(), at.as_str()));
        let names = self.configured().chain(introduced().map(|(node, _)| node));
        let mut others: KnownPeers = names.map(|name| (name.to_owned(), KnownPeer::default())).collect();
        // Newest first: of two members with the same node name, the later has replaced the earlier.
        let members = || meta.members.iter().rev().filter(|member| member.node != meta.node);
        for member in members() {
            let other = others.entry(member.node.clone()).or_default();
            other.is_member = true;
            other.may_be_at(&self.channels.known_address(member.disk).unwrap_or_default());
        }
        let told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        let told = told.iter().map(|(node, address)| (node.as_str(), address.as_str()));
        let configured = self.configured.iter().map(|peer| (peer.name.as_str(), peer.peer_address.as_str()));
        let joined = members().map(|member| (member.node.as_str(), member.peer_address.as_str()));
        for (node, address) in told.chain(configured).chain(joined).chain(introduced()) {
            if let Some(other) = others.get_mut(node) {
                other.may_be_at(address);
            }
        }
        others
    }

    /// Returns the peers that `meta` lists as members.
    pub(crate) fn members(&self) -> KnownPeers {
        self.others().into_iter().filter(|(_, other)| other.is_member).collect()
    }

    /// Returns the names of the peers in this node's configuration.
    pub(crate) fn configured(&self) -> impl Iterator<Item = &str> {
        self.configured.iter().map(|peer| peer.name.as_str())
    }

    /// Records the address that a peer reports for itself. Ignores unknown nodes, since anybody can claim a name.
    pub(crate) fn on_reported_address(&self, node: &str, address: &str) {
        let Some(known) = self.others().remove(node).filter(|_| !address.is_empty()) else { return };
        let before =
            self.told.lock().unwrap_or_else(PoisonError::into_inner).insert(node.to_owned(), address.to_owned());
        if before.is_none_or(|before| before != address) && known.address() != address {
            self.news.notify_one();
        }
    }

    /// Records the addresses of the other members, except witnesses, as reported by the primary.
    pub(crate) fn learn_members(&self, members: &[Member]) {
        let own = self.dir.meta().node.clone();
        let others = members.iter().filter(|member| member.node != own && !member.witness);
        let others: BTreeMap<_, _> = others.map(|member| (member.node.clone(), member.peer_address.clone())).collect();
        if !others.is_empty() {
            *self.introduced.lock().unwrap_or_else(PoisonError::into_inner) = others;
        }
    }

    /// Wakes [`Self::wait_for_changes`] after a change of the members or their addresses.
    pub(crate) fn members_changed(&self) {
        self.news.notify_one();
    }

    /// Waits until the members or their addresses may have changed.
    pub(crate) async fn wait_for_changes(&self) {
        self.news.notified().await;
    }

    /// Records that the replica `disk` has proved its identity at `address`. Later messages go there.
    pub(crate) fn confirm_address(&self, disk: DiskId, address: &str) {
        self.channels.remember_address(disk, address);
    }

    /// Returns the channel pool, for callers that address members by disk id.
    pub(crate) fn channels(&self) -> Peers {
        self.channels.clone()
    }

    /// Returns a channel to `address`, which connects on first use.
    pub(crate) fn channel(&self, address: &str) -> Result<PeerChannel, TransportError> {
        self.channels.channel(address)
    }

    /// Returns a channel to `member`, at its last confirmed address or else at its address in the membership.
    pub(crate) fn member(&self, member: &Member) -> Result<PeerChannel, TransportError> {
        self.channels.member(member.disk, &member.peer_address)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use replicator_environment::TcpNetwork;
    use replicator_storage::KnownMember;

    use super::*;

    const OLD: &str = "127.0.0.1:1";
    const CONFIGURED: &str = "127.0.0.1:2";
    const TOLD: &str = "127.0.0.1:3";

    /// Returns the address book of n1. It knows n2 as a member at an old address, and at a newer one from its
    /// configuration.
    fn book(folder: &std::path::Path) -> Addresses {
        let dir = NodeDir::open(folder, "n1").expect("a folder");
        let n2 = KnownMember { node: "n2".into(), disk: DiskId(2), peer_address: OLD.into(), voter: true };
        dir.update(|meta| meta.members = vec![n2]).expect("room");
        let configured = format!("n2={CONFIGURED}").parse().expect("a peer");
        Addresses::new(dir, &[configured], Peers::new(Arc::new(TcpNetwork::default())))
    }

    #[test]
    fn address_that_answered_is_tried_before_the_announced_one() {
        let folder = tempfile::tempdir().expect("a folder");
        let book = book(folder.path());
        let known = || book.others()["n2"].addresses.clone();
        assert_eq!(known(), [CONFIGURED, OLD]);
        book.on_reported_address("n2", TOLD);
        assert_eq!(known(), [TOLD, CONFIGURED, OLD]);
        let group = book.with_own_connections();
        book.confirm_address(DiskId(2), OLD);
        assert_eq!(known(), [OLD, TOLD, CONFIGURED]);
        assert_eq!(group.channels().known_address(DiskId(2)).as_deref(), Some(OLD), "the group doesn't hear of it");
    }

    #[test]
    fn only_a_new_address_of_a_known_node_is_reported() {
        let folder = tempfile::tempdir().expect("a folder");
        let book = book(folder.path());
        book.confirm_address(DiskId(2), CONFIGURED);
        let is_news = |node, address| {
            book.on_reported_address(node, address);
            book.wait_for_changes().now_or_never().is_some()
        };
        assert!(!is_news("n2", CONFIGURED), "it is there");
        assert!(is_news("n2", TOLD));
        assert!(!is_news("n2", TOLD), "two that say hello to each other would never end");
        assert!(!is_news("n2", ""));
        assert!(!is_news("n9", TOLD), "a stranger");
        assert!(!book.others().contains_key("n9"));
    }
}
