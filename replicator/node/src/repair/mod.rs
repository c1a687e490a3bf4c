//! Repairs corrupt logs in place, with entries from peers. The node keeps its disk id, its vote and its promises.
//!
//! A node repairs its logs before it joins its group ([`open_log`]), waiting for peers that may have the lost entries
//! ([`asking`]). Meanwhile, it serves its own readable entries to peers ([`damaged`]). Corrupt images and modules are
//! replaced from peers by the components that read them. Repairs are reported in the `tracing` output, `status` and
//! `replicator log verify`.

mod asking;
mod damaged;

use std::{
    ops::Range,
    sync::{Arc, OnceLock},
    time::Duration,
};

use replicator_storage::{
    AnchoredEntries, DiskLog, DiskLogOptions, LatencyHistogram, Log as _, Meta, NodeKind, OpenReport, RepairError,
    StorageError,
};
use replicator_types::{ClusterId, Lineage, LogIndex, Position};
use tokio::runtime::Handle;

use self::asking::RepairPeers;
pub use self::damaged::DamagedLogs;
use crate::{
    addresses::Addresses,
    error::EnvelopeError,
    folder::{GROUP_LOG, IMAGES, LOG, NodeFolder, blocking},
};

/// Delay between attempts to repair a log.
const RETRY: Duration = Duration::from_secs(1);
/// Limit on the payload read for one response to a peer. The last entry may exceed it.
const READ_BYTES_MAX: usize = 4 << 20;

