//! Answers queries: at once, or on another thread if they are long.
//!
//! For the module, a query comes from a user and a session, or from session 0. It has the applied index, the log time,
//! sequence number 0 and a seed of zeros. The caller checks whether the session is open, with [`Machine::has_session`].
//!
//! No query halts the machine: if this host fails, the outcome is a trap.

use std::sync::{Arc, Weak};

use replicator_module::outcome::{QueryOutcome, RequestRefusal};
use replicator_runtime::{Application, Context, DetachedQuery, Halt, QueryRunner, brief_fuel};
use replicator_types::{Seed, SessionId, User};

use super::Machine;

/// Answers brief queries on one thread. The machine can't change while this exists.
pub struct BriefQueries<'a> {
    runner: QueryRunner<'a>,
    terms: QueryTerms,
    fuel: u64,
}

impl BriefQueries<'_> {
    /// Answers a query like [`Machine::query_as`], at the time `earliest_us` if the log's is earlier.
    ///
    /// Returns None if the query is long: it uses much fuel, or more stack or memory than a helper has.
    /// [`Machine::detach_query`] can then start it again.
    pub fn query(
        &mut self,
        user: Option<&User>,
        session: Option<SessionId>,
        request: &[u8],
        earliest_us: i64,
    ) -> Option<QueryOutcome> {
        match self.terms.admit(session, request, earliest_us) {
            Ok(context) => self.runner.query(&context, user, request, self.fuel),
            Err(refusal) => Some(QueryOutcome::Refused(refusal)),
        }
    }
}

/// What all queries of one state have in common.
#[derive(Clone, Copy)]
struct QueryTerms {
    context: Context,
    request_bytes_max: u64,
}

impl QueryTerms {
    fn admit(&self, session: Option<SessionId>, request: &[u8], earliest_us: i64) -> Result<Context, RequestRefusal> {
        let (bytes, max) = (request.len() as u64, self.request_bytes_max);
        if bytes > max {
            return Err(RequestRefusal::TooLarge { bytes, max });
        }
        let (client, time_us) = (session.unwrap_or_default(), self.context.time_us.max(earliest_us));
        Ok(Context { client, time_us, ..self.context })
    }
}

impl Machine {
    /// Answers a query from the state at [`Machine::applied`], without changing it.
    ///
    /// # Errors
    /// If the machine has halted.
    pub fn query_as(
        &mut self,
        user: Option<&User>,
        session: Option<SessionId>,
        request: &[u8],
    ) -> Result<QueryOutcome, Halt> {
        self.check_not_halted()?;
        Ok(match self.admit_query(session, request, i64::MIN) {
            Ok((application, context)) => application.query(&context, user, request),
            Err(refusal) => QueryOutcome::Refused(refusal),
        })
    }

    /// Answers a query of an anonymous caller, like [`Machine::query_as`].
    ///
    /// # Errors
    /// If the machine has halted.
    pub fn query(&mut self, session: Option<SessionId>, request: &[u8]) -> Result<QueryOutcome, Halt> {
        self.query_as(None, session, request)
    }

    /// Prepares brief queries for this thread, which gets the first element, and for up to `threads - 1` others.
    ///
    /// # Errors
    /// If the machine has halted. The inner error is the outcome for the next query, which can't be run now.
    pub fn brief_queries(&mut self, threads: usize) -> Result<Result<Vec<BriefQueries<'_>>, QueryOutcome>, Halt> {
        self.check_not_halted()?;
        Ok(self.query_terms().map_err(QueryOutcome::Refused).and_then(|(application, terms)| {
            let runners = application.query_runners(threads)?.into_iter();
            Ok(runners.map(|runner| BriefQueries { runner, terms, fuel: brief_fuel() }).collect())
        }))
    }

    /// Prepares a query for another thread. Its outcome is the one that [`Machine::query_as`] would have now, but
    /// at the time `earliest_us` if the log's is earlier.
    ///
    /// # Errors
    /// If the machine has halted.
    pub fn detach_query(
        &mut self,
        user: Option<&User>,
        session: Option<SessionId>,
        request: &[u8],
        earliest_us: i64,
    ) -> Result<DetachedQuery, Halt> {
        self.check_not_halted()?;
        Ok(match self.admit_query(session, request, earliest_us) {
            Ok((application, context)) => application.detach_query(&context, user, request),
            Err(refusal) => DetachedQuery::failed(QueryOutcome::Refused(refusal)),
        })
    }

    /// Returns a reference that is valid as long as this machine exists. A machine may be dropped because its state is
    /// wrong, and the outcomes of its detached queries must then be dropped too.
    #[must_use]
    pub fn lifetime(&self) -> Weak<()> {
        Arc::downgrade(&self.lifetime)
    }

    /// Drops the module's instance for queries, after a panic has interrupted one. The next query gets a new instance.
    pub fn drop_query_instance(&mut self) {
        self.state.iter_mut().for_each(|state| state.application.drop_query_instance());
    }

    fn admit_query(
        &mut self,
        session: Option<SessionId>,
        request: &[u8],
        earliest_us: i64,
    ) -> Result<(&mut Application, Context), RequestRefusal> {
        let (application, terms) = self.query_terms()?;
        Ok((application, terms.admit(session, request, earliest_us)?))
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
