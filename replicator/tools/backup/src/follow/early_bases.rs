//! Joins a base to a history that has begun after it.
//!
//! Two followers may both find a store empty. The quicker one stores a base at entry 40, say, and the log after that.
//! Then the slower one's base arrives, which is at entry 12. The entries 13 to 40 would now look lost, so whoever sees
//! the early base stores them.

use super::{
    Job, Offers, Tail,
    reading::{Reading, read_from_any},
};
use crate::{
    Catalog,
    names::{Gap, ObjectName},
};

/// Stores the log between the bases up to the entry `beginning`, where it doesn't reach the later one, and adds it to
/// `catalog`. Stores a gap where no replica has the entries any more.
pub(super) async fn join_early_bases(
    job: &Job,
    catalog: &mut Catalog,
    offers: &Offers,
    beginning: u64,
) -> anyhow::Result<()> {
    for pair in catalog.complete_bases().windows(2).rev() {
        let (early, next) = (pair[0], pair[1]);
        if next.index > beginning || catalog.ranges().any(|(first, last)| first <= next.index && next.index <= last) {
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
