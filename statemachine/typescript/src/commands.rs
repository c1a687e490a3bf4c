//! The commands by which tools build a module and run tests.
//!
//! A tool writes a [`Command`] as JSON to the address that `engine_buffer(len)` returns, and calls
//! `engine_command(address, len)`. The result is a region with `{"ok": …}` or `{"error": TEXT}`.

use std::cell::RefCell;

use serde::Deserialize;
use serde_json::{Value as Json, json};
use service::{HttpRequest, http::wire};
use statemachine::abi;

use crate::{
    allocator,
    call::{self, Phase},
    definition::{self, Role},
    faults,
    js::{self, Kind, Thrown, Value},
    literals,
    loader::{self, Module},
    natives, routes, runtime,
    tables::Tables,
};

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Command {
    /// Calls a global function. Returns its result if that is a string or a promise of a string, and otherwise null.
    Call { function: String, argument: String },
    /// Registers an ES module.
    Module(Module),
    /// Evaluates a registered module, and returns the lines that were logged.
    Run(String),
    /// Returns the lines that were logged.
    Logs(()),
    /// Sets the clock, in milliseconds. The instance then runs tests or tools, and can't become a module.
    Clock(f64),
    /// Ends the build. The instance's linear memory then becomes the initial memory of the service's module.
    Finish(Tables),
}

thread_local! {
    /// Holds the serialized command, and then its result.
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

pub(crate) fn allocate(len: usize) -> usize {
    BUFFER.set(vec![0; len]);
    BUFFER.with_borrow_mut(|buffer| buffer.as_mut_ptr().addr())
}

pub(crate) fn execute(len: usize) -> i64 {
    runtime::start();
    let command = serde_json::from_slice::<Command>(&BUFFER.take()[..len]);
    let result = match command.map_err(|error| format!("the command is invalid: {error}")).and_then(Command::execute) {
        Ok(result) => json!({ "ok": result }),
        Err(error) => json!({ "error": error }),
    };
    BUFFER.set(result.to_string().into_bytes());
    BUFFER.with_borrow(|buffer| abi::region(buffer))
}

impl Command {
    fn execute(self) -> Result<Json, String> {
        let described = |thrown: Thrown| faults::describe(&thrown.take());
        match self {
            Self::Call { function, argument } => return call_global(&function, &argument).map_err(described),
            Self::Module(module) => loader::register(module),
            Self::Run(name) => {
                call::take_untimely();
                if loader::is_registered(loader::INDEX) {
                    loader::run(loader::INDEX).map_err(described)?;
                }
                loader::run(&name).map_err(described)?;
                return call::take_untimely().map_or_else(|| Ok(natives::take_logs().into()), Err);
            }
            Self::Logs(()) => return Ok(natives::take_logs().into()),
            Self::Clock(time_ms) => call::begin(Phase::Tool, (time_ms * 1_000.0) as i64),
            Self::Finish(tables) => {
                let summary = definition::finish(tables)?;
                warm_up_routes();
                literals::keep_variables().map_err(described)?;
                call::take_untimely();
                loader::drop_runtime();
                runtime::fix_heap();
                allocator::zero_free_memory();
                return Ok(summary);
            }
        }
        Ok(Json::Null)
    }
}

/// Sends the routes one GET, and ignores the outcome. A router such as Hono's compiles its table at the first request,
/// and would do so in each query, whose memory is discarded.
fn warm_up_routes() {
    let definition = definition::get();
    if let Some(function) = definition.find(wire::METHOD, &[Role::Routes]) {
        let request = routes::request(&HttpRequest::to_route("GET", "/v1/call/warm-up", []));
        drop(runtime::settle(function.run.call(&[definition.context.clone(), request])).map_err(Thrown::take));
        natives::take_logs();
    }
}

fn call_global(function: &str, argument: &str) -> js::Result<Json> {
    let result = runtime::settle(Value::global().get(function)?.call(&[argument.into()]))?;
    Ok(if result.kind() == Kind::String { result.to_text()?.into() } else { Json::Null })
}
