//! Replays a recording made by `replicator replay --test` against the service's current module.
//!
//! A recording has a first line with the cluster's limits, followed by the format of
//! `statemachine/sdk/src/testing/recorded.rs`. Calls bypass the state machine, which would assign other sessions, and
//! so other random numbers.

use std::{io::Read as _, path::Path};

use anyhow::{Context as _, Result, bail};
use base16ct::mixed::decode_vec;
use bytes::Bytes;
use replicator_machine::{Limits, QueryOutcome, RequestResult, Rules, precompile, with_apply_stack};
use replicator_runtime::{Application, CallKind, Context, Setup, Swap};
use replicator_types::{Position, Seed, Sequence, SessionId, User};
use serde_json::{Value, json};
use wasmparser::{Parser, Payload};

use super::{
    carrier::{self, HEADER_BYTES},
    service::{Fault, Origin, response_of},
};

/// Prefix of a recording's first line, which holds the cluster's limits as JSON.
const LIMITS: &str = "limits\t";

/// Whether `module` was built from a service in TypeScript.
#[must_use]
pub fn is_typescript(module: &[u8]) -> bool {
    Parser::new(0).parse_all(module).map_while(Result::ok).any(|payload| match payload {
        Payload::ExportSection(exports) => exports.into_iter().flatten().any(|export| export.name == "engine_command"),
        _ => false,
    })
}

/// Formats a recording's first line, which stores `limits` so that replayed calls run out of fuel or memory as in the
/// cluster.
#[must_use]
pub fn limits_line(limits: &Limits) -> String {
    format!("{LIMITS}{}\n", json!(limits))
}

/// Parses a service's response, which is JSON or MessagePack like its request.
///
/// # Errors
/// If the answer is neither JSON nor MessagePack.
pub fn parse_answer(answer: &[u8]) -> Result<Value> {
    if answer.starts_with(b"{") {
        return statemachine_wire::http::read_response(answer).context("the answer is no valid JSON");
    }
    Ok(rmp_serde::from_slice(answer)?)
}

/// Replays the recording in `file` on `module`, and returns the last call's response. Returns `None` if a call faults.
///
/// # Errors
/// If the file is no recording, or if the module refuses the state.
pub fn repeat(file: &Path, module: &[u8]) -> Result<Option<Vec<u8>>> {
    let compiled = precompile(module)?;
    let app = compiled.info().word("app").context("the module names no application")?;
    with_apply_stack(|| match Repeated::run(file, app, module, &mut Vec::new()) {
        Err(error) if error.is::<Fault>() => Ok(None),
        repeated => Ok(Some(repeated?.answer)),
    })?
}

struct Call {
    is_query: bool,
    user: Option<User>,
    request: Bytes,
    context: Context,
}

/// A service's state after replaying a recording.
pub(super) struct Repeated {
    application: Application,
    limits: Limits,
    config: Bytes,
    /// The context of the last call.
    context: Context,
    /// The response to the last call.
    pub(super) answer: Vec<u8>,
}

impl Repeated {
    /// Restores the state recorded in `file` into `module`, and replays the recorded calls. Appends the last call's log
    /// lines to `logs`.
    ///
    /// # Errors
    /// If the file is no recording, if the module refuses the state, or if a call has a fault.
    pub(super) fn run(file: &Path, app: &str, module: &[u8], logs: &mut Vec<String>) -> Result<Self> {
        let name = file.file_name().unwrap_or_default().display();
        let text = replicator_input::read_text(file).with_context(|| format!("can't read {}", file.display()))?;
        let damaged =
            |number: usize| format!("{name}:{number}: this is no line that `replicator replay --test` writes");
        let lines: Vec<_> =
            (1..).zip(text.lines()).filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).collect();
        let [limits, state, first, ..] = lines[..] else { bail!("{name} is no recording, or has no calls") };
        let limits = parse_limits(limits.1).with_context(|| damaged(limits.0))?;
        limits.validate()?;
        let (config, state) = parse_state(state.1).with_context(|| damaged(state.0))?;
        let context = parse_call(first.1).with_context(|| damaged(first.0))?.context;

