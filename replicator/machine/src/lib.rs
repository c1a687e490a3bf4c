//! The deterministic part of replicator: turns log entries into outcomes.
//!
//! A [`Machine`] holds one application (a wasm32 module, `docs/reference/guest-abi.md`), the session table, the logins of
//! browsers, the pending fetches, the retained pushes and the running digest. Two machines that applied the same
//! entries at the same positions are equal in all of these, bit for bit. If a machine can't compute the same result as
//! the others, the node stops applying ([`Halt`]); such a failure never becomes a logged result. This crate uses no
//! network, clock, random numbers or files: time and entropy come with the entries, and modules through
//! [`ModuleSource`].
//!
//! ```text
//! Entry ──▶ machine ──▶ sessions (once only) ──▶ application ──▶ guest (wasm) ──▶ Outcome, pushes
//!                                                  │ trap: rollback        │ queries: a view of the same memory
//!                                                  └── shadow ──▶ Image, written by another thread
//! ```
//!
//! A machine lives on one thread, whose stack must have [`apply_stack_bytes`].

pub mod description;
pub mod entry;
pub mod limits;
pub mod load;

#[doc(hidden)]
pub mod bare;
#[doc(hidden)]
pub mod bench;

mod activation;
mod application;
mod code_store;
mod data;
mod decode;
mod digest;
mod engine;
mod fetches;
mod guest;
mod halt;
mod history;
mod host_memory;
mod image;
mod imitation;
mod instrument;
mod logins;
mod machine;
mod marking;
mod marks;
mod memory;
mod names;
mod outcome;
mod page_set;
mod page_sums;
mod parts;
mod patience;
mod presenter;
mod pushes;
mod query;
mod rollback;
mod rules;
mod sandbox;
mod sessions;
mod shadow;
mod shared_map;
mod stack;
mod swap;

pub use activation::ActivationRefusal;
pub use application::RecordedCall;
pub use code_store::{CodeLock, CodeStore, Compiler};
pub use engine::{CompiledModule, SharedModule, engine_fingerprint, precompile};
pub use entry::{Command, Entry, Genesis};
pub use fetches::{FetchMark, PendingFetch, PendingFetches};
pub use halt::Halt;
pub use history::{Erasure, ModuleSpan};
pub use host_memory::{free_host_memory, host_memory_limit, keep_memory_once};
pub use image::{IMAGE_VERSION, Image, ImageChecker, ImageError, ImageSummary, ImageUnavailable};
pub use limits::Limits;
pub use load::{LoadError, ModuleInfo};
pub use logins::{LOGINS_MAX, LogOut, Login, LoginTable, USER_LOGINS_MAX};
pub use machine::{
    CHECKPOINT_ENTRIES, LogTime, Machine, ModuleSource, SURVEY_PAGE_BYTES, StateHashes, StatePartHashes, Stats,
    is_checkpoint,
};
pub use outcome::{AppliedEntry, Outcome, Push, QueryOutcome, RequestRefusal, RequestResult, Trap, TrapKind};
pub use parts::StatePart;
pub use presenter::{Presenter, Shown};
pub use pushes::{CursorExpired, PushCursor, RetainedPush};
pub use query::{DetachedQuery, QueryEnd};
pub use rollback::CopyDuration;
pub use rules::Rules;
pub use sandbox::{Sandbox, SandboxError};
pub use stack::{apply_stack_bytes, with_apply_stack};
pub use swap::{Rehearsal, StateReader, SwapError};