/// Opens the log `name`, first repairing it if it is corrupt. Waits indefinitely for peers that may have the lost
/// entries, and calls `waiting` whenever the reason for the wait changes.
///
/// # Errors
/// As [`DiskLog::open`]. A corruption error explains why the log can't be repaired.
pub(crate) async fn open_log(
    folder: &NodeFolder,
    addresses: &Addresses,
    name: &'static str,
    damaged: &DamagedLogs,
    waiting: impl Fn(&str),
) -> Result<(DiskLog, OpenReport), StorageError> {
    let damage = match DiskLog::open(&folder.dir, name, DiskLogOptions::default()) {
        Err(damage @ StorageError::Damaged { .. }) => damage,
        opened => return opened,
    };
    let Some(cluster) = folder.dir.meta().cluster else { return Err(damage) };
    if let StorageError::Damaged { path, offset, what } = &damage {
        tracing::warn!(file = %path.display(), offset, "the log is damaged, and is repaired first: {what}");
    }
    // As at every start, increment the incarnation before sending anything (safety rule 2).
    folder.dir.raise_incarnation()?;
    // Peers with corrupt logs may need this node's entries before they can supply the entries that it needs.
    damaged.add(folder, cluster, name).await?;
    let images = (name == LOG).then_some(IMAGES);
    let mut told = String::new();
    loop {
        let (others, voters) = (addresses.others().into_iter().collect(), other_voters(folder, name));
        let (runtime, addresses) = (Handle::current(), addresses.clone());
        let mut peers = RepairPeers { runtime, addresses, cluster, log: name, others, voters };
        let dir = folder.dir.clone();
        match blocking(move || DiskLog::repair_with_peers(&dir, name, images, &mut peers)).await {
            Ok(repairs) => {
                damaged.remove(name);
                folder.note_repairs(&repairs);
                return DiskLog::open(&folder.dir, name, DiskLogOptions::default());
            }
            Err(RepairError::Storage(error)) => return Err(error),
            Err(error @ RepairError::NotNow { .. }) => {
                let now = error.to_string();
                if now != told {
                    tracing::warn!("can't start yet: {now}");
                    waiting(&now);
                    told = now;
                }
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

/// Fails if this node has run alone and no member has validated it since. It may then be a stale copy whose log has
/// diverged. A peer can't validate it during a repair, so the error names the remedy for a real lone voter's learner.
fn check_has_not_run_alone(meta: &Meta) -> Result<(), EnvelopeError> {
    let node = &meta.node;
    meta.lone_start().map_or(Ok(()), |_| {
        Err(EnvelopeError::NotReady(format!(
            "{node} has run alone, and may be an old copy. If it really is the only voter, start this node with --rejoin"
        )))
    })
}

/// Returns the names of the other voters in the Raft group that writes the log `name`. `None` if a chain writes it.
fn other_voters(folder: &NodeFolder, name: &str) -> Option<Vec<String>> {
    let meta = folder.dir.meta();
    if name != GROUP_LOG && meta.mode != Some(NodeKind::Majority) {
        return None;
    }
    let others = meta.members.iter().filter(|member| member.voter && member.disk != meta.disk);
    Some(others.map(|member| member.node.clone()).collect())
}

/// A node's open logs: the application log and, in chain mode, the configuration group's log.
#[derive(Clone)]
pub struct NodeLogs {
    folder: NodeFolder,
    pub(crate) application: Arc<DiskLog>,
    /// The log of a chain's configuration group, once it is open.
    group: Arc<OnceLock<Arc<DiskLog>>>,
    damaged: DamagedLogs,
}

impl NodeLogs {
    pub(crate) fn new(folder: NodeFolder, application: DiskLog, damaged: DamagedLogs) -> Self {
        Self { folder, application: Arc::new(application), group: Arc::default(), damaged }
    }

    /// Opens the configuration group's log, repairing it like [`open_log`].
    pub(crate) async fn open_group(
        &self,
        addresses: &Addresses,
        waiting: impl Fn(&str),
    ) -> Result<Arc<DiskLog>, StorageError> {
        let (log, _) = open_log(&self.folder, addresses, GROUP_LOG, &self.damaged, waiting).await?;
        Ok(self.group.get_or_init(|| Arc::new(log)).clone())
    }

    /// Returns the last index of the application log, or 0 if it is empty.
    pub(crate) fn last_index(&self) -> LogIndex {
        self.application.ends().last.map_or(LogIndex(0), |at| at.index)
    }

    /// Returns true if any log is blocked on a full disk.
    pub(crate) fn is_stalled(&self) -> bool {
        self.open().any(|log| log.is_stalled())
    }

    /// Returns the error of a log that has failed and accepts no more writes, if any.
    pub(crate) fn failure(&self) -> Option<StorageError> {
        self.open().find_map(|log| log.flush(Box::new(|_| ())).err())
    }

    /// Iterates over the open logs, the application log first.
    fn open(&self) -> impl Iterator<Item = &Arc<DiskLog>> {
        [Some(&self.application), self.group.get()].into_iter().flatten()
    }

    /// Returns the disk's current flush latency: the maximum over the open logs.
    #[must_use]
    pub fn flush_latency(&self) -> Duration {
        self.open().map(|log| log.flush_latency().recent).max().unwrap_or_default()
    }

    /// Like [`Self::flush_latency`], but ignores a flush that is still in flight.
    pub(crate) fn completed_flush_latency(&self) -> Duration {
        self.open().map(|log| log.flush_latency().completed).max().unwrap_or_default()
    }

    /// Returns each log's name and its histogram of flush latencies since the node started.
    #[must_use]
    pub fn flush_latencies(&self) -> Vec<(&'static str, LatencyHistogram)> {
        [LOG, GROUP_LOG].into_iter().zip(self.open()).map(|(name, log)| (name, log.flush_latency().all)).collect()
    }

    /// Returns the log `name`, or `None` if it isn't open yet. Fails if `history` isn't this node's cluster and
    /// lineage, or if this node may be a stale copy whose log has diverged.
    fn of_history(&self, history: (ClusterId, Lineage), name: &str) -> Result<Option<&Arc<DiskLog>>, EnvelopeError> {
        let meta = self.folder.dir.meta();
        if meta.cluster != Some(history) {
            return Err(EnvelopeError::Refused(format!("{} takes no part in that cluster's history", meta.node)));
        }
        check_has_not_run_alone(&meta)?;
        Ok(if name == LOG { Some(&self.application) } else { self.group.get() })
    }

    /// Returns `entries` of the log `name` to a peer that has lost them, but still has the entry `anchor`. Works even
    /// before this node has joined its group.
    ///
    /// # Errors
    /// If this node belongs to another cluster or lineage, has run alone, or can't read the log, or the log isn't open
    /// and [`DamagedLogs::serve`] fails.
    pub async fn serve(
        &self,
        history: (ClusterId, Lineage),
        name: &str,
        entries: Range<LogIndex>,
        anchor: Position,
    ) -> Result<AnchoredEntries, EnvelopeError> {
        let Some(log) = self.of_history(history, name)?.cloned() else {
            return self.damaged.serve(history, name, entries, anchor).await;
        };
        Ok(blocking(move || log.matching(entries.start, entries.end, anchor, READ_BYTES_MAX)).await?)
    }

    /// Returns the position of the last entry in the log `name`, for a peer whose own log has an unreadable tail.
    ///
    /// # Errors
    /// If this node belongs to another cluster or lineage, or has run alone, or the log isn't open yet.
    pub fn end(&self, history: (ClusterId, Lineage), name: &str) -> Result<Option<Position>, EnvelopeError> {
        let log = self.of_history(history, name)?;
        let log = log.ok_or_else(|| EnvelopeError::NotReady(format!("this node's log {name:?} isn't open yet")))?;
        Ok(log.ends().last)
    }
}
