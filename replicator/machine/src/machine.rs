//! The machine: applies log entries.
//!
//! For each entry, the machine checks that the index rises, adjusts the time, executes the command, and adds the
//! outcome and the pushes to the running digest. If the module traps, only the effects of that call are rolled back. So
//! a session is opened even if the module traps in its connect call, and a closed or expired session stays closed.
//!
//! **Log time** is the time that the proposer gave the entry, but never less than that of the previous entry. Only a
//! `SetBack` entry decreases it (safety rule 15). The **session clock** is separate. It starts at 0, and advances only
//! at a tick, by the time since the last tick but at most two tick intervals. So after an hour without a primary,
//! active sessions haven't expired.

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
pub use queries::BriefQueries;
pub use survey::{SURVEY_PAGE_BYTES, StateHashes, StatePartHashes};
pub use timers::CostlyTimer;

/// Looks up modules by their hash, usually in the node's module store.
pub trait ModuleSource: Send + Sync {
    /// Returns the bytes of a module, if the store has it.
    fn module(&self, hash: &ModuleHash) -> Option<Bytes>;
}

/// The replicated state machine of a node. It is used by one thread.
///
/// All methods are deterministic: equal entries at equal positions produce equal outcomes, pushes, digests and states.
pub struct Machine {
    modules: Arc<dyn ModuleSource>,
    applied: Option<Position>,
    digest: RunningDigest,
    state: Option<State>,
    halted: Option<String>,
    /// See [`Machine::lifetime`].
    lifetime: Arc<()>,
}

/// The part of a machine that exists only after the genesis entry.
struct State {
    metadata: HistoryMetadata,
    /// Whether an upgrade to another wasm engine was applied. This program then applies no further entries.
    awaits_engine: bool,
    application: Application,
    sessions: Sessions,
    logins: Logins,
    fetches: PendingFetches,
    pushes: RetainedPushes,
    /// Size of the pushes and log lines of the current entry's calls, other than for a request.
    output_bytes: u64,
    /// Only for operators: neither images nor digests have it.
    costly_timer: Option<CostlyTimer>,
    /// Points to the marker in the last image. While that image exists, no other one can be taken.
    image: Weak<()>,
}

/// Log time, in microseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogTime {
    /// Log time of the last applied entry.
    pub now_us: i64,
    /// Log time of the last tick. Before the first tick, that of the genesis entry.
    pub ticked_at_us: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Stats {
    pub sessions: u64,
    /// Bytes of the module's linear memory.
    pub memory_bytes: u64,
    /// Number of the module's traps in calls for log entries, since this machine was created. Requests that the module
    /// refused on purpose aren't counted.
    pub traps: u64,
    /// Number of the module's timers that keep failing. 0 if the module doesn't count them.
    pub failing_timers: u64,
    pub costly_timer: Option<CostlyTimer>,
    /// The module's description of itself, as `key=value` words.
    pub module_description: String,
    /// The limits that application data can exhaust, with their current use.
    pub fullness: Vec<Fullness>,
}

impl Machine {
    /// Creates a machine that waits for its genesis entry. It gets modules from `modules`.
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

