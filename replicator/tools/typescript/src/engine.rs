//! Loads the TypeScript engine (QuickJS and SQLite in wasm), and sends commands to its instances.

use std::{borrow::Cow, env, fs, path::PathBuf, sync::OnceLock};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use include_dir::{Dir, include_dir};
use replicator_machine::{Sandbox, SandboxError, SharedModule, TrapKind, precompile};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::{bundle::Bundle, compiler::Compiler};

/// Environment variable that names a directory laid out like `statemachine/typescript`. Its files override the embedded
/// copies, so an engine change can be tested without rebuilding this program.
const FOLDER_VARIABLE: &str = "REPLICATOR_ENGINE";

const WASM: &[u8] = include_bytes!("../../../../statemachine/typescript/generated/engine.wasm");
const COMPILER: &[u8] = include_bytes!("../../../../statemachine/typescript/generated/compiler.wasm");
const TYPES: &[u8] = include_bytes!("../../../../statemachine/typescript/replicator.d.ts");
/// The part of the TypeScript engine that is written in JavaScript.
static RUNTIME: Dir<'_> = include_dir!("$CARGO_MANIFEST_DIR/../../../statemachine/typescript/runtime");

/// Prefix of the ES module names of runtime files, as in `replicator:/index.js`.
const RUNTIME_PREFIX: &str = "replicator:/";
const MEMORY_BYTES_MAX: usize = 1 << 30;
/// Fuel limit per engine command, which stops an infinite loop after a few seconds.
const FUEL: u64 = 30_000_000_000;

pub(crate) struct Engine {
    wasm: Cow<'static, [u8]>,
    /// The compiled engine, cached so that later builds needn't hash `wasm` to look up its native code.
    compiled: OnceLock<SharedModule>,
    /// The override directory from [`FOLDER_VARIABLE`], if set.
    folder: Option<PathBuf>,
}

/// A sandboxed instance of the TypeScript engine, outside any state machine.
pub(crate) struct Instance(Sandbox);

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum CommandResult<T> {
    Ok(T),
    Error(String),
}

impl Engine {
    pub(crate) fn load() -> Result<Self> {
        let folder = env::var_os(FOLDER_VARIABLE).filter(|folder| !folder.is_empty()).map(PathBuf::from);
        if let Some(folder) = &folder {
            ensure!(folder.is_dir(), "{FOLDER_VARIABLE} names {}, which is no folder", folder.display());
        }
        let engine = Self { wasm: Cow::default(), compiled: OnceLock::new(), folder };
        Ok(Self { wasm: engine.file("generated/engine.wasm", WASM), ..engine })
    }

    pub(crate) fn wasm(&self) -> &[u8] {
        &self.wasm
    }

    pub(crate) fn compiled(&self) -> Result<&SharedModule> {
        if let Some(compiled) = self.compiled.get() {
            return Ok(compiled);
        }
        let compiled = precompile(&self.wasm).context("can't compile the TypeScript engine")?;
        Ok(self.compiled.get_or_init(|| compiled))
    }

    pub(crate) fn compiler(&self) -> Compiler {
        Compiler::new(self.file("generated/compiler.wasm", COMPILER))
    }

    /// Creates an engine instance with the JavaScript runtime loaded: a service's globals and importable modules, plus
    /// the test library if `is_for_tests`.
    pub(crate) fn start_runtime(&self, is_for_tests: bool) -> Result<Instance> {
        let mut paths = Vec::new();
        self.list_runtime("", &mut paths);
        paths.sort();
        paths.dedup();
        let mut instance = self.start()?;
        for path in paths.iter().filter(|path| path.ends_with(".js") && (is_for_tests || !path.starts_with("test/"))) {
            let (name, source) = (format!("{RUNTIME_PREFIX}{path}"), self.runtime_file(path)?);
            instance.command::<()>(&json!({ "module": { "name": name, "source": source, "imports": {} } }))?;
        }
        instance.command::<Value>(&json!({ "run": format!("{RUNTIME_PREFIX}index.js") }))?;
        Ok(instance)
    }

    pub(crate) fn types(&self) -> Result<Vec<(&'static str, String)>> {
        Ok(vec![
            ("replicator.d.ts", String::from_utf8(self.file("replicator.d.ts", TYPES).into_owned())?),
            ("globals.d.ts", self.runtime_file("globals/globals.d.ts")?),
            ("test.d.ts", self.runtime_file("test/test.d.ts")?),
        ])
    }

    fn start(&self) -> Result<Instance> {
        Ok(Instance(Sandbox::new(self.compiled()?, MEMORY_BYTES_MAX).context("can't start the TypeScript engine")?))
    }

