//! Deletes what no kept time needs.
//!
//! A history begins at its oldest whole base, so bases go first. A reader then finds no fault while the other objects
//! go, or if pruning is interrupted.

use crate::{BackupError, Catalog, HistoryId, Moment, Store, label::Label, names::ObjectName};

/// Prunes a history so that all states since `since_us` stay. Returns its new beginning, if that has moved.
///
/// Otherwise the long list of pieces is read only with `sweeps_log`, for what an interrupted attempt has left.
pub(crate) async fn prune(
    store: &Store,
    history: HistoryId,
    since_us: i64,
    sweeps_log: bool,
) -> Result<Option<Moment>, BackupError> {
    let catalog = Catalog::without_log(store, history).await?;
    let Some(base) = catalog.complete_bases().into_iter().rfind(|base| base.time_us <= since_us) else {
        return Ok(None);
    };
    let has_older = catalog.bases.keys().any(|older| older.index < base.index);
    if has_older {
        // If this base is damaged, the older objects are the only way to the kept states.
        base.check(store, history).await?;
    }
    if has_older || sweeps_log {
        delete_before(store, history, base.index).await?;
    }
    // A label stays for `--keep` like any other object, as a bucket may lock it for that long.
    let newest = Label::read(store, history).await?;
    let is_old = move |label: Label| Some(label) < newest && label.written_us <= since_us;
    store.delete(history, "label", move |name| Label::parse(name).is_some_and(is_old)).await?;
    Ok(has_older.then_some(base.moment()))
}

/// Deletes a whole history. The labels go last, as they show the next attempt whose the other objects are.
pub(crate) async fn delete_history(store: &Store, history: HistoryId) -> Result<(), BackupError> {
    delete_before(store, history, u64::MAX).await?;
    store.delete(history, "label", |name| Label::parse(name).is_some()).await?;
    store.remove_folder(history).await
}

/// Deletes the objects that no state from the base at `first_index` on needs.
async fn delete_before(store: &Store, history: HistoryId, first_index: u64) -> Result<(), BackupError> {
    let is_old = move |name: &str| ObjectName::parse(name).is_some_and(|name| name.needed_until() < first_index);
    for kind in ["base", "log", "gap"] {
        store.delete(history, kind, is_old).await?;
    }
    Ok(())
}
