//! An instance of the module, and its calls.
//!
//! The state of an instance consists only of its memory and its mutable globals. The module can't change tables
//! and segments, because [`replicator_module::load`] refuses the instructions for that. There are no imports, and each call starts
//! with fresh fuel.

use std::sync::Arc;

use bytes::Bytes;
use replicator_module::{
    layout::BUDGET_BYTES,
    limits::{Limits, PAGE_BYTES},
    load::{LoadError, ModuleInfo},
    trap::{Trap, TrapKind},
};
use replicator_types::{USER_BYTES_MAX, User};
use wasmtime::{Global, TypedFunc, Val, WasmParams, WasmResults};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    decode::{Output, decode},
    halt::Halt,
    host_memory::{Lease, Rank},
    marks::WriteMarks,
    memory::{MemoryFile, ViewOf},
    page_set::discard,
    program::CompiledModule,
};

mod describing;
mod fuel_checks;
mod instance;
mod pipe;
mod setup;

pub(crate) use describing::{describe, interface};
use fuel_checks::{SLICE_FUEL, Slices};
pub(crate) use instance::{Instance, bits};
use instance::{engine_failed, unchecked};
pub(crate) use pipe::{Fuel, Pipe};
pub use setup::Setup;

/// Size of the header that precedes each request, without the user field.
pub(crate) const HEADER_BYTES: usize = 64;
/// Maximum size of the user field: the length of the name, the name, and padding.
const USER_FIELD_BYTES_MAX: usize = 4 + USER_BYTES_MAX + 4;
/// Fixed fuel cost of a call of `rsm_snapshot`, `rsm_restore` or the pipe, which stands for the host's own work.
const CALL_FUEL: u64 = 1_000;
const PANIC_FUEL: u64 = 100_000;
/// The further fuel of long work, for each byte of the module's memory. It is enough to put all of it into a full-text
/// index.
pub(crate) const LONG_FUEL_PER_BYTE: u64 = 8_192;
/// The requests of users whose names begin so are long work.
const LONG_USER_PREFIX: &[u8] = b"operator:long:";
/// The largest result of `rsm_plan` that counts.
const PLANNED_REQUESTS_MAX: u32 = 10_000;
/// The fuel of `rsm_where`.
const WHERE_FUEL: u64 = 5_000_000;
/// The fuel for another instance of a module that is active already. The limit may have been lowered since its first
/// one, and this one must not fail.
const UNLIMITED_FUEL: u64 = u64::MAX;
const PANIC_BYTES_MAX: usize = 4 << 10;
/// The panic message of a module that runs out of memory (`docs/reference/guest-abi.md`).
const OUT_OF_MEMORY: &str = "out of memory";

/// Why a call returned no output.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) enum Failure {
    /// The module has failed, which is a result, and equal on every replica.
    Trap(#[from] Trap),
    /// This host has failed, which must not become a logged result.
    Halt(#[from] Halt),
}

/// The output of a call, and its fingerprint.
#[derive(Debug)]
pub(crate) struct CallResult {
    pub(crate) output: Output,
    pub(crate) fingerprint: CallFingerprint,
}

/// Fingerprint of a call, which a replay must reproduce: the hash of the output list, and the fuel used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CallFingerprint {
    list_hash: u64,
    pub(crate) fuel_left: u64,
}

/// A mutable global's value, as bits.
pub type GlobalBits = u64;

