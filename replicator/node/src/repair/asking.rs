//! Fetches the entries that a corrupt log has lost, trying one peer after another.

use std::time::Duration;

use replicator_replication::transport::{LogEntries, PeerChannel, TransportError};
use replicator_storage::{EntriesUnavailable, EntrySource, PeerEntries};
use replicator_types::{ClusterId, Lineage, LogIndex, Position};
use tokio::runtime::Handle;

use crate::addresses::{Addresses, KnownPeer};

/// Base timeout of each repair RPC. The transport adds round trips.
const RPC_TIMEOUT: Duration = Duration::from_secs(3);

/// Fetches entries for a corrupt log from peers. Its methods block, so they must not run on an async worker thread.
pub(super) struct RepairPeers {
    pub(super) runtime: Handle,
    pub(super) addresses: Addresses,
    pub(super) cluster: (ClusterId, Lineage),
    pub(super) log: &'static str,
    /// The peers with their names. The peer that last supplied entries comes first.
    pub(super) others: Vec<(String, KnownPeer)>,
    /// Names of the other voters in the Raft group that writes the log. `None` if a chain writes it.
    pub(super) voters: Option<Vec<String>>,
}

impl RepairPeers {
    /// Runs the RPC `question` against each of the peer's addresses in turn until it succeeds, since the current
    /// address isn't known yet.
    fn ask<A>(
        &self,
        other: &KnownPeer,
        question: impl AsyncFn(PeerChannel) -> Result<A, TransportError>,
    ) -> Result<A, TransportError> {
        let mut unanswered = TransportError::Refused("no address of it is known".into());
        for address in &other.addresses {
            let channel = self.addresses.channel(address)?;
            match self.runtime.block_on(question(channel)) {
                Ok(answer) => return Ok(answer),
                // Prefer reporting an unreachable address to a rejection. The rejection may come from another node that
                // has taken over the address, while the right node may yet start at the other.
                Err(why) if matches!(unanswered, TransportError::Refused(_)) => unanswered = why,
                Err(_) => {}
            }
        }
        Err(unanswered)
    }
}

impl EntrySource for RepairPeers {
    fn entries(&mut self, from: LogIndex, to: LogIndex, anchor: Position) -> Result<PeerEntries, EntriesUnavailable> {
        let (mut silent, mut without) = (Vec::new(), Vec::new());
        for i in 0..self.others.len() {
            let (node, other) = &self.others[i];
            let fetch = async |channel: PeerChannel| {
                channel.fetch_log(self.cluster, self.log, from..to, anchor, RPC_TIMEOUT).await
            };
            match self.ask(other, fetch) {
                Ok(LogEntries::Holds { before, records }) => {
                    let from = node.clone();
                    self.others.swap(0, i);
                    return Ok(PeerEntries { from, before, records });
                }
                Ok(LogEntries::Lacks(why)) | Err(TransportError::Refused(why)) => {
                    without.push(format!("{node}: {why}"))
                }
                Err(error) => silent.push(format!("{node} at {} ({error})", other.addresses.join(" and "))),
            }
        }
        let wanted = if from < to {
            format!("the entries from {from} to {}, before {anchor}", to.0 - 1)
        } else {
            format!("the entry before {from}, in a log with {anchor}")
        };
        let without = if without.is_empty() { String::new() } else { format!("; {}", without.join("; ")) };
        if silent.is_empty() {
            return Err(EntriesUnavailable::Never(format!("nobody has {wanted}{without}")));
        }
        Err(EntriesUnavailable::NotNow(format!(
            "{wanted}, are wanted of {}, which doesn't answer{without}",
            silent.join(", ")
        )))
    }

    /// Returns the greatest last log position of the other voters, all of which must respond. Each acknowledged entry
    /// is on a majority. So with at least two other voters, one of them has the entry, and so does the most up-to-date
    /// of their logs.
    fn newest(&mut self) -> Result<Option<Position>, EntriesUnavailable> {
        let Some(voters) = self.voters.as_ref().filter(|voters| voters.len() >= 2) else {
            return Err(EntriesUnavailable::Never(
                "this node may have acknowledged entries that no other node has".into(),
            ));
        };
        let (mut newest, mut silent) = (None, Vec::new());
        for name in voters {
            let other = self.others.iter().find(|(node, _)| node == name);
            let end = async |channel: PeerChannel| channel.log_end(self.cluster, self.log, RPC_TIMEOUT).await;
            match other.map(|(_, other)| self.ask(other, end)) {
                Some(Ok(last)) => newest = newest.max(last),
                Some(Err(error)) => silent.push(format!("{name} ({error})")),
                None => silent.push(name.clone()),
            }
        }
        if silent.is_empty() {
            return Ok(newest);
        }
        let silent = silent.join(", ");
        Err(EntriesUnavailable::NotNow(format!(
            "all other voters must report the ends of their logs, and {silent} don't answer"
        )))
    }
}
