//! The record of one store, which `replicator backup` and the nodes exchange in its encoded form.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use replicator_types::{Lineage, codec::Format};
use serde::{Deserialize, Serialize};

/// What a cluster expects of a store, and what `backup follow` has last found there.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreRecord {
    /// The store's path or URL, unless the operator has named it. Empty for a store that is expected but unknown,
    /// because its `backup follow` is of release 0.6.
    pub name: String,
    pub terms: Terms,
    /// The times that the store holds. None until it has a base of the current history.
    pub span: Option<StoredSpan>,
    /// The time between two uploads.
    pub interval: Duration,
    pub faults: BTreeMap<FaultKind, StoreFault>,
}

impl Format for StoreRecord {
    const WHAT: &'static str = "record of a backup's store";
}

/// What a cluster expects of a store. Terms change rarely, and of two versions the greater one holds.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Terms {
    /// Counts the changes of the terms. As the first field, it decides which version is greater.
    pub revision: u64,
    /// The history in the store that the cluster continues, and the cluster's lineage when it began to. None if the
    /// backup may begin anew.
    pub history: Option<(String, Lineage)>,
    /// The states from this log index on must be restorable, unless they are older than `keep`.
    pub first_index: Option<u64>,
    /// The first and last index of each hole that the operator has accepted, until `follow` has stored a gap for it.
    pub accepted_holes: Vec<(u64, u64)>,
    /// The `--keep` that is in force, which is [`Duration::MAX`] without that flag. None if it isn't known yet.
    pub keep: Option<Duration>,
    /// The other histories that may be in the store.
    pub other_histories: BTreeSet<String>,
    /// The revision under which the last `backup verify` has failed, and why. The failure stays until a verification
    /// passes, or a new backup begins in an empty store.
    pub failed_verification: Option<(u64, String)>,
}

impl Terms {
    /// Records the result of a `backup verify`. Returns whether the terms change, as they do with each failure.
    pub fn record_verification(&mut self, failure: Option<String>) -> bool {
        self.amend(|terms| terms.failed_verification = failure.map(|why| (terms.revision, why)))
    }

    /// Applies `change`, and begins a new revision if the terms differ then. Returns whether they do.
    pub fn amend(&mut self, change: impl FnOnce(&mut Self)) -> bool {
        let before = self.clone();
        change(self);
        self.revision = before.revision;
        let is_changed = *self != before;
        self.revision = before.revision.saturating_add(is_changed.into());
        is_changed
    }
}

/// The oldest and the newest state of a history in a store. Times are log times, in microseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSpan {
    pub first_us: i64,
    pub last_us: i64,
    /// Index of the newest entry that the store has ever had. It doesn't fall if objects are lost.
    pub last_index: u64,
    /// How many periods between the oldest and the newest state can't be restored.
    pub gaps: u32,
}

/// The kinds of fault. A store has at most one of each. New kinds go to the end, as records are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FaultKind {
    /// The store has less than the cluster remembers.
    Loss,
    /// Another cluster, or a copy of this one, has written to the store.
    Foreign,
    /// The last `backup verify` has failed.
    Verify,
    /// New entries don't reach the store.
    Upload,
    /// A due base doesn't reach the store.
    Base,
    /// The store can't be compared with what the cluster remembers.
    Audit,
    /// `--keep` isn't in force, because it may be a mistake.
    Keep,
    /// Old objects can't be deleted.
    Prune,
    /// The store hasn't had all acknowledged writes for minutes, or never.
    Behind,
}

impl FaultKind {
    /// Returns the name of the kind in metrics and JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Loss => "loss",
            Self::Foreign => "foreign",
            Self::Verify => "verify",
            Self::Upload => "upload",
            Self::Base => "base",
            Self::Audit => "audit",
            Self::Keep => "keep",
            Self::Prune => "prune",
            Self::Behind => "behind",
        }
    }
}

/// Something about a store that needs an operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreFault {
    /// Says what is wrong, and what to do.
    pub message: String,
    /// What `backup accept` changes in the terms. None if the fault must be mended.
    pub consent: Option<Consent>,
}

/// A change of the [`Terms`] that only an operator may make.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consent {
    /// Gives up all that the store has had.
    BeginAnew,
    /// Gives up the states before this log index.
    BeginAt(u64),
    /// Gives up the states in these [holes](Terms::accepted_holes).
    Holes(Vec<(u64, u64)>),
    /// Allows these histories in the store.
    Histories(BTreeSet<String>),
    /// Puts this `--keep` in force.
    Keep(Duration),
}

impl StoreRecord {
    /// Takes `terms` if they are greater than the record's, and returns whether they are.
    pub fn adopt(&mut self, terms: &Terms) -> bool {
        let is_greater = *terms > self.terms;
        if is_greater {
            self.span.take_if(|_| terms.history != self.terms.history);
            self.terms.clone_from(terms);
        }
        is_greater
    }

    /// Takes a report of the span. Its end never moves back, as a second `backup follow` may lag behind.
    pub fn extend(&mut self, reported: StoredSpan) {
        let end = self.span.filter(|known| known.last_index > reported.last_index).unwrap_or(reported);
        self.span = Some(StoredSpan { last_us: end.last_us, last_index: end.last_index, ..reported });
    }

    /// Changes the terms so that they allow all faults that an operator can accept. Returns the changes.
    pub fn accept(&mut self) -> Vec<Consent> {
        let consents = Vec::from_iter(self.faults.values().filter_map(|fault| fault.consent.clone()));
        self.terms.amend(|terms| {
            for consent in consents.iter().cloned() {
                match consent {
                    Consent::BeginAnew => (terms.history, terms.first_index) = (None, None),
                    Consent::BeginAt(index) => terms.first_index = Some(index),
                    Consent::Holes(holes) => terms.accepted_holes = holes,
                    Consent::Histories(histories) => terms.other_histories.extend(histories),
                    Consent::Keep(keep) => terms.keep = Some(keep),
                }
            }
        });
        consents
    }
}
