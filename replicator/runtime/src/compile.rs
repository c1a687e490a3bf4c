//! Checks, instruments and compiles modules, and keeps the results in a cache.

use std::sync::{Arc, Mutex, PoisonError};

use replicator_module::{
    data, instrument,
    load::{self, LoadError, Shape, hash},
    marking,
    names::FunctionNames,
};
use replicator_types::ModuleHash;
use wasmtime::Module;
use wasmtime_wizer::Wizer;
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    code_store::Compiler,
    engine::{engine, is_system_shortage},
    guest,
    halt::Halt,
    patience::retry_shortage,
    program::{Code, CompiledModule, Program, SharedModule},
};

/// How many unused compiled modules are kept for later use.
const CACHE_ENTRIES_MAX: usize = 8;

static CACHE: Cache = Cache(Mutex::new(Vec::new()));

/// Checks and compiles a module, and reads its description in a separate instance. Call this when a module arrives, but
/// not on the apply thread: it takes about 100 ms for a module of 250 KB, unless only its data is new.
///
/// # Errors
/// [`Halt::ModuleRefused`] if the module can't run on any host. Any other halt is a problem of this host.
pub fn precompile(bytes: &[u8]) -> Result<SharedModule, Halt> {
    find_or_compile(hash(bytes), bytes)
}

/// Like [`precompile`], but verifies that `bytes` have the hash `wanted`. For a cached module, compares only a fast
/// checksum, because SHA-256 takes tens of milliseconds for a large module.
///
/// # Errors
/// [`Halt::ModuleDamaged`] if the bytes have another hash. Also those of [`precompile`].
pub fn prepare(wanted: ModuleHash, bytes: &[u8]) -> Result<SharedModule, Halt> {
    let is_known = CACHE.get(wanted).is_some_and(|cached| cached.checksum == xxh3_128(bytes));
    let found = if is_known { wanted } else { hash(bytes) };
    if found != wanted {
        return Err(Halt::ModuleDamaged { wanted, found });
    }
    find_or_compile(wanted, bytes)
}

/// Checks and compiles a module and reads its description, unless it is in the cache.
///
/// Only [`Halt::ModuleRefused`] is the module's fault. It depends only on the module's bytes.
fn find_or_compile(hash: ModuleHash, bytes: &[u8]) -> Result<SharedModule, Halt> {
    let is_cached = instrument::is_counting();
    if let Some(prepared) = is_cached.then(|| CACHE.get(hash)).flatten() {
        return Ok(prepared);
    }
    // Compile without holding the lock, so that other modules don't have to wait. If two threads compile the same
    // module, one result is dropped.
    let (mut info, shape) = load::check_outline(bytes)?;
    let (without_data, memory) = data::separate(bytes).map_err(LoadError::from)?;
    let (code_hash, names) = (load::hash(&without_data), FunctionNames::of(bytes));
    let code = match is_cached.then(|| CACHE.code(code_hash)).flatten() {
        Some(checked_before) => checked_before,
        None => {
            let compiler = Compiler::installed();
            let (module, excess) = match is_cached.then(|| compiler.load_checked(engine(), code_hash)).flatten() {
                Some(checked_by_another_process) => checked_by_another_process,
                None => {
                    let excess = load::check_functions(bytes, &shape)?;
                    let instrumented = instrumented(&without_data, &shape)?;
                    let module = load_or_compile(&instrumented)?;
                    if is_cached {
                        compiler.record_check(code_hash, &instrumented, excess.as_deref());
                    }
                    (module, excess)
                }
            };
            if let Some(perf_map) = &compiler.perf_map {
                perf_map.add(&module, &names);
            }
            Code { hash: code_hash, module, excess }
        }
    };
    let program = Program { module: code.module.clone(), memory };
    info.excess = info.excess.or_else(|| code.excess.clone());
    guest::describe(&program, &mut info)?;
    let prepared = Arc::new(CompiledModule { hash, checksum: xxh3_128(bytes), code, info, program, names });
    Ok(if is_cached { CACHE.put(prepared) } else { prepared })
}

/// Compiled modules, least recently used first.
struct Cache(Mutex<Vec<Arc<CompiledModule>>>);

impl Cache {
    fn get(&self, hash: ModuleHash) -> Option<Arc<CompiledModule>> {
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let place = cache.iter().position(|prepared| prepared.hash == hash)?;
        let prepared = cache.remove(place);
        cache.push(Arc::clone(&prepared));
        Some(prepared)
    }

    fn code(&self, hash: ModuleHash) -> Option<Code> {
        let cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        cache.iter().map(|prepared| &prepared.code).find(|code| code.hash == hash).cloned()
    }

    /// Adds a module, and evicts the least recently used modules without references. If the module is already cached,
    /// returns the cached copy.
    fn put(&self, prepared: Arc<CompiledModule>) -> Arc<CompiledModule> {
        if let Some(before) = self.get(prepared.hash) {
            return before;
        }
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut unused = cache.iter().filter(|prepared| Arc::strong_count(prepared) == 1).count();
        cache.retain(|prepared| {
            let goes = unused >= CACHE_ENTRIES_MAX && Arc::strong_count(prepared) == 1;
            unused -= usize::from(goes);
            !goes
        });
        cache.push(Arc::clone(&prepared));
        prepared
    }
}

