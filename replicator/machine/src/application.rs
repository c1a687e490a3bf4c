//! Runs the module: calls for log entries, with rollback after a trap, and queries.

use std::sync::Arc;

use bytes::Bytes;
use replicator_types::{Position, Seed, Sequence, SessionId, User};

use crate::{
    decode::Output,
    engine::CompiledModule,
    fetches,
    guest::{Failure, GlobalBits, Guest, HEADER_BYTES, Input, Setup, user_field},
    halt::Halt,
    host_memory::Rank,
    image::{Head, ImageError},
    limits::{Limits, PAGE_BYTES},
    load::ModuleInfo,
    outcome::{QueryOutcome, RequestResult, Trap},
    query::{self, DetachedQuery, QueryInstance},
    rollback::{CopyDuration, Journal},
    rules::Rules,
    shadow::FrozenMemory,
    stack,
    swap::{Swap, SwapError},
};

/// Why the module is called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum CallKind {
    Request = 0,
    Tick = 1,
    Connect = 2,
    Disconnect = 3,
    /// The module runs a timer that is due, if there is one.
    Timer = 4,
    /// The last call of the kind `Timer` was undone.
    TimerFailed = 5,
    /// The module gets the answer to a fetch.
    Answer = 6,
}

/// What the module learns about a call, in addition to the request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Context {
    pub(crate) kind: CallKind,
    /// Position of the entry. For a query, the last applied position.
    pub(crate) position: Position,
    pub(crate) client: SessionId,
    pub(crate) time_us: i64,
    pub(crate) sequence: Sequence,
    pub(crate) seed: Seed,
}

impl Context {
    /// Encodes the 64-byte header that precedes the request, little-endian (`docs/reference/guest-abi.md`). `user` is the user
    /// field that follows the header.
    #[inline]
    fn header(&self, user: &[u8]) -> [u8; HEADER_BYTES] {
        let mut header = [0; HEADER_BYTES];
        header[0..4].copy_from_slice(&((HEADER_BYTES + user.len()) as u32).to_le_bytes());
        header[4..8].copy_from_slice(&(self.kind as u32).to_le_bytes());
        header[8..16].copy_from_slice(&self.position.index.0.to_le_bytes());
        header[16..32].copy_from_slice(&self.client.0);
        header[32..40].copy_from_slice(&self.time_us.to_le_bytes());
        header[40..48].copy_from_slice(&self.sequence.0.to_le_bytes());
        header[48..64].copy_from_slice(&self.seed.0);
        header
    }
}

/// The live instance of the module, and the state for rollback and queries.
pub(crate) struct Application {
    live: Guest,
    journal: Journal,
    view: Option<QueryInstance>,
    /// Number of traps in calls for log entries, except for those with which the module refused a request on purpose.
    pub(crate) traps: u64,
    pub(crate) last_trap: Option<Trap>,
    /// Log lines that say where calls of the current entry have run out of fuel. The place is no part of a result.
    pub(crate) trap_places: Vec<String>,
    /// Fuel used by calls for log entries, except for those after whose traps it isn't exact.
    pub(crate) fuel: u64,
    /// Fuel used by the last call, for an entry or a query.
    pub(crate) last_call_fuel: u64,
    rules: Rules,
    /// The calls for log entries since [`Machine::take_calls`](crate::Machine::take_calls). None if they aren't
    /// recorded.
    pub(crate) recorded: Option<Vec<RecordedCall>>,
}

/// A call of the module for a log entry, recorded for the offline tools.
#[derive(Debug, Clone)]
pub struct RecordedCall {
    /// The header and the request, as the module got them (`docs/reference/guest-abi.md`).
    pub input: Vec<u8>,
    /// The reply, or the trap that has undone the call.
    pub result: RequestResult,
}

