//! Describes how the results of two state machines differ, and names the usual causes.

use replicator_machine::{AppliedEntry, Command, Entry, Outcome, QueryOutcome, RequestResult};
use replicator_types::User;

use super::dynamic::{DifferingQuery, OtherMachine};
use crate::{client_response, module_comparison::DifferingEntry};

/// Maximum number of bytes of a request or response to print.
const SHOWN_BYTES: usize = 64;

/// Report text if results differ on a machine with another memory layout.
pub(super) const ADDRESSES: &str = "results change with the memory layout, so they depend on addresses. In Rust, the usual cause \
    is iterating over a HashMap or HashSet, whose order depends on addresses here: use BTreeMap or BTreeSet, or sort first. Others are pointers \
    that are compared, hashed or printed.";
/// Report text if results differ on a machine that was restored from a snapshot.
pub(super) const RESTORED: &str = "after snapshot and restore, results change, so an activation would change answers. Something that decides \
    them is missing in the snapshot, or is restored wrongly. In TypeScript, look for a variable that requests change, and keep its value in a \
    table. In Rust, look for a field with #[serde(skip)], or for results that depend on addresses, like the order of a HashMap.";
/// Report text if a snapshot changes in a round trip (snapshot, restore, snapshot).
pub(super) const SNAPSHOT: &str = "a snapshot that was restored gives another snapshot: something is lost or added on the way, or it is \
    written in an order that depends on addresses, like that of a HashMap in Rust: sort it.";

/// Describes the first entry or query for which `other` diverged from the reference state machine, if any.
pub(super) fn describe_first_difference(other: &OtherMachine) -> Option<String> {
    if let Some(DifferingEntry { position, entry, old, new, .. }) = other.differences.examples().first() {
        return Some(format!(
            "{} of {position}: {}, and otherwise {}",
            describe_entry(entry),
            outcome(old),
            outcome(new)
        ));
    }
    let DifferingQuery { query, first, other } = other.query.as_ref()?;
    let query = describe_request(query.user.as_ref(), &query.request);
    Some(format!("query {query}: {}, and otherwise {}", answer(first), answer(other)))
}

/// Describes a divergence between state machines that must be bit-identical, which the module can't have caused.
pub(super) fn unequal(other: &OtherMachine) -> String {
    let first = describe_first_difference(other)
        .unwrap_or_else(|| "all that comes out is equal, and the states aren't".to_owned());
    format!(
        "the same entries came to something else: this program, its wasm engine or this computer is broken. {first}"
    )
}

fn describe_entry(entry: &Entry) -> String {
    match &entry.command {
        Command::Request { request, .. } => format!("request {}", describe_request(None, request)),
        Command::UserRequest { user, request, .. } => format!("request {}", describe_request(Some(user), request)),
        _ => "an entry".to_owned(),
    }
}

fn describe_request(user: Option<&User>, request: &[u8]) -> String {
    let user = user.map(|user| format!(" of {user}")).unwrap_or_default();
    format!("{}{user}", format_bytes(request))
}

fn outcome(applied: &AppliedEntry) -> String {
    let pushes = match applied.pushes.first() {
        None => String::new(),
        Some(push) => format!(" with {} pushes, first {}", applied.pushes.len(), format_bytes(&push.payload)),
    };
    match &applied.outcome {
        Outcome::Executed { result, .. } => format!("{}{pushes}", self::result(result)),
        other => format!("{other:?}{pushes}"),
    }
}

fn answer(outcome: &QueryOutcome) -> String {
    match outcome {
        QueryOutcome::Answered { result, .. } => self::result(result),
        QueryOutcome::Refused(refusal) => refusal.to_string(),
    }
}

fn result(result: &RequestResult) -> String {
    match client_response(result) {
        Ok(response) => format_bytes(response),
        Err(trap) => format!("a trap ({trap})"),
    }
}

/// Formats `bytes` as an escaped, quoted string, truncated to `SHOWN_BYTES`.
fn format_bytes(bytes: &[u8]) -> String {
    let cut = &bytes[..bytes.len().min(SHOWN_BYTES)];
    let more = if cut.len() < bytes.len() { "…" } else { "" };
    format!("\"{}{more}\"", cut.escape_ascii())
}
