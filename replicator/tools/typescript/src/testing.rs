//! Runs the tests of a service, without a cluster.
//!
//! A test file runs in an instance of the TypeScript engine, with the library `statemachine/typescript/runtime/test`.
//! That instance can't call the host, so tests are asynchronous: the host polls the library for the operation that the
//! test awaits, performs it on a real state machine with the service's module, and passes the result back.

mod carrier;
mod http;
mod recorded;
mod service;

use std::path::Path;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use replicator_machine::{SandboxError, with_apply_stack};
use serde::Deserialize;
use serde_json::{Value, json};

pub use self::recorded::{is_typescript, limits_line, parse_answer, repeat};
use self::{
    recorded::Repeated,
    service::{Action, Origin, Service},
};
use crate::{Builder, Built, Project, bundle::Bundle, engine::Instance, project::read_text};

/// The time at which every test begins, in milliseconds since 1970: 2030-01-01T00:00:00Z.
const START_MS: i64 = 1_893_456_000_000;

#[derive(Debug)]
pub struct TestResult {
    pub name: String,
    pub failure: Option<TestFailure>,
    /// Console output of the test and the service.
    pub logs: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
pub struct TestFailure {
    pub message: String,
    /// The file in which the test failed, relative to the project's directory.
    pub file: Option<String>,
    pub line: Option<usize>,
    /// The source text of the failing line.
    #[serde(skip)]
    pub source: Option<String>,
}

/// The operation that a running test awaits from the host, or the test's end.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Step {
    /// Start a new service instance. Instances are numbered from 0 in the order of their starts.
    Start {
        app: String,
        config: String,
        time_ms: Option<i64>,
        recording: Option<String>,
    },
    /// Replay the recording at this path, and return the response to its last call.
    Recorded(String),
    Act {
        service: usize,
        action: Action,
    },
    End(Option<TestFailure>),
}

impl Builder {
    /// Runs the tests in `file` whose names contain `filter`, and reports each when it ends. `built` is the project's
    /// module.
    ///
    /// # Errors
    /// If the file can't be built or evaluated.
    pub fn test(
        &mut self,
        project: &Project,
        built: &Built,
        file: &Path,
        filter: &str,
        report: &mut (dyn FnMut(TestResult) + Send),
    ) -> Result<()> {
        let bundle = self.bundle(project, &file.canonicalize()?)?;
        bundle.test_import.as_ref().context("it has no tests: import { test } from \"replicator/test\"")?;
        let module = Bytes::from(built.module.clone());
        let mut instance = self.load_tests(&bundle)?;
        let names: Vec<String> = instance.call("$testNames", "")?;
        for (number, name) in names.into_iter().enumerate().filter(|(_, name)| name.contains(filter)) {
            let mut logs = Vec::new();
            let ended = with_apply_stack(|| run(&mut instance, file, number, &built.app, &module, &mut logs))?;
            if ended.as_ref().is_err_and(|error| error.is::<SandboxError>()) {
                instance = self.load_tests(&bundle)?;
            }
            let failure =
                ended.unwrap_or_else(|error| Some(TestFailure { message: format!("{error:#}"), ..Default::default() }));
            report(TestResult { name, failure: failure.map(|failure| failure.with_source(project)), logs });
        }
        Ok(())
    }

    fn load_tests(&self, bundle: &Bundle) -> Result<Instance> {
        let mut instance = self.engine.start_runtime(true)?;
        instance.command::<()>(&json!({ "clock": START_MS }))?;
        instance.evaluate(bundle)?;
        Ok(instance)
    }
}

/// Runs test `number` of `file`, performing the operations that it awaits. Returns its failure, or `None` if it passed.
fn run(
    instance: &mut Instance,
    file: &Path,
    number: usize,
    built_app: &str,
    module: &Bytes,
    logs: &mut Vec<String>,
) -> Result<Option<TestFailure>> {
    let mut services: Vec<Service> = Vec::new();
    let (mut input, mut now_ms) = (json!({ "begin": number }), START_MS);
    let folder = file.parent().expect("a file is in a folder");
    loop {
        instance.command::<()>(&json!({ "clock": now_ms }))?;
        instance.call::<()>("$testContinue", &input.to_string())?;
        logs.extend(instance.command::<Vec<String>>(&json!({ "logs": null }))?);
        let result = match instance.call("$testStep", "")? {
            Step::End(failure) => return Ok(failure),
            Step::Start { app, config, time_ms, recording } => {
                anyhow::ensure!(app == built_app, "these tests can start only the service {built_app}, not {app}");
                let origin = match recording {
                    Some(recording) => Repeated::run(&folder.join(recording), &app, module, logs)?.into_origin()?,
                    None => Origin {
                        config: config.into(),
                        time_us: time_ms.unwrap_or(now_ms).saturating_mul(1_000),
                        ..Origin::default()
                    },
                };
                let service = Service::start(&app, module, origin)?;
                now_ms = service.now_ms();
                services.push(service);
                Ok(Value::Null)
            }
            Step::Recorded(recording) => Repeated::run(&folder.join(recording), built_app, module, logs)
                .and_then(|repeated| Ok(parse_answer(&repeated.answer)?.to_string().into())),
            Step::Act { service, action } => {
                let service = services.get_mut(service).context("start the service inside of the test that uses it")?;
                let known = service.logs.len();
                let result = service.act(action);
                logs.extend_from_slice(&service.logs[known..]);
                now_ms = service.now_ms();
                result
            }
        };
        input = result.map_or_else(|error| json!({ "error": format!("{error:#}") }), |value| json!({ "ok": value }));
    }
}

impl TestFailure {
    fn with_source(self, project: &Project) -> Self {
        let source = || {
            let text = read_text(&project.folder().join(self.file.as_ref()?)).ok()?;
            Some(text.lines().nth(self.line?.checked_sub(1)?)?.trim().to_owned())
        };
        Self { source: source(), ..self }
    }
}
