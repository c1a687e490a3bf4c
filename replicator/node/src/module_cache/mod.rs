//! The module cache: this node's stored wasm modules. Validates and compiles them, and fetches missing modules from
//! peers ([`fetching`]).
//!
//! A module's validity depends only on its bytes and this binary, so the result is cached for the life of the process.
//! Stored modules are validated one at a time, on a low-priority thread.

mod fetching;
#[cfg(test)]
mod panic_tests;

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use replicator_environment::{Panicked, Threads, catch_panic};
use replicator_machine::{Halt, ModuleSource, SharedModule};
use replicator_replication::transport::{ModuleReadiness, ModuleStatus};
use replicator_storage::{ModuleStore, StorageError};
use replicator_types::ModuleHash;
use tokio::{runtime::Handle, sync::watch};

use self::fetching::Fetch;
use crate::{
    addresses::Addresses,
    folder::{NodeFolder, run_low_priority},
};

/// Maximum size of a module.
pub const MODULE_BYTES_MAX: usize = replicator_machine::load::MODULE_BYTES_MAX;
/// Maximum number of wanted modules that one status request handles. Further modules are ignored.
const WANTED_MAX: usize = 64;
/// How long a module counts as *wanted* after a status request named it. An activation may follow, so a wanted module
/// stays compiled, and can't be removed.
const WANTED_FOR: Duration = Duration::from_secs(60);

/// This node's module store, with cached validation results and compiled modules.
pub(crate) struct ModuleCache {
    folder: NodeFolder,
    pub(crate) store: ModuleStore,
    addresses: Addresses,
    threads: Arc<dyn Threads>,
    /// The runtime for file I/O and RPCs, which must not block the replication thread.
    pub(crate) runtime: Handle,
    known: Mutex<KnownModules>,
    /// Notified whenever the validation of a queued module ends.
    found: watch::Sender<()>,
}

#[derive(Default)]
struct KnownModules {
    /// The results of finished validations.
    findings: BTreeMap<ModuleHash, ModuleReadiness>,
    /// The validation queue. The front module is being validated.
    waiting: VecDeque<ModuleHash>,
    /// Missing modules that are being fetched, or whose fetch has failed.
    fetches: BTreeMap<ModuleHash, Fetch>,
    /// When each module was last requested by a caller that may activate it.
    wanted: BTreeMap<ModuleHash, Instant>,
    /// Compiled modules, cached so that an activation doesn't wait for compilation.
    compiled: BTreeMap<ModuleHash, SharedModule>,
}

impl KnownModules {
    fn is_wanted(&self, hash: ModuleHash) -> bool {
        self.wanted.get(&hash).is_some_and(|at| at.elapsed() < WANTED_FOR)
    }

    /// Caches a valid, compiled module. Evicts other compiled modules that are no longer wanted, which are recompiled
    /// on demand.
    fn found_ready(&mut self, compiled: SharedModule) {
        let Self { findings, compiled: kept, wanted, .. } = self;
        findings.insert(compiled.hash(), ModuleReadiness::Ready { description: compiled.info().description.clone() });
        kept.retain(|hash, _| wanted.get(hash).is_some_and(|at| at.elapsed() < WANTED_FOR));
        kept.insert(compiled.hash(), compiled);
    }
}

impl ModuleCache {
    /// Opens the module store. File I/O and RPCs will run on the current runtime.
    pub(crate) fn open(
        folder: NodeFolder,
        addresses: Addresses,
        threads: Arc<dyn Threads>,
    ) -> Result<Arc<Self>, StorageError> {
        Ok(Arc::new(Self {
            store: folder.dir.modules()?,
            folder,
            addresses,
            threads,
            runtime: Handle::current(),
            known: Mutex::default(),
            found: watch::Sender::new(()),
        }))
    }

    fn known(&self) -> MutexGuard<'_, KnownModules> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a module's status on this node. Queues its validation if no result is cached, or if the module is wanted
    /// but no longer compiled. Blocks on file metadata, but doesn't read the module.
    fn module_status(self: &Arc<Self>, hash: ModuleHash) -> ModuleStatus {
        let missing = |why| ModuleStatus { hash, bytes: 0, readiness: ModuleReadiness::Missing(why) };
        let bytes = match self.store.bytes(hash) {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return missing(self.why_missing(hash)),
            Err(error) => return missing(error.to_string()),
        };
        let finding = {
            let known = self.known();
            let must_be_compiled = known.is_wanted(hash) && !known.compiled.contains_key(&hash);
            let finding = known.findings.get(&hash).cloned();
            finding.filter(|finding| !(must_be_compiled && matches!(finding, ModuleReadiness::Ready { .. })))
        };
        let readiness = finding.unwrap_or_else(|| {
            self.check(hash);
            ModuleReadiness::Checking
        });
        ModuleStatus { hash, bytes, readiness }
    }

    /// Returns the status of each `wanted` module and, if `all` is set, of every other stored module. Starts to fetch
    /// missing `wanted` modules, and to validate unvalidated modules.
    pub(crate) async fn module_statuses(self: &Arc<Self>, wanted: Vec<ModuleHash>, all: bool) -> Vec<ModuleStatus> {
        let module_cache = self.clone();
        // The caller may be on the replication thread, which must not block on file I/O.
        let looked = self.runtime.spawn_blocking(move || {
            let here = if all { module_cache.store.list().unwrap_or_default() } else { Vec::new() };
            let mut held: Vec<ModuleStatus> = here.into_iter().map(|hash| module_cache.module_status(hash)).collect();
            for hash in wanted.into_iter().take(WANTED_MAX) {
                module_cache.mark_wanted(hash);
                let module = module_cache.module_status(hash);
                if matches!(module.readiness, ModuleReadiness::Missing(_)) {
                    module_cache.begin_fetch(hash);
                }
                held.retain(|held| held.hash != hash);
                held.push(module);
            }
            held
        });
        looked.await.unwrap_or_default()
    }

