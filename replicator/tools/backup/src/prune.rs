//! Deletes the objects that no state within the retention period needs.
//!
//! A history starts at its oldest complete base snapshot, so bases are deleted first. Readers then see no missing
//! objects while the rest is deleted, or if pruning is interrupted.

use crate::{
    BackupError, Catalog, HistoryId, Moment, Store,
    label::Label,
    names::{BaseName, ObjectName},
};

/// Prunes a history, keeping all states since `since_us` restorable. Returns the new oldest state, if it has changed.
///
/// If no base has expired, the long list of log pieces is scanned only if `sweeps_log`, to finish an interrupted prune.
pub(crate) async fn prune(
    store: &Store,
    history: HistoryId,
    since_us: i64,
    sweeps_log: bool,
) -> Result<Option<Moment>, BackupError> {
    let catalog = Catalog::without_log(store, history).await?;
    let mut copies = catalog.complete_bases();
    let Some(mut base) = copies.iter().copied().rfind(|base| base.time_us <= since_us) else { return Ok(None) };
    // An idle cluster has several bases of one state. Keep the intact copy that was uploaded last.
    copies.retain(|copy| copy.index == base.index);
    let has_older = catalog.bases.keys().any(|older| older.index < base.index);
    if has_older || copies.len() > 1 {
        // Verify the base first: if it is corrupt, the retained states depend on the older objects.
        match BaseName::find_intact(&copies, store, history).await? {
            Some(intact) => base = intact,
            None => base.check(store, history).await?,
        }
        let is_spare = move |name| matches!(name, ObjectName::Part(copy, _) if copy != base && copies.contains(&copy));
        store.delete(history, "base", move |name| ObjectName::parse(name).is_some_and(&is_spare)).await?;
    }
    if has_older || sweeps_log {
        delete_before(store, history, base.index).await?;
    }
    // Keep old labels for `--keep` too, because Object Lock may forbid deleting them earlier.
    let newest = Label::read(store, history).await?;
    let is_old = move |label: Label| Some(label) < newest && label.written_us <= since_us;
    store.delete(history, "label", move |name| Label::parse(name).is_some_and(is_old)).await?;
    Ok(has_older.then_some(base.moment()))
}

/// Deletes a whole history. Labels are deleted last, because a retry needs them to recognise the history as related.
pub(crate) async fn delete_history(store: &Store, history: HistoryId) -> Result<(), BackupError> {
    delete_before(store, history, u64::MAX).await?;
    store.delete(history, "label", |name| Label::parse(name).is_some()).await?;
    store.remove_folder(history).await
}

/// Deletes the objects that aren't needed to restore from the base snapshot at `first_index` or later.
async fn delete_before(store: &Store, history: HistoryId, first_index: u64) -> Result<(), BackupError> {
    let is_old = move |name: &str| ObjectName::parse(name).is_some_and(|name| name.needed_until() < first_index);
    for kind in ["base", "log", "gap"] {
        store.delete(history, kind, is_old).await?;
    }
    Ok(())
}