    /// Applies the entry at `position`. Log indexes must rise, but may have gaps, because entries of the replication
    /// strategy itself are skipped.
    ///
    /// # Errors
    /// If this node can't continue. The entry was not applied. [`Halt`] describes the remedies.
    pub fn apply(&mut self, position: Position, entry: &Entry) -> Result<AppliedEntry, Halt> {
        self.check_may_advance(position)?;
        let applied = match (&entry.command, &mut self.state) {
            (Command::Genesis(genesis), None) => {
                self.state = Some(State::begin(genesis, entry, self.modules.as_ref())?);
                Outcome::Genesis.into()
            }
            (_, None) => RequestRefusal::NoGenesis.into(),
            (Command::Activate { module, expected }, Some(state)) => {
                // A missing module doesn't halt the machine: nothing has changed yet, so the same entry can be applied
                // again after the module was fetched.
                let incoming = match state.load_incoming_module(entry.seed, *module, *expected, self.modules.as_ref()) {
                    Err(SwapError::Halt(halt)) => return Err(halt),
                    incoming => incoming,
                };
                let activated = state.activate(position, entry, incoming);
                record_halt(&mut self.halted, activated)?.into()
            }
            (_, Some(state)) => {
                let applied = state.apply(position, entry, &mut self.digest);
                let mut applied = record_halt(&mut self.halted, applied)?;
                applied.logs.append(&mut state.application.trap_places);
                applied
            }
        };
        // If this entry has executed a request, the running digest already includes the outcome, which contains that
        // digest.
        if !matches!(applied.outcome, Outcome::Executed { position: executed, .. } if executed == position) {
            self.digest.fold(position, &applied.outcome, &applied.pushes);
        }
        self.applied = Some(position);
        Ok(applied)
    }

    /// Skips an entry of the replication strategy, such as a membership change. Only the applied position advances.
    ///
    /// # Panics
    /// If the index isn't greater than the applied one, which is a bug of the caller.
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

    /// Returns the times of the last entry and the last tick. None before the genesis entry.
    #[must_use]
    pub fn time(&self) -> Option<LogTime> {
        self.metadata().map(|metadata| LogTime { now_us: metadata.time_us, ticked_at_us: metadata.ticked_at_us })
    }

    /// Returns the running digest, which is equal on all replicas that have applied the same entries.
    #[must_use]
    pub const fn digest(&self) -> Digest {
        self.digest.get()
    }

    /// Returns the genesis entry, but with the current limits. None before the genesis entry.
    #[must_use]
    pub fn genesis(&self) -> Option<&Genesis> {
        self.metadata().map(|metadata| &metadata.genesis)
    }

    /// Returns the ids that the cluster's history has had (its lineages: each recovery adds one), the current one last.
    /// Empty before the genesis entry.
    #[must_use]
    pub fn lineages(&self) -> &[Lineage] {
        self.metadata().map_or(&[], |metadata| &metadata.lineages)
    }

    /// Returns the modules that have been active, with the positions of their activations. The active one is last.
    /// Empty before the genesis entry. Beyond 1,024, only the first and the latest are kept.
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

    /// Returns the wasm engine to which the cluster was upgraded, if this program has another one. [`Machine::apply`]
    /// then refuses all further entries with [`Halt::AwaitsEngine`]. Queries still work, and [`Machine::image`] returns
    /// the image from which programs with the new engine continue. Save it durably, and end the process.
    #[must_use]
    pub fn awaits_engine(&self) -> Option<&str> {
        self.state.as_ref().filter(|state| state.awaits_engine).map(|state| state.metadata.history.engine())
    }

    /// Returns the fuel used by calls for log entries since this machine was created.
    #[must_use]
    pub fn fuel(&self) -> u64 {
        self.state.as_ref().map_or(0, |state| state.application.fuel)
    }

    /// Returns the fuel used by the module's last call, for an entry or a query. After a trap of wasm itself, such as a
    /// division by zero, a part may be missing.
    #[must_use]
    pub fn last_call_fuel(&self) -> u64 {
        self.state.as_ref().map_or(0, |state| state.application.last_call_fuel)
    }

    /// Returns the number of traps, as in [`Stats::traps`].
    #[must_use]
    pub fn traps(&self) -> u64 {
        self.state.as_ref().map_or(0, |state| state.application.traps)
    }

    /// Returns the module's last trap in a call for a log entry, since this machine was created. That includes ticks
    /// and opened or closed sessions, but no request that the module refused on purpose.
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

    /// Returns the longest time for which copying the module's memory has blocked the machine since the last image was
    /// started. This differs between nodes.
    #[must_use]
    pub fn longest_copy(&self) -> CopyDuration {
        self.state.as_ref().map(|state| state.application.longest_copy()).unwrap_or_default()
    }

