//! The replicated state machine, which applies log entries.
//!
//! For each entry it checks that the index increases, advances log time, executes the command, and folds the outcome
//! and the pushes (messages to subscribers) into the running digest. A trap rolls back only the module call that
//! trapped. So a session is opened even if its connect call traps, and stays closed even if its disconnect call traps.
//!
//! **Log time** is `max(previous log time, entry's timestamp)`. Only a `SetBack` entry decreases it (safety rule 15).
//! Sessions expire by a separate **session clock**. It starts at 0, and advances only at a tick, by
//! `min(log time since the last tick, 2 * tick interval)`. So an hour without a primary doesn't expire every session.

use std::{
    io::Read,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use replicator_module::{
    limits::Fullness,
    load::ModuleInfo,
    outcome::{AppliedEntry, Outcome, RequestRefusal},
    trap::Trap,
};
use replicator_runtime::{Application, CopyDuration, Halt, RecordedCall, SwapError, engine_fingerprint};
use replicator_types::{Digest, Lineage, ModuleHash, Position, SessionId, is_planted};

use crate::{
    digest::RunningDigest,
    entry::{Command, Entry, Genesis},
    fetches::PendingFetches,
    frames::ImageError,
    history::{HistoryMetadata, ModuleSpan},
    image::{
        Head, Image, ImageUnavailable,
        reading::{self, Tables},
    },
    logins::{LoginTable, Logins},
    pushes::{CursorExpired, PushCursor, RetainedPush, RetainedPushes},
    sessions::Sessions,
};

mod app_config;
mod checkpoint;
mod commands;
mod erasure;
mod limits;
mod queries;
mod survey;
mod swaps;
mod timers;

pub use checkpoint::{CHECKPOINT_ENTRIES, is_checkpoint};
use commands::load_active_module;
pub use commands::session_id;
pub use queries::BriefQueries;
pub use survey::{SURVEY_PAGE_BYTES, StateHashes, StatePartHashes};
pub use timers::CostlyTimer;

/// Looks up modules by their hash, usually in the node's module store.
pub trait ModuleSource: Send + Sync {
    /// Returns the bytes of a module, if the store has it.
    fn module(&self, hash: &ModuleHash) -> Option<Bytes>;
}

/// One replica's state machine. It is driven by a single thread.
///
/// Applying entries is deterministic: equal entries at equal positions produce equal outcomes, pushes, digests and
/// states. A replica that can't compute the result, for example for lack of memory, returns a [`Halt`] instead.
pub struct Machine {
    modules: Arc<dyn ModuleSource>,
    applied: Option<Position>,
    digest: RunningDigest,
    /// `None` until the genesis entry is applied.
    state: Option<State>,
    /// Message of the fatal [`Halt`] that stopped this state machine, if any.
    halted: Option<String>,
    /// See [`Machine::lifetime`].
    lifetime: Arc<()>,
}

/// The part of a [`Machine`] that the genesis entry creates.
struct State {
    metadata: HistoryMetadata,
    /// True once an upgrade to another wasm engine is applied. This binary then applies no further entries.
    awaits_engine: bool,
    application: Application,
    sessions: Sessions,
    logins: Logins,
    fetches: PendingFetches,
    pushes: RetainedPushes,
    /// Bytes of pushes and log lines that the current entry's module calls have produced, excluding request calls. See
    /// [`State::is_output_full`].
    output_bytes: u64,
    /// Diagnostic for operators. Not part of images or digests.
    costly_timer: Option<CostlyTimer>,
    /// Alive while the last [`Image`] exists, which prevents taking a second image.
    image: Weak<()>,
}

/// Log time, in microseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogTime {
    /// Log time of the last applied entry.
    pub now_us: i64,
    /// Log time of the last tick, or of the genesis entry before the first tick.
    pub ticked_at_us: i64,
}

