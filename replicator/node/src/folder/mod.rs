//! This node's data directory ("folder"): its file names, the repairs made in it, and the fatal error that stops the
//! node.

mod failure;
mod promises;

use std::{
    io,
    sync::{Arc, Mutex, PoisonError},
};

use replicator_environment::Threads;
use replicator_replication::Member;
use replicator_storage::{KnownMember, Meta, NodeDir, Repair, StorageError};
use tokio::sync::{SetOnce, oneshot};

pub use self::failure::StartError;

/// Name of the application log in the data directory.
pub const LOG: &str = "log";
/// Name of the log of a chain's configuration group, the Raft group that decides the chain's members.
pub const GROUP_LOG: &str = "configuration";
/// Name of the subdirectory that holds images (state machine snapshots).
pub(crate) const IMAGES: &str = "snapshots";
/// Maximum number of repairs that `status` shows.
const SHOWN_REPAIRS_MAX: usize = 20;

/// A shared handle to the open data directory, its recent repairs, and the node's fatal error.
#[derive(Clone)]
pub(crate) struct NodeFolder {
    pub(crate) dir: NodeDir,
    /// Descriptions of the latest repairs since the process started, oldest first.
    recent_repairs: Arc<Mutex<Vec<String>>>,
    failed: Arc<SetOnce<StartError>>,
}

impl NodeFolder {
    /// Wraps an open data directory. The list of repairs starts with those made while opening it.
    pub(crate) fn new(dir: NodeDir) -> Self {
        let recent = dir.repaired().iter().map(ToString::to_string).collect();
        Self { dir, recent_repairs: Arc::new(Mutex::new(recent)), failed: Arc::default() }
    }

    /// Reports a fatal error, after which the process must end. Logs every error, but keeps only the first.
    pub(crate) fn fail(&self, error: impl Into<StartError>) {
        let error = match error.into() {
            StartError::Storage(error) if error.is_full() => {
                tracing::error!("{error}");
                self.full()
            }
            error => error,
        };
        tracing::error!("{error}");
        let _ = self.failed.set(error);
    }

    /// Returns the fatal error for a full disk.
    pub(crate) fn full(&self) -> StartError {
        StartError::Refused(format!(
            "the disk of {} is full. Nothing acknowledged is lost; free some space, and start the node again",
            self.dir.path().display()
        ))
    }

    /// Waits for the first fatal error, and returns it.
    pub(crate) async fn failed(&self) -> &StartError {
        self.failed.wait().await
    }

    /// Reports a fatal error if `error` is a failed fsync, after which the disk can't be trusted. Returns `error`
    /// unchanged.
    pub(crate) fn stop_on_failed_fsync(&self, error: StorageError) -> StorageError {
        if error.is_failed_fsync() {
            self.fail(StartError::Damage(format!("the disk has failed, and may hold less than it says: {error}")));
        }
        error
    }

    /// Durably updates the file `meta`, which holds this node's promises. If the disk is full, nothing changes, and the
    /// caller must reject the request that needed the update. Any other error is reported as fatal.
    pub(crate) fn update_promises(&self, change: impl FnOnce(&mut Meta)) -> Result<(), StorageError> {
        self.dir.update(change).inspect_err(|error| self.fail_unless_full(error))
    }

    /// Like [`Self::update_promises`], but blocks while the disk is full. For the few updates without which replication
    /// can't proceed.
    pub(crate) fn update_promises_when_possible(&self, change: impl Fn(&mut Meta)) -> Result<(), StorageError> {
        self.dir.update_when_possible(change).inspect_err(|error| self.fail_unless_full(error))
    }

    fn fail_unless_full(&self, error: &StorageError) {
        match error {
            StorageError::Full { .. } => {}
            error if error.is_damage() => self.fail(StartError::Damage(error.to_string())),
            error => self.fail(StartError::Refused(error.to_string())),
        }
    }

    /// Returns descriptions of the latest repairs, oldest first.
    pub(crate) fn recent_repairs(&self) -> Vec<String> {
        self.recent_repairs.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Logs `repairs`, and records them for `status` and `log verify`. A failure to persist them is harmless.
    pub(crate) fn note_repairs(&self, repairs: &[Repair]) {
        if repairs.is_empty() {
            return;
        }
        let mut recent = self.recent_repairs.lock().unwrap_or_else(PoisonError::into_inner);
        for repair in repairs {
            tracing::warn!("repaired {repair}");
            recent.push(repair.to_string());
        }
        let spare = recent.len().saturating_sub(SHOWN_REPAIRS_MAX);
        recent.drain(..spare);
        if let Err(error) = self.dir.note_repairs(repairs) {
            tracing::warn!(%error, "can't store the list of repairs");
        }
    }
}

/// Runs blocking file I/O on tokio's blocking thread pool.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.expect("work on files doesn't panic")
}

/// Runs `work` on a new low-priority thread, so that it doesn't delay the log or clients. The returned receiver yields
/// the result, or an error if `work` panics.
pub(crate) fn run_low_priority<T: Send + 'static>(
    threads: &dyn Threads,
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<oneshot::Receiver<T>> {
    let (done, ended) = oneshot::channel();
    threads.start_low_priority(name, Box::new(move || drop(done.send(work()))))?;
    Ok(ended)
}

/// Converts `member` to the form that the file `meta` persists.
pub(crate) fn known_member(member: &Member) -> KnownMember {
    KnownMember {
        node: member.node.clone(),
        disk: member.disk,
        peer_address: member.peer_address.clone(),
        voter: member.voter,
    }
}
