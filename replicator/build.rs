//! Sets `REPLICATOR_BUILD` to `VERSION-COMMIT_TIME-COMMIT_HASH`. The time precedes the hash, so that package managers
//! can order builds.
//!
//! Only the top-level crate embeds the build id, so that a new commit doesn't rebuild the other crates.

use std::{env, path::Path, process::Command};

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // git appends to this file at each commit and checkout.
    if let Some(log) = git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(|log| Path::new(log).exists()) {
        println!("cargo::rerun-if-changed={log}");
    }
    let version = env::var("CARGO_PKG_VERSION").expect("Cargo sets it");
    // If the source is an archive that was unpacked inside another repository, git has no commit of these files. Then,
    // as without git, there is only the version.
    let format = ["--format=%cd-%h", "--date=format-local:%Y%m%d%H%M%S", "--abbrev=8"];
    let commit = git(&[&["log", "-1", "--no-show-signature"], &format[..], &["--", ".."]].concat());
    let build = commit.map_or_else(|| version.clone(), |commit| format!("{version}-{commit}"));
    println!("cargo::rustc-env=REPLICATOR_BUILD={build}");
}

/// Runs git and returns its trimmed output. None if git is missing, fails or prints nothing.
fn git(arguments: &[&str]) -> Option<String> {
    // `safe.directory` lets git read a repository that another user owns, as in a container.
    let command =
        Command::new("git").args(["-c", "safe.directory=*"]).args(arguments).env("TZ", "UTC").output().ok()?;
    let printed = String::from_utf8(command.stdout).ok()?.trim().to_owned();
    (command.status.success() && !printed.is_empty()).then_some(printed)
}
