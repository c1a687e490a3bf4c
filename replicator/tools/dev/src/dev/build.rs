//! Builds the module from a Rust crate, or from a service in TypeScript.

use std::{
    path::{Path, PathBuf},
    process::Stdio,
    sync::{Arc, Mutex, PoisonError},
};

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use replicator_cli::{
    Failure, init,
    interface::Interface,
    module::typescript::{self, Builder, MAIN_FILE, Project, is_client},
    output::Format,
};
use replicator_codegen as codegen;
use replicator_web::page;
use serde_json::Value;
use tokio::process::Command;

use super::files::{WatchedFiles, entries};
use crate::demo::print_line;

const NOT_BUILT: &str = "it doesn't build; save it again when it does";

/// Cargo profile for dev builds: the user's release profile, but incremental and less optimised, so that a rebuild
/// takes two seconds instead of twenty.
const PROFILE: [&str; 5] = [
    "profile.replicator-dev.inherits='release'",
    "profile.replicator-dev.opt-level=1",
    "profile.replicator-dev.lto='off'",
    "profile.replicator-dev.codegen-units=16",
    "profile.replicator-dev.incremental=true",
];

/// The sources of the module under development.
pub(super) enum Source {
    /// The folder of a Rust crate.
    Crate(PathBuf),
    /// A service in TypeScript. The builder is shared with the thread that builds.
    Script(Project, Arc<Mutex<Builder>>),
}

/// A built wasm module, and what is known about it.
pub(super) struct Build {
    pub(super) module: Bytes,
    /// True if the module differs from the running module in more than its embedded web page, or if none is running.
    pub(super) is_new_code: bool,
    /// True if the module's native code is already in this user's compilation cache.
    pub(super) is_compiled: bool,
    /// Build inputs outside [`Source::folder`], which must be watched too.
    pub(super) outside: Vec<PathBuf>,
}

impl Source {
    pub(super) fn open(path: &Path) -> Result<Self, Failure> {
        if path.join("Cargo.toml").is_file() {
            return Ok(Self::Crate(path.to_owned()));
        }
        if path.is_dir() && !Project::is_at(path) {
            let shown = path.display();
            return Err(Failure::Usage(format!(
                "{shown} has no Cargo.toml and no {MAIN_FILE}; `replicator module new my-app` makes a service in Rust, \
                 or with --typescript in TypeScript"
            )));
        }
        let project = Project::open(path).map_err(|error| Failure::Usage(format!("{error:#}")))?;
        Ok(Self::Script(project, Arc::new(Mutex::new(Builder::new()?))))
    }

    pub(super) fn folder(&self) -> &Path {
        match self {
            Self::Crate(folder) => folder,
            Self::Script(project, _) => project.folder(),
        }
    }

    /// Returns the TypeScript sources outside the project directory that any build has read, even a failed build.
    pub(super) fn outside_scripts(&self) -> Vec<PathBuf> {
        let Self::Script(project, builder) = self else { return Vec::new() };
        let builder = builder.lock().unwrap_or_else(PoisonError::into_inner);
        builder.sources().filter(|path| !path.starts_with(project.folder())).cloned().collect()
    }

    /// Builds the module, and regenerates the JavaScript clients in its web page.
    pub(super) async fn build(&self, running: Option<&Bytes>) -> anyhow::Result<Build> {
        let Self::Script(project, builder) = self else { return build_crate(self.folder(), running).await };
        let (shared, builder) = (project.clone(), builder.clone());
        let build = move || typescript::build(&mut builder.lock().unwrap_or_else(PoisonError::into_inner), &shared);
        let built = tokio::task::spawn_blocking(build).await?;
        let built = built.map_err(|error| anyhow!("{error:#}\n  {NOT_BUILT}"))?;
        built.logs.iter().for_each(|line| print_line(format_args!("  {line}")));
        let used = built.web.iter().filter_map(|path| path.canonicalize().ok());
        let outside = used.filter(|path| !path.starts_with(project.folder())).collect();
        Ok(Build { is_compiled: true, outside, ..Build::new(built.module.into(), running) })
    }
}

impl Build {
    fn new(module: Bytes, running: Option<&Bytes>) -> Self {
        let is_new_code = running.is_none_or(|running| page::embed(running, &[]) != page::embed(&module, &[]));
        Self { module, is_new_code, is_compiled: false, outside: Vec::new() }
    }
}

