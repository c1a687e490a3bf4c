//! Interrupts a command on SIGINT or SIGTERM.

use anyhow::{Context as _, anyhow};
use tokio::signal::unix::{SignalKind, signal};

/// Runs `work`. Returns an error if Ctrl-C or SIGTERM arrives before it ends.
pub async fn run_until_signal<T>(work: impl Future<Output = T>) -> anyhow::Result<T> {
    let mut interrupt = signal(SignalKind::interrupt()).context("can't listen for signals")?;
    let mut terminate = signal(SignalKind::terminate()).context("can't listen for signals")?;
    tokio::select! {
        result = work => Ok(result),
        _ = interrupt.recv() => Err(anyhow!("interrupted")),
        _ = terminate.recv() => Err(anyhow!("terminated")),
    }
}