    fn file(&self, path: &str, embedded: &'static [u8]) -> Cow<'static, [u8]> {
        let other = self.folder.as_ref().and_then(|folder| fs::read(folder.join(path)).ok());
        other.map_or(Cow::Borrowed(embedded), Cow::Owned)
    }

    fn runtime_file(&self, path: &str) -> Result<String> {
        let embedded = RUNTIME.get_file(path).map(include_dir::File::contents).unwrap_or_default();
        Ok(String::from_utf8(self.file(&format!("runtime/{path}"), embedded).into_owned())?)
    }

    /// Recursively appends the embedded and overriding runtime paths below `inner`, which is empty or ends with a
    /// slash. May append duplicates.
    fn list_runtime(&self, inner: &str, paths: &mut Vec<String>) {
        let embedded = if inner.is_empty() { Some(&RUNTIME) } else { RUNTIME.get_dir(inner) };
        let embedded = embedded.into_iter().flat_map(Dir::entries).map(|entry| entry.path().to_owned());
        let others = self.folder.iter().flat_map(|folder| fs::read_dir(folder.join("runtime").join(inner))).flatten();
        for entry in embedded.chain(others.flatten().map(|entry| entry.path())) {
            let path = format!("{inner}{}", entry.file_name().unwrap_or_default().display());
            self.list_runtime(&format!("{path}/"), paths);
            paths.push(path);
        }
    }
}

impl Instance {
    pub(crate) fn register(&mut self, bundle: &Bundle) -> Result<()> {
        if let Some(module) = bundle.workflows.module() {
            self.command::<Value>(&json!({ "run": module }))?;
        }
        bundle.commands().try_for_each(|command| self.command(&command))
    }

    /// Evaluates a bundle's entry module and its imports. Returns their console output.
    pub(crate) fn evaluate(&mut self, bundle: &Bundle) -> Result<Vec<String>> {
        self.register(bundle)?;
        self.command(&json!({ "run": bundle.main })).map_err(|error| match error.is::<SandboxError>() {
            true => error.context(format!("can't evaluate {}", bundle.main)),
            false => bundle.locate_missing_export(&error.to_string()).map_or(error, anyhow::Error::msg),
        })
    }

    /// Calls a global function that takes a string, and returns JSON.
    pub(crate) fn call<T: DeserializeOwned>(&mut self, function: &str, argument: &str) -> Result<T> {
        let json: String = self.command(&json!({ "call": { "function": function, "argument": argument } }))?;
        Ok(serde_json::from_str(&json)?)
    }

    /// Executes one of the commands that `statemachine/typescript` defines. The instance is unusable after a
    /// [`SandboxError`].
    pub(crate) fn command<T: DeserializeOwned>(&mut self, command: &Value) -> Result<T> {
        let command = command.to_string();
        let bytes = command.len() as u64;
        let address = self.call_export("engine_buffer", &[bytes])? as u32;
        self.0.memory_mut()[address as usize..][..command.len()].copy_from_slice(command.as_bytes());
        let region = self.call_export("engine_command", &[address.into(), bytes])?;
        match serde_json::from_slice(&self.memory()[(region >> 32) as usize..][..region as u32 as usize])? {
            CommandResult::Ok(value) => Ok(value),
            CommandResult::Error(message) => bail!("{}", message.trim_end()),
        }
    }

    pub(crate) fn memory(&self) -> &[u8] {
        self.0.memory()
    }

    fn call_export(&mut self, export: &str, arguments: &[u64]) -> Result<u64> {
        self.0.call(export, arguments, FUEL).map_err(|error| {
            let reason = match error {
                SandboxError::Trap(TrapKind::OutOfFuel) => {
                    let site = self.read_message("rsm_where").unwrap_or_default();
                    Some(format!("it doesn't end; look for an endless loop {site}").trim_end().to_owned())
                }
                _ => self.read_message("rsm_panic_buf").filter(|message| !message.is_empty()),
            };
            reason.into_iter().fold(anyhow!(error), anyhow::Error::context)
        })
    }

    /// Reads the length-prefixed (u32, little-endian) string at the address that the wasm function `export` returns.
    fn read_message(&mut self, export: &str) -> Option<String> {
        let address = self.0.call(export, &[], FUEL).ok()? as u32;
        let (length, text) = self.memory().get(address as usize..)?.split_first_chunk()?;
        Some(String::from_utf8_lossy(text.get(..u32::from_le_bytes(*length) as usize)?).into_owned())
    }
}
