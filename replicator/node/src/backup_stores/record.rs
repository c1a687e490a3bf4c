//! The record of one backup store, which `replicator backup` and the nodes exchange in encoded form.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use replicator_types::{Lineage, codec::Format};
use serde::{Deserialize, Serialize};

/// The cluster's expectations of a backup store, and the latest findings of `backup follow` there.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreRecord {
    /// The store's path or URL, unless the operator has named it. Empty for a store that is expected but unknown,
    /// as after a restore.
    pub name: String,
    pub terms: Terms,
    /// The time range that the store covers. `None` until it holds a base snapshot of the current history.
    pub span: Option<StoredSpan>,
    /// The interval between uploads.
    pub interval: Duration,
    pub faults: BTreeMap<FaultKind, StoreFault>,
}

impl Format for StoreRecord {
    const WHAT: &'static str = "record of a backup's store";
}

/// The cluster's expectations of a backup store. They change rarely. Conflicts are resolved by `Ord`: the greater value
/// wins.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Terms {
    /// Incremented by each change. Must stay the first field, so that it dominates the derived ordering.
    pub revision: u64,
    /// The backup history (a directory in the store) to which the cluster appends, and the cluster's lineage when it
    /// started appending. `None` if the backup may start over.
    pub history: Option<(String, Lineage)>,
    /// All states from this log index on must be restorable, unless they are older than `keep`.
    pub first_index: Option<u64>,
    /// The first and last index of each missing range that the operator has accepted. A range is removed once
    /// `backup follow` has recorded it in the store as a gap.
    pub accepted_holes: Vec<(u64, u64)>,
    /// The retention period in force (`--keep`), or [`Duration::MAX`] without that flag. `None` if not known yet.
    pub keep: Option<Duration>,
    /// Other backup histories that the store is allowed to contain.
    pub other_histories: BTreeSet<String>,
    /// The revision at which the last `backup verify` failed, and the reason. Cleared when a verification passes, or a
    /// new backup starts in an empty store.
    pub failed_verification: Option<(u64, String)>,
}

impl Terms {
    /// Whether the cluster appends to the backup history called `name`.
    #[must_use]
    pub fn has_history(&self, name: &str) -> bool {
        self.history.as_ref().is_some_and(|(history, _)| history == name)
    }

    /// Records the result of a `backup verify`. Every failure changes the terms.
    pub fn record_verification(&mut self, failure: Option<String>) {
        self.amend(|terms| terms.failed_verification = failure.map(|why| (terms.revision, why)));
    }

    /// Applies `change`. If it modified the terms, increments `revision` and returns true.
    pub fn amend(&mut self, change: impl FnOnce(&mut Self)) -> bool {
        let before = self.clone();
        change(self);
        self.revision = before.revision;
        let is_changed = *self != before;
        self.revision = before.revision.saturating_add(is_changed.into());
        is_changed
    }
}

/// The oldest and newest state of a backup history in a store. Times are log times, in microseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSpan {
    pub first_us: i64,
    pub last_us: i64,
    /// Index of the newest entry that the store has ever held. It doesn't decrease if objects are lost.
    pub last_index: u64,
    /// Number of periods between the oldest and newest state that can't be restored.
    pub gaps: u32,
}

/// A kind of backup fault. A store has at most one fault of each kind. Append new variants at the end, because records
/// are persisted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FaultKind {
    /// The store lacks data that the cluster's record says it holds.
    Loss,
    /// Another cluster, or a copy of this one, has written to the store.
    Foreign,
    /// The last `backup verify` has failed.
    Verify,
    /// Uploads of new log entries fail.
    Upload,
    /// The upload of a due base snapshot fails.
    Base,
    /// The store can't be checked against the cluster's record.
    Audit,
    /// The requested `--keep` isn't enforced, because it may be a mistake.
    Keep,
    /// Old objects can't be deleted.
    Prune,
    /// The store has lagged behind the acknowledged writes for minutes, or has never caught up.
    Behind,
    /// No `backup verify` has passed for over a week.
    Unverified,
}

impl FaultKind {
    /// Returns the kind's label in metrics and JSON.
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
            Self::Unverified => "unverified",
        }
    }
}

/// A problem with a backup store that needs an operator's attention.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreFault {
    /// Describes the problem and its remedy.
    pub message: String,
    /// The change that `backup accept` would make to the terms. `None` if the fault can't be accepted, only fixed.
    pub consent: Option<Consent>,
}

/// A change to a backup store's [`Terms`] that needs an operator's approval.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consent {
    /// Abandons the store's previous contents, so that the backup starts over.
    BeginAnew,
    /// Abandons the states before this log index.
    BeginAt(u64),
    /// Abandons the states in these [missing ranges](Terms::accepted_holes).
    Holes(Vec<(u64, u64)>),
    /// Allows these other backup histories in the store.
    Histories(BTreeSet<String>),
    /// Enforces this retention period (`--keep`).
    Keep(Duration),
}

impl StoreRecord {
    /// Adopts `terms` and returns true if they are greater than the record's terms. Clears `span` if the history
    /// changes.
    pub fn adopt(&mut self, terms: &Terms) -> bool {
        let is_greater = *terms > self.terms;
        if is_greater {
            self.span.take_if(|_| terms.history != self.terms.history);
            self.terms.clone_from(terms);
        }
        is_greater
    }

    /// Merges `reported` into `span`. The span's end never moves back, because a second `backup follow` may lag behind.
    pub fn extend(&mut self, reported: StoredSpan) {
        let end = self.span.filter(|known| known.last_index > reported.last_index).unwrap_or(reported);
        self.span = Some(StoredSpan { last_us: end.last_us, last_index: end.last_index, ..reported });
    }

    /// Amends the terms to accept every fault that has a [`Consent`]. Returns the applied consents.
    pub fn accept(&mut self) -> Vec<Consent> {
        let consents = Vec::from_iter(self.faults.values().filter_map(|fault| fault.consent.clone()));
        self.terms.amend(|terms| {
            for consent in consents.iter().cloned() {
                match consent {
                    Consent::BeginAnew => (terms.history, terms.first_index) = (None, None),
                    Consent::BeginAt(index) => {
                        terms.first_index = Some(index);
                        // The gap marker tells `backup verify` that the loss is accepted, also after a restore.
                        terms.accepted_holes.push((1, index));
                    }
                    Consent::Holes(holes) => terms.accepted_holes = holes,
                    Consent::Histories(histories) => terms.other_histories.extend(histories),
                    Consent::Keep(keep) => terms.keep = Some(keep),
                }
            }
        });
        consents
    }
}
