//! Dirty-page tracking by instrumentation: the module marks each page that it writes, so the host needs no help from
//! the OS to find them (`runtime/src/marks.rs`).
//!
//! The marks are in a second linear memory, which the module's own code can't address. Each store first marks its page:
//!
//! ```text
//! i64.store offset=8    ──▶    local.set $value  local.tee $address
//!                              local.get $address  i32.const 12  i32.shr_u  i32.const 1  i32.store8 $marks
//!                              local.get $value  i64.store offset=8
//! ```
//!
//! A small static offset is ignored, so the compiler can merge the marks for all fields of a struct or stack frame. The
//! marks memory isn't exported, because the compiler assumes that exported memories may alias.
//!
//! **Marking costs no fuel**, so results match those of releases without marking. The wasm engine is configured to
//! charge nothing for the instructions that marking uses (`is_free`), and to charge for `nop`. The module's own uses of
//! these instructions get a `nop` in front, and its own `nop`s are removed. Marking adds no branch or call, so the fuel
//! checks stay in the same places.
//!
//! **The marks memory also speeds up refusals**, the deliberate traps that reject a request. `unreachable` raises a
//! signal, which takes about 10 µs in a VM. So a small function that ends in `call; unreachable` first executes
//! `memory.grow` on the marks memory, which the host turns into the same trap. The preceding call has just stored the
//! fuel counter, so the fuel used is the same too.

use wasm_encoder::{CodeSection, Encode as _, Function, MemArg, MemoryType, Module, RawSection, SectionId, ValType};
use wasmparser::{BinaryReaderError, FunctionBody, Operator, Parser, Payload};

use crate::{
    layout::{ENDS_ADDRESS, MARKS_BYTES, OVERHANG_BYTES, PAGE_BYTES},
    limits,
};

/// Index of the marks memory. The load checks ensure that the module has exactly one memory of its own.
const MARKS: u32 = 1;
/// Width of the widest store instruction.
const STORE_BYTES_MAX: u64 = 8;
/// Only functions up to this size get the fast path for refusals (deliberate traps). Most larger functions that end in
/// `unreachable` are panics, which needn't be fast.
const REFUSING_BYTES_MAX: usize = 256;
/// The encoding of `unreachable` and `end`.
const UNREACHABLE_END: [u8; 2] = [0x00, 0x0b];

/// Invokes the macro `$then` with the names of the instructions that marking inserts. The wasm engine's fuel costs and
/// `is_free` both derive from this list, because fuel counts would be wrong if they disagreed.
#[macro_export]
macro_rules! with_free_operators {
    ($then:ident) => {
        $then!(
            LocalGet, LocalSet, LocalTee, I32Const, I32Add, I32Shl, I32ShrU, I32GtU, Select, I32Load, I32Store,
            I32Store8
        )
    };
}

/// True if the wasm engine charges nothing for `operator`, so that an inserted `nop` must charge its unit of fuel.
const fn is_free(operator: &Operator<'_>) -> bool {
    macro_rules! is_one_of {
        ($($name:ident),*) => { matches!(operator, $(Operator::$name { .. })|*) };
    }
    with_free_operators!(is_one_of)
}

/// Adds dirty-page marking to a module that has passed the load checks. Must be the last rewrite before compilation.
pub fn add_marking(wasm: &[u8]) -> Result<Vec<u8>, BinaryReaderError> {
    let (mut module, mut code) = (Module::new(), CodeSection::new());
    // The number of parameters of each type, and of each function.
    let (mut types, mut functions) = (Vec::new(), Vec::new());
    for payload in Parser::new(0).parse_all(wasm) {
        let payload = payload?;
        match &payload {
            Payload::TypeSection(section) => {
                for kind in section.clone().into_iter_err_on_gc_types() {
                    types.push(kind?.params().len() as u32);
                }
            }
            Payload::FunctionSection(section) => {
                for kind in section.clone() {
                    functions.push(types[kind? as usize]);
                }
            }
            Payload::MemorySection(section) => {
                let own_max = section.clone().into_iter().next().transpose()?.and_then(|own| own.maximum);
                let data = with_marks_memory(&wasm[section.original_position()..section.range().end], own_max);
                module.section(&RawSection { id: SectionId::Memory.into(), data: &data });
                continue;
            }
            Payload::CodeSectionStart { .. } => continue,
            Payload::CodeSectionEntry(body) => {
                code.function(&marking_function(wasm, body, functions[code.len() as usize])?);
                if code.len() as usize == functions.len() {
                    module.section(&code);
                }
            }
            _ => {}
        }
        if let Some((id, range)) = payload.as_section() {
            module.section(&RawSection { id, data: &wasm[range] });
        }
    }
    Ok(module.finish())
}

/// Encodes a memory section with the module's `own` (already encoded) memory, followed by the marks memory. The host
/// tells the two apart by their maximum sizes, so these must differ.
fn with_marks_memory(own: &[u8], own_max: Option<u64>) -> Vec<u8> {
    let (mut data, pages) = ([&[2], own].concat(), (MARKS_BYTES / limits::PAGE_BYTES) as u64);
    let maximum = Some(if own_max == Some(pages) { pages + 1 } else { pages });
    MemoryType { minimum: pages, maximum, memory64: false, shared: false, page_size_log2: None }.encode(&mut data);
    data
}

