//! Handles modules on this node: stores, checks, distributes and activates them.
//!
//! A module arrives from an operator ([`Modules::store`]) or from a peer ([`crate::shelf`]). It is stored durably under
//! its hash first, and then a low-priority thread checks and compiles it. The replica to which it was uploaded tells
//! the others to fetch it ([`spreading`]). An activation is a log entry, which is proposed only when enough replicas
//! are ready ([`activation`], safety rule 21), and after a [`rehearsal`]. A replica without the module stops at this
//! entry until it has fetched the module.
//!
//! Log entries also change the limits for modules ([`limits`]) and the cluster's feature level ([`level`]), and erase
//! deleted data ([`erasure`]).

mod activation;
mod erasure;
mod level;
mod limits;
mod rehearsal;
mod removal;
mod spreading;

use std::sync::{Arc, atomic::AtomicBool};

use bytes::Bytes;
use replicator_environment::catch_panic;
use replicator_machine::Halt;
use replicator_replication::transport::ModuleStatus;
use replicator_storage::{DiskLog, StorageError};
use replicator_types::ModuleHash;
use tokio::sync::mpsc;

pub use self::{
    activation::{ActivateError, ActivationResult},
    erasure::EraseError,
    limits::SetLimitsError,
    removal::RemoveModuleError,
    spreading::ListedModule,
};
use crate::{
    addresses::Addresses,
    apply::ApplyHandle,
    folder::{NodeFolder, blocking},
    replica::Replica,
    requests::Requests,
    shelf::{MODULE_BYTES_MAX, ModuleCache},
};

/// Stores, distributes and activates modules.
pub struct Modules {
    pub(crate) folder: NodeFolder,
    pub(crate) log: Arc<DiskLog>,
    pub(crate) replica: Replica,
    pub(crate) addresses: Addresses,
    pub(crate) shelf: Arc<ModuleCache>,
    pub(crate) applier: ApplyHandle,
    pub(crate) requests: Arc<Requests>,
    /// Modules that were uploaded to this node, and that the other replicas should fetch.
    pub(crate) uploads: mpsc::UnboundedSender<ModuleHash>,
    /// Whether this node holds the cluster's feature level. The folder has the same.
    pub(crate) holds_upgrade: AtomicBool,
    pub(crate) rehearsal: rehearsal::CurrentRehearsal,
}

/// Why a module wasn't stored, or a stored one can't be used.
#[derive(Debug, thiserror::Error)]
pub enum StoreModuleError {
    /// This program can't run the module.
    #[error("the module is refused: {0}")]
    Refused(replicator_machine::LoadError),
    #[error(
        "the module has more than {MODULE_BYTES_MAX} bytes, the most that is taken; strip it, and build it for size"
    )]
    TooLarge,
    /// The received bytes don't have the announced hash.
    #[error(
        "the bytes that came have the SHA-256 {found}, and {said} was said: they were damaged on the way; send the module again"
    )]
    Corrupt {
        /// The announced hash.
        said: ModuleHash,
        /// The hash of the received bytes.
        found: ModuleHash,
    },
    /// This host can't check the module now.
    #[error("can't check the module: {0}")]
    Unchecked(String),
    /// The disk has failed or is full.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl From<Halt> for StoreModuleError {
    fn from(halt: Halt) -> Self {
        match halt {
            Halt::ModuleRefused(refused) => Self::Refused(refused),
            halt => Self::Unchecked(halt.to_string()),
        }
    }
}

impl Modules {
    /// Checks a module, stores it durably, and tells the other replicas to fetch it. Doesn't activate it. If `said` is
    /// given, the module must have this hash.
    ///
    /// # Errors
    /// If the module can't be loaded or stored.
    pub async fn store(
        &self,
        bytes: Bytes,
        said: Option<ModuleHash>,
    ) -> Result<(ModuleHash, String), StoreModuleError> {
        if bytes.len() > MODULE_BYTES_MAX {
            return Err(StoreModuleError::TooLarge);
        }
        let unchecked = |why: std::io::Error| StoreModuleError::Unchecked(why.to_string());
        let (checked, hash) = self.shelf.check_bytes(bytes.clone()).await.map_err(unchecked)?;
        if let Some(said) = said.filter(|said| *said != hash) {
            return Err(StoreModuleError::Corrupt { said, found: hash });
        }
        let compiled = checked?;
        let description = compiled.info().description.clone();
        let shelf = self.shelf.clone();
        blocking(move || shelf.store.put(&bytes)).await.map_err(|error| self.folder.stop_on_failed_fsync(error))?;
        tracing::info!(%hash, module = description, "stored a module");
        self.shelf.found_ready(compiled);
        let _ = self.uploads.send(hash); // Fails only when the node ends.
        Ok((hash, description))
    }

    /// Returns the module's bytes, or None if this node doesn't have the module.
    ///
    /// # Errors
    /// If the file can't be read, or is damaged.
    pub async fn bytes(&self, hash: ModuleHash) -> Result<Option<Bytes>, StorageError> {
        let shelf = self.shelf.clone();
        blocking(move || shelf.store.get(hash)).await
    }

    /// Returns the module's description of its methods, as JSON. The text is empty if the module has none. Returns None
    /// if this node doesn't have the module.
    ///
    /// # Errors
    /// If the module can't be read, or can't run here.
    pub async fn interface(&self, hash: ModuleHash) -> Result<Option<String>, StoreModuleError> {
        let Some(bytes) = self.bytes(hash).await? else { return Ok(None) };
        let asked = blocking(move || catch_panic(|| replicator_machine::precompile(&bytes)?.interface())).await;
        Ok(Some(asked.map_err(|panicked| StoreModuleError::Unchecked(panicked.to_string()))??))
    }

    /// Returns the state of the `wanted` modules on this node, and with `all` also that of all other modules here.
    /// Starts to fetch and check the wanted ones.
    pub async fn module_statuses(&self, wanted: Vec<ModuleHash>, all: bool) -> Vec<ModuleStatus> {
        self.shelf.module_statuses(wanted, all).await
    }
}
