//! Deletes what no kept time needs: everything before the newest base that is old enough.
//!
//! A gap first says that the older entries are absent on purpose, so a reader finds no fault while they go. The older
//! gaps go last, and so show the next attempt that an interrupted one has left something.

use futures::{TryStreamExt as _, future::ready};

use crate::{
    BackupError, Catalog, HistoryId, Moment, Store,
    names::{Gap, ObjectName},
};

/// Prunes a history so that all states since `since_us` stay. Returns its new beginning, if anything was deleted.
pub(crate) async fn prune(store: &Store, history: HistoryId, since_us: i64) -> Result<Option<Moment>, BackupError> {
    let catalog = Catalog::without_log(store, history).await?;
    let Some(base) = catalog.complete_bases().into_iter().rfind(|base| base.time_us <= since_us) else {
        return Ok(None);
    };
    if catalog.names().all(|name| name.needed_until() >= base.index) {
        return Ok(None);
    }
    // If this base is damaged, the older objects are the only way to the kept states.
    base.get_parts(store, history, 1).try_for_each(|_| ready(Ok(()))).await?;
    store.put(history, ObjectName::Gap(Gap { first: 0, last: base.index }), &[]).await?;
    for kind in ["base", "log", "gap"] {
        store.delete_before(history, kind, base.index).await?;
    }
    Ok(Some(base.moment()))
}
