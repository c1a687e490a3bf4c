//! Long queries, which run in short steps on any thread while the state machine keeps applying entries.
//!
//! The call runs on its own stack (a wasmtime fiber), and yields after each slice of fuel. So it occupies no thread
//! between steps, and dropping it cancels it. Yielding doesn't change its fuel use.
//!
//! The query reads a pinned view ([`crate::memory`]). The pages that it writes, and the old content of pages that log
//! entries change, are held as a revocable [`Lease`] of host memory.

use std::{
    mem::MaybeUninit,
    pin::Pin,
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use replicator_module::outcome::QueryOutcome;

use super::{BriefFuel, failure, outcome};
use crate::{
    guest::{Guest, Input},
    halt::Halt,
    host_memory::{Lease, Revocation},
    rollback::thread_time,
};

/// Duration of one step. The cost of page faults limits the memory that a query can allocate in this time to a few MiB.
const STEP_TIME: Duration = Duration::from_millis(2);
/// A step also ends after this many fuel slices, because the simulation's clock doesn't advance during a step.
const STEP_SLICES_MAX: usize = 256;

/// A long query, which runs in resumable steps on a snapshot of the state at its creation.
pub struct DetachedQuery {
    call: Pin<Box<dyn Future<Output = QueryEnd> + Send>>,
    /// `None` if the query failed before it could start.
    lease: Option<Lease>,
}

/// How a detached query has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueryEnd {
    Answered(QueryOutcome),
    /// The query was cancelled because other work needed its memory. A retry may succeed.
    GaveWay,
    /// The query exceeded the free memory, although no other query held much. Contains the error outcome for the
    /// client.
    TooLarge(QueryOutcome),
}

impl From<&Revocation> for QueryEnd {
    fn from(revocation: &Revocation) -> Self {
        match revocation {
            Revocation::GaveWay => Self::GaveWay,
            Revocation::TooLarge(error) => Self::TooLarge(failure(&error.clone().into())),
        }
    }
}

impl DetachedQuery {
    /// Prepares a query on `fork`, which must be the newest view of its memory file. At its end, the query reports
    /// its fuel use to `brief`.
    pub(crate) fn new(mut fork: Guest, input: &Input<'_>, fuel: u64, brief: BriefFuel) -> Result<Self, Halt> {
        let arguments = fork.put_input(input, fuel)?;
        let lease = fork.file().lease_view(fork.memory().len())?;
        Ok(Self { call: Box::pin(call(fork, arguments, lease.clone(), brief)), lease: Some(lease) })
    }

    pub fn failed(outcome: QueryOutcome) -> Self {
        Self { call: Box::pin(async { QueryEnd::Answered(outcome) }), lease: None }
    }

    /// Runs the query for about 2 ms. Returns the CPU time used, and the query's end if it was reached. Must not be
    /// called again after the end.
    pub fn step(&mut self) -> (Duration, Option<QueryEnd>) {
        let (began, thread_began, faults) = (Instant::now(), thread_time(), page_faults());
        let mut end = None;
        for _ in 0..STEP_SLICES_MAX {
            end = self.revoked().or_else(|| self.run_slice());
            if end.is_some() || began.elapsed() >= STEP_TIME {
                break;
            }
        }
        if let Some(lease) = &self.lease {
            // This overcounts, as read faults allocate nothing. But they are few, because each maps many pages.
            lease.add((page_faults() - faults) * rustix::param::page_size());
            lease.check();
        }
        // The simulation replaces `Instant`, but not the CPU clock, and needs repeatable results.
        (thread_time().saturating_sub(thread_began).min(began.elapsed()), end.or_else(|| self.revoked()))
    }

    /// Runs the query to its end on this thread.
    #[must_use]
    pub fn run(mut self) -> QueryEnd {
        loop {
            if let (_, Some(end)) = self.step() {
                return end;
            }
        }
    }

    fn revoked(&self) -> Option<QueryEnd> {
        self.lease.as_ref()?.revocation().map(QueryEnd::from)
    }

    fn run_slice(&mut self) -> Option<QueryEnd> {
        match self.call.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(end) => Some(end),
            Poll::Pending => None,
        }
    }
}

async fn call(mut guest: Guest, arguments: (u32, u32), lease: Lease, brief: BriefFuel) -> QueryEnd {
    let fuel = guest.fuel_left().unwrap_or_default();
    let region = guest.call_query_in_slices(arguments, lease.clone()).await;
    lease.end(); // No revocation can discard pages now, so the host may read the view.
    if let Some(revocation) = lease.revocation() {
        return revocation.into();
    }
    brief.record_detached(fuel.saturating_sub(guest.fuel_left().unwrap_or_default()));
    let called = guest.take_query_output(region);
    let outcome = outcome(called, &mut guest).unwrap_or_else(|halt| failure(&halt));
    guest.recycle_view();
    QueryEnd::Answered(outcome)
}

/// Returns the current thread's count of minor page faults.
fn page_faults() -> usize {
    let mut usage = MaybeUninit::<libc::rusage>::zeroed();
    // SAFETY: the call writes only to `usage`, which consists of numbers, and so is valid even if the call fails.
    let usage = unsafe {
        libc::getrusage(libc::RUSAGE_THREAD, usage.as_mut_ptr());
        usage.assume_init()
    };
    usage.ru_minflt as usize
}
