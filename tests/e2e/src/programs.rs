//! Paths of the built programs and modules.

use std::{
    env,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};

fn target() -> PathBuf {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let target = env::var_os("CARGO_TARGET_DIR").map_or_else(|| workspace.join("target"), |dir| workspace.join(dir));
    target.canonicalize().unwrap_or(target)
}

fn built(path: PathBuf) -> PathBuf {
    assert!(path.is_file(), "{} is not there: `make test` builds the programs and modules first", path.display());
    path
}

/// A program of the profile that the variable `PROGRAMS` names, such as `release`. The default is `debug`.
fn program(name: &str) -> PathBuf {
    built(target().join(env::var_os("PROGRAMS").unwrap_or_else(|| "debug".into())).join(name))
}

pub fn replicator() -> PathBuf {
    program("replicator")
}

pub fn chat() -> PathBuf {
    program("chat")
}

pub fn laboratory() -> PathBuf {
    program("laboratory")
}

/// The program `wrong-replicator`, which is `replicator` with planted faults.
pub fn wrong_replicator() -> PathBuf {
    program("wrong-replicator")
}

/// A folder that is kept between test runs. For example, `tests/install.sh` installs Python with gRPC in `tools/python`.
pub fn cache_dir(name: &str) -> PathBuf {
    target().join(name)
}

/// The root of the source tree.
pub fn source() -> PathBuf {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    workspace.canonicalize().unwrap_or(workspace)
}

/// A built module, such as `chat`, `echo` or `counter`.
pub fn module(name: &str) -> PathBuf {
    built(target().join(format!("modules/{name}.wasm")))
}

/// The folder for locks between the test processes of this checkout.
pub(crate) fn lock_dir() -> PathBuf {
    target().join("tmp")
}

/// The Python of `tests/install.sh`, which has the packages that tests need.
pub fn python() -> Result<PathBuf> {
    let python = cache_dir("tools/python/bin/python");
    ensure!(python.is_file(), "there is no {}; tests/install.sh installs it", python.display());
    Ok(python)
}

/// Finds a program in `PATH`, where Debian has servers, or where `tests/install.sh` puts tools.
pub fn find_program(name: &str) -> Result<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let folders = env::split_paths(&path).chain(["/usr/sbin".into(), "/usr/local/sbin".into()]);
    let found = folders.chain([cache_dir("tools/bin")]).map(|folder| folder.join(name)).find(|path| path.is_file());
    found.with_context(|| format!("there is no {name}; tests/install.sh installs it"))
}
