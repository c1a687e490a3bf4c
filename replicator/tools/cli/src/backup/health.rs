//! Formats the health of the backup stores, as the replicas report it, for `status` and the console.

use std::{cmp::Reverse, collections::BTreeMap};

use replicator_node::backup_stores::FaultKind;
use replicator_proto::replicator::v1::{BackupFault, BackupStore, StatusResponse};
use replicator_terminal::exact_utc;

use crate::output::{count, escape, utc};

/// Merges the replicas' reports, and returns the most recent report for each backup store.
pub(crate) fn stores<'a>(statuses: impl Iterator<Item = &'a StatusResponse>) -> Vec<BackupStore> {
    let mut all = Vec::from_iter(statuses.flat_map(|status| status.backup_stores.clone()));
    all.sort_by_key(|store| (store.revision, store.age_ms.map(Reverse), store.faults.len()));
    let mut newest = BTreeMap::from_iter(all.iter().map(|store| (&store.name, store.clone())));
    for store in newest.values_mut() {
        // A replica that was down may have missed the last pass.
        let same = all.iter().filter(|other| other.name == store.name && other.history == store.history);
        store.verification = same.filter_map(|other| other.verification).max_by_key(|it| it.age_ms.map(Reverse));
    }
    newest.into_values().collect()
}

/// Returns the lines for `status`: the age of the stalest backup, each store's restorable time range and last
/// verification, and each fault.
pub(crate) fn lines<'a>(statuses: impl Iterator<Item = &'a StatusResponse>) -> Vec<String> {
    let statuses = Vec::from_iter(statuses);
    let stores = stores(statuses.iter().copied());
    let Some(oldest) = stores.iter().min_by_key(|store| store.age_ms.map(Reverse)) else {
        return vec![format!("backup: {}", describe_snapshots(&statuses))];
    };
    // An overdue verification is no evidence of damage, so it isn't called a fault.
    let (overdue, faults): (Vec<_>, Vec<_>) = faults(&stores).partition(|it| it.kind == FaultKind::Unverified.name());
    let mut head = format!("backup: {}", describe_age(oldest));
    head.extend((!faults.is_empty()).then(|| format!(", with {}", count(faults.len(), "fault"))));
    head.extend((!overdue.is_empty()).then_some(", verification overdue"));
    let spans = stores.iter().filter_map(|store| {
        let (first, last) = (exact_utc(store.first_time_us?), exact_utc(store.last_time_us?));
        let mut line = format!("  {}: {first} to {last}", escape(&store.name));
        line.extend((store.gaps > 0).then(|| format!(", {}", count(store.gaps as usize, "gap"))));
        line.extend((stores.len() > 1).then(|| format!(", {}", describe_age(store))));
        line.extend(store.verification.map(|verification| match verification.age_ms {
            Some(age_ms) => format!(", verified {} ago", describe_duration(age_ms)),
            None => ", never verified".to_owned(),
        }));
        Some(line)
    });
    let faults = faults.iter().map(|fault| format!("  fault: {}", escape(&fault.message)));
    let overdue = overdue.iter().map(|fault| format!("  overdue: {}", escape(&fault.message)));
    [head].into_iter().chain(spans).chain(faults).chain(overdue).collect()
}

/// Describes the backups of a cluster that has no continuous backup.
fn describe_snapshots(statuses: &[&StatusResponse]) -> String {
    match statuses.iter().filter_map(|status| status.saved_snapshot_time_us).max() {
        None => "unknown".to_owned(),
        // The nodes can't tell a saved snapshot from the base of a forgotten store.
        Some(us @ 1..) => format!("none that is continuous; the state was last saved at {}", utc(us)),
        Some(_) => "none".to_owned(),
    }
}

/// Returns the faults that have distinct messages, and adds the store's name to each message.
pub(crate) fn faults(stores: &[BackupStore]) -> impl Iterator<Item = BackupFault> {
    stores.iter().flat_map(|store| {
        let place = if store.name.is_empty() { String::new() } else { format!("backup in {}: ", store.name) };
        let mut faults = store.faults.clone();
        faults.dedup_by(|one, other| one.message == other.message);
        faults.into_iter().map(move |fault| BackupFault { message: format!("{place}{}", fault.message), ..fault })
    })
}

fn describe_age(store: &BackupStore) -> String {
    store.age_ms.map_or("not complete yet".to_owned(), |age_ms| format!("{} old", describe_duration(age_ms)))
}

fn describe_duration(ms: u64) -> String {
    match ms / 1_000 {
        seconds @ ..300 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use replicator_proto::replicator::v1::BackupVerification;

    use super::*;

    #[test]
    fn cluster_without_a_store_has_a_line_too() {
        let saved = |saved_snapshot_time_us| StatusResponse { saved_snapshot_time_us, ..Default::default() };
        assert_eq!(lines([saved(Some(0))].iter()), ["backup: none"]);
        let expected = "backup: none that is continuous; the state was last saved at 1970-01-01 00:00:00 UTC";
        assert_eq!(lines([saved(Some(0)), saved(Some(1))].iter()), [expected]);
    }

    #[test]
    fn newest_pass_of_any_replica_counts_and_equal_faults_are_shown_once() {
        let status = |verification| {
            let faults =
                ["upload", "base"].map(|kind| BackupFault { kind: kind.into(), message: "full".into() }).into();
            let (first_time_us, last_time_us) = (Some(1), Some(1_500_000));
            let store = BackupStore { first_time_us, last_time_us, faults, verification, ..Default::default() };
            StatusResponse { backup_stores: vec![store], ..Default::default() }
        };
        let passed = status(Some(BackupVerification { age_ms: Some(9_000) }));
        let mut missed = status(Some(BackupVerification { age_ms: None }));
        let shown = lines([passed, missed.clone(), status(None)].iter());
        assert!(shown.len() == 3 && shown[1].ends_with("verified 9 s ago"), "{shown:?}");
        assert!(shown[1].contains("1970-01-01T00:00:00.000001Z to 1970-01-01T00:00:01.500000Z"), "{shown:?}");
        missed.backup_stores[0].faults.push(BackupFault { kind: "unverified".into(), message: "late".into() });
        assert_eq!(lines([missed].iter())[0], "backup: not complete yet, with 1 fault, verification overdue");
    }
}
