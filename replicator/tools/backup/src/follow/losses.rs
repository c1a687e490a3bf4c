//! Detects data loss: states that were backed up and must be retained, but can no longer be restored.
//!
//! A loss is at the end, in the middle or at the start. For example, with base snapshots at indexes 10 and 50, deleting
//! the piece with entries 21 to 25 leaves a *hole* from 21 to 50. If the operator accepts the loss, a gap marker
//! records it.

use std::time::Duration;

use replicator_node::backup_stores::{Consent, Terms};

use super::pruning::before;
use crate::{Catalog, Moment, Span};

/// Maximum number of unrestorable index ranges in one fault, because every report to the replicas includes them all.
const HOLES_MAX: usize = 100;

/// Finds the newest states that `terms` require but the restorable `spans` lack. `last` is the newest state ever
/// stored. Returns the fault's message, and the consent with which an operator can accept the loss.
pub(super) fn find_loss(
    catalog: &Catalog,
    spans: &[Span],
    terms: &Terms,
    last: Moment,
    now_us: i64,
) -> Option<(String, Option<Consent>)> {
    if spans.iter().all(|span| span.last.log_index < last.log_index) {
        return Some((describe_lost_end(last), None));
    }
    let kept_since_us = before(now_us, terms.keep.unwrap_or(Duration::MAX));
    let is_demanded_before =
        |next: Moment| terms.first_index.is_some_and(|first| first < next.log_index) && next.time_us > kept_since_us;
    let is_hole = |end: Moment, next: Moment| {
        let is_gap = catalog.gaps.iter().any(|gap| gap.first <= end.log_index + 1 && gap.last >= next.log_index);
        // Without the entry at a base's index, nothing proves that the preceding state lasted until the base's
        // timestamp.
        let is_linked = || catalog.ranges().any(|(first, last)| (first..=last).contains(&next.log_index));
        let lacks_entries = end.log_index + 1 < next.log_index || end.log_index < next.log_index && !is_linked();
        lacks_entries && end.log_index < last.log_index && !is_gap
    };
    let breaks = spans.windows(2).map(|pair| (pair[0].last, pair[1].first));
    let holes = breaks.rev().filter(|(end, next)| is_hole(*end, *next) && is_demanded_before(*next));
    let holes = Vec::from_iter(holes.take(HOLES_MAX));
    let (consent, what) = match holes.split_first() {
        Some(((end, next), earlier)) => {
            let more = if earlier.is_empty() { "" } else { ", nor earlier ones that `replicator backup list` shows" };
            let holes = holes.iter().map(|(end, next)| (end.log_index + 1, next.log_index)).collect();
            (Consent::Holes(holes), format!("the store can no longer restore the times between {end} and {next}{more}"))
        }
        None => {
            let first = Some(spans.first()?.first).filter(|first| is_demanded_before(*first))?;
            let advice =
                "If a lifecycle rule has taken them, give `follow` a shorter --keep than the rule, and --no-prune";
            let what = format!("the store can no longer restore the times before {first}. {advice}");
            (Consent::BeginAt(first.log_index), what)
        }
    };
    let message = format!("{what}. Put the objects back, or give these times up with `replicator backup accept`");
    Some((message, Some(consent)))
}

/// Formats the fault message for a store that no longer reaches `last`, the newest state ever stored.
pub(super) fn describe_lost_end(last: Moment) -> String {
    format!("the store has lost its newest state, of {last}; `follow` stores again what the nodes still have")
}
