//! Lets operators list timers and end them (`replicator timers`; docs/reference/guest-abi.md has the requests).

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::Value;

use super::{
    IN_CODE, NEVER_US, TimerId, TimerMethods, Timers, arguments_of, dropped::dropped_fields, is_step, method_of,
};
use crate::context::{One, json};

/// The reserved user whose calls are routed to the timers instead of the service. No authentication method yields this
/// name, so only operators, who may act as any user, can use it.
pub(crate) const OPERATOR: &str = "operator:timers";

/// Maximum number of timers in a list.
const LISTED_MAX: u64 = 1_000;
/// Maximum length of a timer's call in the list, in bytes.
const CALL_BYTES_MAX: usize = 500;
/// A `$check_timers` query ends after calls with this many bytes in total, so that its fuel is sufficient.
const CHECKED_BYTES_MAX: usize = 64 << 10;

#[derive(Serialize)]
struct List<'a> {
    /// Number of the matching timers, including those that aren't listed.
    total: usize,
    timers: Vec<Listed<'a>>,
}

#[derive(Default, Serialize)]
struct Check<'a> {
    /// By method, the number of timers that don't [fit](fits) this version of the service.
    unknown: BTreeMap<&'a str, usize>,
    /// The `skip` of the next query. None after the last timer.
    next: Option<usize>,
}

#[derive(Serialize)]
struct Listed<'a> {
    id: u64,
    call: &'a str,
    /// None while the timer awaits the response to a fetch.
    due_us: Option<i64>,
    every_us: Option<i64>,
    schedule: Option<&'a str>,
    failures: u32,
    failure: Option<&'a str>,
}

impl Timers {
    /// Handles a query of [`OPERATOR`]: lists the timers, or counts the timers that don't [fit](fits) this version of
    /// the service.
    ///
    /// `convert` decodes a timer's stored JSON call with this version's argument types, and encodes the result as JSON
    /// again. It returns `None` if the call can't be decoded.
    pub(crate) fn query(
        &self,
        query: &[u8],
        methods: Option<TimerMethods>,
        convert: fn(&str) -> Option<String>,
    ) -> String {
        let query = parse(query);
        let Some(skip) = query["$check_timers"]["skip"].as_u64() else { return self.list(&query) };
        let (mut check, mut bytes) = (Check::default(), 0);
        for (index, call) in self.calls.values().enumerate().skip(skip as usize) {
            if bytes >= CHECKED_BYTES_MAX {
                check.next = Some(index);
                break;
            }
            bytes += call.len();
            if methods.is_some_and(|methods| arguments_of(call, methods).is_none()) || !fits(call, convert) {
                *check.unknown.entry(method_of(call)).or_default() += 1;
            }
        }
        json(&One("ok", &check))
    }

    /// Handles the query `{"$timers": {"method": …, "ids": […], "limit": …}}`. Lists failing timers first, then
    /// repeating timers, then the rest, each group by due time.
    fn list(&self, query: &Value) -> String {
        let Some(query) = query.get("$timers") else { return invalid() };
        let (method, limit) = (query["method"].as_str(), query["limit"].as_u64().unwrap_or(LISTED_MAX).min(LISTED_MAX));
        let ids: Option<BTreeSet<u64>> =
            query["ids"].as_array().map(|ids| ids.iter().filter_map(Value::as_u64).collect());
        let calls = self.calls.iter().filter(|(timer, _)| ids.as_ref().is_none_or(|ids| ids.contains(&timer.number)));
        let mut list = List { total: 0, timers: Vec::new() };
        let mut groups: [Vec<Listed<'_>>; 3] = Default::default();
        for (timer, call) in calls.filter(|(_, call)| method.is_none_or(|name| name == method_of(call))) {
            let details = self.details.get(&timer.number).filter(|details| details.every_us > 0);
            let failure = self.failures.get(timer.number);
            let group = &mut groups[if failure.is_some() { 0 } else { 2 - usize::from(details.is_some()) }];
            list.total += 1;
            if (group.len() as u64) < limit {
                let schedule = details.and_then(|details| details.schedule.as_deref());
                group.push(Listed {
                    id: timer.number,
                    call: &call[..call.floor_char_boundary(CALL_BYTES_MAX)],
                    due_us: Some(timer.due_us).filter(|due_us| *due_us != NEVER_US),
                    every_us: details.map(|details| details.every_us).filter(|_| schedule.is_none()),
                    schedule,
                    failures: failure.map_or(0, |failure| failure.count),
                    failure: failure.map(|failure| failure.reason.as_str()),
                });
            }
        }
        groups.iter_mut().for_each(|group| list.timers.append(group));
        list.timers.truncate(limit as usize);
        json(&One("ok", &list))
    }

    /// Handles the request `{"$end_timer": {"id": …}}`: cancels the timer, and responds whether it existed.
    pub(crate) fn end(&mut self, request: &[u8], methods: Option<TimerMethods>) -> String {
        let is_known_step = |call: &str| is_step(call) && arguments_of(call, methods.unwrap_or_default()).is_some();
        let Some(number) = parse(request)["$end_timer"]["id"].as_u64() else { return invalid() };
        if self.is_in_code(number) {
            return json(&One("error", IN_CODE));
        }
        let timer: Option<TimerId> = self.calls.keys().copied().find(|timer| timer.number == number);
        if timer.is_some_and(|timer| is_known_step(&self.calls[&timer])) {
            return json(&One(
                "error",
                "this timer belongs to a run; use `replicator workflows` with --cancel or --end",
            ));
        }
        json(&One("ok", &timer.is_some_and(|timer| self.cancel(timer))))
    }
}

/// Returns true if this version of the service can run a timer's stored JSON `call` without losing a value: `convert`
/// can decode the call, and its result has [dropped](dropped_fields) nothing.
fn fits(call: &str, convert: fn(&str) -> Option<String>) -> bool {
    // A call that is only a method's name stands for a call with no arguments.
    let spelled_out = || call.starts_with('"').then(|| convert(&format!("{{{call}:{{}}}}"))).flatten();
    let Some(converted) = convert(call).or_else(spelled_out) else { return false };
    let method = method_of(call);
    let arguments = |call: &str| parse(call.as_bytes()).get_mut(method).map(Value::take).unwrap_or_default();
    converted == call || dropped_fields(&arguments(call), &arguments(&converted), |_, _| false).is_empty()
}

fn parse(request: &[u8]) -> Value {
    serde_json::from_slice(request).unwrap_or_default()
}

fn invalid() -> String {
    json(&One("invalid", "this user can only list and end timers; use `replicator timers`"))
}
