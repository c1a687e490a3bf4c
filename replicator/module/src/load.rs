//! Load checks: decides whether bytes are a valid state-machine module (`docs/reference/guest-abi.md`).
//!
//! The decision depends only on the bytes, so all nodes agree, however long they take to compile. The limits bound the
//! cost of compiling an accepted module. A raised limit keeps its earlier value beside it, as a cluster must refuse
//! what its oldest program refuses ([`ModuleInfo::excess`]).

use replicator_types::ModuleHash;
use ring::digest::{SHA256, digest};
use wasmparser::{
    BinaryReaderError, CompositeInnerType, ExternalKind, FuncType, Parser, Payload, TypeRef, ValType, Validator,
    WasmFeatures,
};

use crate::{description, limits::Limits, rules::Rules};

mod body;
mod functions;

pub use functions::check_functions;

pub const MODULE_BYTES_MAX: usize = 16 << 20;
/// Go has about one function for each KB of code, so [`MODULE_BYTES_MAX`] is its limit.
pub const FUNCTIONS_MAX: usize = 16_000;
/// [`FUNCTIONS_MAX`] without the rule `runs_large_programs`.
const FIRST_FUNCTIONS_MAX: u64 = 10_000;
pub const BODY_BYTES_MAX: usize = 256 << 10;
/// Local variables of one function, without its parameters.
pub const LOCALS_MAX: u32 = 5_000;
/// Values on the operand stack of one function. A function with 20,000 values that are still needed after a call took
/// 12 seconds to compile.
pub const OPERANDS_MAX: u64 = 2_048;
/// Depth of nested blocks. A `switch` has one for each case, and a function in Go one for each call.
pub const NESTING_MAX: usize = 4_096;
/// [`NESTING_MAX`] without the rule `runs_large_programs`.
const FIRST_NESTING_MAX: u64 = 1_024;
pub const BR_TABLE_TARGETS_MAX: u32 = 8_192;
/// Estimated compile cost of one function: the values that its instructions produce and pass, plus each local once for
/// each block that uses it, plus a surcharge for deeply nested blocks.
pub const FUNCTION_VALUES_MAX: u64 = 300_000;
/// The sum of [`FUNCTION_VALUES_MAX`]'s cost over all functions of a module.
pub const MODULE_VALUES_MAX: u64 = 10_000_000;
/// Depth of nested loops.
pub const LOOP_NESTING_MAX: u64 = 100;
/// Locals used in the loops of one function, counted once for each loop. 30,000 take four seconds to compile.
pub const FUNCTION_LOOP_VALUES_MAX: u64 = 20_000;
/// The sum of [`FUNCTION_LOOP_VALUES_MAX`]'s count over all functions of a module.
pub const MODULE_LOOP_VALUES_MAX: u64 = 400_000;
pub const GLOBALS_MAX: usize = 1_000;
pub const EXPORTS_MAX: usize = 1_000;
pub const TYPES_MAX: usize = 10_000;
/// Parameters of one function type, and likewise its results.
pub const ARITY_MAX: usize = 128;
pub const TABLES_MAX: usize = 4;
pub const TABLE_ELEMENTS_MAX: u64 = 100_000;
/// Data segments and element segments together.
pub const SEGMENTS_MAX: usize = 10_000;

pub fn is_called_by_host(name: &str) -> bool {
    FUNCTIONS.iter().any(|function| function.0 == name)
}

/// The prefix of the exports that instrumentation adds. Modules may not use it.
pub const RESERVED_PREFIX: &str = "__wizer_";

const I32: ValType = ValType::I32;
const I64: ValType = ValType::I64;

/// The functions that the host may call: name, parameters, results, and whether every module must export it.
const FUNCTIONS: [(&str, &[ValType], &[ValType], bool); 11] = [
    ("rsm_abi_1", &[], &[], true),
    ("_initialize", &[], &[], false),
    ("rsm_describe", &[], &[I64], true),
    ("rsm_interface", &[], &[I64], false),
    ("rsm_input", &[I32], &[I32], true),
    ("rsm_init", &[I32, I32], &[I32], true),
    ("rsm_apply", &[I32, I32], &[I64], true),
    ("rsm_query", &[I32, I32], &[I64], true),
    ("rsm_snapshot", &[I32], &[I64], true),
    ("rsm_restore", &[I32, I32, I32, I32], &[I32], true),
    ("rsm_panic_buf", &[], &[I32], false),
];

