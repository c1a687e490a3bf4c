//! Replaces the apply loop's state machine: with one loaded from a newer image, or with a rebuilt one after divergence.

use std::{mem, sync::Arc};

use replicator_machine::Machine;
use replicator_replication::{CommittedEntry, Strategy};
use replicator_storage::{DiskLog, Log as _};
use replicator_types::{LogIndex, Position};

use super::{AppliedState, ApplyError, ApplyLoop, BatchResult};

/// Maximum size of one log read during a rebuild.
const READ_BYTES_MAX: usize = 4 << 20;
/// Number of most recent digests that are kept during a rebuild's replay. Exceeds the number that the quarantine
/// retains for comparisons.
const REPLAYED_KEPT: usize = 1 << 20;

/// Reads the committed entries of this replica's log.
pub(crate) struct CommittedLog {
    pub(crate) log: Arc<DiskLog>,
    pub(crate) strategy: Arc<dyn Strategy>,
}

impl CommittedLog {
    /// Reads a non-empty prefix of the entries `from..to`. Fails if the entry `from` was purged.
    fn read(&self, from: LogIndex, to: LogIndex) -> Result<Vec<CommittedEntry>, ApplyError> {
        let records = self.log.read(from, to, READ_BYTES_MAX)?;
        if records.first().is_none_or(|first| first.position.index != from) {
            return Err(ApplyError::Purged(from));
        }
        let entries = records.into_iter().map(|record| self.strategy.decode_committed(record));
        Ok(entries.collect::<Result<_, _>>()?)
    }
}

impl ApplyLoop {
    /// Switches to `machine`, unless the current state machine is ahead of it. All waiters and subscribers are dropped:
    /// clients retry and get their outcomes from the session table, and subscribers resume from their cursors.
    pub(super) fn adopt_machine(&mut self, machine: Machine) {
        if !self.machine_dropped && machine.applied() < self.machine.applied() {
            return; // The current state machine has overtaken `machine`.
        }
        self.switch_to_machine(machine);
    }

    /// Frees the state machine's memory, leaving a placeholder that tracks the log position. Returns false if there was
    /// nothing to free.
    pub(super) fn drop_machine(&mut self) -> bool {
        // A state machine that has applied nothing has no wasm memory yet, and stays usable.
        let Some(at) = self.machine.applied().filter(|_| !self.machine_dropped) else { return false };
        self.machine = Machine::new(self.module_cache.clone());
        self.machine.skip(at);
        self.machine_dropped = true;
        true
    }

    fn switch_to_machine(&mut self, machine: Machine) {
        self.image_position = machine.applied();
        self.machine_dropped = false;
        self.old_traps = machine.traps();
        self.machine = machine;
        self.state = AppliedState { replacements: self.state.replacements + 1, ..AppliedState::default() };
        self.drop_clients();
        self.quarantine.on_machine_replaced(self.machine.applied().map(|at| (at.index, self.machine.digest())));
        self.publish();
    }

    /// Replaces a divergent state machine with `machine`, after replaying `log` on `machine` up to the old applied
    /// position, or to an engine barrier. The old state machine is dropped first to free its memory, so after an error
    /// only the placeholder remains.
    pub(super) async fn replace_wrong_machine(
        &mut self,
        machine: Machine,
        log: &CommittedLog,
    ) -> Result<(), ApplyError> {
        if self.quarantine.is_renewed() {
            return Ok(()); // An image has replaced the divergent state machine meanwhile.
        }
        self.drop_machine();
        let place = mem::replace(&mut self.machine, machine);
        self.image_position = None;
        self.reported.extend_to(place.applied().map_or(LogIndex(0), |at| at.index));
        let mut results = BatchResult::default();
        let replayed = self.replay(place.applied(), log, &mut results).await;
        let machine = mem::replace(&mut self.machine, place);
        replayed?;
        self.switch_to_machine(machine);
        self.quarantine.digests.add(&results.digests, &results.checkpoints);
        Ok(())
    }

    /// Applies entries from `log` up to and including `to`. Stops early at an engine barrier, past which only binaries
    /// with the new wasm engine continue.
    async fn replay(
        &mut self,
        to: Option<Position>,
        log: &CommittedLog,
        results: &mut BatchResult,
    ) -> Result<(), ApplyError> {
        let end = LogIndex::after(to);
        loop {
            let next = LogIndex::after(self.machine.applied());
            if next >= end || !self.apply_each(log.read(next, end)?, results).await? {
                return Ok(());
            }
            let reached = LogIndex::after(self.machine.applied());
            assert!(reached > next, "the replay makes no progress: it read from {next}, and continues at {reached}");
            results.digests.drain(..results.digests.len().saturating_sub(REPLAYED_KEPT));
        }
    }
}
