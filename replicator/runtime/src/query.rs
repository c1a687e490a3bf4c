//! Read-only queries. They run on a separate instance, whose memory is a *view*: a copy-on-write mapping of the file
//! behind the live instance's memory.
//!
//! Before each query, the instance gets the live globals and memory size. Afterwards, the pages that the query dirtied
//! are restored from the live memory, or the whole view is dropped if the query grew the memory. So a query's result
//! depends only on the state and the request, and a query affects neither the state nor other queries.
//!
//! Pages dirtied by log entries reach the view in one of two ways. A rollback copy writes them to the file, at the cost
//! of two system calls and a hash each. Or they are copied directly into private pages of the view (the *overlay*).
//! That is cheaper if the page is already private, so it is used while the view has few private pages.
//!
//! A query that exhausts its [`BriefFuel`] can be restarted as a [`DetachedQuery`], on its own view, which later
//! entries don't change.

mod brief_fuel;
mod detached;
mod instance;

use replicator_module::{
    outcome::{QueryOutcome, RequestResult},
    trap::{Trap, TrapKind},
};
use replicator_types::User;

pub use self::detached::{DetachedQuery, QueryEnd};
pub(crate) use self::{
    brief_fuel::BriefFuel,
    instance::{QueryInstance, QueryState},
};
use crate::{
    decode::Output,
    guest::{CallResult, Failure, Guest},
    halt::Halt,
};

/// Multiplier on `query_fuel` for operators' queries, so that a report can scan the whole state.
const OPERATOR_FUEL_FACTOR: u64 = 100;

/// Returns how much fuel a query of `user` may use.
pub(crate) fn fuel_limit(query_fuel: u64, user: Option<&User>) -> u64 {
    if user.is_some_and(User::is_operator) { query_fuel.saturating_mul(OPERATOR_FUEL_FACTOR) } else { query_fuel }
}

/// Returns a copy-on-write fork of `live`, whose memory file must be up to date. Unless the caller pins the fork's
/// view, the fork is valid only until the file next changes.
pub(crate) fn fork(live: &mut Guest, may_be_spare: bool) -> Result<Guest, Halt> {
    let mut fork = live.view(may_be_spare)?;
    fork.grow_to(live.memory().len())?;
    fork.set_globals(live.globals())?;
    Ok(fork)
}

/// Converts the result of the query that `guest` has just run to a [`QueryOutcome`].
fn outcome(called: Result<CallResult, Failure>, guest: &mut Guest) -> Result<QueryOutcome, Halt> {
    let (result, output) = match called {
        Ok(called) => (RequestResult::Reply(called.output.reply.clone()), called.output),
        Err(Failure::Trap(trap)) => {
            let logs = guest.lines_before(&trap);
            (RequestResult::Trap(trap), Output { logs, ..Output::default() })
        }
        Err(Failure::Halt(halt)) => return Err(halt),
    };
    // A module that isn't told the user can't return a user-specific result.
    let is_for_all = output.is_for_all || !guest.wants_users;
    Ok(QueryOutcome::Answered {
        result,
        is_for_all,
        is_timeless: output.is_timeless,
        pushes: output.pushes,
        logs: output.logs,
    })
}

/// Reports a host failure during a query as a trap. The state machine needn't halt: the state is intact, and log
/// entries may need fewer resources than the query.
pub(crate) fn failure(halt: &Halt) -> QueryOutcome {
    let kind = match halt {
        Halt::HostMemory(_) => TrapKind::OutOfMemory,
        Halt::NativeStack => TrapKind::StackOverflow,
        _ => TrapKind::Unreachable,
    };
    let result = RequestResult::Trap(Trap::with_message(kind, format!("this node can't answer it: {halt}")));
    QueryOutcome::Answered { result, is_for_all: false, is_timeless: false, pushes: Vec::new(), logs: Vec::new() }
}
