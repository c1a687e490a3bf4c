//! Formats exceptions and out-of-fuel traps, with locations in the author's source files.

use std::{
    ffi::CStr,
    fmt::{self, Display, Write as _},
    panic,
};

use service::sql::TrapSite;
use statemachine::abi;

use crate::{
    js::{self, Kind, Value},
    quickjs::{JS_IsError, JS_NewError, RunningFrame, engine_find_frame},
    runtime, workflows,
};

/// Prefix of the module names of the engine's own JavaScript files, from `runtime/`.
pub(crate) const RUNTIME: &str = "replicator:";
/// Maximum number of stack frames in an error description.
const FRAMES_MAX: usize = 8;
/// Advice that ends the "out of fuel" message if the call has executed a workflow's code.
const IN_WORKFLOW: &str = "in a workflow. Each step repeats the code of the run's past steps: \
    move parts into children with cx.run(), and start fewer at once";

/// A line of a stack trace.
struct Frame<'a> {
    function: &'a str,
    /// `FILE:LINE`. The column is omitted, because transpiling doesn't preserve columns.
    place: &'a str,
}

impl<'a> Frame<'a> {
    /// Parses `at FUNCTION (FILE:LINE:COLUMN)` or `at FILE:LINE:COLUMN`. Returns `None` for frames in the engine's
    /// runtime, in generated code, and in the input of `JSON.parse` or `eval`.
    fn parse(line: &'a str) -> Option<Self> {
        let line = line.trim().strip_prefix("at ")?;
        let (function, place) = line.strip_suffix(')').and_then(|line| line.split_once(" (")).unwrap_or(("", line));
        Some(Self { function, place: place.rsplit_once(':')?.0 }).filter(|frame| !frame.is_internal())
    }

    fn is_internal(&self) -> bool {
        self.place.starts_with(RUNTIME) || self.place.starts_with('<') || self.place.ends_with(":0")
    }

    fn is_authors(&self) -> bool {
        !self.place.contains("node_modules/")
    }
}

fn text_of(value: js::Result<Value>) -> Option<String> {
    let text = value.and_then(|value| Ok((!value.is_nullish()).then_some(value.to_text()?.into_owned())));
    text.map_err(|thrown| thrown.take()).ok().flatten()
}

/// Returns the file and line of the author's code that is running.
pub(crate) fn location() -> Option<String> {
    running_places()?.into_iter().next()
}

/// Returns the files and lines of all running functions of the author, which tell the callers of a helper apart.
pub(crate) fn call_site() -> Option<String> {
    Some(running_places()?.join(" "))
}

fn running_places() -> Option<Vec<String>> {
    if js::context().is_null() {
        return None;
    }
    // SAFETY: the context is valid.
    let error = unsafe { Value::checked(JS_NewError(js::context())) };
    let stack = text_of(error.and_then(|error| error.get("stack")))?;
    Some(stack.lines().filter_map(Frame::parse).filter(Frame::is_authors).map(|frame| frame.place.to_owned()).collect())
}

/// Returns where the call has run out of fuel. Unlike [`location`], this allocates nothing, so it works after a trap.
pub(crate) fn trap_site() -> TrapSite {
    extern "C" fn is_wanted(running: &RunningFrame) -> bool {
        let frame = Frame { function: "", place: until_nul(&running.file) };
        !frame.is_internal() && frame.is_authors()
    }
    let mut frame = RunningFrame { function: [0; _], file: [0; _], line: 0 };
    // SAFETY: the context is valid, and a trap leaves the interpreter's stack frames intact.
    let is_found = !js::context().is_null() && unsafe { engine_find_frame(js::context(), is_wanted, &mut frame) };
    let mut site = TrapSite::current(is_found.then_some(&frame));
    if workflows::take_stretches() {
        let comma = if site.text().is_empty() { "" } else { ", " };
        let _ = write!(site, "{comma}{IN_WORKFLOW}");
    }
    site
}

impl Display for RunningFrame {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (file, line) = (until_nul(&self.file), self.line);
        match until_nul(&self.function) {
            "" => write!(out, "{file}:{line}"),
            function => write!(out, "{function} ({file}:{line})"),
        }
    }
}

fn until_nul(bytes: &[u8]) -> &str {
    CStr::from_bytes_until_nul(bytes).unwrap_or_default().to_str().unwrap_or_default()
}

/// Formats an exception as `FILE:LINE: MESSAGE`, followed by its stack trace. The location is the innermost frame in
/// the author's files.
pub(crate) fn describe(error: &Value) -> String {
    describe_at(error, None)
}

/// Like [`describe`], but uses `default_place` as the location if no frame is in the author's files.
pub(crate) fn describe_at(error: &Value, default_place: Option<&str>) -> String {
    let is_error = is_error(error);
    let stack = if is_error { text_of(error.get("stack")).unwrap_or_default() } else { String::new() };
    let mut frames: Vec<_> = stack.lines().filter_map(Frame::parse).collect();
    frames.dedup_by_key(|frame| frame.place);
    // A workflow fault sets `$hasPlace`, because its message already contains the location.
    let default_place = default_place.filter(|_| !is_error || text_of(error.get("$hasPlace")).is_none());
    let place = frames.iter().find(|frame| frame.is_authors()).map(|frame| frame.place).or(default_place);
    let mut text = place.map(|place| format!("{place}: ")).unwrap_or_default();
    text += &match is_error {
        true => text_of(Ok(error.clone())).unwrap_or_default(),
        false => format!("uncaught {}", describe_value(error)),
    };
    if let Some(cause) = is_error.then(|| text_of(error.get("cause"))).flatten().filter(|cause| !text.contains(cause)) {
        let _ = write!(text, " (cause: {cause})");
    }
    if let Some(advice) = text_of(runtime::call_hook("advice", std::slice::from_ref(error))) {
        let _ = write!(text, ". {advice}");
    }
    if frames.len() > 1 || frames.first().is_some_and(|frame| !frame.is_authors()) {
        for Frame { function, place } in frames.iter().take(FRAMES_MAX) {
            let _ = write!(text, "\n    at {}", format!("{place} {function}").trim_end());
        }
    }
    text
}

/// Whether a value is an `Error`, or inherits from it as a `DOMException` does.
fn is_error(value: &Value) -> bool {
    // SAFETY: the function only reads the value.
    let is_built_in = unsafe { JS_IsError(value.raw()) };
    is_built_in || Value::global().get("Error").is_ok_and(|class| value.is_instance_of(&class))
}

/// Formats `value` for an error message, truncated to 100 bytes.
pub(crate) fn describe_value(value: &Value) -> String {
    let inspected = text_of(runtime::call_hook("inspect", std::slice::from_ref(value)));
    let plain = || if value.kind() == Kind::Null { Some("null".to_owned()) } else { text_of(Ok(value.clone())) };
    let text = inspected.or_else(plain).unwrap_or_else(|| "undefined".to_owned());
    match text.floor_char_boundary(100) {
        end if end < text.len() => format!("{}…", &text[..end]),
        _ => text,
    }
}

/// Makes panic messages point to the author's source line. The crate `service` panics on some invalid arguments, such
/// as a malformed header.
pub(crate) fn set_panic_hook() {
    panic::set_hook(Box::new(|info| {
        let place = location().or_else(|| info.location().map(ToString::to_string)).unwrap_or_default();
        abi::trap(&format!("{place}: {}", info.payload_as_str().unwrap_or("panicked")))
    }));
}
