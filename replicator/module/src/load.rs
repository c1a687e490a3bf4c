//! Load checks: static validation of a state machine module against the guest ABI (`docs/reference/guest-abi.md`).
//!
//! The verdict depends only on the module's bytes, never on a compile timeout, so all nodes agree. Size limits bound
//! the compile time instead. A limit that was raised keeps its old value as a `FIRST_*` constant, because a
//! mixed-version cluster must reject whatever its oldest binary rejects ([`ModuleInfo::excess`]).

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
/// Maximum number of functions. Go emits about one per KB of code, so Go modules reach [`MODULE_BYTES_MAX`] at about
/// the same size.
pub const FUNCTIONS_MAX: usize = 16_000;
/// [`FUNCTIONS_MAX`] at feature levels without [`Rules::runs_large_programs`].
const FIRST_FUNCTIONS_MAX: u64 = 10_000;
pub const BODY_BYTES_MAX: usize = 256 << 10;
/// Maximum number of locals in a function, excluding parameters.
pub const LOCALS_MAX: u32 = 5_000;
/// Maximum height of a function's operand stack. A function with 20,000 values live across a call takes 12 seconds to
/// compile.
pub const OPERANDS_MAX: u64 = 2_048;
/// Maximum block nesting depth. A `switch` nests one block per case, and a Go function one per call.
pub const NESTING_MAX: usize = 4_096;
/// [`NESTING_MAX`] at feature levels without [`Rules::runs_large_programs`].
const FIRST_NESTING_MAX: u64 = 1_024;
pub const BR_TABLE_TARGETS_MAX: u32 = 8_192;
/// Maximum estimated compile cost of a function, in values: one per instruction, plus the values that calls, blocks and
/// branches pass, plus each local once per block that uses it, plus a surcharge for deep nesting.
pub const FUNCTION_VALUES_MAX: u64 = 300_000;
/// Maximum compile cost of all functions together, counted as for [`FUNCTION_VALUES_MAX`].
pub const MODULE_VALUES_MAX: u64 = 10_000_000;
/// Maximum loop nesting depth.
pub const LOOP_NESTING_MAX: u64 = 100;
/// Maximum number of (loop, local used in that loop) pairs in a function. 30,000 take four seconds to compile.
pub const FUNCTION_LOOP_VALUES_MAX: u64 = 20_000;
/// Maximum number of (loop, local used in that loop) pairs in all functions together.
pub const MODULE_LOOP_VALUES_MAX: u64 = 400_000;
pub const GLOBALS_MAX: usize = 1_000;
pub const EXPORTS_MAX: usize = 1_000;
pub const TYPES_MAX: usize = 10_000;
/// Maximum number of parameters of a function type, and separately of results.
pub const ARITY_MAX: usize = 128;
pub const TABLES_MAX: usize = 4;
pub const TABLE_ELEMENTS_MAX: u64 = 100_000;
/// Maximum number of data segments, and separately of element segments.
pub const SEGMENTS_MAX: usize = 10_000;

/// Ends the errors about a module's size, which a debug build of a small service can exceed.
pub const DEBUG_ADVICE: &str = "If it is a debug build, use `cargo build --release` instead";

pub fn is_called_by_host(name: &str) -> bool {
    FUNCTIONS.iter().any(|function| function.0 == name)
}

/// The prefix of the exports that instrumentation adds. Modules may not use it.
pub const RESERVED_PREFIX: &str = "__wizer_";

const I32: ValType = ValType::I32;
const I64: ValType = ValType::I64;

/// The exported functions whose signatures are checked at load, as `(name, parameters, results, is_required)`. The
/// host also calls optional exports that aren't listed, and so get no instrumentation wrapper: `rsm_plan`, `rsm_where`,
/// `rsm_show`, `rsm_pipe`, `rsm_write_state` and `rsm_read_state`.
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

/// Why a module was rejected. The messages tell the author how to fix it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// The bytes aren't a valid module, or the module violates a limit or the guest ABI.
    #[error("{0}")]
    Form(String),
    /// The module has an import, but the host provides none.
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
    /// The module failed while initializing or describing itself.
    #[error("the module failed in {call}: {reason}")]
    Call {
        /// Name of the export that failed.
        call: &'static str,
        reason: String,
    },
}

impl From<BinaryReaderError> for LoadError {
    /// Wraps a parse or validation error: the module is malformed, or uses a disabled wasm feature.
    fn from(error: BinaryReaderError) -> Self {
        Self::Form(format!(
            "not a module that can be run: {} (at byte {}); build a core module for wasm32 with at most: mutable globals, saturating \
             conversions, sign extension, multi-value, bulk memory, reference types, extended constants",
            error.message(),
            error.offset()
        ))
    }
}

