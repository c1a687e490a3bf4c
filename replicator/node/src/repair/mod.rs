//! Repairs damaged logs in place, with entries of peers. The node keeps its disk id, its vote and its promises.
//!
//! A node repairs its logs before it joins its group ([`open_log`]), and waits for peers that may have the lost entries
//! ([`asking`]). Meanwhile it gives peers what can still be read of its own logs ([`damaged`]). Damaged images and
//! modules are replaced by a peer's copy where they are read. The node's log, `status` and `replicator log verify` say
//! what was repaired.

mod asking;
mod damaged;

use std::{
    ops::Range,
    sync::{Arc, OnceLock},
    time::Duration,
};

use replicator_storage::{
    AnchoredEntries, DiskLog, DiskLogOptions, LatencyHistogram, Log as _, NodeKind, OpenReport, RepairError,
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

/// The wait between two attempts to repair a log.
const RETRY: Duration = Duration::from_secs(1);
/// How much of a log is read per answer to a peer.
const READ_BYTES_MAX: usize = 4 << 20;

/// Opens a log, and repairs it first if it is damaged. Waits for peers as long as necessary, and calls `waiting` with
/// the reason.
///
/// # Errors
/// As [`DiskLog::open`]. The error for damage says why it can't be repaired.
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
    // As at each start, the incarnation is raised before anything is sent (safety rule 2).
    folder.dir.raise_incarnation()?;
    // Peers with damaged logs may need entries of this node before they can send the ones that this node needs.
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

/// Returns the names of the other voters in the Raft group that writes this log. None if a chain writes it.
fn other_voters(folder: &NodeFolder, name: &str) -> Option<Vec<String>> {
    let meta = folder.dir.meta();
    if name != GROUP_LOG && meta.mode != Some(NodeKind::Majority) {
        return None;
    }
    let others = meta.members.iter().filter(|member| member.voter && member.disk != meta.disk);
    Some(others.map(|member| member.node.clone()).collect())
}

/// The open logs of a running node.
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

    /// Opens the configuration group's log, as [`open_log`] does.
    pub(crate) async fn open_group(
        &self,
        addresses: &Addresses,
        waiting: impl Fn(&str),
    ) -> Result<Arc<DiskLog>, StorageError> {
        let (log, _) = open_log(&self.folder, addresses, GROUP_LOG, &self.damaged, waiting).await?;
        Ok(self.group.get_or_init(|| Arc::new(log)).clone())
    }

    /// The last index of the application's log.
    pub(crate) fn last_index(&self) -> LogIndex {
        self.application.ends().last.map_or(LogIndex(0), |at| at.index)
    }

    /// Whether one of the logs waits for room on the disk.
    pub(crate) fn is_stalled(&self) -> bool {
        self.open().any(|log| log.is_stalled())
    }

    /// Returns the error of a log that takes no more writes. None if they all work.
    pub(crate) fn failure(&self) -> Option<StorageError> {
        self.open().find_map(|log| log.flush(Box::new(|_| ())).err())
    }

    /// All open logs of this node.
    fn open(&self) -> impl Iterator<Item = &Arc<DiskLog>> {
        [Some(&self.application), self.group.get()].into_iter().flatten()
    }

    /// How long this node's disk takes at the moment to make a write durable.
    #[must_use]
    pub fn flush_latency(&self) -> Duration {
        self.open().map(|log| log.flush_latency().recent).max().unwrap_or_default()
    }

    /// Like [`Self::flush_latency`], but without a flush that is still in flight.
    pub(crate) fn completed_flush_latency(&self) -> Duration {
        self.open().map(|log| log.flush_latency().completed).max().unwrap_or_default()
    }

    /// How long the writes of each log took since this node was started, by the log's name.
    #[must_use]
    pub fn flush_latencies(&self) -> Vec<(&'static str, LatencyHistogram)> {
        [LOG, GROUP_LOG].into_iter().zip(self.open()).map(|(name, log)| (name, log.flush_latency().all)).collect()
    }

    /// Returns the log called `name` for a peer of this `history`. None if the log isn't open yet.
    fn of_history(&self, history: (ClusterId, Lineage), name: &str) -> Result<Option<&Arc<DiskLog>>, EnvelopeError> {
        let meta = self.folder.dir.meta();
        if meta.cluster != Some(history) {
            return Err(EnvelopeError::Refused(format!("{} takes no part in that cluster's history", meta.node)));
        }
        Ok(if name == LOG { Some(&self.application) } else { self.group.get() })
    }

    /// Returns log entries that a peer has lost. Works before this node has joined its group, because only the log is
    /// needed.
    ///
    /// # Errors
    /// If this node is of another cluster or history, can't read the log, or can't tell yet which entries the peer has
    /// lost.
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

    /// Returns the position of a log's last entry. A peer asks for it if its own disk can't read the end of the log.
    ///
    /// # Errors
    /// If this node is of another cluster or history, or the log isn't open yet.
    pub fn end(&self, history: (ClusterId, Lineage), name: &str) -> Result<Option<Position>, EnvelopeError> {
        let log = self.of_history(history, name)?;
        let log = log.ok_or_else(|| EnvelopeError::NotReady(format!("this node's log {name:?} isn't open yet")))?;
        Ok(log.ends().last)
    }
}
