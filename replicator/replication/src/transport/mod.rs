//! The RPC client for communication between nodes.
//!
//! An RPC is a [`PeerRequest`] with one or more responses, encoded with the project's binary codec and carried by gRPC
//! ([`frame`]). [`Peers`] holds a [`channel`] per address, with a method per RPC ([`calls`]). The crate
//! `replicator-server` has the server side. Timeouts adapt to the measured round-trip time ([`route`]), and count from
//! the last received byte ([`arrivals`]).

mod appends;
mod arrivals;
mod calls;
mod channel;
mod frame;
mod peers;
mod questions;
mod route;

pub use appends::AppendSender;
pub use arrivals::Arrivals;
pub use calls::ImageStream;
pub(crate) use channel::PROBE_PERIOD;
pub use channel::{Lane, PeerChannel};
pub use frame::{Frame, Frames, PROTOCOL_VERSION, Payload, decode};
pub use peers::{Peers, TransportError};
pub use questions::{
    BatchOrder, DigestAt, DigestsAnswer, Envelope, ForwardResult, FoundingNode, Hello, HelloAnswer, ImagePart,
    Invitation, Join, JoinAnswer, LogEntries, ModuleReadiness, ModuleStatus, NodeModuleStatus, PeerRequest,
    PreparationStatus,
};

/// The name of the gRPC service through which nodes call each other.
pub const SERVICE: &str = "replicator.peer.PeerService";

/// Maximum size of a message between peers. Must fit a batch of log entries, each as large as a client's request.
pub const PEER_MESSAGE_BYTES_MAX: usize = 64 << 20;
