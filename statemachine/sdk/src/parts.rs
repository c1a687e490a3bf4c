//! Dependency tracking for live queries. A *part* is a piece of the state that the application has named. A node
//! re-evaluates a live query only when a part that the query has read changes.
//!
//! The parts that a call declares are appended to its output when it ends. Each is encoded as an empty push to an
//! address that nobody can subscribe to, so older nodes without this feature compute the same results.

use std::cell::RefCell;

use crate::Output;

/// First 8 bytes of the `to` address of a push that encodes a part. The last 8 bytes are the hash of the part's name.
pub(crate) const PREFIX: [u8; 8] = *b"rsm-part";

/// The reads or writes that the current call has declared.
struct Dependencies {
    call: Option<CallKind>,
    /// Hashes of the parts that the entry has changed, or that the query has read.
    parts: Vec<u64>,
    /// True if the application, not just a library, has declared a part. If false, a query is assumed to read the whole
    /// state.
    is_declared: bool,
    /// True if the query must be re-evaluated after every log entry, regardless of `parts`.
    reads_everything: bool,
    /// Whether the query is known not to have read the time.
    ignores_time: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallKind {
    Entry,
    Query,
}

impl Dependencies {
    const fn new(call: Option<CallKind>) -> Self {
        Self { call, parts: Vec::new(), is_declared: false, reads_everything: false, ignores_time: false }
    }
}

thread_local! {
    static DEPENDENCIES: RefCell<Dependencies> = const { RefCell::new(Dependencies::new(None)) };
}

/// Declares that the current query reads `part` of the state. The name is arbitrary, such as `lot/7`.
///
/// A query that declares parts must declare all that it reads: a node re-evaluates a live query only after [`changed`]
/// was called for one of them. A query without parts is re-evaluated after every log entry, which also suits queries
/// that read the time.
///
/// The test harness panics if a query's result changes although none of its parts did. Outside of queries, this
/// function does nothing.
pub fn depends_on(part: &str) {
    declare(CallKind::Query, || hash(part), true);
}

/// Declares that the current request, tick or timer changes `part` of the state. See [`depends_on`].
///
/// Clients never see the name. Outside of calls for log entries, this function does nothing.
pub fn changed(part: &str) {
    declare(CallKind::Entry, || hash(part), true);
}

/// Like [`depends_on`], for libraries that read their own state during the application's query. The part counts only if
/// the application names its parts too.
pub fn also_depends_on(part: &str) {
    declare(CallKind::Query, || hash(part), false);
}

/// Like [`also_depends_on`], for a library that computes the ids of its parts itself.
#[inline]
pub fn also_depends_on_id(id: u64) {
    declare(CallKind::Query, || id, false);
}

/// Like [`changed`], for a library that computes the ids of its parts itself.
#[inline]
pub fn changed_id(id: u64) {
    declare(CallKind::Entry, || id, true);
}

/// Makes nodes re-evaluate the current live query after every log entry, regardless of its declared parts.
pub fn depends_on_everything() {
    DEPENDENCIES.with_borrow_mut(|declared| declared.reads_everything = declared.call == Some(CallKind::Query));
}

/// Promises that the rest of the current query calls [`depends_on_time`] if it reads the time. Without this promise, an
/// idle node re-evaluates the live query periodically in case the result is time-dependent.
pub fn track_time() {
    DEPENDENCIES.with_borrow_mut(|declared| declared.ignores_time = declared.call == Some(CallKind::Query));
}

/// Makes nodes re-evaluate the current live query as time passes, regardless of its declared parts.
pub fn depends_on_time() {
    depends_on_everything();
    DEPENDENCIES.with_borrow_mut(|declared| declared.ignores_time = false);
}

#[inline]
fn declare(call: CallKind, id: impl FnOnce() -> u64, is_declared: bool) {
    DEPENDENCIES.with_borrow_mut(|declared| {
        if declared.call == Some(call) {
            declared.parts.push(id());
            declared.is_declared |= is_declared;
        }
    });
}

/// FNV-1a. A collision only causes needless re-evaluations of a live query.
fn hash(name: &str) -> u64 {
    name.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}

/// Resets the dependency tracking at the start of a call.
#[inline]
pub(crate) fn begin(call: CallKind) {
    DEPENDENCIES.with_borrow_mut(|declared| *declared = Dependencies::new(Some(call)));
}

/// Whether a query or a call for a log entry is running.
pub(crate) fn is_in_call() -> bool {
    DEPENDENCIES.with_borrow(|declared| declared.call.is_some())
}

/// Resets the dependency tracking after a panic in a native test. In a cluster, the host's rollback does this.
#[cfg(not(target_arch = "wasm32"))]
pub(crate) fn abandon_call() {
    DEPENDENCIES.set(Dependencies::new(None));
}

/// Ends the call's dependency tracking, and appends the deduplicated parts to `output`. Appends no parts if the
/// application has declared none, or the query depends on everything.
#[inline]
pub(crate) fn end(output: &mut Output) {
    let Dependencies { mut parts, is_declared, reads_everything, ignores_time, .. } =
        DEPENDENCIES.replace(Dependencies::new(None));
    if ignores_time {
        output.mark_reply_timeless();
    }
    if is_declared && !reads_everything {
        parts.sort_unstable();
        parts.dedup();
        parts.into_iter().for_each(|part| output.name_part(part));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{TAG_REPLY, records};

    #[test]
    fn reply_is_timeless_only_if_the_query_tracks_the_time_and_has_not_read_it() {
        let is_timeless = |steps: &[fn()]| {
            let mut output = Output::new();
            output.begin(true);
            begin(CallKind::Query);
            steps.iter().for_each(|step| step());
            output.add_line(b"before the reply");
            output.reply_to_all(b"7");
            end(&mut output);
            records(output.list()).any(|(tag, to, _)| tag == TAG_REPLY && to[..2] == [1, 1])
        };
        assert!(is_timeless(&[track_time, depends_on_everything]));
        assert!(!is_timeless(&[track_time, depends_on_time]));
        assert!(!is_timeless(&[]));
    }
}