/// State machine statistics for status reports and metrics.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Stats {
    pub sessions: u64,
    /// Bytes of the module's linear memory.
    pub memory_bytes: u64,
    /// Number of traps in module calls for log entries since this [`Machine`] was created. Excludes refusals, where the
    /// module traps deliberately to reject a request.
    pub traps: u64,
    /// Number of the module's timers that fail repeatedly. 0 if the module doesn't report it.
    pub failing_timers: u64,
    pub costly_timer: Option<CostlyTimer>,
    /// The module's description of itself, as `key=value` words.
    pub module_description: String,
    /// The limits that application data can exhaust, with their current use.
    pub fullness: Vec<Fullness>,
}

impl Machine {
    /// Creates an empty state machine, which rejects all commands until the genesis entry.
    #[must_use]
    pub fn new(modules: Arc<dyn ModuleSource>) -> Self {
        Self {
            modules,
            applied: None,
            digest: RunningDigest::default(),
            state: None,
            halted: None,
            lifetime: Arc::default(),
        }
    }

    /// Applies `entry` at `position`. Log indexes must increase, but may have gaps for the replication strategy's own
    /// entries. Epochs must not decrease.
    ///
    /// # Errors
    /// If this replica can't apply the entry. The applied position doesn't advance. [`Halt`] says which errors allow a
    /// retry.
    pub fn apply(&mut self, position: Position, entry: &Entry) -> Result<AppliedEntry, Halt> {
        self.check_may_advance(position)?;
        let applied = match (&entry.command, &mut self.state) {
            (Command::Genesis(genesis), None) => {
                let state = self.state.insert(State::begin(genesis, entry, self.modules.as_ref())?);
                state.with_initial_lines(Outcome::Genesis)
            }
            (_, None) => RequestRefusal::NoGenesis.into(),
            (Command::Activate { module, expected }, Some(state)) => {
                // Don't record a halt while loading, such as a missing module: nothing has changed yet, so the caller
                // can fetch the module and retry the entry.
                let incoming = match state.load_incoming_module(entry.seed, *module, *expected, self.modules.as_ref()) {
                    Err(SwapError::Halt(halt)) => return Err(halt),
                    incoming => incoming,
                };
                let activated = state.activate(position, entry, incoming);
                state.with_initial_lines(record_halt(&mut self.halted, activated)?)
            }
            (_, Some(state)) => {
                let applied = state.apply(position, entry, &mut self.digest);
                record_halt(&mut self.halted, applied)?
            }
        };
        // A request executed by this entry is already folded into the digest, because its outcome contains the
        // resulting digest. A duplicate's outcome has the original position, and is folded here.
        if !matches!(applied.outcome, Outcome::Executed { position: executed, .. } if executed == position) {
            self.digest.fold(position, &applied.outcome, &applied.pushes);
        }
        self.applied = Some(position);
        Ok(applied)
    }

    /// Skips an entry that belongs to the replication strategy, such as a membership change. Only the applied position
    /// advances.
    ///
    /// # Panics
    /// If the index isn't greater than the applied index.
    pub fn skip(&mut self, position: Position) {
        if let Some(applied) = self.applied {
            assert!(position.index > applied.index, "entry {position} is skipped after {applied} was applied");
        }
        self.applied = Some(position);
    }

    fn check_not_halted(&self) -> Result<(), Halt> {
        self.halted.as_ref().map_or(Ok(()), |reason| Err(Halt::Halted(reason.clone())))
    }

    fn check_may_advance(&self, given: Position) -> Result<(), Halt> {
        self.check_not_halted()?;
        if self.state.as_ref().is_some_and(|state| state.awaits_engine) {
            let awaited = self.engine().unwrap_or_default().to_owned();
            return Err(Halt::AwaitsEngine { awaited, ours: engine_fingerprint() });
        }
        match self.applied {
            Some(applied) if given.index <= applied.index || given.epoch < applied.epoch => {
                Err(Halt::IndexBackwards { applied, given })
            }
            _ => Ok(()),
        }
    }

    /// Returns the last position that was applied or skipped.
    #[must_use]
    pub const fn applied(&self) -> Option<Position> {
        self.applied
    }

    fn metadata(&self) -> Option<&HistoryMetadata> {
        self.state.as_ref().map(|state| &state.metadata)
    }

