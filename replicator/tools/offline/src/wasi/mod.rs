//! Links WASI preview 1 into a module, so that the host needs no imports (`docs/reference/guest-abi.md`, "WASI").
//!
//! The implementation of WASI, the *shim*, is written in wasm's text format in the folder `shim`, and committed as
//! `generated/shim.wasm`. A test compares the two, and says how to update the file. Any change of the shim or of the
//! linker changes the hashes of linked modules, but doesn't affect modules that are already deployed.

mod data;
mod link;
mod outline;

use replicator_machine::LoadError;
use wasmparser::{BinaryReaderError, Import, Parser, Payload, TypeRef};

use self::outline::Outline;
use crate::check::{Finding, Report, join_some};

const SHIM: &[u8] = include_bytes!("generated/shim.wasm");
/// The module name in imports of WASI preview 1.
const PREVIEW_1: &str = "wasi_snapshot_preview1";
/// Name of the empty custom section that marks a linked module.
const MARK: &str = "rsm_wasi";
/// Maximum number of imports that an error message lists.
const SHOWN: usize = 8;

/// Why a module with imports can't be linked, and what its author can do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    #[error("it imports {}, which nothing provides: {advice}", join_some(.imports, SHOWN))]
    Unserved { imports: Vec<String>, advice: &'static str },
    #[error(
        "it is a program that runs `_start` and ends, but a module is a library: build Go with -buildmode=c-shared, C \
         with -mexec-model=reactor, and Rust with crate-type = [\"cdylib\"]"
    )]
    Command,
    #[error(transparent)]
    Malformed(#[from] LoadError),
}

impl From<BinaryReaderError> for LinkError {
    fn from(error: BinaryReaderError) -> Self {
        Self::Malformed(error.into())
    }
}

/// Returns `module` with WASI linked in. The output is deterministic. Returns `None` if `module` has no imports, or
/// isn't a core wasm module, which later validation reports.
///
/// # Errors
/// If the module has imports, and can't be linked.
pub fn link(module: &[u8]) -> Result<Option<Vec<u8>>, LinkError> {
    if !outline::has_imports(module) {
        return Ok(None);
    }
    let guest = Outline::of(module)?;
    let shim = Outline::of(SHIM).expect("a test checks the shim");
    let served = find_imports(&guest, &shim)?;
    if guest.exported_function("_start").is_some() && guest.exported_function("_initialize").is_none() {
        return Err(LinkError::Command);
    }
    if guest.memories.is_empty() {
        return Err(LoadError::MissingExport { name: "memory" }.into());
    }
    link::join(&guest, &shim, &served).map(Some)
}

/// Whether the module is a result of [`link`].
pub(crate) fn is_linked(module: &[u8]) -> bool {
    let mut payloads = Parser::new(0).parse_all(module).map_while(Result::ok);
    payloads.any(|payload| matches!(payload, Payload::CustomSection(section) if section.name() == MARK))
}

/// Appends a hint about the usual cause in WASI modules, an in-memory random generator, to failed determinism checks.
pub(crate) fn explain_differences(report: &mut Report) {
    const CAUSE: &str = "Under WASI the usual cause is a random generator in memory, which a swap resets although all \
        replicas stay equal. It orders Go's maps and Rust's HashMap and HashSet: sort the keys, or use BTreeMap. It is \
        also behind Go's math/rand and Rust's rand::rng(): use crypto/rand or getrandom, which read the log";
    for result in &mut report.results {
        if result.finding == Finding::Nondeterministic && ["snapshot", "restore", "layout"].contains(&result.name) {
            result.message = format!("{}. {CAUSE}", result.message);
        }
    }
}

/// Returns the index of the shim's function for each import of the guest.
fn find_imports(guest: &Outline<'_>, shim: &Outline<'_>) -> Result<Vec<u32>, LinkError> {
    let (mut served, mut unserved) = (Vec::new(), Vec::new());
    for import in &guest.imports {
        let name = format!("{}.{}", import.module.escape_debug(), import.name.escape_debug());
        // The shim's other exports are for the linker.
        let is_wasi = import.module == PREVIEW_1 && !import.name.starts_with("rsm_") && !import.name.contains('.');
        let function = shim.exported_function(import.name).filter(|_| is_wasi);
        match (function.and_then(|index| Some((index, shim.type_of(index)?))), import.ty) {
            (Some((index, wanted)), TypeRef::Func(found)) if guest.types.get(found as usize) == Some(wanted) => {
                served.push(index);
            }
            (Some((_, wanted)), _) => unserved.push((import, format!("{name} with another type than {wanted}"))),
            (None, _) => unserved.push((import, name)),
        }
    }
    let Some((first, _)) = unserved.first() else { return Ok(served) };
    let advice = advice(first);
    Err(LinkError::Unserved { imports: unserved.into_iter().map(|(_, name)| name).collect(), advice })
}

fn advice(import: &Import<'_>) -> &'static str {
    match (import.module, import.ty) {
        (_, TypeRef::Memory(_)) | ("wasi", _) => {
            "a module has its own memory and one thread; build it without threads and without --import-memory"
        }
        ("go" | "gojs", _) => "build with GOOS=wasip1 instead of GOOS=js",
        (module, _) if module == "wasi_unstable" || module.starts_with("wasi:") => {
            "only preview 1 of WASI is linked in; build for wasm32-wasip1"
        }
        _ => {
            "a module may import only the functions of WASI preview 1; link the library that defines the others into \
             the module, or remove the code that calls them"
        }
    }
}
