//! A wasmtime instance with its store: looks up exports, enforces the memory limit, and classifies call errors.

use std::{
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use replicator_module::{instrument, load::LoadError, trap::TrapKind};
use wasmtime::{Extern, Global, Memory, Module, ResourceLimiter, Store, TypedFunc, Val, WasmParams, WasmResults};

use super::{
    GlobalBits,
    fuel_checks::{Slices, watch_fuel},
};
use crate::{
    engine,
    halt::Halt,
    host_memory::{HostMemory, Rank},
    marks::WriteMarks,
    memory::{MemoryFile, ViewOf, with_memory},
    program::Program,
};

/// An instance of a module. Its store contains all state that the instance can change.
pub(crate) struct Instance {
    pub(crate) store: Store<Host>,
    pub(crate) exports: wasmtime::Instance,
    pub(crate) memory: Memory,
    /// The memfd behind `memory`. A view shares the live memory's file.
    pub(super) file: Arc<MemoryFile>,
    pub(crate) marks: WriteMarks,
    /// A global that instrumented code sets to 1 when a call exhausts the stack budget.
    exhausted: Global,
    /// A global with the stack budget of each call.
    budget: Global,
}

impl Instance {
    /// Creates an instance whose memory may grow to `memory_bytes_max`, as a copy-on-write view if `view_of` is given.
    /// Instantiation consumes part of `fuel`, and leaves the rest for the first call. The stack budget starts at its
    /// maximum.
    pub(crate) fn new(
        program: &Program,
        memory_bytes_max: usize,
        fuel: u64,
        view_of: Option<ViewOf>,
    ) -> Result<Self, Halt> {
        let host = Host {
            memories: 0,
            marks_max: None,
            memory_bytes_max,
            limit_reached: false,
            is_full: false,
            growth_rank: None,
            budget: HostMemory::current(),
            slices: None,
            exhausted_in: Vec::new(),
        };
        let mut store = Store::new(engine::engine(), host);
        store.limiter(|host| host);
        store.call_hook(watch_fuel);
        store.set_fuel(fuel).map_err(engine_failed)?;
        let is_view = view_of.is_some();
        let (exports, created) = with_memory(view_of, || wasmtime::Instance::new(&mut store, &program.module, &[]));
        let exports = exports.map_err(instantiation_failed)?;
        let memory = exports.get_memory(&mut store, "memory");
        let (memory, (file, marks)) = memory.zip(created).ok_or_else(|| unchecked("memory"))?;
        program.allocate(&mut store, memory).map_err(instantiation_failed)?;
        if !is_view {
            program.write(&mut store, memory).map_err(instantiation_failed)?;
        }
        let mut global = |name| exports.get_global(&mut store, name).ok_or_else(|| unchecked(name));
        let (exhausted, budget) = (global(instrument::EXHAUSTED)?, global(instrument::BUDGET)?);
        Ok(Self { store, exports, memory, file, marks, exhausted, budget })
    }

    /// Sets the stack budget of the exports that have wrappers ([`replicator_module::instrument`]).
    pub(crate) fn set_stack_budget(&mut self, bytes: u32) {
        self.budget.set(&mut self.store, Val::I32(bytes as i32)).expect("instrumentation makes it a mutable i32");
    }

    /// Returns an export that the load checks guarantee.
    pub(crate) fn function<P: WasmParams, R: WasmResults>(
        &mut self,
        name: &'static str,
    ) -> Result<TypedFunc<P, R>, Halt> {
        self.exports.get_typed_func(&mut self.store, name).map_err(|_| unchecked(name))
    }

    /// Returns an exported function, or None if the module doesn't have it.
    pub(crate) fn optional<P: WasmParams, R: WasmResults>(
        &mut self,
        name: &'static str,
    ) -> Result<Option<TypedFunc<P, R>>, Halt> {
        match self.exports.get_export(&mut self.store, name) {
            Some(Extern::Func(_)) => self.function(name).map(Some),
            _ => Ok(None),
        }
    }

    /// Calls `function` to completion. After a long query, the store allows only async calls, so this polls in a loop.
    pub(super) fn call_to_end<P: WasmParams + Sync>(
        &mut self,
        function: &TypedFunc<P, u32>,
        arguments: P,
    ) -> wasmtime::Result<u32> {
        if self.store.data().slices.is_none() {
            return function.call(&mut self.store, arguments);
        }
        let mut call = pin!(function.call_async(&mut self.store, arguments));
        loop {
            if let Poll::Ready(result) = call.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return result;
            }
        }
    }

    /// Returns an exported `i32` global as an address. `None` if there is no such global.
    pub(crate) fn address(&mut self, name: &str) -> Option<usize> {
        let global = self.exports.get_global(&mut self.store, name)?;
        match global.get(&mut self.store) {
            Val::I32(address) => Some(address as u32 as usize),
            _ => None,
        }
    }

    /// Returns all mutable globals in the order of the export section, which is the same for every instance of the
    /// module.
    pub(crate) fn mutable_globals(&mut self, module: &Module) -> Vec<Global> {
        let names = module.exports().map(|export| export.name()).filter(|name| name.starts_with("__wizer_global_"));
        names.filter_map(|name| self.exports.get_global(&mut self.store, name)).collect()
    }

    /// Classifies a call's `error` as a trap, and resets the `exhausted` flag. Any other error is a [`Halt`].
    pub(crate) fn trap(&mut self, error: &wasmtime::Error) -> Result<TrapKind, Halt> {
        let is_exhausted = !matches!(self.exhausted.get(&mut self.store), Val::I32(0));
        self.exhausted.set(&mut self.store, Val::I32(0)).expect("instrumentation makes it a mutable i32");
        match kind_of(error)? {
            TrapKind::Unreachable if is_exhausted => Ok(TrapKind::StackOverflow),
            kind => Ok(kind),
        }
    }
}

