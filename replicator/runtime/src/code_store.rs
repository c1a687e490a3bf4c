//! A cache of compiled modules shared between processes, so that each computer compiles a module only once.

use std::{
    fmt::Debug,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::OnceLock,
    time::Duration,
};

use replicator_module::load::hash;
use replicator_types::ModuleHash;
use wasmtime::{Engine, Module};
use xxhash_rust::xxh3::xxh3_128;

use crate::perf_map::PerfMap;

/// Length of the checksum that precedes each stored value, and detects corruption.
const SUM_BYTES: usize = size_of::<u128>();

/// Base timeout for another process to compile a module; `LOCK_TIMEOUT_PER_BYTE` is added. The sum is several times the
/// expected duration. The wait is bounded because the other process may be suspended or have low priority.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const LOCK_TIMEOUT_PER_BYTE: Duration = Duration::from_micros(8);

static COMPILER: OnceLock<Compiler> = OnceLock::new();

/// How this process compiles modules.
#[derive(Debug, Default)]
pub struct Compiler {
    /// True to compile on all cores. Nodes don't, because pool threads would inherit the priority of the first caller.
    pub is_parallel: bool,
    /// Where compiled modules are stored.
    pub store: Option<Box<dyn CodeStore>>,
    /// Identifies this very build of the program, by letters, digits and `-`. With it, the store also spares later
    /// processes the check and the instrumentation of a module, whose results may differ between builds.
    pub program: Option<String>,
    /// Where the names of compiled functions are written, for profiles.
    pub perf_map: Option<PerfMap>,
}

impl Compiler {
    /// Installs these settings for the process. Has no effect if settings were already installed or used.
    pub fn install(self) {
        let _ = COMPILER.set(self);
    }

    /// Returns the compiler of the process.
    pub fn installed() -> &'static Self {
        COMPILER.get_or_init(Self::default)
    }

    /// Returns the stored code of an `instrumented` module, or else compiles and stores it. Of several processes that
    /// need the same code, one compiles it while the others wait.
    ///
    /// # Errors
    /// Those of `compile`.
    pub fn load_or_else<E>(
        &self,
        engine: &Engine,
        instrumented: &[u8],
        compile: impl FnOnce(&[u8]) -> Result<Module, E>,
    ) -> Result<Module, E> {
        let Some(store) = &self.store else { return compile(instrumented) };
        let code = hash(instrumented);
        if let Some(module) = self.load(engine, code) {
            return Ok(module);
        }
        let _lock = store.lock(&key(engine, code), LOCK_TIMEOUT + LOCK_TIMEOUT_PER_BYTE * instrumented.len() as u32);
        match self.load(engine, code) {
            Some(module) => Ok(module),
            None => compile(instrumented).inspect(|module| self.save(engine, code, module)),
        }
    }

    /// Returns the compiled module and the [excess](replicator_module::load::ModuleInfo::excess) of the wasm with the
    /// hash `original`, if [`Self::record_check`] has recorded it, and its code is still stored.
    pub(crate) fn load_checked(&self, engine: &Engine, original: ModuleHash) -> Option<(Module, Option<String>)> {
        let record = self.read(&self.check_key(original)?)?;
        let (instrumented, excess) = record.split_first_chunk()?;
        let excess = (!excess.is_empty()).then(|| String::from_utf8_lossy(excess).into_owned());
        Some((self.load(engine, ModuleHash(*instrumented))?, excess))
    }

    /// Records that the wasm with the hash `original` has passed this program's checks, and gave `instrumented`.
    pub(crate) fn record_check(&self, original: ModuleHash, instrumented: &[u8], excess: Option<&str>) {
        if let Some(key) = self.check_key(original) {
            self.write(&key, &[&hash(instrumented).0[..], excess.unwrap_or_default().as_bytes()].concat());
        }
    }

    fn check_key(&self, original: ModuleHash) -> Option<String> {
        Some(format!("{original}-checked-by-{}", self.program.as_ref()?))
    }

    /// Returns a stored module. `code` is the hash of the instrumented module.
    fn load(&self, engine: &Engine, code: ModuleHash) -> Option<Module> {
        let compiled = self.read(&key(engine, code))?;
        // SAFETY: this program has written the code for this engine, as `CodeStore` guarantees.
        unsafe { Module::deserialize(engine, compiled) }.ok()
    }

    /// Stores a compiled module.
    fn save(&self, engine: &Engine, code: ModuleHash, module: &Module) {
        if let Ok(compiled) = module.serialize() {
            self.write(&key(engine, code), &compiled);
        }
    }

    /// Returns what [`Self::write`] has stored under `key`, unless it is corrupt.
    fn read(&self, key: &str) -> Option<Vec<u8>> {
        let mut stored = self.store.as_ref()?.read(key)?;
        let (sum, content) = stored.split_first_chunk::<SUM_BYTES>()?;
        if *sum != xxh3_128(content).to_le_bytes() {
            return None;
        }
        stored.drain(..SUM_BYTES);
        Some(stored)
    }

    fn write(&self, key: &str, content: &[u8]) {
        if let Some(store) = &self.store {
            store.write(key, &[&xxh3_128(content).to_le_bytes()[..], content].concat());
        }
    }
}