impl Application {
    fn from_guest(mut live: Guest) -> Result<Self, Halt> {
        live.set_stack_budget(stack::budget_bytes(Rules::FIRST));
        let journal = Journal::new(&mut live)?;
        let (view, last_trap, recorded) = (None, None, None);
        Ok(Self {
            live,
            journal,
            view,
            traps: 0,
            last_trap,
            trap_places: Vec::new(),
            fuel: 0,
            last_call_fuel: 0,
            rules: Rules::FIRST,
            recorded,
        })
    }

    /// Initializes the module at genesis, with the largest stack budget. The feature level is still the first, but a
    /// program with a smaller budget either gets the same result, or halts.
    ///
    /// For the same reason, the module gets `setup` only after it has failed without it. A program that doesn't know
    /// setups halts at that failure, and the logs of such programs keep their results.
    pub(crate) fn begin(
        prepared: Arc<CompiledModule>,
        limits: &Limits,
        config: &[u8],
        setup: Setup,
    ) -> Result<Self, Halt> {
        prepared.info.fits(limits)?;
        let mut live = Guest::live(Arc::clone(&prepared), limits)?;
        match live.begin(config) {
            Err(refusal @ Halt::ModuleRefused(_)) => {
                drop(live);
                live = Guest::live(prepared, limits)?;
                if !live.put_setup(setup) {
                    return Err(refusal);
                }
                live.begin(config)?;
            }
            begun => begun?,
        }
        Self::from_guest(live)
    }

    /// Restores the module from an image: the memory size, the globals and the input address come from `head`, and
    /// `fill` writes the memory, which is zero at first.
    ///
    /// No code of the module runs.
    pub(crate) fn restore(
        prepared: Arc<CompiledModule>,
        head: &Head,
        fill: impl FnOnce(&mut [u8]) -> Result<(), ImageError>,
    ) -> Result<Self, ImageError> {
        let mut live = Self::instance_for(prepared, head)?;
        live.file().clear(0..live.memory().len()).map_err(Halt::from)?; // clear the module's data segments
        live.grow_to(usize::try_from(head.memory_bytes).expect("at most the limit, which was a usize"))?;
        fill(live.memory_mut())?;
        Ok(Self::from_guest(live)?)
    }

    /// Creates an instance with the globals and the input address of `head`, but still with the module's initial
    /// memory. Refuses values that are impossible for this module.
    pub(crate) fn instance_for(prepared: Arc<CompiledModule>, head: &Head) -> Result<Guest, ImageError> {
        let (limits, bytes, globals) = (&head.metadata.genesis.limits, head.memory_bytes, &head.globals[..]);
        prepared.info.fits(limits).map_err(Halt::from)?;
        let mut live = Guest::for_state(prepared, limits)?;
        let least = live.memory().len();
        let most = live.memory_bytes_max().unwrap_or(u64::MAX).min(limits.memory_bytes() as u64);
        if bytes % PAGE_BYTES as u64 != 0 || bytes > most || bytes < least as u64 {
            return Err(impossible_image(&format!("a memory of {bytes} bytes; it can have {least} to {most}")));
        }
        if globals.len() != live.globals().len() {
            return Err(impossible_image(&format!("{} mutable globals", globals.len())));
        }
        live.set_globals(globals.iter().copied())?;
        if !live.globals().eq(globals.iter().copied()) {
            return Err(impossible_image("such values in its globals"));
        }
        if head.input == 0 || head.input.saturating_add(live.input_room() as u64) > bytes {
            return Err(impossible_image("its input there"));
        }
        live.input = usize::try_from(head.input).expect("it is within the memory");
        Ok(live)
    }

    /// Continues with the rules of another feature level.
    pub(crate) fn set_rules(&mut self, rules: Rules) {
        self.rules = rules;
        self.live.may_fetch = self.has_timers();
        // The calls that a rollback repeats have succeeded, so a larger budget doesn't change their results.
        self.live.set_stack_budget(stack::budget_bytes(rules));
        self.view = None;
    }

