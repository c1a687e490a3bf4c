//! Asks the module whether it admits a provider's user, and enforces its verdict.
//!
//! The module's login method runs at each login. A bearer token has no login, so the method runs when a node first sees
//! the token, and the node caches an admission for [`VERDICT_AGE_MAX`]. A refusal isn't cached.

use std::time::{Duration, Instant};

use replicator_calls::current_state;
use replicator_types::{ModuleHash, User};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tonic::{
    Status,
    codegen::http::{Method, Request},
};

use super::{LoggedIn, Users, profile::Profile};
use crate::{
    DEADLINE,
    access::{self, AccessLevel},
    errors,
};

/// How long the module's admission of a bearer token holds. Afterwards the module is asked again.
const VERDICT_AGE_MAX: Duration = Duration::from_mins(10);

/// The gRPC methods and HTTP endpoints that execute no request of the caller, by the last segment of their names.
const READING: [&str; 14] = [
    "OpenSession",
    "CloseSession",
    "KeepAlive",
    "Query",
    "QueryStream",
    "Subscribe",
    "Watch",
    "DescribeApplication",
    "ServerReflectionInfo",
    "query",
    "events",
    "watch",
    "interface",
    "user",
];

/// What the module lets a login or a token do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Full,
    /// Only queries, subscriptions, and a route's GET and HEAD.
    ReadOnly,
}

/// A provider's token that is valid, and whose user the configuration admits.
#[derive(Debug)]
pub(super) struct VerifiedToken {
    pub(super) user: User,
    /// The claim `exp`, in Unix seconds.
    pub(super) expires_s: u64,
    profile: Profile,
    /// Locked while the module is asked, so that concurrent calls with a new token share one log entry.
    verdict: Mutex<Option<Verdict>>,
}

/// A module's admission of a token.
#[derive(Debug)]
struct Verdict {
    module: ModuleHash,
    asked: Instant,
    access: Access,
}

impl VerifiedToken {
    pub(super) fn new(user: User, profile: Profile, expires_s: u64) -> Self {
        Self { user, expires_s, profile, verdict: Mutex::default() }
    }
}

impl LoggedIn {
    /// Checks that `request` needs no more than this login's access.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if the login may only read, and `request` may change something.
    pub fn check_access<B>(&self, request: &Request<B>) -> Result<(), Status> {
        let only_reads = || match access::method_access(request) {
            (_, Some(AccessLevel::Everybody)) => true,
            (access::ROUTES, _) => matches!(*request.method(), Method::GET | Method::HEAD),
            (name, _) => name.rsplit_once('/').is_some_and(|(_, last)| READING.contains(&last)),
        };
        match self.access == Access::Full || only_reads() {
            true => Ok(()),
            false => Err(Status::permission_denied("this login or token may only read")),
        }
    }
}

impl Users {
    /// Returns what the active module lets the bearer of `token` do.
    ///
    /// # Errors
    /// As [`Self::admit`].
    pub(super) async fn admit_token(&self, token: &VerifiedToken) -> Result<Access, Status> {
        let Some(node) = &self.0.node else { return Ok(Access::Full) };
        let module = current_state(node, Instant::now() + DEADLINE).await?.module;
        if !self.0.application.description(node, module).await?.admits_tokens() {
            return Ok(Access::Full);
        }
        let mut verdict = token.verdict.lock().await;
        if let Some(known) = verdict.as_ref().filter(|it| it.module == module && it.asked.elapsed() < VERDICT_AGE_MAX) {
            return Ok(known.access);
        }
        // Boxed, so that cache hits don't reserve memory for this future.
        let (asked, access) = (Instant::now(), Box::pin(self.admit(&token.user, &token.profile)).await?);
        *verdict = Some(Verdict { module, asked, access });
        Ok(access)
    }

    /// Calls the module's login method with `profile`, if there is such a method. The call runs as the user `claims:…`,
    /// which no client can authenticate as, so the module can trust the profile.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if the method refuses the user, or another status if it can't be called.
    pub(super) async fn admit(&self, user: &User, profile: &Profile) -> Result<Access, Status> {
        let (Some(node), Some(sessions)) = (&self.0.node, &self.0.sessions) else { return Ok(Access::Full) };
        let state = node.requests.latest(Instant::now() + DEADLINE).await;
        let state = state.map_err(|error| errors::error_with_details(node, error))?;
        let described = self.0.application.description(node, state.module).await?;
        let Some(interface) = &described.interface else { return Ok(Access::Full) };
        let Some(method) = &interface.logged_in else { return Ok(Access::Full) };
        let request = json!({ method: { "profile": profile } }).to_string();
        let time_max = node.requests.deadline(DEADLINE) - Instant::now();
        let executed = sessions.execute_as(user.as_claims(), request.into(), time_max).await?;
        let answer: Value = serde_json::from_slice(&executed.response).unwrap_or_default();
        match (answer.get("ok"), answer.get("error")) {
            (Some(result), _) if interface.admission && result == "read_only" => Ok(Access::ReadOnly),
            (Some(_), _) => Ok(Access::Full),
            (_, Some(Value::String(why))) => Err(Status::permission_denied(why)),
            (_, Some(why)) => Err(Status::permission_denied(format!("the application refuses this login: {why}"))),
            _ => Err(Status::internal(format!("the application can't take this login: {answer}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{METHODS, PlainHttp, ToRoute};

    #[test]
    fn read_only_login_executes_no_request() {
        let login = LoggedIn { access: Access::ReadOnly, ..LoggedIn::visitor(User::of_login(&[1; 32])) };
        let request = |verb: &str, path: &str| Request::builder().method(verb).uri(path);
        let may =
            |request: tonic::codegen::http::request::Builder| login.check_access(&request.body(()).unwrap()).is_ok();
        for (path, _) in METHODS.into_iter().filter(|(_, level)| level.lets_users_in()) {
            assert_eq!(may(request("POST", path)), !path.contains("/Execute"), "{path}");
        }
        for (verb, path, expected) in
            [("POST", "/v1/query/a", true), ("POST", "/v1/call/query", false), ("GET", "/v1/webhook/user", false)]
        {
            assert_eq!(may(request(verb, path).extension(PlainHttp)), expected, "{path}");
        }
        for (verb, expected) in [("GET", true), ("HEAD", true), ("POST", false), ("DELETE", false)] {
            assert_eq!(may(request(verb, "/api/query").extension(PlainHttp).extension(ToRoute)), expected, "{verb}");
        }
    }
}
