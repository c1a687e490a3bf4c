//! SDK for writing replicated state machines as wasm modules.
//!
//! A state machine (*machine* for short) is a type that implements [`StateMachine`]. `export!` turns the type into a
//! module that a replicator can host: it has no imports, and the exports that `docs/reference/guest-abi.md` defines.
//! You write no `unsafe` code, see no pointers, and can set `#![forbid(unsafe_code)]`. The same crate builds natively,
//! where [`testing::Harness`] drives the machine in unit tests.
//!
//! ```
//! use statemachine::{Context, Output, StateMachine, testing::Harness};
//!
//! /// Adds up the lengths of all requests.
//! struct Total(u64);
//!
//! impl StateMachine for Total {
//!     const APP: &'static str = "total";
//!     const VERSION: &'static str = env!("CARGO_PKG_VERSION");
//!     const SCHEMA: u32 = 1;
//!
//!     fn init(_config: &[u8]) -> Result<Self, String> {
//!         Ok(Self(0))
//!     }
//!
//!     fn apply(&mut self, _context: &Context, request: &[u8], output: &mut Output) {
//!         self.0 += request.len() as u64;
//!         output.reply(&self.0.to_le_bytes());
//!     }
//!
//!     fn query(&self, _context: &Context, _request: &[u8], output: &mut Output) {
//!         output.reply(&self.0.to_le_bytes());
//!     }
//!
//!     fn snapshot(&self) -> impl Iterator<Item = Vec<u8>> {
//!         [self.0.to_le_bytes().to_vec()].into_iter()
//!     }
//!
//!     fn restore(&mut self, _schema: u32, record: &[u8]) -> Result<(), String> {
//!         let bytes = record.try_into().map_err(|_| "the total is 8 bytes")?;
//!         self.0 = u64::from_le_bytes(bytes);
//!         Ok(())
//!     }
//! }
//!
//! statemachine::export!(Total);
//!
//! let mut harness = Harness::<Total>::new(b"")?;
//! let client = harness.connect().session;
//! assert_eq!(harness.request(client, b"four").reply(), 4u64.to_le_bytes());
//! assert_eq!(harness.request(client, b"").reply(), 4u64.to_le_bytes());
//!
//! let mut restored = Harness::<Total>::restored(b"", 1, &harness.snapshot())?;
//! assert_eq!(restored.query(client, b"").reply(), 4u64.to_le_bytes());
//! # Ok::<(), String>(())
//! ```
//!
//! # Rules for deterministic machines
//!
//! Every replica must compute the same results from the same log. Modules have no access to a clock, random numbers,
//! threads or files, and the host makes floating-point results equal. You have to follow these rules:
//!
//! - Take time and random bytes only from [`Context`].
//! - Use `BTreeMap` and `BTreeSet`, never `HashMap` and `HashSet`. On this target, the iteration order of hash maps
//!   depends on memory addresses, and so on earlier allocations, which differ in a machine restored from a snapshot.
//!   `statemachine/examples/clippy.toml` makes clippy check this.
//! - For the same reason, no result may depend on a memory address or on the capacity of a collection.
//! - A panic undoes the whole call, and the client gets an error with the message. That is for bugs. Answer an invalid
//!   request with a reply instead, so that the client can handle it.
#![warn(missing_docs)]

mod context;
mod describe;
mod guest;
mod lines;
#[cfg(all(target_arch = "wasm32", feature = "allocator"))]
mod memory;
#[cfg_attr(not(target_arch = "wasm32"), allow(dead_code))]
mod message;
mod output;
pub mod parts;
mod piped;
mod refusing;
pub mod setup;
mod sha256;
#[cfg_attr(not(target_arch = "wasm32"), allow(dead_code))]
mod shown;
mod slot;
mod stream;

#[cfg(target_arch = "wasm32")]
#[doc(hidden)]
pub mod abi;
mod export;
#[cfg(not(target_arch = "wasm32"))]
pub mod testing;

pub use context::{Context, HEADER_BYTES, Kind, SessionId, USER_BYTES_MAX};
#[doc(hidden)]
pub use describe::{Description, SDK_VERSION, describe};
pub use lines::{discard_lines, log};
pub use output::{Output, TopicId};
pub use parts::{changed, depends_on};
pub use piped::{Piped, RecordReader};
pub use refusing::refuse;
#[doc(hidden)]
pub use sha256::sha256;
pub use shown::Shown;

/// Tells the host that `bytes` of the allocated memory are free for new data, such as a database's free pages. They
/// then don't count as used. Call this again whenever the number has changed, before the module's call returns.
#[doc(hidden)]
#[inline]
pub fn set_reusable_memory(bytes: usize) {
    #[cfg(all(target_arch = "wasm32", feature = "allocator"))]
    memory::set_reusable(bytes as u64);
    let _ = bytes;
}

