//! Runs the application's wasm module: compiles it, calls it, rolls back calls that trap, serves queries from
//! copy-on-write views of its memory, and *swaps* it for a new module that takes over its state.
//!
//! ```text
//! Application ──▶ guest (an instance) ──▶ live memory ─── dirty pages ───▶ shadow (a memfd)
//!                                                                            ├──▶ rollback after a trap
//!                                                                            ├──▶ views, for queries and swaps
//!                                                                            └──▶ frozen memory, for an image
//! ```
//!
//! Fuel, traps and swaps determine results, so they are deterministic. The host's clock and free memory affect only
//! speed, and whether a query fails or the state machine halts ([`Halt`]).
//!
//! All unsafe code of the state machine is in this crate. The functions that map memory rely on their callers for
//! soundness, so they stay private.

#[doc(hidden)]
pub mod bare;
#[doc(hidden)]
pub mod bench;

mod application;
mod code_store;
mod compile;
mod costs;
mod decode;
mod engine;
mod guest;
mod halt;
mod host_memory;
mod imitation;
mod marks;
mod memory;
mod page_set;
mod page_sums;
mod patience;
mod perf_map;
mod presenter;
mod program;
mod query;
mod recent_pages;
mod rollback;
mod sandbox;
mod shadow;
mod stack;
mod swap;

pub use self::{
    application::{Application, CallKind, Context, QueryRunner, RecordedCall, RestoreError, SavedInstance},
    code_store::{CodeLock, CodeStore, Compiler},
    compile::{precompile, prepare},
    costs::{NewFetch, PUSH_OVERHEAD_BYTES, fetch_cost},
    decode::Output,
    engine::engine_fingerprint,
    guest::{GlobalBits, Setup},
    halt::Halt,
    host_memory::{free_host_memory, grant_to_image, host_memory_limit, keep_memory_once},
    perf_map::PerfMap,
    presenter::{Presenter, Shown},
    program::{CompiledModule, SharedModule},
    query::{DetachedQuery, QueryEnd},
    rollback::CopyDuration,
    sandbox::{Sandbox, SandboxError},
    shadow::{CHUNK_BYTES, FrozenMemory, is_zero},
    stack::{apply_stack_bytes, with_apply_stack},
    swap::{Rehearsal, StateReader, Swap, SwapError},
};
