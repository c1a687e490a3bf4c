//! Queries: calls on another instance, over a private view of the memory's file.
//!
//! Before each query, the view gets the live globals and the live memory size. After the query, the pages that it has
//! marked are overwritten with the live ones. If the query has grown the memory, the whole view is dropped. So the
//! result of a query depends only on the state and the request, and a query affects neither the state nor other
//! queries.
//!
//! A query that isn't over after [`BRIEF_FUEL`] can start again as a [`DetachedQuery`], on a view of its own that
//! doesn't change.

mod detached;

use std::ops::Range;

use replicator_module::{
    outcome::{QueryOutcome, RequestResult},
    trap::{Trap, TrapKind},
};
use replicator_types::User;

pub use self::detached::{DetachedQuery, QueryEnd};
use crate::{
    decode::Output,
    guest::{CallResult, Failure, Guest, Input},
    halt::Halt,
    imitation::ImitatedHost,
    marks::overhang,
    page_set::PrivatePages,
};

/// The fuel of a brief query: half a millisecond of computing, about what detaching a query costs.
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
pub fn brief_fuel() -> u64 {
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
        Ok(Self { guest: live.view(false)?, private: PrivatePages::default() })
    }

    /// Updates the private pages after the `written` ranges of the `live` memory were copied to the file.
    pub(crate) fn follow(&mut self, live: &[u8], written: &[Range<usize>]) {
        let memory = self.guest.memory_mut();
        for part in written.iter().flat_map(|range| self.private.within(range)) {
            memory[part.clone()].copy_from_slice(&live[part]);
        }
    }

    /// Answers a query with `fuel`, or returns None if that runs out below the `limit`. Also returns whether this
    /// instance can be used again: not if the query has grown its memory, nor after an error.
    pub(crate) fn query(
        &mut self,
        live: &mut Guest,
        input: &Input<'_>,
        fuel: u64,
        limit: u64,
    ) -> Result<(Option<QueryOutcome>, bool), Halt> {
        synchronise(&mut self.guest, live)?;
        let arguments = self.guest.put_input(input, fuel)?;
        let region = self.guest.call_query(arguments);
        let answered = match self.guest.take_query_output(region) {
            Err(Failure::Trap(trap)) if trap.kind == TrapKind::OutOfFuel && fuel < limit => None,
            called => Some(outcome(called, &mut self.guest)?),
        };
        let is_reusable = self.guest.memory().len() == live.memory().len();
        if is_reusable {
            self.undo_writes(live.memory())?;
        }
        Ok((answered, is_reusable))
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

/// Returns an independent copy of the `live` instance, whose memory must equal its file.
pub(crate) fn fork(live: &mut Guest, may_be_spare: bool) -> Result<Guest, Halt> {
    let mut fork = live.view(may_be_spare)?;
    synchronise(&mut fork, live)?;
    Ok(fork)
}

fn synchronise(view: &mut Guest, live: &mut Guest) -> Result<(), Halt> {
    view.grow_to(live.memory().len())?;
    view.set_globals(live.globals())
}

/// Converts what `guest` has just returned for a query.
fn outcome(called: Result<CallResult, Failure>, guest: &mut Guest) -> Result<QueryOutcome, Halt> {
    let (result, output) = match called {
        Ok(called) => (RequestResult::Reply(called.output.reply.clone()), called.output),
        Err(Failure::Trap(trap)) => {
            let logs = guest.locate_trap(&trap).into_iter().collect();
            (RequestResult::Trap(trap), Output { logs, ..Output::default() })
        }
        Err(Failure::Halt(halt)) => return Err(halt),
    };
    let is_for_all = output.is_for_all || !guest.wants_users;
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
