//! Names for parts of the state, so that a node evaluates a live query only when something that it has read changes.
//!
//! The names that a call mentions are collected here, and appended to its output when it ends. Each becomes a push
//! without a payload, to a receiver that nobody can subscribe to. So nodes that don't know parts compute the same
//! results as those that do.

use std::cell::RefCell;

use crate::Output;

/// The first half of the receiver of a push that names a part. The second half is the hash of the name.
pub(crate) const PREFIX: [u8; 8] = *b"rsm-part";

/// What the current call has said about parts.
struct Mentions {
    call: Option<CallKind>,
    /// Hashes of the parts that the entry has changed, or that the query has read.
    parts: Vec<u64>,
    /// Whether the application itself has named a part. Otherwise its query may have read anything.
    is_declared: bool,
    /// Whether the query has read something that any entry can change.
    reads_everything: bool,
    /// Whether the query is known not to have read the time.
    ignores_time: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallKind {
    Entry,
    Query,
}

impl Mentions {
    const fn new(call: Option<CallKind>) -> Self {
        Self { call, parts: Vec::new(), is_declared: false, reads_everything: false, ignores_time: false }
    }
}

thread_local! {
    static MENTIONS: RefCell<Mentions> = const { RefCell::new(Mentions::new(None)) };
}

/// Says that the current query reads this part of the state. A part is any name that you choose, such as `lot/7`.
///
/// If a query names parts, it must name all that it reads: while clients watch it, a node evaluates it again only after
/// [`changed`] was called for one of them. A query that names none is evaluated again after every log entry. That is
/// also right for a query that reads the time.
///
/// The test harness panics if the answer to a query changes although none of its parts has. Outside of queries, this
/// function does nothing.
pub fn depends_on(part: &str) {
    mention(CallKind::Query, part, true);
}

/// Says that the current request, tick or timer changes this part of the state. See [`depends_on`].
///
/// Clients never see the name. Outside of calls for log entries, this function does nothing.
pub fn changed(part: &str) {
    mention(CallKind::Entry, part, true);
}

/// Like [`depends_on`], for libraries that read their own state during the application's query. The part counts only if
/// the application names its parts too.
pub fn also_depends_on(part: &str) {
    mention(CallKind::Query, part, false);
}

/// Makes nodes evaluate the current query again after every log entry, whatever parts it names.
pub fn depends_on_everything() {
    MENTIONS.with_borrow_mut(|mentions| mentions.reads_everything = mentions.call == Some(CallKind::Query));
}

/// Promises that the current query calls [`depends_on_time`] if it reads the time from now on. That spares an idle node
/// the evaluations by which it finds out whether the answer changes as time passes.
pub fn track_time() {
    MENTIONS.with_borrow_mut(|mentions| mentions.ignores_time = mentions.call == Some(CallKind::Query));
}

/// Makes nodes evaluate the current query again as time passes, whatever parts it names.
pub fn depends_on_time() {
    depends_on_everything();
    MENTIONS.with_borrow_mut(|mentions| mentions.ignores_time = false);
}

fn mention(call: CallKind, part: &str, is_declared: bool) {
    MENTIONS.with_borrow_mut(|mentions| {
        if mentions.call == Some(call) {
            mentions.parts.push(hash(part));
            mentions.is_declared |= is_declared;
        }
    });
}

/// FNV-1a. If two names have the same hash, a query is only evaluated more often than necessary.
fn hash(name: &str) -> u64 {
    name.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}

/// Begins to collect the parts of a call.
#[inline]
pub(crate) fn begin(call: CallKind) {
    MENTIONS.with_borrow_mut(|mentions| *mentions = Mentions::new(Some(call)));
}

/// Whether a query or a call for a log entry is running.
pub(crate) fn is_in_call() -> bool {
    MENTIONS.with_borrow(|mentions| mentions.call.is_some())
}

/// Forgets a call that a panic has ended. In a cluster, the host undoes it.
#[cfg(not(target_arch = "wasm32"))]
pub(crate) fn abandon_call() {
    MENTIONS.set(Mentions::new(None));
}

/// Appends the parts of the call to its output, each once.
#[inline]
pub(crate) fn end(output: &mut Output) {
    let Mentions { mut parts, is_declared, reads_everything, ignores_time, .. } = MENTIONS.replace(Mentions::new(None));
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
            output.log("before the reply");
            output.reply_to_all(b"7");
            end(&mut output);
            records(output.list()).any(|(tag, to, _)| tag == TAG_REPLY && to[..2] == [1, 1])
        };
        assert!(is_timeless(&[track_time, depends_on_everything]));
        assert!(!is_timeless(&[track_time, depends_on_time]));
        assert!(!is_timeless(&[]));
    }
}