/// Builds a Rust crate. If its code has changed, regenerates the JavaScript clients in its web page. If a client
/// changes, builds again to embed it.
async fn build_crate(folder: &Path, running: Option<&Bytes>) -> anyhow::Result<Build> {
    let build = async || {
        let file = build_module(folder, running.is_none()).await?;
        anyhow::Ok(Build::new(init::read_module(&file, Format::Table)?.into(), running))
    };
    let built = build().await?;
    let clients = clients(folder);
    if clients.is_empty() || !built.is_new_code {
        return Ok(built);
    }
    let Some(interface) = Interface::of(&built.module)? else { return Ok(built) };
    let mut written = WatchedFiles::default();
    for client in clients {
        written.add(&client);
        codegen::write(&client, &codegen::of_page(&interface))?;
    }
    if written.have_changed() { build().await } else { Ok(built) }
}

/// Returns the folders in the crate that contain a generated JavaScript client.
fn clients(folder: &Path) -> Vec<PathBuf> {
    if is_client(folder) {
        return vec![folder.to_owned()];
    }
    let folders = entries(folder).filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    folders.flat_map(|folder| clients(&folder.path())).collect()
}

/// Runs `cargo build`, and returns the path of the wasm file. Cargo prints diagnostics to stderr, and also its progress
/// if `is_first`.
async fn build_module(folder: &Path, is_first: bool) -> anyhow::Result<PathBuf> {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.arg("build").args(PROFILE.iter().flat_map(|setting| ["--config", setting]));
    cargo.args(["--profile", "replicator-dev", "--target", "wasm32-unknown-unknown"]);
    cargo.arg("--message-format=json-render-diagnostics").args((!is_first).then_some("--quiet"));
    // `output` would replace the standard error by a pipe, and hide the compiler's messages.
    let building = cargo.current_dir(folder).stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn();
    let output = building.context("can't run cargo")?.wait_with_output().await?;
    if !output.status.success() {
        bail!(NOT_BUILT);
    }
    let manifest = folder.canonicalize()?.join("Cargo.toml");
    let module = select_module(&String::from_utf8_lossy(&output.stdout), &manifest);
    module.context("the crate makes no module: its Cargo.toml needs [lib] crate-type = [\"cdylib\", \"rlib\"]")
}

/// Selects the wasm file from Cargo's JSON `messages`. Skips the files of `cdylib` dependencies, which Cargo doesn't
/// copy to the folder of the profile. Prefers the package of `manifest`, which may also be a workspace without a package.
fn select_module(messages: &str, manifest: &Path) -> Option<PathBuf> {
    let mut modules = Vec::new();
    for artifact in messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
        let is_own = artifact["manifest_path"].as_str().map(Path::new) == Some(manifest);
        let files = artifact["filenames"].as_array().into_iter().flatten().filter_map(Value::as_str).map(PathBuf::from);
        let files = files.filter(|file| file.extension().is_some_and(|ending| ending == "wasm"));
        let files = files.filter(|file| file.parent().is_some_and(|folder| folder.ends_with("replicator-dev")));
        modules.extend(files.map(|file| (is_own, file)));
    }
    modules.into_iter().max().map(|(_, file)| file)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn module_of_the_crate_is_preferred_to_that_of_a_dependency() {
        let dependency =
            r#"{"manifest_path":"/zip/Cargo.toml","filenames":["/replicator-dev/build/zip/1f/out/zip.wasm"]}"#;
        let own = r#"{"manifest_path":"/app/Cargo.toml","filenames":["/replicator-dev/app.wasm","/replicator-dev/libapp.rlib"]}"#;
        let expected = Some(PathBuf::from("/replicator-dev/app.wasm"));
        assert_eq!(select_module(&format!("{dependency}\n{own}\n"), Path::new("/app/Cargo.toml")), expected);
        assert_eq!(select_module(&format!("{dependency}\n{own}\n"), Path::new("/workspace/Cargo.toml")), expected);
        assert_eq!(select_module(dependency, Path::new("/app/Cargo.toml")), None);
    }

    #[test]
    fn generated_clients_are_found_in_any_folder() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(clients(folder.path()), Vec::<PathBuf>::new());
        let client = folder.path().join("web/client");
        fs::create_dir_all(&client).unwrap();
        ["connection.js", "replicator.d.ts"].iter().for_each(|file| fs::write(client.join(file), "").unwrap());
        assert_eq!(clients(folder.path()), [client]);
    }
}
