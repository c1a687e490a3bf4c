//! The address book: resolves peers to network addresses, and creates the channels to them.
//!
//! A peer's address has three sources: this node's configuration, the membership, which `meta` persists for the next
//! start, and the reports of peers that have contacted this node. Nodes can move, so any source may be stale.
//! `identity` therefore tries a `Hello` RPC at every candidate address. Messages go to the address at which the peer
//! last proved its identity or, until then, to the most likely address.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use replicator_replication::{
    Member,
    transport::{PeerChannel, Peers, TransportError},
};
use replicator_storage::NodeDir;
use replicator_types::{DiskId, is_planted};
use tokio::sync::Notify;

use crate::config::{ConfiguredPeer, HostPort, NODES_MAX, is_routable};

/// The number of reported addresses at which those of non-members are dropped.
const REPORTED_MAX: usize = 4 * NODES_MAX;

/// A peer and its candidate addresses.
#[derive(Debug, Clone, Default)]
pub(crate) struct KnownPeer {
    pub(crate) is_member: bool,
    /// True if the peer has contacted this node, or the primary has reported it.
    is_reported: bool,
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
    dir: Arc<NodeDir>,
    configured: Arc<[ConfiguredPeer]>,
    channels: Peers,
    /// The addresses that callers have reported for themselves, or the primary for the members, by node name. An
    /// address is empty if the peer doesn't know it. Non-members stay until the membership changes.
    reported: Arc<Mutex<BTreeMap<String, String>>>,
    news: Arc<Notify>,
}

impl Addresses {
    pub(crate) fn new(dir: NodeDir, configured: &[ConfiguredPeer], channels: Peers) -> Self {
        // A channel may outlive the node, and must not keep its data directory locked.
        let dir = Arc::new(dir);
        let own = Arc::downgrade(&dir);
        let is_alone = move || own.upgrade().is_some_and(|dir| dir.meta().lone_start().is_some());
        let channels = channels.with_validation(move || is_alone() && !is_planted("leading-copy"));
        Self { dir, configured: configured.into(), channels, reported: Arc::default(), news: Arc::default() }
    }

