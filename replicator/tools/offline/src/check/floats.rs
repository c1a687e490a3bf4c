//! Finds a module's functions that use floating-point arithmetic.

use std::{collections::BTreeMap, fmt};

use wasmparser::{ExternalKind, FunctionBody, KnownCustom, Name, NameSectionReader, Parser, Payload};

/// A wasm function that uses floating-point arithmetic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FloatFunction {
    /// The function's index in the module.
    pub index: u32,
    /// The function's name, from the name section or from its export.
    pub name: Option<String>,
    /// Offset of the first float operation in the module.
    pub offset: u64,
    /// Number of floating-point instructions in the function.
    pub operations: usize,
}

impl fmt::Display for FloatFunction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{name}")?,
            None => write!(f, "function {}", self.index)?,
        }
        write!(f, " ({} at byte {:#x})", self.operations, self.offset)
    }
}

/// Returns the functions that use floating-point arithmetic, in order of their indexes. Comparisons, loads and stores
/// don't count.
pub(super) fn functions(module: &[u8]) -> Vec<FloatFunction> {
    let (mut found, mut names, mut exports, mut index) = (Vec::new(), BTreeMap::new(), BTreeMap::new(), 0);
    for payload in Parser::new(0).parse_all(module).map_while(Result::ok) {
        match payload {
            Payload::ExportSection(section) => {
                let functions = section.into_iter().filter_map(Result::ok);
                let functions = functions.filter(|export| export.kind == ExternalKind::Func);
                exports.extend(functions.map(|export| (export.index, export.name.to_owned())));
            }
            Payload::CodeSectionEntry(body) => {
                found.extend(of_body(module, &body).map(|(offset, operations)| (index, offset, operations)));
                index += 1;
            }
            Payload::CustomSection(section) => {
                if let KnownCustom::Name(section) = section.as_known() {
                    names = names_of(section);
                }
            }
            _ => {}
        }
    }
    let name = |index: u32| names.get(&index).or_else(|| exports.get(&index)).cloned();
    let named = |(index, offset, operations)| FloatFunction { index, name: name(index), offset, operations };
    found.into_iter().map(named).collect()
}

fn names_of(section: NameSectionReader<'_>) -> BTreeMap<u32, String> {
    let functions = section.into_iter().filter_map(Result::ok).filter_map(|name| match name {
        Name::Function(names) => Some(names),
        _ => None,
    });
    let names = functions.flat_map(|names| names.into_iter().filter_map(Result::ok));
    names.map(|naming| (naming.index, naming.name.to_owned())).collect()
}

/// Returns the offset of a function's first float operation, and the number of float operations. None if there are
/// none.
fn of_body(module: &[u8], body: &FunctionBody<'_>) -> Option<(u64, usize)> {
    let (mut first, mut operations) = (None, 0);
    let mut reader = body.get_operators_reader().ok()?;
    while let Ok((_, offset)) = reader.read_with_offset() {
        if is_float_arithmetic(module[offset]) {
            first = first.or(Some(offset as u64));
            operations += 1;
        }
    }
    first.map(|first| (first, operations))
}

/// Returns true if the wasm instruction whose first byte is `opcode` is floating-point arithmetic or a conversion to a
/// float.
const fn is_float_arithmetic(opcode: u8) -> bool {
    matches!(
        opcode,
        0x8d..=0x97 // f32: ceil, floor, trunc, nearest, sqrt, add, sub, mul, div, min, max
            | 0x9b..=0xa5 // f64: the same
            | 0xb2..=0xbb // from integers to floats, and between the two kinds of floats
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_functions_that_calculate_with_floats_are_listed() {
        let module = wat::parse_str(
            r#"(module
                (func (param f64) (result i32) (f64.lt (local.get 0) (f64.const 1)))
                (func $mean (export "exported") (param f64 f64) (result f64)
                    (f64.div (f64.add (local.get 0) (local.get 1)) (f64.const 2)))
                (func (export "seen") (param i32) (result f32) (f32.convert_i32_s (local.get 0))))"#,
        )
        .unwrap();
        let found = functions(&module);
        let named: Vec<_> = found.iter().map(|f| (f.index, f.name.as_deref().unwrap(), f.operations)).collect();
        assert_eq!(named, [(1, "mean", 2), (2, "seen", 1)]);
        assert_eq!(module[found[0].offset as usize], 0xa0, "f64.add is at the byte that is named");
    }
}
