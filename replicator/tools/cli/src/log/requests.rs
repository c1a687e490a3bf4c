//! `replicator log requests`: replays the log to list each request with its user, time and response.

use std::path::PathBuf;

use clap::Args;
use replicator_machine::{RequestRefusal, RequestResult};
use replicator_offline::{CallFilter, CallKind, LoggedCall, ServiceCall, client_response, read_response};
use serde_json::{Value, json};

use super::latest_calls::{Listing, LogSource, list_latest};
use crate::{
    ClusterArgs, Failure,
    call::print::with_bytes,
    module::online::Replica,
    output,
    replay::{examples::preview, source::Source},
    snapshot::until::parse_time,
};

#[derive(Debug, Args)]
#[command(
    mut_arg("endpoints", |arg| arg.required(false).required_unless_present("data_dir").help(
        "Client addresses of one or more nodes of a running cluster, one of which sends its log"
    )),
    after_help = "The log contains requests, and no answers. So the requests are executed again on this computer, by the same modules. A running
node sends its log as far back as it still has it, which may take a while. A user may be given without the part that names the
source: ann stands for account:ann and certificate:shop#ann. Empty requests, such as the load of `replicator demo`, aren't listed.

Examples:
  replicator log requests --user ann --since '2026-12-22 14:00' --until '2026-12-22 15:00'
  replicator log requests --method book --refused --data-dir /var/lib/replicator/n1

