//! Executes the commands of log entries.

use std::{
    mem,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use replicator_module::{
    activation::ActivationRefusal,
    outcome::{AppliedEntry, CallLog, Outcome, RequestRefusal, RequestResult},
    trap::Trap,
};
use replicator_runtime::{
    Application, CallKind, CompiledModule, Context, Halt, Setup, SwapError, engine_fingerprint, prepare,
};
use replicator_types::{Lineage, ModuleHash, Position, Seed, Sequence, SessionId, User};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::{ModuleSource, State};
use crate::{
    digest::RunningDigest,
    entry::{Command, Entry, Genesis},
    fetches::PendingFetches,
    history::HistoryMetadata,
    logins::Logins,
    pushes::RetainedPushes,
    sessions::{OWN_REPLY_BYTES, Sessions},
};

impl State {
    /// Creates the initial state from the genesis entry: loads the first module and runs its initialization.
    pub(super) fn begin(genesis: &Genesis, entry: &Entry, modules: &dyn ModuleSource) -> Result<Self, Halt> {
        let metadata = HistoryMetadata::begin(genesis.clone(), entry.time_us);
        let setup = Setup { time_us: entry.time_us, seed: entry.seed };
        let prepared = load_active_module(&metadata, modules)?;
        Ok(Self {
            application: Application::begin(prepared, &genesis.limits, &genesis.app_config, setup)?,
            sessions: Sessions::default(),
            logins: Logins::default(),
            fetches: PendingFetches::default(),
            pushes: RetainedPushes::new(genesis.limits.retained_push_bytes),
            awaits_engine: false,
            metadata,
            output_bytes: 0,
            costly_timer: None,
            image: Weak::new(),
        })
    }

    /// Executes any command except `Activate`, and retains the resulting pushes. Updates `digest` only for a newly
    /// executed request. The caller folds in all other outcomes.
    #[inline]
    pub(super) fn apply(
        &mut self,
        position: Position,
        entry: &Entry,
        digest: &mut RunningDigest,
    ) -> Result<AppliedEntry, Halt> {
        self.metadata.time_us = self.metadata.time_us.max(entry.time_us);
        self.output_bytes = 0;
        let context = self.context(position, entry.seed);
        let applied = match &entry.command {
            Command::Request { session, .. }
            | Command::UserRequest { session, .. }
            | Command::CloseSession { session }
            | Command::KeepAlive { session }
                if !session.is_of(self.metadata.lineage()) =>
            {
                RequestRefusal::LineageMismatch.into()
            }
            Command::Request { session, sequence, acked_below, request } => {
                let context = Context { client: *session, sequence: *sequence, ..context };
                self.request(&context, None, *acked_below, request, digest)?
            }
            Command::UserRequest { user, session, sequence, acked_below, request } => {
                let context = Context { client: *session, sequence: *sequence, ..context };
                self.request(&context, Some(user), *acked_below, request, digest)?
            }
            Command::Genesis(_) => RequestRefusal::SecondGenesis.into(),
            Command::OpenSession { ttl_us } => self.open(context, *ttl_us, false)?,
            Command::OpenSharedSession => self.open(context, 0, true)?,
            Command::CloseSession { session } => {
                let existed = self.sessions.contains(session);
                self.end_sessions(existed.then_some(*session), context, Outcome::SessionClosed { existed })?
            }
            Command::KeepAlive { session } => {
                let session = self.sessions.get_mut(session);
                let existed = session.map(|session| session.extend_deadline(self.metadata.clock_us)).is_some();
                Outcome::Kept { existed }.into()
            }
            Command::Tick => self.tick(context)?,
            Command::Recover { replaces, lineage } => self.recover(context, *replaces, *lineage)?,
            Command::Upgrade { from, to } => self.upgrade(from, to).into(),
            Command::SetBack { from_us } => self.set_back(*from_us, entry.time_us).into(),
            Command::RaiseLevel { level } => self.raise_level(*level)?.into(),
            Command::SetLimits { changes } => self.set_limits(entry.seed, changes)?.into(),
            Command::LogIn { login, user, lasts_us } => {
                self.logins.log_in(*login, user, self.metadata.time_us.saturating_add_unsigned(*lasts_us));
                Outcome::LoggedIn.into()
            }
            Command::LogOut { which } => {
                Outcome::LoggedOut { ended: self.logins.log_out(which, self.metadata.time_us) }.into()
            }
            Command::AnswerFetch { fetch, answer } => self.answer_fetch(context, fetch, answer)?,
            Command::MarkFetch { fetch, from, to } => {
                let has_mark = self.metadata.rules().marks_fetches && self.fetches.mark(fetch, *from, *to);
                Outcome::FetchMarked { has_mark }.into()
            }
            Command::HoldFetches { is_held } => {
                self.metadata.holds_fetches = *is_held && self.metadata.rules().holds_fetches;
                Outcome::FetchHoldSet.into()
            }
            Command::Erase { before } => self.erase(position, entry.seed, *before)?.into(),
            Command::SetAppConfig { config } => {
                let outcome = self.set_app_config(entry.seed, config)?;
                self.with_initial_lines(outcome)
            }
            Command::Activate { .. } => unreachable!("the machine calls `activate` for that"),
        };
        self.pushes.keep(position.index, &applied.pushes, self.metadata.level);
        Ok(applied)
    }

    /// Loads the module of an activation entry, without changing any state. Rejects a duplicate entry (recognized by
    /// `seed`), an active module other than `expected`, and a `module` that is already active or incompatible.
    pub(super) fn load_incoming_module(
        &self,
        seed: Seed,
        module: ModuleHash,
        expected: ModuleHash,
        modules: &dyn ModuleSource,
    ) -> Result<Arc<CompiledModule>, SwapError> {
        self.metadata.history.may_activate(seed, module, expected)?;
        self.load_replacement(module, modules, self.metadata.level)
    }

    /// Loads `module`, and validates it with [`Self::check_replacement`]. An invalid module is a deterministic
    /// rejection here, not a halt.
    pub(super) fn load_replacement(
        &self,
        module: ModuleHash,
        modules: &dyn ModuleSource,
        level: u8,
    ) -> Result<Arc<CompiledModule>, SwapError> {
        let prepared = match load(module, modules) {
            Err(Halt::ModuleRefused(error)) => return Err(ActivationRefusal::from(error).into()),
            loaded => loaded?,
        };
        self.check_replacement(&prepared, level)?;
        Ok(prepared)
    }

    /// Checks, without running it, that `incoming` is allowed at feature `level`, that its initial memory fits the
    /// limit, and that it declares the same application and accepts the active module's schema.
    pub(super) fn check_replacement(&self, incoming: &CompiledModule, level: u8) -> Result<(), ActivationRefusal> {
        incoming.info().check_level(level)?;
        incoming.info().fits(&self.metadata.genesis.limits)?;
        incoming.info().can_replace(self.application.info())
    }

    /// Swaps in `incoming` under the rules of feature `level`, and records it as active from position `at`. Returns the
    /// size of the logical state in bytes.
    pub(super) fn replace(
        &mut self,
        at: Position,
        incoming: Arc<CompiledModule>,
        level: u8,
        seed: Seed,
    ) -> Result<u64, SwapError> {
        let module = incoming.hash();
        let swap = self.metadata.swap(incoming, level, self.setup(seed));
        let state_bytes = self.application.activate(swap)?;
        self.metadata.history.set_active(at, module);
        Ok(state_bytes)
    }

    /// Applies an activation entry, given the result of [`Self::load_incoming_module`]. Sessions, pushes, log time and
    /// the digest carry over, and neither module gets connect or disconnect calls.
    pub(super) fn activate(
        &mut self,
        at: Position,
        entry: &Entry,
        incoming: Result<Arc<CompiledModule>, SwapError>,
    ) -> Result<Outcome, Halt> {
        self.metadata.time_us = self.metadata.time_us.max(entry.time_us);
        let previous = self.metadata.history.active();
        let outcome = match incoming.and_then(|incoming| self.replace(at, incoming, self.metadata.level, entry.seed)) {
            Ok(state_bytes) => Outcome::Activated { module: self.metadata.history.active(), previous, state_bytes },
            Err(SwapError::Refused(refusal)) => Outcome::ActivationRefused(refusal),
            Err(SwapError::Halt(halt)) => return Err(halt),
        };
        // Remember rejected activations too, so that a duplicate of the entry can't succeed later.
        self.metadata.history.record_applied(entry.seed);
        Ok(outcome)
    }

    /// Completes `outcome` with the log lines of the module's initialization, if the entry has started a module.
    pub(super) fn with_initial_lines(&self, outcome: Outcome) -> AppliedEntry {
        let mut applied = AppliedEntry::from(outcome);
        if let Outcome::Genesis | Outcome::Activated { .. } | Outcome::AppConfigSet = applied.outcome {
            applied.logs.extend(CallLog::of(self.application.initial_lines(), None));
        }
        applied
    }

    fn upgrade(&mut self, from: &str, to: &str) -> Outcome {
        if self.metadata.history.upgrade(from, to) {
            // This binary has the old engine: with any other engine, it couldn't have loaded the current state.
            self.awaits_engine = true;
            Outcome::Upgraded
        } else {
            Outcome::UpgradeRefused { engine: self.metadata.history.engine().to_owned() }
        }
    }

    /// Executes a client request at most once, and stores its outcome in the session (safety rules 13 and 14).
    #[inline]
    fn request(
        &mut self,
        context: &Context,
        user: Option<&User>,
        acked_below: Sequence,
        request: &Bytes,
        digest: &mut RunningDigest,
    ) -> Result<AppliedEntry, Halt> {
        let Some((session, total)) = self.sessions.get_mut_with_sum(&context.client) else {
            return Ok(RequestRefusal::SessionExpired.into());
        };
        let metadata = &self.metadata;
        // Admission may drop acknowledged outcomes, so recompute the stored size of all sessions afterwards.
        let others = *total - session.stored();
        let admitted =
            session.admit(context.sequence, acked_below, request, metadata.clock_us, &metadata.genesis.limits);
        *total = others + session.stored();
        let hash = match admitted {
            Ok(hash) => hash,
            // A duplicate's stored outcome, or a rejection.
            Err(answer) => return Ok(answer.into()),
        };
        // Feature level 1 has no limit on the stored replies of all sessions.
        let reply_bytes_max = match metadata.level {
            1 => usize::MAX,
            level => reply_bytes_max(
                metadata.kept_reply_bytes_max(),
                others.counted_bytes(level),
                session.stored().counted_bytes(level),
            ),
        };
        // Once outcomes count with their overhead, not even an empty reply fits, so don't call the module.
        if reply_bytes_max == 0 && metadata.rules().counts_overhead {
            return Ok(RequestRefusal::RepliesFull { max: metadata.kept_reply_bytes_max() }.into());
        }
        let mut context = *context;
        // The module sees the requests of a shared session as sessionless.
        if session.is_shared {
            (context.client, context.sequence) = (SessionId::default(), Sequence(0));
        }
        let fetch_bytes_max = metadata.kept_reply_bytes_max().saturating_sub(self.fetches.bytes());
        let called = self.application.call_within(&context, user, request, reply_bytes_max, fetch_bytes_max)?;
        let (result, pushes, lines, fetches) = match called {
            Some(Ok(output)) => (RequestResult::Reply(output.reply), output.pushes, output.logs, output.fetches),
            Some(Err(trap)) => {
                (RequestResult::Trap(trap), Vec::new(), mem::take(&mut self.application.undone_lines), Vec::new())
            }
            // The reply or trap message was too large to store, and the call has been rolled back.
            None => return Ok(RequestRefusal::RepliesFull { max: metadata.kept_reply_bytes_max() }.into()),
        };
        let position = context.position;
        let digest = digest.fold_executed(position, position, &result, &pushes);
        session.store(hash, result.clone(), position, digest);
        *total = others + session.stored();
        let logs = CallLog::of(lines, result.trap()).into_iter().collect();
        let outcome = Outcome::Executed { result, position, digest };
        let mut applied = AppliedEntry { pushes, logs, ..outcome.into() };
        for (ordinal, fetch) in fetches.into_iter().enumerate() {
            applied.fetches.push(self.fetches.begin(&context, ordinal, fetch));
        }
        Ok(applied)
    }

    fn open(&mut self, context: Context, ttl_us: u64, is_shared: bool) -> Result<AppliedEntry, Halt> {
        let limits = &self.metadata.genesis.limits;
        let (max, window, ttl_us) = (limits.sessions, limits.session_window, limits.ttl_us(ttl_us));
        if self.sessions.len() >= max as usize {
            return Ok(RequestRefusal::SessionsFull { max }.into());
        }
        let session = session_id(self.metadata.lineage(), context.position, context.seed);
        if self.sessions.contains(&session) {
            return Ok(RequestRefusal::SessionIdTaken.into());
        }
        self.sessions.open(session, ttl_us, self.metadata.clock_us);
        let mut applied = AppliedEntry::from(Outcome::SessionOpened { session, ttl_us, window });
        if is_shared {
            self.sessions.get_mut(&session).expect("it was opened").is_shared = true;
        } else {
            self.notify_module(Context { kind: CallKind::Connect, client: session, ..context }, &mut applied)?;
        }
        Ok(applied)
    }

    /// Advances the session clock, and expires logins and then sessions, in id order for determinism. Finally runs the
    /// module's due timers, or else its tick call if it asks for one.
    fn tick(&mut self, context: Context) -> Result<AppliedEntry, Halt> {
        let HistoryMetadata { genesis, time_us, clock_us, ticked_at_us, .. } = &mut self.metadata;
        let passed_us = time_us.abs_diff(*ticked_at_us);
        // Cap the step, so that downtime or a clock jump doesn't expire every session (safety rule 15).
        *clock_us = clock_us.saturating_add(passed_us.min(2 * genesis.limits.tick_us));
        *ticked_at_us = *time_us;
        self.logins.expire(*time_us);
        let (mut applied, mut expired) = (AppliedEntry::from(Outcome::Ticked { expired: 0 }), 0);
        for session in self.sessions.expired(*clock_us) {
            if self.is_output_full() {
                break; // The next tick expires the remaining sessions.
            }
            self.end_session(session, context, &mut applied)?;
            expired += 1;
        }
        applied.outcome = Outcome::Ticked { expired };
        if self.application.has_timers() {
            self.run_timers(context, &mut applied)?;
        } else if self.application.info().wants_ticks() {
            self.notify_module(Context { kind: CallKind::Tick, ..context }, &mut applied)?;
        }
        Ok(applied)
    }

    /// Rewinds log time to `to_us`, if `to_us < from_us <= log time`. Shifts the times of the last tick, of logins and
    /// of fetches equally, so that no session, login or fetch ages differently.
    fn set_back(&mut self, from_us: i64, to_us: i64) -> Outcome {
        let HistoryMetadata { time_us, ticked_at_us, .. } = &mut self.metadata;
        if *time_us < from_us || from_us <= to_us {
            return Outcome::SetBack { by_us: 0 };
        }
        let by_us = time_us.abs_diff(to_us);
        self.logins.set_back(by_us);
        self.fetches.set_back(by_us);
        let since_tick_us = time_us.saturating_sub(*ticked_at_us);
        (*time_us, *ticked_at_us) = (to_us, to_us.saturating_sub(since_tick_us));
        Outcome::SetBack { by_us }
    }

    /// Starts a new lineage. Closes all sessions in id order, because their ids are rejected from now on. Ends all
    /// logins, because the recovery may have lost logout entries.
    fn recover(&mut self, context: Context, replaces: Lineage, lineage: Lineage) -> Result<AppliedEntry, Halt> {
        // This replica never applied the recovery that started `replaces`, for example because it was recovered again
        // before it had caught up. Record that lineage too.
        if self.metadata.lineage() != replaces {
            self.metadata.lineages.push(replaces);
        }
        self.metadata.lineages.push(lineage);
        self.logins = Logins::default();
        // The lost entries may have marked any pending fetch as sent.
        if self.metadata.rules().marks_fetches {
            self.fetches.mark_all_sent();
        }
        let open = self.sessions.ids();
        let outcome = Outcome::Recovered { closed: count_of(&open) };
        self.end_sessions(open, context, outcome)
    }

    fn end_sessions(
        &mut self,
        ended: impl IntoIterator<Item = SessionId>,
        context: Context,
        outcome: Outcome,
    ) -> Result<AppliedEntry, Halt> {
        let mut applied = AppliedEntry::from(outcome);
        for session in ended {
            self.end_session(session, context, &mut applied)?;
        }
        Ok(applied)
    }

    fn end_session(&mut self, session: SessionId, context: Context, applied: &mut AppliedEntry) -> Result<(), Halt> {
        let Some(closed) = self.sessions.close(&session) else { return Ok(()) };
        applied.ended_sessions.push(session);
        if !closed.is_shared {
            self.notify_module(Context { kind: CallKind::Disconnect, client: session, ..context }, applied)?;
        }
        Ok(())
    }

    /// True if the current entry must defer further timers and session expiries to the next tick. This bounds memory:
    /// each call may produce `limits.output_bytes`, and the output of all calls is held at once. Always false below
    /// feature level 4.
    pub(super) fn is_output_full(&self) -> bool {
        self.metadata.rules().counts_overhead && self.output_bytes >= self.metadata.genesis.limits.output_bytes.into()
    }

    /// Calls the module for a connect, disconnect or tick event, and discards the reply. A trap is rolled back and
    /// doesn't change the outcome, but shows in [`Machine::last_trap`](super::Machine::last_trap).
    fn notify_module(&mut self, context: Context, applied: &mut AppliedEntry) -> Result<(), Halt> {
        self.call_module(context, &Bytes::new(), applied).map(drop)
    }

    /// Makes a module call other than a client request. Returns the reply or the trap. Adds the call's log to
    /// `applied`, and also the pushes and fetches of a successful call.
    pub(super) fn call_module(
        &mut self,
        context: Context,
        payload: &Bytes,
        applied: &mut AppliedEntry,
    ) -> Result<Result<Bytes, Trap>, Halt> {
        let fetch_bytes_max = self.metadata.kept_reply_bytes_max().saturating_sub(self.fetches.bytes());
        let called = self.application.call(&context, payload, fetch_bytes_max)?;
        if let Err(trap) = &called {
            applied.logs.extend(CallLog::of(mem::take(&mut self.application.undone_lines), Some(trap)));
        }
        Ok(called.map(|output| {
            self.output_bytes += output.counted_bytes();
            applied.pushes.extend(output.pushes);
            applied.logs.extend(CallLog::of(output.logs, None));
            for fetch in output.fetches {
                applied.fetches.push(self.fetches.begin(&context, applied.fetches.len(), fetch));
            }
            output.reply
        }))
    }

    /// Returns the log time and `seed` for a module instance that the current entry creates.
    pub(super) const fn setup(&self, seed: Seed) -> Setup {
        Setup { time_us: self.metadata.time_us, seed }
    }

    /// Returns the context for a sessionless request at `position`. Callers override the fields that differ.
    #[inline]
    pub(super) fn context(&self, position: Position, seed: Seed) -> Context {
        let time_us = self.metadata.time_us;
        Context {
            kind: CallKind::Request,
            position,
            client: SessionId::default(),
            time_us,
            sequence: Sequence(0),
            seed,
        }
    }
}

/// Loads the active module. Fails unless this binary supports the cluster's wasm engine, feature level and limits.
pub(super) fn load_active_module(
    metadata: &HistoryMetadata,
    modules: &dyn ModuleSource,
) -> Result<Arc<CompiledModule>, Halt> {
    let history = &metadata.history;
    let ours = engine_fingerprint();
    if history.engine() != ours {
        return Err(Halt::EngineMismatch { logged: history.engine().to_owned(), ours });
    }
    metadata.check_supported()?;
    load(history.active(), modules)
}

/// Reads a module from `modules`, then validates and compiles it, unless it is cached.
fn load(wanted: ModuleHash, modules: &dyn ModuleSource) -> Result<Arc<CompiledModule>, Halt> {
    prepare(wanted, &modules.module(&wanted).ok_or(Halt::ModuleMissing(wanted))?)
}

/// Returns the size limit for a session's next reply: `max(max - others - own, OWN_REPLY_BYTES - own, 0)`.
///
/// `max` is the budget for all stored replies, of which this session uses `own` bytes and the other sessions `others`.
/// The second term keeps one client from locking out the rest.
fn reply_bytes_max(max: u64, others: u64, own: u64) -> usize {
    let common = max.saturating_sub(others + own);
    usize::try_from(common.max(OWN_REPLY_BYTES.saturating_sub(own))).unwrap_or(usize::MAX)
}

/// Derives a session id: the low 4 bytes of the lineage, then 12 bytes of a hash of the seed and the log index. Hashing
/// the index keeps a duplicate entry from reopening the same session.
#[must_use]
pub fn session_id(lineage: Lineage, position: Position, seed: Seed) -> SessionId {
    const LINEAGE_BYTES: usize = SessionId::LINEAGE_BYTES;
    let lineage = lineage.0.to_le_bytes();
    let mixed = xxh3_128_with_seed(&seed.0, position.index.0).to_le_bytes();
    SessionId(std::array::from_fn(|i| if i < LINEAGE_BYTES { lineage[i] } else { mixed[i - LINEAGE_BYTES] }))
}

fn count_of(sessions: &[SessionId]) -> u32 {
    u32::try_from(sessions.len()).expect("there are at most 2^20 sessions")
}