        let setup = Setup { time_us: context.time_us, seed: context.seed };
        let carrier = precompile(&carrier::module(app, &limits, state.len()))?;
        let mut application = Application::begin(carrier, &limits, &config, setup)?;
        application.set_rules(Rules::NEWEST);
        for chunk in state.chunks(limits.request_bytes as usize) {
            application.call(&context, &state.slice_ref(chunk), 0)??;
        }
        let swap = Swap::new(precompile(module)?, limits.clone(), config.clone(), Rules::NEWEST, setup);
        application.activate(swap).with_context(|| format!("the service can't take over the state in {name}"))?;

        let (mut repeated, known) = (Self { application, limits, config, context, answer: Vec::new() }, logs.len());
        for &(number, line) in &lines[2..] {
            logs.truncate(known);
            let call = parse_call(line).with_context(|| damaged(number))?;
            repeated.call(call, logs).with_context(|| format!("{name}:{number}"))?;
        }
        Ok(repeated)
    }

    fn call(&mut self, Call { is_query, user, request, context }: Call, logs: &mut Vec<String>) -> Result<()> {
        anyhow::ensure!(request.len() <= self.limits.request_bytes as usize, "the request exceeds request_bytes");
        let (result, lines) = if is_query {
            match self.application.query(&context, user.as_ref(), &request) {
                QueryOutcome::Answered { result, logs, .. } => (result, logs),
                QueryOutcome::Refused(refusal) => return Err(refusal.into()),
            }
        } else {
            let called = self.application.call_within(&context, user.as_ref(), &request, usize::MAX, u64::MAX)?;
            match called.expect("no reply is longer") {
                Ok(output) => (RequestResult::Reply(output.reply), output.logs),
                Err(trap) => (RequestResult::Trap(trap), std::mem::take(&mut self.application.undone_lines)),
            }
        };
        logs.extend(lines);
        (self.context, self.answer) = (context, response_of(&result)?.to_vec());
        Ok(())
    }

    /// Exports the state after the last replayed call, as the starting point for a test's service.
    pub(super) fn into_origin(mut self) -> Result<Origin> {
        let mut state = Vec::new();
        self.application.state_reader()?.read_to_end(&mut state)?;
        let Self { limits, config, context, .. } = self;
        Ok(Origin {
            config,
            limits,
            time_us: context.time_us,
            index: context.position.index.0,
            state: Some(state.into()),
        })
    }
}

fn parse_limits(line: &str) -> Option<Limits> {
    serde_json::from_str(line.strip_prefix(LIMITS)?).ok()
}

/// Parses a recording's `state` line into the application's configuration and its state.
fn parse_state(line: &str) -> Option<(Bytes, Bytes)> {
    let ["state", _, config, state] = fields(line)? else { return None };
    Some((bytes(config)?, bytes(state)?))
}

fn parse_call(line: &str) -> Option<Call> {
    use CallKind::{Answer, Connect, Disconnect, Request, Tick, Timer, TimerFailed};
    let [name, user, request, header] = fields(line)?;
    let header: [u8; HEADER_BYTES] = decode_vec(header).ok()?.try_into().ok()?;
    let number = |at: usize| u64::from_le_bytes(std::array::from_fn(|offset| header[at + offset]));
    let context = Context {
        kind: *[Request, Tick, Connect, Disconnect, Timer, TimerFailed, Answer].get(usize::from(header[4]))?,
        position: Position::new(1, number(8)),
        client: SessionId(*header[16..].first_chunk()?),
        time_us: number(32).cast_signed(),
        sequence: Sequence(number(40)),
        seed: Seed(*header[48..].first_chunk()?),
    };
    let user = String::from_utf8(bytes(user)?.to_vec()).ok()?;
    let user = if user.is_empty() { None } else { Some(User::try_from(user).ok()?) };
    Some(Call { is_query: name == "query", user, request: bytes(request)?, context })
}

fn fields(line: &str) -> Option<[&str; 4]> {
    Vec::from_iter(line.split('\t')).try_into().ok()
}

fn bytes(field: &str) -> Option<Bytes> {
    match field.strip_prefix("hex:") {
        Some(digits) => decode_vec(digits).ok().map(Bytes::from),
        None => Some(Bytes::copy_from_slice(field.as_bytes())),
    }
}