    /// Whether each timer of the module runs in a call of its own, and the module may begin fetches.
    pub(crate) fn has_timers(&self) -> bool {
        self.rules.has_timers && self.info().wants_timers()
    }

    /// Calls the module for a log entry. A trap leaves no effect. Fetches of more than `fetch_bytes_max` bytes are a
    /// trap.
    #[inline]
    pub(crate) fn call(
        &mut self,
        context: &Context,
        payload: &Bytes,
        fetch_bytes_max: u64,
    ) -> Result<Result<Output, Trap>, Halt> {
        let called = self.call_within(context, None, payload, usize::MAX, fetch_bytes_max)?;
        Ok(called.expect("no reply is longer than that"))
    }

    /// Calls the module for a log entry, like [`Self::call`]. Returns None if its reply or trap message is longer than
    /// `reply_bytes_max`. The call is then rolled back.
    #[inline]
    pub(crate) fn call_within(
        &mut self,
        context: &Context,
        user: Option<&User>,
        payload: &Bytes,
        reply_bytes_max: usize,
        fetch_bytes_max: u64,
    ) -> Result<Option<Result<Output, Trap>>, Halt> {
        let user = self.user_field(user);
        let call = &Input { header: &context.header(&user), user: &user, payload };
        if self.recorded.is_none() {
            return self.execute(call, reply_bytes_max, fetch_bytes_max);
        }
        let input = [&call.header[..], call.user, call.payload].concat();
        let called = self.execute(call, reply_bytes_max, fetch_bytes_max)?;
        let result = called.as_ref().map(|called| match called {
            Ok(output) => RequestResult::Reply(output.reply.clone()),
            Err(trap) => RequestResult::Trap(trap.clone()),
        });
        if let (Some(calls), Some(result)) = (&mut self.recorded, result) {
            calls.push(RecordedCall { input, result });
        }
        Ok(called)
    }

    #[inline]
    fn execute(
        &mut self,
        call: &Input<'_>,
        reply_bytes_max: usize,
        fetch_bytes_max: u64,
    ) -> Result<Option<Result<Output, Trap>>, Halt> {
        if self.journal.is_torn {
            self.take_copy(Rank::Log)?;
        }
        let called = self.live.apply(call);
        self.last_call_fuel = self.live.fuel_used()?;
        match called {
            Ok(called) if called.output.reply.len() > reply_bytes_max => self.roll_back().map(|()| None),
            Ok(called) => {
                if !called.output.fetches.is_empty()
                    && let Err(trap) = fetches::check_room(&called.output.fetches, fetch_bytes_max)
                {
                    return self.undo_trapped_call(trap, reply_bytes_max);
                }
                self.fuel = self.fuel.wrapping_add(self.last_call_fuel);
                if self.journal.record_call(call, called.fingerprint, self.last_call_fuel, self.live.memory().len()) {
                    self.take_copy(Rank::Log)?;
                }
                Ok(Some(Ok(called.output)))
            }
            Err(Failure::Trap(trap)) => self.undo_trapped_call(trap, reply_bytes_max),
            Err(Failure::Halt(halt)) => Err(halt),
        }
    }

    /// Rolls back a call that has trapped. Returns None if the trap's message is longer than `reply_bytes_max`.
    #[cold]
    fn undo_trapped_call(&mut self, trap: Trap, reply_bytes_max: usize) -> Result<Option<Result<Output, Trap>>, Halt> {
        if trap.kind.has_exact_fuel() {
            self.fuel = self.fuel.wrapping_add(self.last_call_fuel);
        }
        let trap = if self.rules.names_memory_limit { self.live.name_memory_limit(trap) } else { trap };
        if trap.answer().is_none() {
            self.traps += 1;
            self.last_trap = Some(trap.clone());
        }
        self.trap_places.extend(self.live.locate_trap(&trap));
        self.roll_back()?;
        Ok((trap.message.len() <= reply_bytes_max).then_some(Err(trap)))
    }

