//! Compatibility checks and rejection reasons for an activation, the log entry that swaps in another module.

use replicator_types::ModuleHash;
use serde::{Deserialize, Serialize};

use crate::{
    limits::{MEMORY_PAGES_MAX, memory_advice},
    load::{LoadError, ModuleInfo},
    trap::{Trap, TrapKind},
};

/// Why a module swap was rejected, leaving the old module active. Deterministic: it depends only on both modules' bytes
/// and the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ActivationRefusal {
    /// The compare-and-swap on the active module failed: another activation came first, or the operator's view was
    /// stale.
    #[error(
        "module {active} is active, and not {expected} as the order expects; see what runs now, and activate again"
    )]
    Unexpected { active: ModuleHash, expected: ModuleHash },
    #[error("module {module} is active already")]
    AlreadyActive { module: ModuleHash },
    /// The new module failed the load checks, or exceeds the cluster's memory limit or feature level.
    #[error("the module is refused: {reason}")]
    Load {
        /// Text of the [`LoadError`]. Excluded from the running digest, because its wording depends on library
        /// versions.
        reason: String,
    },
    /// The new module belongs to another application.
    #[error("it is a module of the app {given:?}, the cluster runs {active:?}; activate a module of {active:?}")]
    OtherApp {
        /// Name of the active module's application.
        active: String,
        /// Name of the new module's application.
        given: String,
    },
    /// The new module can't read the snapshots that the active one writes.
    #[error(
        "it reads snapshots of the schemas {accepts_from}, and the active module writes schema {schema}; let it accept and restore \
         {schema}, or activate a module between the two first"
    )]
    Schema {
        /// The schema of the active module's snapshots.
        schema: String,
        /// The schemas that the new module accepts, separated by commas.
        accepts_from: String,
    },
    /// The active module trapped while exporting its logical snapshot.
    #[error(
        "the active module trapped in rsm_snapshot, after {bytes} bytes: {trap}; its state can't be taken over. If it ran out of \
         memory, raise the limit with `replicator limits --memory-pages`. If that is 4 GiB already, see docs/operations/splitting.md"
    )]
    SnapshotTrapped {
        /// Snapshot bytes exported before the trap.
        bytes: u64,
        trap: Trap,
    },
    /// The active module ran out of fuel while exporting its logical snapshot.
    #[error(
        "the active module ran out of fuel after writing {bytes} bytes of its state; unless it is in an endless loop, raise the limit \
         snapshot_fuel from {fuel} with `replicator limits --snapshot-fuel`"
    )]
    SnapshotOutOfFuel {
        /// Snapshot bytes exported before the fuel ran out.
        bytes: u64,
        /// The `snapshot_fuel` limit.
        fuel: u64,
    },
    /// The active module's snapshot exceeds the size limit, which suggests an endless export. That limit is the memory
    /// limit or, from feature level 5 on, 16 times the module's memory if that is larger.
    #[error(
        "the active module's snapshot has more than {max} bytes; unless it is endless, raise the limit with `replicator limits \
         --memory-pages`"
    )]
    SnapshotTooLong {
        /// The maximum size of a snapshot, in bytes.
        max: u64,
    },
    /// The new module trapped or returned an error during initialization, before the restore began.
    #[error("the new module failed in {call}, before it got any state: {reason}; {}", begin_remedy(reason))]
    Begin {
        /// Name of the export that failed.
        call: String,
        /// The trap, or the module's own message.
        reason: String,
    },
    /// The new module trapped while restoring the snapshot.
    #[error("the new module trapped in rsm_restore, after {bytes} bytes: {trap}; fix it, and upload it again")]
    RestoreTrapped {
        /// Snapshot bytes consumed before the failing chunk.
        bytes: u64,
        trap: Trap,
    },
    /// The new module rejected the snapshot by returning an error code.
    #[error("the new module refused the state in rsm_restore, after {bytes} bytes, with code {code}: {reason}")]
    RestoreRefused {
        /// Snapshot bytes consumed before the rejected chunk.
        bytes: u64,
        /// The error code that `rsm_restore` returned.
        code: u32,
        /// The message in the module's panic buffer.
        reason: String,
    },
    /// The new module ran out of fuel while restoring the snapshot.
    #[error(
        "the new module ran out of fuel after reading {bytes} bytes of the state; unless it is in an endless loop, raise the limit \
         restore_fuel from {fuel} with `replicator limits --restore-fuel`"
    )]
    RestoreOutOfFuel {
        /// Snapshot bytes consumed before the fuel ran out.
        bytes: u64,
        /// The `restore_fuel` limit.
        fuel: u64,
    },
    /// The new module hit the memory limit during its initialization or the restore.
    #[error(
        "the new module trapped after {bytes} bytes of the state, as it needs more than the {pages} pages of memory that memory_pages \
         allows; {}",
        memory_advice(*pages == MEMORY_PAGES_MAX)
    )]
    OutOfMemory {
        /// Snapshot bytes consumed before the failure.
        bytes: u64,
        /// The memory limit, in pages of 64 KiB.
        pages: u32,
    },
    /// The entry is a duplicate of an activation or erasure that was already applied or rejected.
    #[error("this is a copy of an order that was decided before; nothing was done")]
    Repeated,
}

fn begin_remedy(reason: &str) -> &'static str {
    if reason == TrapKind::OutOfFuel.to_string() {
        "unless it is in an endless loop, raise the limit with `replicator limits --apply-fuel`"
    } else {
        "fix it, and upload it again"
    }
}

impl From<LoadError> for ActivationRefusal {
    fn from(error: LoadError) -> Self {
        Self::Load { reason: error.to_string() }
    }
}

impl ModuleInfo {
    /// Checks, from the modules' descriptions alone, that `self` may replace `active`: both must declare the same
    /// application, and `self` must accept the snapshot schema of `active`.
    ///
    /// # Errors
    /// [`ActivationRefusal::OtherApp`] or [`ActivationRefusal::Schema`].
    pub fn can_replace(&self, active: &Self) -> Result<(), ActivationRefusal> {
        let word = |info: &Self, key| info.word(key).unwrap_or_default().to_owned();
        let (given, app) = (word(self, "app"), word(active, "app"));
        if given != app {
            return Err(ActivationRefusal::OtherApp { active: app, given });
        }
        let (schema, accepts_from) = (word(active, "schema"), word(self, "accepts_from"));
        if !accepts_from.split(',').any(|accepted| accepted == schema) {
            return Err(ActivationRefusal::Schema { schema, accepts_from });
        }
        Ok(())
    }

    /// Returns the schema number of this module's snapshots. Panics unless the description has been set and validated.
    pub fn schema(&self) -> u32 {
        let schema = self.word("schema").and_then(|number| number.parse().ok());
        schema.expect("the description was checked")
    }
}
