//! The wasm engine: one per process, with exactly the settings of `docs/reference/guest-abi.md`, and its cache of compiled
//! modules.
//!
//! Whatever can change a result (fuel, features, NaN bits, instrumentation) is in [`engine_fingerprint`], which the
//! genesis entry logs. The host's CPU flags are not: they change the code, never the results.

use std::{
    any::Any,
    io,
    sync::{Arc, LazyLock, Mutex, PoisonError},
    thread,
};

use replicator_types::ModuleHash;
use sha2::{Digest as _, Sha256};
use wasmtime::{Config, Engine, Module, OptLevel, OutOfMemory, RegallocAlgorithm, Strategy, WasmFeatures};
use wasmtime_wizer::Wizer;

use crate::{
    code_store::Compiler,
    guest,
    halt::Halt,
    instrument,
    load::{self, LoadError, ModuleInfo, Shape},
    marking,
    memory::{HostMemoryCreator, HostMemoryError},
    patience::retry_shortage,
};

/// Stack space for wasm: more than the frames of a call can use within the budget of [`instrument`].
const WASM_STACK_BYTES: usize =
    instrument::NATIVE_BYTES_MAX as usize * instrument::BUDGET_BYTES as usize + instrument::UNCOUNTED_BYTES as usize;

/// Minimum stack size of a thread that calls a [`crate::Machine`]: the space for wasm and for the host. Only pages in
/// use take up memory.
pub const APPLY_STACK_BYTES_MIN: usize = WASM_STACK_BYTES + (1 << 20);

/// Version of the load checks, the instrumentation and the constants for guest calls. Raise it whenever one of these
/// changes in a way that can affect results. wasmtime's version and features are recorded separately.
const INSTRUMENTATION: u32 = 2;

/// How many unused compiled modules are kept for later use.
const CACHE_ENTRIES_MAX: usize = 8;

/// The oldest wasmtime version whose results equal those of the linked one, including fuel. So clusters that started
/// with it need no upgrade of their engine (`docs/internals/decisions.md`).
const WASMTIME_VERSION: &str = "48.0.8";

/// Identifies everything about the wasm engine that can affect results. It must be equal on all nodes of a cluster
/// (safety rule 19).
///
/// It contains the version of wasmtime, the enabled features, the stack size of a call, and the version of our
/// instrumentation. CPU features don't matter.
#[must_use]
pub fn engine_fingerprint() -> String {
    let features: Vec<&str> = load::features().iter_names().map(|(name, _)| name).collect();
    let features = features.join("+").to_lowercase();
    let stack = instrument::BUDGET_BYTES;
    format!("wasmtime-{WASMTIME_VERSION} features={features} stack={stack} instr={INSTRUMENTATION}")
}

/// Returns the SHA-256 of a module.
pub(crate) fn hash(bytes: &[u8]) -> ModuleHash {
    ModuleHash(Sha256::digest(bytes).into())
}

/// A compiled module. While a reference exists, the genesis or activation of this module doesn't compile anything on
/// the apply thread.
///
/// Without a reference, the module stays in the cache until eight other unused ones were needed more recently.
pub type SharedModule = Arc<CompiledModule>;

/// A module that was checked, instrumented and compiled.
#[derive(Debug)]
pub struct CompiledModule {
    pub(crate) hash: ModuleHash,
    /// The hash of the instrumented module, which has no custom sections. So versions of a module that differ only in
    /// their web page have the same hash.
    code: ModuleHash,
    pub(crate) info: ModuleInfo,
    pub(crate) module: Module,
}

impl CompiledModule {
    /// Returns the SHA-256 of the module.
    #[must_use]
    pub fn hash(&self) -> ModuleHash {
        self.hash
    }

    /// Returns facts about the module, including its own description.
    #[must_use]
    pub fn info(&self) -> &ModuleInfo {
        &self.info
    }

    /// Returns the module's service description as JSON (`docs/reference/guest-abi.md`). Empty if it has none.
    ///
    /// # Errors
    /// If the module traps, or if this host can't run it now.
    pub fn interface(&self) -> Result<String, Halt> {
        guest::interface(&self.module, &self.info)
    }
}

