//! `replicator module check`: finds problems of a module without a cluster.

use std::path::{Path, PathBuf};

use anstyle::AnsiColor;
use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use clap::Args;
use replicator_offline::check::{CheckResult, Example, Finding, GENERATED_REQUESTS, Report, Workload, check};
use replicator_terminal::decode;
use replicator_types::LogIndex;
use serde_json::{Deserializer, Value, json};

use crate::{
    Failure, Output, app_config, init,
    output::{self, Format, paint},
    replay::{
        parse_user,
        source::{Source, on_machine_thread},
    },
};

#[derive(Debug, Args)]
#[command(
    after_help = "Without --log the module gets generated requests of several users: calls of its methods if it describes them, and otherwise
words, random bytes, and variations of earlier requests. Exit code 0: no problem was found. 1: a cluster would refuse the module,
or couldn't activate it. 3: its results depend on more than the log and the logical state.

A JSON request in the file for --requests may begin with a user: {\"$user\": \"account:ann\", \"book\": {\"room\": 7}}

Examples:
  replicator module check target/wasm32-unknown-unknown/release/my_app.wasm
  replicator module check my_app.wasm --requests requests.txt
  replicator module check my_app.wasm --log tests/run.fixture"
)]
pub struct CheckArgs {
    /// The module
    #[arg(value_name = "FILE.wasm")]
    module: PathBuf,
    /// Run the module with a real log: a fixture from `replicator replay --export FILE`, or a stopped node's data directory
    #[arg(long, value_name = "DIR|FILE")]
    log: Option<PathBuf>,
    /// Number of requests to generate, or a file with example requests: JSON objects, or one request per line. Examples
    /// run first
    #[arg(long, value_name = "N|FILE", default_value = "2000", conflicts_with = "log", value_parser = parse_request_source)]
    requests: RequestSource,
    /// The application's configuration, which is passed to the module
    #[arg(long, value_name = "FILE", conflicts_with = "log")]
    app_config: Option<PathBuf>,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, Clone)]
enum RequestSource {
    Generated(u64),
    Examples(PathBuf),
}

fn parse_request_source(text: &str) -> Result<RequestSource, String> {
    match text.parse() {
        Ok(many @ 1..=10_000_000) => Ok(RequestSource::Generated(many)),
        Ok(_) => Err("1 to 10000000 requests can be made up".to_owned()),
        Err(_) => Ok(RequestSource::Examples(text.into())),
    }
}

/// Reads the example requests in `file`. A service's requests are text. Those of another module may be binary.
fn read_examples(file: &Path, is_service: impl FnOnce() -> bool) -> Result<Vec<Example>, Failure> {
    let bytes = init::read(file)?;
    match decode(&bytes) {
        Err(_) if !is_service() => examples(&bytes),
        text => examples(text.with_context(|| format!("can't read {}", file.display()))?.as_bytes()),
    }
}

/// Parses example requests: JSON objects, which may span several lines, or otherwise one request per line.
fn examples(text: &[u8]) -> Result<Vec<Example>, Failure> {
    if let Some(objects) = json_objects(text)? {
        return Ok(objects);
    }
    let lines = text.split(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line)).zip(1..);
    let given = lines.filter(|(request, _)| !request.is_empty());
    let example = |(request, line)| Example { line, request: Bytes::copy_from_slice(request), user: None };
    Ok(given.map(example).collect())
}

/// JSON key that names the sender of an example request. It is removed before the module gets the request.
const USER: &str = "$user";

/// Parses a sequence of JSON objects. None if the text contains anything else.
fn json_objects(text: &[u8]) -> Result<Option<Vec<Example>>, Failure> {
    let (mut values, mut start, mut objects) = (Deserializer::from_slice(text).into_iter::<Value>(), 0, Vec::new());
    while let Some(value) = values.next() {
        let Ok(Value::Object(mut object)) = value else { return Ok(None) };
        let blank = text[start..].iter().take_while(|byte| byte.is_ascii_whitespace()).count();
        let (from, to) = (start + blank, values.byte_offset());
        let line = 1 + text[..from].iter().filter(|byte| **byte == b'\n').count();
        let user = object.remove(USER).map(|user| parse_user(user.as_str().unwrap_or_default())).transpose();
        let user = user.map_err(|why| Failure::Usage(format!("{USER} in line {line} of --requests: {why}")))?;
        let request = match user {
            Some(_) => Value::Object(object).to_string().into(),
            None => Bytes::copy_from_slice(&text[from..to]),
        };
        objects.push(Example { line, request, user });
        start = to;
    }
    Ok(Some(objects))
}

