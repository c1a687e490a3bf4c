//! `replicator module build`: makes the module of a service in TypeScript, or links WASI into a module.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use clap::Args;
use serde_json::json;

use super::{
    trial::{self, Finding},
    typescript::{self, Builder, Project},
    upload,
};
use crate::{Failure, Output, init, output};

#[derive(Debug, Args)]
#[command(
    after_help = "The module of a service contains its main file, all that this imports, the folder migrations beside it, and the web page that it names. Equal
sources give equal bytes. Types are removed, and not checked. Cargo builds the modules of services in Rust.

Commands that take a module also take the same sources as this one, and build or link them for themselves.

Examples:
  replicator module build
  replicator module build shop/app.ts --out shop.wasm
  replicator module build counter.wasm    # compiled for WASI, such as from Go"
)]
pub struct BuildArgs {
    /// The service's main file, a folder with app.ts, or a module that imports WASI
    #[arg(default_value = ".", value_name = "FILE.ts|FOLDER|FILE.wasm")]
    source: PathBuf,
    /// The module file to write. Default: target/APP.wasm beside the main file, or FILE.linked.wasm
    #[arg(long, value_name = "FILE.wasm")]
    out: Option<PathBuf>,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn run(BuildArgs { source, out, output }: BuildArgs) -> Result<(), Failure> {
    if let Some(out) = out.as_deref().filter(|out| Project::is_at(out) || out.is_dir()) {
        return Err(Failure::Usage(format!("--out names the module's file, such as app.wasm, not {}", out.display())));
    }
    let (module, default_file) = if source.extension().is_some_and(|extension| extension == "wasm") {
        let bytes = init::read(&source)?;
        let linked = init::link_wasi(&source, &bytes)?.unwrap_or(bytes);
        replicator_machine::load::check(&linked).map_err(|error| anyhow!("{}: {error}", source.display()))?;
        (linked, source.with_extension("linked.wasm"))
    } else {
        let project = Project::open(&source).map_err(|error| Failure::Usage(format!("{error:#}")))?;
        let built = typescript::build(&mut Builder::new()?, &project)?;
        built.logs.iter().for_each(|line| output::print_remark(output.output, line));
        check_tables(&built.module).await?;
        (built.module, project.folder().join(format!("target/{}.wasm", built.app)))
    };
    let file = out.unwrap_or(default_file);
    write_module(&file, &module)?;
    let shown = std::env::current_dir().ok().and_then(|here| file.strip_prefix(here).ok()).unwrap_or(&file).display();
    let hash = output::hex(&upload::hash(&module));
    let json = json!({ "module": shown.to_string(), "bytes": module.len(), "sha256": hash });
    output::print(output.output, json, || format!("built {shown} ({})\n{hash}", output::bytes(module.len() as u64)))
}

/// Fails if a migration fails, or if a SQL statement doesn't match the schema. Ignores other findings, because the
/// service runs without its configuration here.
async fn check_tables(module: &[u8]) -> Result<(), Failure> {
    let report = trial::check(Bytes::copy_from_slice(module), 0, Bytes::new()).await?;
    let refused = report.results.into_iter().filter(|result| result.finding == Finding::Refused);
    let is_about_tables =
        |text: &str| [".sql", "doesn't fit the module", "out of fuel"].iter().any(|it| text.contains(it));
    let faults =
        refused.filter(|result| result.name == "statements" || is_about_tables(&result.message.to_lowercase()));
    let faults: Vec<String> = faults.map(|result| result.message).collect();
    if faults.is_empty() { Ok(()) } else { Err(anyhow!("{}", faults.join("\n")).into()) }
}

/// Writes `module` atomically through a temporary file. Creates the parent directory if necessary.
pub(super) fn write_module(file: &Path, module: &[u8]) -> anyhow::Result<()> {
    let new = file.with_extension(format!("wasm.{}", std::process::id()));
    let folder = file.parent().map_or(Ok(()), fs::create_dir_all);
    let written = folder.and_then(|()| fs::write(&new, module)).and_then(|()| fs::rename(&new, file));
    written.with_context(|| format!("can't write {}", file.display()))
}
