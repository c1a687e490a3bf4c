//! Answers queries: at once, or on another thread if they are long.
//!
//! For the module, a query comes from a user and a session, or from session 0. It has the applied index, the log time,
//! sequence number 0 and a seed of zeros. The caller checks whether the session is open, with [`Machine::has_session`].
//!
//! No query halts the machine: if this host fails, the outcome is a trap.

use std::sync::{Arc, Weak};

use replicator_module::outcome::{QueryOutcome, RequestRefusal};
use replicator_runtime::{Application, Context, DetachedQuery, Halt, brief_fuel};
use replicator_types::{Seed, SessionId, User};

use super::Machine;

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
        Ok(self.query_within(user, session, request, i64::MIN, u64::MAX)?.expect("no limit allows more fuel"))
    }

    /// Answers a query of an anonymous caller, like [`Machine::query_as`].
    ///
    /// # Errors
    /// If the machine has halted.
    pub fn query(&mut self, session: Option<SessionId>, request: &[u8]) -> Result<QueryOutcome, Halt> {
        self.query_as(None, session, request)
    }

    /// Answers a query like [`Machine::query_as`], unless it computes for more than half a millisecond. Then returns
    /// None, and [`Machine::detach_query`] can start it again. Its time is `earliest_us` if the log's is earlier.
    ///
    /// # Errors
    /// If the machine has halted.
    pub fn query_briefly(
        &mut self,
        user: Option<&User>,
        session: Option<SessionId>,
        request: &[u8],
        earliest_us: i64,
    ) -> Result<Option<QueryOutcome>, Halt> {
        self.query_within(user, session, request, earliest_us, brief_fuel())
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

    fn query_within(
        &mut self,
        user: Option<&User>,
        session: Option<SessionId>,
        request: &[u8],
        earliest_us: i64,
        fuel_max: u64,
    ) -> Result<Option<QueryOutcome>, Halt> {
        self.check_not_halted()?;
        Ok(match self.admit_query(session, request, earliest_us) {
            Ok((application, context)) => application.query(&context, user, request, fuel_max),
            Err(refusal) => Some(QueryOutcome::Refused(refusal)),
        })
    }

    fn admit_query(
        &mut self,
        session: Option<SessionId>,
        request: &[u8],
        earliest_us: i64,
    ) -> Result<(&mut Application, Context), RequestRefusal> {
        let (Some(state), Some(applied)) = (&mut self.state, self.applied) else {
            return Err(RequestRefusal::NoGenesis);
        };
        let (bytes, max) = (request.len() as u64, state.metadata.genesis.limits.request_bytes.into());
        if bytes > max {
            return Err(RequestRefusal::TooLarge { bytes, max });
        }
        let (client, time_us) = (session.unwrap_or_default(), state.metadata.time_us.max(earliest_us));
        let context = Context { client, time_us, ..state.context(applied, Seed::default()) };
        Ok((&mut state.application, context))
    }
}
