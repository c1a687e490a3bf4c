//! Detects requests without side effects, whose refusal can be a plain reply because nothing needs to be rolled back.
//! `quickjs/effects.c` does the check on the JavaScript side.

use service::sql;

use crate::{
    js::{Thrown, context},
    quickjs::{engine_watch_calls, engine_were_calls_harmless},
    runtime,
};

/// Starts recording which functions the current request calls, until [`end_watch`].
pub(crate) fn watch() {
    // SAFETY: the context is valid.
    unsafe { engine_watch_calls(context(), true) };
}

pub(crate) fn end_watch() {
    // SAFETY: the context is valid.
    unsafe { engine_watch_calls(context(), false) };
}

/// Whether the request under [`watch`] has certainly changed no table, variable or timer, and produced no output so
/// far.
pub(crate) fn is_unchanged() -> bool {
    let listed = runtime::hook("harmless").map_err(Thrown::take);
    // SAFETY: the function only reads the value.
    sql::has_only_read() && listed.is_ok_and(|listed| unsafe { engine_were_calls_harmless(listed.raw()) })
}