/// Checks and compiles a module, and reads its description in a separate instance. Call this when a module arrives, but
/// not on the apply thread: it takes about 100 ms for a module of 250 KB.
///
/// # Errors
/// [`Halt::ModuleRefused`] if the module can't run on any host. Any other halt is a problem of this host.
pub fn precompile(bytes: &[u8]) -> Result<SharedModule, Halt> {
    prepare(hash(bytes), bytes)
}

/// Checks and compiles a module and reads its description, unless it is in the cache.
///
/// Only [`Halt::ModuleRefused`] is the module's fault. It depends only on the module's bytes.
pub(crate) fn prepare(hash: ModuleHash, bytes: &[u8]) -> Result<Arc<CompiledModule>, Halt> {
    static CACHE: Cache = Cache(Mutex::new(Vec::new()));
    let is_cached = instrument::is_counting();
    if let Some(prepared) = is_cached.then(|| CACHE.get(hash)).flatten() {
        return Ok(prepared);
    }
    // Compile without holding the lock, so that other modules don't have to wait. If two threads compile the same
    // module, one result is dropped.
    let (mut info, shape) = load::examine(bytes)?;
    let instrumented = instrumented(bytes, &shape)?;
    let code = self::hash(&instrumented);
    let module = match is_cached.then(|| CACHE.with_code(code)).flatten() {
        Some(same) => same.module.clone(),
        None => load_or_compile(code, &instrumented)?,
    };
    info.description = guest::describe(&module, &info)?;
    let prepared = Arc::new(CompiledModule { hash, code, info, module });
    Ok(if is_cached { CACHE.put(prepared) } else { prepared })
}

/// Compiled modules, ordered by their last use.
struct Cache(Mutex<Vec<Arc<CompiledModule>>>);

impl Cache {
    fn get(&self, hash: ModuleHash) -> Option<Arc<CompiledModule>> {
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let place = cache.iter().position(|prepared| prepared.hash == hash)?;
        let prepared = cache.remove(place);
        cache.push(Arc::clone(&prepared));
        Some(prepared)
    }

    fn with_code(&self, code: ModuleHash) -> Option<Arc<CompiledModule>> {
        let cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        cache.iter().find(|prepared| prepared.code == code).cloned()
    }

