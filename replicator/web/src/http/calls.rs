//! Handles `POST /v1/call/METHOD`.

use std::time::{Duration, Instant};

use bytes::Bytes;
use replicator_environment::ConnectionOrigin;
use replicator_node::CallerId;
use tonic::codegen::http::{HeaderMap, header::HeaderName, request::Parts};

use super::{
    HttpApi, HttpError,
    answer::{HttpResponse, module_answer},
    arguments::{arguments_in, text_of},
    heartbeats::HEARTBEATS,
    idempotency_field, require_interface,
};
use crate::{
    DEADLINE, DEADLINE_MAX,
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
        require_interface(&described)?;
        let once = idempotency_field(parts.headers.get(IDEMPOTENCY_KEY).map(text_of))?;
        let arguments = arguments_in(&body, described.has_int128, &memory_of(&parts.extensions))?;
        drop(body);
        let call = ["{", &once, &json_string(method), ":", &arguments, "}"].concat();
        drop(arguments);
        let executed = self.sessions.execute(self.caller_of(parts), call.into(), time_max).await?;
        Ok(self.with_position(module_answer(executed.response), executed.log_index))
    }
}

fn json_string(text: &str) -> String {
    serde_json::to_string(text).expect("each text has a JSON form")
}
