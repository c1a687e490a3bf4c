//! Plans the requests that reset a service's own accounts at the start of a *lineage*, the history after a restore or a
//! recovery.
//!
//! The restored state lacks the old lineage's last entries, which may have ended logins, used one-time codes and
//! created accounts. So the requests end all logins and codes, and skip the numbers that lost accounts may have had.
//! They are ordinary log entries, and use only calls that the active module understands. A module built with 0.8 or
//! earlier ignores the gap for users that contain a name, and keeps its codes if its accounts are in a field.

use bytes::Bytes;
use replicator_machine::{Machine, RequestResult};
use replicator_types::User;
use serde_json::{Value, json};

use crate::{
    ACCOUNT_QUERY, OfflineError,
    accounts::{has_accounts, query_ok},
    check::LONG_SQL_OPERATOR,
    state::texts_with_prefix,
};

/// Bounds of the random gap in the users' numbers. Restores of one snapshot know nothing of each other, so only chance
/// can keep their numbers apart: two lineages with `n` new accounts each overlap with a probability of about `2n /
/// GAP_MAX`.
const GAP_MIN: u64 = 1_000_000_000;
const GAP_MAX: u64 = 100_000_000_000_000;
/// Maximum number of logins that are ended with one request each. More entries might not fit into the persisted plan of
/// a recovery.
const LOGOUTS_MAX: usize = 1_000_000;

const END_LOGINS: &str = "select count(*) from rsm_logins; delete from rsm_logins";
const END_CODES: &str = "update rsm_accounts set codes = null where codes not null";
/// Succeeds only if the accounts are in tables. After a rollback to a build of 0.7, the tables exist but are unused.
const PROBE_TABLES: &str = "select rsm_hash('')";
const LOG_OUT: &[u8] = br#"{"$account": {"log_out": {}}}"#;
/// A query that answers true if the module has the request `reset` for its accounts in a field.
const CAN_RESET: &[u8] = br#"{"$account": {"can_reset": {}}}"#;
/// The only user that may send the request `reset`.
const RESET_OPERATOR: &str = "operator:long:accounts";
/// The keys of two counters in `rsm_names`: the last `N` in `account:#N`, and the lower bound of the next `N` in
/// `account:Ann#N` (`statemachine/service/src/accounts/names.rs`).
const COUNTER_STEMS: [&str; 2] = ["", "#"];

/// The requests with which a new lineage must begin. Empty unless the module is a service with accounts.
#[derive(Debug, Default)]
pub struct AccountReset {
    /// Whether the module is a service with accounts.
    pub has_accounts: bool,
    /// The requests in log order, each with its caller.
    pub requests: Vec<(User, Bytes)>,
    /// Number of logins that the requests end.
    pub logins: u64,
    /// Why the reset will be incomplete, for example because an author's trigger rejects a request.
    pub failure: Option<String>,
}

impl AccountReset {
    /// Plans the reset of the state that the new lineage takes over, and tries the requests on `machine`, which then
    /// diverges from the cluster. `random` selects the gap in the users' numbers.
    #[must_use]
    pub fn plan(machine: &mut Machine, random: u64) -> Self {
        let mut reset = Self::default();
        if let Err(error) = reset.add_requests(machine, random) {
            reset.failure = Some(error.to_string());
        }
        reset
    }

    fn add_requests(&mut self, machine: &mut Machine, random: u64) -> Result<(), OfflineError> {
        self.has_accounts = has_accounts(machine)?;
        if !self.has_accounts {
            return Ok(());
        }
        let operator = User::try_from(LONG_SQL_OPERATOR.to_owned()).expect("the name is short");
        if query_ok(machine, &operator, &sql(PROBE_TABLES))?.is_none_or(|answer| !answer["rows"][0][0].is_string()) {
            self.add_field_reset(machine, random)?;
            return self.add_logouts(machine);
        }
        // Each statement is a request of its own, so that a rejected statement doesn't undo the others.
        let ended = self.add(machine, operator.clone(), sql(END_LOGINS))?;
        self.logins = ended.and_then(|answer| answer["rows"][0][0].as_u64()).unwrap_or_default();
        self.add(machine, operator.clone(), sql(END_CODES))?;
        for stem in COUNTER_STEMS {
            self.add(machine, operator.clone(), sql(&skip_numbers(stem, GAP_MIN + random % (GAP_MAX - GAP_MIN))))?;
        }
        Ok(())
    }

    /// Ends the codes and skips the ordinals of accounts in a field, if the module has the request for that.
    fn add_field_reset(&mut self, machine: &mut Machine, random: u64) -> Result<(), OfflineError> {
        let operator = User::try_from(RESET_OPERATOR.to_owned()).expect("the name is short");
        if query_ok(machine, &operator, CAN_RESET)? == Some(Value::Bool(true)) {
            self.add(machine, operator, json!({ "$account": { "reset": { "random": random } } }).to_string().into())?;
        }
        Ok(())
    }

    /// Logs out each browser of a service that has its accounts in a field of its state.
    fn add_logouts(&mut self, machine: &mut Machine) -> Result<(), OfflineError> {
        // The author chooses the field's name, so take all texts that look like a login, and let the service check
        // them.
        let mut logins = Vec::new();
        for login in texts_with_prefix(machine, "login:")?.into_iter().filter_map(|text| User::try_from(text).ok()) {
            if query_ok(machine, &login, ACCOUNT_QUERY)? != Some(Value::Null) {
                logins.push(login);
            }
        }
        if logins.len() > LOGOUTS_MAX {
            self.failure = Some(format!("there are more than {LOGOUTS_MAX} logins"));
        }
        for login in logins.into_iter().take(LOGOUTS_MAX) {
            self.logins += u64::from(self.add(machine, login, Bytes::from_static(LOG_OUT))?.is_some());
        }
        Ok(())
    }

    /// Appends a request, and tries it. Returns the `ok` field of its reply, or else records the failure.
    fn add(&mut self, machine: &mut Machine, user: User, request: Bytes) -> Result<Option<Value>, OfflineError> {
        let result = machine.try_request(&user, &request).map_err(OfflineError::Query)?;
        self.requests.push((user, request));
        let answer = match result {
            RequestResult::Reply(reply) => String::from_utf8_lossy(&reply).into_owned(),
            RequestResult::Trap(trap) => trap.to_string(),
        };
        let ok = serde_json::from_str::<Value>(&answer).ok().and_then(|answer| answer.get("ok").cloned());
        if ok.is_none() {
            self.failure.get_or_insert_with(|| format!("the module answers {answer}"));
        }
        Ok(ok)
    }
}

/// Returns a statement that raises the highest ordinal of `stem` by `gap`
/// (`statemachine/service/src/sql/accounts/schema.rs`).
fn skip_numbers(stem: &str, gap: u64) -> String {
    format!(
        "insert into rsm_names (hash, ordinal, status) \
         select rsm_hash('{stem}'), ifnull(max(ordinal), 0) + {gap}, 'held' \
         from rsm_names where hash = rsm_hash('{stem}') \
         on conflict do update set ordinal = excluded.ordinal"
    )
}

fn sql(statements: &str) -> Bytes {
    json!({ "$sql": { "sql": statements } }).to_string().into()
}
