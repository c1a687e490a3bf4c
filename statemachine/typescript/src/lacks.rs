//! Logs once what a script has asked for and the engine lacks, for `runtime/globals/lacks.js`.
//!
//! The logged lines are in the module's memory, so all replicas agree on them, and they are undone with a call. So a
//! refused request, whose log is dropped, doesn't use up the one line. Each query logs it again, until a request has.

use std::cell::RefCell;

use crate::{
    binding::Arguments,
    call::{self, Phase},
    js::{Result, Value},
    natives,
};

/// How many lines are remembered. A line may contain a user's input, such as a locale.
const LINES_MAX: usize = 64;

thread_local! {
    /// The lines that were logged, each with whether the build has logged it, which doesn't count for the nodes.
    static LOGGED: RefCell<Vec<(String, bool)>> = const { RefCell::new(Vec::new()) };
    /// The lines of `init`, which has no log.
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

/// Logs the lines of `init`. Each call that succeeds ends with this.
pub(crate) fn log_delayed() {
    DELAYED.take().iter().for_each(|line| natives::write_log(line));
}
