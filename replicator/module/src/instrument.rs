//! Limits the depth of calls, so that a deep recursion fails at the same call on every node (docs/internals/decisions.md).
//!
//! Each function gets one more parameter, the last: the remaining stack budget in bytes. On entry the function
//! subtracts the size of its frame, traps if the budget is too small, and passes the rest to every function that it
//! calls. So nothing has to be restored when a call returns or traps, images needn't store anything, and the module
//! can't read or change the value, because its code doesn't know of this local. The host calls wrappers, which start
//! with the full budget. They read it from a global, as it depends on the feature level (`runtime/src/stack.rs`).
//!
//! **The size of a frame** depends only on the module's bytes. It is about what a good compiler needs for the locals,
//! plus a little for each value that an instruction produces, which covers the operand stack. The native stack is
//! [`NATIVE_BYTES_MAX`] times the budget, enough for a compiler that keeps each of these values in its own slot during
//! the whole function. So the budget always runs out before the native stack does. If it ever didn't, the node would
//! halt (`Halt::NativeStack`). A small function that calls nothing isn't checked: there is room for one such
//! frame.
//!
//! ```text
//! (func $f (param $a i32) (result i32)          (func $f (param $a i32) (param $left i32) (result i32)
//!                                                  local.get $left  i32.const FRAME  i32.sub  local.tee $left
//!                                                  i32.const 0  i32.lt_s
//!                                                  if  i32.const 1  global.set $exhausted  unreachable  end
//!    local.get $a  call $g)              ──▶       local.get $a  local.get $left  call $g)
//! ```

use std::{cell::Cell, convert::Infallible};

use wasm_encoder::{
    BlockType, CodeSection, ConstExpr, ExportKind, ExportSection, Function, FunctionSection, GlobalSection, GlobalType,
    Instruction, Module, SectionId, TypeSection, ValType,
    reencode::{Error, Reencode, utils},
};
use wasmparser::{FuncType, FunctionBody, Operator, Parser, Payload};

use crate::{
    layout::BUDGET_BYTES,
    load::{self, ARITY_MAX, FUNCTION_VALUES_MAX, LOCALS_MAX, RESERVED_PREFIX, Shape},
};

/// Native stack bytes for each counted byte: a value counts for [`VALUE_BYTES`], and needs at most [`SLOT_BYTES`].
pub const NATIVE_BYTES_MAX: u32 = (SLOT_BYTES / VALUE_BYTES) as u32;

/// Native stack for the frames that aren't counted: a wrapper, and the last function. That one calls nothing, or has
/// its frame already when it finds the budget exhausted.
pub const UNCOUNTED_BYTES: u64 = (64 << 10) + NATIVE_BYTES_MAX as u64 * FRAME_BYTES_MAX;

/// The largest counted size of a frame that the load checks allow.
const FRAME_BYTES_MAX: u64 =
    FRAME_BYTES + SLOT_BYTES * (LOCALS_MAX as u64 + 3 * ARITY_MAX as u64) + VALUE_BYTES * FUNCTION_VALUES_MAX;

/// Name of the exported global from which the wrappers read the budget. Reading it costs as much fuel as a constant.
pub const BUDGET: &str = "__wizer_budget";

/// Name of the export that instrumentation adds: a global that is 1 after a call exhausted the stack budget, else 0.
/// The prefix is reserved, so no module uses the name.
pub const EXHAUSTED: &str = "__wizer_exhausted";

/// Name under which instrumentation exports the first table of a module that has a pipe (`runtime/src/guest.rs`).
pub const TABLE: &str = "__wizer_table";

/// Counted size of what each frame has: return address, frame pointer, and the engine's own data.
const FRAME_BYTES: u64 = 128;

/// Counted size of a parameter, a local, or an argument of a call: the largest register that may have to be spilled.
const SLOT_BYTES: u64 = 16;

/// Counted size of a value that an instruction produces. It is small, because real code has few such values at the same
/// time.
const VALUE_BYTES: u64 = 2;

