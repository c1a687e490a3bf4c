//! The cluster's records of its backup stores. A *store* is the bucket or directory of a continuous backup.
//!
//! A store can't reveal its own data loss: the mount point of a missing disk looks like a new store. So each replica
//! keeps a [`StoreRecord`], against which `replicator backup follow` checks the store. For example, if the record says
//! that the backup reaches entry 900 and the store is empty, `follow` writes nothing and reports a fault.
//!
//! The records aren't replicated through the log, because each upload would then append an entry, which would trigger
//! another upload. Instead, `follow` reads the greatest [`Terms`] of any replica every second, and sends them to all
//! replicas, so new and restarted replicas soon converge.

mod record;
mod verification;

use std::{collections::BTreeMap, time::Duration};

use replicator_storage::NodeDir;
use replicator_types::codec::{self, Format};
use serde::{Deserialize, Serialize};

pub use self::{
    record::{Consent, FaultKind, StoreFault, StoreRecord, StoredSpan, Terms},
    verification::{Verification, Verifications},
};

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

/// A backup store's record, and the freshness of its backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RememberedStore {
    pub record: StoreRecord,
    /// When the store last held all acknowledged writes, in microseconds since 1970 by this replica's clock.
    pub complete_us: Option<i64>,
    /// The verification times of the store's current history. `None` if no command has reported any.
    #[serde(skip)]
    pub verification: Option<Verification>,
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
    /// Reads the records in a data directory. Unreadable records count as missing.
    #[must_use]
    pub fn read(dir: &NodeDir) -> Self {
        let stores: Self = dir.backup_stores().and_then(|encoded| codec::decode(&encoded).ok()).unwrap_or_default();
        stores.with_verifications(&dir.backup_verifications().unwrap_or_default())
    }

    /// Creates the records of a cluster restored from the backup history `source`. They expect a backup in any store,
    /// by a record with an empty name.
    #[must_use]
    pub fn restored_from(source: String) -> Self {
        Self { by_name: [(String::new(), RememberedStore::default())].into(), source: Some(source) }
    }

    /// Returns the verification times, which the encoded form of `self` lacks.
    #[must_use]
    pub fn verifications(&self) -> Verifications {
        let known = self.by_name.iter().filter_map(|(name, store)| Some((name.clone(), store.verification.clone()?)));
        Verifications(known.collect())
    }

    /// Adds the encoded [`Self::verifications`] to decoded records.
    #[must_use]
    pub fn with_verifications(mut self, encoded: &[u8]) -> Self {
        let Verifications(mut known) = codec::decode(encoded).unwrap_or_default();
        for (name, store) in &mut self.by_name {
            store.verification = known.remove(name).filter(|it| store.record.terms.has_history(&it.history));
        }
        self
    }

    /// Merges the verification times that `backup follow` relays for the store `name`.
    pub fn relay_verification(&mut self, name: &str, relayed: &Verifications, now_us: i64) {
        if let Some((store, relayed)) = self.by_name.get_mut(name).zip(relayed.0.get(name)) {
            store.merge_verification(relayed, now_us);
        }
    }

    /// Records that `backup verify` has just passed for the store and history of `verified`.
    pub fn record_pass(&mut self, verified: &StoreRecord, now_us: i64) {
        if let Some((store, (history, _))) = self.by_name.get_mut(&verified.name).zip(verified.terms.history.clone()) {
            let pass = Verification { history, expected_since_us: None, passed_us: Some(now_us) };
            store.merge_verification(&pass, now_us);
        }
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
        if self.by_name.get(&report.name).is_some_and(|store| report.terms < store.record.terms) {
            return Ok(());
        }
        if self.by_name.get(&report.name).is_none_or(|store| store.is_forgotten) {
            // Any store meets the expectation of a restored cluster.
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
            (self.complete_us, self.verification) = (None, None);
        }
    }

    fn merge_verification(&mut self, reported: &Verification, now_us: i64) {
        if self.record.terms.has_history(&reported.history) {
            let known = self.verification.take().unwrap_or_default().without_future(now_us);
            self.verification = Some(reported.clone().without_future(now_us).merge(&known));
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
        if self.verification.as_ref().and_then(Verification::due_us).is_some_and(|due_us| due_us < now_us) {
            let message = "no `replicator backup verify` with --endpoints has passed for over a week";
            faults.insert(FaultKind::Unverified, message.to_owned());
        }
        let behind = match self.age(now_us) {
            None => "this cluster has no backup yet",
            Some(age) if age >= interval.saturating_add(DELAY_MAX) => "the backup has stopped, or can't keep up",
            Some(_) => return faults,
        };
        let advice = if name.is_empty() {
            "see whether `replicator backup follow` runs. If this cluster needs no backup, run \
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
    use super::{verification::UNVERIFIED_MAX, *};

    fn record(name: &str, revision: u64) -> StoreRecord {
        StoreRecord { name: name.into(), terms: Terms { revision, ..Terms::default() }, ..StoreRecord::default() }
    }

    fn faulty(stores: &BackupStores, now_s: i64) -> Vec<&str> {
        let faulty = stores.expected().filter(|store| !store.faults(now_s * 1_000_000).is_empty());
        faulty.map(|store| store.record.name.as_str()).collect()
    }

    #[test]
    fn each_store_ages_by_itself_and_by_its_interval() {
        let mut stores = BackupStores::restored_from("old".into());
        assert_eq!(faulty(&stores, 0), [""]);
        let slow = StoreRecord { interval: Duration::from_mins(10), ..record("slow", 1) };
        for report in [record("dead", 1), slow] {
            stores.report(1, report, Some(Duration::ZERO), 0).unwrap();
        }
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
    fn verification_is_expected_only_for_the_current_history() {
        let of = |revision, history: &str| {
            let mut record = record("a", revision);
            record.terms.history = Some((history.to_owned(), replicator_types::Lineage(1)));
            record
        };
        let due_us = |stores: &BackupStores| stores.get("a").unwrap().verification.as_ref()?.due_us();
        let (mut stores, max_us) = (BackupStores::default(), UNVERIFIED_MAX.as_micros() as i64);
        let expected = Verification { history: "old".into(), expected_since_us: Some(5), passed_us: None };
        let relayed = Verifications([("a".to_owned(), expected)].into());
        stores.report(1, of(1, "old"), None, 0).unwrap();
        stores.relay_verification("a", &relayed, 5);
        assert_eq!(due_us(&stores), Some(5 + max_us));
        let is_overdue = |now_us| stores.get("a").unwrap().faults(now_us).contains_key(&FaultKind::Unverified);
        assert_eq!((is_overdue(5 + max_us), is_overdue(6 + max_us)), (false, true));
        stores.record_pass(&of(1, "old"), 10 * max_us);
        stores.record_pass(&of(1, "old"), 7);
        stores.relay_verification("a", &relayed, 8);
        assert_eq!(due_us(&stores), Some(7 + max_us), "the pass by a wrong clock is dropped");

        let decoded: BackupStores = codec::decode(&codec::encode(&stores)).unwrap();
        assert_eq!(due_us(&decoded.with_verifications(&codec::encode(&stores.verifications()))), Some(7 + max_us));
        stores.report(1, of(2, "new"), None, 9).unwrap();
        stores.record_pass(&of(1, "old"), 9);
        assert_eq!(stores.verifications(), Verifications::default());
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