fn marking_function(wasm: &[u8], body: &FunctionBody<'_>, parameters: u32) -> Result<Function, BinaryReaderError> {
    let mut locals = Vec::new();
    let mut first_added = parameters;
    for group in body.get_locals_reader()? {
        let (count, kind) = group?;
        first_added += count;
        locals.push((count, ValType::try_from(kind).expect("the load checks allow no type that names another")));
    }
    locals.extend(ADDED_LOCALS);
    let mut marker = Marker { function: Function::new(locals), first_added };
    let mut operators = body.get_operators_reader()?;
    // The previous instruction's value, if it was an `i32.const`.
    let mut constant = None;
    let is_small = body.range().len() <= REFUSING_BYTES_MAX;
    while !operators.eof() {
        let (operator, start) = operators.read_with_offset()?;
        marker.add(&operator, &wasm[start..operators.original_position()], constant);
        constant = if let Operator::I32Const { value } = operator { Some(value as u32) } else { None };
        let rest = &wasm[operators.original_position()..body.range().end];
        if is_small && matches!(operator, Operator::Call { .. }) && rest == UNREACHABLE_END {
            marker.function.instructions().i32_const(1).memory_grow(MARKS);
        }
    }
    Ok(marker.function)
}

/// Scratch locals appended to each function's own locals, in the order of [`Local`].
const ADDED_LOCALS: [(u32, ValType); 4] = [(4, ValType::I32), (1, ValType::I64), (1, ValType::F32), (1, ValType::F64)];

#[derive(Clone, Copy)]
enum Local {
    Address,
    Length,
    Page,
    I32,
    I64,
    F32,
    F64,
}

/// Re-encodes one function body, inserting the marking code.
struct Marker {
    function: Function,
    /// Index of the first of [`ADDED_LOCALS`].
    first_added: u32,
}

impl Marker {
    /// Emits one original instruction, with any marking that it needs. `constant` is the value on top of the operand
    /// stack, if statically known.
    fn add(&mut self, operator: &Operator<'_>, encoded: &[u8], constant: Option<u32>) {
        use Operator as O;
        if is_free(operator) {
            self.function.instructions().nop();
        }
        match *operator {
            O::Nop => {}
            O::I32Store { memarg } | O::I32Store8 { memarg } | O::I32Store16 { memarg } => {
                self.store(Local::I32, memarg.offset, encoded);
            }
            O::I64Store { memarg } | O::I64Store8 { memarg } | O::I64Store16 { memarg } | O::I64Store32 { memarg } => {
                self.store(Local::I64, memarg.offset, encoded);
            }
            O::F32Store { memarg } => self.store(Local::F32, memarg.offset, encoded),
            O::F64Store { memarg } => self.store(Local::F64, memarg.offset, encoded),
            O::MemoryCopy { .. } | O::MemoryFill { .. } | O::MemoryInit { .. } => self.write_range(constant, encoded),
            _ => self.copy(encoded),
        }
    }

    fn copy(&mut self, encoded: &[u8]) {
        self.function.raw(encoded.iter().copied());
    }

    const fn index(&self, local: Local) -> u32 {
        self.first_added + local as u32
    }

    /// Emits a store, preceded by its mark. The mark comes first because on some CPUs a trapping store has already
    /// written its first bytes.
    fn store(&mut self, value: Local, offset: u64, encoded: &[u8]) {
        let [address, value] = [Local::Address, value].map(|local| self.index(local));
        self.function.instructions().local_set(value).local_tee(address).local_get(address);
        if offset + STORE_BYTES_MAX > OVERHANG_BYTES as u64 {
            // If the sum wraps, the store traps, and the wrongly marked page is harmless.
            self.function.instructions().i32_const(offset as i32).i32_add();
        }
        self.mark();
        self.function.instructions().local_get(value);
        self.copy(encoded);
    }

    /// Emits a bulk write (`memory.copy`, `memory.fill` or `memory.init`), followed by its marks. `constant` is its
    /// length, if known. The marks come last because a trapping bulk write changes nothing, and its range may be huge.
    fn write_range(&mut self, constant: Option<u32>, encoded: &[u8]) {
        let [address, length, page, source] =
            [Local::Address, Local::Length, Local::Page, Local::I32].map(|local| self.index(local));
        let mut code = self.function.instructions();
        code.local_set(length).local_set(source).local_tee(address).local_get(source).local_get(length);
        self.copy(encoded);
        self.function.instructions().local_get(address);
        self.mark();
        if constant.is_some_and(|bytes| bytes as usize <= OVERHANG_BYTES) {
            return;
        }
        // ends[page] = max(ends[page], address + length), without a branch.
        let (new, old, ends) = (length, source, MemArg { offset: ENDS_ADDRESS as u64, align: 2, memory_index: MARKS });
        let mut code = self.function.instructions();
        code.local_get(address).i32_const(PAGE_BYTES.ilog2() as i32).i32_shr_u().i32_const(2).i32_shl().local_tee(page);
        code.local_get(address).local_get(length).i32_add().local_tee(new);
        code.local_get(page).i32_load(ends).local_tee(old);
        code.local_get(new).local_get(old).i32_gt_u().select().i32_store(ends);
    }

    /// Emits code that pops an address and marks its page dirty.
    fn mark(&mut self) {
        let mark = MemArg { offset: 0, align: 0, memory_index: MARKS };
        self.function.instructions().i32_const(PAGE_BYTES.ilog2() as i32).i32_shr_u().i32_const(1).i32_store8(mark);
    }
}
