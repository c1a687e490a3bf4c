//! Resolves a login secret to the service's own account, so that the module's log lines show the same user as `cx.user`.

use replicator_environment::catch_panic;
use replicator_machine::{QueryOutcome, RequestResult};
use replicator_types::User;
use serde::Deserialize;

use super::ApplyLoop;

/// A query for the user of the caller's account. Only services with accounts answer it with [`AccountReply::Ok`].
const ACCOUNT_QUERY: &[u8] = br#"{"$account": {"user": {}}}"#;

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum AccountReply {
    Ok(Option<String>),
}

impl ApplyLoop {
    /// Returns the account to which `caller` is logged in now. Costs a query, unless the module has no accounts.
    #[cold]
    pub(super) fn account_of(&mut self, caller: Option<&User>) -> Option<User> {
        let caller = caller?.as_str();
        let login = caller.strip_prefix("route:").unwrap_or(caller);
        let module = self.machine.active_module();
        if !login.starts_with("login:") || self.module_without_accounts == module {
            return None;
        }
        let login = User::try_from(login.to_owned()).ok()?;
        let outcome = catch_panic(|| self.machine.query_as(Some(&login), None, ACCOUNT_QUERY));
        let outcome = outcome.inspect_err(|_| self.machine.drop_query_instance()).ok()?.ok()?;
        let reply = match outcome {
            QueryOutcome::Answered { result: RequestResult::Reply(reply), .. } => serde_json::from_slice(&reply).ok(),
            _ => None,
        };
        let Some(AccountReply::Ok(account)) = reply else {
            self.module_without_accounts = module;
            return None;
        };
        User::try_from(account?).ok()
    }
}
