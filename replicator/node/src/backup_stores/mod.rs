//! The cluster's records of its backup stores. A *store* is the bucket or directory of a continuous backup.
//!
//! A store can't reveal its own data loss: the mount point of a missing disk looks like a new store. So each replica
//! keeps a [`StoreRecord`], against which `replicator backup follow` checks the store. For example, if the record says
//! that the backup reaches entry 900 and the store is empty, `follow` writes nothing and reports a fault.
//!
//! The records aren't replicated through the log, because each upload would then append an entry, which would trigger
//! another upload. Instead, `follow` reads the greatest [`Terms`] of any replica every second, and sends them to all
//! replicas, so new and restarted replicas soon converge. A restored cluster learns of its stores from the
//! [`StoreHistories`] in its backup.

mod record;

use std::{collections::BTreeMap, time::Duration};

use replicator_types::{Lineage, codec::Format};
use serde::{Deserialize, Serialize};

pub use self::record::{Consent, FaultKind, StoreFault, StoreRecord, StoredSpan, Terms};

/// A backup is reported as behind once its age reaches its upload interval plus this delay. The alert
/// `ReplicatorBackupBehind` uses the same limit.
const DELAY_MAX: Duration = Duration::from_mins(5);
const STORES_MAX: usize = 64;
/// How long a fault reported by one `backup follow` process outlives reports by other processes that omit it.
const REPORT_LIFETIME_US: u64 = 3_000_000;

/// One replica's records of the cluster's backup stores.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStores {
    by_name: BTreeMap<String, RememberedStore>,
    /// The backup history from which `backup restore` created this replica's data directory, if any.
    pub source: Option<String>,
}

impl Format for BackupStores {
    const WHAT: &'static str = "list of backups' stores";
}

/// The [`Terms::history`] of each of a cluster's backup stores, by store name. Every store holds a copy of this map.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreHistories(pub BTreeMap<String, (String, Lineage)>);

impl Format for StoreHistories {
    const WHAT: &'static str = "list of stores and their histories";
}

/// A backup store's record, and the freshness of its backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RememberedStore {
    pub record: StoreRecord,
    /// When the store last held all acknowledged writes, in microseconds since 1970 by this replica's clock.
    pub complete_us: Option<i64>,
    /// True after `backup forget`. The record stays as a tombstone, so that a late report can't restore old terms.
    is_forgotten: bool,
    /// For each fault in `record`: the id of the `backup follow` process that last reported it, and when, in
    /// microseconds since 1970.
    #[serde(skip)]
    reporters: BTreeMap<FaultKind, (u64, i64)>,
}

/// A new backup store was rejected because the replica already tracks the maximum number of stores.
#[derive(Debug, thiserror::Error)]
#[error("the cluster remembers {STORES_MAX} stores already; `replicator backup forget NAME` removes one")]
pub struct TooManyStores;

impl BackupStores {
    /// Creates records that expect a backup in a store of unknown name, last complete at `complete_us`.
    #[must_use]
    pub fn expecting(complete_us: Option<i64>) -> Self {
        let unknown = RememberedStore { complete_us, ..RememberedStore::default() };
        Self { by_name: [(String::new(), unknown)].into(), source: None }
    }

    /// Creates the records of a cluster restored from the backup history `source`. They expect backups in the old
    /// cluster's `stores`, or in an unknown store if `stores` is empty.
    #[must_use]
    pub fn restored_from(source: String, stores: StoreHistories) -> Self {
        let mut restored = if stores.0.is_empty() { Self::expecting(None) } else { Self::default() };
        for (name, history) in stores.0 {
            let terms = Terms { revision: 1, history: Some(history), ..Terms::default() };
            let store = restored.by_name.entry(name.clone()).or_default();
            store.record = StoreRecord { name, terms, ..StoreRecord::default() };
        }
        Self { source: Some(source), ..restored }
    }

    /// Iterates over the stores in which a backup is expected: all that aren't forgotten.
    pub fn expected(&self) -> impl Iterator<Item = &RememberedStore> {
        self.by_name.values().filter(|store| !store.is_forgotten)
    }