`replicator replay` shows what a user saw after one of these entries."
)]
pub struct RequestsArgs {
    /// Only requests of this user
    #[arg(long, value_name = "USER")]
    user: Option<String>,
    /// Only calls of this method. The answers of fetches have the method $fetch
    #[arg(long, value_name = "NAME")]
    method: Option<String>,
    /// Only requests from this time on, such as '2026-12-22 14:05' in UTC
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<i64>,
    /// Only requests up to this time
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<i64>,
    /// Only requests that were refused or have failed
    #[arg(long)]
    refused: bool,
    /// Maximum number of requests. The latest ones are listed
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    limit: usize,
    /// Read the log from a stopped node's data directory, or from a fixture
    #[arg(long, value_name = "DIR|FILE", conflicts_with = "node")]
    data_dir: Option<PathBuf>,
    /// Include the entries at the end of the log that aren't known to be committed
    #[arg(long, requires = "data_dir")]
    to_end: bool,
    /// The running node to read from. Default: a replica that isn't the primary
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(super) async fn run(args: RequestsArgs) -> Result<(), Failure> {
    let RequestsArgs { user, method, since, until, refused, limit, data_dir, to_end, node, cluster } = args;
    let filter = CallFilter { user, method, after: None, since_us: since, until_us: until, only_failed: refused };
    let source = match &data_dir {
        Some(path) => LogSource::File(Source::open(path, cluster.output.output)?),
        None => LogSource::Node(Box::new(Replica::choose(&cluster, node.as_deref()).await?)),
    };
    let Listing { calls, left_out, unknown_callers, log_begins_us } =
        list_latest(&source, &filter, to_end, limit).await?;
    let requests: Vec<_> = calls.iter().map(call_json).collect();
    let json = json!({
        "requests": requests, "left_out": left_out, "unknown_callers": unknown_callers, "log_begins_us": log_begins_us,
    });
    cluster.print(json, || {
        let mut table = output::table(&["entry", "time", "user", "request", "answer", "fuel"]);
        for call in &calls {
            table.add_row([
                call.position.index.to_string(),
                output::utc(call.time_us),
                caller_text(call),
                call_text(call),
                route_outcome_text(call).unwrap_or_else(|| outcome_text(call_outcome(call))),
                call.fuel.map(|fuel| format!("{} ({:.1} %)", fuel.used, fuel.percent())).unwrap_or_default(),
            ]);
        }
        let earlier = "earlier requests; --limit lists more, --until and --since others";
        let earlier = (left_out > 0).then(|| ("left out", earlier.to_owned()));
        let begin = log_begins_us.map(|begin_us| {
            let begin = output::utc(begin_us);
            ("left out", format!("all requests before {begin}, because the log begins only then"))
        });
        let unknown = (unknown_callers > 0).then(|| {
            let requests = output::count(unknown_callers, "request");
            ("left out", format!("{requests} of unknown users, who have logged in before the log begins"))
        });
        output::table_text(&mut table) + &output::remarks([earlier, unknown, begin].into_iter().flatten())
    })
}

/// Returns the caller's name, or else `-`, `(timer)` or `(fetch)`.
pub(crate) fn caller_text(call: &LoggedCall) -> String {
    output::escape(call.caller().unwrap_or(match call.kind {
        CallKind::Request => "-",
        CallKind::Timer => "(timer)",
        CallKind::Fetch => "(fetch)",
    }))
}

/// Formats a call's request on one line. A fetch is shown as its HTTP method and URL.
pub(crate) fn call_text(call: &LoggedCall) -> String {
    match ServiceCall::read(&call.request).filter(|_| call.kind == CallKind::Fetch) {
        Some(ServiceCall { arguments, .. }) => {
            let [method, url] = ["method", "url"].map(|name| arguments[name].as_str().unwrap_or_default());
            preview(format!("{method} {url}").as_bytes())
        }
        None => request_text(call.shown_request()),
    }
}

/// Describes a request as `METHOD ARGUMENTS`, as `VERB PATH`, or by its bytes.
pub(crate) fn request_text(request: &[u8]) -> String {
    match ServiceCall::read(request) {
        Some(call) if let Some(route) = call.route() => preview(route.as_bytes()),
        Some(ServiceCall { method, arguments: Value::Null }) => preview(method.as_bytes()),
        Some(ServiceCall { method, arguments }) => {
            format!("{} {}", preview(method.as_bytes()), preview(arguments.to_string().as_bytes()))
        }
        None => preview(request),
    }
}

/// Returns a label for a call's outcome, such as `ok` or `trapped`, and the response or error message.
fn outcome(result: Result<&RequestResult, &RequestRefusal>) -> (&'static str, ResponseBody) {
    let result = match result {
        Ok(result) => result,
        Err(refusal) => return ("refused by the node", ResponseBody::Value(refusal.to_string().into())),
    };
    match client_response(result) {
        Err(trap) => ("trapped", ResponseBody::Value(trap.to_string().into())),
        Ok(response) => {
            let answer = read_response(response).unwrap_or_default();
            let named = [
                ("ok", "ok"),
                ("error", "refused"),
                ("invalid", "invalid"),
                ("stale", "stale"),
                ("needs", "needs a hash"),
            ];
            let found = named.into_iter().find_map(|(name, word)| Some((word, answer.get(name)?.clone())));
            match (found, result) {
                (Some((word, value)), _) => (word, ResponseBody::Value(value)),
                (None, RequestResult::Reply(_)) => ("ok", ResponseBody::Bytes(response.to_vec())),
                (None, RequestResult::Trap(_)) => ("refused", ResponseBody::Bytes(response.to_vec())),
            }
        }
    }
}

fn call_outcome(call: &LoggedCall) -> (&'static str, ResponseBody) {
    match outcome(call.shown_result().as_ref()) {
        ("refused", answer) if call.kind == CallKind::Fetch => ("failed", answer),
        outcome => outcome,
    }
}

/// Formats the response to a route's request as its status and body. None for other calls.
fn route_outcome_text(call: &LoggedCall) -> Option<String> {
    ServiceCall::read(&call.request)?.route()?;
    let (word, ResponseBody::Value(response)) = call_outcome(call) else { return None };
    let Some(status) = response["status"].as_u64() else { return response.get("password").map(|_| word.to_owned()) };
    Some(format!("{status} {}", preview(response["body"].as_str().unwrap_or_default().as_bytes())))
}

enum ResponseBody {
    /// A service method's return value, or an error message.
    Value(Value),
    /// The raw response of a module that isn't a service.
    Bytes(Vec<u8>),
}

/// Formats a request's outcome on one line, truncating a long response.
pub(crate) fn answer_text(result: Result<&RequestResult, &RequestRefusal>) -> String {
    outcome_text(outcome(result))
}

fn outcome_text((word, answer): (&str, ResponseBody)) -> String {
    let answer = match answer {
        ResponseBody::Value(Value::String(text)) => preview(text.as_bytes()),
        ResponseBody::Value(Value::Null) => String::new(),
        ResponseBody::Value(value) => preview(value.to_string().as_bytes()),
        ResponseBody::Bytes(bytes) => preview(&bytes),
    };
    match word {
        "ok" if answer.is_empty() => "ok".to_owned(),
        "ok" => answer,
        word => format!("{word}: {answer}"),
    }
}

fn call_json(call: &LoggedCall) -> Value {
    let (word, answer) = call_outcome(call);
    let mut events: Vec<_> = call.events.iter().map(|event| with_bytes(json!({}), "payload", event)).collect();
    let mut json = json!({
        "log_index": call.position.index.0,
        "epoch": call.position.epoch.0,
        "time_us": call.time_us,
        "user": call.user.as_ref().map(ToString::to_string),
        "account": call.account,
        "timer": call.kind == CallKind::Timer,
        "fetch": call.kind == CallKind::Fetch,
        "outcome": word,
        "fuel": call.fuel.map(|fuel| fuel.used),
        "fuel_limit": call.fuel.map(|fuel| fuel.limit),
    });
    if let Some(shown) = &call.shown {
        // The module has decoded its messages for display. Include the raw bytes too, for scripts.
        json = with_bytes(json, "request", &call.request);
        if let (_, ResponseBody::Bytes(bytes)) = outcome(call.result.as_ref()) {
            json["answer_hex"] = output::hex(&bytes).into();
        }
        for (event, shown) in events.iter_mut().zip(&shown.events) {
            *event = with_bytes(event.take(), "payload", shown);
        }
    }
    json["events"] = events.into();
    match ServiceCall::read(call.shown_request()) {
        Some(ServiceCall { method, arguments }) => {
            json["method"] = method.into();
            json["arguments"] = arguments;
        }
        None => json = with_bytes(json, "request", &call.request),
    }
    match answer {
        ResponseBody::Value(value) => json["answer"] = value,
        ResponseBody::Bytes(bytes) => json = with_bytes(json, "answer", &bytes),
    }
    json
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use replicator_machine::{Trap, TrapKind};
    use replicator_types::Position;

    use super::*;

    #[test]
    fn method_names_in_requests_cannot_control_the_terminal() {
        assert_eq!(request_text(br#"{"\u001b[2J": {}}"#), "1b5b324a {}");
        assert_eq!(request_text(br#""\u001b[2J""#), "1b5b324a");
    }

    #[test]
    fn answers_are_shown_without_their_envelope() {
        let call = |result| LoggedCall {
            position: Position::new(1, 7),
            time_us: 0,
            user: None,
            account: None,
            is_caller_unknown: false,
            kind: CallKind::Request,
            shown: None,
            fuel: None,
            request: Bytes::from_static(br#"{"book": {"seat": "1-7"}}"#),
            result,
            events: vec![Bytes::from_static(b"{\"booked\":7}")],
        };
        let reply = |text: &'static str| Ok(RequestResult::Reply(Bytes::from_static(text.as_bytes())));
        let trap = |message: &str| Trap { kind: TrapKind::Unreachable, message: message.to_owned() };
        let told = |result: Result<_, _>| answer_text(result.as_ref());
        assert_eq!(request_text(&call(reply("")).request), r#"book {"seat":"1-7"}"#);
        assert_eq!(told(reply(r#"{"ok":[7]}"#)), "[7]");
        assert_eq!(told(reply(r#"{"ok":null}"#)), "ok");
        assert_eq!(told(reply("12 apples")), "12 apples");
        assert_eq!(told(Ok(RequestResult::Trap(trap(r#"refused: {"error":"taken"}"#)))), "refused: taken");
        assert!(told(Ok(RequestResult::Trap(trap("oops")))).starts_with("trapped: "));
        assert!(told(Err(RequestRefusal::SessionExpired)).starts_with("refused by the node: no such session"));
        let json = call_json(&call(reply(r#"{"ok":[7]}"#)));
        assert_eq!(
            (&json["method"], &json["arguments"]["seat"], &json["answer"][0]),
            (&json!("book"), &json!("1-7"), &json!(7))
        );
    }
}
