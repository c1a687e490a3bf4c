//! Runs the module: applies log entries, rolls back calls that trap, and serves queries.

mod querying;
mod restoring;

use std::sync::Arc;

use bytes::Bytes;
use replicator_module::{limits::Limits, load::ModuleInfo, outcome::RequestResult, rules::Rules, trap::Trap};
use replicator_types::{Position, Seed, Sequence, SessionId, User};

use self::querying::Views;
pub use self::{
    querying::QueryRunner,
    restoring::{RestoreError, SavedInstance},
};
use crate::{
    costs,
    decode::Output,
    guest::{Failure, GlobalBits, Guest, HEADER_BYTES, Input, Setup, user_field},
    halt::Halt,
    host_memory::Rank,
    program::CompiledModule,
    query,
    rollback::{CopyDuration, Journal},
    shadow::FrozenMemory,
    stack,
    swap::{Rehearsal, StateReader, Swap, SwapError},
};

/// The reason for a call of the module. The discriminant is passed in the call's header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum CallKind {
    Request = 0,
    Tick = 1,
    Connect = 2,
    Disconnect = 3,
    /// The module runs a timer that is due, if there is one.
    Timer = 4,
    /// The preceding `Timer` call was rolled back.
    TimerFailed = 5,
    /// Delivers the response to a fetch (an outgoing HTTP request).
    Answer = 6,
}

/// The metadata that the module receives with each call, in the header before the request.
#[derive(Debug, Clone, Copy)]
pub struct Context {
    pub kind: CallKind,
    /// Position of the entry. For a query, the last applied position.
    pub position: Position,
    pub client: SessionId,
    pub time_us: i64,
    pub sequence: Sequence,
    pub seed: Seed,
}

impl Context {
    /// Encodes the 64-byte little-endian header that precedes the request (`docs/reference/guest-abi.md`). Its length
    /// field includes `user`, the user field that follows the header.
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

/// The module's *live* instance, which applies log entries, with its rollback journal and its query instances.
pub struct Application {
    live: Guest,
    journal: Journal,
    views: Views,
    /// Number of traps in calls for log entries. Excludes refusals, which a module signals by trapping on purpose.
    pub traps: u64,
    pub last_trap: Option<Trap>,
    /// The log lines of the last call that trapped. Diagnostic only, and never part of a result.
    pub undone_lines: Vec<String>,
    /// Wrapping total of the fuel used by calls for log entries. Excludes traps whose fuel count isn't exact, and
    /// successful calls that were rolled back for an oversized reply.
    pub fuel: u64,
    /// Fuel used by the last call for a log entry, or by the last [`Self::query`].
    pub last_call_fuel: u64,
    rules: Rules,
    /// The calls for log entries since the last `Machine::take_calls`. `None` if recording is off.
    pub recorded: Option<Vec<RecordedCall>>,
}

/// A call of the module for a log entry, recorded for the offline tools.
#[derive(Debug, Clone)]
pub struct RecordedCall {
    /// The module's exact input: header, user field and request (`docs/reference/guest-abi.md`).
    pub input: Vec<u8>,
    /// The reply, or the trap for which the call was rolled back.
    pub result: RequestResult,
}

impl Application {
    fn from_guest(mut live: Guest) -> Result<Self, Halt> {
        live.set_stack_budget(stack::budget_bytes(Rules::FIRST));
        let journal = Journal::new(&mut live)?;
        let (views, last_trap, recorded) = (Views::default(), None, None);
        Ok(Self {
            live,
            journal,
            views,
            traps: 0,
            last_trap,
            undone_lines: Vec::new(),
            fuel: 0,
            last_call_fuel: 0,
            rules: Rules::FIRST,
            recorded,
        })
    }

    /// Initializes the module for the genesis entry, the first entry of the log.
    ///
    /// Genesis runs at the first feature level, so this must agree with older releases, or make them halt:
    ///
    /// - Initialization gets the largest stack budget. A release with a smaller budget gets the same result, or halts.
    /// - The module gets `setup` and the fuel from `rsm_plan` only after it has failed without them. An older release
    ///   halts at that failure, so logs written by such releases keep their results.
    pub fn begin(prepared: Arc<CompiledModule>, limits: &Limits, config: &[u8], setup: Setup) -> Result<Self, Halt> {
        prepared.info.fits(limits)?;
        let mut live = Guest::live(Arc::clone(&prepared), limits)?;
        match live.begin(config, false) {
            Err(refusal @ Halt::ModuleRefused(_)) => {
                drop(live);
                live = Guest::live(prepared, limits)?;
                if !live.put_setup(setup) {
                    return Err(refusal);
                }
                live.allows_long_work = true;
                live.begin(config, false)?;
                live.allows_long_work = false;
            }
            begun => begun?,
        }
        Self::from_guest(live)
    }

