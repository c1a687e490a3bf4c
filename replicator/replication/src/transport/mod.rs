//! Communication between nodes.
//!
//! A call consists of a [`PeerRequest`] and one or more answers. Both are plain values in the common codec, sent by
//! gRPC ([`frame`]). [`Peers`] has a [`channel`] to each peer, which makes the [`calls`]; the service layer answers
//! them. Time limits follow the measured [`route`], and count from the last [`arrivals`].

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
    BatchOrder, DigestAt, DigestsAnswer, Envelope, ForwardResult, FoundingNode, Hello, HelloAnswer, ImagePart, Join,
    JoinAnswer, LogEntries, ModuleReadiness, ModuleStatus, NodeModuleStatus, PeerRequest, PreparationStatus,
};

/// The name of the gRPC service through which nodes call each other.
pub const SERVICE: &str = "replicator.peer.PeerService";

/// The largest message between peers: a batch of log entries, each of which may be as large as a request.
pub const PEER_MESSAGE_BYTES_MAX: usize = 64 << 20;