    /// Takes an image of the state at [`Machine::applied`]. Any thread can write it while the machine continues.
    ///
    /// This takes some milliseconds. It copies the memory pages that were written since the last rollback copy
    /// (`rollback.rs`). The rest is shared with the machine.
    ///
    /// # Errors
    /// If an earlier image of this machine still exists, if there is no state yet, or if this node can't continue.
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

    /// Restores a machine from an image, which is read to its end. The result equals the original in everything that
    /// affects results.
    ///
    /// Memory is only allocated for data that was really read. No code of the module runs. 1 GiB takes about a second.
    ///
    /// # Errors
    /// If the image is damaged, truncated or has another format, or if this node can't continue from it.
    /// [`ImageError::Refused`] with [`Halt::ModuleMissing`] names a module to fetch first.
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

    /// Records the module's calls for log entries from now on, so that [`Machine::take_calls`] returns them. That is
    /// for the offline tools, as the calls stay in memory.
    ///
    /// # Panics
    /// Before the genesis entry.
    pub fn record_calls(&mut self) {
        self.state.as_mut().expect("a history that has begun has a state").application.recorded = Some(Vec::new());
    }

    /// Returns the recorded calls since the last time, in order. Empty if none are recorded.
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

    /// Returns a snapshot of the fetches that wait for their answers, which any thread can read.
    #[must_use]
    pub fn pending_fetches(&self) -> PendingFetches {
        self.state.as_ref().map_or_else(PendingFetches::default, |state| state.fetches.clone())
    }

    /// Whether no fetch may be sent until an operator releases them.
    #[must_use]
    pub fn holds_fetches(&self) -> bool {
        self.metadata().is_some_and(|metadata| metadata.holds_fetches)
    }

    /// Returns up to `max` abandoned sessions, the least recently used ones first. A session counts as abandoned if its
    /// client has stopped keeping it alive. Reads the whole table, which takes 10 ns per session.
    #[must_use]
    pub fn forgotten_sessions(&self, max: usize) -> Vec<SessionId> {
        self.state.as_ref().map_or_else(Vec::new, |state| state.sessions.find_abandoned(state.metadata.clock_us, max))
    }

    /// Returns the shared sessions whose replies take room from others. Reads the whole table.
    #[must_use]
    pub fn shared_sessions_with_long_replies(&self) -> Vec<SessionId> {
        self.state.as_ref().map_or_else(Vec::new, |state| state.sessions.find_shared_with_long_replies())
    }

    /// Whether log entries for requests should contain the user: if the module wants that, and all replicas support
    /// such entries.
    #[must_use]
    pub fn wants_users(&self) -> bool {
        let names_users = |state: &State| state.metadata.rules().names_users && state.application.info().wants_users();
        self.state.as_ref().is_some_and(names_users)
    }

    /// Whether nodes should open shared sessions by [`Command::OpenSharedSession`]: if the module accepts requests
    /// without a session, and all replicas know that command.
    #[must_use]
    pub fn hides_shared_sessions(&self) -> bool {
        let hides_sessions =
            |state: &State| state.metadata.rules().hides_shared_sessions && state.application.info().is_sessionless();
        self.state.as_ref().is_some_and(hides_sessions)
    }

    /// Whether the primary has to propose ticks: while any session is open, or if the module requests them.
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

/// Passes `done` on. If it is an error, saves its message in `halted`, so that the machine refuses all later calls.
fn record_halt<T>(halted: &mut Option<String>, done: Result<T, Halt>) -> Result<T, Halt> {
    done.inspect_err(|halt| *halted = Some(halt.to_string()))
}

/// Checks at compile time that a machine can be moved to the apply thread.
const _: fn() = || {
    fn is_send<T: Send>() {}
    is_send::<Machine>();
};
