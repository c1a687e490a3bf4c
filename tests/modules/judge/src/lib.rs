//! Runs the statements of `tests/e2e/tests/typescript/judge/judge.py`, and goes on after their errors.
//!
//! The service has the methods of `app.ts` in that folder. Only Rust can run a statement while another one is open, and
//! link a SQLite that has its assertions.

use std::cell::RefCell;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use service::{service, sql};

#[derive(Default, Serialize, Deserialize)]
pub struct Judge {}

#[service(app = "judge", schema = 1, tables = "../../e2e/tests/typescript/judge/migrations")]
impl Judge {
    /// Returns the outcome of each statement, as JSON.
    fn read(&self, statements: Vec<String>) -> String {
        outcomes(&statements)
    }

    /// Like `read`, for statements that change the tables.
    fn write(&mut self, statements: Vec<String>) -> String {
        outcomes(&statements)
    }

    /// Runs the statements, and then has the request undone.
    fn refuse(&mut self, statements: Vec<String>) -> Result<String, String> {
        outcomes(&statements);
        Err("undone".to_owned())
    }

    /// Makes later calls ignore a hook of `sqlite/keys.patch`, to show that the test of live queries needs it.
    fn disable_hook(&mut self, name: String) {
        DISABLED_HOOK.set(Some(name));
    }
}

thread_local! {
    /// Not a field, as a query that reads fields depends on every entry.
    static DISABLED_HOOK: RefCell<Option<String>> = const { RefCell::new(None) };
}

fn outcomes(statements: &[String]) -> String {
    #[cfg(target_arch = "wasm32")]
    hooks::filter();
    Value::from_iter(statements.iter().map(|statement| outcome(statement))).to_string()
}

/// Returns the rows of a statement, or its error. For a loop, returns each row with the outcome of the loop's body.
fn outcome(statement: &str) -> Value {
    let mut rows = Vec::new();
    let result = match statement.split_once(" => ") {
        Some((outer, body)) => sql::query(outer).for_each(|(key, value): (i64, i64)| {
            rows.push(json!([key, value, outcome(&body.replace('@', &key.to_string()))]));
        }),
        None => sql::with_statement(statement, |statement| {
            let (width, mut found) = (statement.column_count(), statement.raw_query());
            while let Some(row) = found.next()? {
                rows.push((0..width).map(|at| to_json(row.get_ref_unwrap(at))).collect());
            }
            Ok(())
        }),
    };
    result.map_or_else(|error| error.to_string().into(), |()| rows.into())
}

/// The judge's tables hold only integers, texts and nulls.
fn to_json(value: sql::rusqlite::types::ValueRef<'_>) -> Value {
    value.as_i64().map_or_else(|_| value.as_str().ok().into(), Value::from)
}

#[cfg(target_arch = "wasm32")]
#[allow(unsafe_code)]
mod hooks {
    use std::{
        cell::Cell,
        ffi::{CStr, c_char},
    };

    use super::DISABLED_HOOK;

    type Observer = Option<unsafe extern "C" fn(hook: *const c_char, tree: u32, key: u64)>;

    unsafe extern "C" {
        static mut module_read_observer: Observer;
        static mut module_write_observer: Observer;
    }

    thread_local! {
        static REPLACED: Cell<Observer> = const { Cell::new(None) };
    }

    /// If a hook is disabled, puts `forward` in front of the current call's observer. Call it once per call.
    pub(super) fn filter() {
        for observer in [&raw mut module_read_observer, &raw mut module_write_observer] {
            // SAFETY: a module has one thread.
            if unsafe { *observer }.is_some() && DISABLED_HOOK.with_borrow(Option::is_some) {
                REPLACED.set(unsafe { observer.replace(Some(forward)) });
            }
        }
    }

    unsafe extern "C" fn forward(hook: *const c_char, tree: u32, key: u64) {
        // SAFETY: hooks pass string literals.
        let name = unsafe { CStr::from_ptr(hook) }.to_str().ok();
        if let Some(replaced) = REPLACED.get().filter(|_| DISABLED_HOOK.with_borrow(|it| it.as_deref() != name)) {
            unsafe { replaced(hook, tree, key) };
        }
    }
}

#[cfg(target_arch = "wasm32")]
#[allow(unsafe_code)]
mod assertions {
    use std::ffi::{CStr, c_char, c_int};

    /// Reports a failed `assert` of a SQLite that was built with `SQLITE_DEBUG`.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn module_assertion_failed(
        condition: *const c_char,
        _file: *const c_char,
        line: c_int,
        function: *const c_char,
    ) -> ! {
        // SAFETY: `assert` passes string literals.
        let [condition, function] = [condition, function].map(|text| unsafe { CStr::from_ptr(text) });
        panic!("SQLite's assertion {condition:?} has failed in {function:?}, line {line}");
    }
}
