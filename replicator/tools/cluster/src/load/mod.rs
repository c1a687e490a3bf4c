//! A load that checks every answer: writers, readers, and the ledger that they share. `torture` and the end-to-end
//! tests run it on their clusters.
//!
//! `bench` has a load of its own, which only counts and times answers.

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

/// What the tasks of one load share: the ledger, and the signal that ends them. Clones share both.
#[derive(Debug, Clone)]
pub struct Load {
    pub application: Application,
    ledger: Arc<Mutex<Ledger>>,
    is_stopped: Arc<AtomicBool>,
}

impl Load {
    /// A load with this number of writers, none of which runs yet.
    pub fn new(writers: usize, application: Application) -> Self {
        let ledger = Ledger::new(writers, matches!(application, Application::Journal | Application::JournalTables));
        Self { application, ledger: Arc::new(Mutex::new(ledger)), is_stopped: Arc::default() }
    }

    pub fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tells writers and readers to end after the requests that they have sent.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Release);
    }

    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }

    /// The ledger of a load whose tasks have all ended.
    pub fn into_ledger(self) -> Result<Ledger> {
        let ledger = Arc::into_inner(self.ledger).context("a task of the load still uses the ledger")?;
        Ok(ledger.into_inner().unwrap_or_else(PoisonError::into_inner))
    }
}