pub(crate) struct Guest {
    prepared: Arc<CompiledModule>,
    pub(crate) limits: Limits,
    instance: Instance,
    globals: Vec<Global>,
    apply: TypedFunc<(u32, u32), u64>,
    query: TypedFunc<(u32, u32), u64>,
    panic_buf: Option<TypedFunc<(), u32>>,
    /// Address of the u64 in which the module counts its allocated bytes, if it does.
    allocated: Option<usize>,
    /// Address of the u64 in which the module counts its timers that keep failing, if it does.
    failing_timers: Option<usize>,
    /// Address of the input buffer. Invariant: [`Guest::input_room`] bytes from there are within the memory.
    pub(crate) input: usize,
    /// Whether the module's input contains a user field.
    pub(crate) wants_users: bool,
    /// Whether calls for log entries may begin fetches.
    pub(crate) may_fetch: bool,
    pub(crate) allows_long_work: bool,
    /// The fuel with which the last call for a log entry began.
    given_fuel: u64,
    /// The further fuel for `rsm_init` and a restore, for which the module has asked.
    pub(crate) planned_fuel: u64,
    /// The stack budget of each call. The largest one, until [`Guest::set_stack_budget`] is called.
    stack_budget: u32,
}

/// The input of a call: three parts, one after the other.
pub(crate) struct Input<'a> {
    pub(crate) header: &'a [u8; HEADER_BYTES],
    pub(crate) user: &'a [u8],
    pub(crate) payload: &'a [u8],
}

/// Encodes the user field of the header (`docs/reference/guest-abi.md`, "Users").
pub(crate) fn user_field(user: &User) -> Bytes {
    let name = user.as_str().as_bytes();
    let mut field = Vec::with_capacity((4 + name.len()).next_multiple_of(8));
    field.extend_from_slice(&(name.len() as u32).to_le_bytes());
    field.extend_from_slice(name);
    field.resize(field.len().next_multiple_of(8), 0);
    field.into()
}

impl Guest {
    /// Creates an instance with its own memory. It isn't initialized yet.
    pub(crate) fn live(prepared: Arc<CompiledModule>, limits: &Limits) -> Result<Self, Halt> {
        Self::new(prepared, limits, limits.apply_fuel, None)
    }

    /// Creates an instance with its own memory, for a state that exists already.
    pub(crate) fn for_state(prepared: Arc<CompiledModule>, limits: &Limits) -> Result<Self, Halt> {
        Self::new(prepared, limits, UNLIMITED_FUEL, None)
    }

    /// Creates an instance over a private view of the live memory, with the module's initial size.
    pub(crate) fn view(&self, may_be_spare: bool) -> Result<Self, Halt> {
        let view_of = ViewOf { file: Arc::clone(self.file()), may_be_spare };
        let mut view = Self::new(Arc::clone(&self.prepared), &self.limits, UNLIMITED_FUEL, Some(view_of))?;
        if !self.prepared.program.memory.is_separate {
            discard(view.memory_mut())?; // Instantiation has written the module's data segments.
        }
        view.set_stack_budget(self.stack_budget);
        Ok(Self { input: self.input, may_fetch: self.may_fetch, allows_long_work: self.allows_long_work, ..view })
    }

    /// Drops an instance over a pinned view, and keeps the view as a spare one.
    pub(crate) fn recycle_view(mut self) {
        let Instance { store, memory, file, marks, .. } = &mut self.instance;
        file.recycle_view(memory.data_mut(store), marks);
    }

    /// Creates an instance that takes over the first `bytes` bytes of this one's memory. After that, this instance must
    /// not be called any more.
    pub(crate) fn successor(&self, bytes: usize) -> Result<Self, Halt> {
        // Create the instance on a copy-on-write view first, so that its data segments are written to private pages,
        // which are then dropped.
        let mut guest = self.view(false)?;
        guest.grow_to(bytes)?;
        guest.file().make_view_live(bytes)?;
        Ok(guest)
    }

    /// Creates an instance, which costs fuel for the module's data segments.
    fn new(prepared: Arc<CompiledModule>, limits: &Limits, fuel: u64, view_of: Option<ViewOf>) -> Result<Self, Halt> {
        let mut instance = Instance::new(&prepared.program, limits.memory_bytes(), fuel, view_of)?;
        Ok(Self {
            globals: instance.mutable_globals(&prepared.program.module),
            apply: instance.function("rsm_apply")?,
            query: instance.function("rsm_query")?,
            panic_buf: instance.optional("rsm_panic_buf")?,
            allocated: instance.address("rsm_allocated"),
            failing_timers: instance.address("rsm_failing_timers"),
            instance,
            input: 0,
            wants_users: prepared.info.wants_users(),
            may_fetch: false,
            allows_long_work: false,
            given_fuel: 0,
            planned_fuel: 0,
            stack_budget: BUDGET_BYTES,
            prepared,
            limits: limits.clone(),
        })
    }

