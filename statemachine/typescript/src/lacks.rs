//! Logs a one-time warning when a script uses a feature that the engine lacks (see `runtime/globals/lacks.js`).
//!
//! The set of logged lines is in the module's memory, so all replicas agree on it, and it is rolled back with a call.
//! Queries can't change the set. So they and refused requests repeat the warning until a request has committed it.

use std::cell::RefCell;

use crate::{
    binding::Arguments,
    call::{self, Phase},
    js::{Result, Value},
    natives,
};

/// Maximum number of lines kept for deduplication. Needed because a line may contain user input, such as a locale.
const LINES_MAX: usize = 64;

thread_local! {
    /// Lines already logged, newest first. The flag marks lines logged at build time, which nodes log once more.
    static LOGGED: RefCell<Vec<(String, bool)>> = const { RefCell::new(Vec::new()) };
    /// Lines held back during `init`, which can't log.
    static DELAYED: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

pub(crate) fn log_once(arguments: &Arguments<'_>) -> Result<Value> {
    let entry = (arguments.text(0)?.into_owned(), call::phase() == Phase::Build);
    LOGGED.with_borrow_mut(|logged| {
        if logged.contains(&entry) {
            return;
        }
        match call::phase() {
            Phase::Init => {
                DELAYED.with_borrow_mut(|lines| lines.extend((lines.len() < LINES_MAX).then(|| entry.0.clone())))
            }
            _ => natives::write_log(&entry.0),
        }
        logged.truncate(LINES_MAX - 1);
        logged.insert(0, entry);
    });
    Ok(Value::UNDEFINED)
}

/// Logs the lines that were held back during `init`. Runs at the end of every successful call.
pub(crate) fn log_delayed() {
    DELAYED.take().iter().for_each(|line| natives::write_log(line));
}
