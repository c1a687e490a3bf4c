//! Decides whose work a node does next.
//!
//! There is one rule for all kinds of work: callers get equal parts of the time, a caller's part is divided among its
//! connections, and if too much waits, the busiest caller is refused first. So a quiet caller hardly notices a flood.
//!
//! ```text
//! requests, imports ──▶ Places ──▶ Gate ──▶ log ──┐
//!                                                 ├─▶ MachineTurns ──▶ the apply thread, and helpers
//! queries ─────────────────────┬──▶ BriefQueue ───┘                       │ not over after half a millisecond
//! live queries ──▶ LiveQueue ──┘                                          ▼
//!                       a thread for each core ◀── StepQueue ◀── LongQueue, TrialQueue
//! ```
//!
//! A request can't be taken back once it is in the log, so it is ordered by its estimated cost. Queries are ordered by
//! the time that their callers have really used (`fair_queue.rs`). Sessions and logins pass none of these queues.
//!
//! This crate has no threads, locks or clock. The node reports what has happened and when, and asks what is next.

mod batches;
mod brief;
mod fair_queue;
mod live;
mod long;
mod places;
mod requests;
mod steps;
mod trials;

use std::hash::{DefaultHasher, Hash, Hasher};

use self::fair_queue::FairQueue;
pub use self::{
    batches::BatchPlanner,
    brief::{BriefQueue, GROUP_TIME, MachineTurns},
    live::{LIVE_INTERVAL_MIN, LiveGroup, LiveId, LiveQueue},
    long::LongQueue,
    places::{Amount, Places},
    requests::{Backlog, Charge, Gate, HeldRequests, MethodId, MethodUse, Ticket, TimeUse},
    steps::{Started, StepQueue},
    trials::{TRIAL_TIME, TrialQueue},
};

/// Tells apart the callers that take turns.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallerId {
    caller: u64,
    connection: u64,
}

impl CallerId {
    /// Stands for work that is done for several callers at once.
    pub const SHARED: Self = Self { caller: 1, connection: 0 };

    /// The caller of all queries that start again after a lack of memory.
    const REPEATER: u64 = 2;

    /// Returns the id with which a query of this caller starts again after a lack of memory. All such queries count as
    /// one caller, so that they wait for each other's memory. Their real callers take turns as its connections.
    #[must_use]
    pub const fn repeating(self) -> Self {
        Self { caller: Self::REPEATER, connection: self.caller }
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
