//! Renders calls in the JSON format of services, for display: binary calls through the module's `show` hook, and
//! outgoing HTTP requests.

use std::collections::HashMap;

use bytes::Bytes;
use replicator_machine::{
    AppliedEntry, Command, Entry, Machine, ModuleSource, Outcome, Presenter, RequestResult, Shown,
};
use replicator_types::SessionId;
use serde_json::{Value, json};

use crate::{LoggedCall, OfflineError, client_response, state::active_module};

/// A call's request, response and events, rendered as JSON by the module.
#[derive(Debug, Clone)]
pub struct ShownCall {
    pub request: Bytes,
    /// `None` if the call has no response, or the module doesn't render it.
    pub answer: Option<Bytes>,
    pub events: Vec<Bytes>,
}

/// A log entry and its result, for display. The request, response and pushes are JSON where the module can render them,
/// and raw bytes otherwise.
#[derive(Debug, Clone)]
pub struct ShownEntry {
    pub entry: Entry,
    pub applied: AppliedEntry,
}

impl ShownEntry {
    /// Renders `entry` and its result `applied` with the module in `presenter`.
    pub(crate) fn new(presenter: &mut Presenter, entry: &Entry, applied: &AppliedEntry) -> Result<Self, OfflineError> {
        let mut shown = Self { entry: entry.clone(), applied: applied.clone() };
        if let Command::Request { request, .. } | Command::UserRequest { request, .. } = &mut shown.entry.command {
            if let Outcome::Executed { result, .. } = &mut shown.applied.outcome
                && let Ok(answer) = client_response(result)
                && let Some(json) = show(presenter, Shown::Answer { request, answer })?
            {
                *result = RequestResult::Reply(json);
            }
            if let Some(json) = show(presenter, Shown::Request(request))? {
                *request = json;
            }
        }
        for push in &mut shown.applied.pushes {
            if let Some(json) = show(presenter, Shown::Event(&push.payload))? {
                push.payload = json;
            }
        }
        Ok(shown)
    }
}

/// Returns the module's JSON for `bytes`, or None if the module can't render them.
fn show(presenter: &mut Presenter, bytes: Shown<'_>) -> Result<Option<Bytes>, OfflineError> {
    Ok(presenter.show(bytes).map_err(OfflineError::Query)?.map(Bytes::from))
}

/// Renders calls as JSON through the active module, and tracks which caller each session belongs to.
#[derive(Default)]
pub(crate) struct CallPresenter {
    /// None until the active module is first needed.
    pub(crate) module: Option<Presenter>,
    /// Has each session whose opening or caller was seen. None for a session without a caller.
    pub(crate) callers: HashMap<SessionId, Option<String>>,
}

impl CallPresenter {
    /// Sets `call.shown` to the module's JSON rendering. If `call.account` is unset, fills in the caller that the
    /// module has reported for `session`.
    pub(crate) fn show(
        &mut self,
        call: &mut LoggedCall,
        session: SessionId,
        machine: &Machine,
        modules: &dyn ModuleSource,
    ) -> Result<(), OfflineError> {
        let presenter = match &mut self.module {
            Some(presenter) => presenter,
            none => none.insert(Presenter::new(active_module(machine, modules)?)),
        };
        let mut show = |bytes| show(presenter, bytes);
        let Some(request) = show(Shown::Request(&call.request))? else { return Ok(()) };
        let answer = call.result.as_ref().ok().and_then(|result| client_response(result).ok());
        let answer = answer.map(|answer| show(Shown::Answer { request: &call.request, answer })).transpose()?.flatten();
        let events = call.events.iter().map(|event| Ok(show(Shown::Event(event))?.unwrap_or_else(|| event.clone())));
        let events = events.collect::<Result<_, OfflineError>>()?;
        let parsed = answer.as_ref().and_then(|answer| serde_json::from_slice::<Value>(answer).ok());
        if let Some(caller) = parsed.as_ref().and_then(|answer| answer["caller"].as_str()) {
            self.callers.insert(session, Some(caller.to_owned()));
        }
        call.account = call.account.take().or_else(|| self.callers.get(&session).cloned()?);
        call.is_caller_unknown = call.account.is_none() && !self.callers.contains_key(&session);
        call.shown = Some(ShownCall { request, answer, events });
        Ok(())
    }
}

/// Renders an outgoing HTTP request and its response as a call of the pseudo-method `$fetch`. Omits the headers, which
/// may contain credentials.
pub(crate) fn fetch_as_call(request: &[u8], answer: &[u8]) -> (Bytes, RequestResult) {
    let ((asked, sent), (answered, received)) = (split_message(request), split_message(answer));
    let method = header(&asked, ":method").unwrap_or("GET");
    let request = json!({ "$fetch": { "method": method, "url": header(&asked, ":url"), "body": sent } });
    let answer = match header(&answered, ":status").and_then(|status| status.parse::<u16>().ok()) {
        Some(status @ ..400) => json!({ "ok": { "status": status, "body": received } }),
        Some(status) => json!({ "error": { "status": status, "body": received } }),
        None => json!({ "error": header(&answered, ":error").unwrap_or("no answer") }),
    };
    (request.to_string().into(), RequestResult::Reply(answer.to_string().into()))
}

/// Splits an encoded HTTP request or response into its headers and its body (`docs/reference/guest-abi.md`).
fn split_message(message: &[u8]) -> (String, String) {
    let text = String::from_utf8_lossy(message);
    let (headers, body) = text.split_once("\n\n").unwrap_or((&text, ""));
    (headers.to_owned(), body.to_owned())
}

fn header<'a>(headers: &'a str, name: &str) -> Option<&'a str> {
    headers.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fetch_is_shown_with_status_and_body_and_without_headers() {
        let request = b":url: https://sms.example/send\nauthorization: secret\n\n";
        let shown = |answer: &[u8]| fetch_as_call(request, answer);
        let reply = |text: &'static str| RequestResult::Reply(text.into());
        assert_eq!(shown(b"").0, r#"{"$fetch":{"body":"","method":"GET","url":"https://sms.example/send"}}"#);
        assert_eq!(shown(b":status: 200\nx: y\n\na\n\nb").1, reply(r#"{"ok":{"body":"a\n\nb","status":200}}"#));
        assert_eq!(shown(b":status: 404\n\n").1, reply(r#"{"error":{"body":"","status":404}}"#));
        assert_eq!(shown(b":error: too late\n\n").1, reply(r#"{"error":"too late"}"#));
    }
}
