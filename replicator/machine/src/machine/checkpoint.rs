//! Checkpoints: the log positions at which replicas compare state hashes, in addition to running digests (safety rule
//! 20).
//!
//! The running digest covers outcomes and pushes, but not state that the module has written and not yet returned. So a
//! checkpoint also hashes whatever is cheap to read: an incremental checksum of the memory
//! (`runtime/src/page_sums.rs`), the globals, the metadata, and fingerprints of the sessions, logins, fetches and
//! pushes. This refreshes the rollback copy of the memory, which would be due soon anyway.
//! [`crate::Machine::state_hash`] reads every byte instead, and is for operators.
//!
//! The log alone determines the checkpoint positions, so all replicas agree on them.

use replicator_runtime::Halt;
use replicator_types::{Digest, LogIndex, Position};

use super::{Machine, record_halt, survey::hash_of};
use crate::entry::{Command, Entry};

/// Replicas compare state hashes at every log index that is a multiple of this: 37 times a second at 150,000 entries a
/// second.
pub const CHECKPOINT_ENTRIES: u64 = 4_096;

/// With at most this many open sessions, every checkpoint hashes the session table.
const SESSIONS_MAX: usize = 16 << 10;
/// With more than [`SESSIONS_MAX`] open sessions, only checkpoints at multiples of this log index cover them, because
/// reading 2^20 sessions takes some 50 ms.
const SESSIONS_ENTRIES: u64 = 256 * CHECKPOINT_ENTRIES;

/// True if replicas compare state hashes after the entry at `index`. `entry` is `None` for the replication strategy's
/// own entries.
///
/// Ticks are checkpoints, so that a lightly loaded cluster still compares regularly. Activations are checkpoints
/// because they rebuild the module's whole state.
#[must_use]
pub fn is_checkpoint(index: LogIndex, entry: Option<&Entry>) -> bool {
    let is_one = |entry: &Entry| matches!(entry.command, Command::Tick | Command::Activate { .. });
    index.0.is_multiple_of(CHECKPOINT_ENTRIES) || entry.is_some_and(is_one)
}

impl Machine {
    /// Returns a cheap hash of the state, for comparison between replicas. It covers the whole memory, but rehashes
    /// only dirty pages. `None` before the genesis entry.
    ///
    /// Equal states have equal hashes, whether replayed or restored from an image. Call it only where [`is_checkpoint`]
    /// is true.
    ///
    /// # Errors
    /// If the state machine halts or has halted.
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
