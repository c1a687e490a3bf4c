//! Executes the commands of log entries.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use replicator_module::{
    activation::ActivationRefusal,
    outcome::{AppliedEntry, Outcome, RequestRefusal, RequestResult},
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
            Command::Activate { .. } => unreachable!("the machine calls `activate` for that"),
        };
        self.pushes.keep(position.index, &applied.pushes, self.metadata.level);
        Ok(applied)
    }

    /// Loads the module that an activation entry names, and checks whether it may replace the active one. Changes
    /// nothing.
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

    /// Loads a module, and checks by its initial memory and its description whether it could replace the active one
    /// at a feature `level`.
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

    pub(super) fn check_replacement(&self, incoming: &CompiledModule, level: u8) -> Result<(), ActivationRefusal> {
        incoming.info().check_level(level)?;
        incoming.info().fits(&self.metadata.genesis.limits)?;
        incoming.info().can_replace(self.application.info())
    }

    /// Replaces the active module from position `at` on, by the rules of the feature `level`. Returns the size of the
    /// logical state.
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

    /// Activates a module. Sessions, pushes, time and digest continue, and the module gets no connect or disconnect
    /// calls.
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
        self.metadata.history.record_applied(entry.seed);
        Ok(outcome)
    }

    fn upgrade(&mut self, from: &str, to: &str) -> Outcome {
        if self.metadata.history.upgrade(from, to) {
            // This program has the old engine, because a program with another engine couldn't have applied this entry.
            self.awaits_engine = true;
            Outcome::Upgraded
        } else {
            Outcome::UpgradeRefused { engine: self.metadata.history.engine().to_owned() }
        }
    }

    #[inline]
    fn request(
        &mut self,
        context: &Context,
        user: Option<&User>,
        acked_below: Sequence,
        request: &Bytes,
        digest: &mut RunningDigest,
    ) -> Result<AppliedEntry, Halt> {
        let Some((session, all)) = self.sessions.get_mut_with_sum(&context.client) else {
            return Ok(RequestRefusal::SessionExpired.into());
        };
        let metadata = &self.metadata;
        let others = *all - session.stored();
        let admitted =
            session.admit(context.sequence, acked_below, request, metadata.clock_us, &metadata.genesis.limits);
        *all = others + session.stored();
        let hash = match admitted {
            Ok(hash) => hash,
            Err(answer) => return Ok(answer.into()),
        };
        let reply_bytes_max = match metadata.level {
            1 => usize::MAX,
            level => reply_bytes_max(
                metadata.kept_reply_bytes_max(),
                others.counted_bytes(level),
                session.stored().counted_bytes(level),
            ),
        };
        if reply_bytes_max == 0 && metadata.rules().counts_overhead {
            return Ok(RequestRefusal::RepliesFull { max: metadata.kept_reply_bytes_max() }.into());
        }
        let mut context = *context;
        if session.is_shared {
            (context.client, context.sequence) = (SessionId::default(), Sequence(0));
        }
        let fetch_bytes_max = metadata.kept_reply_bytes_max().saturating_sub(self.fetches.bytes());
        let called = self.application.call_within(&context, user, request, reply_bytes_max, fetch_bytes_max)?;
        let (result, pushes, logs, fetches) = match called {
            Some(Ok(output)) => (RequestResult::Reply(output.reply), output.pushes, output.logs, output.fetches),
            Some(Err(trap)) => (RequestResult::Trap(trap), Vec::new(), Vec::new(), Vec::new()),
            None => return Ok(RequestRefusal::RepliesFull { max: metadata.kept_reply_bytes_max() }.into()),
        };
        let position = context.position;
        let digest = digest.fold_executed(position, position, &result, &pushes);
        session.store(hash, result.clone(), position, digest);
        *all = others + session.stored();
        let outcome = Outcome::Executed { result, position, digest };
        let mut applied = AppliedEntry { outcome, pushes, logs, fetches: Vec::new() };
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

    /// Advances the session clock. Logins and sessions expire first, sessions in the order of their ids. Then the
    /// module runs its timers, or gets its tick call if it requests one.
    fn tick(&mut self, context: Context) -> Result<AppliedEntry, Halt> {
        let HistoryMetadata { genesis, time_us, clock_us, ticked_at_us, .. } = &mut self.metadata;
        let passed_us = time_us.abs_diff(*ticked_at_us);
        *clock_us = clock_us.saturating_add(passed_us.min(2 * genesis.limits.tick_us));
        *ticked_at_us = *time_us;
        self.logins.expire(*time_us);
        let (mut applied, mut expired) = (AppliedEntry::from(Outcome::Ticked { expired: 0 }), 0);
        for session in self.sessions.expired(*clock_us) {
            if self.is_output_full() {
                break; // The next tick continues.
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

    /// Sets log time back. The time since the last tick stays the same, so that no session lives longer or shorter.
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

    /// Starts a new lineage, and closes all sessions in the order of their ids. Their clients are refused from now on,
    /// so the sessions would only wait for their expiry. All logins end, because the new history may lack entries that
    /// have ended some of them.
    fn recover(&mut self, context: Context, replaces: Lineage, lineage: Lineage) -> Result<AppliedEntry, Halt> {
        // This machine missed the recovery that began the lineage `replaces`, for example because its disk was
        // recovered again before it had caught up. So record that lineage too.
        if self.metadata.lineage() != replaces {
            self.metadata.lineages.push(replaces);
        }
        self.metadata.lineages.push(lineage);
        self.logins = Logins::default();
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
        if self.sessions.close(&session).is_some_and(|closed| !closed.is_shared) {
            self.notify_module(Context { kind: CallKind::Disconnect, client: session, ..context }, applied)?;
        }
        Ok(())
    }

    /// Whether the current entry must put off further timers and expiries. The output of all its calls is in memory at
    /// once, and each call may have `output_bytes`.
    pub(super) fn is_output_full(&self) -> bool {
        self.metadata.rules().counts_overhead && self.output_bytes >= self.metadata.genesis.limits.output_bytes.into()
    }

    /// Calls the module for an event that isn't a request. A reply is ignored, and a trap leaves no effect. The caller
    /// finds it in [`Machine::last_trap`](super::Machine::last_trap).
    fn notify_module(&mut self, context: Context, applied: &mut AppliedEntry) -> Result<(), Halt> {
        self.call_module(context, &Bytes::new(), applied).map(drop)
    }

    /// Calls the module for something that isn't a request. Returns its reply, and adds the other effects of the call
    /// to `applied`.
    pub(super) fn call_module(
        &mut self,
        context: Context,
        payload: &Bytes,
        applied: &mut AppliedEntry,
    ) -> Result<Result<Bytes, Trap>, Halt> {
        let fetch_bytes_max = self.metadata.kept_reply_bytes_max().saturating_sub(self.fetches.bytes());
        Ok(self.application.call(&context, payload, fetch_bytes_max)?.map(|output| {
            self.output_bytes += output.counted_bytes();
            applied.pushes.extend(output.pushes);
            applied.logs.extend(output.logs);
            for fetch in output.fetches {
                applied.fetches.push(self.fetches.begin(&context, applied.fetches.len(), fetch));
            }
            output.reply
        }))
    }

    /// Returns the setup for an instance that the current entry creates.
    pub(super) const fn setup(&self, seed: Seed) -> Setup {
        Setup { time_us: self.metadata.time_us, seed }
    }

    /// Returns the context of a call at `position` that belongs to no session.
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

/// Loads the active module of a history, if this program can run it.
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

/// Loads, checks and compiles a module.
fn load(wanted: ModuleHash, modules: &dyn ModuleSource) -> Result<Arc<CompiledModule>, Halt> {
    prepare(wanted, &modules.module(&wanted).ok_or(Halt::ModuleMissing(wanted))?)
}

/// Returns the maximum size of a session's next reply. All sessions together may store `max` bytes of replies. This
/// session stores `own` bytes already, and all other sessions `others` bytes.
fn reply_bytes_max(max: u64, others: u64, own: u64) -> usize {
    let common = max.saturating_sub(others + own);
    usize::try_from(common.max(OWN_REPLY_BYTES.saturating_sub(own))).unwrap_or(usize::MAX)
}

/// Derives a session's id: the low 4 bytes of the lineage, and 12 bytes from the seed and the index. Because of the
/// index, a repeated copy of an entry can't open the same session again.
fn session_id(lineage: Lineage, position: Position, seed: Seed) -> SessionId {
    const LINEAGE_BYTES: usize = SessionId::LINEAGE_BYTES;
    let lineage = lineage.0.to_le_bytes();
    let mixed = xxh3_128_with_seed(&seed.0, position.index.0).to_le_bytes();
    SessionId(std::array::from_fn(|i| if i < LINEAGE_BYTES { lineage[i] } else { mixed[i - LINEAGE_BYTES] }))
}

fn count_of(sessions: &[SessionId]) -> u32 {
    u32::try_from(sessions.len()).expect("there are at most 2^20 sessions")
}
