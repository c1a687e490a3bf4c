//! Fetches missing modules from peers.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use replicator_replication::transport::TransportError;
use replicator_storage::{Repair, StorageError};
use replicator_types::ModuleHash;
use tokio::task::JoinError;

use super::{MODULE_BYTES_MAX, ModuleCache};

/// The delay between two attempts to fetch a module.
const RETRY: Duration = Duration::from_millis(300);
/// How long the error of a failed fetch is kept for status reports.
const FAILURE_TTL: Duration = Duration::from_secs(60);

/// The state of fetching a missing module.
pub(super) enum Fetch {
    UnderWay,
    Failed { at: Instant, why: String },
}

/// Why a missing module wasn't fetched.
#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error("this node has no peers")]
    NoPeers,
    #[error("its file is corrupt, and this node has no peers")]
    CorruptWithoutPeers,
    /// No peer provided the module. `source` is the error from the last peer tried.
    #[error("{peer}: {source}")]
    Peer { peer: String, source: TransportError },
    /// The last peer tried sent bytes that don't match the hash.
    #[error("{peer} sent other bytes under this hash")]
    WrongBytes { peer: String },
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The task that reads or writes the module file was cancelled, because the node is shutting down.
    #[error(transparent)]
    Task(#[from] JoinError),
}

impl ModuleCache {
    /// Fetches a module that the state machine needs, from any peer. Retries until it succeeds.
    pub(crate) async fn fetch_until_found(self: &Arc<Self>, hash: ModuleHash) {
        tracing::info!(%hash, "fetching a module that the state machine needs");
        let module_cache = self.clone();
        // Run on the cache's runtime, which owns the peer connections. The apply thread has a separate runtime.
        let fetching = self.runtime.spawn(async move {
            // Suppress an initial "no peers" warning: a node that has just joined learns its peers within moments.
            let mut told = FetchError::NoPeers.to_string();
            while let Err(error) = module_cache.fetch(hash).await {
                let why = error.to_string();
                if why != told {
                    tracing::warn!(%hash, why, "can't fetch the module yet");
                    module_cache.fetch_ended(hash, Some(why.clone()));
                }
                told = why;
                tokio::time::sleep(RETRY).await;
            }
            module_cache.fetch_ended(hash, None);
        });
        if fetching.await.is_err_and(|error| error.is_cancelled()) {
            // The node is shutting down. Never return, because the caller would retry in a busy loop.
            std::future::pending::<()>().await;
        }
    }

    /// Describes the fetch of a missing module: in progress, or why it failed. Empty if no fetch is known.
    pub(crate) fn why_missing(&self, hash: ModuleHash) -> String {
        match self.known().fetches.get(&hash) {
            Some(Fetch::UnderWay) => "it is being fetched".to_owned(),
            Some(Fetch::Failed { why, .. }) => why.clone(),
            None => String::new(),
        }
    }

    /// Starts fetching a module in the background, unless a fetch is in flight or failed less than [`RETRY`] ago.
    pub(super) fn begin_fetch(self: &Arc<Self>, hash: ModuleHash) {
        let mut known = self.known();
        // Expire old failures. Requests for nonexistent modules would otherwise grow the map without bound.
        known.fetches.retain(|_, fetch| !matches!(fetch, Fetch::Failed { at, .. } if at.elapsed() >= FAILURE_TTL));
        match known.fetches.get(&hash) {
            Some(Fetch::UnderWay) => return,
            Some(Fetch::Failed { at, .. }) if at.elapsed() < RETRY => return,
            _ => drop(known.fetches.insert(hash, Fetch::UnderWay)),
        }
        drop(known);
        let module_cache = self.clone();
        self.runtime.spawn(async move {
            let fetched = module_cache.fetch(hash).await;
            match &fetched {
                Ok(()) => module_cache.check(hash),
                Err(why) => tracing::debug!(%hash, %why, "no module"),
            }
            module_cache.fetch_ended(hash, fetched.err().map(|error| error.to_string()));
        });
    }

    fn fetch_ended(&self, hash: ModuleHash, failed: Option<String>) {
        let mut known = self.known();
        match failed {
            Some(why) => known.fetches.insert(hash, Fetch::Failed { at: Instant::now(), why }),
            None => known.fetches.remove(&hash),
        };
    }

    /// Fetches a module from a peer, verifies its hash, and persists it. Does nothing if an intact copy is stored.
    async fn fetch(&self, hash: ModuleHash) -> Result<(), FetchError> {
        let modules = self.store.clone();
        let here = tokio::task::spawn_blocking(move || modules.get(hash)).await?;
        let damage = match here {
            Ok(Some(_)) => return Ok(()),
            Err(StorageError::Damaged { path, what, .. }) => Some((path, what)),
            _ => None,
        };
        let mut why = if damage.is_some() { FetchError::CorruptWithoutPeers } else { FetchError::NoPeers };
        for (peer, known) in self.addresses.others() {
            let fetched = async {
                let channel = self.addresses.channel(known.address())?;
                channel.fetch_module(hash, MODULE_BYTES_MAX).await
            };
            let bytes = match fetched.await {
                Ok(bytes) => bytes,
                Err(source) => {
                    why = FetchError::Peer { peer, source };
                    continue;
                }
            };
            if replicator_machine::load::hash(&bytes) != hash {
                tracing::warn!(peer, %hash, "the peer sent wrong bytes for this hash");
                why = FetchError::WrongBytes { peer };
                continue;
            }
            let modules = self.store.clone();
            let stored = tokio::task::spawn_blocking(move || modules.put(&bytes)).await?;
            stored.map_err(|error| self.folder.stop_on_failed_fsync(error))?;
            tracing::info!(%hash, peer, "fetched a module");
            self.forget(hash);
            if let Some((path, what)) = damage {
                let what = format!("{what}; {peer} gave the module again");
                self.folder.note_repairs(&[Repair::new(&path, Some(0), what)]);
            }
            return Ok(());
        }
        Err(why)
    }
}
