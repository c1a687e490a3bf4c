//! Runs the compiler, a wasm module with swc and `oxc_resolver` (`statemachine/typescript/compiler`).
//!
//! The compiler is trusted code that no replica runs. So unlike a service's module, it gets neither fuel metering nor
//! instrumentation, which makes it several times faster to compile.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Result, anyhow};
use replicator_machine::{apply_stack_bytes, with_apply_stack};
use serde::de::DeserializeOwned;
use statemachine_wire::compiler::{FileRequest, Request, Resolved, Script, Settings, Source};
use wasmtime::{Caller, Config, Engine, Extern, Linker, Memory, Module, OptLevel, Store, Trap, TypedFunc};

use crate::project::read_text;

/// The buffer through which the host and the wasm compiler exchange messages. Holds the latest message.
type Buffer = Vec<u8>;

pub(crate) struct Compiler {
    wasm: Cow<'static, [u8]>,
    /// The compiler's instance and entry point. Created on the first request, and recreated after a trap.
    instance: Option<(Store<Buffer>, TypedFunc<u32, ()>)>,
    /// Cache of each file's latest source and compiled script, by file name.
    compiled: BTreeMap<String, (Source, Arc<Script>)>,
    /// The author's files that any build has read, including failed builds.
    pub(crate) sources: BTreeSet<PathBuf>,
}

/// Access to the compiler for one build, during which files are assumed not to change.
pub(crate) struct Compilation<'a>(&'a mut Compiler);

impl Compiler {
    pub(crate) const fn new(wasm: Cow<'static, [u8]>) -> Self {
        Self { wasm, instance: None, compiled: BTreeMap::new(), sources: BTreeSet::new() }
    }

    /// Runs `build` on a stack that is large enough for the wasm compiler. The `tsconfig.json` of `main` also applies
    /// to the files that `main` imports.
    pub(crate) fn run<T: Send>(
        &mut self,
        main: Option<&Path>,
        build: impl FnOnce(Compilation<'_>) -> Result<T> + Send,
    ) -> Result<T> {
        with_apply_stack(|| {
            self.ask::<()>(&Request::Begin { main: main.map(Path::to_owned) })?.map_err(anyhow::Error::msg)?;
            build(Compilation(self))
        })?
    }

    /// Sends `request` to the wasm compiler. The outer error is a trap or host failure, and the inner error is the
    /// compiler's diagnostic.
    fn ask<T: DeserializeOwned>(&mut self, request: &Request) -> Result<Result<T, String>> {
        let started = self.instance.take().map_or_else(|| start(&self.wasm), Ok);
        let (mut store, answer) = started.map_err(|error| anyhow!("can't start the compiler: {error:#}"))?;
        *store.data_mut() = serde_json::to_vec(request)?;
        let length = store.data().len() as u32;
        answer.call(&mut store, length).map_err(|error| match error.downcast_ref() {
            Some(Trap::StackOverflow | Trap::MemoryOutOfBounds) => anyhow!("it is nested too deeply"),
            _ => anyhow!("the compiler has failed: {}{error}", String::from_utf8_lossy(store.data())),
        })?;
        let (store, _) = self.instance.insert((store, answer));
        Ok(serde_json::from_slice(store.data())?)
    }
}

impl Compilation<'_> {
    pub(crate) fn resolve(&mut self, specifier: &str, importer: &Path, is_required: bool) -> Result<Resolved> {
        let request = Request::Resolve { importer: importer.to_owned(), specifier: specifier.to_owned(), is_required };
        self.0.ask(&request)?.map_err(anyhow::Error::msg)
    }

    pub(crate) fn read_text(&mut self, file: &Path) -> Result<String> {
        self.0.sources.extend(file.iter().all(|part| part != "node_modules").then(|| file.to_owned()));
        read_text(file)
    }

    /// Reads a script, and the settings that apply to it.
    pub(crate) fn read(&mut self, file: &Path) -> Result<Source> {
        let settings = self.0.ask::<Settings>(&Request::Settings(file.to_owned()))?.map_err(anyhow::Error::msg)?;
        self.0.sources.extend(settings.config_files.iter().cloned());
        Ok(Source { text: self.read_text(file)?, settings, specifiers: BTreeMap::new() })
    }

