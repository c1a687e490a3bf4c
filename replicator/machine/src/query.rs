//! Queries: calls on another instance, over a private view of the memory's file.
//!
//! Before each query, the view gets the live globals and the live memory size. After the query, the pages that it has
//! marked are overwritten with the live ones. If the query has grown the memory, the whole view is dropped. So the
//! result of a query depends only on the state and the request, and a query affects neither the state nor other
//! queries.
//!
//! A query that isn't over after [`BRIEF_FUEL`] can start again as a [`DetachedQuery`], on a view of its own that
//! doesn't change.

use std::ops::Range;

use replicator_types::User;

use crate::{
    decode::Output,
    guest::{CallResult, Failure, Guest, Input},
    halt::Halt,
    imitation::ImitatedHost,
    marks::overhang,
    memory::{Pin, discard},
    outcome::{QueryOutcome, RequestResult, Trap, TrapKind},
    page_set::PrivatePages,
};

/// The fuel of a brief query: one or two milliseconds of computing, several times what detaching a query costs.
const BRIEF_FUEL: u64 = 1 << 21;

/// The most memory that the instance for queries keeps in private pages, so that the next queries can write to them
/// without page faults.
const PRIVATE_BYTES_MAX: usize = 32 << 20;

/// How many times the usual fuel the queries of operators' tools get, so that a report can read the whole state.
const OPERATOR_FUEL_FACTOR: u64 = 100;

/// Returns how much fuel a query of `user` may use.
pub(crate) fn fuel_limit(query_fuel: u64, user: Option<&User>) -> u64 {
    if user.is_some_and(User::is_operator) { query_fuel.saturating_mul(OPERATOR_FUEL_FACTOR) } else { query_fuel }
}

/// Returns the fuel after which a query counts as long.
pub(crate) fn brief_fuel() -> u64 {
    match ImitatedHost::current() {
        Some(ImitatedHost::BriefQueryFuel(fuel)) => fuel,
        _ => BRIEF_FUEL,
    }
}

/// The module's instance for queries, whose memory is a copy-on-write view of the memory's file.
///
/// The caller keeps the file up to date ([`crate::rollback`]), and reports its changes to [`Self::follow`].
///
/// Invariant between queries: its memory isn't larger than the live one, equals the file, and has no marks.
pub(crate) struct QueryInstance {
    pub(crate) guest: Guest,
    /// The pages that queries have written, which therefore no longer follow the file.
    private: PrivatePages,
}

impl QueryInstance {
    pub(crate) fn new(live: &Guest) -> Result<Self, Halt> {
        let mut guest = live.view()?;
        discard(guest.memory_mut())?; // instantiation may have written the module's data segments
        Ok(Self { guest, private: PrivatePages::default() })
    }

    /// Updates this instance to the live state, and returns it as an independent copy.
    pub(crate) fn into_fork(mut self, live: &mut Guest) -> Result<Guest, Halt> {
        self.synchronise(live)?;
        Ok(self.guest)
    }

    /// Updates the private pages after the `written` ranges of the `live` memory were copied to the file.
    pub(crate) fn follow(&mut self, live: &[u8], written: &[Range<usize>]) {
        let memory = self.guest.memory_mut();
        for part in written.iter().flat_map(|range| self.private.within(range)) {
            memory[part.clone()].copy_from_slice(&live[part]);
        }
    }

    /// Answers a query with `fuel`. Also returns whether this instance can be used again: not if the query has grown
    /// its memory, nor after an error.
    pub(crate) fn query(&mut self, live: &mut Guest, input: &Input<'_>, fuel: u64) -> Result<(Called, bool), Halt> {
        self.synchronise(live)?;
        let arguments = self.guest.put_input(input, fuel)?;
        let region = self.guest.call_query(arguments);
        let called = self.guest.take_query_output(region);
        let is_reusable = self.guest.memory().len() == live.memory().len();
        if is_reusable {
            self.undo_writes(live.memory())?;
        }
        Ok((called, is_reusable))
    }

