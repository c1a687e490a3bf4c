//! Deletes what no kept time needs: everything before the newest base that is old enough.
//!
//! A gap first says that the older entries are absent on purpose, so a reader finds no fault while they go. The older
//! gaps go last, and so show the next attempt that an interrupted one has left something.

use crate::{
    BackupError, Catalog, HistoryId, Moment, Store,
    names::{Gap, ObjectName},
};

/// Prunes a history so that all states since `since_us` stay. Returns its new beginning, if that has moved.
///
/// Otherwise the long list of pieces is read only with `sweeps_log`. A writer that was stalled may have added an old one.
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
    if catalog.names().all(|name| name.needed_until() >= base.index) {
        if sweeps_log {
            store.delete_before(history, "log", base.index).await?;
        }
        return Ok(None);
    }
    // If this base is damaged, the older objects are the only way to the kept states.
    base.check(store, history).await?;
    let gap = ObjectName::Gap(Gap { first: 0, last: base.index });
    let is_announced = store.put(history, gap, &[]).await.is_ok();
    for kind in ["base", "log"] {
        store.delete_before(history, kind, base.index).await?;
    }
    if !is_announced {
        store.put(history, gap, &[]).await?; // A full store has room only now.
    }
    store.delete_before(history, "gap", base.index).await?;
    Ok(Some(base.moment()))
}
