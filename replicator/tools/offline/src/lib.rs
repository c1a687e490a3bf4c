//! Replays and inspects a cluster's log offline, without a cluster.
//!
//! A [`History`] is a log with the *images* (full state machine snapshots) that a replay can start from: a stopped
//! node's data directory ([`Folder`]), a running node's [`DownloadedHistory`], or the [`InMemoryHistory`] of a saved
//! snapshot or of a [`Fixture`], which is a recorded run for a module's tests. [`Replay`] applies a history to a state
//! machine up to an index, and [`PointInTime`] finds the index for a time. [`list_calls`] lists the requests of a
//! history, with their responses. A [`Recording`] turns a part of it into a test of the module's crate. [`ModuleState`]
//! reads a machine's data, and [`changes`] compares two indexes. [`module_comparison`] runs another module over the
//! same log and compares the results, and [`rehearse`] finds the data that swapping to that module would lose.
//! [`check`] tells an author what is wrong with a module, without a cluster.
//!
//! This crate never modifies its input: it neither repairs a data directory nor truncates a torn tail. It doesn't
//! depend on networking or replication: the caller of [`Folder::new`] supplies the record decoder and the commit index.

pub mod changes;
pub mod check;
pub mod module_comparison;
pub mod wasi;

mod account_reset;
mod accounts;
mod answer;
mod calls;
mod downloaded_history;
mod error;
mod fixture;
mod folder;
mod fuel;
mod history;
mod in_memory_history;
mod outdated_sdk;
mod point_in_time;
mod recording;
mod rehearsal;
mod replay;
mod service_call;
mod shown;
mod spool;
mod state;
mod tally;
mod visitors;
mod workflows;

pub use account_reset::AccountReset;
pub use accounts::ACCOUNT_QUERY;
pub use answer::client_response;
pub use calls::{CallFilter, CallKind, LoggedCall, is_named, list_calls};
pub use downloaded_history::DownloadedHistory;
pub use error::OfflineError;
pub use fixture::{Fixture, FixtureError, FixtureHead, FixtureTail, FixtureWriter, Verified};
pub use folder::{Folder, Framing};
pub use fuel::{CostliestCall, FuelUse};
pub use history::{History, HistoryEntry, Modules, RecordedDigest};
pub use in_memory_history::InMemoryHistory;
pub use outdated_sdk::{REBUILD_ADVICE, has_outdated_sdk};
pub use point_in_time::PointInTime;
pub use recording::Recording;
pub use rehearsal::{Rehearsal, rehearse, rehearse_app_config};
pub use replay::{Progress, Replay};
pub use service_call::ServiceCall;
pub use shown::{ShownCall, ShownEntry};
pub use state::{
    Collection, IS_CONTENTLESS, IS_DATA, Loss, LossKind, Losses, ModuleState, Packed, ReadableState, StateDifference,
    StateDifferences, TIMERS_USER, Table, quoted,
};
pub use statemachine_wire::http::read_response;
pub use tally::Tally;
pub use visitors::{VISITOR_ADVICE, ignores_visitors, takes_visitors_as_users};
pub use workflows::{ChangedRuns, StrandedRuns, WORKFLOWS_USER, has_workflows};
