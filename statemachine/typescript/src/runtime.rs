//! Starts QuickJS, runs its jobs, and calls the functions that `runtime/index.js` provides to the engine.

use std::{
    cell::{OnceCell, RefCell},
    collections::VecDeque,
    ptr,
};

use crate::{
    binding::add_functions,
    call, context, crypto, definition, faults,
    js::{CONTEXT, Result, Thrown, Value, context},
    loader, natives,
    quickjs::*,
    recorded_rows, statement, types, variables, web, workflows,
};

/// How much of the stack of 1 MiB scripts may use before they get a `RangeError`: about 1,900 calls, which the host
/// allows from feature level 5 on. SQLite needs the rest.
const STACK_BYTES: size_t = 512 << 10;

thread_local! {
    /// The object `$native`, with the engine's functions. The runtime adds its own to it.
    static NATIVE: OnceCell<Value> = const { OnceCell::new() };
    /// The rejected promises that have no handler so far.
    static UNHANDLED: RefCell<VecDeque<Value>> = const { RefCell::new(VecDeque::new()) };
}

// SAFETY, for all calls of QuickJS in this file: `start` has made the runtime and the context, which are never freed.

pub(crate) fn runtime() -> *mut JSRuntime {
    unsafe { JS_GetRuntime(context()) }
}

/// Creates the context, unless it exists.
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
        natives::install,
        definition::install,
        web::install,
        crypto::install,
        variables::install,
        workflows::install,
        recorded_rows::install,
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
            // `await` handles the newest promise, and `Promise.allSettled` the oldest ones.
            let mut from_both_ends = (0..promises.len()).flat_map(|at| [promises.len() - 1 - at, at]);
            drop(from_both_ends.find(|at| promises[*at].raw() == promise).and_then(|at| promises.remove(at)));
        }
        false => promises.extend(unsafe { Value::checked(JS_DupValue(context(), promise)) }),
    });
}

/// Runs all jobs, and returns a function's result, or what it resolves to if it is a promise.
///
/// A rejection that nobody handles is thrown too, so that a forgotten `await` doesn't hide an error.
pub(crate) fn settle(result: Result<Value>) -> Result<Value> {
    // The jobs run after an exception too, so that none is left for the next call.
    let (result, jobs) = (result.map_err(Thrown::take), run_jobs());
    let result = result.and_then(|value| jobs.map(|()| value));
    let unhandled = UNHANDLED.take();
    let value = outcome(result.map_err(Thrown::new)?)?;
    unhandled.into_iter().next().map_or(Ok(value), outcome)
}

/// Runs jobs until none is left. Returns the first exception that one of them has thrown.
pub(crate) fn run_jobs() -> std::result::Result<(), Value> {
    let mut result = Ok(());
    while unsafe { JS_IsJobPending(runtime()) } {
        if unsafe { JS_ExecutePendingJob(runtime(), &mut ptr::null_mut()) } < 0 {
            result = result.and(Err(Thrown.take()));
        }
    }
    result
}

/// Returns the errors of the promises that were rejected without a handler so far, and forgets them.
pub(crate) fn take_unhandled() -> Vec<Value> {
    UNHANDLED.take().into_iter().filter_map(|promise| outcome(promise).map_err(Thrown::take).err()).collect()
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

/// Empties `RegExp.$1` and its relatives. quickjs/last-match.c says why.
pub(crate) fn forget_match() {
    unsafe { engine_forget_match(context()) }
}

/// Frees the cycles that a call for a log entry has left. quickjs/collector.c says how.
pub(crate) fn collect() {
    unsafe { engine_collect(runtime()) }
}

/// Spares the objects that exist now from all later collections.
pub(crate) fn fix_heap() {
    unsafe { engine_fix_heap(runtime()) }
}

/// Keeps the allocations of later calls on a few pages.
pub(crate) fn renew_arenas() {
    unsafe { engine_renew_arenas(runtime()) }
}
