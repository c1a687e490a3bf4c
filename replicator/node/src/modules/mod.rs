//! Manages the application's wasm modules: upload, validation, distribution and activation.
//!
//! 1. An operator uploads a module to one node ([`Modules::store`]), which validates and compiles it, and then persists
//!    it under its hash.
//! 2. That node notifies the other replicas ([`spreading`]), which fetch, persist and validate the module
//!    ([`crate::module_cache`]).
//! 3. A log entry activates the module ([`activation`]). The entry is proposed only after a quorum has the module ready
//!    (safety rule 21), and after a dry run ([`rehearsal`]). A replica without the module stalls at the entry until it
//!    has fetched the module.
//!
//! Other log entries change the module's resource limits ([`limits`]), raise the cluster's feature level ([`level`]),
//! and erase traces of deleted data ([`erasure`]).

mod activation;
mod app_config;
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
    app_config::SetAppConfigError,
    erasure::EraseError,
    limits::SetLimitsError,
    removal::RemoveModuleError,
    spreading::ListedModule,
};
use crate::{
    addresses::Addresses,
    apply::ApplyHandle,
    folder::{NodeFolder, blocking},
    module_cache::{MODULE_BYTES_MAX, ModuleCache},
    replica::Replica,
    requests::Requests,
};

/// Stores, distributes and activates modules.
pub struct Modules {
    pub(crate) folder: NodeFolder,
    pub(crate) log: Arc<DiskLog>,
    pub(crate) replica: Replica,
    pub(crate) addresses: Addresses,
    pub(crate) module_cache: Arc<ModuleCache>,
    pub(crate) applier: ApplyHandle,
    pub(crate) requests: Arc<Requests>,
    /// Queues modules uploaded to this node for [`Self::spread_uploads`], which notifies the other replicas.
    pub(crate) uploads: mpsc::UnboundedSender<ModuleHash>,
    /// True if an operator's hold on this node keeps the cluster's feature level from rising. Mirrors a flag in the
    /// data directory.
    pub(crate) holds_upgrade: AtomicBool,
    pub(crate) rehearsal: rehearsal::CurrentRehearsal,
}

/// Why a module wasn't stored, or a stored one can't be used.
#[derive(Debug, thiserror::Error)]
pub enum StoreModuleError {
    /// The module failed validation: this binary can't run it.
    #[error("the module is refused: {0}")]
    Refused(replicator_machine::LoadError),
    #[error(
        "the module has more than {MODULE_BYTES_MAX} bytes, the most that is taken; use fewer packages, or strip it. {}",
        replicator_machine::load::DEBUG_ADVICE
    )]
    TooLarge,
    /// The uploaded bytes don't match the hash that the client declared.
    #[error(
        "the bytes that came have the SHA-256 {found}, and {said} was said: they were damaged on the way; send the module again"
    )]
    Corrupt {
        /// The hash that the client declared.
        said: ModuleHash,
        /// The hash of the received bytes.
        found: ModuleHash,
    },
    /// Validation couldn't finish, for example for lack of memory or after a panic. The module may be valid.
    #[error("can't check the module: {0}")]
    Unchecked(String),
    /// The disk failed or is full, or the module's file is corrupt.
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
    /// Validates and persists a module, without activating it. The other replicas are notified in the background.
    /// Returns the module's hash and description.
    ///
    /// # Errors
    /// If the module is too large or invalid, its hash differs from `said`, or it can't be validated or persisted.
    pub async fn store(
        &self,
        bytes: Bytes,
        said: Option<ModuleHash>,
    ) -> Result<(ModuleHash, String), StoreModuleError> {
        if bytes.len() > MODULE_BYTES_MAX {
            return Err(StoreModuleError::TooLarge);
        }
        let unchecked = |why: std::io::Error| StoreModuleError::Unchecked(why.to_string());
        let (checked, hash) = self.module_cache.check_bytes(bytes.clone()).await.map_err(unchecked)?;
        if let Some(said) = said.filter(|said| *said != hash) {
            return Err(StoreModuleError::Corrupt { said, found: hash });
        }
        let compiled = checked?;
        let description = compiled.info().description.clone();
        let module_cache = self.module_cache.clone();
        blocking(move || module_cache.store.put(&bytes))
            .await
            .map_err(|error| self.folder.stop_on_failed_fsync(error))?;
        tracing::info!(%hash, module = description, "stored a module");
        self.module_cache.found_ready(compiled);
        let _ = self.uploads.send(hash); // Fails only during shutdown.
        Ok((hash, description))
    }

    /// Returns the module's bytes, or `None` if this node doesn't have the module.
    ///
    /// # Errors
    /// If the file is unreadable or corrupt.
    pub async fn bytes(&self, hash: ModuleHash) -> Result<Option<Bytes>, StorageError> {
        let module_cache = self.module_cache.clone();
        blocking(move || module_cache.store.get(hash)).await
    }

    /// Returns the JSON description of the module's methods, which is empty if the module declares none. Returns `None`
    /// if this node doesn't have the module.
    ///
    /// # Errors
    /// If the module can't be read, or can't run on this node.
    pub async fn interface(&self, hash: ModuleHash) -> Result<Option<String>, StoreModuleError> {
        let Some(bytes) = self.bytes(hash).await? else { return Ok(None) };
        let asked = blocking(move || catch_panic(|| replicator_machine::precompile(&bytes)?.interface())).await;
        Ok(Some(asked.map_err(|panicked| StoreModuleError::Unchecked(panicked.to_string()))??))
    }

    /// Returns this node's status of each `wanted` module and, if `all` is set, of every other stored module. Starts to
    /// fetch missing `wanted` modules, and to validate unvalidated modules.
    pub async fn module_statuses(&self, wanted: Vec<ModuleHash>, all: bool) -> Vec<ModuleStatus> {
        self.module_cache.module_statuses(wanted, all).await
    }
}
