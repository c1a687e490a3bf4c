//! Builds the crate of a module.

use std::{
    path::{Path, PathBuf},
    process::Stdio,
};

use anyhow::{Context as _, bail};
use bytes::Bytes;
use replicator_cli::{init, interface::Interface, module::client};
use replicator_web::page;
use serde_json::Value;
use tokio::process::Command;

use super::files::{SavedFiles, entries};

/// The profile with which crates are built: the user's release profile, but incremental and with fewer optimisations. So
/// a change takes two seconds instead of twenty.
const PROFILE: [&str; 5] = [
    "profile.replicator-dev.inherits='release'",
    "profile.replicator-dev.opt-level=1",
    "profile.replicator-dev.lto='off'",
    "profile.replicator-dev.codegen-units=16",
    "profile.replicator-dev.incremental=true",
];

/// The module that a build has made.
pub(super) struct Build {
    pub(super) file: PathBuf,
    pub(super) module: Bytes,
    /// Whether the module differs from the running one in more than its web page.
    pub(super) is_new_code: bool,
    /// The files of the crate before and after the clients of its page were generated.
    pub(super) generated: Option<(SavedFiles, SavedFiles)>,
}

/// Builds the crate. If the methods of the service have changed, also generates the clients of its web page, and embeds
/// the page again.
pub(super) async fn build_with_clients(folder: &Path, running: Option<&Bytes>) -> anyhow::Result<Build> {
    let build = async || {
        let file = build_module(folder, running.is_none()).await?;
        let module = Bytes::from(init::read_module(&file, replicator_cli::output::Format::Table)?);
        let is_new_code = running.is_none_or(|running| page::embed(running, &[]) != page::embed(&module, &[]));
        anyhow::Ok(Build { file, module, is_new_code, generated: None })
    };
    let built = build().await?;
    let clients = clients(folder);
    if clients.is_empty() || !built.is_new_code {
        return Ok(built);
    }
    let Some(interface) = Interface::of(&built.module)? else { return Ok(built) };
    let before = SavedFiles::in_folder(folder);
    for client in clients {
        client::write(&client, &client::of_page(&interface))?;
    }
    let after = SavedFiles::in_folder(folder);
    if after == before {
        return Ok(built);
    }
    Ok(Build { generated: Some((before, after)), ..build().await? })
}

/// Returns the folders in the crate that contain a generated JavaScript client.
fn clients(folder: &Path) -> Vec<PathBuf> {
    if ["connection.js", "replicator.d.ts"].iter().all(|file| folder.join(file).is_file()) {
        return vec![folder.to_owned()];
    }
    let folders = entries(folder).filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    folders.flat_map(|folder| clients(&folder.path())).collect()
}

/// Builds the crate and returns the path of its module. The compiler prints its own messages; with `is_first`, also which
/// crates it compiles.
async fn build_module(folder: &Path, is_first: bool) -> anyhow::Result<PathBuf> {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.arg("build").args(PROFILE.iter().flat_map(|setting| ["--config", setting]));
    cargo.args(["--profile", "replicator-dev", "--target", "wasm32-unknown-unknown"]);
    cargo.arg("--message-format=json-render-diagnostics").args((!is_first).then_some("--quiet"));
    // `output` would replace the standard error by a pipe, and hide the compiler's messages.
    let building = cargo.current_dir(folder).stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn();
    let output = building.context("can't run cargo")?.wait_with_output().await?;
    if !output.status.success() {
        bail!("it doesn't build; save it again when it does");
    }
    let made = String::from_utf8_lossy(&output.stdout).into_owned();
    let artifacts = made.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let files = artifacts.flat_map(|artifact| artifact["filenames"].as_array().cloned().unwrap_or_default());
    let modules = files.filter_map(|file| Some(PathBuf::from(file.as_str()?)));
    let module = modules.filter(|file| file.extension().is_some_and(|ending| ending == "wasm")).max();
    module.context("the crate makes no module: its Cargo.toml needs [lib] crate-type = [\"cdylib\", \"rlib\"]")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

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
