//! Repeats uploads until the store takes them, and tells the operator of trouble without flooding the log.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::time::{Instant, sleep};

use super::{Notes, PERIOD};
use crate::{HistoryId, Store, names::ObjectName};

/// How often lasting trouble is mentioned.
const REMINDER_PERIOD: Duration = Duration::from_mins(1);

/// Failures of one kind of work, from the first one until the next success.
pub(super) struct Trouble {
    notes: Notes,
    noted_at: Option<Instant>,
}

impl Trouble {
    pub(super) const fn new(notes: Notes) -> Self {
        Self { notes, noted_at: None }
    }

    pub(super) fn begin(&mut self, why: &str) {
        if self.noted_at.is_none_or(|at| at.elapsed() >= REMINDER_PERIOD) {
            (self.notes)(&format!("{why}; trying again"));
            self.noted_at = Some(Instant::now());
        }
    }

    pub(super) fn end(&mut self, note: &str) {
        if self.noted_at.take().is_some() {
            (self.notes)(note);
        }
    }
}

#[derive(Clone)]
pub(super) struct Uploader {
    pub(super) store: Store,
    notes: Notes,
    is_failing: Arc<AtomicBool>,
}

impl Uploader {
    pub(super) fn new(store: Store, notes: Notes) -> Self {
        Self { store, notes, is_failing: Arc::default() }
    }

    pub(super) async fn put(&self, history: HistoryId, name: ObjectName, content: &[u8]) {
        let mut trouble = Trouble::new(self.notes.clone());
        while let Err(error) = self.store.put(history, name, content).await {
            trouble.begin(&error.to_string());
            self.is_failing.store(true, Ordering::Relaxed);
            sleep(PERIOD).await;
        }
        self.is_failing.store(false, Ordering::Relaxed);
        trouble.end("the store takes uploads again");
    }

    /// Whether the last attempt to upload anything has failed.
    pub(super) fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    pub(super) fn note(&self, text: &str) {
        (self.notes)(text);
    }
}
