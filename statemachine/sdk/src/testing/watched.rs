//! Detects missing `depends_on` and `changed` calls. The harness treats each query with declared parts as a live query,
//! and checks after each call that a node's cached result wouldn't be stale.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::Harness;
use crate::{
    Context, StateMachine,
    context::Call,
    output::{TAG_PUSH, TAG_REPLY, records},
    parts::PREFIX,
};

/// Number of most recent queries that the harness re-evaluates after every call.
const WATCHED_MAX: usize = 64;

/// A query with declared dependencies, and its last result.
pub(super) struct WatchedQuery {
    context: Context,
    request: Vec<u8>,
    answer: ReplyAndParts,
}

/// A call's reply, and the state [parts](crate::parts) that the call has declared as read or changed.
pub(super) struct ReplyAndParts {
    reply: Vec<u8>,
    parts: Vec<[u8; 16]>,
}

impl ReplyAndParts {
    pub(super) fn read(list: &[u8]) -> Self {
        let reply = records(list).find(|(tag, ..)| *tag == TAG_REPLY).map(|(.., reply)| reply.to_vec());
        let parts = records(list).filter(|(tag, to, _)| *tag == TAG_PUSH && to.starts_with(&PREFIX));
        Self { reply: reply.unwrap_or_default(), parts: parts.map(|(_, to, _)| to).collect() }
    }
}

impl<M: StateMachine> Harness<M> {
    /// Starts re-evaluating a query after every call, if it has declared parts. Evicts the oldest query beyond
    /// `WATCHED_MAX`.
    pub(super) fn watch(&mut self, context: Context, request: &[u8], answer: ReplyAndParts) {
        let caller = |context: &Context| (context.session, context.user);
        self.watched.retain(|other| other.request != request || caller(&other.context) != caller(&context));
        if !answer.parts.is_empty() {
            self.watched.drain(..self.watched.len().saturating_sub(WATCHED_MAX - 1));
            self.watched.push(WatchedQuery { context, request: request.to_vec(), answer });
        }
    }

    /// Re-evaluates the watched queries after a call that has declared the parts in `changed` as modified.
    ///
    /// # Panics
    /// If a query's result has changed although none of its parts did.
    pub(super) fn check_watched(&mut self, call: Call, context: &Context, request: &[u8], changed: &ReplyAndParts) {
        for mut watched in std::mem::take(&mut self.watched) {
            if call == Call::Disconnect && watched.context.session == context.session {
                continue;
            }
            (watched.context.index, watched.context.time_us) = (context.index, context.time_us);
            let len = self.write_input(Call::Request, &watched.context, &watched.request);
            let answer = catch_unwind(AssertUnwindSafe(|| ReplyAndParts::read(self.guest.query(len)))).ok();
            if watched.answer.parts.iter().any(|part| changed.parts.contains(part)) {
                if let Some(answer) = answer {
                    self.watch(watched.context, &watched.request, answer);
                }
                continue;
            }
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let reply = answer.map(|answer| answer.reply);
            assert!(
                reply.as_ref() == Some(&watched.answer.reply),
                "watchers would miss a change: {} has changed the answer to the query {} from {} to {}, but none of the \
                 parts that the query names. Call `changed` for one of them, or `depends_on` for what else it reads",
                if call == Call::Request { format!("the request {}", text(request)) } else { format!("{call:?}") },
                text(&watched.request),
                text(&watched.answer.reply),
                reply.map_or_else(|| "a panic".to_owned(), |reply| text(&reply)),
            );
            self.watched.push(watched);
        }
    }
}
