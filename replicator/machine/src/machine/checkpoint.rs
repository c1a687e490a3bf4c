//! Checkpoints: the log positions at which replicas compare their states, and not only their answers (safety rule 20).
//!
//! The running digest covers every answer and push. State that a module has written but not yet returned is only in its
//! memory. So at a checkpoint a replica hashes whatever is cheap to read: the sum over the memory's pages
//! (`runtime/src/page_sums.rs`), the globals, a few numbers of each session, the number of retained pushes, the clocks, and
//! the history of modules. This takes a rollback copy, which would be due soon anyway. [`crate::Machine::state_hash`]
//! reads every byte instead, and is for operators.
//!
//! The log alone decides where checkpoints are, so all replicas have the same ones.

use replicator_runtime::Halt;
use replicator_types::{Digest, LogIndex, Position};

use super::{Machine, record_halt, survey::hash_of};
use crate::entry::{Command, Entry};

/// Replicas compare their states (a checkpoint) at every multiple of this log index: 37 times a second at 150,000
/// entries a second.
pub const CHECKPOINT_ENTRIES: u64 = 4_096;

/// Up to this number of open sessions, the hash at every checkpoint includes them.
const SESSIONS_MAX: usize = 16 << 10;
/// With more than [`SESSIONS_MAX`] open sessions, only checkpoints at multiples of this log index cover them, because
/// reading 2^20 sessions takes some 50 ms.
const SESSIONS_ENTRIES: u64 = 256 * CHECKPOINT_ENTRIES;

/// Whether replicas compare their states (a checkpoint) after the entry at `index`. `entry` is None for entries of the
/// replication strategy itself.
///
/// Ticks have a checkpoint too, so that a cluster with sessions but little load compares itself every second. So do
/// activations, which replace the whole state.
#[must_use]
pub fn is_checkpoint(index: LogIndex, entry: Option<&Entry>) -> bool {
    let is_one = |entry: &Entry| matches!(entry.command, Command::Tick | Command::Activate { .. });
    index.0.is_multiple_of(CHECKPOINT_ENTRIES) || entry.is_some_and(is_one)
}

impl Machine {
    /// Returns a hash of the state that covers what is cheap to read: the pages written since the last checkpoint
    /// instead of the whole memory. None before the genesis entry.
    ///
    /// Equal states have equal hashes, however they came about. Call it only where [`is_checkpoint`] is true.
    ///
    /// # Errors
    /// If this node must stop applying.
    pub fn checkpoint(&mut self) -> Result<Option<Digest>, Halt> {
        self.check_not_halted()?;
        let (Some(state), Some(Position { epoch, index })) = (&mut self.state, self.applied) else { return Ok(None) };
        let mut numbers = record_halt(&mut self.halted, state.application.fingerprint())?;
        numbers.extend([epoch.0, index.0, self.digest.get().0]);
        numbers.extend(state.metadata.clock());
        numbers.push(state.metadata.history.hash());
        let few = state.sessions.len() <= SESSIONS_MAX;
        let sessions = few || index.0.is_multiple_of(SESSIONS_ENTRIES);
        numbers.extend([state.sessions.len() as u64, if sessions { state.sessions.fingerprint() } else { 0 }]);
        numbers.extend(state.logins.fingerprint());
        numbers.extend(state.fetches.fingerprint());
        numbers.extend(state.pushes.fingerprint());
        Ok(Some(Digest(hash_of(&numbers))))
    }
}
