//! Native support for `runtime/workflows`. A *stretch* is a piece of a workflow run's code that executes without
//! waiting. Each stretch has its own clock and random number generator, which every replay reproduces.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
};

use rand::{Rng as _, SeedableRng as _, rngs::ChaCha12Rng};

use crate::{
    binding::{Arguments, add_functions},
    call::{call_number, with_context, with_entry},
    faults,
    js::{Result, Thrown, Value, context},
    literals,
    quickjs::{engine_call_alone, engine_set_cleaning_up},
    runtime,
};

struct Stretch {
    time_us: i64,
    random: ChaCha12Rng,
    drawn_bytes: usize,
    is_replay: bool,
}

thread_local! {
    static STRETCH: RefCell<Option<Stretch>> = const { RefCell::new(None) };
    /// Whether the current call has executed or replayed any code of a workflow.
    static HAS_STRETCHES: Cell<bool> = const { Cell::new(false) };
    /// The ids of the runs that the current call has looked up, each with a fault if it has only named other workflows.
    static LOOK_UPS: RefCell<BTreeMap<String, String>> = const { RefCell::new(BTreeMap::new()) };
}

pub(crate) fn install(native: &Value) {
    add_functions(
        native,
        &[
            (c"callNumber", |_| Ok((call_number() as f64).into())),
            (c"enterStretch", enter_stretch),
            (c"leaveStretch", |_| {
                set_cleaning_up(false);
                runtime::forget_match();
                Ok(STRETCH.take().map(|stretch| stretch.drawn_bytes as f64).into())
            }),
            (c"enterCleanUp", |_| {
                set_cleaning_up(true);
                Ok(Value::UNDEFINED)
            }),
            (c"retryFailed", |arguments| {
                let prefix = arguments.text(0)?;
                with_entry("cancel runs", |cx| cx.retry_failed_timers(&prefix)).map(|()| Value::UNDEFINED)
            }),
            (c"lockTables", |arguments| {
                service::sql::lock_workflow_tables(arguments.get(0).is_true());
                Ok(Value::UNDEFINED)
            }),
            // SAFETY: the context is valid, and the call only borrows the function.
            (c"callAlone", |arguments| unsafe { Value::checked(engine_call_alone(context(), arguments.get(0).raw())) }),
            (c"runJobs", |_| runtime::run_jobs().map(|()| Value::UNDEFINED).map_err(Thrown::new)),
            (c"takeUnhandled", |_| Ok(Value::array(runtime::take_unhandled()))),
            (c"joinSchemes", |_| Ok(literals::JOINS_SCHEMES.replace(true).into())),
            (c"answerBytes", |_| with_context(|cx| cx.fetched().unwrap_or_default().into())),
            (c"answerKey", |_| with_context(|cx| cx.fetched_key().as_deref().into())),
            (c"timerFailures", |_| with_context(|cx| f64::from(cx.timer_failures()).into())),
            (c"withdraw", |arguments| {
                let numbers = arguments.text(0)?;
                with_entry("cancel runs", |cx| cx.withdraw_fetches(&numbers)).map(|()| Value::UNDEFINED)
            }),
            (c"noteLookUp", note_look_up),
            (c"callSite", |_| Ok(faults::call_site().as_deref().into())),
            (c"describeError", |arguments| Ok(faults::describe(arguments.get(0)).as_str().into())),
            (c"hash", |arguments| {
                Ok(f64::from(hash(arguments.number(0)? as u32, arguments.text(1)?.as_bytes())).into())
            }),
            (c"collect", |_| {
                runtime::collect();
                Ok(Value::UNDEFINED)
            }),
        ],
    );
}

/// Implements `enterStretch(timeMs, seed, isReplay)`: installs the clock and the random number generator for a stretch
/// of workflow code. Uses the first 32 bytes of `seed`.
fn enter_stretch(arguments: &Arguments<'_>) -> Result<Value> {
    let (time_us, text) = (arguments.number(0)? as i64 * 1_000, arguments.text(1)?);
    let random = ChaCha12Rng::from_seed(std::array::from_fn(|at| text.as_bytes().get(at).copied().unwrap_or(0)));
    runtime::forget_match();
    HAS_STRETCHES.set(true);
    STRETCH.set(Some(Stretch { time_us, random, drawn_bytes: 0, is_replay: arguments.get(2).is_true() }));
    Ok(Value::UNDEFINED)
}

/// Implements `noteLookUp(id, fault)`. An empty `fault` means that the call has found the run `id`, which
/// excuses all its failed look-ups of `id`.
fn note_look_up(arguments: &Arguments<'_>) -> Result<Value> {
    let (id, fault) = (arguments.text(0)?.into_owned(), arguments.text(1)?.into_owned());
    LOOK_UPS.with_borrow_mut(|faults| {
        let known = faults.entry(id).or_insert_with(|| fault.clone());
        if fault.is_empty() {
            known.clear();
        }
    });
    Ok(Value::UNDEFINED)
}

/// Returns why the current call must fail, if it has got null for a run that exists. Forgets the call's look-ups.
pub(crate) fn take_look_up_fault() -> Option<String> {
    LOOK_UPS.take().into_values().find(|fault| !fault.is_empty())
}

/// Tells QuickJS whether a workflow's clean-ups are running (quickjs/hooks/clean-up.patch).
fn set_cleaning_up(is_cleaning_up: bool) {
    // SAFETY: the runtime is never freed.
    unsafe { engine_set_cleaning_up(runtime::runtime(), is_cleaning_up) }
}

pub(crate) fn time_us() -> Option<i64> {
    STRETCH.with_borrow(|stretch| Some(stretch.as_ref()?.time_us))
}

pub(crate) fn is_replaying() -> bool {
    STRETCH.with_borrow(|stretch| stretch.as_ref().is_some_and(|stretch| stretch.is_replay))
}

/// Fills `bytes` from the running workflow's replayable random number generator. Returns false outside of workflow
/// code.
pub(crate) fn draw(bytes: &mut [u8]) -> bool {
    STRETCH.with_borrow_mut(|stretch| {
        let Some(stretch) = stretch else { return false };
        stretch.drawn_bytes += bytes.len();
        stretch.random.fill_bytes(bytes);
        true
    })
}

/// Returns whether the current call has executed a workflow's code, and resets the flag.
pub(crate) fn take_stretches() -> bool {
    HAS_STRETCHES.get() && HAS_STRETCHES.take()
}

/// Adds `bytes` to the hash `before`, like FNV-1a. Journals store the result, so this function must never change.
pub(crate) fn hash(before: u32, bytes: &[u8]) -> u32 {
    bytes.iter().chain(&[0xff]).fold(before, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}