    /// Returns the store called `name`, even if it is forgotten.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&RememberedStore> {
        self.by_name.get(name)
    }

    /// Merges a report from the `backup follow` process `reporter`, whose store last held all acknowledged writes `age`
    /// ago. Ignores a report with stale terms.
    ///
    /// # Errors
    /// If the store is new, and the maximum number of stores is reached.
    pub fn report(
        &mut self,
        reporter: u64,
        mut report: StoreRecord,
        age: Option<Duration>,
        now_us: i64,
    ) -> Result<(), TooManyStores> {
        // The unnamed store is exempt: its reports come from release 0.6, which knows no terms, and revive its record.
        let is_stale = self.by_name.get(&report.name).is_some_and(|store| report.terms < store.record.terms);
        if is_stale && !report.name.is_empty() {
            return Ok(());
        }
        if self.by_name.get(&report.name).is_none_or(|store| store.is_forgotten) {
            // Assume that this is the expected store of unknown name. If a `backup follow` of release 0.6 still runs,
            // its next report recreates that record.
            self.by_name.remove("");
            if self.by_name.len() >= STORES_MAX {
                self.by_name.retain(|_, store| !store.is_forgotten);
            }
            if self.by_name.len() >= STORES_MAX {
                return Err(TooManyStores);
            }
        }
        let store = self.by_name.entry(report.name.clone()).or_default();
        store.adopt(&report.terms);
        if report.terms == store.record.terms {
            // Keep other reporters' recent faults, so that a healthy process doesn't mask a failing process.
            store.reporters.retain(|_, (id, at_us)| *id != reporter && now_us.abs_diff(*at_us) < REPORT_LIFETIME_US);
            store.reporters.extend(report.faults.keys().map(|kind| (*kind, (reporter, now_us))));
            for (kind, fault) in store.record.faults.iter().filter(|(kind, _)| store.reporters.contains_key(kind)) {
                report.faults.entry(*kind).or_insert_with(|| fault.clone());
            }
            report.span.into_iter().for_each(|span| store.record.extend(span));
            store.record = StoreRecord { span: store.record.span, ..report };
            let reported_us = age.map(|age| now_us.saturating_sub(age.as_micros().try_into().unwrap_or(i64::MAX)));
            // Keep the later time, because this reporter may lag behind another. Discard a time in the future, which
            // was recorded before the clock was set back.
            store.complete_us = store.complete_us.filter(|known_us| *known_us <= now_us).max(reported_us);
            store.is_forgotten = false;
        }
        Ok(())
    }

    /// Adopts the terms of `amended` if its store is known and they are greater than the recorded terms.
    pub fn amend(&mut self, amended: &StoreRecord) {
        if let Some(store) = self.by_name.get_mut(&amended.name) {
            store.adopt(&amended.terms);
        }
    }

    /// Stops expecting a backup in the store `name`, or in any store if `None`. A `backup follow` that still runs
    /// starts over.
    pub fn forget(&mut self, name: Option<&str>) {
        for (name, store) in self.by_name.iter_mut().filter(|(known, _)| name.is_none_or(|name| name == *known)) {
            let Terms { revision, failed_verification, .. } = store.record.terms.clone();
            let terms = Terms { revision: revision.saturating_add(1), failed_verification, ..Terms::default() };
            let record = StoreRecord { name: name.clone(), terms, ..StoreRecord::default() };
            *store = RememberedStore { record, is_forgotten: true, ..RememberedStore::default() };
        }
    }
}

impl RememberedStore {
    fn adopt(&mut self, terms: &Terms) {
        let is_other_history = terms.history != self.record.terms.history;
        if self.record.adopt(terms) && is_other_history {
            self.complete_us = None;
        }
    }

    /// Returns the time since the store last held all acknowledged writes, or `None` if it never has.
    #[must_use]
    pub fn age(&self, now_us: i64) -> Option<Duration> {
        self.complete_us.map(|complete_us| Duration::from_micros(now_us.abs_diff(complete_us)))
    }

