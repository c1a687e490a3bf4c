//! Finds the timers whose work a swap loses: the repeating timers that it ends, and the timers that the new version
//! can't read whole. `statemachine/service/src/timers.rs` defines the timers' format in a snapshot.

use std::collections::{BTreeMap, HashSet, btree_map};

use replicator_machine::{Machine, QueryOutcome, RequestResult};
use replicator_types::User;
use serde_json::{Value, json};

use super::{Loss, LossKind, ModuleState, Packed, packed::Token};
use crate::OfflineError;

/// The privileged user that may list a service's timers.
pub const TIMERS_USER: &str = "operator:timers";

/// The timers whose calls a module can't read, or reads without some of their values: the method of each, by timer number.
pub(crate) struct UnknownTimers(BTreeMap<u64, String>);

impl UnknownTimers {
    /// Checks the module that `machine` runs, whose snapshot is `state`. A module with timers that was built with
    /// release 0.8 reports none.
    pub(crate) fn find(state: &ModuleState, machine: &mut Machine) -> Result<Self, OfflineError> {
        let (info, mut methods) = (state.module.info(), BTreeMap::new());
        // A service without any timer method keeps the timers, but is never called for them.
        if !info.wants_timers() {
            let timers = state.stream.service_timers().filter(|_| !info.wants_ticks());
            for (id, call) in timers.into_iter().flat_map(|timers| entries(timers, "calls")) {
                if let Some(Token::Integer(number)) = field(id, "number").map(|number| number.token()) {
                    methods.insert(number as u64, method_of(call));
                }
            }
            return Ok(Self(methods));
        }
        let user = User::try_from(TIMERS_USER.to_owned()).expect("the name is short");
        let mut next = Some(0);
        while let Some(skip) = next {
            let query = json!({ "$check_timers": { "skip": skip } }).to_string();
            let outcome = machine.query_as(Some(&user), None, query.as_bytes()).map_err(OfflineError::Query)?;
            let QueryOutcome::Answered { result: RequestResult::Reply(reply), .. } = outcome else { break };
            let check: Value = serde_json::from_slice(&reply).unwrap_or_default();
            for (method, numbers) in check["ok"]["unknown"].as_object().into_iter().flatten() {
                let numbers = numbers.as_array().into_iter().flatten().filter_map(Value::as_u64);
                methods.extend(numbers.map(|number| (number, method.clone())));
            }
            next = check["ok"]["next"].as_u64().filter(|next| *next > skip);
        }
        Ok(Self(methods))
    }

    /// Counts the timers by method. Leaves out the timers that the module `before` the swap couldn't read either.
    pub(crate) fn into_losses(self, before: &Self) -> Vec<Loss> {
        let broken = self.0.into_iter().filter(|(number, _)| !before.0.contains_key(number));
        to_losses(LossKind::UnknownTimers, count_methods(broken.map(|(_, method)| method))).collect()
    }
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
    let methods = entries(old, "calls").filter(|(id, _)| has_ended(*id)).map(|(_, call)| method_of(call));
    to_losses(LossKind::Timers, count_methods(methods))
}

fn count_methods(methods: impl Iterator<Item = String>) -> btree_map::IntoIter<String, u64> {
    let mut counts = BTreeMap::<String, u64>::new();
    for method in methods {
        *counts.entry(method).or_default() += 1;
    }
    counts.into_iter()
}

/// Returns the method of a call, which is JSON such as `{"clean":{"lot":7}}`.
fn method_of(call: Packed<'_>) -> String {
    call.to_text().split('"').nth(1).unwrap_or_default().to_owned()
}

fn field<'a>(value: Packed<'a>, name: &str) -> Option<Packed<'a>> {
    value.fields().find(|(key, _)| key.token() == Token::Text(name.as_bytes())).map(|(_, value)| value)
}

/// Returns the entries of the map in the field `name` of `timers`.
fn entries<'a>(timers: Packed<'a>, name: &str) -> impl Iterator<Item = (Packed<'a>, Packed<'a>)> + use<'a> {
    field(timers, name).into_iter().flat_map(Packed::fields)
}
