//! The backup process's copy of the store's [record](replicator_node::backup_stores), which each poll sends to the
//! replicas.
//!
//! All tasks report their faults here, so `replicator status` shows the same faults as the process's log.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use replicator_node::backup_stores::{Consent, FaultKind, StoreFault, StoreRecord, StoredSpan, Terms};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::{Notes, Offers, Settings};
use crate::{HistoryId, Moment};

/// Interval at which a persistent fault is logged again.
const REMINDER_PERIOD: Duration = Duration::from_mins(1);
/// Fault messages are truncated to this length, because they may quote a server's whole response.
const MESSAGE_CHARS_MAX: usize = 1_000;

pub(super) struct Ledger {
    record: watch::Sender<StoreRecord>,
    notes: Notes,
    /// When each fault was last mentioned in the log.
    noted_at: Mutex<BTreeMap<FaultKind, Instant>>,
    /// The history name and last stored log index that the replicas reported in the last poll.
    heard_end: Mutex<Option<(String, u64)>>,
    /// Whether the replicas' last stored index has regressed since the last upload, as after a rollback of their disks.
    was_forgotten: AtomicBool,
}

impl Ledger {
    pub(super) fn new(settings: &Settings, notes: Notes) -> Self {
        let record = StoreRecord { name: settings.name.clone(), interval: settings.interval, ..StoreRecord::default() };
        Self {
            record: watch::Sender::new(record),
            notes,
            noted_at: Mutex::default(),
            heard_end: Mutex::default(),
            was_forgotten: false.into(),
        }
    }

    pub(super) fn record(&self) -> StoreRecord {
        self.record.borrow().clone()
    }

    pub(super) fn terms(&self) -> Terms {
        self.record.borrow().terms.clone()
    }

    /// Returns the backup history that the store's [`Terms`] designate.
    pub(super) fn history(&self) -> Option<HistoryId> {
        HistoryId::parse(&self.record.borrow().terms.history.as_ref()?.0)
    }

    /// Returns the newest state that the store is known to have had.
    pub(super) fn last_stored(&self) -> Option<Moment> {
        self.record.borrow().span.map(|span| Moment { log_index: span.last_index, time_us: span.last_us })
    }

    /// Like [`Self::last_stored`], but `None` if the replicas lost that position and may only have relearned it from
    /// this process.
    pub(super) fn last_vouched(&self) -> Option<Moment> {
        self.last_stored().filter(|_| !self.was_forgotten.load(Relaxed))
    }

    /// Merges the replicas' record of the store into the local copy. The first merge also restores faults that are slow
    /// to detect, so that they survive a restart of this process.
    pub(super) fn hear(&self, offers: &Offers) {
        use FaultKind::{Foreign, Keep, Loss, Prune};
        self.record.send_modify(|own| {
            let (is_first, newest) = (own.terms.revision == 0, offers.record_of(&own.name));
            self.hear_end(&own.terms, newest);
            let Some(newest) = newest else { return };
            if own.adopt(&newest.terms) && is_first {
                let faults = newest.faults.clone().into_iter();
                own.faults.extend(faults.filter(|(kind, _)| matches!(kind, Foreign | Keep | Loss | Prune)));
            }
            if let Some(heard) = newest.span.filter(|_| newest.terms.history == own.terms.history) {
                let StoredSpan { first_us, gaps, .. } = own.span.unwrap_or(heard);
                own.extend(StoredSpan { first_us, gaps, ..heard });
            }
        });
    }

    /// Sets `was_forgotten` if the replicas' `record` shows a lower last index for the current history than in the last
    /// poll.
    fn hear_end(&self, terms: &Terms, record: Option<&StoreRecord>) {
        let end = record.and_then(|it| Some((it.terms.history.clone()?.0, it.span?.last_index)));
        let own_index = |end: &Option<(String, u64)>| {
            let ((history, index), (own, _)) = end.as_ref().zip(terms.history.as_ref())?;
            (history == own).then_some(*index)
        };
        let mut heard_end = self.heard_end.lock().unwrap_or_else(PoisonError::into_inner);
        self.was_forgotten.fetch_or(own_index(&end) < own_index(&heard_end), Relaxed);
        *heard_end = end;
    }

    /// Forgets the record, because the endpoints lead to an unrelated cluster now.
    pub(super) fn clear(&self) {
        self.record.send_modify(|own| (own.terms, own.span, own.faults) = Default::default());
    }

    pub(super) fn amend(&self, change: impl FnOnce(&mut Terms)) {
        self.record.send_if_modified(|own| {
            let mut terms = own.terms.clone();
            terms.amend(change) && own.adopt(&terms)
        });
    }

    /// Raises the first log index that `history` must be able to restore to at least `index`.
    pub(super) fn begin_at(&self, history: HistoryId, index: u64) {
        self.amend(|terms| {
            if terms.has_history(&history.to_string()) {
                terms.first_index = terms.first_index.max(Some(index));
            }
        });
    }

    /// Waits for `period`, or until the store's [`Terms`] differ from `seen`, as after `backup accept`.
    pub(super) async fn wait(&self, period: Duration, seen: &Terms) {
        drop(timeout(period, self.record.subscribe().wait_for(|own| own.terms != *seen)).await);
    }

    /// Records that the store is backed up to `last`, which is known to match the cluster's log.
    pub(super) fn record_end(&self, last: Moment) {
        self.was_forgotten.store(false, Relaxed);
        self.record.send_modify(|own| {
            let (first_us, gaps) = own.span.map_or((last.time_us, 0), |span| (span.first_us, span.gaps));
            own.extend(StoredSpan { first_us, gaps, last_us: last.time_us, last_index: last.log_index });
        });
    }

    /// Records the oldest state that can be restored, and the number of gaps after it.
    pub(super) fn record_beginning(&self, first: Moment, gaps: u32) {
        let first_us = first.time_us;
        self.record.send_modify(|own| own.span = own.span.map(|span| StoredSpan { first_us, gaps, ..span }));
    }

    pub(super) fn has_fault(&self, kind: FaultKind) -> bool {
        self.record.borrow().faults.contains_key(&kind)
    }

    /// Records and logs a fault. If `consent` is given, the operator can clear the fault with `backup accept`.
    pub(super) fn raise(&self, kind: FaultKind, message: &str, consent: Option<Consent>) {
        let mut noted_at = self.noted_at.lock().unwrap_or_else(PoisonError::into_inner);
        if noted_at.get(&kind).is_none_or(|at| at.elapsed() >= REMINDER_PERIOD) {
            noted_at.insert(kind, Instant::now());
            // A full disk fails the uploads of both the log and a base, with the same message.
            if !self.record.borrow().faults.iter().any(|(other, fault)| *other != kind && fault.message == message) {
                self.note(message);
            }
        }
        let message = message.chars().take(MESSAGE_CHARS_MAX).collect();
        self.record.send_modify(|own| drop(own.faults.insert(kind, StoreFault { message, consent })));
    }

    /// Clears the fault of this `kind`, if it is raised.
    pub(super) fn resolve(&self, kind: FaultKind) {
        self.record.send_if_modified(|own| own.faults.remove(&kind).is_some());
        if self.noted_at.lock().unwrap_or_else(PoisonError::into_inner).remove(&kind).is_some() {
            self.note(&format!("the fault `{}` has ended", kind.name()));
        }
    }

    pub(super) fn note(&self, text: &str) {
        (self.notes)(text);
    }
}
