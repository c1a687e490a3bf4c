//! Resolves the login identities in log entries to the service's own accounts.

use replicator_machine::{Machine, QueryOutcome, RequestResult};
use replicator_types::User;
use serde_json::Value;

use crate::{OfflineError, ServiceCall};

/// A query for the name of the caller's account. Only services with accounts of their own can answer it.
pub const ACCOUNT_QUERY: &[u8] = br#"{"$account": {"name": {}}}"#;
/// A query for the user of the caller's account.
const USER_QUERY: &[u8] = br#"{"$account": {"user": {}}}"#;
/// The method that creates accounts, and logs users in and out.
const ACCOUNT_METHOD: &str = "$account";

/// Looks up users' accounts by querying the service. Results aren't cached, because any method or timer may end a
/// login.
#[derive(Default)]
pub(crate) struct Accounts {
    /// True once a lookup has shown that the service doesn't support accounts.
    pub(crate) are_missing: bool,
}

/// Whether the active module is a service with accounts of its own.
pub(crate) fn has_accounts(machine: &mut Machine) -> Result<bool, OfflineError> {
    Ok(machine.wants_users() && query_ok(machine, &User::of_login(&[0; 32]), ACCOUNT_QUERY)?.is_some())
}

/// Whether a request may log its caller in to an account.
pub(crate) fn may_log_in(request: &[u8]) -> bool {
    ServiceCall::read(request).is_some_and(|call| call.method == ACCOUNT_METHOD)
}

impl Accounts {
    /// Returns the account to which `user` is logged in now, such as `account:ann`.
    pub(crate) fn find(&mut self, machine: &mut Machine, user: &User) -> Result<Option<String>, OfflineError> {
        if self.are_missing || !user.as_str().starts_with("login:") {
            return Ok(None);
        }
        let account = query_ok(machine, user, USER_QUERY)?;
        self.are_missing = account.is_none();
        Ok(account.as_ref().and_then(Value::as_str).map(str::to_owned))
    }
}

/// Runs `query` as `user`, and returns the reply's `ok` field. Returns `None` on any failure, such as an unknown query.
pub(crate) fn query_ok(machine: &mut Machine, user: &User, query: &[u8]) -> Result<Option<Value>, OfflineError> {
    Ok(match machine.query_as(Some(user), None, query).map_err(OfflineError::Query)? {
        QueryOutcome::Answered { result: RequestResult::Reply(reply), .. } => {
            serde_json::from_slice::<Value>(&reply).ok().and_then(|answer| answer.get("ok").cloned())
        }
        _ => None,
    })
}