/// The first bytes of a WebAssembly component. In a core module, the version after `\0asm` is 1.
const COMPONENT: &[u8] = b"\0asm\x0d\0\x01\0";

/// Why bytes are refused as a module, and how to correct it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// The bytes are no module, or one that breaks a limit.
    #[error("{0}")]
    Form(String),
    /// The module imports something, but nothing is provided to modules.
    #[error(
        "the module imports {module:?} {name:?}; it must import nothing: build it without JavaScript glue, and let \
         `replicator module build` link WASI into it"
    )]
    Import { module: String, name: String },
    #[error("the module doesn't export {name:?}; see docs/reference/guest-abi.md, or use the statemachine SDK")]
    MissingExport { name: &'static str },
    /// The module can't be instrumented or compiled.
    #[error("the module can't be compiled: {0}")]
    Compile(String),
    /// The module can't be initialised, or can't describe itself.
    #[error("the module failed in {call}: {reason}")]
    Call {
        /// The export that was called.
        call: &'static str,
        reason: String,
    },
}

impl From<BinaryReaderError> for LoadError {
    /// The validator refused the bytes: no module, or one that uses a disabled feature.
    fn from(error: BinaryReaderError) -> Self {
        Self::Form(format!(
            "not a module that can be run: {} (at byte {}); build a core module for wasm32 with at most: mutable globals, saturating \
             conversions, sign extension, multi-value, bulk memory, reference types, extended constants",
            error.message(),
            error.offset()
        ))
    }
}

/// Facts about a module that don't depend on its state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ModuleInfo {
    /// The module's own description, as `key=value` words. Empty after [`check`], which doesn't run the module.
    pub description: String,
    /// The size of the module.
    pub bytes: usize,
    pub functions: usize,
    pub mutable_globals: usize,
    /// The initial size of the memory, in pages of 64 KiB.
    pub memory_pages_min: u64,
    /// Why clusters without the rule `runs_large_programs` can't activate the module, if it exceeds one of their limits.
    pub excess: Option<String>,
}

impl ModuleInfo {
    /// Returns the value of the word `key=value` in the description.
    #[must_use]
    pub fn word(&self, key: &str) -> Option<&str> {
        description::word(&self.description, key)
    }

    /// Whether the module wants to be called at each tick (the word `ticks=1`).
    #[must_use]
    pub fn wants_ticks(&self) -> bool {
        self.word("ticks") == Some("1")
    }

    /// Whether the module runs each timer in a call of its own, and may begin fetches (the word `timers=1`).
    #[must_use]
    pub fn wants_timers(&self) -> bool {
        self.word("timers") == Some("1")
    }

    /// Whether the module wants a user field in its input (the word `users=1`).
    #[must_use]
    pub fn wants_users(&self) -> bool {
        self.word("users") == Some("1")
    }

    /// Whether the module accepts requests without a session (the word `sessionless=1`).
    #[must_use]
    pub fn is_sessionless(&self) -> bool {
        self.word("sessionless") == Some("1")
    }

    /// Checks that the module's initial memory is within `limits`.
    ///
    /// # Errors
    /// If it is larger.
    pub fn fits(&self, limits: &Limits) -> Result<(), LoadError> {
        at_most_pages(self.memory_pages_min, limits.memory_pages.into())
    }

    /// Checks that a cluster at a feature `level` may activate the module.
    ///
    /// A genesis entry needs no such check: a program that refuses its module halts, and so has no other result.
    pub fn check_level(&self, level: u8) -> Result<(), LoadError> {
        let Some(excess) = self.excess.as_ref().filter(|_| !Rules::at(level).runs_large_programs) else {
            return Ok(());
        };
        let needed = Rules::level_of(|rules| rules.runs_large_programs);
        Err(LoadError::Form(format!(
            "it needs feature level {needed}, so finish the upgrade of all nodes first. At level {level}, {excess}"
        )))
    }
}

/// The enabled wasm features. All others are off, whatever the defaults of wasmparser and wasmtime are.
pub const fn features() -> WasmFeatures {
    WasmFeatures::MUTABLE_GLOBAL
        .union(WasmFeatures::SATURATING_FLOAT_TO_INT)
        .union(WasmFeatures::SIGN_EXTENSION)
        .union(WasmFeatures::MULTI_VALUE)
        .union(WasmFeatures::BULK_MEMORY)
        .union(WasmFeatures::REFERENCE_TYPES)
        .union(WasmFeatures::FLOATS)
        .union(WasmFeatures::EXTENDED_CONST)
}