    /// Returns the log times of the last entry and the last tick, or `None` before the genesis entry.
    #[must_use]
    pub fn time(&self) -> Option<LogTime> {
        self.metadata().map(|metadata| LogTime { now_us: metadata.time_us, ticked_at_us: metadata.ticked_at_us })
    }

    /// Returns the running digest, which is equal on all replicas that have applied the same entries.
    #[must_use]
    pub const fn digest(&self) -> Digest {
        self.digest.get()
    }

    /// Returns the genesis settings, with `limits` updated to the current limits. `None` before the genesis entry.
    #[must_use]
    pub fn genesis(&self) -> Option<&Genesis> {
        self.metadata().map(|metadata| &metadata.genesis)
    }

    /// Returns the cluster's lineages (history ids), oldest first. Each recovery or restore starts a new lineage. Empty
    /// before the genesis entry.
    #[must_use]
    pub fn lineages(&self) -> &[Lineage] {
        self.metadata().map_or(&[], |metadata| &metadata.lineages)
    }

    /// Returns the modules that have been active, with their activation positions, oldest first. Only the first module
    /// and the latest 1,023 are kept. Empty before the genesis entry.
    #[must_use]
    pub fn modules(&self) -> &[ModuleSpan] {
        self.metadata().map_or(&[], |metadata| metadata.history.modules())
    }

    /// Returns the active module. None before the genesis entry.
    #[must_use]
    pub fn active_module(&self) -> Option<ModuleHash> {
        self.metadata().map(|metadata| metadata.history.active())
    }

    /// Returns the fingerprint of the cluster's wasm engine, from the genesis entry or the last upgrade. None before
    /// the genesis entry.
    #[must_use]
    pub fn engine(&self) -> Option<&str> {
        self.metadata().map(|metadata| metadata.history.engine())
    }

    /// Returns the new wasm engine's fingerprint if this state machine has applied an engine upgrade.
    /// [`Machine::apply`] then fails with [`Halt::AwaitsEngine`], but queries still work. The caller should persist a
    /// [`Machine::image`], from which a binary with the new engine resumes, and exit.
    #[must_use]
    pub fn awaits_engine(&self) -> Option<&str> {
        self.state.as_ref().filter(|state| state.awaits_engine).map(|state| state.metadata.history.engine())
    }

    /// Returns the total fuel of module calls for log entries since this [`Machine`] was created. Wraps on overflow.
    /// Excludes swaps, traps with an inexact fuel count, and calls undone for an oversized reply.
    #[must_use]
    pub fn fuel(&self) -> u64 {
        self.state.as_ref().map_or(0, |state| state.application.fuel)
    }

    /// Returns the fuel used by the last module call for a log entry or for [`Machine::query_as`]. May be too low after
    /// a trapping instruction, such as a division by zero.
    #[must_use]
    pub fn last_call_fuel(&self) -> u64 {
        self.state.as_ref().map_or(0, |state| state.application.last_call_fuel)
    }

    /// Returns the number of traps, as in [`Stats::traps`].
    #[must_use]
    pub fn traps(&self) -> u64 {
        self.state.as_ref().map_or(0, |state| state.application.traps)
    }

    /// Returns the last trap that [`Stats::traps`] has counted. It may come from any module call for a log entry,
    /// including tick, connect and disconnect calls.
    #[must_use]
    pub fn last_trap(&self) -> Option<&Trap> {
        self.state.as_ref()?.application.last_trap.as_ref()
    }

    #[must_use]
    pub fn stats(&self) -> Stats {
        self.state.as_ref().map_or_else(Stats::default, |state| Stats {
            sessions: state.sessions.len() as u64,
            memory_bytes: state.application.memory().len() as u64,
            traps: self.traps(),
            failing_timers: state.application.failing_timers(),
            costly_timer: state.recent_costly_timer(),
            module_description: state.application.info().description.clone(),
            fullness: state.fullness().into(),
        })
    }

    /// Returns the longest pause that a rollback copy of the module's memory has caused since the last image was
    /// started. This is a local measurement, not replicated state.
    #[must_use]
    pub fn longest_copy(&self) -> CopyDuration {
        self.state.as_ref().map(|state| state.application.longest_copy()).unwrap_or_default()
    }

