//! `replicator replay --test`: turns a wrong answer into a test of the service's crate.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, anyhow};
use replicator_machine::{QueryOutcome, RequestResult};
use replicator_offline::{History, OfflineError, Recording, Replay, client_response};
use replicator_terminal::read_text;
use replicator_types::LogIndex;
use serde_json::{Value, json};

use super::{ReplayArgs, parse_queries, source::on_machine_thread};
use crate::{Failure, new_file::NewFile, output};

/// How many entries a recording has at most, unless --from is given.
const ENTRIES_MAX: u64 = 10_000;

/// Records the calls before the wrong answer, and writes a test that repeats them.
pub(super) fn run(args: &ReplayArgs, history: &dyn History, until: LogIndex, file: &Path) -> Result<(), Failure> {
    let name = file.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
    if file.extension().is_none_or(|ending| ending != "rs") || !is_identifier(name) {
        return Err(Failure::Usage(format!("--test {}: name a file like tests/lost_room.rs", file.display())));
    }
    if args.query.len() > 1 {
        return Err(Failure::Usage("--test takes one --query".into()));
    }
    let machine = MachineType::find(file)?;
    let recording_file = file.with_extension("run");
    let test_file = NewFile::begin(file, Some(args.force))?;
    let calls_file = NewFile::begin(&recording_file, Some(args.force))?;
    let from = first_state(args, history, until)?;
    let (recording, text, answer) = on_machine_thread(|| {
        let bar = output::bar("recording", until.0 + 1, output::ENTRIES);
        let progress = &mut |at: LogIndex| bar.set_position(at.0);
        let mut replay = Replay::begin(history, from, history.modules())?;
        replay.run_to(from, progress)?;
        let recording = Recording::run(&mut replay, until, progress)?;
        let machine = replay.machine();
        let query = parse_queries(args, machine, history)?.pop();
        let answer = match &query {
            Some(query) => match machine.query_as(args.user.as_ref(), None, query).map_err(OfflineError::Query)? {
                QueryOutcome::Answered { result, .. } => result,
                QueryOutcome::Refused(refusal) => return Err(anyhow!("the query is refused: {refusal}").into()),
            },
            None => recording.result_at(until).cloned().ok_or_else(|| {
                Failure::Usage(format!(
                    "entry {until} isn't a request that was executed; name one by --until, as `replicator log requests` lists them, or give \
                     a --query"
                ))
            })?,
        };
        let text = recording.to_text(machine, query.as_ref().map(|query| (args.user.as_ref(), &query[..])));
        Ok((recording, text, answer))
    })?;
    let (seen, test) = machine.write_test(name, &recording, until, &answer, args.expect.as_deref())?;
    fs::write(&calls_file.scratch, text).context("can't write the recording")?;
    fs::write(&test_file.scratch, test).context("can't write the test")?;
    calls_file.finish()?;
    let shown = |path: &Path| path.display().to_string();
    let (test, calls) = (shown(file), shown(&recording_file));
    let json = json!({ "test": test, "recording": calls, "calls": recording.len(), "answer": seen });
    test_file.finish_with(args.cluster.output.output, json, || {
        format!(
            "{test} repeats {} after entry {}, and fails as long as the answer is wrong: {seen}\n\n  cargo test --test {name}\n\n\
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
            Ok(LogIndex(until.0.saturating_sub(ENTRIES_MAX)).max(earliest))
        }
    }
}

fn is_identifier(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_lowercase() || c == '_')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// The type in an author's crate that `#[service]` or `export!` makes a module of.
#[derive(Debug, PartialEq, Eq)]
struct MachineType {
    krate: String,
    name: String,
    is_service: bool,
}

impl MachineType {
    /// Finds the type in the crate to which a new test belongs.
    fn find(test: &Path) -> anyhow::Result<Self> {
        let path = std::path::absolute(test)?;
        let mut folders = path.ancestors().skip(1);
        let crate_folder = folders.find(|folder| folder.join("Cargo.toml").is_file()).with_context(|| {
            format!("{} is in no crate: name a file in the folder `tests` of your crate", test.display())
        })?;
        // A new crate has no folder for tests.
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let read = |path: PathBuf| read_text(&path).with_context(|| format!("can't read {}", path.display()));
        let manifest: toml::Table = read(crate_folder.join("Cargo.toml"))?.parse().context("Cargo.toml")?;
        let text = |table: &str, key: &str| Some(manifest.get(table)?.get(key)?.as_str()?.to_owned());
        let krate = text("lib", "name").or_else(|| text("package", "name")).unwrap_or_default().replace('-', "_");
        let source = crate_folder.join(text("lib", "path").unwrap_or_else(|| "src/lib.rs".to_owned()));
        let (name, is_service) = Self::in_source(&read(source.clone())?)
            .with_context(|| format!("{} has neither #[service] nor export!", source.display()))?;
        Ok(Self { krate, name, is_service })
    }

    /// Finds the type's name, and whether it is a service.
    fn in_source(source: &str) -> Option<(String, bool)> {
        let code: String =
            source.lines().filter(|line| !line.trim_start().starts_with("//")).flat_map(|line| [line, "\n"]).collect();
        let after = |text: &str, mark: &str| Some(text.split_once(mark)?.1.trim_start().to_owned());
        let service = after(&code, "#[service(").and_then(|code| after(&code, "impl "));
        let is_service = service.is_some();
        let name = service.or_else(|| after(&code, "export!("))?;
        let end = name.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(name.len());
        Some((name[..end].to_owned(), is_service))
    }

    /// Writes the test. Also returns the answer as the test gets it.
    fn write_test(
        &self,
        name: &str,
        recording: &Recording,
        until: LogIndex,
        answer: &RequestResult,
        expected: Option<&str>,
    ) -> Result<(String, String), Failure> {
        let literal = |answer: &str| {
            let marks = "#".repeat(1 + answer.matches('#').count());
            if self.is_service { format!("r{marks}\"{answer}\"{marks}") } else { format!("b\"{answer}\"") }
        };
        let (seen, assertion) = match (client_response(answer), expected) {
            (response, Some(expected)) => {
                let seen = response.map_or_else(|trap| format!("a panic: {trap}"), |response| self.text(response));
                let expected = self.expected(expected).map_err(Failure::Usage)?;
                (seen, format!("assert_eq!(answer, {});", literal(&expected)))
            }
            (Ok(response), None) => {
                let seen = self.text(response);
                let told =
                    "// This is the answer that was wrong. If you know the right one, write it here, with assert_eq!.";
                (seen.clone(), format!("{told}\n    assert_ne!(answer, {});", literal(&seen)))
            }
            (Err(trap), None) => {
                let told = "// In the cluster, this call panicked. A test fails then, too.";
                (format!("a panic: {trap}"), format!("{told}\n    assert_ne!(answer, {});", literal("")))
            }
        };
        let Self { krate, name: machine, is_service } = self;
        let harness = if *is_service { "service::testing::Harness" } else { "statemachine::testing::Harness" };
        let from = recording.from.index;
        let mut uses = [format!("use {harness};"), format!("use {krate}::{machine};")];
        uses.sort(); // as rustfmt does
        let test = format!(
            "//! A wrong answer of a cluster, recorded by `replicator replay --test`.\n\n\
             {}\n\n\
             #[test]\n\
             fn {name}() {{\n    \
             // {name}.run has the state after entry {from} of the log, and the calls up to entry {until}.\n    \
             let (_, answer) = Harness::<{machine}>::recorded(include_str!(\"{name}.run\"));\n    \
             {assertion}\n\
             }}\n",
            uses.join("\n")
        );
        Ok((seen, test))
    }

    /// Formats an answer as `Harness::recorded` returns it.
    fn text(&self, answer: &[u8]) -> String {
        let json = serde_json::from_slice::<Value>(answer).ok().filter(|_| self.is_service);
        json.map_or_else(|| answer.escape_ascii().to_string(), |answer| answer.to_string())
    }

    /// Completes an expected result to an answer.
    fn expected(&self, expected: &str) -> Result<String, String> {
        if !self.is_service {
            return Ok(expected.as_bytes().escape_ascii().to_string());
        }
        let value: Value = serde_json::from_str(expected).map_err(|error| format!("--expect isn't JSON: {error}"))?;
        let is_answer = ["ok", "error", "invalid"].iter().any(|name| value.get(name).is_some());
        Ok(if is_answer { value } else { json!({ "ok": value }) }.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn type_of_the_module_is_found_in_the_source() {
        let find = |source| MachineType::in_source(source);
        let service = "/// Uses #[service(x)]\n#[service(app = \"rooms\", schema = 1)]\nimpl Rooms {\n";
        assert_eq!(find(service), Some(("Rooms".to_owned(), true)));
        assert_eq!(find("// export!(No);\nexport!(Counter);"), Some(("Counter".to_owned(), false)));
        assert_eq!(find("fn main() {}"), None);
    }

    #[test]
    fn expected_result_is_completed_to_an_answer() {
        let service = MachineType { krate: "rooms".into(), name: "Rooms".into(), is_service: true };
        assert_eq!(service.expected("[ 7 ]").as_deref(), Ok(r#"{"ok":[7]}"#));
        assert_eq!(service.expected(r#"{"error": "taken"}"#).as_deref(), Ok(r#"{"error":"taken"}"#));
        assert!(service.expected("seven").is_err());
    }
}
