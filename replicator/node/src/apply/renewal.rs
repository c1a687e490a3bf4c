//! Replaces the machine of the apply loop: by a machine from a newer image, or by a rebuilt one if the state is wrong.

use std::{mem, sync::Arc};

use replicator_machine::Machine;
use replicator_replication::{CommittedEntry, Strategy};
use replicator_storage::{DiskLog, Log as _};
use replicator_types::{LogIndex, Position};

use super::{AppliedState, ApplyError, ApplyLoop, BatchResult};

/// How much of the log is read per call for a machine that is being rebuilt.
const READ_BYTES_MAX: usize = 4 << 20;
/// How many digests are kept during a replay. More than any comparison asks for.
const REPLAYED_KEPT: usize = 1 << 20;

/// Reads the committed entries of this replica's log.
pub(crate) struct CommittedLog {
    pub(crate) log: Arc<DiskLog>,
    pub(crate) strategy: Arc<dyn Strategy>,
}

impl CommittedLog {
    /// Reads the next entries, from index `from` on and before index `to`.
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
    /// Continues with `machine`, unless the current machine has applied more. Requests that only the new machine has
    /// executed aren't answered here: clients repeat them and get the stored outcome. Subscribers subscribe again after
    /// their cursors.
    pub(super) fn adopt_machine(&mut self, machine: Machine) {
        if !self.machine_dropped && machine.applied() < self.machine.applied() {
            return; // The current machine has overtaken it.
        }
        self.switch_to_machine(machine);
    }

    /// Drops the machine to free its memory. Returns false if there was none to free.
    pub(super) fn drop_machine(&mut self) -> bool {
        // A machine that has applied nothing has no memory yet, and stays usable.
        let Some(at) = self.machine.applied().filter(|_| !self.machine_dropped) else { return false };
        self.machine = Machine::new(self.shelf.clone());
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

    /// Replaces a machine whose state is wrong by `machine`, after `machine` has applied the same entries, or those
    /// before an engine barrier. The old machine is dropped first, because its memory may be needed. So after an error
    /// only its position is left.
    pub(super) async fn replace_wrong_machine(
        &mut self,
        machine: Machine,
        log: &CommittedLog,
    ) -> Result<(), ApplyError> {
        if self.quarantine.is_renewed() {
            return Ok(()); // The log was purged meanwhile, and the machine was replaced by one from an image.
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

    /// Applies the log's entries up to `to`. Stops earlier at an engine barrier, after which only programs with the new
    /// wasm engine continue.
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
            results.digests.drain(..results.digests.len().saturating_sub(REPLAYED_KEPT));
        }
    }
}