    /// Takes an image (a snapshot of the whole state machine) at [`Machine::applied`]. Any thread can write the image
    /// out while further entries are applied.
    ///
    /// Takes a few milliseconds: only the memory pages dirtied since the last rollback copy (the runtime's
    /// `rollback.rs`) are copied, and the rest is shared copy-on-write.
    ///
    /// # Errors
    /// If the previous [`Image`] still exists, before the genesis entry, or if the state machine halts or has halted.
    pub fn image(&mut self) -> Result<Image, ImageUnavailable> {
        self.check_not_halted()?;
        let (Some(state), Some(position)) = (&mut self.state, self.applied) else {
            return Err(ImageUnavailable::NotBegun);
        };
        if state.image.strong_count() > 0 {
            return Err(ImageUnavailable::AnotherLives);
        }
        let (memory, globals, input) = record_halt(&mut self.halted, state.application.freeze())?;
        let marker = Arc::new(());
        state.image = Arc::downgrade(&marker);
        let head = Head {
            position,
            digest: self.digest.get(),
            metadata: state.metadata.clone(),
            memory_bytes: memory.bytes as u64,
            globals,
            input,
            sessions: state.sessions.len() as u64,
            logins: state.logins.len() as u64,
            fetches: state.fetches.len() as u64,
            pushes: state.pushes.len() as u64,
            trimmed: state.pushes.trimmed,
        };
        let (sessions, pushes) = (state.sessions.clone(), state.pushes.clone());
        let (logins, fetches) = (state.logins.table.clone(), state.fetches.clone());
        let module = state.application.compiled_module();
        Ok(Image { head, sessions, logins, fetches, pushes, memory, module, marker })
    }

    /// Restores a state machine from `image`, which is read to its end. The result equals the original in everything
    /// that affects results.
    ///
    /// Allocates memory only for data actually read, and runs no module code. Takes about a second per GiB.
    ///
    /// # Errors
    /// If the image is corrupt, truncated or in an unknown format, or if this node can't run it.
    /// [`ImageError::Refused`] with [`Halt::ModuleMissing`] names a module to fetch before a retry.
    pub fn from_image(image: &mut dyn Read, modules: Arc<dyn ModuleSource>) -> Result<Self, ImageError> {
        let restored = reading::read(image, |head| load_active_module(&head.metadata, modules.as_ref()))?;
        let (head, Tables { sessions, logins, fetches, pushes }, mut application) = restored;
        let sessions = if is_planted("lost-sessions") { Sessions::default() } else { sessions };
        let logins = if is_planted("lost-logins") { Default::default() } else { logins };
        let fetches = if is_planted("lost-fetches") { Default::default() } else { fetches };
        let Head { position, digest, metadata, .. } = head;
        application.set_rules(metadata.rules());
        let (awaits_engine, image) = (false, Weak::new());
        let state = State {
            metadata,
            awaits_engine,
            application,
            sessions,
            logins,
            fetches,
            pushes,
            output_bytes: 0,
            costly_timer: None,
            image,
        };
        let digest = RunningDigest::after(digest);
        Ok(Self {
            modules,
            applied: Some(position),
            digest,
            state: Some(state),
            halted: None,
            lifetime: Arc::default(),
        })
    }

    /// Starts recording the module calls for log entries. The calls accumulate in memory until [`Machine::take_calls`],
    /// so this is only for offline tools.
    ///
    /// # Panics
    /// Before the genesis entry.
    pub fn record_calls(&mut self) {
        self.state.as_mut().expect("a history that has begun has a state").application.recorded = Some(Vec::new());
    }

    /// Drains the recorded module calls, oldest first. Empty unless [`Machine::record_calls`] was called.
    pub fn take_calls(&mut self) -> Vec<RecordedCall> {
        let recorded = self.state.as_mut().and_then(|state| state.application.recorded.as_mut());
        recorded.map(std::mem::take).unwrap_or_default()
    }