/// A replicated application. It defines how log entries change the state.
///
/// The result of every method must depend only on the state and the arguments.
pub trait StateMachine: Sized + 'static {
    /// The application's name: 1 to 64 characters of `a-z 0-9 - _ .`. A module can only replace a module with the same
    /// name.
    const APP: &'static str;
    /// The module's human-readable version: 1 to 64 printable ASCII characters, without spaces. Usually
    /// `env!("CARGO_PKG_VERSION")`.
    const VERSION: &'static str;
    /// Version of the format that [`snapshot`](Self::snapshot) writes. Increase it whenever the format changes.
    const SCHEMA: u32;
    /// The other schema versions that [`restore`](Self::restore) can read, in ascending order. List older schemas to
    /// allow upgrades to this module, and newer schemas to allow rollbacks to it.
    const ACCEPTS_FROM: &'static [u32] = &[];
    /// Whether the host should call [`tick`](Self::tick) regularly.
    const TICKS: bool = false;
    /// Whether the host should call [`timer`](Self::timer) instead of [`tick`](Self::tick), so that each timer can be
    /// rolled back separately.
    const TIMERS: bool = false;
    /// Whether [`Context::user`] should return the authenticated user of requests and queries.
    const USERS: bool = false;
    /// Whether HTTP callers are passed to the machine without a session. If false, the node multiplexes them over
    /// shared sessions.
    const SESSIONLESS: bool = false;

    /// Returns a description of the machine's methods for tools and clients, as JSON in the format of
    /// `docs/reference/guest-abi.md`. Empty if there is none.
    fn interface() -> String {
        String::new()
    }

    /// Renders a request, reply, event or snapshot record as JSON for the console and the CLI. Omit secrets. If this
    /// returns `None`, tools display the raw bytes.
    fn show(shown: Shown<'_>) -> Option<String> {
        let _ = shown;
        None
    }

    /// Creates the machine in its initial state, from the cluster's application configuration.
    ///
    /// Also called before a [`restore`](Self::restore), so a snapshot needn't contain the configuration. Both methods
    /// get time and randomness from [`setup`].
    ///
    /// # Errors
    /// If the configuration is invalid. Operators see the reason.
    fn init(config: &[u8]) -> Result<Self, String>;

    /// Executes a request of `context.session`. The bytes come from a client, and may be malicious.
    fn apply(&mut self, context: &Context, request: &[u8], output: &mut Output);

    /// Executes a read-only query. Events that the query pushes aren't logged: each node delivers them to its own
    /// subscribers.
    fn query(&self, context: &Context, request: &[u8], output: &mut Output);

    /// Called when `context.session` was opened. It can push events, but not reply.
    fn connect(&mut self, context: &Context, output: &mut Output) {
        let _ = (context, output);
    }

    /// Called when `context.session` was closed or has expired. It can push events, but not reply.
    fn disconnect(&mut self, context: &Context, output: &mut Output) {
        let _ = (context, output);
    }

    /// Called regularly if [`TICKS`](Self::TICKS) is set. It can push events, but not reply.
    fn tick(&mut self, context: &Context, output: &mut Output) {
        let _ = (context, output);
    }

    /// Runs at most one due timer, and replies with a human-readable description of that timer. The host keeps calling
    /// this method until it doesn't reply, which means that no more timers are due.
    ///
    /// If this method panics or [refuses](refuse), the host rolls back only this call, and then calls
    /// [`timer_failed`](Self::timer_failed).
    fn timer(&mut self, context: &Context, output: &mut Output) {
        let _ = (context, output);
    }

    /// Called after a call of [`timer`](Self::timer) was rolled back. Must drop or postpone the failed timer, and reply
    /// with its description. `reason` is the panic message, or `refused: ` followed by the text passed to [`refuse`].
    fn timer_failed(&mut self, context: &Context, reason: &str, output: &mut Output) {
        let _ = (context, reason, output);
    }

    /// Called with the HTTP response to a [fetch](Output::fetch), in the format of `docs/reference/guest-abi.md`. After
    /// a panic, the host retries once with an empty `answer`. So only store the response here, and process it in
    /// [`timer`](Self::timer), which the host calls next.
    fn answer(&mut self, context: &Context, fetch: [u8; 16], answer: &[u8], output: &mut Output) {
        let _ = (context, fetch, answer, output);
    }

    /// Returns the whole logical state as records, whose order and encoding depend only on this state.
    ///
    /// The host requests the records one by one, so a large state is never in memory twice.
    fn snapshot(&self) -> impl Iterator<Item = Vec<u8>>;

    /// Restores the next record of a snapshot. `schema` is its format: [`SCHEMA`](Self::SCHEMA) or one of
    /// [`ACCEPTS_FROM`](Self::ACCEPTS_FROM). Records arrive in the order in which they were written. The first record
    /// is passed to a machine fresh from [`init`](Self::init).
    ///
    /// # Errors
    /// If this snapshot can't be restored. Operators see the reason, and the cluster keeps its current module.
    fn restore(&mut self, schema: u32, record: &[u8]) -> Result<(), String>;

    /// Called after the last record was restored, for checks that need the complete state.
    ///
    /// # Errors
    /// As for [`restore`](Self::restore).
    fn restored(&mut self, schema: u32) -> Result<(), String> {
        let _ = schema;
        Ok(())
    }
}
