//! This node's folder: the names of its files, the repairs made in it, and the error that ends the node when its disk
//! fails.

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

/// The name of the application log.
pub const LOG: &str = "log";
/// The name of the log of a chain's configuration group.
pub const GROUP_LOG: &str = "configuration";
/// The name of the folder with images.
pub(crate) const IMAGES: &str = "snapshots";
/// The most repairs that `status` shows.
const TOLD_MAX: usize = 20;

/// The open folder, its repairs, and its fatal error if there is one.
#[derive(Clone)]
pub(crate) struct NodeFolder {
    pub(crate) dir: NodeDir,
    /// Descriptions of the repairs since this start, oldest first.
    mended: Arc<Mutex<Vec<String>>>,
    failed: Arc<SetOnce<StartError>>,
}

impl NodeFolder {
    /// Wraps an open folder. Its list of repairs starts with those made while the folder was opened.
    pub(crate) fn new(dir: NodeDir) -> Self {
        let mended = dir.mended().iter().map(ToString::to_string).collect();
        Self { dir, mended: Arc::new(Mutex::new(mended)), failed: Arc::default() }
    }

    /// Reports a fatal error, after which the process must end. Only the first one is kept.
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

    /// Returns the error with which this node ends if its disk is full.
    pub(crate) fn full(&self) -> StartError {
        StartError::Refused(format!(
            "the disk of {} is full. Nothing acknowledged is lost; free some space, and start the node again",
            self.dir.path().display()
        ))
    }

    /// Waits for a fatal error and returns it. Never completes without one.
    pub(crate) async fn failed(&self) -> &StartError {
        self.failed.wait().await
    }

    /// Ends the process if `error` is a failed fsync, because the disk can't be trusted after that. Returns the error
    /// unchanged.
    pub(crate) fn stop_on_failed_fsync(&self, error: StorageError) -> StorageError {
        if error.is_failed_fsync() {
            self.fail(StartError::Damage(format!("the disk has failed, and may hold less than it says: {error}")));
        }
        error
    }

    /// Changes what this node has promised in the file `meta`, durably. If the disk is full, nothing changes, and the
    /// caller must refuse what it was asked. After any other error the process must end.
    pub(crate) fn update_promises(&self, change: impl FnOnce(&mut Meta)) -> Result<(), StorageError> {
        self.dir.update(change).inspect_err(|error| self.fail_unless_full(error))
    }

    /// Like [`Self::update_promises`], but waits while the disk is full. For the few promises without which the
    /// replication group can't go on.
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

    /// Returns descriptions of the repairs, oldest first.
    pub(crate) fn mended(&self) -> Vec<String> {
        self.mended.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Logs the repairs, and stores them for `status` and `log verify`. Storing them may fail without harm.
    pub(crate) fn note_repairs(&self, repairs: &[Repair]) {
        if repairs.is_empty() {
            return;
        }
        let mut mended = self.mended.lock().unwrap_or_else(PoisonError::into_inner);
        for repair in repairs {
            tracing::warn!("mended {repair}");
            mended.push(repair.to_string());
        }
        let spare = mended.len().saturating_sub(TOLD_MAX);
        mended.drain(..spare);
        if let Err(error) = self.dir.note_repairs(repairs) {
            tracing::warn!(%error, "can't store the list of repairs");
        }
    }
}

/// Runs work that waits for files on one of tokio's threads for blocking work.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.expect("work on files doesn't panic")
}

/// Runs work on a low-priority thread, so that it doesn't delay the log or clients. Returns a future for its result,
/// which is an error if the work panics.
pub(crate) fn run_low_priority<T: Send + 'static>(
    threads: &dyn Threads,
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<oneshot::Receiver<T>> {
    let (done, ended) = oneshot::channel();
    threads.start_low_priority(name, Box::new(move || drop(done.send(work()))))?;
    Ok(ended)
}

/// Converts a member to its entry in the file `meta`.
pub(crate) fn known_member(member: &Member) -> KnownMember {
    KnownMember {
        node: member.node.clone(),
        disk: member.disk,
        peer_address: member.peer_address.clone(),
        voter: member.voter,
    }
}