/// The exports that every module must have.
pub fn required_exports() -> impl Iterator<Item = &'static str> {
    let functions = FUNCTIONS.iter().filter(|(.., required)| *required);
    std::iter::once("memory").chain(functions.map(|(name, ..)| *name))
}

/// Checks `bytes` without compiling or running them.
///
/// # Errors
/// The first reason to refuse them.
pub fn check(bytes: &[u8]) -> Result<ModuleInfo, LoadError> {
    examine(bytes).map(|(info, _)| info)
}

/// Like [`check`], but also returns what instrumentation needs.
pub fn examine(bytes: &[u8]) -> Result<(ModuleInfo, Shape), LoadError> {
    let (mut info, shape) = check_outline(bytes)?;
    info.excess = info.excess.or(check_functions(bytes, &shape)?);
    Ok((info, shape))
}

/// Checks everything except the bodies of functions, which take nearly all the time ([`check_functions`]).
pub fn check_outline(bytes: &[u8]) -> Result<(ModuleInfo, Shape), LoadError> {
    if bytes.len() > MODULE_BYTES_MAX {
        return Err(LoadError::Form(format!(
            "the module has {} bytes, at most {MODULE_BYTES_MAX} are taken; strip it, and build it for size",
            bytes.len()
        )));
    }
    if bytes.starts_with(COMPONENT) {
        let message = "it is a component, and no core module: build for wasm32-unknown-unknown or wasm32-wasip1, not wasm32-wasip2";
        return Err(LoadError::Form(message.to_owned()));
    }
    if !bytes.starts_with(b"\0asm") {
        return Err(LoadError::Form("it is no wasm module: its first bytes are not those of one".to_owned()));
    }
    // Checks with specific messages run before the validator: "it imports fd_write" helps more than a validation error.
    let mut checks = ModuleChecks::default();
    for payload in Parser::new(0).parse_all(bytes) {
        checks.payload(payload?)?;
    }
    let mut validator = Validator::new_with_features(features());
    for payload in Parser::new(0).parse_all(bytes) {
        validator.payload(&payload?)?;
    }
    checks.finish(bytes.len())
}

#[derive(Default)]
pub struct Shape {
    pub types: Vec<FuncType>,
    /// The type index of each function. Modules import nothing, so a function's index is its place in this list.
    pub functions: Vec<u32>,
    pub globals: u32,
    /// The functions that the host calls, in the order of their exports.
    pub entries: Vec<u32>,
}

impl Shape {
    pub fn function_type(&self, index: u32) -> Option<&FuncType> {
        self.type_at(*self.functions.get(index as usize)?)
    }

    fn type_at(&self, index: u32) -> Option<&FuncType> {
        self.types.get(index as usize)
    }
}

/// What the load checks have collected so far.
#[derive(Default)]
struct ModuleChecks {
    shape: Shape,
    memories: Vec<u64>,
    mutable_globals: usize,
    /// The exports found so far that the host needs or calls.
    exported: Vec<&'static str>,
}