    /// Returns a message for each of the store's faults. `status`, the console and the metrics show exactly these
    /// faults.
    #[must_use]
    pub fn faults(&self, now_us: i64) -> BTreeMap<FaultKind, String> {
        let StoreRecord { name, terms, interval, faults, .. } = &self.record;
        let mut faults = BTreeMap::from_iter(faults.iter().map(|(kind, fault)| (*kind, fault.message.clone())));
        if let Some((_, why)) = &terms.failed_verification {
            faults.insert(FaultKind::Verify, format!("the last `replicator backup verify` has failed: {why}"));
        }
        let behind = match self.age(now_us) {
            None => "this cluster has no backup yet",
            Some(age) if age >= interval.saturating_add(DELAY_MAX) => "the backup has stopped, or can't keep up",
            Some(_) => return faults,
        };
        let advice = if name.is_empty() {
            "see whether `replicator backup follow` runs. If a newer one has replaced that of release 0.6, run \
             `replicator backup forget ''`"
        } else {
            "see whether `replicator backup follow` runs, and what it prints. If this cluster isn't to use the store, \
             run `replicator backup forget STORE`"
        };
        faults.insert(FaultKind::Behind, format!("{behind}; {advice}"));
        faults
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(name: &str, revision: u64) -> StoreRecord {
        StoreRecord { name: name.into(), terms: Terms { revision, ..Terms::default() }, ..StoreRecord::default() }
    }

    fn faulty(stores: &BackupStores, now_s: i64) -> Vec<&str> {
        let faulty = stores.expected().filter(|store| !store.faults(now_s * 1_000_000).is_empty());
        faulty.map(|store| store.record.name.as_str()).collect()
    }

    #[test]
    fn each_store_ages_by_itself_and_by_its_interval() {
        let mut stores = BackupStores::expecting(None);
        assert_eq!(faulty(&stores, 0), [""]);
        let slow = StoreRecord { interval: Duration::from_mins(10), ..record("slow", 1) };
        for report in [record("dead", 1), slow] {
            stores.report(1, report, Some(Duration::ZERO), 0).unwrap();
        }
        stores.report(1, record("", 0), Some(Duration::ZERO), 800_000_000).unwrap();
        assert_eq!(faulty(&stores, 800), ["dead"]);
        assert_eq!(faulty(&stores, 900), ["dead", "slow"]);
    }

    #[test]
    fn working_command_hides_the_fault_of_a_second_one_only_when_that_has_ended() {
        let (mut stores, fault) = (BackupStores::default(), StoreFault { message: String::new(), consent: None });
        stores.report(1, StoreRecord { faults: [(FaultKind::Loss, fault)].into(), ..record("a", 1) }, None, 0).unwrap();
        for (now_s, expected) in [(1, &["a"][..]), (2, &["a"]), (3, &[])] {
            stores.report(2, record("a", 1), Some(Duration::ZERO), now_s * 1_000_000).unwrap();
            assert_eq!(faulty(&stores, now_s), expected);
        }
    }

    #[test]
    fn late_report_of_a_forgotten_store_leaves_the_unnamed_store_expected() {
        let mut stores = BackupStores::default();
        stores.report(1, record("a", 3), None, 0).unwrap();
        stores.forget(Some("a"));
        stores.report(2, record("", 0), None, 0).unwrap();
        stores.report(1, record("a", 3), None, 0).unwrap();
        assert_eq!(faulty(&stores, 0), [""]);
    }

    #[test]
    fn late_report_does_not_bring_a_forgotten_store_back() {
        let mut stores = BackupStores::default();
        ["a", "b"].into_iter().for_each(|name| stores.report(1, record(name, 3), None, 0).unwrap());
        stores.forget(Some("a"));
        stores.report(1, record("a", 3), None, 0).unwrap();
        assert_eq!(faulty(&stores, 0), ["b"]);
        stores.report(1, record("a", 4), None, 0).unwrap();
        assert_eq!(faulty(&stores, 0), ["a", "b"]);
    }
}
