//! Runs read-only queries: brief ones in place, long ones detached on another thread.
//!
//! The module sees the query's user and session (0 if there is none), the applied position, the log time, sequence
//! number 0 and the caller's seed. The caller must check that the session is open ([`Machine::has_session`]).
//!
//! A query never halts the state machine: a host failure is reported as a trap.

use std::sync::{Arc, Weak};

use replicator_module::outcome::{QueryOutcome, RequestRefusal};
use replicator_runtime::{Application, Context, DetachedQuery, Halt, QueryRunner};
use replicator_types::{Seed, SessionId, User};

use super::Machine;

/// Runs queries with a small fuel budget on one thread. Borrows the state machine, so no entry is applied meanwhile.
pub struct BriefQueries<'a> {
    runner: QueryRunner<'a>,
    terms: QueryTerms,
    fuel: u64,
}

impl BriefQueries<'_> {
    /// Runs a query like [`Machine::query_with_seed`], at the time `max(log time, earliest_us)`.
    ///
    /// Returns `None` if the query exceeds the fuel budget for brief queries, or a helper thread's stack or memory. The
    /// caller can then restart it with [`Machine::detach_query`].
    pub fn query(
        &mut self,
        user: Option<&User>,
        session: Option<SessionId>,
        request: &[u8],
        earliest_us: i64,
        seed: Seed,
    ) -> Option<QueryOutcome> {
        match self.terms.admit(session, request, earliest_us, seed) {
            Ok(context) => self.runner.query(&context, user, request, self.fuel),
            Err(refusal) => Some(QueryOutcome::Refused(refusal)),
        }
    }
}

/// The call context and size limit shared by all queries on the same state.
#[derive(Clone, Copy)]
struct QueryTerms {
    context: Context,
    request_bytes_max: u64,
}

impl QueryTerms {
    fn admit(
        &self,
        session: Option<SessionId>,
        request: &[u8],
        earliest_us: i64,
        seed: Seed,
    ) -> Result<Context, RequestRefusal> {
        let (bytes, max) = (request.len() as u64, self.request_bytes_max);
        if bytes > max {
            return Err(RequestRefusal::TooLarge { bytes, max });
        }
        let (client, time_us) = (session.unwrap_or_default(), self.context.time_us.max(earliest_us));
        Ok(Context { client, time_us, seed, ..self.context })
    }
}

impl Machine {
    /// Runs a read-only query on the state at [`Machine::applied`]. Its seed is all zeros, so the result is repeatable.
    ///
    /// # Errors
    /// If the machine has halted.
    pub fn query_as(
        &mut self,
        user: Option<&User>,
        session: Option<SessionId>,
        request: &[u8],
    ) -> Result<QueryOutcome, Halt> {
        self.query_with_seed(user, session, request, Seed::default())
    }

    /// Like [`Machine::query_as`], with a `seed` for the query's random numbers.
    ///
    /// # Errors
    /// If the machine has halted.
    pub fn query_with_seed(
        &mut self,
        user: Option<&User>,
        session: Option<SessionId>,
        request: &[u8],
        seed: Seed,
    ) -> Result<QueryOutcome, Halt> {
        self.check_not_halted()?;
        Ok(match self.admit_query(session, request, i64::MIN, seed) {
            Ok((application, context)) => application.query(&context, user, request),
            Err(refusal) => QueryOutcome::Refused(refusal),
        })
    }

    /// Like [`Machine::query_as`], for an anonymous caller.
    ///
    /// # Errors
    /// If the machine has halted.
    pub fn query(&mut self, session: Option<SessionId>, request: &[u8]) -> Result<QueryOutcome, Halt> {
        self.query_as(None, session, request)
    }

    /// Returns up to `threads` query runners. The first is for the current thread, and the others are for helper
    /// threads.
    ///
    /// # Errors
    /// The outer error if the machine has halted. The inner error if no query can run now: it is the outcome to report
    /// for the next query.
    pub fn brief_queries(&mut self, threads: usize) -> Result<Result<Vec<BriefQueries<'_>>, QueryOutcome>, Halt> {
        self.check_not_halted()?;
        Ok(self.query_terms().map_err(QueryOutcome::Refused).and_then(|(application, terms)| {
            let fuel = application.brief_fuel();
            let runners = application.query_runners(threads)?.into_iter();
            Ok(runners.map(|runner| BriefQueries { runner, terms, fuel }).collect())
        }))
    }

    /// Prepares a query to run on another thread. It sees the current state, as [`Machine::query_as`] would, at the
    /// time `max(log time, earliest_us)`.
    ///
    /// # Errors
    /// If the machine has halted.
    pub fn detach_query(
        &mut self,
        user: Option<&User>,
        session: Option<SessionId>,
        request: &[u8],
        earliest_us: i64,
        seed: Seed,
    ) -> Result<DetachedQuery, Halt> {
        self.check_not_halted()?;
        Ok(match self.admit_query(session, request, earliest_us, seed) {
            Ok((application, context)) => application.detach_query(&context, user, request),
            Err(refusal) => DetachedQuery::failed(QueryOutcome::Refused(refusal)),
        })
    }

    /// Returns a handle that can be upgraded until this state machine is dropped. A state machine may be dropped
    /// because it has diverged, and the results of its detached queries must then be discarded.
    #[must_use]
    pub fn lifetime(&self) -> Weak<()> {
        Arc::downgrade(&self.lifetime)
    }

    /// Discards the module instance for queries, after a host panic has interrupted a query. The next query gets a new
    /// instance.
    pub fn drop_query_instance(&mut self) {
        self.state.iter_mut().for_each(|state| state.application.drop_query_instance());
    }

    fn admit_query(
        &mut self,
        session: Option<SessionId>,
        request: &[u8],
        earliest_us: i64,
        seed: Seed,
    ) -> Result<(&mut Application, Context), RequestRefusal> {
        let (application, terms) = self.query_terms()?;
        Ok((application, terms.admit(session, request, earliest_us, seed)?))
    }

    fn query_terms(&mut self) -> Result<(&mut Application, QueryTerms), RequestRefusal> {
        let (Some(state), Some(applied)) = (&mut self.state, self.applied) else {
            return Err(RequestRefusal::NoGenesis);
        };
        let context = Context { time_us: state.metadata.time_us, ..state.context(applied, Seed::default()) };
        let request_bytes_max = state.metadata.genesis.limits.request_bytes.into();
        Ok((&mut state.application, QueryTerms { context, request_bytes_max }))
    }
}