    fn reported(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.reported.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a handle to the same address book with separate connections, because a connection is bound to the
    /// runtime that created it.
    pub(crate) fn with_own_connections(&self) -> Self {
        Self { channels: self.channels.with_own_connections(), ..self.clone() }
    }

    /// Returns all peers that are members, reported or configured.
    pub(crate) fn others(&self) -> KnownPeers {
        let (meta, mut others) = (self.dir.meta(), KnownPeers::new());
        // Newest first: of two members with the same node name, the later has replaced the earlier.
        let members = || meta.members.iter().rev();
        for member in members() {
            let other = others.entry(member.node.clone()).or_default();
            other.is_member = true;
            other.may_be_at(&self.channels.known_address(member.disk).unwrap_or_default());
        }
        // The operator may have configured a dedicated route, so a configured address precedes a reported one.
        for peer in self.configured.iter() {
            others.entry(peer.name.to_string()).or_default().may_be_at(peer.peer_address.as_str());
        }
        for (node, address) in self.reported().iter() {
            let other = others.entry(node.clone()).or_default();
            other.is_reported = true;
            other.may_be_at(address);
        }
        for member in members() {
            others.entry(member.node.clone()).or_default().may_be_at(&member.peer_address);
        }
        others.remove(&meta.node);
        others
    }

    /// Returns the peers that are members or reported. A peer that is only configured may have left long ago.
    pub(crate) fn contacts(&self) -> KnownPeers {
        self.others().into_iter().filter(|(_, other)| other.is_member || other.is_reported).collect()
    }

    /// Returns every candidate address of every peer.
    pub(crate) fn all(&self) -> impl Iterator<Item = String> + use<> {
        self.others().into_values().flat_map(|other| other.addresses)
    }

    /// Returns the names of the peers in this node's configuration.
    pub(crate) fn configured(&self) -> impl Iterator<Item = &str> {
        self.configured.iter().map(|peer| peer.name.as_str())
    }

    /// Returns the address at which peers can call this node back: `configured` or, if `configured` has the host
    /// `0.0.0.0`, this node's address in the membership. Empty if neither address is usable.
    pub(crate) fn own(&self, configured: &HostPort) -> String {
        let meta = self.dir.meta();
        let listed = meta.members.iter().filter(|member| member.disk == meta.disk).map(|own| own.peer_address.as_str());
        [configured.as_str()]
            .into_iter()
            .chain(listed)
            .find(|address| is_routable(address))
            .unwrap_or_default()
            .to_owned()
    }

    /// Returns the peer address of a future member. If its own has the host `0.0.0.0`, prefers the configured address.
    pub(crate) fn of_newcomer(&self, member: &Member) -> String {
        let is_wildcard = !is_routable(&member.peer_address);
        let configured = self.configured.iter().find(|peer| is_wildcard && peer.name.as_str() == member.node);
        configured.map_or_else(|| member.peer_address.clone(), |peer| peer.peer_address.to_string())
    }

    /// Records the address that the caller `node` reports for itself. Wakes [`Self::wait_for_changes`] if the address
    /// is new, or if the caller `needs_greeting`.
    pub(crate) fn on_caller(&self, node: &str, address: &str, needs_greeting: bool) {
        let known = self.others().remove(node);
        if known.is_none() && is_planted("unanswered-caller") {
            return;
        }
        if self.reported().len() >= REPORTED_MAX {
            self.forget_non_members();
        }
        let is_repeated = self.reported().insert(node.to_owned(), address.to_owned()).is_some_and(|it| it == address);
        if needs_greeting || !is_repeated && known.is_none_or(|known| known.address() != address) {
            self.news.notify_one();
        }
    }

    /// Records the addresses of the members, except witnesses, as reported by the primary. A new node needs them until
    /// its log contains the membership.
    pub(crate) fn learn_members(&self, members: &[Member]) {
        if self.dir.meta().members.is_empty() {
            let mut reported = self.reported();
            for member in members.iter().filter(|member| !member.witness) {
                reported.entry(member.node.clone()).or_insert_with(|| member.peer_address.clone());
            }
        }
    }

    /// Reacts to a change of the members in `meta`, and wakes [`Self::wait_for_changes`].
    pub(crate) fn on_new_members(&self) {
        self.forget_non_members();
        self.greet_again();
    }

    /// Wakes [`Self::wait_for_changes`].
    pub(crate) fn greet_again(&self) {
        self.news.notify_one();
    }

    fn forget_non_members(&self) {
        let meta = self.dir.meta();
        self.reported().retain(|node, _| meta.members.iter().any(|member| member.node == *node));
    }

    /// Waits until the members or their addresses may have changed, or a caller needs a greeting.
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
    fn confirmed_address_comes_first_and_a_configured_one_precedes_a_reported_one() {
        let folder = tempfile::tempdir().expect("a folder");
        let book = book(folder.path());
        let known = || book.others()["n2"].addresses.clone();
        assert_eq!(known(), [CONFIGURED, OLD]);
        book.on_caller("n2", TOLD, false);
        assert_eq!(known(), [CONFIGURED, TOLD, OLD]);
        let group = book.with_own_connections();
        book.confirm_address(DiskId(2), OLD);
        assert_eq!(known(), [OLD, CONFIGURED, TOLD]);
        assert_eq!(group.channels().known_address(DiskId(2)).as_deref(), Some(OLD), "the group doesn't hear of it");
    }

    #[test]
    fn only_a_new_address_is_reported_and_callers_leave_with_the_next_membership() {
        let folder = tempfile::tempdir().expect("a folder");
        let book = book(folder.path());
        book.confirm_address(DiskId(2), CONFIGURED);
        let is_news = |node, address| {
            book.on_caller(node, address, false);
            book.wait_for_changes().now_or_never().is_some()
        };
        assert!(!is_news("n2", CONFIGURED), "it is there");
        assert!(is_news("n2", TOLD));
        assert!(!is_news("n2", TOLD), "two that say hello to each other would never end");
        assert!(is_news("n9", TOLD) && book.contacts().contains_key("n9"), "an unknown caller");
        book.on_new_members();
        assert_eq!(Vec::from_iter(book.contacts().into_keys()), ["n2"]);
        (0..1_000).for_each(|n| book.on_caller(&format!("caller{n}"), TOLD, false));
        assert!(book.contacts().len() <= REPORTED_MAX && book.others()["n2"].addresses.contains(&TOLD.to_owned()));
    }
}
