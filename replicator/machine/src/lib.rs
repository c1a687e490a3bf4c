//! The deterministic part of replicator: turns log entries into outcomes.
//!
//! A [`Machine`] holds one application (a wasm32 module, `docs/reference/guest-abi.md`), the session table, browser
//! logins, pending fetches (outgoing HTTP requests), retained pushes (messages to subscribers) and the running digest.
//! Two state machines that applied the same entries at the same positions are bit-identical in all of these. A replica
//! that can't compute the same result as the others stops applying ([`Halt`]); such a failure never becomes an outcome.
//! This crate uses no network, clock, random numbers or files: time and entropy come with the entries, and modules
//! through [`ModuleSource`].
//!
//! ```text
//! Entry ──▶ machine ──▶ sessions (deduplication) ──▶ the runtime's Application ──▶ Outcome, pushes, digest
//! ```
//!
//! This crate re-exports the items of `module` and `runtime` that its dependents need.
//!
//! A state machine runs on a single thread, which needs a stack of [`apply_stack_bytes`].

#![forbid(unsafe_code)]

pub mod entry;

#[doc(hidden)]
pub mod bench;

mod digest;
mod fetches;
mod frames;
mod history;
mod image;
mod logins;
mod machine;
mod pushes;
mod sessions;
mod shared_map;

pub use entry::{Command, Entry, Genesis};
pub use fetches::{FetchMark, PendingFetch, PendingFetches};
pub use frames::{IMAGE_VERSION, ImageError};
pub use history::{Erasure, ModuleSpan};
pub use image::{Image, ImageChecker, ImageSummary, ImageUnavailable, image_time_us};
pub use logins::{LOGINS_MAX, LogOut, Login, LoginTable, USER_LOGINS_MAX};
pub use machine::{
    BriefQueries, CHECKPOINT_ENTRIES, CostlyTimer, LogTime, Machine, ModuleSource, SURVEY_PAGE_BYTES, StateHashes,
    StatePartHashes, Stats, is_checkpoint, session_id,
};
pub use pushes::{CursorExpired, PushCursor, RetainedPush};
pub use replicator_module::{
    activation::ActivationRefusal,
    description,
    limits::{self, Limits},
    load::{self, LoadError, ModuleInfo},
    outcome::{AppliedEntry, CallLog, LimitsRefusal, Outcome, Push, QueryOutcome, RequestRefusal, RequestResult},
    parts::StatePart,
    rules::Rules,
    trap::{Trap, TrapKind},
};
#[doc(hidden)]
pub use replicator_runtime::bare;
pub use replicator_runtime::{
    CodeLock, CodeStore, CompiledModule, Compiler, CopyDuration, DetachedQuery, Halt, PerfMap, Presenter, QueryEnd,
    RecordedCall, Rehearsal, Sandbox, SandboxError, SharedModule, Shown, StateReader, SwapError, apply_stack_bytes,
    engine_fingerprint, free_host_memory, host_memory_limit, keep_memory_once, precompile, prepare, with_apply_stack,
};
