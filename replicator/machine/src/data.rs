//! Separates a module's data from its code, so that modules that differ only in their data share the compiled code.
//!
//! The engine gets the module without custom sections, with an empty memory, and without the content of its data
//! segments. The host then grows the memory and writes the segments, with the fuel and the traps that the engine would
//! have for that. Instances for queries need no data, so their cost doesn't depend on its size.

use wasm_encoder::{ConstExpr, DataSection, MemorySection, MemoryType, Module, RawSection};
use wasmparser::{BinaryReaderError, Data, DataKind, Operator, Parser, Payload};
use wasmtime::{Memory, Store, Trap};

/// The part of a module's initial memory that the engine doesn't know of.
#[derive(Default)]
pub(crate) struct InitialMemory {
    /// Whether the engine writes no segments itself.
    pub(crate) is_separate: bool,
    pages: u64,
    /// The address and the bytes of each data segment, in the module's order.
    segments: Vec<(u32, Vec<u8>)>,
}

/// Returns a module without its data, and the data. The module's outline must have passed the load checks.
///
/// The data stays in the module if instructions may refer to its segments, or if their addresses aren't plain numbers.
pub(crate) fn separate(wasm: &[u8]) -> Result<(Vec<u8>, InitialMemory), BinaryReaderError> {
    let segments = plain_segments(wasm)?;
    let is_separate = segments.is_some();
    let mut memory = InitialMemory { is_separate, pages: 0, segments: segments.unwrap_or_default() };
    let mut module = Module::new();
    for payload in Parser::new(0).parse_all(wasm) {
        match payload? {
            Payload::CustomSection(_) => {}
            Payload::MemorySection(section) if is_separate => {
                let mut memories = MemorySection::new();
                for kind in section {
                    let kind = MemoryType::from(kind?);
                    memory.pages = kind.minimum;
                    memories.memory(MemoryType { minimum: 0, ..kind });
                }
                module.section(&memories);
            }
            // One empty segment stays, because the engine charges some fuel for globals and tables only if a segment
            // follows them.
            Payload::DataSection(_) if !memory.segments.is_empty() => {
                module.section(DataSection::new().active(0, &ConstExpr::i32_const(0), [0_u8; 0]));
            }
            payload => {
                if let Some((id, range)) = payload.as_section() {
                    module.section(&RawSection { id, data: &wasm[range] });
                }
            }
        }
    }
    Ok((module.finish(), memory))
}

type Segments = Vec<(u32, Vec<u8>)>;

/// Returns the data segments, or None if they must stay in the module.
fn plain_segments(wasm: &[u8]) -> Result<Option<Segments>, BinaryReaderError> {
    for payload in Parser::new(0).parse_all(wasm) {
        match payload? {
            // Instructions can refer to segments only if the module has this section.
            Payload::DataCountSection { .. } => return Ok(None),
            Payload::DataSection(section) => {
                let segments = section.into_iter().collect::<Result<Vec<_>, _>>()?;
                return Ok(segments.iter().map(|segment| Some((address(segment)?, segment.data.to_vec()))).collect());
            }
            _ => {}
        }
    }
    Ok(Some(Vec::new()))
}

/// Returns the address of an active segment, if it is given by one constant.
fn address(segment: &Data<'_>) -> Option<u32> {
    let DataKind::Active { offset_expr, .. } = &segment.kind else { return None };
    let mut operators = offset_expr.get_operators_reader();
    match (operators.read().ok()?, operators.read().ok()?) {
        (Operator::I32Const { value }, Operator::End) => Some(value as u32),
        _ => None,
    }
}

impl InitialMemory {
    /// Gives the `memory` of a new instance its initial size.
    pub(crate) fn allocate<T>(&self, store: &mut Store<T>, memory: Memory) -> wasmtime::Result<()> {
        memory.grow(store, self.pages).map(drop)
    }

    /// Writes the segments. Each costs one unit of fuel for each byte, and one for its address. The engine has charged
    /// for the first address already.
    pub(crate) fn write<T>(&self, store: &mut Store<T>, memory: Memory) -> wasmtime::Result<()> {
        let mut fuel = store.get_fuel()?;
        for (place, (address, bytes)) in self.segments.iter().enumerate() {
            let cost = u64::from(place > 0) + bytes.len() as u64;
            fuel = fuel.checked_sub(cost).filter(|left| *left > 0).ok_or(Trap::OutOfFuel)?;
            memory.write(&mut *store, *address as usize, bytes).map_err(|_| Trap::MemoryOutOfBounds)?;
        }
        store.set_fuel(fuel)
    }
}

impl std::fmt::Debug for InitialMemory {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} pages with {} segments", self.pages, self.segments.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        engine::{self, Program},
        guest::Instance,
        load,
    };

    /// Compiles a module with these `fields`: with its data separate, and with its data left to the engine.
    fn programs(fields: &str) -> [Program; 2] {
        let guest = include_str!("../tests/machine/guest.wat").trim_end().strip_suffix(')').unwrap();
        let wasm = wat::parse_str(format!("{guest} {fields})")).unwrap();
        let (_, shape) = load::examine(&wasm).unwrap();
        let (without_data, memory) = separate(&wasm).unwrap();
        assert_eq!(memory.pages, 2);
        [(without_data, memory), (wasm, InitialMemory::default())].map(|(wasm, memory)| Program {
            module: engine::compile(&engine::instrumented(&wasm, &shape).unwrap()).unwrap(),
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

    #[test]
    fn data_that_the_engine_needs_stays_in_the_module() {
        for fields in [
            r#"(data "passive")"#,
            r#"(data (offset (i32.add (i32.const 1) (i32.const 2))) "sum")"#,
            r#"(data (i32.const 0) "x") (func (memory.init 0 (i32.const 0) (i32.const 0) (i32.const 0)))"#,
        ] {
            let wasm = wat::parse_str(format!("(module (memory 1) {fields})")).unwrap();
            assert_eq!(separate(&wasm).unwrap().0, wasm, "{fields}");
        }
    }
}
