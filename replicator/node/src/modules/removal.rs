//! Deletes stored modules that are no longer needed. Only an operator triggers this.

use std::time::Duration;

use replicator_machine::{Command, Entry};
use replicator_replication::{Strategy, UnreadableEntry};
use replicator_storage::{DiskLog, Log as _, StorageError};
use replicator_types::{LogIndex, ModuleHash, codec};

use super::Modules;
use crate::{apply::AppliedState, error::NodeError, folder::blocking};

/// Timeout for catching up with all acknowledged writes. The measured write latency is added.
const CAUGHT_UP_MAX: Duration = Duration::from_secs(5);
/// Maximum size of one log read.
const READ_BYTES_MAX: usize = 1 << 20;

/// Why a module wasn't removed.
#[derive(Debug, thiserror::Error)]
pub enum RemoveModuleError {
    /// This node can't tell whether the module is needed.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The module is needed, for this reason.
    #[error("{0} was not removed: {1}")]
    Needed(ModuleHash, String),
    /// The log can't be read, or deleting the file failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Entry(#[from] UnreadableEntry),
}

impl Modules {
    /// Removes a module from this node's store, durably. Returns whether it existed.
    ///
    /// # Errors
    /// [`RemoveModuleError::Needed`] if the module is active, was active before the current one, is named in the
    /// remaining log, is needed by an image, or was requested a moment ago and may be about to be activated.
    pub async fn remove(&self, module: ModuleHash) -> Result<bool, RemoveModuleError> {
        // Catch up first: a node that has just started may not have applied the latest activation.
        let applied = self.caught_up(self.requests.deadline(CAUGHT_UP_MAX)).await?;
        if applied.genesis.is_none() {
            return Err(NodeError::NotReady(
                "this node has no history yet, so it doesn't know which modules it needs".into(),
            )
            .into());
        }
        let purged = self.log.ends().purged.map_or(LogIndex(0), |at| at.index);
        let (log, running) = (self.log.clone(), self.replica.running()?);
        let named = blocking(move || last_named(&log, &*running.strategy, module)).await?;
        let needed = needed(&applied, purged, named, module);
        let wanted = || {
            self.module_cache
                .is_wanted(module)
                .then(|| "it was asked for within the last minute, and may be about to be activated".to_owned())
        };
        if let Some(why) = needed.or_else(wanted) {
            return Err(RemoveModuleError::Needed(module, why));
        }
        let module_cache = self.module_cache.clone();
        let removed = blocking(move || {
            let existed = module_cache.store.bytes(module)?.is_some();
            module_cache.store.remove(module)?;
            Ok(existed)
        })
        .await;
        self.module_cache.forget(module);
        Ok(removed.map_err(|error| self.folder.stop_on_failed_fsync(error))?)
    }
}

/// Returns the index of the last `Activate` entry for `module` that is still in the log. Rejected activations count
/// too, because replaying them needs the module's bytes.
fn last_named(
    log: &DiskLog,
    strategy: &dyn Strategy,
    module: ModuleHash,
) -> Result<Option<LogIndex>, RemoveModuleError> {
    let (mut next, mut last) = (LogIndex::after(log.ends().purged), None);
    loop {
        let records = log.read(next, LogIndex(u64::MAX), READ_BYTES_MAX)?;
        let Some(end) = records.last().map(|record| record.position.index) else { return Ok(last) };
        next = end.next();
        for record in records {
            let (position, entry) = strategy.decode_committed(record)?;
            let Some(entry) = entry else { continue };
            let entry: Entry = codec::decode(&entry).map_err(|source| UnreadableEntry { position, source })?;
            if matches!(entry.command, Command::Activate { module: named, .. } if named == module) {
                last = Some(position.index);
            }
        }
    }
}

/// Returns why `module` is still needed, if it is. `purged` is the last purged log index, and `named` is the result of
/// [`last_named`].
fn needed(applied: &AppliedState, purged: LogIndex, named: Option<LogIndex>, module: ModuleHash) -> Option<String> {
    if applied.active_module() == Some(module) {
        return Some("it is the active one".into());
    }
    if applied.previous_module() == Some(module) {
        return Some("it ran before the active one: a rollback activates it".into());
    }
    let spans = applied.modules.iter().zip(applied.modules.iter().skip(1));
    let mut ended = spans.filter(|(span, _)| span.module == module).map(|(_, next)| next.from.index);
    let last = ended.find(|end| *end > purged).or(named);
    last.map(|last| format!("what this node keeps of its log and images needs it, up to log index {last}; it can go when two newer images were taken"))
}

#[cfg(test)]
mod tests {
    use replicator_machine::ModuleSpan;
    use replicator_types::Position;

    use super::*;

    const fn module(number: u8) -> ModuleHash {
        ModuleHash([number; 32])
    }

    #[test]
    fn only_unneeded_modules_are_removed() {
        let span = |index, number| ModuleSpan { from: Position::new(1, index), module: module(number) };
        let applied = AppliedState {
            modules: [span(0, 1), span(10, 2), span(20, 3), span(30, 4)].into(),
            ..AppliedState::default()
        };
        let is_needed = |number, purged| needed(&applied, LogIndex(purged), None, module(number)).is_some();
        // The active module and the previous one are needed whatever the log contains, since a rollback may need them.
        assert!(is_needed(4, 100) && is_needed(3, 100));
        // Module 1 was active up to index 10, so a log that begins after 9 needs it, and one that begins after 10
        // doesn't.
        assert!(is_needed(1, 9) && !is_needed(1, 10));
        assert!(is_needed(2, 19) && !is_needed(2, 20));
        // The activation of module 5 was refused at index 15, and a replay of that entry must refuse it again.
        assert!(needed(&applied, LogIndex(14), Some(LogIndex(15)), module(5)).is_some());
        assert!(!is_needed(7, 0));
    }
}
