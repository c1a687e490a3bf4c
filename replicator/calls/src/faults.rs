//! Decides what a caller learns about a *fault*: a trap of the module that is no deliberate refusal.
//!
//! A fault's text may quote any data of the application, so only operators get it. Other callers get an id, by which
//! `replicator logs` finds the text.

use replicator_machine::{
    Trap, TrapKind,
    limits::{MEMORY_PAGES_MAX, names_memory_max},
};
use replicator_node::FaultId;

/// Who receives an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    Operator,
    Others,
}

/// The kind of call that has trapped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Call {
    Request,
    Query,
}

/// Returns the error message for `trap`. It omits advice on raising limits, which is in `docs/operations/trouble.md`.
pub(crate) fn message(audience: Audience, call: Call, trap: &Trap, id: FaultId) -> String {
    // A refusal's text is written for the caller.
    let may_read = audience == Audience::Operator || trap.answer().is_some();
    let (noun, trapped) = match call {
        Call::Request => ("request", "the module trapped, and left no effect"),
        Call::Query => ("query", "the module trapped"),
    };
    let general = match trap.kind {
        // Advise splitting the work rather than reducing it, which could lead authors to weaken a password hash.
        TrapKind::OutOfFuel => format!(
            "the {noun} needs more computing time than one {noun} may use, and had no effect; split the work into \
             several calls. Hashes are a common cause: use random ids in place of cuid2, and accounts or a login \
             provider in place of password hashes"
        ),
        // The text says whether a query has exceeded the module's memory or the node's.
        TrapKind::OutOfMemory if may_read && call == Call::Query => return format!("{trapped}: {trap}"),
        TrapKind::OutOfMemory if names_memory_max(&trap.message) => format!(
            "the application's memory is full at its maximum of {MEMORY_PAGES_MAX} pages, so the {noun} had no effect"
        ),
        TrapKind::OutOfMemory => {
            format!("the application's memory is full, so the {noun} had no effect; its operator can give it more")
        }
        _ if may_read => return format!("{trapped}: {trap}"),
        _ => format!("{trapped}: its operator can look up the cause"),
    };
    if may_read { general } else { format!("{general} (fault {id})") }
}
