//! Finds the repeating timers that a swap ends, in the snapshots of two versions of a service.
//! `statemachine/service/src/timers.rs` defines their format.

use std::collections::{BTreeMap, HashSet};

use super::{Loss, LossKind, Packed, packed::Token};

/// Counts by method the repeating timers that are in `old` and not in `new`. Leaves out timers that only the old
/// version's code has scheduled: they follow the code.
pub(super) fn ended((old, new): (Packed<'_>, Packed<'_>)) -> impl Iterator<Item = Loss> {
    let is_set_by_call = |details| {
        field(details, "every_us").is_some_and(|period| period.token() != Token::Integer(0))
            && field(details, "owner").and_then(Packed::name) != Some("Code")
    };
    let mut numbers: HashSet<Packed<'_>> =
        entries(old, "details").filter(|(_, details)| is_set_by_call(*details)).map(|(number, _)| number).collect();
    for (number, _) in entries(new, "details") {
        numbers.remove(&number);
    }
    let mut counts = BTreeMap::<String, u64>::new();
    for (id, call) in entries(old, "calls") {
        if field(id, "number").is_some_and(|number| numbers.contains(&number)) {
            // A call is JSON, such as `{"clean":{"lot":7}}`.
            *counts.entry(call.to_text().split('"').nth(1).unwrap_or_default().to_owned()).or_default() += 1;
        }
    }
    counts.into_iter().map(|(what, count)| Loss { what, kind: LossKind::Timers, count, moved_to: None })
}

fn field<'a>(value: Packed<'a>, name: &str) -> Option<Packed<'a>> {
    value.fields().find(|(key, _)| key.token() == Token::Text(name.as_bytes())).map(|(_, value)| value)
}

/// Returns the entries of the map in the field `name` of `timers`.
fn entries<'a>(timers: Packed<'a>, name: &str) -> impl Iterator<Item = (Packed<'a>, Packed<'a>)> + use<'a> {
    field(timers, name).into_iter().flat_map(Packed::fields)
}