/// Instruments a module that has passed the load checks: exports its globals, and adds stack counting and dirty-page
/// marking.
pub(crate) fn instrumented(bytes: &[u8], shape: &Shape) -> Result<Vec<u8>, Halt> {
    // Export every mutable global as `__wizer_global_N`, so that images can include them.
    let (_, exporting) = Wizer::new().instrument(bytes).map_err(|error| failed(&error))?;
    let counting = instrument::instrument(&exporting, shape).map_err(LoadError::Compile)?;
    Ok(marking::add_marking(&counting).map_err(|error| LoadError::Compile(error.to_string()))?)
}

/// Loads an instrumented module's native code from the process's code store, or compiles and stores it.
fn load_or_compile(instrumented: &[u8]) -> Result<Module, Halt> {
    Compiler::installed().load_or_else(engine(), instrumented, compile)
}

pub(crate) fn compile(instrumented: &[u8]) -> Result<Module, Halt> {
    retry_shortage(|| Module::new(engine(), instrumented), is_system_shortage).map_err(|error| failed(&error))
}

fn failed(error: &wasmtime::Error) -> Halt {
    if is_system_shortage(error) {
        Halt::HostMemory(format!("a module can't be compiled: {error:#}"))
    } else {
        LoadError::Compile(format!("{error:#}")).into()
    }
}

impl CompiledModule {
    /// Returns the module's service description as JSON (`docs/reference/guest-abi.md`). Empty if it has none.
    ///
    /// # Errors
    /// If the module traps, or if this host can't run it now.
    pub fn interface(&self) -> Result<String, Halt> {
        guest::interface(&self.program, &self.info)
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use wasmtime::OutOfMemory;

    use super::*;
    use crate::halt::HostMemoryError;

    fn unique(name: &str, number: usize) -> Vec<u8> {
        let guest = include_str!("../../machine/tests/machine/guest.wat");
        let text = guest.replace("app=hostile version=1", &format!("app={name:.6}{} version=1", number % 10));
        wat::parse_str(text).expect("it is valid")
    }

    #[test]
    fn module_in_use_stays_in_the_cache_and_unused_ones_are_evicted() {
        let prepared = |bytes: &[u8]| prepare(hash(bytes), bytes).expect("it is good");
        let (held, left) = (unique("helder", 0), unique("lefter", 0));
        let (holder, first) = (precompile(&held).expect("it is good"), Arc::downgrade(&prepared(&left)));
        (0..CACHE_ENTRIES_MAX).for_each(|number| drop(prepared(&unique("others", number))));
        assert!(Arc::ptr_eq(&holder, &prepared(&held)), "it was not compiled again");
        assert!(first.upgrade().is_none(), "nobody wanted it any more");
        let newest = unique("others", CACHE_ENTRIES_MAX - 1);
        assert!(Arc::ptr_eq(&prepared(&newest), &prepared(&newest)));
        assert!(matches!(precompile(b"no wasm"), Err(Halt::ModuleRefused(LoadError::Form(_)))));
    }

    /// Returns the test module with a function that no other test's module has. Two tests that compile the same code at
    /// the same time leave two copies of it in the cache.
    fn with_own_code(number: u32) -> String {
        let guest = include_str!("../../machine/tests/machine/guest.wat")
            .trim_end()
            .strip_suffix(')')
            .expect("the module ends");
        format!("{guest}(func (result i32) (i32.const {number})))")
    }

    #[test]
    fn versions_with_different_web_pages_share_their_code() {
        let bytes = wat::parse_str(with_own_code(1)).expect("it is valid");
        let page = |text: &str| [&bytes[..], &[0, 5 + text.len() as u8, 4], b"page", text.as_bytes()].concat();
        let compiled = [page("one"), page("other")].map(|bytes| precompile(&bytes).expect("it is good"));
        assert_ne!(compiled[0].hash, compiled[1].hash);
        let code = compiled.each_ref().map(|compiled| compiled.program.module.text().as_ptr());
        assert_eq!(code[0], code[1], "the code was compiled twice");
    }

    #[test]
    fn versions_with_different_data_and_initial_memory_share_their_code() {
        let guest = with_own_code(2);
        let memory = r#"(memory (export "memory") 2"#;
        assert!(guest.contains(memory));
        let larger = guest.replace(memory, r#"(data (i32.const 150000) "more") (memory (export "memory") 3"#);
        let renamed = guest.replace("app=hostile version=1", "app=stored0 version=1");
        let compiled = [renamed, larger].map(|text| wat::parse_str(text).expect("it is valid"));
        let compiled = compiled.map(|bytes| precompile(&bytes).expect("it is good"));
        let facts = compiled.each_ref().map(|compiled| (compiled.info.word("app"), compiled.info.memory_pages_min));
        assert_eq!(facts, [(Some("stored0"), 2), (Some("hostile"), 3)]);
        assert_eq!(compiled[0].code.hash, compiled[1].code.hash);
        let code = compiled.each_ref().map(|compiled| compiled.program.module.text().as_ptr());
        assert_eq!(code[0], code[1], "the code was compiled twice");
    }

    #[test]
    fn lack_of_system_memory_is_not_a_module_error() {
        let systems = [
            wasmtime::Error::from(OutOfMemory::new(7)).context("compiling"),
            wasmtime::Error::from(HostMemoryError::from(rustix::io::Errno::NOMEM)),
            wasmtime::Error::from(HostMemoryError("the container is full".to_owned())),
            io::Error::from(io::ErrorKind::OutOfMemory).into(),
        ];
        for error in systems {
            assert!(matches!(failed(&error), Halt::HostMemory(_)), "{error:?}");
        }
        assert!(matches!(failed(&wasmtime::Error::msg("too large")), Halt::ModuleRefused(LoadError::Compile(_))));
    }
}
