//! Checks a module for its author: whether a cluster would accept it, and whether it is deterministic where the host
//! can't enforce it.
//!
//! The host enforces a lot: there are no imports, NaNs are canonical, and images contain all memory and globals. The
//! module itself must guarantee that its *logical* state (the snapshot that it exports) is complete, and that no result
//! depends on memory addresses. A module swap restores the logical state into fresh memory, so anything missing in it
//! is lost, and anything that depends on addresses changes, such as the order of a `HashMap`.
//!
//! Therefore the same entries run on several state machines with different memory layouts, and their results are
//! compared. The entries come from a log, or are generated ([`requests`]). Generated entries test only the code that
//! they reach.

mod coverage;
mod dynamic;
mod form;
mod generated_log;
mod hazards;
mod mixed_values;
mod requests;
mod statics;
mod tables;
mod typed;
mod users;
mod values;
mod variables;

use std::time::Duration;

use bytes::Bytes;
use replicator_machine::ModuleInfo;
use replicator_types::User;

use crate::{CostliestCall, History, OfflineError, Progress};

pub use self::{
    mixed_values::{MixedValues, MixedValuesCheck},
    tables::{LONG_SQL_OPERATOR, SQL_OPERATOR, STEP_ROWS},
};
pub(crate) use self::{
    tables::{find_forced_backfills, find_risks, finish_backfills},
    variables::{find_lost_variables, is_typescript},
};

/// The default number of generated requests.
pub const GENERATED_REQUESTS: u64 = 2_000;

/// The verdict of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Finding {
    /// No problem was found.
    Ok,
    /// No error, but the author should know.
    Warn,
    /// A cluster would reject the module, or couldn't replace it later.
    Refused,
    /// Results depend on more than the log and the logical state.
    Nondeterministic,
}

/// One check with its result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckResult {
    /// Name of the check.
    pub name: &'static str,
    pub finding: Finding,
    /// Details of the finding, and what the module's author can do about it.
    pub message: String,
}

/// The results of all checks of a module.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// The result of each check, in the order in which they ran.
    pub results: Vec<CheckResult>,
    /// The module's properties, if it could be loaded.
    pub info: Option<ModuleInfo>,
    /// How long it took to check, compile and describe the module.
    pub compile_time: Option<Duration>,
    /// The request that has used the most fuel.
    pub costliest_call: Option<CostliestCall>,
}

impl Report {
    /// Whether any check has this result.
    #[must_use]
    pub fn has(&self, finding: Finding) -> bool {
        self.results.iter().any(|result| result.finding == finding)
    }

    fn add(&mut self, name: &'static str, finding: Finding, message: impl Into<String>) {
        self.results.push(CheckResult { name, finding, message: message.into() });
    }
}

/// An example request from the module's author.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Example {
    /// Line number of the request in the author's file, starting from 1.
    pub line: usize,
    pub request: Bytes,
    /// The user who sends the request. Defaults to the first generated user.
    pub user: Option<User>,
}

/// The entries to run the module with.
pub enum Workload<'a> {
    /// Generated requests, after a genesis entry with this application configuration.
    Generated {
        requests: u64,
        /// Example requests from the module's author, which run before the generated requests.
        given: Vec<Example>,
        config: Bytes,
    },
    Log(&'a dyn History),
}

/// Checks a module with this workload.
///
/// # Errors
/// If the given log can't be replayed.
pub fn check(module: &Bytes, workload: &Workload<'_>, progress: Progress<'_>) -> Result<Report, OfflineError> {
    let mut report = Report::default();
    // Ignore link errors here: the imports check reports them.
    let linked = crate::wasi::link(module).ok().flatten().map(Bytes::from);
    let module = linked.as_ref().unwrap_or(module);
    let Some(compiled) = form::check(module, &mut report) else { return Ok(report) };
    // If the module fails to describe its interface, treat the interface as empty.
    let interface = &compiled.interface().unwrap_or_default();
    if crate::has_outdated_sdk(&compiled.info().description, interface) {
        report.add("sdk", Finding::Warn, crate::REBUILD_ADVICE);
    }
    if let Workload::Log(history) = workload {
        tables::check_migrations(module, interface, *history, progress, &mut report)?;
        if report.has(Finding::Refused) {
            return Ok(report);
        }
    }
    dynamic::check(module, interface, workload, progress, &mut report)?;
    if crate::wasi::is_linked(module) {
        crate::wasi::explain_differences(&mut report);
    }
    Ok(report)
}

/// Joins the first `shown` items and counts the rest, as in `a, b and 3 more`.
pub(crate) fn join_some<T: std::fmt::Display>(items: &[T], shown: usize) -> String {
    let names: Vec<String> = items.iter().take(shown).map(ToString::to_string).collect();
    let names = names.join(", ");
    match items.len().saturating_sub(shown) {
        0 => names,
        more => format!("{names} and {more} more"),
    }
}