    #[cold]
    fn roll_back(&mut self) -> Result<(), Halt> {
        if self.live.memory().len() > self.journal.memory_bytes {
            self.view = None; // The live memory is about to be replaced.
        }
        self.journal.restore_copy(&mut self.live)?;
        for (call, fingerprint) in &self.journal.calls {
            match self.live.apply(&call.input()) {
                Ok(called) if called.fingerprint == *fingerprint => {}
                Ok(_) | Err(Failure::Trap(_)) => return Err(Halt::RollbackDiffers { index: index_of(&call.header) }),
                Err(Failure::Halt(halt)) => return Err(halt),
            }
        }
        if self.journal.is_slow_to_replay(self.live.memory().len()) {
            self.take_copy(Rank::Log)?;
        }
        Ok(())
    }

    /// Takes a new rollback copy, which the instance for queries follows.
    fn take_copy(&mut self, rank: Rank) -> Result<(), Halt> {
        let written = self.journal.take_copy(&mut self.live, rank).inspect_err(|_| self.view = None)?;
        if let Some(view) = &mut self.view {
            view.follow(self.live.memory(), &written);
        }
        Ok(())
    }

    /// Makes the rollback copy, and so the memory's file, equal to the live state.
    #[inline]
    fn update_copy(&mut self, rank: Rank) -> Result<(), Halt> {
        if self.journal.calls.is_empty() { Ok(()) } else { self.take_copy(rank) }
    }

    /// Continues with other limits. `request_bytes` must be unchanged.
    pub(crate) fn set_limits(&mut self, limits: &Limits) -> Result<(), Halt> {
        self.view = None;
        self.live.set_limits(limits);
        // A rollback replays the calls since the last copy. With other limits they could have other results, so take a
        // new copy.
        self.take_copy(Rank::Log)
    }

    /// Replaces the module by the one of `swap`, which takes over the logical state. Returns the size of that state.
    ///
    /// If the module is refused, nothing changes. An image that is being written isn't affected.
    pub(crate) fn activate(&mut self, swap: Swap) -> Result<u64, SwapError> {
        let successor = swap.run(self.fork()?)?;
        self.live = successor.guest;
        self.set_rules(self.rules);
        self.journal.reset_for_module(&mut self.live)?;
        Ok(successor.state_bytes)
    }

    /// Returns a copy of the live instance that another thread can use while this one goes on.
    pub(crate) fn detached_copy(&mut self) -> Result<Guest, Halt> {
        self.journal.make_room_for_rehearsal();
        self.take_copy(Rank::Swap)?;
        let fork = self.fork()?;
        fork.file().pin_view(fork.memory().len())?;
        self.journal.shorten_copy_interval();
        Ok(fork)
    }

    /// Returns a copy of the live instance, for use until the next call. Calls to it have no effect on the state.
    pub(crate) fn fork(&mut self) -> Result<Guest, Halt> {
        self.view = None; // A swap may need its memory, and a successor needs another one.
        self.update_copy(Rank::Log)?;
        query::fork(&mut self.live, false)
    }

    /// Returns the module's part of an image: its memory, readable from another thread, its globals and its input
    /// address.
    pub(crate) fn freeze(&mut self) -> Result<(FrozenMemory, Vec<GlobalBits>, u64), Halt> {
        self.journal.longest_copy = CopyDuration::default();
        self.take_copy(Rank::Log)?;
        Ok((self.journal.freeze(), self.journal.globals.clone(), self.live.input as u64))
    }

    /// Returns numbers that identify the content of memory and globals, without reading all of it.
    pub(crate) fn fingerprint(&mut self) -> Result<Vec<u64>, Halt> {
        self.update_copy(Rank::Log)?;
        let mut numbers = vec![self.journal.memory_bytes as u64, self.journal.page_sum()];
        numbers.extend_from_slice(&self.journal.globals);
        Ok(numbers)
    }

