//! A running wasm instance (the *guest*), and the calls into its exports (`docs/reference/guest-abi.md`).
//!
//! A guest's state consists only of its linear memory and mutable globals: it has no imports, and
//! [`replicator_module::load`] rejects instructions that modify tables or segments. The host sets the fuel before each
//! call.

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
mod lines;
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
/// Maximum size of an input's user field: a `u32` length, the user name, and padding to a multiple of 8 bytes.
const USER_FIELD_BYTES_MAX: usize = 4 + USER_BYTES_MAX + 4;
/// Fuel charged for the host's work in each call of `rsm_snapshot`, `rsm_restore` or the state transfer pipe.
const CALL_FUEL: u64 = 1_000;
/// Fuel for `rsm_panic_buf`, which returns the module's panic message.
const PANIC_FUEL: u64 = 100_000;
/// Extra fuel per byte of linear memory for *long work*: migrations and operators' long requests. Enough to build a
/// full-text index over the whole memory.
pub(crate) const LONG_FUEL_PER_BYTE: u64 = 8_192;
/// Requests from users with this name prefix get the extra fuel of [`LONG_FUEL_PER_BYTE`].
const LONG_USER_PREFIX: &[u8] = b"operator:long:";
/// Cap on the result of `rsm_plan`, which asks for extra fuel in multiples of `apply_fuel`.
const PLANNED_REQUESTS_MAX: u32 = 10_000;
/// Fuel for `rsm_where`, which reports where a call ran out of fuel.
const WHERE_FUEL: u64 = 5_000_000;
/// Fuel for instantiating an already active module again. That must not fail, even if `apply_fuel` has been lowered
/// since the activation.
const UNLIMITED_FUEL: u64 = u64::MAX;
/// Length at which the texts from `rsm_panic_buf` and `rsm_where` are truncated.
const PANIC_BYTES_MAX: usize = 4 << 10;
/// The panic message of a module that runs out of memory (`docs/reference/guest-abi.md`).
const OUT_OF_MEMORY: &str = "out of memory";

/// Error of a call into the guest.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) enum Failure {
    /// The module trapped. This is deterministic, so it is a valid outcome of a log entry.
    Trap(#[from] Trap),
    /// The host failed. Other replicas may succeed, so this must never become the outcome of a log entry.
    Halt(#[from] Halt),
}

/// The output of a call, and its fingerprint.
#[derive(Debug)]
pub(crate) struct CallResult {
    pub(crate) output: Output,
    pub(crate) fingerprint: CallFingerprint,
}

/// The hash of a call's encoded output, and its remaining fuel. Replaying the call during a rollback must reproduce
/// both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CallFingerprint {
    list_hash: u64,
    pub(crate) fuel_left: u64,
}

/// A mutable global's value, as bits.
pub type GlobalBits = u64;

/// An instance of a module: either the *live* instance, which applies log entries, or a temporary instance for a query
/// or a swap.
pub(crate) struct Guest {
    prepared: Arc<CompiledModule>,
    pub(crate) limits: Limits,
    instance: Instance,
    globals: Vec<Global>,
    apply: TypedFunc<(u32, u32), u64>,
    query: TypedFunc<(u32, u32), u64>,
    panic_buf: Option<TypedFunc<(), u32>>,
    /// Address of the module's `u64` counter of allocated bytes, if it exports one.
    allocated: Option<usize>,
    /// Address of the module's `u64` counter of repeatedly failing timers, if it exports one.
    failing_timers: Option<usize>,
    /// Address of the `{u32 address; u32 len}` of the module's buffer of log lines, if it exports one.
    lines: Option<usize>,
    /// Address of the input buffer. Invariant after initialization: `input + input_buffer_bytes() <= memory().len()`.
    pub(crate) input: usize,
    /// Whether the module's input contains a user field.
    pub(crate) wants_users: bool,
    /// True if calls for log entries may start fetches (outgoing HTTP requests).
    pub(crate) may_fetch: bool,
    /// True if `rsm_plan` and operators' long requests may get extra fuel.
    pub(crate) allows_long_work: bool,
    /// Initial fuel of the last [`Guest::apply`].
    given_fuel: u64,
    /// Extra fuel that the module requested through `rsm_plan`. `rsm_init` and the restore each get this amount.
    pub(crate) planned_fuel: u64,
    /// Deterministic limit on each call's stack use, in bytes. Starts at the maximum, [`BUDGET_BYTES`].
    stack_budget: u32,
}

