//! Native functions for the JavaScript globals in `runtime/globals`, and a few for the rest of the runtime.

use std::cell::RefCell;

use crate::{
    binding::{Arguments, add_functions},
    call::{self, Phase},
    dates, faults, intl,
    js::{Result, Thrown, Value},
    lacks, workflows,
};

thread_local! {
    /// The lines that were logged in a build or a test.
    static LOGS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

pub(crate) fn install(native: &Value) {
    dates::install(native);
    intl::install(native);
    add_functions(
        native,
        &[
            (c"log", log),
            (c"logOnce", lacks::log_once),
            (c"randomBytes", call::random_bytes),
            (c"encodeUtf8", |arguments| Ok(arguments.text(0)?.as_bytes().into())),
            (c"decodeUtf8", decode_utf8),
            (c"location", |_| Ok(faults::location().as_deref().into())),
        ],
    );
}

pub(crate) fn take_logs() -> Vec<String> {
    LOGS.take()
}

fn log(arguments: &Arguments<'_>) -> Result<Value> {
    let line = arguments.text(0)?;
    if !workflows::is_replaying() {
        write_log(&line);
    }
    Ok(Value::UNDEFINED)
}

pub(crate) fn write_log(line: &str) {
    match call::phase() {
        Phase::Build | Phase::Tool => LOGS.with_borrow_mut(|logs| logs.push(line.to_owned())),
        _ => statemachine::log(line),
    }
}

fn decode_utf8(arguments: &Arguments<'_>) -> Result<Value> {
    let bytes = arguments.bytes(0)?;
    match str::from_utf8(&bytes) {
        Ok(text) => Ok(text.into()),
        Err(_) if arguments.get(1).is_true() => Err(Thrown::type_error("the bytes aren't valid UTF-8")),
        Err(_) => Ok((&*String::from_utf8_lossy(&bytes)).into()),
    }
}
