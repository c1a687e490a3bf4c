//! The RPCs between the nodes of a chain.

use std::time::Duration;

use replicator_types::codec::{self, Format};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    Member,
    transport::{Envelope, Peers, TransportError},
};

/// An RPC between the nodes of a chain.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ChainQuestion {
    /// Requests the receiver's current fsync latency. Response: [`Duration`].
    DiskLatency,
    /// Asks whether the receiver can apply a change of the minimum chain length. Response: `()`. A program that can't
    /// rejects this RPC as malformed.
    KnowsLeastLength,
    /// Asks the leader of the configuration group to change the minimum chain length. Response: true if the change is
    /// committed, and false if its outcome is unknown.
    SetLeastLength(u32),
}

impl Format for ChainQuestion {
    const WHAT: &'static str = "request of a chain";
    /// Distinguishes these RPCs from Raft's and the steward's, which also arrive as `PeerRequest::Strategy`.
    const VERSION: u8 = 128;
}

/// The RPC client for the other nodes of a chain. Its connections belong to the configuration group's runtime.
#[derive(Clone)]
pub(super) struct ChainLinks {
    pub(super) peers: Peers,
    /// The header of outgoing messages. Each RPC fills in the receiver.
    pub(super) envelope: Envelope,
}

impl ChainLinks {
    /// Sends `question` to `member`, and returns the response. The transport adds network latency to `timeout`.
    pub(super) async fn ask<A: DeserializeOwned>(
        &self,
        member: &Member,
        question: ChainQuestion,
        timeout: Duration,
    ) -> Result<A, TransportError> {
        let channel = self.peers.member(member.disk, &member.peer_address)?;
        let envelope = Envelope { to: member.disk, ..self.envelope };
        channel.strategy(envelope, codec::encode(&question).into(), timeout).await
    }
}