    /// Returns the running module and the genesis entry, for [`crate::bench`].
    pub(crate) fn application(&mut self) -> Option<(&mut Application, &Genesis)> {
        self.state.as_mut().map(|state| (&mut state.application, &state.metadata.genesis))
    }

    #[must_use]
    pub fn has_session(&self, session: &SessionId) -> bool {
        self.state.as_ref().is_some_and(|state| state.sessions.contains(session))
    }

    /// Returns a snapshot of the logins, which any thread can read.
    #[must_use]
    pub fn logins(&self) -> LoginTable {
        self.state.as_ref().map_or_else(LoginTable::default, |state| state.logins.table.clone())
    }

    /// Returns a snapshot of the module's HTTP requests that have no logged response yet. Any thread can read it.
    #[must_use]
    pub fn pending_fetches(&self) -> PendingFetches {
        self.state.as_ref().map_or_else(PendingFetches::default, |state| state.fetches.clone())
    }

    /// True while the sending of fetches is suspended by [`Command::HoldFetches`].
    #[must_use]
    pub fn holds_fetches(&self) -> bool {
        self.metadata().is_some_and(|metadata| metadata.holds_fetches)
    }

    /// Returns up to `max` abandoned sessions, least recently used first. A session is abandoned once it has been idle
    /// for `min(30 minutes, 2/3 of its time to live)`. Scans the session table, at 10 ns per session.
    #[must_use]
    pub fn forgotten_sessions(&self, max: usize) -> Vec<SessionId> {
        self.state.as_ref().map_or_else(Vec::new, |state| state.sessions.find_abandoned(state.metadata.clock_us, max))
    }

    /// Returns the shared sessions whose stored replies exceed the per-session allowance (`OWN_REPLY_BYTES`), and so
    /// reduce the reply budget of other sessions. Scans the session table.
    #[must_use]
    pub fn shared_sessions_with_long_replies(&self) -> Vec<SessionId> {
        self.state.as_ref().map_or_else(Vec::new, |state| state.sessions.find_shared_with_long_replies())
    }

    /// True if requests should be logged as [`Command::UserRequest`]: the module asks for user names, and the cluster's
    /// feature level supports them.
    #[must_use]
    pub fn wants_users(&self) -> bool {
        let names_users = |state: &State| state.metadata.rules().names_users && state.application.info().wants_users();
        self.state.as_ref().is_some_and(names_users)
    }

    /// True if nodes should use [`Command::OpenSharedSession`]: the module accepts sessionless requests, and the
    /// cluster's feature level supports the command.
    #[must_use]
    pub fn hides_shared_sessions(&self) -> bool {
        let hides_sessions =
            |state: &State| state.metadata.rules().hides_shared_sessions && state.application.info().is_sessionless();
        self.state.as_ref().is_some_and(hides_sessions)
    }

    /// True if the primary must propose ticks: a session is open, or the module uses ticks or timers.
    #[must_use]
    pub fn wants_ticks(&self) -> bool {
        let module_wants_ticks = |info: &ModuleInfo| info.wants_ticks() || info.wants_timers();
        let wants_ticks = |state: &State| state.sessions.len() > 0 || module_wants_ticks(state.application.info());
        self.state.as_ref().is_some_and(wants_ticks)
    }

    /// Returns the first `max` retained pushes after the cursor `after`, oldest first.
    ///
    /// # Errors
    /// If some of the pushes after the cursor are no longer retained.
    pub fn pushes_after(&self, after: PushCursor, max: usize) -> Result<Vec<RetainedPush>, CursorExpired> {
        self.state.as_ref().map_or_else(|| Ok(Vec::new()), |state| state.pushes.after(after, max))
    }
}

/// Returns `done` unchanged. If it is an error, stores the message in `halted`, so that later entries, queries and
/// images fail with [`Halt::Halted`].
fn record_halt<T>(halted: &mut Option<String>, done: Result<T, Halt>) -> Result<T, Halt> {
    done.inspect_err(|halt| *halted = Some(halt.to_string()))
}

/// Checks at compile time that a machine can be moved to the apply thread.
const _: fn() = || {
    fn is_send<T: Send>() {}
    is_send::<Machine>();
};