/// Static properties of a module.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ModuleInfo {
    /// The module's own description, as `key=value` words. Empty after [`check`], which doesn't run the module.
    pub description: String,
    /// Size of the wasm binary.
    pub bytes: usize,
    pub functions: usize,
    pub mutable_globals: usize,
    /// The initial size of the memory, in pages of 64 KiB.
    pub memory_pages_min: u64,
    /// Error text for the first limit that the module exceeds at feature levels without [`Rules::runs_large_programs`].
    /// `None` if the module is within the limits of every level.
    pub excess: Option<String>,
}

impl ModuleInfo {
    /// Returns the value of the word `key=value` in the description.
    #[must_use]
    pub fn word(&self, key: &str) -> Option<&str> {
        description::word(&self.description, key)
    }

    /// True if the module asks to be called at each tick (`ticks=1` in its description).
    #[must_use]
    pub fn wants_ticks(&self) -> bool {
        self.word("ticks") == Some("1")
    }

    /// True if the module runs each timer in a separate call, and may start fetches (`timers=1` in its description).
    #[must_use]
    pub fn wants_timers(&self) -> bool {
        self.word("timers") == Some("1")
    }

    /// True if the module expects the caller's user name in its input (`users=1` in its description).
    #[must_use]
    pub fn wants_users(&self) -> bool {
        self.word("users") == Some("1")
    }

    /// True if the module accepts requests without a session (`sessionless=1` in its description).
    #[must_use]
    pub fn is_sessionless(&self) -> bool {
        self.word("sessionless") == Some("1")
    }

    /// Checks that the module's initial memory is within `limits`.
    ///
    /// # Errors
    /// If the initial memory exceeds `limits.memory_pages`.
    pub fn fits(&self, limits: &Limits) -> Result<(), LoadError> {
        at_most_pages(self.memory_pages_min, limits.memory_pages.into())
    }

    /// Checks that a cluster at a feature `level` may activate the module.
    ///
    /// A genesis entry needs no such check: a binary that rejects the first module halts, and so can't diverge.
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

/// Returns the names of the exports that every module must have.
pub fn required_exports() -> impl Iterator<Item = &'static str> {
    let functions = FUNCTIONS.iter().filter(|(.., required)| *required);
    std::iter::once("memory").chain(functions.map(|(name, ..)| *name))
}

/// Runs all load checks on `bytes`, without compiling or running the module.
///
/// # Errors
/// The first violation found.
pub fn check(bytes: &[u8]) -> Result<ModuleInfo, LoadError> {
    examine(bytes).map(|(info, _)| info)
}

/// Like [`check`], but also returns the [`Shape`] that instrumentation needs.
pub fn examine(bytes: &[u8]) -> Result<(ModuleInfo, Shape), LoadError> {
    let (mut info, shape) = check_outline(bytes)?;
    info.excess = info.excess.or(check_functions(bytes, &shape)?);
    Ok((info, shape))
}

/// Runs all load checks except those on function bodies ([`check_functions`]), which take nearly all the time.
pub fn check_outline(bytes: &[u8]) -> Result<(ModuleInfo, Shape), LoadError> {
    if bytes.len() > MODULE_BYTES_MAX {
        return Err(LoadError::Form(format!(
            "the module has {} bytes, at most {MODULE_BYTES_MAX} are taken; use fewer packages, or strip it. {DEBUG_ADVICE}",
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
    // Run our own checks before the validator, because their messages are more helpful, such as "imports fd_write".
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

/// The types, function signatures and entry points of a module, as collected by the load checks.
#[derive(Default)]
pub struct Shape {
    pub types: Vec<FuncType>,
    /// Type index of each function, by function index. Modules have no imports that would shift the indexes.
    pub functions: Vec<u32>,
    pub globals: u32,
    /// Indexes of the exported functions for which [`is_called_by_host`] is true, in export order.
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

/// State of the load checks during their pass over a module's sections.
#[derive(Default)]
struct ModuleChecks {
    shape: Shape,
    memories: Vec<u64>,
    mutable_globals: usize,
    /// Names of the ABI exports seen so far.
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
                            // Push a placeholder to keep the type indexes aligned. The validator rejects this type
                            // later.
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

    /// Checks one export. The type and function sections precede the exports, so `self.shape` already has the
    /// signatures.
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

/// Formats the error for a module that exceeds a limit. `part` names what the author must simplify.
fn too_many(what: &str, found: u64, max: u64, part: &str) -> String {
    format!("the module has {found} {what}, at most {max} are taken; split or simplify {part}. {DEBUG_ADVICE}")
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
    // On CPUs without SHA instructions, `ring` is faster than `sha2`.
    ModuleHash(digest(&SHA256, bytes).as_ref().try_into().expect("SHA-256 has 32 bytes"))
}
