//! Separates a module's data from its code, so that modules that differ only in their data share the compiled code.
//!
//! The wasm engine compiles the module without custom sections, with a zero-size memory, and without the contents of
//! its data segments. The host then grows the memory and writes the segments, with the same fuel cost and traps as the
//! engine. Query instances skip that step, so their cost doesn't depend on the data's size.

use wasm_encoder::{ConstExpr, DataSection, MemorySection, MemoryType, Module, RawSection};
use wasmparser::{BinaryReaderError, Data, DataKind, Operator, Parser, Payload};

/// The initial memory size and contents that [`separate`] removed from a module, for the host to apply.
#[derive(Default)]
pub struct InitialMemory {
    /// True if the host must initialize the memory. If false, the data stayed in the module, and the other fields are
    /// empty.
    pub is_separate: bool,
    pub pages: u64,
    /// The address and the bytes of each data segment, in the module's order.
    pub segments: Vec<(u32, Vec<u8>)>,
}

/// Splits `wasm` into a module without data or custom sections, and its initial memory. `wasm` must have passed
/// [`crate::load::check_outline`].
///
/// The data stays in the module if instructions may refer to segments, or if any segment isn't active at a constant
/// address.
pub fn separate(wasm: &[u8]) -> Result<(Vec<u8>, InitialMemory), BinaryReaderError> {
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
            // Keep one empty segment to preserve the fuel cost: the engine charges for initializing globals and tables
            // only if a data segment follows.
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
            // `memory.init` and `data.drop` are valid only in a module with this section.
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

/// Returns the address of `segment` if it is active and its offset is a single `i32.const`.
fn address(segment: &Data<'_>) -> Option<u32> {
    let DataKind::Active { offset_expr, .. } = &segment.kind else { return None };
    let mut operators = offset_expr.get_operators_reader();
    match (operators.read().ok()?, operators.read().ok()?) {
        (Operator::I32Const { value }, Operator::End) => Some(value as u32),
        _ => None,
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