    /// Adds a module, and evicts the least recently used ones that have no references. Returns the cached module if it
    /// is there already.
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

/// Prepares a module that has passed the load checks for compilation. Drops its custom sections.
pub(crate) fn instrumented(bytes: &[u8], shape: &Shape) -> Result<Vec<u8>, Halt> {
    // Export every mutable global as `__wizer_global_N`, so that images can include them.
    let (_, exporting) = Wizer::new().instrument(bytes).map_err(|error| failed(&error))?;
    let counting = instrument::instrument(&exporting, shape).map_err(LoadError::Compile)?;
    Ok(marking::add_marking(&counting).map_err(|error| LoadError::Compile(error.to_string()))?)
}

/// Loads the code of an instrumented module from the store of this process, or compiles and stores it.
fn load_or_compile(code: ModuleHash, instrumented: &[u8]) -> Result<Module, Halt> {
    let compiler = Compiler::installed();
    if let Some(module) = compiler.load(engine(), code) {
        return Ok(module);
    }
    let module = compile(instrumented)?;
    compiler.save(engine(), code, &module);
    Ok(module)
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

/// Whether the error is a shortage of the system, such as of memory. That isn't the module's fault, and must not become
/// a result.
pub(crate) fn is_system_shortage(error: &wasmtime::Error) -> bool {
    error.is::<OutOfMemory>()
        || error.is::<HostMemoryError>()
        || error.chain().any(|cause| cause.is::<rustix::io::Errno>() || cause.is::<io::Error>())
}

/// Runs `run` on a thread whose stack is large enough for a [`crate::Machine`], and waits for it.
///
/// # Errors
/// If the system can't start a thread.
///
/// # Panics
/// If `run` panics, with the same message. The node's panic hook ignores the panic of the thread, which it knows by its
/// name, and judges the one of the caller.
pub fn with_apply_stack<T: Send>(run: impl FnOnce() -> T + Send) -> io::Result<T> {
    // If a thread can't be started, its closure is dropped. `run` must survive that for the next attempt.
    let run = &Mutex::new(Some(run));
    thread::scope(|scope| {
        let start = || {
            apply_stack_thread().spawn_scoped(scope, move || {
                let run = run.lock().unwrap_or_else(PoisonError::into_inner).take();
                run.expect("only one thread starts")()
            })
        };
        let running = retry_shortage(start, |_| true)?;
        Ok(repeat_panic(running.join()))
    })
}

/// Configures a thread that calls modules. Pass the result of joining it to [`repeat_panic`].
pub(crate) fn apply_stack_thread() -> thread::Builder {
    thread::Builder::new().name("apply-stack".to_owned()).stack_size(APPLY_STACK_BYTES_MIN + (1 << 20))
}

/// Returns the result of a thread, or panics with its message.
pub(crate) fn repeat_panic<T>(joined: thread::Result<T>) -> T {
    joined.unwrap_or_else(|panicked| panic!("{}", panic_message(&*panicked)))
}

fn panic_message(panicked: &(dyn Any + Send)) -> &str {
    let text = panicked.downcast_ref().map(String::as_str);
    text.or_else(|| panicked.downcast_ref::<&str>().copied()).unwrap_or("it gives no reason")
}

pub(crate) fn engine() -> &'static Engine {
    static ENGINE: LazyLock<Engine> = LazyLock::new(|| {
        Engine::new(&config()).expect("the settings are constant, and every supported host has what they ask for")
    });
    &ENGINE
}

fn config() -> Config {
    let mut config = Config::new();
    config
        .wasm_features(WasmFeatures::all(), false)
        .wasm_features(load::features(), true)
        .wasm_features(WasmFeatures::MULTI_MEMORY, true) // for the marks; the load checks refuse it to modules
        .strategy(Strategy::Cranelift)
        .cranelift_opt_level(OptLevel::Speed)
        // A node compiles only on the caller's thread. Threads of a pool would keep the priority of whoever compiled
        // first, which may be a low-priority thread.
        .parallel_compilation(Compiler::installed().is_parallel)
        .cranelift_regalloc_algorithm(RegallocAlgorithm::Backtracking)
        .cranelift_nan_canonicalization(true)
        .consume_fuel(true)
        .operator_cost(marking::operator_costs())
        .epoch_interruption(false)
        .async_stack_size(APPLY_STACK_BYTES_MIN) // unused, but it must not be less than the next value
        .max_wasm_stack(WASM_STACK_BYTES)
        .memory_may_move(false)
        .memory_reservation(4 << 30)
        .memory_guard_size(32 << 20)
        .guard_before_linear_memory(false)
        .memory_init_cow(false)
        .with_host_memory(Arc::new(HostMemoryCreator))
        .wasm_backtrace_max_frames(None)
        .native_unwind_info(false);
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_names_version_features_and_instrumentation() {
        assert_eq!(
            engine_fingerprint(),
            "wasmtime-48.0.8 features=mutable_global+saturating_float_to_int+sign_extension+reference_types+multi_value+\
             bulk_memory+floats+extended_const stack=4194304 instr=2"
        );
    }

    fn unique(name: &str, number: usize) -> Vec<u8> {
        let guest = include_str!("../tests/machine/guest.wat");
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

    #[test]
    fn versions_with_different_web_pages_share_their_code() {
        let bytes = unique("hosted", 0);
        let page = |text: &str| [&bytes[..], &[0, 5 + text.len() as u8, 4], b"page", text.as_bytes()].concat();
        let compiled = [page("one"), page("other")].map(|bytes| precompile(&bytes).expect("it is good"));
        assert_ne!(compiled[0].hash, compiled[1].hash);
        let code = compiled.each_ref().map(|compiled| compiled.module.text().as_ptr());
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

    #[test]
    fn wasmtime_version_is_one_with_verified_results() {
        let manifest = include_str!("../../../Cargo.toml");
        assert!(
            manifest.contains("\nwasmtime = { version = \"=48.0.12\""),
            "docs/internals/decisions.md says what to do for another one"
        );
    }
}
