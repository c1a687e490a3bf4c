//! Builds the benchmarks' services in TypeScript. Each compared program builds them with its own engine.

use std::{fs, os::unix::fs::symlink, path::Path};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use tokio::process::Command;

/// Lets `program` build a service from `files`, given as `(path, text)`. The service may import the packages in
/// `node_modules`, which must be an absolute path.
pub(super) async fn build(
    program: &Path,
    files: &[(&str, &str)],
    node_modules: Option<&Path>,
) -> anyhow::Result<Bytes> {
    let dir = tempfile::tempdir()?;
    fs::create_dir(dir.path().join("migrations"))?;
    for (path, text) in files {
        fs::write(dir.path().join(path), text)?;
    }
    if let Some(packages) = node_modules {
        symlink(packages, dir.path().join("node_modules"))?;
    }
    let mut build = Command::new(program);
    build.args(["module", "build", "--out", "app.wasm"]).current_dir(&dir).kill_on_drop(true);
    let built = build.output().await.with_context(|| format!("can't run {}", program.display()))?;
    let complaint = String::from_utf8_lossy(&built.stderr);
    ensure!(built.status.success(), "{} can't build the service: {}", program.display(), complaint.trim());
    Ok(fs::read(dir.path().join("app.wasm"))?.into())
}
