//! Makes a module mark the pages that it writes, so that the host finds them without help from the kernel
//! (`runtime/src/marks.rs`).
//!
//! The marks are a second memory, which the module's own code can't name. A store first sets the mark of its address:
//!
//! ```text
//! i64.store offset=8    ──▶    local.set $value  local.tee $address
//!                              local.get $address  i32.const 12  i32.shr_u  i32.const 1  i32.store8 $marks
//!                              local.get $value  i64.store offset=8
//! ```
//!
//! A small offset is left out, so the compiler keeps one mark for all fields of a struct or a stack frame. The second
//! memory isn't exported, because the compiler assumes that exported memories overlap.
//!
//! **Marking costs no fuel**, so every call uses as much as in releases without it. The engine charges nothing for the
//! instructions that marking uses, and charges for `nop` instead ([`is_free`]). Where the module has one of
//! these instructions, it gets a `nop` too, and its own `nop`s are removed. Marking adds no branch and no call, so the
//! engine checks the fuel at the same places.
//!
//! **The marks also make a refusal cheap.** A module refuses by `unreachable`, which the engine catches by a signal: some
//! 10 µs in a virtual machine. So a small function that ends with a call and `unreachable` first tries to grow the marks,
//! and the host answers that with the same trap. The call has just stored the fuel, so that is the same too.

use wasm_encoder::{CodeSection, Encode as _, Function, MemArg, MemoryType, Module, RawSection, SectionId, ValType};
use wasmparser::{BinaryReaderError, FunctionBody, Operator, Parser, Payload};

use crate::{
    layout::{ENDS_ADDRESS, MARKS_BYTES, OVERHANG_BYTES, PAGE_BYTES},
    limits,
};

/// Index of the memory with the marks. The load checks allow a module exactly one memory of its own.
const MARKS: u32 = 1;
/// The most bytes that a store writes.
const STORE_BYTES_MAX: u64 = 8;
/// The size up to which a function may be the one that refuses. Most larger ones end with a panic, which needn't be fast.
const REFUSING_BYTES_MAX: usize = 256;
/// The encoding of `unreachable` and `end`.
const UNREACHABLE_END: [u8; 2] = [0x00, 0x0b];

/// Passes the names of the instructions that marking uses to another macro. The engine's costs and [`is_free`] come from
/// this one list, as fuel would be wrong if they disagreed.
#[macro_export]
macro_rules! with_free_operators {
    ($then:ident) => {
        $then!(
            LocalGet, LocalSet, LocalTee, I32Const, I32Add, I32Shl, I32ShrU, I32GtU, Select, I32Load, I32Store,
            I32Store8
        )
    };
}

/// Whether the engine charges nothing for an instruction that costs a module one unit of fuel.
const fn is_free(operator: &Operator<'_>) -> bool {
    macro_rules! is_one_of {
        ($($name:ident),*) => { matches!(operator, $(Operator::$name { .. })|*) };
    }
    with_free_operators!(is_one_of)
}

/// Adds marking to a module that has passed the load checks. Must be the last change before it is compiled.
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

/// Returns the content of a memory section with the module's `own` memory, as it is encoded, and the marks. The host
/// tells them apart by their maximum sizes.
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
    // The last instruction's value, if that was a constant.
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

/// The locals that each function gets after its own, in the order of [`Local`].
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

/// Writes the body of a function with marking.
struct Marker {
    function: Function,
    /// Index of the first of [`ADDED_LOCALS`].
    first_added: u32,
}

impl Marker {
    /// Adds an instruction of the module. `constant` is its last operand, if that is known.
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

    /// Adds a store. Its mark comes first: on some processors, a store that traps has written its first bytes.
    fn store(&mut self, value: Local, offset: u64, encoded: &[u8]) {
        let [address, value] = [Local::Address, value].map(|local| self.index(local));
        self.function.instructions().local_set(value).local_tee(address).local_get(address);
        if offset + STORE_BYTES_MAX > OVERHANG_BYTES as u64 {
            // If the sum wraps, the store traps, and another page is marked for nothing.
            self.function.instructions().i32_const(offset as i32).i32_add();
        }
        self.mark();
        self.function.instructions().local_get(value);
        self.copy(encoded);
    }

    /// Adds an instruction that writes a range, whose length may be a `constant`. Its marks come last: if it traps, it
    /// has written nothing, and its range may be huge.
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
        // Raise the end that is stored for the first page to the end of this range.
        let (new, old, ends) = (length, source, MemArg { offset: ENDS_ADDRESS as u64, align: 2, memory_index: MARKS });
        let mut code = self.function.instructions();
        code.local_get(address).i32_const(PAGE_BYTES.ilog2() as i32).i32_shr_u().i32_const(2).i32_shl().local_tee(page);
        code.local_get(address).local_get(length).i32_add().local_tee(new);
        code.local_get(page).i32_load(ends).local_tee(old);
        code.local_get(new).local_get(old).i32_gt_u().select().i32_store(ends);
    }

    /// Marks the page of the address on the operand stack.
    fn mark(&mut self) {
        let mark = MemArg { offset: 0, align: 0, memory_index: MARKS };
        self.function.instructions().i32_const(PAGE_BYTES.ilog2() as i32).i32_shr_u().i32_const(1).i32_store8(mark);
    }
}
