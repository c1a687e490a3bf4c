//! Recognises a source that expects a login secret to be a user, as it is in modules that were built with 0.8.
//!
//! Such a source still compiles, but would lock out everybody who has only a secret. It is suspected if it has neither
//! accounts nor a use of `cx.visitor`, although its data, its log or its page shows that its callers have secrets.
//!
//! A login method of 0.8 also still compiles, although it now gets bearer tokens too.

use replicator_machine::Command;
use replicator_types::LogIndex;
use serde_json::Value;

use crate::{History, Loss, LossKind, ModuleState, OfflineError};

/// What the author of such a source must do.
pub const VISITOR_ADVICE: &str = "a login secret is no longer a `cx.user`, but a `cx.visitor`, with the same text. Use \
    that where anybody is welcome: see \"Login secrets\" in the changelog";

/// The bytes that the SDK for Rust links into a module with accounts or a call of `cx.visitor()`.
const MARK: &[u8] = b"rsm-uses-visitors";
/// The beginning of a visitor's name, which `HASH_DIGITS` hexadecimal digits follow.
const PREFIX: &str = "login:";
const HASH_DIGITS: usize = 64;
/// The length of the scope in a key that a module of 0.8 has stored for a route.
const SCOPE_CHARS: usize = 43;
/// How much of the log is decoded at a time.
const BATCH_BYTES: usize = 1 << 20;

/// Returns true if a login secret means nothing to the service in `module`, whose description is `interface`.
#[must_use]
pub fn ignores_visitors(module: &[u8], interface: &str) -> bool {
    let interface: Value = serde_json::from_str(interface).unwrap_or_default();
    // All modules in TypeScript have the same code, so their interface says it instead of the mark.
    let uses_visitors = interface["uses_visitors"].as_bool();
    interface["admission"] == true && !uses_visitors.unwrap_or_else(|| module.windows(MARK.len()).any(|at| at == MARK))
}

/// Returns true if `interface` describes a service that was built with 0.8, for which a login secret is a user.
#[must_use]
pub fn takes_visitors_as_users(interface: &str) -> bool {
    let interface: Value = serde_json::from_str(interface).unwrap_or_default();
    interface.is_object() && interface["admission"] != true
}

/// Returns the loss of a swap to `module`, if that locks out the login secrets that were users until the entry `until`.
/// `written` is the snapshot of the active module.
pub(crate) fn find_lockout(
    history: &dyn History,
    until: LogIndex,
    written: &ModuleState,
    (module, interface): (&[u8], &str),
) -> Result<Option<Loss>, OfflineError> {
    let locks_out = takes_visitors_as_users(&written.interface())
        && ignores_visitors(module, interface)
        && (names_visitor(written.content()) || has_visitors_request(history, until)?);
    let what = format!("its owners have only a login secret, and would be locked out: {VISITOR_ADVICE}");
    Ok(locks_out.then_some(Loss { what, kind: LossKind::Risk, count: 1, moved_to: None }))
}

/// Returns the risk of a swap between modules with these interfaces, if only the `new` one's login method gets tokens.
pub(crate) fn find_new_token_logins(old: &str, new: &str) -> Option<Loss> {
    let gets_tokens = |interface: &str| {
        let interface: Value = serde_json::from_str(interface).ok()?;
        interface["logged_in"].is_string().then(|| interface["admission"] == true)
    };
    let what = "`loggedIn` or #[logged_in] now also gets bearer tokens, whose profile may be empty. Go on if it stores a \
        profile only without `scopes`: see \"Login secrets\" in the changelog";
    let loss = Loss { what: what.to_owned(), kind: LossKind::Risk, count: 1, moved_to: None };
    (!gets_tokens(old)? && gets_tokens(new)?).then_some(loss)
}

/// Returns true if `bytes` contain a visitor's name. Fields and tables both store a text as it is.
fn names_visitor(bytes: &[u8]) -> bool {
    // A route's own token has the form of a login secret, and owns its stored idempotency keys: `login:HASH#SCOPE\0KEY`.
    let owns_key_of_route = |after: &[u8]| after.first() == Some(&b'#') && after.get(1 + SCOPE_CHARS) == Some(&0);
    let names = (0..bytes.len()).filter_map(|at| bytes[at..].strip_prefix(PREFIX.as_bytes()));
    let mut names = names.filter_map(|rest| rest.split_at_checked(HASH_DIGITS));
    names.any(|(hash, after)| hash.iter().all(u8::is_ascii_hexdigit) && !owns_key_of_route(after))
}

/// Returns true if a visitor has sent one of the retained requests up to `until` to a method. Requests to routes
/// don't count, because a route's own tokens have the form of a login secret.
fn has_visitors_request(history: &dyn History, until: LogIndex) -> Result<bool, OfflineError> {
    let mut next = history.purged().map_or(LogIndex(0), |purged| purged.index.next());
    while next <= until {
        let batch = history.entries(next, until.next(), BATCH_BYTES)?;
        let Some(last) = batch.last() else { break };
        next = last.position.index.next();
        for logged in &batch {
            if let Some(Command::UserRequest { user, .. }) = logged.decode()?.map(|entry| entry.command)
                && user.as_str().starts_with(PREFIX)
            {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_rebuild_of_a_login_method_is_a_risk() {
        let (old, new) = (r#"{"logged_in":"welcome"}"#, r#"{"logged_in":"welcome","admission":true}"#);
        assert!(find_new_token_logins(old, new).is_some());
        for (from, to) in [(old, old), (new, new), (new, old), ("{}", new), ("", new), (old, r#"{"admission":true}"#)] {
            assert_eq!(find_new_token_logins(from, to), None, "{from} to {to}");
        }
    }
}
