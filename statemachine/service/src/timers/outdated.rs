//! Recognises repeated timers that another version of the module has set with other arguments.
//!
//! A repeated timer is identified by its call. Across versions, only the arguments count that both versions have:
//! `{"report":{"shop":7}}` is the same timer as `{"report":{"shop":7,"to":"ann"}}` of a version that has added `to`.
//! The outdated call stays in the state until the service sets the timer again, so a rollback finds it unchanged.

use std::collections::BTreeMap;

use serde_json::Value;

use super::method_of;
use crate::context::json;

/// Maximum number of outdated timers that one call replaces, as its fuel is limited.
const REPLACED_MAX: usize = 1_000;

/// The repeated timers whose calls this version would write differently.
#[derive(Debug, Clone, Default)]
pub(super) struct OutdatedTimers {
    /// The different lists of common arguments.
    common: Vec<Vec<&'static str>>,
    /// The timers' numbers, by three lines: the [`identity`], the number, and the call as this version runs it, if it
    /// can. `Timers` has a map of this type already, and another type would make each module larger.
    timers: BTreeMap<String, u64>,
}

impl OutdatedTimers {
    pub(super) fn is_empty(&self) -> bool {
        self.timers.is_empty()
    }

    /// Adds a timer whose method has the arguments `names` in this version.
    pub(super) fn add(&mut self, number: u64, call: &str, converted: Option<&str>, names: &[&'static str]) {
        let old = arguments(call);
        let common: Vec<&str> = names.iter().copied().filter(|name| old.get(name).is_some()).collect();
        // The converted values have the fields that their types have gained.
        let Some(identity) = identity(method_of(call), &converted.map_or(old, arguments), &common) else { return };
        self.timers.insert(format!("{identity}\n{number:020}\n{}", converted.unwrap_or_default()), number);
        if !self.common.contains(&common) {
            self.common.push(common);
        }
    }

    /// Removes the timers that `call` replaces, and returns their numbers, oldest first. It replaces all that would run
    /// as this call. If the call `is_new`, it also replaces the first timer with its identity.
    pub(super) fn claim(&mut self, call: &str, mut is_new: bool, exists: &dyn Fn(u64) -> bool) -> Vec<u64> {
        let (values, mut claimed) = (arguments(call), Vec::new());
        for identity in self.common.iter().filter_map(|common| identity(method_of(call), &values, common)) {
            let same = self.timers.range(format!("{identity}\n")..format!("{identity}\n~")).take(REPLACED_MAX);
            for (lines, number) in same.map(|(lines, number)| (lines.clone(), *number)).collect::<Vec<_>>() {
                let runs_as_call = lines.strip_suffix(call).is_some_and(|rest| rest.ends_with('\n'));
                if exists(number) {
                    if !runs_as_call && !is_new {
                        continue;
                    }
                    claimed.push(number);
                    is_new = false;
                }
                self.timers.remove(&lines);
            }
        }
        claimed
    }
}

fn arguments(call: &str) -> Value {
    let mut parsed: Value = serde_json::from_slice(call.as_bytes()).unwrap_or_default();
    parsed.get_mut(method_of(call)).map(Value::take).unwrap_or_default()
}

/// Returns a text that is equal for calls of one method whose arguments `names` are equal. None if one is missing.
fn identity(method: &str, arguments: &Value, names: &[&str]) -> Option<String> {
    names.iter().try_fold(method.to_owned(), |text, name| Some(text + " " + name + " " + &json(arguments.get(name)?)))
}