    /// Encodes the part of the header that names the user. Empty without a user, or if the module doesn't ask for
    /// users.
    #[inline]
    fn user_field(&self, user: Option<&User>) -> Bytes {
        user.filter(|_| self.live.wants_users).map_or_else(Bytes::new, user_field)
    }

    /// Answers a query without changing the state. Returns None if it needs more than `fuel_max`, and the limit allows
    /// more.
    pub(crate) fn query(
        &mut self,
        context: &Context,
        user: Option<&User>,
        request: &[u8],
        fuel_max: u64,
    ) -> Option<QueryOutcome> {
        let (limit, user) = (query::fuel_limit(self.live.limits.query_fuel, user), self.user_field(user));
        let input = Input { header: &context.header(&user), user: &user, payload: request };
        self.try_query(&input, fuel_max.min(limit), limit).unwrap_or_else(|halt| {
            self.drop_query_instance();
            Some(query::failure(&halt))
        })
    }

    /// Prepares a query that another thread can answer from the present state.
    pub(crate) fn detach_query(&mut self, context: &Context, user: Option<&User>, request: &[u8]) -> DetachedQuery {
        let (fuel, user) = (query::fuel_limit(self.live.limits.query_fuel, user), self.user_field(user));
        let input = Input { header: &context.header(&user), user: &user, payload: request };
        let mut detach = || {
            self.update_copy(Rank::Query)?;
            self.journal.shorten_copy_interval();
            DetachedQuery::new(query::fork(&mut self.live, true)?, &input, fuel)
        };
        detach().unwrap_or_else(|halt| DetachedQuery::failed(query::failure(&halt)))
    }

    /// Drops the instance for queries. The next query gets a new one.
    pub(crate) fn drop_query_instance(&mut self) {
        self.view = None;
    }

    fn try_query(&mut self, input: &Input<'_>, fuel: u64, limit: u64) -> Result<Option<QueryOutcome>, Halt> {
        self.update_copy(Rank::Query)?;
        let view = match &mut self.view {
            Some(view) => view,
            empty => empty.insert(QueryInstance::new(&self.live)?),
        };
        let (outcome, is_reusable) = view.query(&mut self.live, input, fuel, limit)?;
        self.last_call_fuel = fuel.saturating_sub(view.guest.fuel_left()?);
        if !is_reusable {
            self.view = None;
        }
        Ok(outcome)
    }

    pub(crate) fn info(&self) -> &ModuleInfo {
        self.live.info()
    }

    pub(crate) const fn longest_copy(&self) -> CopyDuration {
        self.journal.longest_copy
    }

    pub(crate) fn memory(&self) -> &[u8] {
        self.live.memory()
    }

    pub(crate) fn compiled_module(&self) -> Arc<CompiledModule> {
        self.live.compiled_module()
    }

    pub(crate) fn failing_timers(&self) -> u64 {
        self.live.failing_timers().unwrap_or_default()
    }

    /// Returns how many bytes of memory the module uses: the allocated bytes if the module counts them, otherwise the
    /// size of its memory.
    pub(crate) fn memory_used(&self) -> u64 {
        self.live.allocated_bytes().unwrap_or(self.live.memory().len() as u64)
    }

    /// Returns the maximum size of the module's memory in bytes. It is the limit, or the maximum in the module itself
    /// if that is lower.
    pub(crate) fn memory_max(&self) -> u64 {
        self.live.memory_bytes_max().unwrap_or(u64::MAX).min(self.live.limits.memory_bytes() as u64)
    }

    pub(crate) fn globals(&mut self) -> impl Iterator<Item = GlobalBits> {
        self.live.globals()
    }
}

/// Returns the error for an image whose head has impossible values for this module.
fn impossible_image(what: &str) -> ImageError {
    ImageError::Malformed { offset: 0, what: format!("the module can't have {what}") }
}

