//! The channels to all other nodes, and the errors of calls to them.

use std::{
    collections::{BTreeSet, HashMap},
    fmt,
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use replicator_environment::Network;
use replicator_types::{DiskId, codec::CodecError};
use tonic::{Code, Status};

use super::{PeerChannel, route::Route};

/// Why a call to a peer failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum TransportError {
    /// The peer can't be reached, or didn't answer in time. It may have carried out the request.
    #[error("{0}")]
    Unreachable(String),
    /// Another disk than the intended one answers at this address.
    #[error("refused: {0}")]
    AnotherDisk(String),
    /// The peer has refused the request, for this reason.
    #[error("refused: {0}")]
    Refused(String),
    /// The peer's answer can't be decoded.
    #[error("malformed answer: {0}")]
    Malformed(String),
}

/// The gRPC status details that distinguish [`TransportError::AnotherDisk`] from other refusals.
const ANOTHER_DISK: &[u8] = b"another disk";

impl TransportError {
    /// Creates the answer to a request that is intended for another disk.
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

/// Channels to peers, one for each address. Also remembers at which address each disk has answered. Clones share both.
#[derive(Clone)]
pub struct Peers {
    network: Arc<dyn Network>,
    /// The routes by address.
    routes: Arc<Mutex<HashMap<String, Arc<Route>>>>,
    /// The channels by address.
    channels: Arc<Mutex<HashMap<String, PeerChannel>>>,
    /// The last address at which each disk has answered.
    addresses: Arc<Mutex<HashMap<DiskId, String>>>,
}

impl Peers {
    #[must_use]
    pub fn new(network: Arc<dyn Network>) -> Self {
        Self { network, routes: Arc::default(), channels: Arc::default(), addresses: Arc::default() }
    }

    /// Returns a copy that shares the disks' addresses and routes, but opens its own connections. Needed on another
    /// runtime, since a connection belongs to the runtime that created it.
    #[must_use]
    pub fn with_own_connections(&self) -> Self {
        Self { channels: Arc::default(), ..self.clone() }
    }

    /// Returns the measured round trip to the address that [`member`](Self::member) calls. None if no peer answers
    /// there.
    #[must_use]
    pub fn round_trip(&self, disk: DiskId, address: &str) -> Option<Duration> {
        let known = self.known_address(disk);
        let routes = self.routes.lock().unwrap_or_else(PoisonError::into_inner);
        routes.get(known.as_deref().unwrap_or(address))?.round_trip()
    }

    /// Records that the disk has answered at `address`. From now on it is called there, also by the copies that share
    /// the disks' addresses.
    pub fn remember_address(&self, disk: DiskId, address: &str) {
        let before = self.addresses.lock().unwrap_or_else(PoisonError::into_inner).insert(disk, address.to_owned());
        if before.as_ref().is_some_and(|before| before != address) {
            tracing::info!(%disk, address, "a peer has moved");
        }
    }

    /// Returns the last address at which the disk has answered.
    #[must_use]
    pub fn known_address(&self, disk: DiskId) -> Option<String> {
        self.addresses.lock().unwrap_or_else(PoisonError::into_inner).get(&disk).cloned()
    }

    /// Returns the reasons why peers refuse this node's certificate, or this node refuses theirs, according to the last
    /// call to each address. A new certificate is needed then.
    #[must_use]
    pub fn refused_certificates(&self) -> BTreeSet<String> {
        let channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        channels.values().filter_map(PeerChannel::refused_certificate).collect()
    }

    /// Returns a channel to a disk, at the address where it last answered, or else at `address`. Call this for each
    /// request, since the disk may move.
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
        // A channel resolves the host name when it connects. If another node has answered there, the name may point to
        // another machine by now, so it needs a new channel.
        let resolve_again =
            |channel: &PeerChannel| channel.reaches_wrong_node() && address.parse::<SocketAddr>().is_err();
        if let Some(channel) = channels.get(address).filter(|channel| !resolve_again(channel)) {
            return Ok(channel.clone());
        }
        let mut routes = self.routes.lock().unwrap_or_else(PoisonError::into_inner);
        let route = routes.entry(address.to_owned()).or_default().clone();
        let channel = PeerChannel::new(self.network.clone(), address, route)?;
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Peers")
    }
}
