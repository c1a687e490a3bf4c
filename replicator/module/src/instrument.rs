//! Deterministic stack limit: instruments a module so that deep recursion traps at the same call on every node
//! (`docs/internals/decisions.md`).
//!
//! Each function gets an extra last parameter: the remaining stack budget in bytes. On entry the function subtracts its
//! frame size, traps if the result is negative, and passes the result to its callees. So nothing needs restoring after
//! a return or a trap, images store nothing, and the module's own code can't access the value. The host calls wrappers,
//! which pass in the full budget. They read it from a global, because it depends on the feature level
//! (`runtime/src/stack.rs`).
//!
//! **The counted frame size** depends only on the module's bytes: about what a good compiler needs for the locals, plus
//! a little per value produced, for the operand stack. The native stack is normally [`NATIVE_BYTES_MAX`] times the
//! budget, enough even if every value gets its own spill slot, so the budget runs out first. If the native stack does
//! overflow, as it can on a host with little memory, the node halts (`Halt::NativeStack`). Small leaf functions aren't
//! checked: the native stack has spare space for one such frame.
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

/// Worst-case native stack bytes per counted byte: a value counts as `VALUE_BYTES`, but may need `SLOT_BYTES`.
pub const NATIVE_BYTES_MAX: u32 = (SLOT_BYTES / VALUE_BYTES) as u32;

/// Extra native stack for the frames that the budget doesn't cover: the wrapper, and the innermost function. That
/// function is either an unchecked leaf, or has already allocated its frame when its budget check fails.
pub const UNCOUNTED_BYTES: u64 = (64 << 10) + NATIVE_BYTES_MAX as u64 * FRAME_BYTES_MAX;

/// The largest counted size of a frame that the load checks allow.
const FRAME_BYTES_MAX: u64 =
    FRAME_BYTES + SLOT_BYTES * (LOCALS_MAX as u64 + 3 * ARITY_MAX as u64) + VALUE_BYTES * FUNCTION_VALUES_MAX;

/// Export name of the global from which the wrappers read the stack budget. Reading it costs as much fuel as a
/// constant.
pub const BUDGET: &str = "__wizer_budget";

/// Export name of the global that is set to 1 when a call exhausts the stack budget. It lets the host tell a stack
/// overflow from other `unreachable` traps.
pub const EXHAUSTED: &str = "__wizer_exhausted";

/// Export name of table 0, added if the module exports `rsm_pipe`. The host installs its function for streaming state
/// (the *pipe*) in this table.
pub const TABLE: &str = "__wizer_table";

/// Counted fixed overhead of a frame: return address, frame pointer, and the wasm engine's own data.
const FRAME_BYTES: u64 = 128;

/// Counted size of a parameter, a local, or an argument of a call: the largest register that may have to be spilled.
const SLOT_BYTES: u64 = 16;

/// Counted size of a value that an instruction produces. It is small, because real code has few values live at once.
const VALUE_BYTES: u64 = 2;

/// Leaf functions whose counted frame is at most this size get no budget check.
const LEAF_BYTES_MAX: u64 = 4 << 10;

/// Adds stack counting (a budget parameter, its checks, and wrappers) to a module that has passed the load checks.
///
/// # Errors
/// If the module can't be re-encoded, which doesn't happen after the load checks.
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

/// True if modules instrumented on this thread get stack counting, as they do outside [`without_counting`].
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
    /// The functions that the host calls. Each gets a wrapper, appended to the module's functions in this order.
    entries: &'a [u32],
    /// If false, function bodies and types stay unchanged, and only globals and exports are added.
    is_counting: bool,
    /// The index of the function whose body comes next.
    next: u32,
    /// True once the globals [`EXHAUSTED`] and [`BUDGET`] have been emitted.
    has_added_globals: bool,
    has_table: bool,
}

impl Counting<'_> {
    fn add_globals(&mut self, globals: &mut GlobalSection) {
        let kind = GlobalType { val_type: ValType::I32, mutable: true, shared: false };
        globals.global(kind, &ConstExpr::i32_const(0)).global(kind, &ConstExpr::i32_const(BUDGET_BYTES as i32));
        self.has_added_globals = true;
    }

    /// Emits the prologue that subtracts `bytes` from the remaining budget in local `left`, and traps if the result is
    /// negative.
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

    /// Maps a function type to its copy with the budget parameter. The copies follow the module's own types.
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
        // The budget parameter takes local index `left`, which shifts the declared locals up by one.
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
