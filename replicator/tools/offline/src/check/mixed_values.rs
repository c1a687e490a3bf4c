//! Finds SQL statements that mix forms of times, or order decimals as text. The module does the analysis: from the
//! first [`FORMS_CALL`] on it records what it binds, and the next one returns the mistakes.

use std::fmt;

use bytes::Bytes;
use replicator_machine::{Machine, precompile};
use replicator_types::User;
use serde::Deserialize;

use super::{
    Finding, GENERATED_REQUESTS, LONG_SQL_OPERATOR, Report, generated_log::LogGenerator, tables::has_tables,
    variables::LONG_WORK_LEVEL,
};
use crate::{OfflineError, Replay, client_response};

const FORMS_CALL: &[u8] = br#"{"$forms": {}}"#;

/// The response to [`FORMS_CALL`].
#[derive(Deserialize)]
struct FormsResponse {
    ok: Vec<MixedValues>,
}

/// A statement that mixes forms of times, or orders decimals as text.
#[derive(Debug, Deserialize)]
pub struct MixedValues {
    /// The file and line of the statement, unless its text is made at run time.
    at: Option<String>,
    sql: String,
    error: String,
}

impl fmt::Display for MixedValues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(at) = &self.at {
            write!(f, "{at}: ")?;
        }
        write!(f, "{}. In: {}", self.error, self.sql.split_whitespace().collect::<Vec<_>>().join(" "))
    }
}

/// The part of a module's check that looks for [`MixedValues`].
pub struct MixedValuesCheck<'m> {
    module: &'m Bytes,
    interface: String,
}

impl<'m> MixedValuesCheck<'m> {
    /// Compiles `module`. None if it has no tables, or can't be loaded, in which case no cluster takes it.
    #[must_use]
    pub fn of(module: &'m Bytes) -> Option<Self> {
        let interface = precompile(module).and_then(|compiled| compiled.interface()).ok()?;
        has_tables(&interface).then_some(Self { module, interface })
    }

    /// Runs the module with `config` and generated requests, and returns the statements that a full check would reject
    /// for their values.
    ///
    /// # Errors
    /// If the module doesn't begin with `config` and the default limits, or its analysis fails.
    pub fn run(&self, config: &Bytes) -> Result<Vec<MixedValues>, OfflineError> {
        let mut generator = LogGenerator::begin(self.module, config)?;
        if !start_recording(&mut generator.machine)? {
            return Ok(Vec::new());
        }
        generator.send_requests(self.module, &self.interface, GENERATED_REQUESTS, &[])?;
        send_forms_call(&mut generator.machine)?.map_err(OfflineError::Analysis)
    }
}

/// Adds the statements with mixed values to `report`. The recording modifies the module's memory, so it has a separate
/// replay.
pub(super) fn check<'h>(
    interface: &str,
    start_replay: impl FnOnce() -> Result<Replay<'h>, OfflineError>,
    report: &mut Report,
) -> Result<(), OfflineError> {
    if !has_tables(interface) {
        return Ok(());
    }
    let mut replay = start_replay()?;
    let until = replay.history().committed().ok_or(OfflineError::Empty)?;
    // The operator's fuel rises with this level, so a rollback after the rise couldn't repeat an earlier call.
    while replay.machine().level() < Some(LONG_WORK_LEVEL) && replay.next() <= until {
        replay.run_to(replay.next(), &mut |_| {})?;
    }
    if replay.machine().genesis().is_none() || !start_recording(replay.machine())? {
        return Ok(());
    }
    replay.run_to(until, &mut |_| {})?;
    match send_forms_call(replay.machine())? {
        Err(why) => report.add("values", Finding::Warn, format!("their forms can't be examined: {why}")),
        Ok(mistakes) if mistakes.is_empty() => {
            report.add("values", Finding::Ok, "no statement was seen to compare times or decimals wrongly");
        }
        Ok(mistakes) => mistakes.iter().for_each(|mistake| report.add("values", Finding::Refused, mistake.to_string())),
    }
    Ok(())
}

/// Makes the module record what it binds. Returns false for a module that was built with release 0.8, which can't.
fn start_recording(machine: &mut Machine) -> Result<bool, OfflineError> {
    Ok(send_forms_call(machine)?.is_ok())
}

/// Sends [`FORMS_CALL`]. The inner error is the module's trap, or its unexpected response.
fn send_forms_call(machine: &mut Machine) -> Result<Result<Vec<MixedValues>, String>, OfflineError> {
    let operator = User::try_from(LONG_SQL_OPERATOR.to_owned()).expect("the name is short");
    let result = machine.try_request(&operator, &Bytes::from_static(FORMS_CALL)).map_err(OfflineError::Query)?;
    Ok(client_response(&result).map_err(ToString::to_string).and_then(|reply| {
        let response = serde_json::from_slice::<FormsResponse>(reply);
        response.map(|response| response.ok).map_err(|_| String::from_utf8_lossy(reply).into_owned())
    }))
}
