//! The pool of channels to other nodes, and the error type of peer RPCs.

use std::{
    collections::{BTreeSet, HashMap},
    fmt,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use replicator_environment::Network;
use replicator_types::{DiskId, codec::CodecError};
use tonic::{Code, Status};

use super::{PeerChannel, route::Route};

/// Why an RPC to a peer failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum TransportError {
    /// The peer is unreachable, timed out, or failed otherwise. It may have executed the request.
    #[error("{0}")]
    Unreachable(String),
    /// The node at this address has a different replica id than the intended receiver.
    #[error("refused: {0}")]
    AnotherDisk(String),
    /// The peer rejected the request, or its address is malformed.
    #[error("refused: {0}")]
    Refused(String),
    /// The peer's response can't be decoded.
    #[error("malformed answer: {0}")]
    Malformed(String),
}

/// The gRPC status details that distinguish [`TransportError::AnotherDisk`] from other rejections.
const ANOTHER_DISK: &[u8] = b"another disk";

impl TransportError {
    /// Returns the status with which a server rejects a request addressed to another replica id.
    #[must_use]
    pub fn another_disk(why: String) -> Status {
        Status::with_details(Code::FailedPrecondition, why, Bytes::from_static(ANOTHER_DISK))
    }
}

impl From<Status> for TransportError {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::FailedPrecondition if status.details() == ANOTHER_DISK => {
                Self::AnotherDisk(status.message().to_owned())
            }
            Code::FailedPrecondition | Code::InvalidArgument | Code::PermissionDenied => {
                Self::Refused(status.message().to_owned())
            }
            _ => Self::Unreachable(status.message().to_owned()),
        }
    }
}

impl From<CodecError> for TransportError {
    fn from(error: CodecError) -> Self {
        Self::Malformed(error.to_string())
    }
}

/// Returns true while this node may be a stale copy of a data directory that no member has checked.
pub(super) type IsUnvalidated = Arc<dyn Fn() -> bool + Send + Sync>;

/// A pool with one channel per peer address, and the last known address of each replica. Clones share the state.
#[derive(Clone)]
pub struct Peers {
    network: Arc<dyn Network>,
    /// The routes by address.
    routes: Arc<Mutex<HashMap<String, Arc<Route>>>>,
    /// The channels by address.
    channels: Arc<Mutex<HashMap<String, PeerChannel>>>,
    /// The address at which each replica last responded.
    addresses: Arc<Mutex<HashMap<DiskId, String>>>,
    is_unvalidated: IsUnvalidated,
}

impl Peers {
    #[must_use]
    pub fn new(network: Arc<dyn Network>) -> Self {
        let (routes, channels, addresses) = Default::default();
        Self { network, routes, channels, addresses, is_unvalidated: Arc::new(|| false) }
    }

    /// Makes replication messages carry the incarnation 0 while `is_unvalidated` returns true. A peer with a record
    /// of this replica then rejects them, so a stale copy that has elected itself can't overwrite a real log. An empty
    /// node still learns its cluster from them.
    #[must_use]
    pub fn with_validation(self, is_unvalidated: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { is_unvalidated: Arc::new(is_unvalidated), ..self }
    }

    /// Returns a clone that shares addresses and route measurements, but opens its own connections. Needed on another
    /// runtime, because a connection is driven by the runtime that created it.
    #[must_use]
    pub fn with_own_connections(&self) -> Self {
        Self { channels: Arc::default(), ..self.clone() }
    }

    /// Returns the measured round-trip time to the address that [`member`](Self::member) would use. `None` unless the
    /// last probe of that address succeeded.
    #[must_use]
    pub fn round_trip(&self, disk: DiskId, address: &str) -> Option<Duration> {
        let known = self.known_address(disk);
        let routes = self.routes.lock().unwrap_or_else(PoisonError::into_inner);
        routes.get(known.as_deref().unwrap_or(address))?.round_trip()
    }

    /// Returns true if the node at one of `addresses` has rejected an RPC since the last call.
    pub fn take_rejection(&self, addresses: &[String]) -> bool {
        let routes = self.routes.lock().unwrap_or_else(PoisonError::into_inner);
        addresses
            .iter()
            .filter_map(|address| routes.get(address))
            .any(|it| it.has_rejected.swap(false, Ordering::Relaxed))
    }

    /// Records that the replica `disk` has responded at `address`. [`member`](Self::member) uses this address from now
    /// on, in all clones.
    pub fn remember_address(&self, disk: DiskId, address: &str) {
        let before = self.addresses.lock().unwrap_or_else(PoisonError::into_inner).insert(disk, address.to_owned());
        if before.as_ref().is_some_and(|before| before != address) {
            tracing::info!(%disk, address, "a peer has moved");
        }
    }

    /// Returns the address at which the replica `disk` last responded.
    #[must_use]
    pub fn known_address(&self, disk: DiskId) -> Option<String> {
        self.addresses.lock().unwrap_or_else(PoisonError::into_inner).get(&disk).cloned()
    }

    /// Returns the certificate rejections, by either side, that failed the last RPC to any address. They indicate that
    /// a new certificate is needed.
    #[must_use]
    pub fn refused_certificates(&self) -> BTreeSet<String> {
        let channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        channels.values().filter_map(PeerChannel::refused_certificate).collect()
    }

    /// Returns a channel to the replica `disk`, at its last known address or else at `address`. Call this for each RPC,
    /// because the replica's address may change.
    ///
    /// # Errors
    /// If the address is malformed.
    pub fn member(&self, disk: DiskId, address: &str) -> Result<PeerChannel, TransportError> {
        self.channel(self.known_address(disk).as_deref().unwrap_or(address))
    }

    /// Returns the channel to the peer at `address` (`host:port`). It connects when it is first used.
    ///
    /// # Errors
    /// If the address is malformed.
    pub fn channel(&self, address: &str) -> Result<PeerChannel, TransportError> {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        // A channel resolves the host name only when it connects. If the wrong node has responded, the DNS record may
        // have changed, so create a new channel.
        let resolve_again =
            |channel: &PeerChannel| channel.reaches_wrong_node() && address.parse::<SocketAddr>().is_err();
        if let Some(channel) = channels.get(address).filter(|channel| !resolve_again(channel)) {
            return Ok(channel.clone());
        }
        let mut routes = self.routes.lock().unwrap_or_else(PoisonError::into_inner);
        let route = routes.entry(address.to_owned()).or_default().clone();
        let channel = PeerChannel::new(self.network.clone(), address, route, self.is_unvalidated.clone())?;
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Peers")
    }
}