/// The host data of a store.
pub(crate) struct Host {
    /// How many memories instantiation has created: first the module's memory, then the dirty-page marks.
    memories: u8,
    /// The declared maximum of the marks memory. It differs from that of the module's memory, and so identifies the
    /// marks in `memory_growing`.
    marks_max: Option<usize>,
    pub(crate) memory_bytes_max: usize,
    /// True if a `memory.grow` was denied by `memory_bytes_max`.
    pub(crate) limit_reached: bool,
    /// True if a `memory.grow` exceeded `memory_bytes_max` or the module's declared maximum.
    pub(crate) is_full: bool,
    /// If set, each growth needs a grant from `budget` at this priority: during a brief query, and in a swap's
    /// temporary instances.
    pub(super) growth_rank: Option<Rank>,
    budget: Arc<HostMemory>,
    /// Set once the store has run a long query. wasmtime allows only async calls after that.
    pub(super) slices: Option<Slices>,
    /// The call stack when fuel last ran out, as function indexes, innermost first.
    pub(super) exhausted_in: Vec<u32>,
}

impl ResourceLimiter for Host {
    fn memory_growing(&mut self, size: usize, desired: usize, own_max: Option<usize>) -> wasmtime::Result<bool> {
        if self.memories < 2 {
            self.memories += 1;
            if self.memories == 2 {
                self.marks_max = own_max;
                return Ok(true); // The limit doesn't apply to the marks.
            }
        } else if own_max == self.marks_max {
            // Instrumented code grows the marks to announce an `unreachable`. Trapping here avoids the cost of a signal
            // (`replicator_module::marking`).
            return Err(wasmtime::Trap::UnreachableCodeReached.into());
        }
        let granted = desired <= self.memory_bytes_max;
        // A query's memory adds to the state's. If the host lacks it, the query must fail: otherwise the kernel would
        // kill this process, and then every node on which the client retries the query.
        if granted && let Some(rank) = self.growth_rank {
            self.budget.grant(rank, desired.saturating_sub(size))?;
        }
        self.limit_reached |= !granted;
        self.is_full |= !granted || own_max.is_some_and(|max| desired > max);
        Ok(granted)
    }

    /// Aborts the call if the host lacks memory: returning -1 to the guest would make the result depend on the host.
    /// The guest does get -1 at its declared maximum, which is the same on all hosts.
    fn memory_grow_failed(&mut self, error: wasmtime::Error) -> wasmtime::Result<()> {
        if engine::is_system_shortage(&error) { Err(error) } else { Ok(()) }
    }

    fn table_growing(&mut self, _: usize, _: usize, _: Option<usize>) -> wasmtime::Result<bool> {
        Ok(true) // called only at instantiation, and the load checks limit the size
    }
}

fn instantiation_failed(error: wasmtime::Error) -> Halt {
    match kind_of(&error) {
        // An active segment is out of bounds or exhausts the fuel, which is the module's fault.
        Ok(kind) => Halt::ModuleRefused(LoadError::Call { call: "instantiation", reason: kind.to_string() }),
        Err(_) => Halt::HostMemory(format!("{error:#}")),
    }
}

/// Maps a wasmtime error to a deterministic trap. Any other error, including a native stack overflow, is a [`Halt`].
fn kind_of(error: &wasmtime::Error) -> Result<TrapKind, Halt> {
    use wasmtime::Trap as T;
    if engine::is_system_shortage(error) {
        return Err(Halt::HostMemory(error.to_string()));
    }
    Ok(match error.downcast_ref::<T>() {
        Some(T::UnreachableCodeReached) => TrapKind::Unreachable,
        Some(T::MemoryOutOfBounds) => TrapKind::MemoryOutOfBounds,
        Some(T::TableOutOfBounds | T::IndirectCallToNull | T::BadSignature) => TrapKind::BadIndirectCall,
        Some(T::IntegerDivisionByZero) => TrapKind::DivideByZero,
        Some(T::IntegerOverflow) => TrapKind::IntegerOverflow,
        Some(T::BadConversionToInteger) => TrapKind::BadConversion,
        Some(T::OutOfFuel) => TrapKind::OutOfFuel,
        Some(T::StackOverflow) => return Err(Halt::NativeStack),
        _ => return Err(Halt::Engine(format!("{error:#}"))),
    })
}

/// Converts an error of an operation that can't trap.
pub(crate) fn engine_failed(error: wasmtime::Error) -> Halt {
    Halt::Engine(format!("{error:#}"))
}

/// Returns the error for a module that violates what the load checks guarantee, such as a required export.
pub(super) fn unchecked(what: &str) -> Halt {
    Halt::Engine(format!("the module lacks {what:?}, which the load checks make sure of"))
}

pub(crate) fn bits(value: &Val) -> GlobalBits {
    match *value {
        Val::I32(value) => u64::from(value as u32),
        Val::I64(value) => value as u64,
        Val::F32(bits) => bits.into(),
        Val::F64(bits) => bits,
        _ => unreachable!("the load checks let only numbers be mutable globals"),
    }
}
