//! Decides whether a module may replace the active one, and explains a refusal.

use replicator_types::ModuleHash;
use serde::{Deserialize, Serialize};

use crate::{
    load::{LoadError, ModuleInfo},
    trap::{Trap, TrapKind},
};

/// Why an activation was refused, so that the active module keeps running. Depends only on both modules' bytes, the
/// state and the logged limits, so that all replicas refuse alike.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ActivationRefusal {
    /// Another module is active than the activation expects: another activation came first, or the operator looked at
    /// an outdated status.
    #[error(
        "module {active} is active, and not {expected} as the order expects; see what runs now, and activate again"
    )]
    Unexpected { active: ModuleHash, expected: ModuleHash },
    /// The module to activate is active already.
    #[error("module {module} is active already")]
    AlreadyActive { module: ModuleHash },
    /// The new module can't run on any host.
    #[error("the module is refused: {reason}")]
    Load {
        /// The text of the [`LoadError`]. The running digest leaves it out, since parts of it are the wording of
        /// libraries.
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
    /// The active module trapped while it wrote its logical snapshot.
    #[error(
        "the active module trapped in rsm_snapshot, after {bytes} bytes: {trap}; its state can't be taken over. If it ran out of \
         memory, raise the limit with `replicator limits --memory-pages`"
    )]
    SnapshotTrapped {
        /// How many bytes of the snapshot the module had written.
        bytes: u64,
        trap: Trap,
    },
    /// The active module used up its fuel while it wrote its logical snapshot.
    #[error(
        "the active module ran out of fuel after writing {bytes} bytes of its state; unless it is in an endless loop, raise the limit \
         snapshot_fuel from {fuel} with `replicator limits --snapshot-fuel`"
    )]
    SnapshotOutOfFuel {
        /// How many bytes of the snapshot the module had written.
        bytes: u64,
        /// The fuel limit for snapshots.
        fuel: u64,
    },
    /// The active module's snapshot is larger than its memory could be, so it probably never ends.
    #[error(
        "the active module's snapshot has more than {max} bytes; unless it is endless, raise the limit with `replicator limits \
         --memory-pages`"
    )]
    SnapshotTooLong {
        /// The maximum size of a snapshot, in bytes.
        max: u64,
    },
    /// The new module trapped or returned an error during its initialisation, before it got any state.
    #[error("the new module failed in {call}, before it got any state: {reason}; {}", begin_remedy(reason))]
    Begin {
        /// The export that was called.
        call: String,
        /// The trap, or the module's own message.
        reason: String,
    },
    /// The new module trapped while it restored the state.
    #[error("the new module trapped in rsm_restore, after {bytes} bytes: {trap}; fix it, and upload it again")]
    RestoreTrapped {
        /// How many bytes of the state the module had taken before the failing chunk.
        bytes: u64,
        trap: Trap,
    },
    /// The new module refused the state.
    #[error("the new module refused the state in rsm_restore, after {bytes} bytes, with code {code}: {reason}")]
    RestoreRefused {
        /// How many bytes of the state the module had taken before the refused chunk.
        bytes: u64,
        /// The error code that `rsm_restore` returned.
        code: u32,
        /// The message in the module's panic buffer.
        reason: String,
    },
    /// The new module used up its fuel while it restored the state.
    #[error(
        "the new module ran out of fuel after reading {bytes} bytes of the state; unless it is in an endless loop, raise the limit \
         restore_fuel from {fuel} with `replicator limits --restore-fuel`"
    )]
    RestoreOutOfFuel {
        /// How many bytes of the old module's state the new module had read when it failed.
        bytes: u64,
        /// The fuel limit for restores.
        fuel: u64,
    },
    /// The new module needs more memory for the state than the limits allow.
    #[error(
        "the new module trapped after {bytes} bytes of the state, as it needs more than the {pages} pages of memory that memory_pages \
         allows; raise the limit with `replicator limits --memory-pages`"
    )]
    OutOfMemory {
        /// How many bytes of the state the module had taken.
        bytes: u64,
        /// The memory limit, in pages of 64 KiB.
        pages: u32,
    },
    /// This activation is a duplicate in the log, and its first copy was decided already.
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
    /// Checks that this module may replace `active`, as far as their descriptions tell: both belong to the same
    /// application, and this one reads the other's snapshot schema.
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

    /// The schema number of the snapshots that this module writes.
    pub fn schema(&self) -> u32 {
        let schema = self.word("schema").and_then(|number| number.parse().ok());
        schema.expect("the description was checked")
    }
}
