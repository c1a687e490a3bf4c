//! Finds the variables of a TypeScript service that requests have changed. They don't survive a module swap.
//!
//! A `$variables` request returns what has changed since the previous one, or else since the module's initialization.
//! A module built with release 0.8 counts only from the first `$variables` request. These requests modify the module's
//! memory, so they run on a state machine that isn't compared with the log afterwards.

use std::collections::BTreeSet;

use bytes::Bytes;
use replicator_machine::{Machine, description::word};
use replicator_types::User;
use serde::Deserialize;

use super::{Finding, Report, join_some};
use crate::{Loss, LossKind, OfflineError, Replay, client_response};

/// The only user that may send `$variables` requests. Its fuel limit grows with the module's memory.
const OPERATOR: &str = "operator:long:variables";
/// First feature level at which [`OPERATOR`] gets a fuel limit that grows with the module's memory.
pub(super) const LONG_WORK_LEVEL: u8 = 6;
const VARIABLES_CALL: &[u8] = br#"{"$variables": {}}"#;
const NAMES_SHOWN: usize = 8;

#[derive(Deserialize)]
struct OkResponse<T> {
    ok: T,
}

#[derive(Default, Deserialize)]
struct Changes {
    /// Changed variables in the service's own code, as `FILE: NAME`.
    variables: BTreeSet<String>,
    /// Dependencies whose internal state has changed.
    packages: BTreeSet<String>,
    /// The error, if a `$variables` request has failed.
    #[serde(skip)]
    failure: Option<String>,
}

/// Reports the variables that requests have changed, if `machine` runs a TypeScript service. Reports nothing for other
/// languages.
pub(super) fn check<'h>(
    machine: &Machine,
    start_replay: impl FnOnce() -> Result<Replay<'h>, OfflineError>,
    report: &mut Report,
) -> Result<(), OfflineError> {
    if !is_typescript(&machine.stats().module_description) {
        return Ok(());
    }
    let changes = watch(start_replay()?, machine.level())?;
    let [variables, packages] =
        [changes.variables, changes.packages].map(|names| join_some(&Vec::from_iter(names), NAMES_SHOWN));
    let (finding, mut text) = if !variables.is_empty() {
        let why = "Live queries that read them go stale, and the next version begins without the changes";
        (Finding::Warn, format!("requests change variables: {variables}. {why}, so keep the state in tables"))
    } else if let Some(why) = changes.failure {
        (Finding::Warn, format!("can't tell whether requests change variables: {why}"))
    } else {
        (Finding::Ok, "no request has changed a variable of the service".to_owned())
    };
    if !packages.is_empty() {
        text = format!("{text}. These packages keep values of their own, on which no answer may depend: {packages}");
    }
    report.add("variables", finding, text);
    Ok(())
}

/// Whether the module with this `description` is a service in TypeScript.
pub(crate) fn is_typescript(description: &str) -> bool {
    word(description, "typescript").is_some()
}

/// Returns the changed variables that the active module of `machine` would lose in any swap. `machine` then diverges from
/// the cluster, if it runs a service in TypeScript.
///
/// # Errors
/// If this host can't run the module.
pub(crate) fn find_lost_variables(machine: &mut Machine) -> Result<Vec<Loss>, OfflineError> {
    let mut changes = Changes::default();
    if is_typescript(&machine.stats().module_description) {
        changes.ask(machine)?;
    }
    let loss = |kind, what| Loss { what, kind, count: 1, moved_to: None };
    let unknown = changes.failure.map(|why| loss(LossKind::Risk, format!("the variables can't be examined: {why}")));
    Ok(changes.variables.into_iter().map(|name| loss(LossKind::Variable, name)).chain(unknown).collect())
}

/// Replays the history, whose final feature level is `last_level`, and collects the changed variables. Samples at
/// exponentially growing intervals, because a variable may be back at its initial value by the end.
fn watch(mut replay: Replay<'_>, last_level: Option<u8>) -> Result<Changes, OfflineError> {
    let until = replay.history().committed().ok_or(OfflineError::Empty)?;
    let mut changes = Changes::default();
    let Some(level) = last_level else { return Ok(changes) };
    while replay.machine().level() < Some(level.min(LONG_WORK_LEVEL)) && replay.next() <= until {
        replay.run_to(replay.next(), &mut |_| {})?;
    }
    changes.ask(replay.machine())?;
    let mut entries = 0_u64;
    replay.run(until, &mut |_| {}, |machine, position, _| {
        entries += 1;
        let is_due = (entries >= 8 && entries.is_power_of_two()) || position.index == until;
        if is_due && changes.failure.is_none() { changes.ask(machine) } else { Ok(()) }
    })?;
    Ok(changes)
}

impl Changes {
    /// Sends a `$variables` request, and merges the reported changes into `self`.
    fn ask(&mut self, machine: &mut Machine) -> Result<(), OfflineError> {
        let operator = User::try_from(OPERATOR.to_owned()).expect("the name is short");
        let result =
            machine.try_request(&operator, &Bytes::from_static(VARIABLES_CALL)).map_err(OfflineError::Query)?;
        let read = |reply: &[u8]| {
            serde_json::from_slice::<OkResponse<Self>>(reply).map_err(|_| String::from_utf8_lossy(reply).into_owned())
        };
        match client_response(&result).map_err(ToString::to_string).and_then(read) {
            Ok(OkResponse { ok }) => {
                self.variables.extend(ok.variables);
                self.packages.extend(ok.packages);
            }
            Err(why) => self.failure = Some(why),
        }
        Ok(())
    }
}