    /// Compiles the file `name`, unless an earlier build has compiled the same source.
    pub(crate) fn compile(&mut self, name: &str, source: &Source) -> Result<Arc<Script>> {
        if let Some((_, script)) = self.0.compiled.get(name).filter(|(known, _)| known == source) {
            return Ok(script.clone());
        }
        let answer = self.0.ask(&Request::Compile(source.clone())).map_err(|error| anyhow!("{name}: {error}"))?;
        let script = Arc::<Script>::new(answer.map_err(|error| anyhow!("{name}:{error}"))?);
        self.0.compiled.insert(name.to_owned(), (source.clone(), script.clone()));
        Ok(script)
    }
}

fn start(wasm: &[u8]) -> wasmtime::Result<(Store<Buffer>, TypedFunc<u32, ()>)> {
    let mut config = Config::new();
    config.cranelift_opt_level(OptLevel::None).wasm_backtrace_max_frames(None).native_unwind_info(false);
    config.generate_address_map(false).async_stack_size(apply_stack_bytes()).max_wasm_stack(apply_stack_bytes() / 2);
    let engine = Engine::new(&config)?;
    let module =
        replicator_machine::Compiler::installed().load_or_else(&engine, wasm, |wasm| Module::new(&engine, wasm))?;
    let mut store = Store::new(&engine, Buffer::new());
    let answer = linker(&module)?.instantiate(&mut store, &module)?.get_typed_func(&mut store, "answer")?;
    Ok((store, answer))
}

/// Defines the host functions that the compiler's `host.rs` imports, and the WASI stubs that Rust's standard library
/// needs.
fn linker(module: &Module) -> wasmtime::Result<Linker<Buffer>> {
    const WASI: &str = "wasi_snapshot_preview1";
    fn memory(caller: &mut Caller<'_, Buffer>) -> Memory {
        caller.get_export("memory").and_then(Extern::into_memory).expect("Rust exports the memory")
    }
    let mut linker = Linker::new(module.engine());
    linker.func_wrap("host", "read_buffer", |mut caller: Caller<'_, Buffer>, target: u32| {
        let (memory, buffer) = memory(&mut caller).data_and_store_mut(&mut caller);
        memory[target as usize..][..buffer.len()].copy_from_slice(buffer);
        buffer.clear();
    })?;
    linker.func_wrap("host", "write_buffer", |mut caller: Caller<'_, Buffer>, source: u32, length: u32| {
        let (memory, buffer) = memory(&mut caller).data_and_store_mut(&mut caller);
        memory[source as usize..][..length as usize].clone_into(buffer);
    })?;
    linker.func_wrap("host", "ask_file", |mut caller: Caller<'_, Buffer>| {
        let Some(answer) = answer_about_file(caller.data()) else { return -1 };
        *caller.data_mut() = answer.into_bytes();
        caller.data().len() as i32
    })?;
    // The module gets no random bytes and no environment, so that its results depend only on the files.
    linker.func_wrap(WASI, "random_get", |_: u32, _: u32| 0)?;
    linker.func_wrap(WASI, "environ_sizes_get", |mut caller: Caller<'_, Buffer>, count: u32, bytes: u32| {
        let memory = memory(&mut caller).data_mut(&mut caller);
        for address in [count, bytes] {
            memory[address as usize..][..4].fill(0);
        }
        0
    })?;
    linker.define_unknown_imports_as_traps(module)?;
    Ok(linker)
}

fn answer_about_file(request: &[u8]) -> Option<String> {
    let (request, path): (FileRequest, PathBuf) = serde_json::from_slice(request).ok()?;
    match request {
        // For an unreadable file, return the error text: the resolver would silently skip a missing `tsconfig.json`,
        // but reports invalid JSON.
        FileRequest::Read => path.is_file().then(|| read_text(&path).unwrap_or_else(|error| error.to_string())),
        FileRequest::RealPath => path.canonicalize().ok()?.into_os_string().into_string().ok(),
        FileRequest::Kind { follows_links } => {
            let kind = if follows_links { fs::metadata(path) } else { fs::symlink_metadata(path) }.ok()?;
            let kinds = [(kind.is_file(), "file"), (kind.is_dir(), "folder"), (kind.is_symlink(), "link")];
            kinds.into_iter().find_map(|(is_so, name)| is_so.then(|| name.to_owned()))
        }
    }
}