pub(super) fn run(args: &CheckArgs) -> Result<(), Failure> {
    // The check links WASI itself, so that it can report what is wrong with the imports.
    let module: Bytes = match super::typescript::Project::is_at(&args.module) {
        true => init::read_module(&args.module, args.output.output)?.into(),
        false => init::read(&args.module)?.into(),
    };
    let config = app_config::read(args.app_config.as_deref(), &module, args.output.output)?;
    let source = args.log.as_deref().map(|log| Source::open(log, args.output.output)).transpose()?;
    let workload = match &source {
        None => {
            let (requests, given) = match &args.requests {
                RequestSource::Generated(requests) => (*requests, Vec::new()),
                RequestSource::Examples(file) => {
                    (GENERATED_REQUESTS, read_examples(file, || app_config::is_service(&module))?)
                }
            };
            Workload::Generated { requests, given, config }
        }
        Some(source) => Workload::Log(source.history()),
    };
    let report = on_machine_thread(|| {
        let bar = output::bar("checking", 0, "{prefix} {spinner} {pos} entries");
        Ok(check(&module, &workload, &mut |at: LogIndex| bar.set_position(at.0))?)
    })?;
    print_report(&report, args.output.output)?;
    judge(&report)
}

/// Fails if `report` finds that a cluster would reject the module, or that the module is nondeterministic.
pub fn judge(report: &Report) -> Result<(), Failure> {
    let told = |finding: Finding| {
        let results = report.results.iter().filter(|result| result.finding == finding);
        let mut names = Vec::from_iter(results.map(|result| result.name));
        names.dedup();
        names.join(", ")
    };
    if report.has(Finding::Refused) {
        return Err(anyhow!("the module is refused: see {}", told(Finding::Refused)).into());
    }
    if report.has(Finding::Nondeterministic) {
        return Err(Failure::Damage(anyhow!(
            "the module isn't deterministic: see {}",
            told(Finding::Nondeterministic)
        )));
    }
    Ok(())
}

/// Returns a finding's label, its colour, and for failures the `kind` in the JSON output.
pub const fn finding_style(finding: Finding) -> (&'static str, AnsiColor, Option<&'static str>) {
    match finding {
        Finding::Ok => ("ok", AnsiColor::Green, None),
        Finding::Warn => ("warn", AnsiColor::Yellow, None),
        Finding::Refused => ("fail", AnsiColor::Red, Some("refused")),
        Finding::Nondeterministic => ("fail", AnsiColor::Red, Some("nondeterministic")),
    }
}

fn print_report(report: &Report, format: Format) -> Result<(), Failure> {
    let checks = report.results.iter().map(|result| {
        let (word, _, kind) = finding_style(result.finding);
        json!({ "check": result.name, "result": word, "kind": kind, "message": result.message })
    });
    let info = report.info.as_ref();
    let json = json!({
        "module": info.map(|info| info.description.as_str()),
        "bytes": info.map(|info| info.bytes),
        "compile_ms": report.compile_time.map(|time| (time.as_secs_f64() * 1e3).round()),
        "refused": report.has(Finding::Refused),
        "nondeterministic": report.has(Finding::Nondeterministic),
        "dearest_call": report.costliest_call.as_ref().map(super::diff::costliest_json),
        "checks": checks.collect::<Vec<_>>(),
    });
    let line = |result: &CheckResult| {
        let (word, colour, _) = finding_style(result.finding);
        let colour = paint(colour);
        format!("{colour}{word:<5}{colour:#} {:<12} {}\n", result.name, result.message)
    };
    output::print(format, json, || report.results.iter().map(line).collect())
}

#[cfg(test)]
mod tests {
    use replicator_types::User;

    use super::*;

    #[test]
    fn examples_are_lines_or_json_objects() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let found = |content: &[u8]| -> Vec<(usize, String)> {
            std::fs::write(&file, content).unwrap();
            let text = |example: Example| (example.line, String::from_utf8(example.request.to_vec()).unwrap());
            read_examples(file.path(), || false).unwrap().into_iter().map(text).collect()
        };
        let expected =
            |all: &[(usize, &str)]| all.iter().map(|(line, text)| (*line, (*text).to_owned())).collect::<Vec<_>>();
        assert_eq!(found(b"add x 1\r\n\nget x"), expected(&[(1, "add x 1"), (3, "get x")]));
        assert_eq!(found(b"\x01\0\x02\0"), expected(&[(1, "\x01\0\x02\0")]));
        let Err(failure) = read_examples(file.path(), || true) else { panic!("a service got binary examples") };
        assert!(failure.message().contains("save the file as UTF-8"), "{}", failure.message());
        assert_eq!(found(b"\xff\xfea\0"), expected(&[(1, "a")]));
        let objects = expected(&[(1, "{\n  \"free\": {}\n}"), (4, "{\"book\": {}}")]);
        let text = "{\n  \"free\": {}\n}\n{\"book\": {}}\n";
        assert_eq!(found(text.as_bytes()), objects);
        assert_eq!(
            found(&format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()),
            objects
        );
        assert_eq!(found(b"{\"a\": 1,}\n{}"), expected(&[(1, "{\"a\": 1,}"), (2, "{}")]));
        let named = examples(br#"{"$user": "account:ann", "book": {}}"#).unwrap();
        assert_eq!(named[0].request, r#"{"book":{}}"#);
        assert_eq!(named[0].user, User::try_from("account:ann".to_owned()).ok());
        let Err(Failure::Usage(why)) = examples(b"{\"free\": {}}\n{\"$user\": \"ann\", \"book\": {}}") else {
            panic!()
        };
        assert!(why.starts_with("$user in line 2") && why.contains("account:ann"), "{why}");
    }
}
