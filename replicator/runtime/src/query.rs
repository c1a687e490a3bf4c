//! Queries: calls on another instance, over a private view of the memory's file.
//!
//! Before each query, the view gets the live globals and the live memory size. After the query, the pages that it has
//! marked are overwritten with the live ones. If the query has grown the memory, the whole view is dropped. So the
//! result of a query depends only on the state and the request, and a query affects neither the state nor other
//! queries.
//!
//! The view gets the pages that requests have written in one of two ways. A rollback copy writes them to the file, which
//! takes two system calls and a hash for each. Or they are *laid over* the file as private pages of the view. That is
//! cheaper for a page that is private already, so it is done while the view has few private pages.
//!
//! A query that isn't over after [`BRIEF_FUEL`] can start again as a [`DetachedQuery`], on a view of its own that
//! doesn't change.

mod detached;
mod instance;

use replicator_module::{
    outcome::{QueryOutcome, RequestResult},
    trap::{Trap, TrapKind},
};
use replicator_types::User;

pub use self::detached::{DetachedQuery, QueryEnd};
pub(crate) use self::instance::{QueryInstance, QueryState};
use crate::{
    decode::Output,
    guest::{CallResult, Failure, Guest},
    halt::Halt,
    imitation::ImitatedHost,
};

/// The fuel of a brief query: half a millisecond of computing, about what detaching a query costs.
const BRIEF_FUEL: u64 = 1 << 21;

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

/// Returns an independent copy of the `live` instance, whose memory must equal its file.
pub(crate) fn fork(live: &mut Guest, may_be_spare: bool) -> Result<Guest, Halt> {
    let mut fork = live.view(may_be_spare)?;
    fork.grow_to(live.memory().len())?;
    fork.set_globals(live.globals())?;
    Ok(fork)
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