    /// Switches to the `rules` of another feature level.
    pub fn set_rules(&mut self, rules: Rules) {
        self.rules = rules;
        self.live.may_fetch = self.has_timers();
        self.live.allows_long_work = rules.allows_long_work;
        // A rollback replays only calls that succeeded, so a larger stack budget can't change their results.
        self.live.set_stack_budget(stack::budget_bytes(rules));
        self.views.clear();
    }

    /// True if each of the module's timers runs in its own call, and the module may start fetches.
    pub fn has_timers(&self) -> bool {
        self.rules.has_timers && self.info().wants_timers()
    }

    /// Calls the module for a log entry. A call that traps is rolled back. Starting fetches that cost more than
    /// `fetch_bytes_max` in total counts as a trap.
    #[inline]
    pub fn call(
        &mut self,
        context: &Context,
        payload: &Bytes,
        fetch_bytes_max: u64,
    ) -> Result<Result<Output, Trap>, Halt> {
        let called = self.call_within(context, None, payload, usize::MAX, fetch_bytes_max)?;
        Ok(called.expect("no reply is longer than that"))
    }

    /// Like [`Self::call`], but on behalf of `user`. If the reply or trap message exceeds `reply_bytes_max`, rolls back
    /// the call and returns `None`.
    #[inline]
    pub fn call_within(
        &mut self,
        context: &Context,
        user: Option<&User>,
        payload: &Bytes,
        reply_bytes_max: usize,
        fetch_bytes_max: u64,
    ) -> Result<Option<Result<Output, Trap>>, Halt> {
        let user = user_field_for(&self.live, user);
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
                    && let Err(trap) = costs::check_fetch_limit(&called.output.fetches, fetch_bytes_max)
                {
                    return self.undo_trapped_call(trap, reply_bytes_max);
                }
                self.fuel = self.fuel.wrapping_add(self.last_call_fuel);
                if self.journal.record_call(call, called.fingerprint, self.last_call_fuel, &mut self.live) {
                    self.take_copy(Rank::Log)?;
                }
                Ok(Some(Ok(called.output)))
            }
            Err(Failure::Trap(trap)) => self.undo_trapped_call(trap, reply_bytes_max),
            Err(Failure::Halt(halt)) => Err(halt),
        }
    }

    /// Records and rolls back a call that trapped. Returns `None` if the trap's message exceeds `reply_bytes_max`.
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
        self.undone_lines = self.live.lines_before(&trap);
        self.roll_back()?;
        Ok((trap.message.len() <= reply_bytes_max).then_some(Err(trap)))
    }

    /// Undoes the last call (safety rule 17): from recently saved pages if possible, otherwise by restoring the
    /// rollback copy and replaying the successful calls since. Halts if a replayed call has a different result.
    #[cold]
    fn roll_back(&mut self) -> Result<(), Halt> {
        if self.journal.undo_last_call(&mut self.live)? {
            return Ok(());
        }
        let trapped_bytes = self.live.memory().len();
        if trapped_bytes > self.journal.memory_bytes {
            self.views.clear(); // The live memory is about to be replaced.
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
        // The fast undo can't revert `memory.grow`, so after such a trap, saving pages would only waste memory.
        if trapped_bytes == self.live.memory().len() {
            self.journal.expect_traps(&mut self.live);
        }
        Ok(())
    }

    /// Takes a new rollback copy, and updates the query instances to match it.
    fn take_copy(&mut self, rank: Rank) -> Result<(), Halt> {
        let marked = self.journal.take_copy(&mut self.live, rank).inspect_err(|_| self.views.clear())?;
        self.views.follow(self.live.memory(), &marked, self.journal.keeps_memory_twice());
        Ok(())
    }

    /// Takes a new rollback copy if a call has succeeded since the last, so that the memory file equals the live
    /// memory.
    #[inline]
    fn update_copy(&mut self, rank: Rank) -> Result<(), Halt> {
        if self.journal.calls.is_empty() { Ok(()) } else { self.take_copy(rank) }
    }

    /// Replaces the limits. `request_bytes` must be unchanged.
    pub fn set_limits(&mut self, limits: &Limits) -> Result<(), Halt> {
        self.views.clear();
        self.live.set_limits(limits);
        // A rollback replays the calls since the last copy. With other limits they could have other results, so take a
        // new copy.
        self.take_copy(Rank::Log)
    }

    /// Executes `swap`: its module takes over the logical state and replaces the current module. Returns the size of
    /// the logical state in bytes.
    ///
    /// If the swap is rejected, nothing changes. An image (snapshot) that is being written isn't affected.
    pub fn activate(&mut self, swap: Swap) -> Result<u64, SwapError> {
        let successor = swap.run(self.fork()?)?;
        let old_file = Arc::clone(self.live.file());
        self.live = successor.guest;
        old_file.leave_to_leases(self.journal.memory_bytes);
        self.set_rules(self.rules);
        self.journal.reset_for_module(&mut self.live)?;
        Ok(successor.state_bytes)
    }

    /// Prepares a dry run of `swap` on a copy-on-write fork of the live instance. Another thread can run it while this
    /// thread keeps applying entries.
    pub fn rehearse(&mut self, swap: Swap) -> Result<Rehearsal, Halt> {
        self.journal.free_memory_for_rehearsal();
        self.take_copy(Rank::Swap)?;
        let fork = self.fork()?;
        fork.file().pin_view(fork.memory().len())?;
        self.journal.shorten_copy_interval();
        Ok(Rehearsal::new(swap, fork))
    }

    /// Starts exporting the logical state from a copy-on-write fork of the live instance.
    pub fn state_reader(&mut self) -> Result<StateReader<'_>, Halt> {
        StateReader::start(self.fork()?)
    }

    /// Returns a copy-on-write fork of the live instance. Calls to the fork don't affect the state. Unless its view is
    /// pinned, the fork is valid only until the next call of the live instance.
    pub(crate) fn fork(&mut self) -> Result<Guest, Halt> {
        self.views.clear(); // A swap may need their memory, and a new module needs new query instances.
        self.update_copy(Rank::Log)?;
        query::fork(&mut self.live, false)
    }

    /// Returns the module's part of an image (snapshot): a point-in-time copy of its memory that another thread can
    /// read, its globals, and the address of its input buffer.
    pub fn freeze(&mut self) -> Result<(FrozenMemory, Vec<GlobalBits>, u64), Halt> {
        self.journal.longest_copy = CopyDuration::default();
        self.take_copy(Rank::Log)?;
        Ok((self.journal.freeze(), self.journal.globals.clone(), self.live.input as u64))
    }

    /// Returns a fingerprint of the state: the memory size, an incrementally updated hash of the memory, and the
    /// globals.
    pub fn fingerprint(&mut self) -> Result<Vec<u64>, Halt> {
        self.update_copy(Rank::Log)?;
        let mut numbers = vec![self.journal.memory_bytes as u64, self.journal.page_sum()];
        numbers.extend_from_slice(&self.journal.globals);
        Ok(numbers)
    }

    pub fn info(&self) -> &ModuleInfo {
        self.live.info()
    }

    pub const fn longest_copy(&self) -> CopyDuration {
        self.journal.longest_copy
    }

    pub fn memory(&self) -> &[u8] {
        self.live.memory()
    }

    pub fn compiled_module(&self) -> Arc<CompiledModule> {
        self.live.compiled_module()
    }

    /// Returns the lines that the module has logged during its initialization. Empty after its first call.
    pub fn initial_lines(&self) -> Vec<String> {
        self.live.buffered_lines()
    }

    pub fn failing_timers(&self) -> u64 {
        self.live.failing_timers().unwrap_or_default()
    }

    /// Returns how many bytes of memory the module uses: the allocated bytes if the module counts them, otherwise the
    /// size of its memory.
    pub fn memory_used(&self) -> u64 {
        self.live.allocated_bytes().unwrap_or(self.live.memory().len() as u64)
    }

    /// Returns the maximum size of the module's memory in bytes: the cluster's limit, or the module's own declared
    /// maximum if that is lower.
    pub fn memory_max(&self) -> u64 {
        self.live.memory_bytes_max().unwrap_or(u64::MAX).min(self.live.limits.memory_bytes() as u64)
    }

    pub fn globals(&mut self) -> impl Iterator<Item = GlobalBits> {
        self.live.globals()
    }
}

/// Encodes the input's user field. Empty if there is no user, or if the module doesn't ask for user names.
#[inline]
fn user_field_for(guest: &Guest, user: Option<&User>) -> Bytes {
    user.filter(|_| guest.wants_users).map_or_else(Bytes::new, user_field)
}

/// Extracts the log index from an encoded call header.
fn index_of(header: &[u8; HEADER_BYTES]) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|i| header[8 + i]))
}

#[cfg(test)]
mod tests;
