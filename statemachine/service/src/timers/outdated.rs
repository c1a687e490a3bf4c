//! Recognises repeated timers that another version of the module has set with other arguments.
//!
//! A repeated timer is identified by its call. Across versions, only the arguments common to both versions are
//! compared: `{"report":{"shop":7}}` is the same timer as `{"report":{"shop":7,"to":"ann"}}` of a version that has
//! added `to`. The outdated call stays in the state until the service sets the timer again, so a rollback finds it
//! unchanged.

use std::collections::BTreeMap;

use serde_json::Value;

use super::method_of;
use crate::context::json;

/// Maximum number of outdated timers that one call replaces, as its fuel is limited.
const REPLACED_MAX: usize = 1_000;

/// The repeating timers whose calls this module version would encode differently.
#[derive(Debug, Clone, Default)]
pub(super) struct OutdatedTimers {
    /// The distinct lists of argument names that an outdated call shares with this version's method.
    common: Vec<Vec<&'static str>>,
    /// Timer numbers, keyed by `IDENTITY\nNUMBER\nCALL`: the [`identity`], the number, and the call converted to this
    /// version (empty if inconvertible). Reusing a map type of `Timers` keeps modules small.
    timers: BTreeMap<String, u64>,
}

impl OutdatedTimers {
    pub(super) fn is_empty(&self) -> bool {
        self.timers.is_empty()
    }

    /// Records an outdated timer. `names` are its method's arguments in this version, and `converted` is `call` in this
    /// version's encoding.
    pub(super) fn add(&mut self, number: u64, call: &str, converted: Option<&str>, names: &[&'static str]) {
        let old = arguments(call);
        let common: Vec<&str> = names.iter().copied().filter(|name| old.get(name).is_some()).collect();
        // Prefer the converted arguments, which include fields that their types have gained since.
        let Some(identity) = identity(method_of(call), &converted.map_or(old, arguments), &common) else { return };
        self.timers.insert(format!("{identity}\n{number:020}\n{}", converted.unwrap_or_default()), number);
        if !self.common.contains(&common) {
            self.common.push(common);
        }
    }

    /// Removes the outdated timers that `call` replaces, and returns their numbers. These are all timers whose
    /// converted call equals `call` and, if `is_new`, the oldest timer with the same [`identity`].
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

/// Returns a key made of `method` and the values of the arguments `names`. None if an argument is missing.
fn identity(method: &str, arguments: &Value, names: &[&str]) -> Option<String> {
    names.iter().try_fold(method.to_owned(), |text, name| Some(text + " " + name + " " + &json(arguments.get(name)?)))
}
