//! Describes the *swap* that the apply loop is executing: a new instance of a module takes over the state, and all calls
//! wait meanwhile. Errors and `status` name the swap, so that a long pause doesn't look like a failure.

use std::fmt;

use replicator_machine::Command;
use replicator_types::ModuleHash;
use tokio::time::Instant;

/// A swap in progress. It is displayed as a predicate for a node: `has been swapping in the module …`.
#[derive(Debug, Clone, Copy)]
pub struct Swap {
    /// The module to be activated. `None` if the active module gets a new instance, as for an erasure.
    pub(super) module: Option<ModuleHash>,
    began: Instant,
}

impl Swap {
    /// Returns the swap that `command` may cause, if its execution begins at `began`.
    #[inline]
    pub(super) const fn of(command: &Command, began: Instant) -> Option<Self> {
        match command {
            Command::Activate { module, .. } => Some(Self { module: Some(*module), began }),
            Command::SetLimits { .. } | Command::Erase { .. } | Command::SetAppConfig { .. } => {
                Some(Self { module: None, began })
            }
            _ => None,
        }
    }
}

impl fmt::Display for Swap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.module {
            Some(module) => write!(f, "has been swapping in the module {:.12}", module.to_string())?,
            None => f.write_str("has been swapping in a new instance of its module")?,
        }
        write!(f, " for {} s, and calls wait until that ends", self.began.elapsed().as_secs())
    }
}
