//! Fills in the log between a late-arriving, older base snapshot and the start of its history.
//!
//! Two backup processes may both find a store empty. Say the faster process stores a base at index 40 and the log after
//! it. Then the slower process's base arrives, at index 12. Entries 13 to 40 would now look lost, so any process that
//! sees the early base uploads them.

use super::{
    Job, Offers, Tail,
    reading::{Reading, read_from_any},
};
use crate::{
    Catalog,
    names::{Gap, ObjectName},
};

/// Uploads the missing log between consecutive base snapshots up to index `beginning`, and updates `catalog`. Writes a
/// gap marker if all replicas have purged the entries.
pub(super) async fn join_early_bases(
    job: &Job,
    catalog: &mut Catalog,
    offers: &Offers,
    beginning: u64,
) -> anyhow::Result<()> {
    for pair in catalog.complete_bases().windows(2).rev() {
        let (early, next) = (pair[0], pair[1]);
        let is_joined = || catalog.ranges().any(|(first, last)| first <= next.index && next.index <= last);
        if next.index > beginning || next.index == early.index || is_joined() {
            continue;
        }
        let mut tail = Tail::at_base(catalog.history, early);
        while tail.end.log_index < next.index {
            match read_from_any(offers, &tail).await? {
                Reading::Entries(new) if !new.piece.entries.is_empty() => {
                    tail.append(&job.store, new.name, new.piece).await?;
                }
                Reading::Purged => {
                    let gap = Gap { first: tail.end.log_index + 1, last: next.index };
                    job.store.put(catalog.history, ObjectName::Gap(gap), &[]).await?;
                    break;
                }
                _ => break,
            }
        }
        catalog.refresh(&job.store, early.index).await?;
    }
    Ok(())
}
