//! Formats the health of the backup stores, as the replicas report it, for `status` and the console.

use std::{cmp::Reverse, collections::BTreeMap};

use replicator_proto::replicator::v1::{BackupStore, StatusResponse};

use crate::output::{count, escape, utc};

/// Merges the replicas' reports, and returns the most recent report for each backup store.
pub(crate) fn stores<'a>(statuses: impl Iterator<Item = &'a StatusResponse>) -> Vec<BackupStore> {
    let statuses = Vec::from_iter(statuses);
    let mut all = Vec::from_iter(statuses.iter().flat_map(|status| status.backup_stores.clone()));
    if all.is_empty() {
        // Nodes of release 0.6 report only the backup's age.
        let ages = statuses.iter().filter_map(|status| status.backup).map(|backup| backup.age_ms);
        all.extend(ages.map(|age_ms| BackupStore { age_ms, ..BackupStore::default() }));
    }
    all.sort_by_key(|store| (store.revision, store.age_ms.map(Reverse), store.faults.len()));
    BTreeMap::from_iter(all.into_iter().map(|store| (store.name.clone(), store))).into_values().collect()
}

/// Returns the lines for `status`: the age of the stalest backup, each store's restorable time range, and each fault.
pub(crate) fn lines(stores: &[BackupStore]) -> Vec<String> {
    let Some(oldest) = stores.iter().min_by_key(|store| store.age_ms.map(Reverse)) else { return Vec::new() };
    let faults = Vec::from_iter(faults(stores).map(|fault| format!("  fault: {}", escape(&fault))));
    let warning = if faults.is_empty() { String::new() } else { format!(", with {}", count(faults.len(), "fault")) };
    let spans = stores.iter().filter_map(|store| {
        let (first, last) = (utc(store.first_time_us?), utc(store.last_time_us?));
        let gaps = if store.gaps == 0 { String::new() } else { format!(", {}", count(store.gaps as usize, "gap")) };
        let age = if stores.len() == 1 { String::new() } else { format!(", {}", describe_age(store)) };
        Some(format!("  {}: {first} to {last}{gaps}{age}", escape(&store.name)))
    });
    [format!("backup: {}{warning}", describe_age(oldest))].into_iter().chain(spans).chain(faults).collect()
}

/// Returns the messages of all faults, each with the name of its store.
pub(crate) fn faults(stores: &[BackupStore]) -> impl Iterator<Item = String> {
    stores.iter().flat_map(|store| {
        let place = if store.name.is_empty() { String::new() } else { format!("backup in {}: ", store.name) };
        store.faults.iter().map(move |fault| format!("{place}{}", fault.message))
    })
}

fn describe_age(store: &BackupStore) -> String {
    match store.age_ms.map(|ms| ms / 1_000) {
        None => "not complete yet".to_owned(),
        Some(seconds @ ..300) => format!("{seconds} s old"),
        Some(seconds) => format!("{} min old", seconds / 60),
    }
}