/// Stores compiled modules outside of this process. A module that can't be read or written is just compiled again.
///
/// # Safety
/// The bytes from [`CodeStore::read`] are executed as native code. So it must return only what this user's `replicator`
/// wrote under the same key, possibly with accidental corruption, which a checksum detects.
pub unsafe trait CodeStore: Debug + Send + Sync {
    /// Returns what was written with this key, which consists of letters, digits and `-`.
    fn read(&self, key: &str) -> Option<Vec<u8>>;

    /// Stores `code` under `key`. May evict old entries.
    fn write(&self, key: &str, code: &[u8]);

    /// Acquires an exclusive lock on `key` across processes and threads. Returns `None` if the store has no locks, or
    /// on timeout.
    fn lock(&self, _key: &str, _timeout: Duration) -> Option<CodeLock> {
        None
    }
}

/// Holds a lock of a [`CodeStore`] until it is dropped.
pub type CodeLock = Box<dyn Debug>;

/// Returns a compiled module's cache key: the hash of its wasm, plus a hash of everything else that affects native
/// code, such as wasmtime's version and the CPU features.
fn key(engine: &Engine, code: ModuleHash) -> String {
    let mut hasher = DefaultHasher::new();
    engine.precompile_compatibility_hash().hash(&mut hasher);
    format!("{code}-{:016x}", hasher.finish())
}

#[cfg(test)]
mod tests {
    use std::{
        collections::BTreeMap,
        sync::{Arc, Mutex},
    };

    use super::*;
    use crate::engine::engine;

    #[derive(Debug, Clone, Default)]
    struct Stored(Arc<Mutex<BTreeMap<String, Vec<u8>>>>);

    // SAFETY: it returns what was written.
    unsafe impl CodeStore for Stored {
        fn read(&self, key: &str) -> Option<Vec<u8>> {
            self.0.lock().unwrap().get(key).cloned()
        }

        fn write(&self, key: &str, code: &[u8]) {
            self.0.lock().unwrap().insert(key.to_owned(), code.to_owned());
        }
    }

    /// A store to which another process adds its code while this one waits for the lock.
    #[derive(Debug)]
    struct Contended {
        own: Stored,
        other: Stored,
    }

    // SAFETY: it returns what was written.
    unsafe impl CodeStore for Contended {
        fn read(&self, key: &str) -> Option<Vec<u8>> {
            self.own.read(key)
        }

        fn write(&self, _: &str, _: &[u8]) {}

        fn lock(&self, key: &str, _: Duration) -> Option<CodeLock> {
            self.own.write(key, &self.other.read(key)?);
            Some(Box::new(()))
        }
    }

    #[test]
    fn module_that_another_process_has_just_compiled_is_not_compiled_again() {
        let (other, wasm) = (Stored::default(), wat::parse_str(r#"(module (func (export "run")))"#).unwrap());
        let first = Compiler { store: Some(Box::new(other.clone())), ..Compiler::default() };
        first.load_or_else(engine(), &wasm, |wasm| Module::new(engine(), wasm)).unwrap();
        let store = Contended { own: Stored::default(), other };
        let second = Compiler { store: Some(Box::new(store)), ..Compiler::default() };
        second.load_or_else(engine(), &wasm, |_| Err("it was compiled again")).unwrap();
    }

    #[test]
    fn check_is_reused_only_by_the_same_program_and_for_the_same_wasm() {
        let (stored, wasm) = (Stored::default(), wat::parse_str(r#"(module (func (export "run")))"#).unwrap());
        let compiler = |program: Option<&str>| Compiler {
            store: Some(Box::new(stored.clone())),
            program: program.map(str::to_owned),
            ..Compiler::default()
        };
        let (original, large, other) = (ModuleHash([1; 32]), ModuleHash([2; 32]), ModuleHash([3; 32]));
        let excess = |program, hash| compiler(program).load_checked(engine(), hash).map(|(_, excess)| excess);
        compiler(Some("a")).record_check(original, &wasm, None);
        compiler(Some("a")).record_check(large, &wasm, Some("too large"));
        compiler(None).record_check(other, &wasm, None);
        assert_eq!(excess(Some("a"), original), None, "the code isn't stored yet");
        compiler(None).load_or_else(engine(), &wasm, |wasm| Module::new(engine(), wasm)).unwrap();
        assert_eq!(excess(Some("a"), original), Some(None));
        assert_eq!(excess(Some("a"), large), Some(Some("too large".to_owned())));
        assert_eq!([excess(Some("b"), original), excess(None, other), excess(Some("a"), other)], [None, None, None]);
    }

    #[test]
    fn stored_module_is_loaded_unless_it_is_damaged() {
        let stored = Stored::default();
        let compiler = Compiler { store: Some(Box::new(stored.clone())), ..Compiler::default() };
        let (code, other) = (ModuleHash([1; 32]), ModuleHash([2; 32]));
        let module = Module::new(engine(), wat::parse_str(r#"(module (func (export "run")))"#).unwrap()).unwrap();
        compiler.save(engine(), code, &module);
        let loaded = compiler.load(engine(), code).expect("it was stored");
        assert_eq!(loaded.text(), module.text());
        assert!(compiler.load(engine(), other).is_none());
        for damage in [|file: &mut Vec<u8>| file[99] ^= 1, |file: &mut Vec<u8>| file.truncate(5)] {
            stored.0.lock().unwrap().values_mut().for_each(damage);
            assert!(compiler.load(engine(), code).is_none());
        }
    }
}