/// The largest frame of a function that isn't counted because it calls nothing.
const LEAF_BYTES_MAX: u64 = 4 << 10;

/// Adds stack counting (a budget parameter, its checks, and wrappers) to a module that has passed the load checks.
///
/// # Errors
/// Names what can't be encoded again. Modules that have passed the load checks contain nothing of that kind.
pub fn instrument(wasm: &[u8], shape: &Shape) -> Result<Vec<u8>, String> {
    let entries = if is_counting() { &shape.entries[..] } else { &[] };
    let mut counting =
        Counting { shape, entries, is_counting: is_counting(), next: 0, has_added_globals: false, has_table: false };
    let mut module = Module::new();
    counting.parse_core_module(&mut module, Parser::new(0), wasm).map_err(|error| error.to_string())?;
    Ok(module.finish())
}

thread_local! {
    static COUNTS: Cell<bool> = const { Cell::new(true) };
}

/// Whether modules compiled on this thread get stack counting.
pub fn is_counting() -> bool {
    COUNTS.get()
}

/// Runs `run` without stack counting, to measure its cost and to test its effects.
pub fn without_counting<T>(run: impl FnOnce() -> T) -> T {
    COUNTS.set(false);
    let done = run();
    COUNTS.set(true);
    done
}

/// Returns the size of each function's stack frame, as counted against the stack budget.
pub fn frame_bytes(wasm: &[u8], shape: &Shape) -> Result<Vec<u64>, wasmparser::Error> {
    let mut frames = Vec::new();
    for payload in Parser::new(0).parse_all(wasm) {
        if let Payload::CodeSectionEntry(body) = payload? {
            frames.push(Frame::of(shape, shape.type_of(frames.len() as u32), &body)?.bytes);
        }
    }
    Ok(frames)
}

impl Shape {
    fn type_of(&self, function: u32) -> &FuncType {
        self.function_type(function).expect("the module is valid")
    }
}

/// The size of a function's stack frame, as counted against the stack budget, and whether the function makes calls.
#[derive(Default)]
struct Frame {
    bytes: u64,
    calls: bool,
    calls_indirectly: bool,
}

impl Frame {
    fn of(shape: &Shape, kind: &FuncType, body: &FunctionBody<'_>) -> Result<Self, wasmparser::Error> {
        let mut frame = Self::default();
        let (mut locals, mut values) = (kind.params().len() as u64, 0);
        for group in body.get_locals_reader()? {
            locals += u64::from(group?.0);
        }
        let mut widest_call = 0; // arguments that don't fit into registers are passed on the stack
        for operator in body.get_operators_reader()? {
            let called = match operator? {
                Operator::Call { function_index } => shape.type_of(function_index),
                Operator::CallIndirect { type_index, .. } => {
                    frame.calls_indirectly = true;
                    &shape.types[type_index as usize]
                }
                Operator::Block { blockty } | Operator::Loop { blockty } | Operator::If { blockty } => {
                    values += match blockty {
                        wasmparser::BlockType::FuncType(kind) => {
                            let kind = &shape.types[kind as usize];
                            (kind.params().len() + kind.results().len()) as u64
                        }
                        _ => 1,
                    };
                    continue;
                }
                _ => {
                    values += 1;
                    continue;
                }
            };
            frame.calls = true;
            values += called.results().len() as u64;
            widest_call = widest_call.max((called.params().len() + called.results().len()) as u64);
        }
        frame.bytes = FRAME_BYTES + SLOT_BYTES * (locals + widest_call) + VALUE_BYTES * values;
        Ok(frame)
    }

    fn is_counted(&self) -> bool {
        self.calls || self.bytes > LEAF_BYTES_MAX
    }
}

