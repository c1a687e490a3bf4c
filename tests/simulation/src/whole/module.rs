//! Loads the module that the nodes run. Compiling it takes longer than a run, so its code is kept beside this program.

use std::{env, fs, path::PathBuf, process, thread};

use bytes::Bytes;
use replicator_machine::{CodeStore, Compiler, SharedModule};

use crate::events::fail;

/// Reads a module that `make` has built, and compiles it for all nodes.
pub(super) fn load(name: &str) -> (Bytes, SharedModule) {
    let program = env::current_exe().unwrap_or_default();
    let folder = program.parent().unwrap_or(&program);
    let file = folder.join(format!("../modules/{name}.wasm"));
    let module =
        fs::read(&file).unwrap_or_else(|error| fail(&format!("{}: {error}; run `make modules` first", file.display())));
    Compiler { store: Some(Box::new(CodeFolder(folder.join("simulation-code")))), ..Compiler::default() }.install();
    let compiled = compile(&module);
    (module.into(), compiled)
}

/// Compiles a module for all nodes, for as long as the result is kept.
pub(super) fn compile(module: &[u8]) -> SharedModule {
    // On another thread, as each hash map that a thread creates changes the order in its next ones.
    match thread::scope(|scope| scope.spawn(|| replicator_machine::precompile(module)).join()) {
        Ok(Ok(compiled)) => compiled,
        other => fail(&format!("the module can't run: {other:?}")),
    }
}

#[derive(Debug)]
struct CodeFolder(PathBuf);

// SAFETY: whoever can write into the folder can also replace this program.
unsafe impl CodeStore for CodeFolder {
    fn read(&self, key: &str) -> Option<Vec<u8>> {
        fs::read(self.0.join(key)).ok()
    }

    fn write(&self, key: &str, code: &[u8]) {
        let unfinished = self.0.join(process::id().to_string());
        // After a failure, the next run compiles the module again.
        let _ = fs::create_dir_all(&self.0)
            .and_then(|()| fs::write(&unfinished, code))
            .and_then(|()| fs::rename(&unfinished, self.0.join(key)));
    }
}