    /// Initializes the module: calls `_initialize`, `rsm_input`, `rsm_plan`, and `rsm_init` with the configuration.
    pub(crate) fn begin(&mut self, config: &[u8], is_swap: bool) -> Result<(), Halt> {
        let refused = |call, reason: String| Halt::from(LoadError::Call { call, reason });
        let (max, fuel) = (self.limits.request_bytes, self.limits.apply_fuel);
        if config.len() > max as usize {
            return Err(refused(
                "rsm_init",
                format!("the configuration has {} bytes, at most {max} are taken", config.len()),
            ));
        }
        if let Some(initialize) = self.instance.optional::<(), ()>("_initialize")? {
            self.run(&initialize, (), fuel).map_err(|failure| halted("_initialize", failure))?;
        }
        let input: TypedFunc<u32, u32> = self.instance.function("rsm_input")?;
        let len = u32::try_from(self.input_capacity()).expect("64 MiB and a header, at most");
        let address = self.run(&input, len, fuel).map_err(|failure| halted("rsm_input", failure))?;
        self.set_input(address as usize).map_err(|reason| refused("rsm_input", reason))?;
        if self.allows_long_work
            && let Ok(plan) = self.instance.function::<(u32, u32), u32>("rsm_plan")
        {
            let arguments = (is_swap.into(), self.stack_budget); // This export has no wrapper that adds the budget.
            let requests = self.run(&plan, arguments, fuel).map_err(|failure| halted("rsm_plan", failure))?;
            self.planned_fuel = fuel * u64::from(requests.min(PLANNED_REQUESTS_MAX));
        }

        self.put(config);
        let init: TypedFunc<(u32, u32), u32> = self.instance.function("rsm_init")?;
        let arguments = (address, u32::try_from(config.len()).expect("it was just compared"));
        match self.run(&init, arguments, fuel + self.planned_fuel).map_err(|failure| halted("rsm_init", failure))? {
            0 => Ok(()),
            code => {
                let reason = self.panic_message().unwrap_or_else(|| format!("it answered {code}"));
                Err(refused("rsm_init", reason))
            }
        }
    }

    /// Returns the next chunk of the logical snapshot. An empty one is the end. Deducts the fuel used from `fuel`.
    pub(crate) fn snapshot_chunk(&mut self, fuel: &mut u64) -> Result<&[u8], Failure> {
        let snapshot: TypedFunc<u32, u64> = self.instance.function("rsm_snapshot")?;
        let max = self.limits.chunk_bytes;
        let region = self.run_from(&snapshot, max, fuel)?;
        let (start, len) = ((region >> 32) as usize, region as u32 as usize);
        let malformed =
            |what: String| Trap::with_message(TrapKind::MalformedOutput, format!("malformed chunk: {what}"));
        if len > max as usize {
            return Err(malformed(format!("it has {len} bytes, and at most {max} were asked for")).into());
        }
        let chunk = self.memory().get(start..start + len);
        chunk.ok_or_else(|| malformed("it isn't within the memory".to_owned()).into())
    }

    /// Returns the maximum size of an input, including its header, but without the user field.
    #[inline]
    pub(crate) const fn input_capacity(&self) -> usize {
        HEADER_BYTES + self.limits.request_bytes as usize
    }

    /// Returns the minimum size of the module's input buffer.
    #[inline]
    pub(crate) const fn input_room(&self) -> usize {
        self.input_capacity() + if self.wants_users { USER_FIELD_BYTES_MAX } else { 0 }
    }

