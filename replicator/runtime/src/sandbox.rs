//! Runs a module outside of any cluster, for tools that build modules. It uses the same compiled code as a node.

use replicator_module::{layout::BUDGET_BYTES, load, trap::TrapKind};
use wasmtime::{Val, ValType};

use crate::{
    guest::{Instance, bits},
    halt::Halt,
    program::SharedModule,
    stack::with_apply_stack,
};

/// An instance of a module whose exports can be called by name, from any thread. Nothing is undone after a trap.
pub struct Sandbox {
    instance: Instance,
}

/// Error of creating or calling a [`Sandbox`].
#[derive(Debug, thiserror::Error)]
pub enum SandboxError {
    #[error("the module exports no function {export:?} with {arguments} integer parameters")]
    NoFunction { export: String, arguments: usize },
    #[error("{0}")]
    Trap(TrapKind),
    /// The host failed, through no fault of the module.
    #[error(transparent)]
    Halt(#[from] Halt),
}

impl Sandbox {
    /// Creates an instance whose memory may grow to `memory_bytes_max`. Calls nothing in this instance, not even
    /// `_initialize`.
    ///
    /// # Errors
    /// If this host can't create the instance.
    pub fn new(compiled: &SharedModule, memory_bytes_max: usize) -> Result<Self, SandboxError> {
        Ok(Self { instance: Instance::new(&compiled.program, memory_bytes_max, u64::MAX, None)? })
    }

    /// Calls an exported function with a budget of `fuel`. Returns its first result, zero-extended, or 0 if it has
    /// none.
    ///
    /// # Errors
    /// If there is no such function, or if it traps.
    pub fn call(&mut self, export: &str, arguments: &[u64], fuel: u64) -> Result<u64, SandboxError> {
        let missing = || SandboxError::NoFunction { export: export.to_owned(), arguments: arguments.len() };
        let Instance { store, exports, .. } = &mut self.instance;
        let function = exports.get_func(&mut *store, export).ok_or_else(missing)?;
        let kind = function.ty(&*store);
        // Exports without an instrumentation wrapper take the stack budget as an extra, last argument.
        let budget = (!load::is_called_by_host(export)).then_some(u64::from(BUDGET_BYTES));
        let arguments: Vec<u64> = arguments.iter().copied().chain(budget).collect();
        let values = kind.params().zip(&arguments).map(|(parameter, &argument)| match parameter {
            ValType::I32 => Some(Val::I32(argument as i32)),
            ValType::I64 => Some(Val::I64(argument as i64)),
            _ => None,
        });
        let values: Option<Vec<Val>> = values.collect();
        let is_callable = kind.params().len() == arguments.len() && kind.results().all(|result| result.is_num());
        let values = values.filter(|_| is_callable).ok_or_else(missing)?;
        let mut results = vec![Val::I64(0); kind.results().len()];
        store.set_fuel(fuel).expect("the engine counts fuel");
        let called = with_apply_stack(|| function.call(store, &values, &mut results));
        match called.map_err(|error| Halt::HostMemory(format!("the system gives no thread: {error}")))? {
            Ok(()) => Ok(results.first().map_or(0, bits)),
            Err(error) => Err(SandboxError::Trap(self.instance.trap(&error)?)),
        }
    }

    /// Returns how much fuel the last call has left.
    #[must_use]
    pub fn fuel_left(&self) -> u64 {
        self.instance.store.get_fuel().unwrap_or(0)
    }

    /// Returns the module's whole memory.
    #[must_use]
    pub fn memory(&self) -> &[u8] {
        self.instance.memory.data(&self.instance.store)
    }

    /// Returns the module's whole memory, to write arguments into it.
    pub fn memory_mut(&mut self) -> &mut [u8] {
        self.instance.memory.data_mut(&mut self.instance.store)
    }
}