struct Counting<'a> {
    shape: &'a Shape,
    /// The functions that the host calls. Each gets a wrapper, in this order.
    entries: &'a [u32],
    /// Whether stack counting is added. If not, only the globals [`EXHAUSTED`] and [`BUDGET`] are.
    is_counting: bool,
    /// The index of the function whose body comes next.
    next: u32,
    /// Whether [`EXHAUSTED`] and [`BUDGET`] were added to the globals already.
    has_added_globals: bool,
    has_table: bool,
}

impl Counting<'_> {
    fn add_globals(&mut self, globals: &mut GlobalSection) {
        let kind = GlobalType { val_type: ValType::I32, mutable: true, shared: false };
        globals.global(kind, &ConstExpr::i32_const(0)).global(kind, &ConstExpr::i32_const(BUDGET_BYTES as i32));
        self.has_added_globals = true;
    }

    /// Emits the code that subtracts a frame from the remaining budget, and traps if it is exhausted. `left` is the
    /// local with the remaining budget.
    fn count(&self, function: &mut Function, left: u32, bytes: u64) {
        let bytes = i32::try_from(bytes).expect("the load checks limit the size of a frame");
        function
            .instruction(&Instruction::LocalGet(left))
            .instruction(&Instruction::I32Const(bytes))
            .instruction(&Instruction::I32Sub)
            .instruction(&Instruction::LocalTee(left))
            .instruction(&Instruction::I32Const(0))
            .instruction(&Instruction::I32LtS)
            .instruction(&Instruction::If(BlockType::Empty))
            .instruction(&Instruction::I32Const(1))
            .instruction(&Instruction::GlobalSet(self.shape.globals))
            .instruction(&Instruction::Unreachable)
            .instruction(&Instruction::End);
    }
}