    /// Writes bytes to the input buffer.
    pub(crate) fn put(&mut self, piece: &[u8]) {
        let input = self.input;
        self.marks().mark(input..input + piece.len());
        self.memory_mut()[input..][..piece.len()].copy_from_slice(piece);
    }

    /// Calls `rsm_restore` with the `len` bytes that were last written to the input buffer, and deducts the fuel used
    /// from `fuel`. If the module refuses the state, returns its error code and its reason.
    pub(crate) fn restore_piece(
        &mut self,
        len: usize,
        schema: u32,
        last: bool,
        fuel: &mut u64,
    ) -> Result<Result<(), (u32, String)>, Failure> {
        let restore: TypedFunc<(u32, u32, u32, u32), u32> = self.instance.function("rsm_restore")?;
        let arguments = (self.input as u32, len as u32, schema, u32::from(last));
        let code = self.run_from(&restore, arguments, fuel)?;
        Ok(self.verdict(code))
    }

    /// Returns the module's error code with its reason, unless the code is 0.
    fn verdict(&mut self, code: u32) -> Result<(), (u32, String)> {
        match code {
            0 => Ok(()),
            code => Err((code, self.panic_message().unwrap_or_else(|| "it gives no reason".to_owned()))),
        }
    }

    /// Lets the memory of this temporary instance grow to `bytes_max`, as far as the host grants that to `rank`.
    pub(crate) fn allow_growth(&mut self, bytes_max: usize, rank: Rank) {
        let host = self.instance.store.data_mut();
        (host.memory_bytes_max, host.growth_rank) = (bytes_max, Some(rank));
    }

    /// Sets the size beyond which the memory can't grow.
    pub(crate) fn limit_memory(&mut self, bytes_max: usize) {
        self.instance.store.data_mut().memory_bytes_max = bytes_max;
    }

    /// Returns whether the limit has stopped the memory from growing since the last call of this method.
    pub(crate) fn take_limit_reached(&mut self) -> bool {
        std::mem::take(&mut self.instance.store.data_mut().limit_reached)
    }

    /// Returns the trap as [`TrapKind::OutOfMemory`] if the memory couldn't grow in the last call and the module gave
    /// no other reason. Otherwise returns it unchanged.
    pub(crate) fn name_memory_limit(&self, trap: Trap) -> Trap {
        let says_nothing = trap.message == TrapKind::Unreachable.to_string() || trap.message == OUT_OF_MEMORY;
        if trap.kind != TrapKind::Unreachable || !says_nothing || !self.instance.store.data().is_full {
            return trap;
        }
        let (limit, own) = (u64::from(self.limits.memory_pages), self.memory_bytes_max());
        let message = match own.map(|bytes| bytes / PAGE_BYTES as u64).filter(|own| *own < limit) {
            Some(own) => format!("it needs more than the {own} pages that it was compiled for"),
            None => format!("it needs more than the {limit} pages that the limit memory_pages allows"),
        };
        Trap::with_message(TrapKind::OutOfMemory, message)
    }

    /// Returns how many of the module's timers keep failing, if it counts them.
    pub(crate) fn failing_timers(&self) -> Option<u64> {
        self.memory().get(self.failing_timers?..)?.first_chunk().copied().map(u64::from_le_bytes)
    }

    /// Returns how many bytes the module has allocated, if it counts them.
    pub(crate) fn allocated_bytes(&self) -> Option<u64> {
        let count = self.memory().get(self.allocated?..)?.first_chunk()?;
        Some(u64::from_le_bytes(*count).min(self.memory().len() as u64))
    }

    /// Continues with other limits. The input buffer stays, so `request_bytes` must be unchanged.
    pub(crate) fn set_limits(&mut self, limits: &Limits) {
        assert_eq!(self.limits.request_bytes, limits.request_bytes, "an instance keeps its input buffer");
        self.instance.store.data_mut().memory_bytes_max = limits.memory_bytes();
        self.limits = limits.clone();
    }

    pub(crate) fn set_stack_budget(&mut self, bytes: u32) {
        self.stack_budget = bytes;
        self.instance.set_stack_budget(bytes);
    }

