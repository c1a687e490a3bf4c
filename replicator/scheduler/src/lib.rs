//! Fair scheduling and admission control for a node's requests and queries.
//!
//! One policy covers all kinds of work: callers get equal shares of time, a caller's share is divided among its
//! connections, and on overload the busiest caller is rejected first. So a flood barely affects a quiet caller.
//!
//! ```text
//! requests, imports ──▶ Slots ───▶ Gate ──▶ log ──┐
//!                                                 ├─▶ MachineTurns ──▶ the apply thread, and helpers
//! queries ─────────────────────┬──▶ BriefQueue ───┘                       │ not over after about 2 ms
//! live queries ──▶ LiveQueue ──┘                                          ▼
//!                       a thread for each core ◀── StepQueue ◀── LongQueue, TrialQueue
//! ```
//!
//! A request can't be withdrawn once it is in the log, so requests are ordered by estimated cost. Queries are ordered
//! by the time that their callers have actually used (`fair_queue.rs`). Session and login commands bypass these queues.
//!
//! This crate has no threads, locks or clock. The node reports events with their times, and asks what to run next.

mod batches;
mod brief;
mod fair_queue;
mod live;
mod long;
mod requests;
mod slots;
mod steps;
mod trials;

use std::hash::{DefaultHasher, Hash, Hasher};

use self::fair_queue::FairQueue;
pub use self::{
    batches::BatchPlanner,
    brief::{BriefQueue, GROUP_TIME, MachineTurns},
    live::{LIVE_INTERVAL_MIN, LiveGroup, LiveId, LiveQueue},
    long::LongQueue,
    requests::{Backlog, Charge, Gate, HeldRequests, MethodId, MethodUse, Ticket, TimeUse},
    slots::{Amount, Slots},
    steps::{Started, StepQueue},
    trials::{TRIAL_TIME, TrialQueue},
};

/// The identity by which work is scheduled fairly: hashes of a caller and of one of its connections.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallerId {
    caller: u64,
    connection: u64,
}

impl CallerId {
    /// The pseudo-caller for work that serves several callers at once.
    pub const SHARED: Self = Self { caller: 1, connection: 0 };

    /// The pseudo-caller of all queries that restart after running out of memory.
    const REPEATER: u64 = 2;

    /// Returns the id under which this caller's query restarts after running out of memory. All restarted queries share
    /// one pseudo-caller, so that they wait for each other's memory. The real callers are scheduled as its connections.
    #[must_use]
    pub const fn repeating(self) -> Self {
        Self { caller: Self::REPEATER, connection: self.caller }
    }

    /// Returns the hash of the caller, which all its connections share.
    #[must_use]
    pub const fn caller(self) -> u64 {
        self.caller
    }

    /// Identifies a `caller`, such as a user or an address, and one of its connections.
    pub fn new(caller: impl Hash, connection: impl Hash) -> Self {
        fn hash_of(value: impl Hash) -> u64 {
            let mut hasher = DefaultHasher::new();
            value.hash(&mut hasher);
            hasher.finish()
        }
        Self { caller: hash_of(caller), connection: hash_of(connection) }
    }
}