impl ModuleChecks {
    fn payload(&mut self, payload: Payload<'_>) -> Result<(), LoadError> {
        match payload {
            Payload::TypeSection(section) => {
                at_most("types", section.count().into(), TYPES_MAX as u64)?;
                for group in section {
                    for kind in group?.into_types() {
                        let CompositeInnerType::Func(function) = kind.composite_type.inner else {
                            // A placeholder that keeps the indexes right: the validator refuses this type.
                            self.shape.types.push(FuncType::new([], []));
                            continue;
                        };
                        at_most("parameters of a type", function.params().len() as u64, ARITY_MAX as u64)?;
                        at_most("results of a type", function.results().len() as u64, ARITY_MAX as u64)?;
                        self.shape.types.push(function);
                    }
                }
            }
            Payload::ImportSection(section) => {
                if let Some(import) = section.into_imports().next() {
                    let import = import?;
                    debug_assert!(!matches!(import.ty, TypeRef::Tag(_)));
                    return Err(LoadError::Import { module: import.module.to_owned(), name: import.name.to_owned() });
                }
            }
            Payload::FunctionSection(section) => {
                at_most("functions", section.count().into(), FUNCTIONS_MAX as u64)?;
                self.shape.functions = section.into_iter().collect::<Result<_, _>>()?;
            }
            Payload::TableSection(section) => {
                at_most("tables", section.count().into(), TABLES_MAX as u64)?;
                for table in section {
                    at_most("elements in a table", table?.ty.initial, TABLE_ELEMENTS_MAX)?;
                }
            }
            Payload::MemorySection(section) => {
                for memory in section {
                    self.memories.push(memory?.initial);
                }
            }
            Payload::GlobalSection(section) => {
                self.shape.globals = section.count();
                at_most("globals", self.shape.globals.into(), GLOBALS_MAX as u64)?;
                for (index, global) in section.into_iter().enumerate() {
                    let kind = global?.ty;
                    if kind.mutable && !matches!(kind.content_type, I32 | I64 | ValType::F32 | ValType::F64) {
                        return Err(LoadError::Form(format!(
                            "global {index} is mutable and no number; only i32, i64, f32 and f64 can be copied"
                        )));
                    }
                    self.mutable_globals += usize::from(kind.mutable);
                }
            }
            Payload::ExportSection(section) => {
                at_most("exports", section.count().into(), EXPORTS_MAX as u64)?;
                for export in section {
                    let export = export?;
                    self.export(export.name, export.kind, export.index)?;
                }
            }
            Payload::StartSection { .. } => {
                let message = "the module has a start function; export it as `_initialize` instead";
                return Err(LoadError::Form(message.to_owned()));
            }
            Payload::DataSection(section) => at_most("data segments", section.count().into(), SEGMENTS_MAX as u64)?,
            Payload::ElementSection(section) => {
                at_most("element segments", section.count().into(), SEGMENTS_MAX as u64)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks one export. Types, functions and memories come earlier in a module, so they are known here.
    fn export(&mut self, name: &str, kind: ExternalKind, index: u32) -> Result<(), LoadError> {
        if name.starts_with(RESERVED_PREFIX) {
            return Err(LoadError::Form(format!(
                "the export {name:?} begins with {RESERVED_PREFIX:?}, which is reserved; rename it"
            )));
        }
        if name == "memory" {
            if kind != ExternalKind::Memory {
                return Err(LoadError::Form(r#"the export "memory" must be the module's memory"#.to_owned()));
            }
            self.exported.push("memory");
        }
        if let Some(&(name, params, results, _)) = FUNCTIONS.iter().find(|function| function.0 == name) {
            let kind = (kind == ExternalKind::Func).then(|| self.shape.function_type(index)).flatten();
            if kind.is_none_or(|kind| kind.params() != params || kind.results() != results) {
                let message = format!("the export {name:?} must be a function {params:?} -> {results:?}");
                return Err(LoadError::Form(message));
            }
            self.exported.push(name);
            self.shape.entries.push(index);
        }
        Ok(())
    }

    fn finish(self, bytes: usize) -> Result<(ModuleInfo, Shape), LoadError> {
        let [memory_pages_min] = self.memories[..] else {
            let count = self.memories.len();
            let message = format!("the module has {count} memories; it must have one, exported as `memory`");
            return Err(LoadError::Form(message));
        };
        if let Some(name) = required_exports().find(|name| !self.exported.contains(name)) {
            return Err(LoadError::MissingExport { name });
        }
        at_most_pages(memory_pages_min, 65_535)?;
        let (functions, mutable_globals) = (self.shape.functions.len(), self.mutable_globals);
        let excess = at_most("functions", functions as u64, FIRST_FUNCTIONS_MAX).err().map(|error| error.to_string());
        let info =
            ModuleInfo { description: String::new(), bytes, functions, mutable_globals, memory_pages_min, excess };
        Ok((info, self.shape))
    }
}

fn at_most(what: &str, found: u64, max: u64) -> Result<(), LoadError> {
    if found <= max { Ok(()) } else { Err(LoadError::Form(too_many(what, found, max, "it"))) }
}

/// Words the refusal of a module that exceeds a limit. `part` is what its author has to change.
fn too_many(what: &str, found: u64, max: u64, part: &str) -> String {
    format!("the module has {found} {what}, at most {max} are taken; split or simplify {part}")
}

fn at_most_pages(pages: u64, max: u64) -> Result<(), LoadError> {
    if pages <= max {
        return Ok(());
    }
    Err(LoadError::Form(format!(
        "the module's memory begins with {pages} pages, the limit is {max}; raise memory_pages with `--memory-pages` of \
         `replicator limits` or `replicator init`"
    )))
}

/// Returns the SHA-256 of a module.
pub fn hash(bytes: &[u8]) -> ModuleHash {
    // Without the processor's instructions for SHA, ring is faster than sha2.
    ModuleHash(digest(&SHA256, bytes).as_ref().try_into().expect("SHA-256 has 32 bytes"))
}