    /// Calls the module for a log entry (`rsm_apply`).
    #[inline(never)]
    pub(crate) fn apply(&mut self, input: &Input<'_>) -> Result<CallResult, Failure> {
        self.given_fuel = self.limits.apply_fuel;
        if self.allows_long_work && input.user.get(4..).is_some_and(|name| name.starts_with(LONG_USER_PREFIX)) {
            self.given_fuel += LONG_FUEL_PER_BYTE * self.memory().len() as u64;
        }
        let arguments = self.put_input(input, self.given_fuel)?;
        // Don't use `run` here: it needs a clone of the function, which costs as much as the call itself.
        let region = self.apply.call(&mut self.instance.store, arguments);
        self.take_output(region, self.may_fetch)
    }

    /// Returns how much fuel the last call for a log entry has used. After a trap, see [`TrapKind::has_exact_fuel`].
    pub(crate) fn fuel_used(&self) -> Result<u64, Halt> {
        Ok(self.given_fuel - self.fuel_left()?)
    }

    /// Returns how much fuel the last call has left.
    pub(crate) fn fuel_left(&self) -> Result<u64, Halt> {
        self.instance.store.get_fuel().map_err(engine_failed)
    }

    /// Calls `rsm_query` with the arguments from [`Self::put_input`]. The host doesn't touch the memory meanwhile.
    #[inline(never)]
    pub(crate) fn call_query(&mut self, arguments: (u32, u32)) -> wasmtime::Result<u64> {
        self.instance.store.data_mut().growth_rank = Some(Rank::Query);
        let region = self.query.call(&mut self.instance.store, arguments);
        self.instance.store.data_mut().growth_rank = None;
        region
    }

    /// Like [`Self::call_query`], but pauses after each slice of fuel. Large writes are promised to `lease`.
    pub(crate) async fn call_query_in_slices(&mut self, arguments: (u32, u32), lease: Lease) -> wasmtime::Result<u64> {
        let store = &mut self.instance.store;
        store.data_mut().slices = Some(Slices { lease, fuel_left: store.get_fuel()?, promised_bytes: 0 });
        store.fuel_async_yield_interval(Some(SLICE_FUEL))?;
        self.query.call_async(store, arguments).await
    }

    /// Reads the output of a query, or its trap. `region` is the result of [`Self::call_query`].
    pub(crate) fn take_query_output(&mut self, region: wasmtime::Result<u64>) -> Result<CallResult, Failure> {
        self.take_output(region, false).map_err(|failure| match failure {
            Failure::Trap(trap) => Failure::Trap(self.name_memory_limit(trap)),
            halt @ Failure::Halt(_) => halt,
        })
    }

    /// Prepares a call with this input and `fuel`, and returns its arguments.
    #[inline]
    pub(crate) fn put_input(&mut self, given: &Input<'_>, fuel: u64) -> Result<(u32, u32), Halt> {
        let Input { header, user, payload } = given;
        let (len, max) = (HEADER_BYTES + user.len() + payload.len(), self.input_room());
        assert!(len <= max, "an input of {len} bytes, at most {max} fit");
        let input = self.input;
        self.marks().mark(input..input + len);
        let place = &mut self.memory_mut()[input..][..len];
        place[..HEADER_BYTES].copy_from_slice(*header);
        place[HEADER_BYTES..][..user.len()].copy_from_slice(user);
        place[HEADER_BYTES + user.len()..].copy_from_slice(payload);
        self.instance.store.data_mut().is_full = false;
        self.instance.store.set_fuel(fuel).map_err(engine_failed)?;
        Ok((input as u32, len as u32))
    }

    #[inline]
    fn take_output(&mut self, region: wasmtime::Result<u64>, may_fetch: bool) -> Result<CallResult, Failure> {
        let list = match region {
            Ok(region) => self.list(region)?,
            Err(error) => return Err(self.failure(&error)),
        };
        let (output, list_hash) = (decode(list, may_fetch)?, xxh3_64(list));
        let fuel_left = self.instance.store.get_fuel().map_err(engine_failed)?;
        Ok(CallResult { output, fingerprint: CallFingerprint { list_hash, fuel_left } })
    }