impl Reencode for Counting<'_> {
    type Error = Infallible;

    /// Maps a function's type to the one with the additional parameter. These types follow the module's own.
    fn type_index(&mut self, kind: u32) -> Result<u32, Error<Infallible>> {
        Ok(if self.is_counting { kind + self.shape.types.len() as u32 } else { kind })
    }

    /// Leaves the types of blocks as they are: only functions get the additional parameter.
    fn block_type(&mut self, kind: wasmparser::BlockType) -> Result<BlockType, Error<Infallible>> {
        match kind {
            wasmparser::BlockType::FuncType(kind) => Ok(BlockType::FunctionType(kind)),
            kind => utils::block_type(self, kind),
        }
    }

    fn parse_type_section(
        &mut self,
        types: &mut TypeSection,
        section: wasmparser::TypeSectionReader<'_>,
    ) -> Result<(), Error<Infallible>> {
        utils::parse_type_section(self, types, section)?;
        let counted = if self.is_counting { self.shape.types.clone() } else { Vec::new() };
        for kind in counted {
            let params = kind.params().iter().map(|&kind| self.val_type(kind));
            let params = params.chain([Ok(ValType::I32)]).collect::<Result<Vec<_>, _>>()?;
            let results = kind.results().iter().map(|&kind| self.val_type(kind)).collect::<Result<Vec<_>, _>>()?;
            types.ty().function(params, results);
        }
        Ok(())
    }

    fn parse_function_section(
        &mut self,
        functions: &mut FunctionSection,
        section: wasmparser::FunctionSectionReader<'_>,
    ) -> Result<(), Error<Infallible>> {
        utils::parse_function_section(self, functions, section)?;
        for &entry in self.entries {
            functions.function(self.shape.functions[entry as usize]);
        }
        Ok(())
    }

    fn table_type(&mut self, kind: wasmparser::TableType) -> Result<wasm_encoder::TableType, Error<Infallible>> {
        self.has_table = true;
        utils::table_type(self, kind)
    }

    fn parse_global_section(
        &mut self,
        globals: &mut GlobalSection,
        section: wasmparser::GlobalSectionReader<'_>,
    ) -> Result<(), Error<Infallible>> {
        utils::parse_global_section(self, globals, section)?;
        self.add_globals(globals);
        Ok(())
    }

    /// Adds a global section for [`EXHAUSTED`] and [`BUDGET`] if the module has none.
    fn intersperse_section_hook(
        &mut self,
        module: &mut Module,
        _: Option<SectionId>,
        before: Option<SectionId>,
    ) -> Result<(), Error<Infallible>> {
        if before == Some(SectionId::Export) && !self.has_added_globals {
            let mut globals = GlobalSection::new();
            self.add_globals(&mut globals);
            module.section(&globals);
        }
        Ok(())
    }

    fn parse_export_section(
        &mut self,
        exports: &mut ExportSection,
        section: wasmparser::ExportSectionReader<'_>,
    ) -> Result<(), Error<Infallible>> {
        let mut wrapper = self.shape.functions.len() as u32;
        for export in section {
            let export = export?;
            if export.name == "rsm_pipe" && self.has_table {
                exports.export(TABLE, ExportKind::Table, 0);
            }
            if self.is_counting && load::is_called_by_host(export.name) {
                exports.export(export.name, ExportKind::Func, wrapper);
                // Also export the wrapped function, under a reserved name. `ref.func` can only refer to declared
                // functions, and an export declares its function.
                exports.export(&format!("{RESERVED_PREFIX}entry_{wrapper}"), ExportKind::Func, export.index);
                wrapper += 1;
            } else {
                self.parse_export(exports, export)?;
            }
        }
        exports.export(EXHAUSTED, ExportKind::Global, self.shape.globals);
        exports.export(BUDGET, ExportKind::Global, self.shape.globals + 1);
        Ok(())
    }

    fn parse_code_section(
        &mut self,
        code: &mut CodeSection,
        section: wasmparser::CodeSectionReader<'_>,
    ) -> Result<(), Error<Infallible>> {
        utils::parse_code_section(self, code, section)?;
        for &entry in self.entries {
            let mut wrapper = Function::new([]);
            for param in 0..self.shape.type_of(entry).params().len() {
                wrapper.instruction(&Instruction::LocalGet(param as u32));
            }
            wrapper.instruction(&Instruction::GlobalGet(self.shape.globals + 1)).instruction(&Instruction::Call(entry));
            code.function(wrapper.instruction(&Instruction::End));
        }
        Ok(())
    }

    fn parse_function_body(&mut self, code: &mut CodeSection, body: FunctionBody<'_>) -> Result<(), Error<Infallible>> {
        if !self.is_counting {
            return utils::parse_function_body(self, code, body);
        }
        let kind = self.shape.type_of(self.next);
        self.next += 1;
        let frame = Frame::of(self.shape, kind, &body)?;
        let left = kind.params().len() as u32;
        let moved = |local: u32| if local < left { local } else { local + 1 };

        let mut locals = Vec::new();
        let mut callee = left + 1; // an additional local, after the module's own
        for group in body.get_locals_reader()? {
            let (count, kind) = group?;
            callee += count;
            locals.push((count, self.val_type(kind)?));
        }
        if frame.calls_indirectly {
            locals.push((1, ValType::I32));
        }
        let mut function = Function::new(locals);
        if frame.is_counted() {
            self.count(&mut function, left, frame.bytes);
        }
        for operator in body.get_operators_reader()? {
            let operator = operator?;
            match operator {
                Operator::Call { .. } => {
                    function.instruction(&Instruction::LocalGet(left));
                }
                Operator::CallIndirect { .. } => {
                    function
                        .instruction(&Instruction::LocalSet(callee))
                        .instruction(&Instruction::LocalGet(left))
                        .instruction(&Instruction::LocalGet(callee));
                }
                _ => {}
            }
            function.instruction(&match self.instruction(operator)? {
                Instruction::LocalGet(local) => Instruction::LocalGet(moved(local)),
                Instruction::LocalSet(local) => Instruction::LocalSet(moved(local)),
                Instruction::LocalTee(local) => Instruction::LocalTee(moved(local)),
                other => other,
            });
        }
        code.function(&function);
        Ok(())
    }
}
