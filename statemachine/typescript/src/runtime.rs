//! Starts QuickJS, runs its jobs, and calls the functions that `runtime/index.js` provides to the engine.

use std::{
    cell::{OnceCell, RefCell},
    collections::VecDeque,
    ptr,
};

use crate::{
    binding::add_functions,
    call, context, crypto, definition, dropped_values, faults,
    js::{CONTEXT, Result, Thrown, Value, context},
    loader, natives,
    quickjs::*,
    recorded_rows, routes, statement, types, variables, web, workflows,
};

/// QuickJS's share of the 1 MiB stack, beyond which scripts get a `RangeError`. Enough for about 1,900 nested calls,
/// which the host allows from feature level 5 on. SQLite needs the rest.
const STACK_BYTES: size_t = 512 << 10;

thread_local! {
    /// The global object `$native`, which holds the native functions. The JavaScript runtime adds its hooks to it.
    static NATIVE: OnceCell<Value> = const { OnceCell::new() };
    /// The rejected promises that have no handler so far.
    static UNHANDLED: RefCell<VecDeque<Value>> = const { RefCell::new(VecDeque::new()) };
}

// SAFETY, for all calls of QuickJS in this file: `start` has made the runtime and the context, which are never freed.

pub(crate) fn runtime() -> *mut JSRuntime {
    unsafe { JS_GetRuntime(context()) }
}

/// Initialises QuickJS and installs the native functions. Does nothing if the context already exists.
pub(crate) fn start() {
    if !context().is_null() {
        return;
    }
    faults::set_panic_hook();
    unsafe {
        let runtime = JS_NewRuntime();
        JS_SetMaxStackSize(runtime, STACK_BYTES);
        JS_SetHostPromiseRejectionTracker(runtime, Some(track_rejection), ptr::null_mut());
        CONTEXT.set(JS_NewContext(runtime));
        engine_add_match_getters(context());
    }
    let (native, global) = (Value::object(), Value::global());
    for install in [
        types::install,
        statement::install,
        context::install,
        routes::install,
        natives::install,
        definition::install,
        web::install,
        crypto::install,
        variables::install,
        workflows::install,
        recorded_rows::install,
        dropped_values::install,
    ] {
        install(&native);
    }
    loader::install();
    add_functions(&global.get("Math").expect("QuickJS has Math"), &[(c"random", call::random_number)]);
    global.set("$native", native.clone());
    NATIVE.with(|cell| drop(cell.set(native)));
}

/// Calls a function that the runtime has added to `$native`.
pub(crate) fn call_hook(name: &str, arguments: &[Value]) -> Result<Value> {
    hook(name)?.call(arguments)
}

/// Returns a value that the runtime has added to `$native`.
pub(crate) fn hook(name: &str) -> Result<Value> {
    NATIVE.with(|native| native.get().expect("the engine has started").get(name))
}

unsafe extern "C" fn track_rejection(
    _: *mut JSContext,
    promise: JSValue,
    _: JSValue,
    is_handled: bool,
    _: *mut c_void,
) {
    UNHANDLED.with_borrow_mut(|promises| match is_handled {
        true => {
            // Search from both ends: `await` handles the newest promise, and `Promise.allSettled` the oldest promises.
            let mut from_both_ends = (0..promises.len()).flat_map(|at| [promises.len() - 1 - at, at]);
            drop(from_both_ends.find(|at| promises[*at].raw() == promise).and_then(|at| promises.remove(at)));
        }
        false => promises.extend(unsafe { Value::checked(JS_DupValue(context(), promise)) }),
    });
}

/// Drains the job queue, and returns `result`, or its resolved value if it is a promise.
///
/// Also throws any unhandled rejection, so that a forgotten `await` doesn't hide an error.
pub(crate) fn settle(result: Result<Value>) -> Result<Value> {
    // Drain the jobs even after an exception, so that none leaks into the next call.
    let (result, jobs) = (result.map_err(Thrown::take), run_jobs());
    let result = result.and_then(|value| jobs.map(|()| value));
    let unhandled = UNHANDLED.take();
    let value = outcome(result.map_err(Thrown::new)?)?;
    unhandled.into_iter().next().map_or(Ok(value), outcome)
}

/// Runs pending promise jobs until the queue is empty. Fails with the first exception that a job has thrown.
pub(crate) fn run_jobs() -> std::result::Result<(), Value> {
    let mut result = Ok(());
    while unsafe { JS_IsJobPending(runtime()) } {
        if unsafe { JS_ExecutePendingJob(runtime(), &mut ptr::null_mut()) } < 0 {
            result = result.and(Err(Thrown.take()));
        }
    }
    result
}

/// Takes the rejection reasons of all promises that have no handler so far.
pub(crate) fn take_unhandled() -> Vec<Value> {
    UNHANDLED.take().into_iter().filter_map(|promise| outcome(promise).map_err(Thrown::take).err()).collect()
}

/// Whether `value` is a promise that hasn't settled.
pub(crate) fn is_pending(value: &Value) -> bool {
    unsafe { JS_PromiseState(context(), value.raw()) == JSPromiseStateEnum_JS_PROMISE_PENDING }
}

fn outcome(value: Value) -> Result<Value> {
    let settled = || unsafe { Value::checked(JS_PromiseResult(context(), value.raw())) };
    #[allow(non_upper_case_globals)]
    match unsafe { JS_PromiseState(context(), value.raw()) } {
        JSPromiseStateEnum_JS_PROMISE_FULFILLED => settled(),
        JSPromiseStateEnum_JS_PROMISE_REJECTED => Err(Thrown::new(settled()?)),
        JSPromiseStateEnum_JS_PROMISE_PENDING => Err(Thrown::type_error(
            "a promise is still pending at the end of the call, which can't wait: use cx.after() or cx.fetch()",
        )),
        _ => Ok(value),
    }
}

/// Clears the legacy static properties of `RegExp`, such as `RegExp.$1`. See quickjs/last-match.c for the reason.
pub(crate) fn forget_match() {
    unsafe { engine_forget_match(context()) }
}

/// Garbage-collects the reference cycles that applying a log entry has left behind. See quickjs/collector.c.
pub(crate) fn collect() {
    unsafe { engine_collect(runtime()) }
}

/// Exempts all existing objects from future garbage collections.
pub(crate) fn fix_heap() {
    unsafe { engine_fix_heap(runtime()) }
}

/// Switches to fresh allocator arenas, so that later calls dirty only a few memory pages.
pub(crate) fn renew_arenas() {
    unsafe { engine_renew_arenas(runtime()) }
}