    /// Returns the module's output list. `region` is its place in memory, encoded as `(ptr << 32) | len`.
    #[inline]
    fn list(&self, region: u64) -> Result<&[u8], Trap> {
        let (start, len) = ((region >> 32) as usize, region as u32 as usize);
        let max = self.limits.output_bytes as usize;
        if len > max {
            let kind = TrapKind::OutputTooLarge;
            return Err(Trap::with_message(kind, format!("output list of {len} bytes; at most {max} are taken")));
        }
        self.memory().get(start..start + len).ok_or_else(|| {
            Trap::with_message(TrapKind::MalformedOutput, "malformed output list: it isn't within the memory")
        })
    }

    /// Calls an export with fresh fuel.
    fn run<P: WasmParams, R: WasmResults>(
        &mut self,
        function: &TypedFunc<P, R>,
        arguments: P,
        fuel: u64,
    ) -> Result<R, Failure> {
        self.instance.store.set_fuel(fuel).map_err(engine_failed)?;
        function.call(&mut self.instance.store, arguments).map_err(|error| self.failure(&error))
    }

    /// Calls an export with at most `fuel`, and reduces that to what is left. Each call costs [`CALL_FUEL`] in
    /// addition, so that a series of calls that do nothing ends too.
    fn run_from<P: WasmParams, R: WasmResults>(
        &mut self,
        function: &TypedFunc<P, R>,
        arguments: P,
        fuel: &mut u64,
    ) -> Result<R, Failure> {
        let given = fuel.checked_sub(CALL_FUEL).ok_or_else(|| Trap::of(TrapKind::OutOfFuel))?;
        let result = self.run(function, arguments, given)?;
        *fuel = self.instance.store.get_fuel().map_err(engine_failed)?;
        Ok(result)
    }

    #[cold]
    fn failure(&mut self, error: &wasmtime::Error) -> Failure {
        match self.instance.trap(error) {
            Ok(TrapKind::Unreachable) => Failure::Trap(match self.panic_message() {
                Some(message) => Trap::with_message(TrapKind::Unreachable, message),
                None => Trap::of(TrapKind::Unreachable),
            }),
            Ok(kind) => Failure::Trap(Trap::of(kind)),
            Err(halt) => Failure::Halt(halt),
        }
    }

    fn panic_message(&mut self) -> Option<String> {
        self.ask_for_text(&self.panic_buf.clone()?, (), PANIC_FUEL)
    }

    /// Returns a log line that says where the last call has run out of fuel, if that is its `trap` and is known. The
    /// module is called for that, so the caller undoes its writes afterwards.
    #[cold]
    pub(crate) fn locate_trap(&mut self, trap: &Trap) -> Option<String> {
        if trap.kind != TrapKind::OutOfFuel {
            return None;
        }
        let stack = std::mem::take(&mut self.instance.store.data_mut().exhausted_in);
        // The export has no wrapper, so instrumentation has given it the stack budget as a parameter.
        let export = self.instance.function("rsm_where").ok();
        let place = export.and_then(|export| self.ask_for_text(&export, self.stack_budget, WHERE_FUEL));
        Some(format!("{} {}", trap.message, place.or_else(|| self.prepared.names.describe(&stack))?))
    }

    /// Calls an export that returns the address of `{u32 len; UTF-8}`. None if the text is empty or malformed.
    fn ask_for_text<P: WasmParams + Sync>(
        &mut self,
        export: &TypedFunc<P, u32>,
        arguments: P,
        fuel: u64,
    ) -> Option<String> {
        let fuel_left = self.instance.store.get_fuel().ok()?;
        self.instance.store.set_fuel(fuel).ok()?;
        let called = self.instance.call_to_end(export, arguments).inspect_err(|error| drop(self.instance.trap(error)));
        self.instance.store.set_fuel(fuel_left).ok()?; // The caller counts only what the trapped call has used.
        let address = called.ok()? as usize;
        let (len, text) = self.memory().get(address..)?.split_first_chunk()?;
        let text = text.get(..u32::from_le_bytes(*len) as usize)?;
        let text = &text[..text.len().min(PANIC_BYTES_MAX)];
        (!text.is_empty()).then(|| String::from_utf8_lossy(text).into_owned())
    }

