//! A compiled module, from which instances are made.

use std::sync::Arc;

use replicator_module::{data::InitialMemory, load::ModuleInfo, names::FunctionNames};
use replicator_types::ModuleHash;
use wasmtime::{Memory, Module, Store, Trap};

/// A shared, compiled module. While a reference exists, the module stays cached, so its genesis or activation compiles
/// nothing on the apply thread.
///
/// Unreferenced modules are evicted in LRU order once about eight of them are cached.
pub type SharedModule = Arc<CompiledModule>;

/// A module that was checked, instrumented and compiled.
#[derive(Debug)]
pub struct CompiledModule {
    pub(crate) hash: ModuleHash,
    /// A fast hash of the module's bytes, to detect a corrupt copy without computing SHA-256.
    pub(crate) checksum: u128,
    pub(crate) code: Code,
    pub(crate) info: ModuleInfo,
    pub(crate) program: Program,
    pub(crate) names: FunctionNames,
}

/// Compiled code, shared by all modules that differ only in their data ([`replicator_module::data`]).
#[derive(Debug, Clone)]
pub(crate) struct Code {
    /// Hash of the module with its data stripped.
    pub(crate) hash: ModuleHash,
    pub(crate) module: Module,
    /// The first limit of lower feature levels that a function exceeds, if any. Such levels reject the module.
    pub(crate) excess: Option<String>,
}

/// The compiled code and initial memory from which instances are created.
#[derive(Debug)]
pub(crate) struct Program {
    pub(crate) module: Module,
    pub(crate) memory: InitialMemory,
}

impl CompiledModule {
    /// Returns the SHA-256 of the module.
    #[must_use]
    pub fn hash(&self) -> ModuleHash {
        self.hash
    }

    /// Returns facts about the module, including its own description.
    #[must_use]
    pub fn info(&self) -> &ModuleInfo {
        &self.info
    }
}

impl Program {
    /// Gives the `memory` of a new instance its initial size.
    pub(crate) fn allocate<T>(&self, store: &mut Store<T>, memory: Memory) -> wasmtime::Result<()> {
        memory.grow(store, self.memory.pages).map(drop)
    }

    /// Writes the data segments, and charges the fuel that wasmtime would: one unit per byte, and one per segment for
    /// its address. wasmtime has already charged for the first address.
    pub(crate) fn write<T>(&self, store: &mut Store<T>, memory: Memory) -> wasmtime::Result<()> {
        let mut fuel = store.get_fuel()?;
        for (place, (address, bytes)) in self.memory.segments.iter().enumerate() {
            let cost = u64::from(place > 0) + bytes.len() as u64;
            fuel = fuel.checked_sub(cost).filter(|left| *left > 0).ok_or(Trap::OutOfFuel)?;
            memory.write(&mut *store, *address as usize, bytes).map_err(|_| Trap::MemoryOutOfBounds)?;
        }
        store.set_fuel(fuel)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{compile, guest::Instance};
    use replicator_module::{data::separate, load};

    /// Compiles a module with these `fields`: with its data separate, and with its data left to the engine.
    fn programs(fields: &str) -> [Program; 2] {
        let guest = include_str!("../../machine/tests/machine/guest.wat").trim_end().strip_suffix(')').unwrap();
        let wasm = wat::parse_str(format!("{guest} {fields})")).unwrap();
        let (_, shape) = load::examine(&wasm).unwrap();
        let (without_data, memory) = separate(&wasm).unwrap();
        assert_eq!(memory.pages, 2);
        [(without_data, memory), (wasm, InitialMemory::default())].map(|(wasm, memory)| Program {
            module: compile::compile(&compile::instrumented(&wasm, &shape).unwrap()).unwrap(),
            memory,
        })
    }

    /// Returns the fuel that is left and the memory, or why there is no instance.
    fn instantiate(program: &Program, fuel: u64) -> Result<(u64, Vec<u8>), String> {
        let instance = Instance::new(program, 1 << 20, fuel, None).map_err(|halt| halt.to_string())?;
        Ok((instance.store.get_fuel().unwrap(), instance.memory.data(&instance.store).to_vec()))
    }

    #[test]
    fn host_writes_data_with_the_same_fuel_and_traps_as_the_engine() {
        for (fields, fits) in [
            (r#"(data (i32.const 9000) "first") (data (i32.const 9003) "over") (data (i32.const 131072) "")"#, true),
            ("(global i32 (i32.add (i32.const 1) (i32.const 2)))", true),
            (r#"(data (i32.const 131071) "xx")"#, false),
            (r#"(data (i32.const -1) "")"#, false),
        ] {
            let [separate, whole] = programs(fields);
            assert_eq!(instantiate(&whole, 1_000).is_ok(), fits, "{fields}");
            for fuel in (0..200).chain([1_000, u64::MAX]) {
                assert!(instantiate(&separate, fuel) == instantiate(&whole, fuel), "{fields} with {fuel} fuel");
            }
        }
    }
}