    fn synchronise(&mut self, live: &mut Guest) -> Result<(), Halt> {
        self.guest.grow_to(live.memory().len())?;
        self.guest.set_globals(live.globals())
    }

    fn undo_writes(&mut self, live: &[u8]) -> Result<(), Halt> {
        let marked = self.guest.marks().ranges(live.len());
        self.guest.marks().clear(&marked);
        self.private.add(&marked, live.len());
        let memory = self.guest.memory_mut();
        if self.private.bytes > PRIVATE_BYTES_MAX {
            return Ok(self.private.discard(memory)?);
        }
        for range in marked {
            // Copying an unchanged overhang could make its page private for nothing.
            let overhang = overhang(&range, live.len());
            let end = if memory[overhang.clone()] == live[overhang.clone()] { range.end } else { overhang.end };
            memory[range.start..end].copy_from_slice(&live[range.start..end]);
        }
        Ok(())
    }
}

/// What the module has returned for a query.
pub(crate) type Called = Result<CallResult, Failure>;

/// A query that any thread can answer while the machine goes on. It reads the state as it was when it was created.
///
/// Until it is dropped, it keeps the old content of each page that log entries change. If the host lacks the memory for
/// that, the query fails, and entries don't wait for it.
pub struct DetachedQuery(Detached);

enum Detached {
    /// An instance over a pinned view, and the arguments of its call. Its input is in place.
    Ready(Box<Guest>, (u32, u32)),
    /// The module can't be called.
    Failed(QueryOutcome),
}

impl DetachedQuery {
    /// Prepares a query for `fork`, the newest view of the memory's file.
    pub(crate) fn new(mut fork: Guest, input: &Input<'_>, fuel: u64) -> Result<Self, Halt> {
        let arguments = fork.put_input(input, fuel)?;
        fork.file().pin_view(fork.memory().len(), Pin::WhileRoom)?;
        Ok(Self(Detached::Ready(Box::new(fork), arguments)))
    }

    pub(crate) const fn failed(outcome: QueryOutcome) -> Self {
        Self(Detached::Failed(outcome))
    }

    /// Answers the query. The thread needs a stack of [`crate::apply_stack_bytes`].
    #[must_use]
    pub fn run(self) -> QueryOutcome {
        let (mut guest, arguments) = match self.0 {
            Detached::Ready(guest, arguments) => (guest, arguments),
            Detached::Failed(outcome) => return outcome,
        };
        let base = guest.memory().as_ptr().addr();
        let region = guest.call_query(arguments);
        if !guest.file().keep_pinned(base) {
            let reason = "it has no room to keep the state that the query reads, as requests change so much of it";
            return failure(&Halt::HostMemory(reason.to_owned()));
        }
        outcome(guest.take_query_output(region), guest.wants_users).unwrap_or_else(|halt| failure(&halt))
    }
}

/// Converts what the module has returned for a query.
pub(crate) fn outcome(called: Called, wants_users: bool) -> Result<QueryOutcome, Halt> {
    let (result, output) = match called {
        Ok(called) => (RequestResult::Reply(called.output.reply.clone()), called.output),
        Err(Failure::Trap(trap)) => (RequestResult::Trap(trap), Output::default()),
        Err(Failure::Halt(halt)) => return Err(halt),
    };
    let is_for_all = output.is_for_all || !wants_users;
    Ok(QueryOutcome::Answered {
        result,
        is_for_all,
        is_timeless: output.is_timeless,
        pushes: output.pushes,
        logs: output.logs,
    })
}

/// Returns the outcome of a query that this host can't answer. Only the query fails: the state is intact, and the next
/// log entry may need less.
pub(crate) fn failure(halt: &Halt) -> QueryOutcome {
    let kind = match halt {
        Halt::HostMemory(_) => TrapKind::OutOfMemory,
        Halt::NativeStack => TrapKind::StackOverflow,
        _ => TrapKind::Unreachable,
    };
    let result = RequestResult::Trap(Trap::with_message(kind, format!("this node can't answer it: {halt}")));
    QueryOutcome::Answered { result, is_for_all: false, is_timeless: false, pushes: Vec::new(), logs: Vec::new() }
}
