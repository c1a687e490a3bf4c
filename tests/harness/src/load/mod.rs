//! A workload that verifies every response: writers, readers, and the [`Ledger`] that records their history. Used by
//! `laboratory torture` and the end-to-end tests.
//!
//! `replicator bench` has a separate load generator, which only measures throughput and latency.

mod application;
pub mod journal;
mod ledger;
#[cfg(test)]
mod ledger_tests;
mod number_set;
mod writer;

use std::sync::{
    Arc, Mutex, MutexGuard, PoisonError,
    atomic::{AtomicBool, Ordering},
};

use anyhow::{Context as _, Result};

pub use self::{
    application::Application,
    journal::Runs,
    ledger::{Ack, Counts, Ledger, Push, Read},
    writer::{Writer, is_transient, reason},
};

/// State shared by a workload's tasks: the ledger and the stop flag. Clones share both.
#[derive(Debug, Clone)]
pub struct Load {
    pub application: Application,
    ledger: Arc<Mutex<Ledger>>,
    is_stopped: Arc<AtomicBool>,
}

impl Load {
    /// Creates the shared state for `writers` writers, without starting them.
    pub fn new(writers: usize, application: Application) -> Self {
        let ledger = Ledger::new(writers, matches!(application, Application::Journal | Application::JournalTables));
        Self { application, ledger: Arc::new(Mutex::new(ledger)), is_stopped: Arc::default() }
    }

    pub fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Signals writers and readers to stop once their in-flight requests complete.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Release);
    }

    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }

    /// Unwraps the ledger. Fails if another clone of this `Load` still exists.
    pub fn into_ledger(self) -> Result<Ledger> {
        let ledger = Arc::into_inner(self.ledger).context("a task of the load still uses the ledger")?;
        Ok(ledger.into_inner().unwrap_or_else(PoisonError::into_inner))
    }
}
