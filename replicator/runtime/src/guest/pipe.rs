//! The *pipe*: a host function through which a module streams its whole state in a single call
//! (`docs/reference/guest-abi.md`).
//!
//! Modules have no imports, as older hosts would reject them. Instead, `rsm_pipe` returns the table index of a
//! placeholder function, which the host replaces for the duration of the call. The table is restored afterwards, so
//! images (snapshots) needn't contain it.
//!
//! The pipe's exports get no wrappers from [`replicator_module::instrument`], as that would change which modules pass
//! the load checks. So the host passes the stack budget itself, as the last argument.

use std::sync::{Arc, Mutex, PoisonError};

use replicator_module::{
    instrument::TABLE,
    trap::{Trap, TrapKind},
};
use wasmtime::{Caller, ExternType, Func, Ref, Trap as WasmTrap, ValType, WasmParams, WasmResults};

use super::{CALL_FUEL, Failure, Guest, engine_failed, instance::Host, unchecked};

/// The exports of a module with a pipe: name, number of parameters without the stack budget, and number of results.
const EXPORTS: [(&str, usize, usize); 3] = [("rsm_pipe", 0, 1), ("rsm_write_state", 0, 0), ("rsm_read_state", 1, 1)];

/// The host's end of a pipe.
pub(crate) trait Pipe: Send + 'static {
    /// Consumes `buffer` from a writing module, or fills a prefix of it for a reading module. Returns the number of
    /// bytes transferred, or `None` to make the module trap.
    fn transfer(&mut self, buffer: &mut [u8]) -> Option<usize>;
}

/// The fuel of a module that writes or reads a state.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fuel {
    pub(crate) left: u64,
    /// How much each transferred byte adds to `left`.
    pub(crate) per_byte: u64,
}

impl Fuel {
    pub(crate) const fn add_bytes(&mut self, bytes: usize) {
        self.left = self.left.saturating_add(self.per_byte * bytes as u64);
    }
}

impl Guest {
    /// Whether the module has a table, and all exports for a pipe with the right types.
    pub(crate) fn has_pipe(&self) -> bool {
        let module = &self.prepared.program.module;
        let is_exported = |(name, parameters, results)| match module.get_export(name) {
            Some(ExternType::Func(kind)) => {
                (kind.params().len(), kind.results().len()) == (parameters + 1, results)
                    && kind.params().chain(kind.results()).all(|value| matches!(value, ValType::I32))
            }
            _ => false,
        };
        module.get_export(TABLE).is_some() && EXPORTS.into_iter().all(is_exported)
    }

    /// Has the module write its state to `pipe`. Returns the pipe, and the call's result.
    pub(crate) fn write_state<P: Pipe>(&mut self, pipe: P, fuel: Fuel) -> (P, Result<(), Failure>) {
        self.call_with_pipe("rsm_write_state", self.stack_budget, pipe, fuel)
    }

    /// Has the module read a state in format `schema` from `pipe`. Returns the pipe, and the call's result.
    pub(crate) fn read_state<P: Pipe>(&mut self, schema: u32, pipe: P, fuel: Fuel) -> (P, Result<Verdict, Failure>) {
        let (pipe, code) = self.call_with_pipe("rsm_read_state", (schema, self.stack_budget), pipe, fuel);
        (pipe, code.map(|code| self.verdict(code)))
    }

    fn call_with_pipe<P: Pipe, A: WasmParams, R: WasmResults>(
        &mut self,
        export: &'static str,
        arguments: A,
        pipe: P,
        fuel: Fuel,
    ) -> (P, Result<R, Failure>) {
        // The store keeps a host function until it is dropped, so share the pipe in order to take it back afterwards.
        let lent = Arc::new(Mutex::new(Some(pipe)));
        let function = self.pipe_function(Arc::clone(&lent), fuel.per_byte);
        let result = self.call_connected(export, arguments, function, fuel.left);
        let pipe = lent.lock().unwrap_or_else(PoisonError::into_inner).take();
        (pipe.expect("only this function takes the pipe"), result)
    }

    /// Calls `export` with `pipe` installed in the placeholder's table slot.
    fn call_connected<A: WasmParams, R: WasmResults>(
        &mut self,
        export: &'static str,
        arguments: A,
        pipe: Func,
        mut fuel: u64,
    ) -> Result<R, Failure> {
        let (place, export) = (self.instance.function::<u32, u32>("rsm_pipe")?, self.instance.function(export)?);
        let place = self.run_from(&place, self.stack_budget, &mut fuel)?.into();
        let store = &mut self.instance.store;
        let table = self.instance.exports.get_table(&mut *store, TABLE).ok_or_else(|| unchecked(TABLE))?;
        let Some(placeholder @ Ref::Func(Some(_))) = table.get(&mut *store, place) else {
            return Err(Trap::with_message(TrapKind::BadIndirectCall, "rsm_pipe names no function").into());
        };
        table.set(store, place, pipe.into()).map_err(engine_failed)?;
        let result = self.run_from(&export, arguments, &mut fuel);
        table.set(&mut self.instance.store, place, placeholder).map_err(engine_failed)?;
        result
    }

    /// Creates the pipe's host function. Each call costs [`CALL_FUEL`], and earns `per_byte` fuel per transferred byte.
    fn pipe_function<P: Pipe>(&mut self, pipe: Arc<Mutex<Option<P>>>, per_byte: u64) -> Func {
        let memory = self.instance.memory;
        let transfer = move |mut caller: Caller<'_, Host>, start: u32, len: u32, _stack_budget: u32| {
            let left = caller.get_fuel()?.checked_sub(CALL_FUEL).ok_or(WasmTrap::OutOfFuel)?;
            let range = start as usize..start as usize + len as usize;
            let buffer = memory.data_mut(&mut caller).get_mut(range).ok_or(WasmTrap::MemoryOutOfBounds)?;
            let mut pipe = pipe.lock().unwrap_or_else(PoisonError::into_inner);
            let bytes = pipe.as_mut().and_then(|pipe| pipe.transfer(buffer)).ok_or(WasmTrap::UnreachableCodeReached)?;
            let mut fuel = Fuel { left, per_byte };
            fuel.add_bytes(bytes);
            caller.set_fuel(fuel.left)?;
            wasmtime::Result::<u32>::Ok(bytes as u32)
        };
        Func::wrap(&mut self.instance.store, transfer)
    }
}

/// `Ok` if the module accepted a state, otherwise its error code and message.
type Verdict = Result<(), (u32, String)>;
