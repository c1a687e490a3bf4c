//! Opens a stopped node's data directory for the offline tools. Determines which log records hold state machine
//! commands, and a lower bound of the commit index, which the log doesn't store. `docs/reference/offline.md` lists the
//! evidence used.

use std::path::Path;

use replicator_node::{GROUP_LOG, LOG};
use replicator_offline::{Folder, Framing, OfflineError};
use replicator_replication::{
    chain::offline as group,
    majority::offline::{self, GroupHistoryError},
};
use replicator_storage::{ImageListing, ReadLog, StoppedLog, StoppedNode, StorageError};
use replicator_types::{LogIndex, Position, codec};

/// Why a stopped node's data directory can't be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoppedError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The Raft log or the configuration group's log can't be read.
    #[error(transparent)]
    Ledger(#[from] GroupHistoryError),
    /// The images (state snapshots) can't be read.
    #[error(transparent)]
    Offline(#[from] OfflineError),
    /// The membership in the newest image can't be decoded.
    #[error("the data directory's newest image can't be read: {0}")]
    Image(codec::CodecError),
    /// The data directory has no application state, for example because it belongs to a witness.
    #[error("{0}")]
    NoState(String),
}

impl StoppedError {
    /// Whether the error means that the data directory is corrupt.
    #[must_use]
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Storage(error) | Self::Ledger(GroupHistoryError::Storage(error)) => error.is_damage(),
            Self::Ledger(GroupHistoryError::Entry(_)) | Self::Image(_) => true,
            Self::Offline(error) => error.is_damage(),
            Self::NoState(_) => false,
        }
    }
}

/// Opens a stopped node's data directory read-only. No node can start in it until the result is dropped.
///
/// # Errors
/// If a node is running there, or if the directory is corrupt or doesn't belong to a replica.
pub(crate) fn open(path: &Path) -> Result<Folder, StoppedError> {
    let node = StoppedNode::open(path)?;
    let no_state = |why: &str| {
        StoppedError::NoState(format!(
            "{} holds no state: {why}. Name the data directory of another node",
            node.meta().node
        ))
    };
    let Some(part) = node.meta().mode else { return Err(no_state("it was never a member of a cluster")) };
    if !node.meta().logs().any(|name| name == LOG) {
        return Err(no_state("it has no log of the application, as a witness hasn't"));
    }
    let log = node.log(LOG)?;
    let (framing, committed): (Framing, _) = match part.is_of_chain() {
        true => (|record| Ok(Some(record.payload.clone())), in_chain(&node, &log)?),
        false => (offline::command_of, in_majority(&node, &log)?),
    };
    let committed = committed.max(node.meta().peers_durable());
    // Peers may have committed entries beyond the end of this log.
    let committed = committed.min(log.ends().last.map(|last| last.index));
    Ok(Folder::new(node, log, framing, committed)?)
}

/// Returns a lower bound of the commit index in Raft mode: the last durable index if this replica is the only voter,
/// and otherwise None.
fn in_majority(node: &StoppedNode, log: &StoppedLog) -> Result<Option<LogIndex>, StoppedError> {
    let images = node.images()?.into_iter().rev();
    let newest = images.filter_map(|ImageListing { manifest, .. }| manifest.ok()).next();
    let imaged = newest.map_or_else(|| Ok(Vec::new()), |image| offline::members_of_image(&image.info.extra));
    let ledger = offline::read(log, imaged.map_err(StoppedError::Image)?, |_, _| Ok(()))?;
    let mut voters = ledger.members.iter().filter(|member| member.voter);
    let alone = voters.next().is_some_and(|voter| voter.disk == node.meta().disk) && voters.next().is_none();
    Ok(log.ends().durable.filter(|_| alone).map(|durable| durable.index))
}

/// Returns a lower bound of the commit index in chain mode: the index at which the log's last epoch began, or the last
/// durable index if this replica is the chain's only member.
fn in_chain(node: &StoppedNode, log: &StoppedLog) -> Result<Option<LogIndex>, StoppedError> {
    let book = group::read(&node.log(GROUP_LOG)?)?;
    let last = log.ends().last.unwrap_or_default();
    // If the log has entries of an epoch, the chain's configuration of that epoch was committed.
    let entered = book.configurations.iter().rfind(|configuration| configuration.epoch <= last.epoch);
    let start = entered.and_then(|configuration| configuration.start).map(|start: Position| start.index);
    let alone = entered.is_some_and(|configuration| {
        configuration.epoch == last.epoch
            && configuration.chain.iter().all(|life| life.disk == node.meta().disk)
            && book.configurations.last() == Some(configuration)
    });
    Ok(start.max(log.ends().durable.filter(|_| alone).map(|durable| durable.index)))
}
