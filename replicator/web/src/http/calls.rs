//! Handles `POST /v1/call/METHOD`.

use std::time::{Duration, Instant};

use bytes::Bytes;
use replicator_environment::ConnectionOrigin;
use replicator_node::CallerId;
use serde_json::Value;
use statemachine_wire::passwords::looks_like_password;
use tonic::codegen::http::{HeaderMap, StatusCode, header::HeaderName, request::Parts};

use super::{
    HttpApi, HttpError,
    answer::{HttpResponse, module_answer},
    arguments::{checked_arguments_in, text_of},
    heartbeats::HEARTBEATS,
    idempotency_field, require_interface,
};
use crate::{
    DEADLINE, DEADLINE_MAX,
    interface::{Interface, Kind},
    memory::memory_of,
    users::{AdmittedCaller, Users},
};

const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// The sender of an admitted call.
#[derive(Debug, Clone, Default)]
pub struct HttpCaller {
    pub(super) admitted: AdmittedCaller,
    pub(super) id: CallerId,
}

/// Returns the id under which the scheduler shares capacity fairly: the user, or else the network address. Anonymous
/// callers can create any number of users, so only their address counts.
pub fn caller_id(
    users: &Users,
    admitted: &AdmittedCaller,
    origin: Option<&ConnectionOrigin>,
    headers: &HeaderMap,
) -> CallerId {
    let connection = origin.map(|origin| origin.number);
    match admitted.user.as_ref().filter(|_| !admitted.is_anonymous) {
        Some(user) => CallerId::new(user.as_str(), connection),
        None => CallerId::new(origin.and_then(|origin| users.network(origin, headers)), connection),
    }
}

/// Returns the timeout for a call. Clients that accept heartbeats get the maximum, because they can tell a slow node
/// from a dead node.
pub(super) fn time_max(headers: &HeaderMap) -> Duration {
    if headers.contains_key(HEARTBEATS) { DEADLINE_MAX } else { DEADLINE }
}

impl HttpApi {
    /// Describes the sender of a call that access control has admitted.
    pub(super) fn caller_of(&self, parts: &Parts) -> HttpCaller {
        self.caller(parts.extensions.get::<AdmittedCaller>().cloned().unwrap_or_default(), parts)
    }

    /// Like [`Self::caller_of`], but with `admitted` replacing the identity from access control.
    pub(super) fn caller(&self, admitted: AdmittedCaller, parts: &Parts) -> HttpCaller {
        HttpCaller { id: caller_id(&self.users, &admitted, parts.extensions.get(), &parts.headers), admitted }
    }

    /// Executes a method with the arguments in `body`.
    pub(super) async fn call_method(
        &self,
        method: &str,
        parts: &Parts,
        body: Bytes,
    ) -> Result<HttpResponse, HttpError> {
        let time_max = time_max(&parts.headers);
        let described = self.application.active_description(&self.node, Instant::now() + time_max).await?;
        let interface = require_interface(&described)?;
        let once = idempotency_field(parts.headers.get(IDEMPOTENCY_KEY).map(text_of))?;
        let check = |arguments: &Value| reject_stray_password(interface, method, arguments);
        let arguments = checked_arguments_in(&body, described.has_int128, &memory_of(&parts.extensions), check)?;
        drop(body);
        let call = ["{", &once, &json_string(method), ":", &arguments, "}"].concat();
        drop(arguments);
        let executed = self.sessions.execute(self.caller_of(parts), call.into(), time_max).await?;
        Ok(self.with_position(module_answer(executed.response), executed.log_index))
    }
}

/// Rejects a call with a password that no request of the module takes, as from the client of an earlier version. The
/// module sees a call only after it was logged.
fn reject_stray_password(interface: &Interface, method: &str, arguments: &Value) -> Result<(), HttpError> {
    let request = interface.methods.iter().find(|known| known.name == method && known.kind == Kind::Request);
    let stray = match request {
        Some(request) => {
            let is_declared = |name: &str| request.arguments.iter().any(|declared| declared.name == name);
            let given = arguments.as_object().into_iter().flatten();
            given.filter(|(name, _)| !is_declared(name)).find_map(|(name, value)| password_in(name, value))
        }
        None if method.starts_with('$') => None, // The framework's methods aren't in the interface.
        None => password_in("", arguments),
    };
    let Some(name) = stray else { return Ok(()) };
    let why = format!("there is no request {method:?} that takes {name:?}; a query with a password needs /v1/query");
    Err(HttpError::invalid(StatusCode::BAD_REQUEST, why))
}

/// Returns `name`, or else the name of a field in `value`, if it looks like a password's.
fn password_in<'a>(name: &'a str, value: &'a Value) -> Option<&'a str> {
    match value {
        _ if looks_like_password(name) => Some(name),
        Value::Array(items) => items.iter().find_map(|item| password_in("", item)),
        Value::Object(fields) => fields.iter().find_map(|(name, value)| password_in(name, value)),
        _ => None,
    }
}

fn json_string(text: &str) -> String {
    serde_json::to_string(text).expect("each text has a JSON form")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn password_reaches_the_log_only_in_an_argument_that_a_request_declares() {
        let method = |name, kind| {
            let arguments = [json!({ "name": "password_hint", "schema": true, "required": true })];
            json!({ "name": name, "kind": kind, "doc": "", "arguments": arguments, "returns": true })
        };
        let methods = [method("set", "request"), method("get", "query")];
        let interface = json!({ "app": "a", "version": "1", "methods": methods, "events": [], "$defs": {} });
        let interface = serde_json::from_value(interface).unwrap();
        for (method, arguments, is_logged) in [
            ("set", json!({ "password_hint": { "pwd": "" }, "other": "password" }), true),
            ("set", json!({ "password": "" }), false),
            ("get", json!({ "password_hint": "" }), false),
            ("gone", json!([{ "user": { "Password": "" } }]), false),
            ("gone", json!({ "name": "" }), true),
            ("$account", json!({ "sign_up": { "password": {} } }), true),
        ] {
            assert_eq!(
                reject_stray_password(&interface, method, &arguments).is_ok(),
                is_logged,
                "{method} {arguments}"
            );
        }
    }
}
