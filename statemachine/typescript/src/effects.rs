//! Tells whether a request has changed nothing, so that its refusal can be a plain reply. `quickjs/effects.c` checks the
//! script's side.

use service::sql;

use crate::{
    js::{Thrown, context},
    quickjs::{engine_watch_calls, engine_were_calls_harmless},
    runtime,
};

/// Notes the functions that a request calls, until [`end_watch`].
pub(crate) fn watch() {
    // SAFETY: the context is valid.
    unsafe { engine_watch_calls(context(), true) };
}

pub(crate) fn end_watch() {
    // SAFETY: the context is valid.
    unsafe { engine_watch_calls(context(), false) };
}

/// Whether a request is watched, and has certainly changed no table, variable or timer, and has no output so far.
pub(crate) fn is_unchanged() -> bool {
    let listed = runtime::hook("harmless").map_err(Thrown::take);
    // SAFETY: the function only reads the value.
    sql::has_only_read() && listed.is_ok_and(|listed| unsafe { engine_were_calls_harmless(listed.raw()) })
}
