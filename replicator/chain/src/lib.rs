//! The chain replication protocol as pure state machines: events go in, effects come out.
//!
//! `docs/internals/chain.md` is the specification, and uses the same names. The crate has no clock, I/O or randomness:
//! heartbeat ticks are events, and the log is read through [`LogView`] and changed by effects.
//!
//! Every node that stores the log runs a [`Replica`]. Every node runs a [`Coordinator`], which reconfigures the chain
//! while that node leads the *configuration group*: a Raft group that replicates the [`ConfigurationRecord`].
//!
//! Sources: van Renesse and Schneider, "Chain Replication for Supporting High Throughput and Availability" (OSDI 2004);
//! "PacificA" (2008) and "Vertical Paxos" (2009) for a configuration kept outside the chain.

mod coordinator;
mod measurements;
mod message;
mod record;
mod replica;
mod timing;

pub use coordinator::{
    ChangeRequest, Coordinator, CoordinatorEffect, CoordinatorEvent, CoordinatorPhase, CoordinatorStatus, SLOW_LATENCY,
};
pub use measurements::Measurements;
pub use message::{LinkStatus, LogEntry, Message};
pub use record::{Attempt, CommandResult, Configuration, ConfigurationCommand, ConfigurationRecord, MemberId, Promise};
pub use replica::{
    ChainRole, LogView, PersistOrder, ProposalRefusal, Replica, ReplicaEffect, ReplicaEvent, ReplicaStatus,
};
pub use timing::ChainTiming;
