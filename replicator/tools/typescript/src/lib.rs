//! Builds a module from a service in TypeScript, and runs the service's tests. Needs neither Rust nor Node.js.
//!
//! ```text
//! app.ts and its imports ──▶ compiler ──▶ bundle ──▶ the engine evaluates it ──▶ the engine's code and memory
//!                                                                                are the module
//! ```
//!
//! The *engine* is a wasm module with QuickJS and SQLite (`statemachine/typescript`), embedded in this program. Every
//! built module has the engine's code unchanged, so each host compiles that code once. Builds are reproducible.

mod bundle;
mod compiler;
mod engine;
mod image;
mod page;
mod project;
mod testing;

use std::{
    path::{Path, PathBuf},
    thread,
};

use anyhow::{Result, bail};
use serde::Deserialize;
use serde_json::json;

use self::{bundle::Bundle, compiler::Compiler, engine::Engine};
pub use self::{
    page::PageScripts,
    project::{MAIN_FILE, Project, TYPES_FOLDER, find_tests},
    testing::{TestFailure, TestResult, is_typescript, limits_line, parse_answer, repeat},
};

/// Builds wasm modules from TypeScript services. Reusing a builder recompiles only the changed files.
pub struct Builder {
    engine: Engine,
    compiler: Compiler,
}

/// The result of a build.
#[derive(Debug)]
pub struct Built {
    /// The module, without its web page.
    pub module: Vec<u8>,
    pub app: String,
    /// The folder with the service's web page.
    pub web: Option<PathBuf>,
    /// The script's console output during evaluation, followed by build warnings.
    pub logs: Vec<String>,
}

/// The service's application name and web directory, as the engine's `finish` command reports them.
#[derive(Deserialize)]
struct Definition {
    app: String,
    web: Option<String>,
}

impl Builder {
    /// # Errors
    /// If `REPLICATOR_ENGINE` names no folder.
    pub fn new() -> Result<Self> {
        let engine = Engine::load()?;
        Ok(Self { compiler: engine.compiler(), engine })
    }

    /// Builds the module of a project.
    ///
    /// # Errors
    /// If a file can't be found, read, parsed or evaluated, or uses an undefined global. The message names the file and
    /// the line.
    pub fn build(&mut self, project: &Project) -> Result<Built> {
        let migrations = project.migrations()?;
        let bundle = self.bundle(project, project.main_file())?;
        if let Some(place) = &bundle.test_import {
            bail!("{place}: only tests can import replicator/test; run them with `replicator test`");
        }
        bundle.workflows.check()?;
        let mut instance = self.engine.start_runtime(false)?;
        let logs = [instance.evaluate(&bundle)?, bundle.globals.check(&mut instance)?].concat();
        let finish = json!({ "finish": { "migrations": migrations, "statements": bundle.statements } });
        let Definition { app, web } = instance.command(&finish)?;
        let module = image::with_memory(self.engine.wasm(), instance.memory())?;
        let web = web.map(|web| project.folder().join(web));
        Ok(Built { module, app, web, logs })
    }

    /// Returns the author's source files that any build has read, including failed builds. Excludes packages and
    /// migrations.
    pub fn sources(&self) -> impl Iterator<Item = &PathBuf> {
        self.compiler.sources.iter()
    }

    /// Returns the name and content of each `.d.ts` file that declares the service and test APIs for editors.
    ///
    /// # Errors
    /// If `REPLICATOR_ENGINE` names a folder with damaged files.
    pub fn types(&self) -> Result<Vec<(&'static str, String)>> {
        self.engine.types()
    }

    /// Compiles the TypeScript among the `files` of the web page in `folder`.
    ///
    /// # Errors
    /// If the page loads TypeScript, and a file has a mistake, or an import that a browser can't follow.
    pub fn compile_page(&mut self, folder: &Path, files: &[PathBuf]) -> Result<PageScripts> {
        if !files.iter().any(|file| page::is_typescript(file)) {
            return Ok(PageScripts::default());
        }
        self.compiler.run(None, |compilation| page::compile(folder, files, compilation))
    }

    fn bundle(&mut self, project: &Project, file: &Path) -> Result<Bundle> {
        let mut bundle = thread::scope(|scope| {
            // Compile the engine concurrently with the scripts, because its largest functions leave cores idle. An
            // error here recurs when the engine starts.
            scope.spawn(|| self.engine.compiled());
            self.compiler
                .run(Some(project.main_file()), |compilation| Bundle::collect(project.folder(), file, compilation))
        })?;
        bundle.complete_facades(&self.engine)?;
        Ok(bundle)
    }
}
