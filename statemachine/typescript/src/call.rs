//! State of the currently executing call: its context, clock and random number generator.

use std::{
    cell::{Cell, RefCell},
    ptr,
};

use rand::Rng as _;
use service::{Accounts, Context, setup};

use crate::{
    binding::Arguments,
    faults,
    js::{self, Result, Thrown, Value},
    runtime, workflows,
};

/// The kind of call that the script is executing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// `replicator module build` is evaluating the script's top-level code.
    Build,
    /// The script runs as a test or a tool, with a clock that the host sets.
    Tool,
    Init,
    /// A log entry: a request, a timer, or the start or end of a session.
    Entry,
    Query,
}

thread_local! {
    static PHASE: Cell<Phase> = const { Cell::new(Phase::Build) };
    static TIME_US: Cell<i64> = const { Cell::new(0) };
    /// How many calls this instance has begun.
    static CALL_COUNT: Cell<u64> = const { Cell::new(0) };
    /// The current call's context. Null outside of [`lend`], and while [`with_context`] has borrowed it.
    static CONTEXT: Cell<*mut Context<'static>> = const { Cell::new(ptr::null_mut()) };
    /// The service's accounts. Null outside of [`lend`], and if the service has no accounts.
    static ACCOUNTS: Cell<*const RefCell<Accounts>> = const { Cell::new(ptr::null()) };
    /// State of the deterministic PRNG behind `Math.random` in builds, tests and tools.
    static GENERATOR: Cell<u64> = const { Cell::new(0) };
    /// Error message for the first time that the author's top-level code read the clock or a random number.
    static UNTIMELY: Cell<Option<String>> = const { Cell::new(None) };
}

pub(crate) fn phase() -> Phase {
    PHASE.get()
}

pub(crate) fn begin(phase: Phase, time_us: i64) {
    PHASE.set(phase);
    TIME_US.set(time_us);
    CALL_COUNT.update(|count| count + 1);
    runtime::forget_match();
}

/// Returns the number of the current call within this instance, from 1.
pub(crate) fn call_number() -> u64 {
    CALL_COUNT.get()
}

pub(crate) fn has_tables() -> bool {
    matches!(phase(), Phase::Init | Phase::Entry | Phase::Query)
}

/// Makes `cx` and `accounts` available to the native functions that the script calls during `run`.
pub(crate) fn lend<T>(cx: &mut Context<'_>, accounts: Option<&RefCell<Accounts>>, run: impl FnOnce() -> T) -> T {
    // The queries of a route's handler run within the handler's call.
    let outer_context = CONTEXT.replace(ptr::from_mut(cx).cast());
    let outer_accounts = ACCOUNTS.replace(accounts.map_or(ptr::null(), ptr::from_ref));
    let result = run();
    CONTEXT.set(outer_context);
    ACCOUNTS.set(outer_accounts);
    result
}

pub(crate) fn try_with_context<T>(run: impl FnOnce(&mut Context<'_>) -> T) -> Option<T> {
    let cx = CONTEXT.replace(ptr::null_mut());
    // SAFETY: `lend` holds the borrow, and the pointer was taken out of `CONTEXT`, so there is no alias.
    let result = unsafe { cx.as_mut() }.map(run);
    CONTEXT.set(cx);
    result
}

pub(crate) fn with_context<T>(run: impl FnOnce(&mut Context<'_>) -> T) -> Result<T> {
    try_with_context(run).ok_or_else(|| Thrown::type_error("this works only while a method or a timer runs"))
}

/// Like [`with_context`], but throws in a query. `action` completes "a query can't …".
pub(crate) fn with_entry<T>(action: &str, run: impl FnOnce(&mut Context<'_>) -> T) -> Result<T> {
    if phase() == Phase::Query {
        return Err(Thrown::type_error(format!("a query can't {action}: use a request")));
    }
    with_context(run)
}

pub(crate) fn with_accounts<T>(run: impl FnOnce(&RefCell<Accounts>) -> Result<T>) -> Result<T> {
    service::http::note_read();
    // SAFETY: `lend` holds the borrow.
    let accounts = unsafe { ACCOUNTS.get().as_ref() };
    run(accounts.ok_or_else(|| Thrown::type_error("cx.accounts needs the option `accounts` of service()"))?)
}

/// Takes the pending error, if the author's top-level code has read the clock or a random number.
pub(crate) fn take_untimely() -> Option<String> {
    UNTIMELY.take()
}

/// Records an error because top-level code has read `what` (the time or randomness), which would be frozen into the
/// module. Reads by packages while they load are allowed.
fn note_untimely(what: &str) {
    let error = UNTIMELY.take().or_else(|| {
        let at = faults::location()?;
        let advice = "If a package asks for it, as Luxon does for each zone, make the value in a function";
        Some(format!(
            "{at}: only methods, timers and init have {what}, from the log; here it would be a constant. {advice}"
        ))
    });
    UNTIMELY.set(error);
}

/// The clock of `Date`. The C library of rquickjs-sys calls it.
#[unsafe(no_mangle)]
extern "C" fn __rquickjs_host_now_us() -> f64 {
    match phase() {
        Phase::Init => return statemachine::setup::time_us() as f64,
        Phase::Build if !js::context().is_null() => note_untimely("the time"),
        _ => statemachine::parts::depends_on_time(),
    }
    workflows::time_us().unwrap_or(TIME_US.get()) as f64
}

/// Returns the next number of a deterministic SplitMix64 generator.
fn next_predictable() -> u64 {
    GENERATOR.set(GENERATOR.get().wrapping_add(0x9e37_79b9_7f4a_7c15));
    let mix = |bits: u64, shift: u32, factor: u64| (bits ^ (bits >> shift)).wrapping_mul(factor);
    mix(mix(mix(GENERATOR.get(), 30, 0xbf58_476d_1ce4_e5b9), 27, 0x94d0_49bb_1331_11eb), 31, 1)
}

/// Implements `Math.random`.
pub(crate) fn random_number(_: &Arguments<'_>) -> Result<Value> {
    if phase() == Phase::Build {
        note_untimely("randomness");
    }
    let mut drawn = [0; 8];
    let bits = match phase() {
        _ if workflows::draw(&mut drawn) => u64::from_le_bytes(drawn),
        Phase::Entry | Phase::Query => with_context(|cx| cx.random().next_u64())?,
        Phase::Init => setup::random().next_u64(),
        _ => next_predictable(),
    };
    Ok(((bits >> 11) as f64 / (1_u64 << 53) as f64).into())
}

pub(crate) fn random_bytes(arguments: &Arguments<'_>) -> Result<Value> {
    let mut bytes = vec![0; arguments.number(0)? as usize];
    match phase() {
        _ if workflows::draw(&mut bytes) => {}
        Phase::Entry => with_context(|cx| cx.random().fill_bytes(&mut bytes))?,
        Phase::Query if with_context(|cx| cx.has_entropy())? => with_context(|cx| cx.random().fill_bytes(&mut bytes))?,
        Phase::Init => setup::random().fill_bytes(&mut bytes),
        Phase::Tool => bytes.fill_with(|| next_predictable() as u8),
        _ => return Err(Thrown::type_error("only requests and timers, and init, have unpredictable random bytes")),
    }
    Ok(bytes.as_slice().into())
}
