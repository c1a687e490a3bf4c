//! `replicator test`: runs the tests of a service in TypeScript.

use std::path::{Path, PathBuf};

use anstyle::AnsiColor;
use anyhow::{Context as _, anyhow};
use clap::Args;
use replicator_typescript::{Builder, Built, Project, TestResult, find_tests};
use serde_json::{Value, json};

use crate::{
    Failure, Output,
    output::{self, Format, paint},
};

#[derive(Debug, Args)]
#[command(
    after_help = "Each test starts a fresh copy of the service's real module, and controls its users, its time and the answers to its fetches. The service is the
nearest app.ts, or else NAME.ts for NAME.test.ts. Exit code 1 if a test fails, or if none runs. Cargo runs the tests of services in Rust.

Examples:
  replicator test
  replicator test app.test.ts --name refused"
)]
pub struct TestArgs {
    /// Files with tests, or folders in which all files *.test.ts are run
    #[arg(default_value = ".", value_name = "FILE.test.ts|FOLDER")]
    paths: Vec<PathBuf>,
    /// Run only the tests whose names contain this text
    #[arg(long, value_name = "TEXT")]
    name: Option<String>,
    #[command(flatten)]
    output: Output,
}

/// Runs the command.
///
/// # Errors
/// If a test fails, or if the service or a file of tests can't be built.
pub fn run(args: &TestArgs) -> Result<(), Failure> {
    let (format, filter) = (args.output.output, args.name.as_deref().unwrap_or_default());
    let (mut builder, mut results) = (Builder::new()?, Vec::new());
    let mut latest: Option<(Project, Built)> = None;
    for file in files(&args.paths)? {
        let project = Project::of_tests(&file)?;
        let built = match latest.take().filter(|(known, _)| *known == project) {
            Some((_, built)) => built,
            None => builder.build(&project)?,
        };
        let shown = file.strip_prefix(".").unwrap_or(&file).display().to_string();
        let mut report = |result: TestResult| {
            if format == Format::Table {
                let _ = output::print_text(result_text(&shown, &result)); // The summary reports write errors.
            }
            results.push(result_json(&shown, &result));
        };
        builder.test(&project, &built, &file, filter, &mut report).with_context(|| format!("can't run {shown}"))?;
        latest = Some((project, built));
    }
    let failed = results.iter().filter(|result| result["passed"] == false).count();
    let passed = results.len() - failed;
    let json = json!({ "passed": passed, "failed": failed, "tests": results });
    output::print(format, json, || format!("\n{passed} passed, {failed} failed"))?;
    match (passed, failed) {
        (0, 0) if args.name.is_some() => Err(anyhow!("no test has {filter:?} in its name").into()),
        (0, 0) => Err(anyhow!("these files declare no test").into()),
        (_, 0) => Ok(()),
        _ => Err(anyhow!("{} failed", output::count(failed, "test")).into()),
    }
}

fn files(paths: &[PathBuf]) -> Result<Vec<PathBuf>, Failure> {
    let mut files = Vec::new();
    for path in paths {
        let found =
            if path.is_dir() { find_tests(path)? } else { Vec::from_iter(path.is_file().then(|| path.clone())) };
        if found.is_empty() {
            return Err(Failure::Usage(nothing_found(path)));
        }
        files.extend(found);
    }
    Ok(files)
}

fn nothing_found(path: &Path) -> String {
    let shown = path.display();
    match (path.is_dir(), path.join("Cargo.toml").is_file()) {
        (false, _) => format!("there is no {shown}; to select tests by their names, use --name"),
        (_, true) => format!("{shown} has no file *.test.ts; `cargo test` runs the tests of a service in Rust"),
        _ => format!("{shown} has no file *.test.ts; `replicator module new --typescript my-app` makes an example"),
    }
}

fn result_text(file: &str, TestResult { name, failure, logs }: &TestResult) -> String {
    let (word, colour) = if failure.is_some() { ("fail", AnsiColor::Red) } else { ("ok", AnsiColor::Green) };
    let mut details: Vec<String> = logs.iter().map(|line| format!("log: {line}")).collect();
    if let Some(failure) = failure {
        details.push(failure.message.clone());
        if let (Some(file), Some(line)) = (&failure.file, failure.line) {
            details.push(format!("at {file}:{line}: {}", failure.source.as_deref().unwrap_or_default()));
        }
    }
    let details: String = details.iter().flat_map(|text| text.lines()).map(|line| format!("      {line}\n")).collect();
    let colour = paint(colour);
    format!("{colour}{word:<5}{colour:#} {file}: {name}\n{details}")
}

fn result_json(file: &str, TestResult { name, failure, logs }: &TestResult) -> Value {
    let described = failure
        .as_ref()
        .map(|failure| json!({ "message": failure.message, "file": failure.file, "line": failure.line }));
    json!({ "file": file, "name": name, "passed": failure.is_none(), "failure": described, "logs": logs })
}
