//! Waits that fail only if nothing advances, so that a busy machine makes a test slow, but doesn't make it fail.

use std::{
    cell::Cell,
    fs,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::Result;
use replicator_cluster::DEFAULT_TIMEOUT;

thread_local! {
    /// When the test of this thread last made progress.
    static LAST_PROGRESS: Cell<Instant> = Cell::new(Instant::now());
}

/// Records that the test of this thread has made progress: a wait has ended, or a command has printed or ended.
pub(crate) fn record_progress() {
    LAST_PROGRESS.set(Instant::now());
}

/// How long the test of this thread has made no progress.
pub(crate) fn time_without_progress() -> Duration {
    LAST_PROGRESS.get().elapsed()
}

/// Waits for one step, such as an election: calls `probe` until it succeeds. After [`DEFAULT_TIMEOUT`], returns its
/// last error.
pub async fn wait_until<T>(what: &str, probe: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    wait_until_within(DEFAULT_TIMEOUT, what, probe).await
}

/// [`wait_until`] with another time limit.
pub async fn wait_until_within<T>(limit: Duration, what: &str, probe: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    replicator_cluster::wait_until_within(limit, what, probe).await.inspect(|_| record_progress())
}

/// Waits for work of many steps that writes to `folder`: calls `probe` until it succeeds. Returns its last error if the
/// files in `folder` haven't grown for [`DEFAULT_TIMEOUT`].
pub async fn wait_while_growing<T>(folder: &Path, what: &str, probe: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    wait_while_advancing(async || total_bytes(folder), what, probe).await
}

/// Waits for work of many steps: calls `probe` until it succeeds. Returns its last error if `progress` hasn't increased
/// for [`DEFAULT_TIMEOUT`].
pub async fn wait_while_advancing<T>(
    progress: impl AsyncFn() -> u64,
    what: &str,
    mut probe: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    loop {
        let before = progress().await;
        match wait_until(what, &mut probe).await {
            Err(_) if progress().await > before => {}
            ended => return ended,
        }
    }
}

/// The size of a file, or of all files below a folder. Files that vanish meanwhile count as empty.
fn total_bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| total_bytes(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |metadata| metadata.len()),
    }
}
