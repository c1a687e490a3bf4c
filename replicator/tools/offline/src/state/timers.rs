//! Finds the timers whose work a swap loses: the repeating timers that it ends, and the timers whose method or
//! arguments the new version lacks. `statemachine/service/src/timers.rs` defines the timers' format in a snapshot.

use std::collections::{BTreeMap, HashSet, btree_map};

use replicator_machine::{Machine, QueryOutcome, RequestResult};
use replicator_types::User;
use serde_json::{Value, json};

use super::{Loss, LossKind, ModuleState, Packed, packed::Token};
use crate::OfflineError;

/// The privileged user that may list a service's timers.
pub const TIMERS_USER: &str = "operator:timers";

/// After a swap, counts by method the timers that the new module would reject, or run without some fields of their
/// arguments. `machine` runs the new module, and `kept` is its snapshot.
///
/// A module with timers that was built with release 0.8 reports none.
pub(crate) fn find_unknown_timers(kept: &ModuleState, machine: &mut Machine) -> Result<Vec<Loss>, OfflineError> {
    let info = kept.module.info();
    // A service without any timer method keeps the timers, but is never called for them.
    if !info.wants_timers() {
        let timers = kept.stream.service_timers().filter(|_| !info.wants_ticks());
        let calls = timers.into_iter().flat_map(|timers| entries(timers, "calls")).map(|(_, call)| call);
        return Ok(to_losses(LossKind::UnknownTimers, count_methods(calls)).collect());
    }
    let user = User::try_from(TIMERS_USER.to_owned()).expect("the name is short");
    let (mut counts, mut next) = (BTreeMap::<String, u64>::new(), Some(0));
    while let Some(skip) = next {
        let query = json!({ "$check_timers": { "skip": skip } }).to_string();
        let outcome = machine.query_as(Some(&user), None, query.as_bytes()).map_err(OfflineError::Query)?;
        let QueryOutcome::Answered { result: RequestResult::Reply(reply), .. } = outcome else { break };
        let check: Value = serde_json::from_slice(&reply).unwrap_or_default();
        for (method, count) in check["ok"]["unknown"].as_object().into_iter().flatten() {
            *counts.entry(method.clone()).or_default() += count.as_u64().unwrap_or(0);
        }
        next = check["ok"]["next"].as_u64().filter(|next| *next > skip);
    }
    Ok(to_losses(LossKind::UnknownTimers, counts.into_iter()).collect())
}

/// Leaves out the SDK's own timers, whose methods begin with `$`. The check of workflow runs covers their work.
fn to_losses(kind: LossKind, counts: impl Iterator<Item = (String, u64)>) -> impl Iterator<Item = Loss> {
    counts.filter(|(method, _)| !method.starts_with('$')).map(move |(what, count)| Loss {
        what,
        kind,
        count,
        moved_to: None,
    })
}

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
    let has_ended = |id| field(id, "number").is_some_and(|number| numbers.contains(&number));
    let calls = entries(old, "calls").filter(|(id, _)| has_ended(*id)).map(|(_, call)| call);
    to_losses(LossKind::Timers, count_methods(calls))
}

fn count_methods<'a>(calls: impl Iterator<Item = Packed<'a>>) -> btree_map::IntoIter<String, u64> {
    let mut counts = BTreeMap::<String, u64>::new();
    for call in calls {
        // A call is JSON, such as `{"clean":{"lot":7}}`.
        *counts.entry(call.to_text().split('"').nth(1).unwrap_or_default().to_owned()).or_default() += 1;
    }
    counts.into_iter()
}

fn field<'a>(value: Packed<'a>, name: &str) -> Option<Packed<'a>> {
    value.fields().find(|(key, _)| key.token() == Token::Text(name.as_bytes())).map(|(_, value)| value)
}

/// Returns the entries of the map in the field `name` of `timers`.
fn entries<'a>(timers: Packed<'a>, name: &str) -> impl Iterator<Item = (Packed<'a>, Packed<'a>)> + use<'a> {
    field(timers, name).into_iter().flat_map(Packed::fields)
}