    /// Sets the address of the input buffer, which `rsm_input` returns once per history.
    pub(crate) fn set_input(&mut self, address: usize) -> Result<(), String> {
        let len = self.input_room();
        if address == 0 || address + len > self.memory().len() {
            return Err(format!("it answered address {address}, where {len} bytes don't fit"));
        }
        self.input = address;
        Ok(())
    }

    pub(crate) fn compiled_module(&self) -> Arc<CompiledModule> {
        Arc::clone(&self.prepared)
    }

    pub(crate) fn info(&self) -> &ModuleInfo {
        &self.prepared.info
    }

    /// Returns the file of the memory. For a view, that is the file of the live memory.
    pub(crate) const fn file(&self) -> &Arc<MemoryFile> {
        &self.instance.file
    }

    #[inline]
    pub(crate) fn memory(&self) -> &[u8] {
        self.instance.memory.data(&self.instance.store)
    }

    /// Returns the maximum memory size that the module declares, if it declares one.
    pub(crate) fn memory_bytes_max(&self) -> Option<u64> {
        self.instance.memory.ty(&self.instance.store).maximum().map(|pages| pages * PAGE_BYTES as u64)
    }

    #[inline]
    pub(crate) const fn marks(&mut self) -> &mut WriteMarks {
        &mut self.instance.marks
    }

    /// Returns the memory. What the host writes there isn't marked.
    #[inline]
    pub(crate) fn memory_mut(&mut self) -> &mut [u8] {
        self.instance.memory.data_mut(&mut self.instance.store)
    }

    /// Grows the memory to `bytes`. The module's memory had this size before, in another instance, so a failure is the
    /// host's.
    pub(crate) fn grow_to(&mut self, bytes: usize) -> Result<(), Halt> {
        let more = bytes - self.memory().len();
        if more == 0 {
            return Ok(());
        }
        let grown = self.instance.memory.grow(&mut self.instance.store, (more / PAGE_BYTES) as u64);
        grown.map(|_| ()).map_err(|error| Halt::HostMemory(format!("{error:#}")))
    }

    pub(crate) fn globals(&mut self) -> impl ExactSizeIterator<Item = GlobalBits> {
        let (globals, store) = (&self.globals, &mut self.instance.store);
        globals.iter().map(move |global| bits(&global.get(&mut *store)))
    }

    /// Sets all mutable globals, in the order of [`Guest::globals`].
    pub(crate) fn set_globals(&mut self, values: impl ExactSizeIterator<Item = GlobalBits>) -> Result<(), Halt> {
        assert_eq!(values.len(), self.globals.len(), "instances of one module have the same globals");
        for (global, bits) in self.globals.iter().zip(values) {
            let value = match global.get(&mut self.instance.store) {
                Val::I32(_) => Val::I32(bits as u32 as i32),
                Val::I64(_) => Val::I64(bits as i64),
                Val::F32(_) => Val::F32(bits as u32),
                Val::F64(_) => Val::F64(bits),
                _ => return Err(unchecked("a mutable global that is no number")),
            };
            global.set(&mut self.instance.store, value).map_err(engine_failed)?;
        }
        Ok(())
    }
}

/// Returns the error for a `call` that failed while the module was initialised. A trap means that the module is
/// refused.
fn halted(call: &'static str, failure: Failure) -> Halt {
    match failure {
        Failure::Trap(trap) => LoadError::Call { call, reason: trap.message }.into(),
        Failure::Halt(halt) => halt,
    }
}
