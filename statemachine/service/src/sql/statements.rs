//! Runs SQL: prepares and authorises statements, converts their parameters and rows, and tracks what they read.

pub(super) mod columns;
pub(super) mod dependencies;
pub(super) mod forms;
pub(super) mod functions;
#[cfg(target_arch = "wasm32")]
pub(super) mod keys;
pub(super) mod nested_json;
pub(super) mod parameters;
pub(super) mod prepared;
pub(super) mod query;
pub(super) mod rows;
pub(super) mod rules;
pub(super) mod runner;
pub(super) mod scans;
pub(super) mod script;
pub(super) mod statistics;
pub(super) mod trap_site;