fn index_of(header: &[u8; HEADER_BYTES]) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|i| header[8 + i]))
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;
    use crate::{engine, host_memory::tests::Container, outcome::TrapKind, query::QueryEnd};

    fn prepared() -> Arc<CompiledModule> {
        let module = wat::parse_str(include_str!("../tests/machine/guest.wat")).unwrap();
        engine::prepare(engine::hash(&module), &module).unwrap()
    }

    fn begun(memory_pages: u32) -> Application {
        let limits = Limits { request_bytes: 100, memory_pages, ..Limits::default() };
        Application::begin(prepared(), &limits, b"", Setup::default()).unwrap()
    }

    const CONTEXT: Context = Context {
        kind: CallKind::Request,
        position: Position::new(1, 41),
        client: SessionId([0; 16]),
        time_us: 0,
        sequence: Sequence(1),
        seed: Seed([0; 16]),
    };

    fn call(application: &mut Application, request: &'static [u8]) -> Result<Result<Output, Trap>, Halt> {
        application.call(&CONTEXT, &Bytes::from_static(request), 0)
    }

    fn query(application: &mut Application, request: &[u8]) -> RequestResult {
        match application.query(&CONTEXT, None, request, u64::MAX).unwrap() {
            QueryOutcome::Answered { result, .. } => result,
            refused @ QueryOutcome::Refused(_) => panic!("{refused:?}"),
        }
    }

    #[test]
    fn query_that_lacks_host_memory_fails_alone() {
        let container = Container::enter(100);
        let mut application = begun(8);
        assert!(matches!(query(&mut application, b"g"), RequestResult::Reply(_)), "it grows the memory");
        query(&mut application, b"c");
        container.fill_for(1);
        assert!(matches!(query(&mut application, b"c"), RequestResult::Reply(_)), "it needs no more memory");
        let RequestResult::Trap(trap) = query(&mut application, b"g") else { panic!("it got memory") };
        assert_eq!(trap.kind, TrapKind::OutOfMemory);
        assert!(trap.message.contains("limited to 512 MiB"), "{trap}");
        assert!(matches!(query(&mut application, b"g"), RequestResult::Reply(_)), "there is memory again");
        assert!(call(&mut application, b"m").expect("the state is intact").is_ok());
    }

    /// Returns an application that keeps its memory once, and has calls since its last rollback copy.
    fn with_one_copy() -> Application {
        let mut application = crate::imitation::ImitatedHost::SecondCopyUpTo(0).runs(|| begun(8));
        assert!(call(&mut application, b"c").unwrap().is_ok());
        application
    }

    #[test]
    fn state_is_right_after_a_query_has_panicked_during_a_copy() {
        for (step, traps_next) in [("finding pages", false), ("finding pages", true), ("moving pages", true)] {
            let (mut interrupted, mut whole) = (with_one_copy(), with_one_copy());
            crate::rollback::PANICS_AFTER.set(Some(step));
            assert!(catch_unwind(AssertUnwindSafe(|| query(&mut interrupted, b"c"))).is_err());
            crate::rollback::PANICS_AFTER.set(None);
            interrupted.drop_query_instance();
            if traps_next {
                assert!(call(&mut interrupted, b"u").unwrap().is_err());
            }
            assert_eq!(query(&mut interrupted, b"c"), query(&mut whole, b"c"), "{step}");
            assert!(interrupted.memory() == whole.memory(), "{step}");
            assert_eq!(interrupted.fingerprint().unwrap(), whole.fingerprint().unwrap(), "{step}");
        }
    }

    #[test]
    fn short_lack_of_memory_fails_a_query_and_only_delays_entries() {
        let container = Container::enter(100);
        let mut application = with_one_copy();
        container.fill_for(1);
        assert!(
            matches!(query(&mut application, b"c"), RequestResult::Trap(trap) if trap.kind == TrapKind::OutOfMemory)
        );
        assert!(call(&mut application, b"c").unwrap().is_ok());
        container.fill_for(1);
        application.freeze().expect("the rollback copy waits for memory");
        assert!(container.full_readings.load(std::sync::atomic::Ordering::Relaxed) < 0, "it has asked again");
    }

    fn marked(application: &mut Application) -> Vec<std::ops::Range<usize>> {
        let size = application.memory().len();
        application.live.marks().ranges(size)
    }

    fn answer(query: DetachedQuery) -> RequestResult {
        match query.run() {
            QueryEnd::Answered(QueryOutcome::Answered { result, .. }) => result,
            end => panic!("{end:?}"),
        }
    }

    #[test]
    fn detached_query_fails_alone_if_the_host_has_no_room_for_its_pages() {
        let container = Container::enter(100);
        let mut application = begun(8);
        let [lost, kept] = [(); 2].map(|()| application.detach_query(&CONTEXT, None, b"c"));
        let before = query(&mut application, b"c");
        assert!(call(&mut application, b"c").unwrap().is_ok());
        container.fill_for(1);
        assert_ne!(query(&mut application, b"c"), before, "the state goes on");
        let RequestResult::Trap(trap) = answer(lost) else { panic!("it has a reply") };
        assert!(trap.kind == TrapKind::OutOfMemory && trap.message.contains("limited to 512 MiB"), "{trap}");
        assert_eq!(answer(kept), before);
        assert_eq!(application.live.file().pinned_views(), 0);
    }

    #[test]
    fn running_query_ends_when_it_is_dropped_or_a_request_needs_its_memory() {
        let container = Container::enter(100);
        let mut application = begun(8);
        let mut endless = [(); 2].map(|()| application.detach_query(&CONTEXT, None, b"l"));
        assert!(endless.iter_mut().all(|query| query.step().1.is_none()));
        let [dropped, revoked] = endless;
        drop(dropped);
        assert_eq!(application.live.file().pinned_views(), 1);
        container.fill_for(1);
        assert!(call(&mut application, b"m").unwrap().is_ok());
        assert_eq!(revoked.run(), QueryEnd::GaveWay);
        assert_eq!(application.live.file().pinned_views(), 0);
    }

    #[test]
    fn next_query_gets_the_same_view_without_its_changes() {
        let mut application = begun(8);
        let grows = application.detach_query(&CONTEXT, None, b"g");
        for request in [b"c", b"m"] {
            assert!(call(&mut application, request).unwrap().is_ok());
        }
        application.take_copy(Rank::Log).unwrap();
        assert!(matches!(answer(grows), RequestResult::Reply(_)));
        assert_eq!(application.live.file().spare_views(), 1);
        let next = query::fork(&mut application.live, true).unwrap();
        assert_eq!(application.live.file().spare_views(), 0);
        assert!(next.memory() == application.memory());
    }

    #[test]
    fn large_write_of_a_query_is_refused_before_it_happens() {
        let _container = Container::enter(10);
        let text = include_str!("../tests/machine/guest.wat").replace("(export \"rsm_query\")", "");
        let filling = r#"(func (export "rsm_query") (param i32 i32) (result i64) (drop (memory.grow (i32.const 512)))
            (memory.fill (i32.const 0) (i32.const 1) (i32.const 0x2000000)) unreachable))"#;
        let module = wat::parse_str(text.trim_end().strip_suffix(')').unwrap().to_owned() + filling).unwrap();
        let limits = Limits { request_bytes: 100, ..Limits::default() };
        let prepared = engine::precompile(&module).unwrap();
        let mut application = Application::begin(prepared, &limits, b"", Setup::default()).unwrap();
        let result = answer(application.detach_query(&CONTEXT, None, b""));
        assert!(matches!(&result, RequestResult::Trap(trap) if trap.kind == TrapKind::OutOfMemory), "{result:?}");
    }

    fn pages(application: &Application) -> usize {
        let file = application.live.file();
        let ranges = file.pages(0..file.capacity).unwrap();
        ranges.iter().map(|range| range.len() / rustix::param::page_size()).sum()
    }

    #[test]
    fn diverging_replay_halts() {
        let mut application = begun(8);
        // The module echoes the header, so another header produces another output.
        assert!(call(&mut application, b"h").unwrap().is_ok());
        assert!(call(&mut application, b"u").unwrap().is_err());
        assert!(call(&mut application, b"h").unwrap().is_ok());
        application.journal.corrupt_first_call();
        assert!(matches!(call(&mut application, b"u"), Err(Halt::RollbackDiffers { index: 41 })));
    }

    #[test]
    fn memory_grown_by_a_trapped_call_is_released() {
        let mut application = begun(8);
        assert!(call(&mut application, b"c").unwrap().is_ok());
        let (size, before) = (application.memory().len(), pages(&application));
        for _ in 0..20 {
            assert!(call(&mut application, b"g").unwrap().is_err());
            assert_eq!((application.memory().len(), pages(&application)), (size, before));
        }
        assert!(call(&mut application, b"m").unwrap().is_ok(), "and can be had again, all zeros");
        assert!(application.memory()[size..application.memory().len() - 4].iter().all(|&byte| byte == 0));
    }

    #[test]
    fn frequent_traps_do_not_undo_the_growth_of_successful_calls() {
        for requests in [[b"u", b"m"], [b"m", b"u"]] {
            let mut application = begun(8);
            for request in requests {
                call(&mut application, request).unwrap().ok();
            }
            assert_eq!(application.journal.memory_bytes, 8 * PAGE_BYTES, "the next trap needs a new instance");
        }
    }

    #[test]
    fn rollback_leaves_few_written_pages() {
        let mut application = begun(8);
        for _ in 0..3 {
            assert!(call(&mut application, b"u").unwrap().is_err());
        }
        application.journal.restore_copy(&mut application.live).unwrap();
        assert_eq!(marked(&mut application), [], "pages are to be copied after a rollback");
    }

    #[test]
    fn host_with_little_memory_keeps_it_once() {
        let run = || {
            let mut application = begun(8);
            for request in [b"c", b"m", b"u", b"g", b"c"] {
                call(&mut application, request).unwrap().ok();
            }
            application.take_copy(Rank::Log).unwrap();
            application
        };
        let (twice, mut once) = (run(), crate::imitation::ImitatedHost::SecondCopyUpTo(0).runs(run));
        assert!(once.memory() == twice.memory());
        assert_eq!(once.journal.page_sum(), twice.journal.page_sum());
        assert_eq!(once.journal.second_copy_bytes(), 0);
        // Otherwise each further copy would take these pages again.
        assert_eq!(marked(&mut once), [], "pages are to be copied after a copy");
        assert!(twice.journal.second_copy_bytes() > 0);
    }

    #[test]
    fn restored_memory_has_only_the_pages_of_its_image() {
        let (prepared, mut live) = (prepared(), begun(300).live);
        let genesis = crate::entry::Genesis {
            cluster: replicator_types::ClusterId([1; 16]),
            lineage: replicator_types::Lineage(1),
            module: prepared.hash,
            app_config: Bytes::new(),
            limits: live.limits.clone(),
            engine: engine::engine_fingerprint(),
        };
        let head = Head {
            position: Position::new(1, 1),
            digest: replicator_types::Digest(0),
            metadata: crate::history::HistoryMetadata::begin(genesis, 0),
            memory_bytes: 300 << 16,
            globals: live.globals().collect(),
            input: live.input as u64,
            sessions: 0,
            pushes: 0,
            trimmed: None,
            logins: 0,
            fetches: 0,
        };
        let restored = Application::restore(prepared, &head, |memory| {
            memory[7 << 16] = 1;
            Ok(())
        });
        let mut restored = restored.unwrap();
        assert_eq!((restored.memory().len(), pages(&restored)), (300 << 16, 1));
        assert!(call(&mut restored, b"u").unwrap().is_err());
        assert!(restored.live.file().pages(0..1).is_ok() && pages(&restored) < 8, "nor does a rollback add any");
    }
}