    /// Records that a caller may be about to activate the module.
    fn mark_wanted(&self, hash: ModuleHash) {
        let mut known = self.known();
        known.wanted.retain(|_, at| at.elapsed() < WANTED_FOR);
        known.wanted.insert(hash, Instant::now());
    }

    /// Whether a caller may be about to activate the module.
    pub(crate) fn is_wanted(&self, hash: ModuleHash) -> bool {
        self.known().is_wanted(hash)
    }

    /// Waits until the validation queue is empty, for at most `bound`.
    pub(crate) async fn wait_for_checks(&self, bound: Duration) {
        let mut found = self.found.subscribe();
        let settled = async { while !self.known().waiting.is_empty() && found.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(bound, settled).await;
    }

    /// Validates and compiles a module that isn't stored yet, and returns the result with the module's hash. The outer
    /// error means that the thread couldn't start, or panicked.
    pub(crate) async fn check_bytes(&self, bytes: Bytes) -> io::Result<(Result<SharedModule, Halt>, ModuleHash)> {
        let check = move || {
            let checked = catch_panic(|| replicator_machine::precompile(&bytes))?;
            let hash =
                checked.as_ref().map_or_else(|_| replicator_machine::load::hash(&bytes), |compiled| compiled.hash());
            Ok((checked, hash))
        };
        let checked = if self.folder.dir.meta().cluster.is_none() {
            // Use normal priority: without a cluster there are no clients to delay, and at low priority this could take
            // a minute on a busy host.
            self.runtime.spawn_blocking(check).await.ok()
        } else {
            run_low_priority(&*self.threads, "module-check", check)?.await.ok()
        };
        let ended = || Err(Panicked("the thread has ended".to_owned()));
        checked.unwrap_or_else(ended).map_err(|Panicked(why)| io::Error::other(format!("checking it panicked: {why}")))
    }

    /// Caches a module that the caller has validated and stored.
    pub(crate) fn found_ready(&self, compiled: SharedModule) {
        self.known().found_ready(compiled);
    }

    /// Evicts a module's validation result and compiled code, because its file was replaced or deleted.
    pub(crate) fn forget(&self, hash: ModuleHash) {
        let mut known = self.known();
        known.findings.remove(&hash);
        known.compiled.remove(&hash);
    }

    /// Queues a stored module for validation, and starts the validation thread if it isn't running.
    fn check(self: &Arc<Self>, hash: ModuleHash) {
        let mut known = self.known();
        if known.waiting.contains(&hash) {
            return;
        }
        known.waiting.push_back(hash);
        if known.waiting.len() > 1 {
            return; // A thread is already working through the queue.
        }
        let module_cache = self.clone();
        if let Err(error) =
            self.threads.start_low_priority("module-check", Box::new(move || module_cache.check_waiting(hash)))
        {
            known.waiting.clear(); // The thread couldn't be started. The next request tries again.
            tracing::warn!(%error, "can't start a thread to check a module");
        }
    }

    /// Validates the queued modules until the queue is empty. `first` is the front of the queue.
    fn check_waiting(&self, first: ModuleHash) {
        let mut next = Some(first);
        while let Some(hash) = next {
            // A panic is a bug in this binary or its wasm compiler. It must not stop other validations, or crash the
            // node.
            let checked = catch_panic(|| self.judge(hash)).unwrap_or(None);
            let mut known = self.known();
            known.waiting.pop_front();
            match checked {
                Some(Ok(compiled)) => known.found_ready(compiled),
                Some(Err(finding)) => drop(known.findings.insert(hash, finding)),
                None => drop(known.findings.remove(&hash)),
            }
            next = known.waiting.front().copied();
            drop(known);
            self.found.send_replace(());
        }
    }

    /// Compiles a stored module, or returns why it can't run. Returns `None` if the module is no longer stored, or the
    /// validation was inconclusive.
    fn judge(&self, hash: ModuleHash) -> Option<Result<SharedModule, ModuleReadiness>> {
        let bytes = match self.store.get(hash) {
            Ok(bytes) => bytes?,
            Err(error) => {
                tracing::warn!(%hash, %error, "a stored module is damaged; a peer's copy will replace it when needed");
                return Some(Err(ModuleReadiness::Missing(error.to_string())));
            }
        };
        match replicator_machine::prepare(hash, &bytes) {
            Ok(compiled) => Some(Ok(compiled)),
            Err(Halt::ModuleRefused(refused)) => {
                tracing::warn!(%hash, %refused, "a stored module can't be run by this program");
                Some(Err(ModuleReadiness::Refused(refused.to_string())))
            }
            // The failure is the host's and may be transient, so it says nothing about the module.
            Err(halt) => {
                tracing::warn!(%hash, %halt, "a module could not be checked");
                None
            }
        }
    }
}

/// Provides stored modules to the state machine.
impl ModuleSource for ModuleCache {
    fn module(&self, hash: &ModuleHash) -> Option<Bytes> {
        // A corrupt or unreadable file counts as missing, so that it is fetched again and replaced.
        self.store.get(*hash).unwrap_or_else(|error| {
            tracing::warn!(%hash, "a stored module is damaged or unreadable; fetching it from a peer");
            tracing::debug!(%error, "the module");
            None
        })
    }
}
