//! Serves the readable entries of this node's corrupt logs to peers.
//!
//! All nodes may detect corruption at once, for example after a power failure. None can then open its log, and each may
//! need entries that another can still read. Without this, their repairs would deadlock.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, Mutex, PoisonError},
};

use replicator_storage::{AnchoredEntries, DamagedLog, StorageError};
use replicator_types::{ClusterId, Lineage, LogIndex, Position};
use tokio::sync::watch;

use super::READ_BYTES_MAX;
use crate::{
    error::EnvelopeError,
    folder::{NodeFolder, blocking},
};

/// A corrupt log, with its cluster id and lineage.
type DamagedLogEntry = ((ClusterId, Lineage), Arc<DamagedLog>);

/// This node's corrupt logs that await repair, by name. Their intact entries are served to peers.
#[derive(Clone, Debug, Default)]
pub struct DamagedLogs {
    logs: Arc<Mutex<BTreeMap<&'static str, DamagedLogEntry>>>,
    /// True once a corrupt log has been found. Never reset.
    exist: Arc<watch::Sender<bool>>,
}

impl DamagedLogs {
    /// Scans the corrupt log `name` for intact entries, and starts serving them to peers unless this node has run alone.
    pub(super) async fn add(
        &self,
        folder: &NodeFolder,
        history: (ClusterId, Lineage),
        name: &'static str,
    ) -> Result<(), StorageError> {
        let dir = folder.dir.clone();
        let log = blocking(move || DamagedLog::read(&dir, name)).await?;
        if super::check_has_not_run_alone(&folder.dir.meta()).is_ok() {
            self.logs.lock().unwrap_or_else(PoisonError::into_inner).insert(name, (history, Arc::new(log)));
        }
        self.exist.send_replace(true);
        Ok(())
    }

    /// Stops serving the log `name` from here, after its repair.
    pub(super) fn remove(&self, name: &str) {
        self.logs.lock().unwrap_or_else(PoisonError::into_inner).remove(name);
    }

    /// Waits until a corrupt log has been found.
    pub async fn wait_for_damaged_log(&self) {
        let _ = self.exist.subscribe().wait_for(|exist| *exist).await; // Fails only if the sender is gone.
    }

    /// Returns `entries` of the corrupt log `name` to a peer that has lost them, but still has the later entry
    /// `anchor`.
    ///
    /// # Errors
    /// If the log belongs to another cluster or lineage, isn't known to be corrupt, or can't be read. Also if this node
    /// can't prove, before its own repair, that its entries are those the peer has lost.
    pub async fn serve(
        &self,
        history: (ClusterId, Lineage),
        name: &str,
        entries: Range<LogIndex>,
        anchor: Position,
    ) -> Result<AnchoredEntries, EnvelopeError> {
        let known = self.logs.lock().unwrap_or_else(PoisonError::into_inner).get(name).cloned();
        let not_yet = |why: &str| EnvelopeError::NotReady(format!("the log {name:?} of this node {why}"));
        let (own, log) = known.ok_or_else(|| not_yet("isn't open yet"))?;
        if own != history {
            return Err(EnvelopeError::Refused("this node takes no part in that cluster's history".into()));
        }
        let matching = blocking(move || log.matching(entries.start, entries.end, anchor, READ_BYTES_MAX)).await?;
        matching.ok_or_else(|| not_yet("is damaged, and must be repaired before it can send these entries"))
    }
}
