//! Measures the body of one function, and estimates the cost of compiling it.

use std::{collections::HashSet, mem};

use wasmparser::{BinaryReaderError, BlockType, FuncType, FunctionBody, Operator};

use super::{FIRST_NESTING_MAX, Shape};

/// Compile time can grow quadratically with nesting depth. So a block costs an extra
/// `(depth - FIRST_NESTING_MAX) / LEVELS_PER_VALUE` values, if that is positive.
const LEVELS_PER_VALUE: u64 = 32;

/// The measurements of one function that the load checks limit.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Sizes {
    pub(super) locals: u64,
    /// The greatest depth of nested blocks.
    pub(super) nesting: u64,
    /// The greatest depth of nested loops.
    pub(super) loop_nesting: u64,
    /// Number of targets of the largest `br_table`.
    pub(super) targets: u64,
    /// Estimated compile cost, as defined at [`super::FUNCTION_VALUES_MAX`].
    pub(super) values: u64,
    /// Number of (loop, local used in that loop) pairs, which `values` includes. Compile time is quadratic in it.
    pub(super) loop_values: u64,
    /// Name and byte offset of the first forbidden instruction.
    pub(super) refused: Option<(&'static str, usize)>,
}

/// Measures a function body, which needn't have been validated. Byte size alone doesn't bound the compile cost: a short
/// branch can pass 128 values, and a local can be live in a hundred nested loops.
pub(super) fn measure(module: &Shape, body: &FunctionBody<'_>) -> Result<Sizes, BinaryReaderError> {
    let mut locals = 0;
    for group in body.get_locals_reader()? {
        locals += u64::from(group?.0);
    }
    let mut sizes = Sizes { locals, values: locals, ..Sizes::default() };
    let mut blocks = Blocks::default();
    let mut operators = body.get_operators_reader()?;
    while !operators.eof() {
        let (operator, offset) = operators.read_with_offset()?;
        sizes.refused = sizes.refused.or_else(|| Some((refused_instruction(&operator)?, offset)));
        sizes.values += 1 + match operator {
            Operator::Block { blockty } | Operator::Loop { blockty } | Operator::If { blockty } => {
                let (params, results) = module.block_arity(blockty);
                let is_loop = matches!(operator, Operator::Loop { .. });
                blocks.open(is_loop, if is_loop { params } else { results });
                sizes.nesting = sizes.nesting.max(blocks.open.len() as u64);
                sizes.loop_nesting = sizes.loop_nesting.max(blocks.loops);
                params + results + (blocks.open.len() as u64).saturating_sub(FIRST_NESTING_MAX) / LEVELS_PER_VALUE
            }
            Operator::End => {
                let (joined, in_loop) = blocks.close();
                sizes.loop_values += in_loop;
                joined
            }
            Operator::LocalGet { local_index }
            | Operator::LocalSet { local_index }
            | Operator::LocalTee { local_index } => {
                blocks.uses(local_index);
                0
            }
            Operator::Br { relative_depth } | Operator::BrIf { relative_depth } => blocks.passed_to(relative_depth),
            Operator::BrTable { targets } => {
                sizes.targets = sizes.targets.max(targets.len().into());
                let mut passed = blocks.passed_to(targets.default());
                for target in targets.targets() {
                    passed += 1 + blocks.passed_to(target?);
                }
                passed
            }
            Operator::Call { function_index } => arity(module.function_type(function_index)),
            Operator::CallIndirect { type_index, .. } => arity(module.type_at(type_index)),
            _ => 0,
        };
    }
    Ok(sizes)
}

/// Returns the name of `operator` if it is forbidden. These instructions mutate tables or segments, which images (state
/// machine snapshots) don't capture.
const fn refused_instruction(operator: &Operator<'_>) -> Option<&'static str> {
    Some(match operator {
        Operator::TableSet { .. } => "table.set",
        Operator::TableGrow { .. } => "table.grow",
        Operator::TableFill { .. } => "table.fill",
        Operator::TableCopy { .. } => "table.copy",
        Operator::TableInit { .. } => "table.init",
        Operator::ElemDrop { .. } => "elem.drop",
        Operator::DataDrop { .. } => "data.drop",
        _ => return None,
    })
}

fn arity(kind: Option<&FuncType>) -> u64 {
    kind.map_or(0, |kind| (kind.params().len() + kind.results().len()) as u64)
}

#[derive(Default)]
struct Blocks {
    open: Vec<Block>,
    loops: u64,
}

struct Block {
    is_loop: bool,
    /// The number of values that a branch to this block passes.
    label: u64,
    /// The locals used in this block or its closed inner blocks. Each may need an SSA phi value where control flow
    /// merges.
    locals: HashSet<u32>,
}

impl Blocks {
    fn open(&mut self, is_loop: bool, label: u64) {
        self.open.push(Block { is_loop, label, locals: HashSet::new() });
        self.loops += u64::from(is_loop);
    }

    /// Closes the innermost block. Returns `(n, n)` for a loop and `(n, 0)` for another block, where `n` is the number
    /// of locals used in it. Returns `(0, 0)` for the function body's final `end`.
    fn close(&mut self) -> (u64, u64) {
        let Some(mut closed) = self.open.pop() else { return (0, 0) };
        let joined = closed.locals.len() as u64;
        self.loops -= u64::from(closed.is_loop);
        if let Some(around) = self.open.last_mut() {
            if around.locals.len() < closed.locals.len() {
                // Merge the smaller set into the larger, to avoid quadratic time.
                mem::swap(&mut around.locals, &mut closed.locals);
            }
            around.locals.extend(closed.locals);
        }
        (joined, if closed.is_loop { joined } else { 0 })
    }

    fn uses(&mut self, local: u32) {
        if let Some(block) = self.open.last_mut() {
            block.locals.insert(local);
        }
    }

    fn passed_to(&self, depth: u32) -> u64 {
        let place = self.open.len().checked_sub(1 + depth as usize);
        place.map_or(0, |place| self.open[place].label)
    }
}

impl Shape {
    /// Returns a block's numbers of parameters and results.
    fn block_arity(&self, kind: BlockType) -> (u64, u64) {
        match kind {
            BlockType::Empty => (0, 0),
            BlockType::Type(_) => (0, 1),
            BlockType::FuncType(kind) => {
                self.type_at(kind).map_or((0, 0), |kind| (kind.params().len() as u64, kind.results().len() as u64))
            }
        }
    }
}
