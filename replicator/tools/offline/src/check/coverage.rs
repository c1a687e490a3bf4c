//! Estimates how well the requests of a check run have exercised a module.

use std::collections::{BTreeMap, BTreeSet};

use replicator_machine::{Command, Entry, Machine, RequestResult, description::word};
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use super::{Finding, Report, Workload, generated_log::INVALID, join_some};
use crate::{CostliestCall, Replay, client_response, service_call::ServiceCall};

/// Maximum number of never-successful methods that the report lists.
const METHODS_SHOWN: usize = 8;
/// Minimum number of generated requests for concluding that a module always traps. Fewer may all trap by chance, for
/// example if random arguments make a correct method run out of fuel.
const CONCLUSIVE_REQUESTS_MIN: u64 = 20;

/// Statistics of the responses and traps on the reference state machine.
#[derive(Default)]
pub(super) struct Coverage {
    /// Hashes of the distinct responses, excluding rejections and invalid requests.
    answers: BTreeSet<u64>,
    /// Number of requests that the module rejected or couldn't parse.
    refused: u64,
    /// For each method in the module's interface, whether any call has succeeded.
    methods: BTreeMap<String, bool>,
    /// How often the module has trapped, by message, including traps in ticks and session events.
    traps: BTreeMap<String, u64>,
    /// Message of the latest trap in a timer. None if no timer has trapped.
    pub(super) timer_trap: Option<String>,
    pub(super) costliest_call: Option<CostliestCall>,
    /// The state machine's trap count as of the previous `add_traps` call.
    traps_before: u64,
}

impl Coverage {
    pub(super) fn new(interface: &str) -> Self {
        let interface: Value = serde_json::from_str(interface).unwrap_or_default();
        let methods = interface["methods"].as_array().into_iter().flatten();
        let names = methods.filter_map(|method| method["name"].as_str());
        Self { methods: names.map(|name| (name.to_owned(), false)).collect(), ..Self::default() }
    }

    /// Records the last trap, if `machine` trapped while applying `entry`. Call after each entry.
    pub(super) fn add_traps(&mut self, machine: &Machine, entry: &Entry) {
        if machine.traps() > self.traps_before
            && let Some(trap) = machine.last_trap()
        {
            *self.traps.entry(trap.to_string()).or_default() += 1;
            if matches!(entry.command, Command::Tick | Command::AnswerFetch { .. })
                && word(&machine.stats().module_description, "timers") == Some("1")
            {
                self.timer_trap = Some(trap.to_string());
            }
        }
        self.traps_before = machine.traps();
    }

    pub(super) fn add_request(&mut self, request: &[u8], result: &RequestResult) {
        match client_response(result) {
            Ok(answer) if !crate::answer::is_refusal(result) && !answer.starts_with(INVALID) => {
                self.answers.insert(xxh3_64(answer));
                if !self.methods.is_empty()
                    && answer.starts_with(b"{\"ok\"")
                    && let Some(method) = ServiceCall::read(request).and_then(|call| self.methods.get_mut(&call.method))
                {
                    *method = true;
                }
            }
            Ok(_) => self.refused += 1,
            Err(_) => {}
        }
    }

    pub(super) fn judge(&self, first: &mut Replay<'_>, workload: &Workload<'_>, report: &mut Report) {
        let generated = matches!(workload, Workload::Generated { .. });
        let (requests, pushes, answers) = (first.tally().requests(), first.tally().pushes, self.answers.len());
        let traps: u64 = self.traps.values().sum();
        let commonest = self.traps.iter().max_by_key(|(_, times)| **times);
        let mut told = format!(
            "{requests} requests{}: {answers} different answers, {} refused, {pushes} pushes, {traps} traps{}",
            if generated { " that were made up" } else { " of the log" },
            self.refused,
            commonest.map(|(trap, times)| format!(", {times} of them: {trap}")).unwrap_or_default(),
        );
        if let Some(costliest) = &self.costliest_call {
            told += &format!("; {costliest}");
        }
        report.costliest_call.clone_from(&self.costliest_call);
        let untested: Vec<&String> =
            self.methods.iter().filter(|(_, succeeded)| !**succeeded).map(|(name, _)| name).collect();
        if !untested.is_empty() {
            told += &format!("; no call of these methods has succeeded: {}", join_some(&untested, METHODS_SHOWN));
        }
        if requests > 0 && traps >= requests {
            if matches!(workload, Workload::Generated { requests: ..CONCLUSIVE_REQUESTS_MIN, .. }) {
                let why = "so few requests may all trap by chance; ask for more with --requests";
                return report.add("run", Finding::Warn, format!("{told}; {why}"));
            }
            return report.add("run", Finding::Refused, format!("{told}; a module that always traps is useless"));
        }
        if generated && (answers < 8 || self.refused * 10 >= requests * 9) {
            let why = "they hardly reach what the module does; give some of its own with --requests, or a real run with --log";
            return report.add("run", Finding::Warn, format!("{told}; {why}"));
        }
        report.add("run", Finding::Ok, told);
    }
}