/// The input of `rsm_apply` or `rsm_query`. The fields are concatenated in the guest's input buffer.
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
    /// Creates an instance with its own memory. [`Self::begin`] must initialize it.
    pub(crate) fn live(prepared: Arc<CompiledModule>, limits: &Limits) -> Result<Self, Halt> {
        Self::new(prepared, limits, limits.apply_fuel, None)
    }

    /// Creates an instance with its own memory, into which the caller loads the state from an image.
    pub(crate) fn for_state(prepared: Arc<CompiledModule>, limits: &Limits) -> Result<Self, Halt> {
        Self::new(prepared, limits, UNLIMITED_FUEL, None)
    }

    /// Creates an instance over a *view*: a copy-on-write mapping of the file behind this instance's memory. The view
    /// has the module's initial memory size and globals. `may_be_spare` allows reusing a recycled mapping, which the
    /// caller must pin before running guest code.
    pub(crate) fn view(&self, may_be_spare: bool) -> Result<Self, Halt> {
        let view_of = ViewOf { file: Arc::clone(self.file()), may_be_spare };
        let mut view = Self::new(Arc::clone(&self.prepared), &self.limits, UNLIMITED_FUEL, Some(view_of))?;
        if !self.prepared.program.memory.is_separate {
            discard(view.memory_mut())?; // Drop the data segments that instantiation wrote over the state.
        }
        view.set_stack_budget(self.stack_budget);
        Ok(Self { input: self.input, may_fetch: self.may_fetch, allows_long_work: self.allows_long_work, ..view })
    }

    /// Drops an instance that [`Self::view`] has created, but keeps its memory mapping for the next such call.
    pub(crate) fn recycle_view(mut self) {
        let Instance { store, memory, file, marks, .. } = &mut self.instance;
        file.recycle_view(memory.data_mut(store), marks);
    }

    /// Creates a new live instance over the first `bytes` bytes of this instance's memory file. A rollback needs this
    /// to undo `memory.grow`, as a wasm memory can't shrink. The caller must set the globals, and must not call `self`
    /// again.
    pub(crate) fn successor(&self, bytes: usize) -> Result<Self, Halt> {
        // Instantiate on a view first, so that the data segments go to private pages and not into the file.
        let mut guest = self.view(false)?;
        guest.grow_to(bytes)?;
        guest.file().make_view_live(bytes)?;
        Ok(guest)
    }

    /// Instantiates the module. `fuel` pays for writing its data segments.
    fn new(prepared: Arc<CompiledModule>, limits: &Limits, fuel: u64, view_of: Option<ViewOf>) -> Result<Self, Halt> {
        let mut instance = Instance::new(&prepared.program, limits.memory_bytes(), fuel, view_of)?;
        Ok(Self {
            globals: instance.mutable_globals(&prepared.program.module),
            apply: instance.function("rsm_apply")?,
            query: instance.function("rsm_query")?,
            panic_buf: instance.optional("rsm_panic_buf")?,
            allocated: instance.address("rsm_allocated"),
            failing_timers: instance.address("rsm_failing_timers"),
            lines: instance.address("rsm_lines"),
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

    /// Initializes the module by calling `_initialize` (if exported), `rsm_input`, `rsm_plan` (if exported and
    /// `allows_long_work` is set), and `rsm_init` with `config`.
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
            self.run(&initialize, (), fuel).map_err(|failure| init_error("_initialize", failure))?;
        }
        let input: TypedFunc<u32, u32> = self.instance.function("rsm_input")?;
        let len = u32::try_from(self.input_capacity()).expect("64 MiB and a header, at most");
        let address = self.run(&input, len, fuel).map_err(|failure| init_error("rsm_input", failure))?;
        self.set_input(address as usize).map_err(|reason| refused("rsm_input", reason))?;
        if self.allows_long_work
            && let Ok(plan) = self.instance.function::<(u32, u32), u32>("rsm_plan")
        {
            let arguments = (is_swap.into(), self.stack_budget); // This export has no wrapper that adds the budget.
            let requests = self.run(&plan, arguments, fuel).map_err(|failure| init_error("rsm_plan", failure))?;
            self.planned_fuel = fuel * u64::from(requests.min(PLANNED_REQUESTS_MAX));
        }

        self.put(config);
        let init: TypedFunc<(u32, u32), u32> = self.instance.function("rsm_init")?;
        let arguments = (address, u32::try_from(config.len()).expect("it was just compared"));
        match self.run(&init, arguments, fuel + self.planned_fuel).map_err(|failure| init_error("rsm_init", failure))? {
            0 => Ok(()),
            code => {
                let reason = self.panic_message().unwrap_or_else(|| format!("it answered {code}"));
                Err(refused("rsm_init", reason))
            }
        }
    }

    /// Returns the next chunk of the logical snapshot, or an empty chunk at its end. Deducts the fuel used from `fuel`.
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

    /// Returns the required size of the module's input buffer: [`Self::input_capacity`], plus the user field if the
    /// module wants one.
    #[inline]
    pub(crate) const fn input_buffer_bytes(&self) -> usize {
        self.input_capacity() + if self.wants_users { USER_FIELD_BYTES_MAX } else { 0 }
    }

    /// Copies `piece` to the start of the input buffer, and marks those pages dirty.
    pub(crate) fn put(&mut self, piece: &[u8]) {
        let input = self.input;
        self.marks().mark(input..input + piece.len());
        self.memory_mut()[input..][..piece.len()].copy_from_slice(piece);
    }

    /// Calls `rsm_restore` on the first `len` bytes of the input buffer, and deducts the fuel used from `fuel`. The
    /// inner error is the code and message with which the module rejected the state.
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

    /// Converts an export's status `code` to a result. A nonzero code is an error, with the module's panic message.
    fn verdict(&mut self, code: u32) -> Result<(), (u32, String)> {
        match code {
            0 => Ok(()),
            code => Err((code, self.panic_message().unwrap_or_else(|| "it gives no reason".to_owned()))),
        }
    }

    /// Sets this temporary instance's memory limit to `bytes_max`. Each growth must also be granted by the host's
    /// memory budget, at priority `rank`.
    pub(crate) fn allow_growth(&mut self, bytes_max: usize, rank: Rank) {
        let host = self.instance.store.data_mut();
        (host.memory_bytes_max, host.growth_rank) = (bytes_max, Some(rank));
    }

    /// Sets this instance's memory limit to `bytes_max`.
    pub(crate) fn limit_memory(&mut self, bytes_max: usize) {
        self.instance.store.data_mut().memory_bytes_max = bytes_max;
    }

    /// Returns and clears the flag that records whether a `memory.grow` was denied by the memory limit.
    pub(crate) fn take_limit_reached(&mut self) -> bool {
        std::mem::take(&mut self.instance.store.data_mut().limit_reached)
    }

    /// Reclassifies an `unreachable` trap as [`TrapKind::OutOfMemory`] if the last call failed to grow the memory and
    /// the panic message gives no other cause. Returns other traps unchanged.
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

    /// Returns the number of repeatedly failing timers, if the module exports that counter.
    pub(crate) fn failing_timers(&self) -> Option<u64> {
        self.memory().get(self.failing_timers?..)?.first_chunk().copied().map(u64::from_le_bytes)
    }

    /// Returns the module's allocated bytes, capped at the memory size, if the module exports that counter.
    pub(crate) fn allocated_bytes(&self) -> Option<u64> {
        let count = self.memory().get(self.allocated?..)?.first_chunk()?;
        Some(u64::from_le_bytes(*count).min(self.memory().len() as u64))
    }

    /// Replaces the limits. Panics if `request_bytes` differs, because the input buffer can't be resized.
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
        // Avoid `run`: it needs a clone of the `TypedFunc`, which costs as much as the call itself.
        let region = self.apply.call(&mut self.instance.store, arguments);
        self.take_output(region, self.may_fetch)
    }

    /// Returns the fuel used by the last [`Self::apply`]. May be too low after a trap: see
    /// [`TrapKind::has_exact_fuel`].
    pub(crate) fn fuel_used(&self) -> Result<u64, Halt> {
        Ok(self.given_fuel - self.fuel_left()?)
    }

    /// Returns how much fuel the last call has left.
    pub(crate) fn fuel_left(&self) -> Result<u64, Halt> {
        self.instance.store.get_fuel().map_err(engine_failed)
    }

    /// Calls `rsm_query` with the `arguments` from [`Self::put_input`]. The host's memory budget must grant any growth,
    /// at the priority of queries.
    #[inline(never)]
    pub(crate) fn call_query(&mut self, arguments: (u32, u32)) -> wasmtime::Result<u64> {
        self.instance.store.data_mut().growth_rank = Some(Rank::Query);
        let region = self.query.call(&mut self.instance.store, arguments);
        self.instance.store.data_mut().growth_rank = None;
        region
    }

    /// Like [`Self::call_query`], but yields after every [`SLICE_FUEL`] units of fuel. Large bulk writes are charged to
    /// `lease` before they happen.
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

    /// Copies `given` to the input buffer and sets the fuel. Returns the `(address, length)` arguments for the call.
    #[inline]
    pub(crate) fn put_input(&mut self, given: &Input<'_>, fuel: u64) -> Result<(u32, u32), Halt> {
        let Input { header, user, payload } = given;
        let (len, max) = (HEADER_BYTES + user.len() + payload.len(), self.input_buffer_bytes());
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
            Ok(region) => self.output_list(region)?,
            Err(error) => return Err(self.failure(&error)),
        };
        let (output, list_hash) = (decode(list, may_fetch)?, xxh3_64(list));
        let fuel_left = self.instance.store.get_fuel().map_err(engine_failed)?;
        Ok(CallResult { output, fingerprint: CallFingerprint { list_hash, fuel_left } })
    }

    /// Returns the encoded output of a call. `region` locates it in linear memory, as `(ptr << 32) | len`.
    #[inline]
    fn output_list(&self, region: u64) -> Result<&[u8], Trap> {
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

    /// Calls an export with a budget of `fuel`.
    fn run<P: WasmParams, R: WasmResults>(
        &mut self,
        function: &TypedFunc<P, R>,
        arguments: P,
        fuel: u64,
    ) -> Result<R, Failure> {
        self.instance.store.set_fuel(fuel).map_err(engine_failed)?;
        function.call(&mut self.instance.store, arguments).map_err(|error| self.failure(&error))
    }

    /// Calls an export with a budget of `fuel`, and on success updates `fuel` to the remainder. Charges [`CALL_FUEL`]
    /// extra, so that an endless series of trivial calls runs out of fuel too.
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
        self.call_for_text(&self.panic_buf.clone()?, (), PANIC_FUEL)
    }

    /// For an out-of-fuel `trap`, returns a log line with the location in the module, if known. This may run guest
    /// code, so the caller must roll back afterwards.
    #[cold]
    fn locate_trap(&mut self, trap: &Trap) -> Option<String> {
        if trap.kind != TrapKind::OutOfFuel {
            return None;
        }
        let stack = std::mem::take(&mut self.instance.store.data_mut().exhausted_in);
        // `rsm_where` has no instrumentation wrapper, so it takes the stack budget as a parameter.
        let export = self.instance.function("rsm_where").ok();
        let place = export.and_then(|export| self.call_for_text(&export, self.stack_budget, WHERE_FUEL));
        Some(format!("{} {}", trap.message, place.or_else(|| self.prepared.names.describe(&stack))?))
    }

    /// Calls an export that returns the address of `{u32 len; UTF-8}`, and returns the text, truncated to
    /// [`PANIC_BYTES_MAX`]. Returns `None` if the call fails, or if the text is empty or out of bounds.
    fn call_for_text<P: WasmParams + Sync>(
        &mut self,
        export: &TypedFunc<P, u32>,
        arguments: P,
        fuel: u64,
    ) -> Option<String> {
        let fuel_left = self.instance.store.get_fuel().ok()?;
        self.instance.store.set_fuel(fuel).ok()?;
        let called = self.instance.call_to_end(export, arguments).inspect_err(|error| drop(self.instance.trap(error)));
        self.instance.store.set_fuel(fuel_left).ok()?; // Don't charge this call to the call that trapped.
        let address = called.ok()? as usize;
        let (len, text) = self.memory().get(address..)?.split_first_chunk()?;
        let text = text.get(..u32::from_le_bytes(*len) as usize)?;
        let text = &text[..text.len().min(PANIC_BYTES_MAX)];
        (!text.is_empty()).then(|| String::from_utf8_lossy(text).into_owned())
    }

    /// Sets the address of the input buffer, as returned by `rsm_input`. Fails if it is null or the buffer is out of
    /// bounds.
    pub(crate) fn set_input(&mut self, address: usize) -> Result<(), String> {
        let len = self.input_buffer_bytes();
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

    /// Returns the file that backs the linear memory. A view shares the live instance's file.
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

    /// Returns the linear memory. Writes through this slice bypass dirty-page tracking ([`Self::marks`]).
    #[inline]
    pub(crate) fn memory_mut(&mut self) -> &mut [u8] {
        self.instance.memory.data_mut(&mut self.instance.store)
    }

    /// Grows the memory to `bytes`. Another instance of the module has already reached that size, so a failure is a
    /// host error and not a trap.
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

/// Converts the failure of the initialization export `call` to a [`Halt`]. A trap means that the module is rejected.
fn init_error(call: &'static str, failure: Failure) -> Halt {
    match failure {
        Failure::Trap(trap) => LoadError::Call { call, reason: trap.message }.into(),
        Failure::Halt(halt) => halt,
    }
}
