//! `replicator replay --test`: turns a wrong response in the log into a regression test of the service.

mod rust;
mod typescript;

use std::{fs, path::Path};

use anyhow::{Context as _, anyhow};
use replicator_machine::{QueryOutcome, RequestResult};
use replicator_offline::{History, OfflineError, Recording, Replay};
use replicator_types::LogIndex;
use replicator_typescript::{is_typescript, limits_line};
use serde_json::{Value, json};

use self::rust::MachineType;
use super::{ReplayArgs, parse_queries, source::on_machine_thread};
use crate::{Failure, module::quoted, new_file::NewFile, output};

/// Maximum number of log entries in a test's recording, unless `--from` is given.
const ENTRIES_MAX: u64 = 10_000;

/// The inputs for generating a regression test.
struct Case<'a> {
    name: &'a str,
    /// The entry after which the recording begins.
    from: LogIndex,
    until: LogIndex,
    /// The cluster's wrong answer.
    answer: &'a RequestResult,
    /// The value of --expect.
    expected: Option<&'a str>,
}

enum Language {
    Rust(MachineType),
    TypeScript,
}

impl Language {
    /// Returns the language and the name of the test in `file`.
    fn of_test(file: &Path) -> Result<(Self, &str), Failure> {
        let file_name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        match (file_name.strip_suffix(".rs"), file_name.strip_suffix(".test.ts")) {
            (Some(name), _) if is_identifier(name) => Ok((Self::Rust(MachineType::find(file)?), name)),
            (_, Some(name)) if !file_name.starts_with('.') => {
                typescript::check_place(file, name)?;
                Ok((Self::TypeScript, name))
            }
            _ => Err(Failure::Usage(format!(
                "--test {}: name a file like tests/lost_room.rs for Rust, or lost_room.test.ts for TypeScript",
                file.display()
            ))),
        }
    }

    /// Checks that a test in this language can repeat the calls of `module`.
    fn check_module(&self, module: &[u8]) -> Result<(), Failure> {
        let advice = match (self, is_typescript(module)) {
            (Self::Rust(_), true) => "the service is in TypeScript; name a file like lost_room.test.ts",
            (Self::TypeScript, false) => {
                "the module isn't in TypeScript; for Rust, name a file like tests/lost_room.rs"
            }
            _ => return Ok(()),
        };
        Err(Failure::Usage(format!("--test: {advice}")))
    }
}

/// Records the calls that led to the wrong response, and writes a test to `file` that replays them.
pub(super) fn run(args: &ReplayArgs, history: &dyn History, until: LogIndex, file: &Path) -> Result<(), Failure> {
    let (language, name) = Language::of_test(file)?;
    if args.query.len() > 1 {
        return Err(Failure::Usage("--test takes one --query".into()));
    }
    // A new service has no `tests` directory yet.
    file.parent().map_or(Ok(()), fs::create_dir_all).context("can't make the test's folder")?;
    let recording_file = file.with_file_name(format!("{name}.run"));
    let test_file = NewFile::begin(file, Some(args.force))?;
    let calls_file = NewFile::begin(&recording_file, Some(args.force))?;
    let from = first_state(args, history, until)?;
    let (recording, text, answer, module) = on_machine_thread(|| {
        let bar = output::bar("recording", until.0 + 1, output::ENTRIES);
        let progress = &mut |at: LogIndex| bar.set_position(at.0);
        let mut replay = Replay::begin(history, from, history.modules())?;
        replay.run_to(from, progress)?;
        let mut recording = Recording::run(&mut replay, until, progress)?;
        if matches!(language, Language::TypeScript) {
            recording.drop_refusals();
        }
        let machine = replay.machine();
        let module = machine.active_module().and_then(|module| history.modules().module(&module));
        let module = module.context("the log has no module")?;
        language.check_module(&module)?;
        let query = parse_queries(args, machine, history)?.pop();
        let answer = match &query {
            Some(query) => match machine.query_as(args.user.as_ref(), None, query).map_err(OfflineError::Query)? {
                QueryOutcome::Answered { result, .. } => result,
                QueryOutcome::Refused(refusal) => return Err(anyhow!("the query is rejected: {refusal}").into()),
            },
            None => recording.result_at(until).cloned().ok_or_else(|| {
                Failure::Usage(format!(
                    "entry {until} isn't a request that was executed; name one by --until, as `replicator log requests` lists them, or give \
                     a --query"
                ))
            })?,
        };
        let mut text = recording.to_text(machine, query.as_ref().map(|query| (args.user.as_ref(), &query[..])));
        if let (Language::TypeScript, Some(genesis)) = (&language, machine.genesis()) {
            text.insert_str(0, &limits_line(&genesis.limits));
        }
        Ok((recording, text, answer, module))
    })?;
    let case = Case { name, from: recording.from.index, until, answer: &answer, expected: args.expect.as_deref() };
    let ((seen, test), command) = match &language {
        Language::Rust(machine) => (machine.write_test(&case)?, format!("cargo test --test {name}")),
        Language::TypeScript => (typescript::write_test(&case)?, format!("replicator test {}", quoted(file))),
    };
    fs::write(&calls_file.scratch, text).context("can't write the recording")?;
    if matches!(language, Language::TypeScript) {
        typescript::check_recording(&calls_file.scratch, &module, &answer)?;
    }
    fs::write(&test_file.scratch, test).context("can't write the test")?;
    calls_file.finish()?;
    let shown = |path: &Path| path.display().to_string();
    let (test, calls) = (shown(file), shown(&recording_file));
    let json = json!({ "test": test, "recording": calls, "calls": recording.len(), "answer": seen });
    test_file.finish_with(args.cluster.output.output, json, || {
        format!(
            "{test} repeats {} after entry {}, and fails as long as the answer is wrong: {seen}\n\n  {command}\n\n\
             {calls} has the state and the requests, which may contain personal data",
            output::count(recording.len(), "call"),
            recording.from.index,
        )
    })
}

/// Returns the entry after which the recording begins.
fn first_state(args: &ReplayArgs, history: &dyn History, until: LogIndex) -> Result<LogIndex, Failure> {
    match args.from {
        Some(from) if LogIndex(from) >= until => {
            Err(Failure::Usage(format!("--from {from} is to be below entry {until}, which is tested")))
        }
        Some(from) => Ok(LogIndex(from)),
        None => {
            let earliest = history.earliest_start().unwrap_or_default();
            Ok(LogIndex(until.0.saturating_sub(ENTRIES_MAX)).max(earliest).min(until))
        }
    }
}

fn is_identifier(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_lowercase() || c == '_')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Parses `--expect`, and wraps it as `{"ok": VALUE}` unless it is already a complete response.
fn complete_answer(expected: &str) -> Result<Value, String> {
    let value: Value = serde_json::from_str(expected).map_err(|error| format!("--expect isn't JSON: {error}"))?;
    let is_answer = ["ok", "error", "invalid"].iter().any(|name| value.get(name).is_some());
    Ok(if is_answer { value } else { json!({ "ok": value }) })
}
