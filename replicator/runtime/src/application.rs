//! Runs the module: calls for log entries, with rollback after a trap, and queries.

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

/// Why the module is called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum CallKind {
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
pub struct Application {
    live: Guest,
    journal: Journal,
    views: Views,
    /// Number of traps in calls for log entries, except for those with which the module refused a request on purpose.
    pub traps: u64,
    pub last_trap: Option<Trap>,
    /// Log lines that say where calls of the current entry have run out of fuel. The place is no part of a result.
    pub trap_places: Vec<String>,
    /// Fuel used by calls for log entries, except for those after whose traps it isn't exact.
    pub fuel: u64,
    /// Fuel used by the last call, for an entry or a query.
    pub last_call_fuel: u64,
    rules: Rules,
    /// The calls for log entries since `Machine::take_calls`. None if they aren't
    /// recorded.
    pub recorded: Option<Vec<RecordedCall>>,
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
        let (views, last_trap, recorded) = (Views::default(), None, None);
        Ok(Self {
            live,
            journal,
            views,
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
    /// For the same reason, the module gets `setup` and its planned fuel only after it has failed without them. A program
    /// that doesn't know setups halts at that failure, and the logs of such programs keep their results.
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

    /// Continues with the rules of another feature level.
    pub fn set_rules(&mut self, rules: Rules) {
        self.rules = rules;
        self.live.may_fetch = self.has_timers();
        self.live.allows_long_work = rules.allows_long_work;
        // The calls that a rollback repeats have succeeded, so a larger budget doesn't change their results.
        self.live.set_stack_budget(stack::budget_bytes(rules));
        self.views.clear();
    }

    /// Whether each timer of the module runs in a call of its own, and the module may begin fetches.
    pub fn has_timers(&self) -> bool {
        self.rules.has_timers && self.info().wants_timers()
    }

    /// Calls the module for a log entry. A trap leaves no effect. Fetches of more than `fetch_bytes_max` bytes are a
    /// trap.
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

    /// Calls the module for a log entry, like [`Self::call`]. Returns None if its reply or trap message is longer than
    /// `reply_bytes_max`. The call is then rolled back.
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
                    && let Err(trap) = costs::check_room(&called.output.fetches, fetch_bytes_max)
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
        // A call that grows the memory can't be undone alone, so saving pages for more of them would only take memory.
        if trapped_bytes == self.live.memory().len() {
            self.journal.expect_traps(&mut self.live);
        }
        Ok(())
    }

    /// Takes a new rollback copy, which the instances for queries follow.
    fn take_copy(&mut self, rank: Rank) -> Result<(), Halt> {
        let marked = self.journal.take_copy(&mut self.live, rank).inspect_err(|_| self.views.clear())?;
        self.views.follow(self.live.memory(), &marked, self.journal.keeps_memory_twice());
        Ok(())
    }

    /// Makes the rollback copy, and so the memory's file, equal to the live state.
    #[inline]
    fn update_copy(&mut self, rank: Rank) -> Result<(), Halt> {
        if self.journal.calls.is_empty() { Ok(()) } else { self.take_copy(rank) }
    }

    /// Continues with other limits. `request_bytes` must be unchanged.
    pub fn set_limits(&mut self, limits: &Limits) -> Result<(), Halt> {
        self.views.clear();
        self.live.set_limits(limits);
        // A rollback replays the calls since the last copy. With other limits they could have other results, so take a
        // new copy.
        self.take_copy(Rank::Log)
    }

    /// Replaces the module by the one of `swap`, which takes over the logical state. Returns the size of that state.
    ///
    /// If the module is refused, nothing changes. An image that is being written isn't affected.
    pub fn activate(&mut self, swap: Swap) -> Result<u64, SwapError> {
        let successor = swap.run(self.fork()?)?;
        let old_file = Arc::clone(self.live.file());
        self.live = successor.guest;
        old_file.leave_to_leases(self.journal.memory_bytes);
        self.set_rules(self.rules);
        self.journal.reset_for_module(&mut self.live)?;
        Ok(successor.state_bytes)
    }

    /// Prepares a swap on a copy of the live instance, which another thread can run while this one goes on.
    pub fn rehearse(&mut self, swap: Swap) -> Result<Rehearsal, Halt> {
        self.journal.make_room_for_rehearsal();
        self.take_copy(Rank::Swap)?;
        let fork = self.fork()?;
        fork.file().pin_view(fork.memory().len())?;
        self.journal.shorten_copy_interval();
        Ok(Rehearsal::new(swap, fork))
    }

    /// Starts to export the logical state from a copy of the live instance.
    pub fn state_reader(&mut self) -> Result<StateReader<'_>, Halt> {
        StateReader::start(self.fork()?)
    }

    /// Returns a copy of the live instance, for use until the next call. Calls to it have no effect on the state.
    pub(crate) fn fork(&mut self) -> Result<Guest, Halt> {
        self.views.clear(); // A swap may need its memory, and a successor needs another one.
        self.update_copy(Rank::Log)?;
        query::fork(&mut self.live, false)
    }

    /// Returns the module's part of an image: its memory, readable from another thread, its globals and its input
    /// address.
    pub fn freeze(&mut self) -> Result<(FrozenMemory, Vec<GlobalBits>, u64), Halt> {
        self.journal.longest_copy = CopyDuration::default();
        self.take_copy(Rank::Log)?;
        Ok((self.journal.freeze(), self.journal.globals.clone(), self.live.input as u64))
    }

    /// Returns numbers that identify the content of memory and globals, without reading all of it.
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

    pub fn failing_timers(&self) -> u64 {
        self.live.failing_timers().unwrap_or_default()
    }

    /// Returns how many bytes of memory the module uses: the allocated bytes if the module counts them, otherwise the
    /// size of its memory.
    pub fn memory_used(&self) -> u64 {
        self.live.allocated_bytes().unwrap_or(self.live.memory().len() as u64)
    }

    /// Returns the maximum size of the module's memory in bytes. It is the limit, or the maximum in the module itself
    /// if that is lower.
    pub fn memory_max(&self) -> u64 {
        self.live.memory_bytes_max().unwrap_or(u64::MAX).min(self.live.limits.memory_bytes() as u64)
    }

    pub fn globals(&mut self) -> impl Iterator<Item = GlobalBits> {
        self.live.globals()
    }
}

/// Encodes the part of the header that names the user. Empty without a user, or if the module doesn't ask for users.
#[inline]
fn user_field_for(guest: &Guest, user: Option<&User>) -> Bytes {
    user.filter(|_| guest.wants_users).map_or_else(Bytes::new, user_field)
}

fn index_of(header: &[u8; HEADER_BYTES]) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|i| header[8 + i]))
}

#[cfg(test)]
mod tests;
