//! The modules of this node: which ones are stored, whether this program can run them, and the fetching of missing ones
//! ([`fetching`]).
//!
//! Whether a module can run depends only on its bytes and this program, so it is checked once per process, one module
//! at a time. On a member of a cluster this happens on a low-priority thread.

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

/// The size limit for modules.
pub const MODULE_BYTES_MAX: usize = replicator_machine::load::MODULE_BYTES_MAX;
/// The most modules that one message may request.
const WANTED_MAX: usize = 64;
/// How long a module is kept compiled, and can't be removed, after somebody has asked for it. An activation may follow.
const WANTED_FOR: Duration = Duration::from_secs(60);

/// The modules of a node and what is known about them.
pub(crate) struct ModuleCache {
    folder: NodeFolder,
    pub(crate) store: ModuleStore,
    addresses: Addresses,
    threads: Arc<dyn Threads>,
    /// The runtime for waiting on files and peers, so that the replication thread isn't blocked.
    pub(crate) runtime: Handle,
    known: Mutex<KnownModules>,
    /// Signals that the check of a module has ended.
    found: watch::Sender<()>,
}

#[derive(Default)]
struct KnownModules {
    /// Whether this program can run each module, from the checks that have finished.
    findings: BTreeMap<ModuleHash, ModuleReadiness>,
    /// Modules to check, in order. The first one is being checked.
    waiting: VecDeque<ModuleHash>,
    /// Missing modules that are being fetched, or whose fetch has failed.
    fetches: BTreeMap<ModuleHash, Fetch>,
    /// When each module was last requested by a caller that may activate it.
    wanted: BTreeMap<ModuleHash, Instant>,
    /// Compiled modules, kept so that an activation doesn't have to wait.
    compiled: BTreeMap<ModuleHash, SharedModule>,
}

impl KnownModules {
    fn is_wanted(&self, hash: ModuleHash) -> bool {
        self.wanted.get(&hash).is_some_and(|at| at.elapsed() < WANTED_FOR)
    }

    /// Records that a module can run. Drops compiled modules that nobody has requested for a while; they are compiled
    /// again when needed.
    fn found_ready(&mut self, compiled: SharedModule) {
        let Self { findings, compiled: kept, wanted, .. } = self;
        findings.insert(compiled.hash(), ModuleReadiness::Ready { description: compiled.info().description.clone() });
        kept.retain(|hash, _| wanted.get(hash).is_some_and(|at| at.elapsed() < WANTED_FOR));
        kept.insert(compiled.hash(), compiled);
    }
}

impl ModuleCache {
    /// Opens the module store. All work with files and peers will run on the caller's runtime.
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

    /// Returns the state of a module here, and starts checking it if necessary.
    ///
    /// Reads the folder, but not the module's bytes.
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

    /// Returns the state of the wanted modules, and with `all` of every other one. Starts to fetch and check the wanted
    /// ones.
    pub(crate) async fn module_statuses(self: &Arc<Self>, wanted: Vec<ModuleHash>, all: bool) -> Vec<ModuleStatus> {
        let shelf = self.clone();
        // This may be called on the replication thread, which mustn't wait for files.
        let looked = self.runtime.spawn_blocking(move || {
            let here = if all { shelf.store.list().unwrap_or_default() } else { Vec::new() };
            let mut held: Vec<ModuleStatus> = here.into_iter().map(|hash| shelf.module_status(hash)).collect();
            for hash in wanted.into_iter().take(WANTED_MAX) {
                shelf.mark_wanted(hash);
                let module = shelf.module_status(hash);
                if matches!(module.readiness, ModuleReadiness::Missing(_)) {
                    shelf.begin_fetch(hash);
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

    /// Waits until no module is being checked, but no longer than `bound`.
    pub(crate) async fn wait_for_checks(&self, bound: Duration) {
        let mut found = self.found.subscribe();
        let settled = async { while !self.known().waiting.is_empty() && found.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(bound, settled).await;
    }

    /// Checks and compiles a module that isn't stored yet. Also returns its hash.
    pub(crate) async fn check_bytes(&self, bytes: Bytes) -> io::Result<(Result<SharedModule, Halt>, ModuleHash)> {
        let check = move || {
            let checked = catch_panic(|| replicator_machine::precompile(&bytes))?;
            let hash =
                checked.as_ref().map_or_else(|_| replicator_machine::load::hash(&bytes), |compiled| compiled.hash());
            Ok((checked, hash))
        };
        let checked = if self.folder.dir.meta().cluster.is_none() {
            // Before the cluster exists there are no clients to delay, and at low priority this could take a minute on
            // a busy machine.
            self.runtime.spawn_blocking(check).await.ok()
        } else {
            run_low_priority(&*self.threads, "module-check", check)?.await.ok()
        };
        let ended = || Err(Panicked("the thread has ended".to_owned()));
        checked.unwrap_or_else(ended).map_err(|Panicked(why)| io::Error::other(format!("checking it panicked: {why}")))
    }

    /// Records a module that was checked and then stored.
    pub(crate) fn found_ready(&self, compiled: SharedModule) {
        self.known().found_ready(compiled);
    }

    /// Forgets what is known about a module, because its file has changed or was deleted.
    pub(crate) fn forget(&self, hash: ModuleHash) {
        let mut known = self.known();
        known.findings.remove(&hash);
        known.compiled.remove(&hash);
    }

    /// Queues a stored module for checking.
    fn check(self: &Arc<Self>, hash: ModuleHash) {
        let mut known = self.known();
        if known.waiting.contains(&hash) {
            return;
        }
        known.waiting.push_back(hash);
        if known.waiting.len() > 1 {
            return; // A thread is already working through the queue.
        }
        let shelf = self.clone();
        if let Err(error) = self.threads.start_low_priority("module-check", Box::new(move || shelf.check_waiting(hash)))
        {
            known.waiting.clear(); // The thread couldn't be started. The next request tries again.
            tracing::warn!(%error, "can't start a thread to check a module");
        }
    }

    /// Checks the modules in the queue one after the other, until it is empty. The first one is `first`.
    fn check_waiting(&self, first: ModuleHash) {
        let mut next = Some(first);
        while let Some(hash) = next {
            // A panic is a bug of this program or of its compiler. It must not stop the other checks, or end the node.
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

    /// Compiles a module, or returns why it can't run. None if it is no longer stored or can't be checked now.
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
            // This host can't check the module, maybe only for now. That says nothing about the module.
            Err(halt) => {
                tracing::warn!(%hash, %halt, "a module could not be checked");
                None
            }
        }
    }
}

/// The module store, as the machine uses it.
impl ModuleSource for ModuleCache {
    fn module(&self, hash: &ModuleHash) -> Option<Bytes> {
        // A damaged file counts as missing, so it is fetched again and replaced.
        self.store.get(*hash).unwrap_or_else(|error| {
            tracing::warn!(%hash, "a stored module is damaged or unreadable; fetching it from a peer");
            tracing::debug!(%error, "the module");
            None
        })
    }
}
