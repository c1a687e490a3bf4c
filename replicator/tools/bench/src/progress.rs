//! Progress bars on standard error, if that is a terminal. Each disappears when it is dropped.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use indicatif::ProgressBar;
use replicator_cli::output;
use tokio::task::JoinSet;

/// Creates a progress bar labelled `what`, which counts up to `parts`.
pub fn bar(what: impl Into<String>, parts: u64, unit: &str) -> ProgressBar {
    let template = format!("{{prefix}} {{wide_bar}} {{pos}}/{{len}} {unit} {{msg}}");
    output::bar("", parts, &template).with_prefix(what.into())
}

/// Shows a load's progress bar until the returned task is dropped. `done` counts completed requests. The bar's length
/// is `requests`, or `seconds` if `requests` is `None`.
pub(crate) fn of_load(clients: usize, requests: Option<u64>, seconds: f64, done: Arc<AtomicU64>) -> JoinSet<()> {
    let (parts, unit) = requests.map_or((seconds as u64 + 1, "s"), |requests| (requests, ""));
    let bar = bar(format!("{clients} clients"), parts, unit);
    let mut task = JoinSet::new();
    task.spawn(async move {
        let mut before = 0;
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let now = done.load(Ordering::Relaxed);
            bar.set_message(format!("{} requests/s", now - before));
            bar.inc(if requests.is_none() { 1 } else { now - before });
            before = now;
        }
    });
    task
}
