//! Extracts a user's profile from a provider's claims, applies the admission rules, and passes the profile to the
//! module.

use std::time::Instant;

use replicator_node::config::LoginConfig;
use replicator_types::User;
use serde::Serialize;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};
use tonic::Status;

use super::Users;
use crate::{DEADLINE, errors};

const GOOGLE: &str = "https://accounts.google.com";

/// The claims of a token, or of a provider's endpoint `userinfo`.
pub(super) type Claims = Map<String, Value>;

/// A user's name, email address and groups, as passed to the module.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Profile {
    name: Option<String>,
    email: Option<String>,
    is_email_verified: bool,
    groups: Vec<String>,
}

impl Profile {
    /// Extracts a user's profile from `claims`, and enforces `allowed_domains` and `allowed_groups`.
    ///
    /// # Errors
    /// If the configuration doesn't admit the user, with the reason.
    pub(super) fn of_admitted(claims: &Claims, config: &LoginConfig) -> Result<Self, String> {
        let text = |name: &str| claims.get(name).and_then(Value::as_str).filter(|text| !text.is_empty());
        // Apple and Cognito send booleans as strings. Microsoft uses `xms_edov` instead of `email_verified`.
        let is_true = |name: &str| claims.get(name) == Some(&Value::Bool(true)) || text(name) == Some("true");
        let groups_claim = config.groups_claim.as_deref().unwrap_or("groups");
        let profile = Self {
            name: text("name").or_else(|| text("preferred_username")).map(str::to_owned),
            email: text("email").map(str::to_owned),
            is_email_verified: text("email").is_some() && (is_true("email_verified") || is_true("xms_edov")),
            groups: groups(claims, groups_claim),
        };
        // For Google, trust only `hd`, the hosted domain: a private account can have a verified company address, and
        // keeps it after its owner leaves the company.
        let domain = match is_google(config) {
            true => text("hd"),
            false => {
                text("email").filter(|_| profile.is_email_verified).and_then(|email| Some(email.rsplit_once('@')?.1))
            }
        };
        let is_allowed =
            |domain: &str| config.allowed_domains.iter().any(|allowed| allowed.eq_ignore_ascii_case(domain));
        if !config.allowed_domains.is_empty() && !domain.is_some_and(is_allowed) {
            let domains = config.allowed_domains.join(" or ");
            return Err(format!("this application is only for accounts with a verified address at {domains}"));
        }
        if !config.allowed_groups.is_empty()
            && !profile.groups.iter().any(|group| config.allowed_groups.contains(group))
        {
            let count = profile.groups.len();
            return Err(format!(
                "this application is only for certain groups, and none is among the {count} in the provider's claim \
                 `{groups_claim}`"
            ));
        }
        Ok(profile)
    }
}

/// Returns the groups in the claim `name`, which is tried as a literal key, and then as a path such as
/// `realm_access.roles`.
fn groups(claims: &Claims, name: &str) -> Vec<String> {
    let nested = || {
        let (first, rest) = name.split_once('.')?;
        rest.split('.').try_fold(claims.get(first)?, |object, key| object.get(key))
    };
    match claims.get(name).or_else(nested) {
        Some(Value::Array(groups)) => groups.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
        Some(Value::String(group)) => vec![group.clone()],
        _ => Vec::new(),
    }
}

pub(super) fn is_google(config: &LoginConfig) -> bool {
    config.issuer == GOOGLE
}

/// Returns the scopes to ask a provider for, besides `openid`.
pub(super) fn extra_scopes(config: &LoginConfig) -> Vec<&str> {
    let mut scopes: Vec<&str> = config.scopes.iter().map(String::as_str).filter(|scope| *scope != "openid").collect();
    if !config.allowed_domains.is_empty() && !scopes.contains(&"email") {
        scopes.push("email");
    }
    scopes
}

/// Returns a hash of the admission rules, which is appended to the secrets of stored logins. Empty if the rules admit
/// everybody. Stored logins keep no claims to recheck, so changed rules invalidate them through this suffix.
pub(super) fn rules_suffix(config: &LoginConfig) -> String {
    if config.allowed_domains.is_empty() && config.allowed_groups.is_empty() {
        return String::new();
    }
    let rules = json!([config.allowed_domains, config.allowed_groups, config.groups_claim]).to_string();
    format!(".{}", base16ct::lower::encode_string(&Sha256::digest(rules)[..8]))
}

impl Users {
    /// Calls the module's login method with `profile`, if there is such a method. The call runs as the user `claims:…`,
    /// which no client can authenticate as, so the module can trust the profile.
    ///
    /// # Errors
    /// If the method refuses the user, or can't be called.
    pub(super) async fn report_login(&self, user: &User, profile: &Profile) -> Result<(), Status> {
        let (Some(node), Some(sessions)) = (&self.0.node, &self.0.sessions) else { return Ok(()) };
        let state = node.requests.latest(Instant::now() + DEADLINE).await;
        let state = state.map_err(|error| errors::error_with_details(node, error))?;
        let described = self.0.application.description(node, state.module).await?;
        let Some(method) = described.logged_in() else { return Ok(()) };
        let request = json!({ method: { "profile": profile } }).to_string();
        let time_max = node.requests.deadline(DEADLINE) - Instant::now();
        let executed = sessions.execute_as(user.as_claims(), request.into(), time_max).await?;
        let answer: Value = serde_json::from_slice(&executed.response).unwrap_or_default();
        match (answer.get("ok"), answer.get("error")) {
            (Some(_), _) => Ok(()),
            (_, Some(Value::String(why))) => Err(Status::permission_denied(why)),
            (_, Some(why)) => Err(Status::permission_denied(format!("the application refuses this login: {why}"))),
            _ => Err(Status::internal(format!("the application can't take this login: {answer}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(rules: &str, claims: &Value) -> Result<Profile, String> {
        let issuer = if rules.contains("issuer") { "" } else { "issuer = 'https://id.example'" };
        let config = toml::from_str(&format!("audience = 'shop'\n{issuer}\n{rules}")).unwrap();
        Profile::of_admitted(claims.as_object().unwrap(), &config)
    }

    #[test]
    fn domain_counts_only_if_the_provider_has_verified_it() {
        let rules = "allowed_domains = 'example.org'";
        for (claims, expected) in [
            (json!({ "email": "ann@Example.ORG", "email_verified": true }), true),
            (json!({ "email": "ann@example.org", "email_verified": "true" }), true),
            (json!({ "email": "ann@example.org", "xms_edov": true }), true),
            (json!({ "email": "ann@example.org", "email_verified": false }), false),
            (json!({ "email": "ann@example.org" }), false),
            (json!({ "email": "ann@notexample.org", "email_verified": true }), false),
            (json!({ "email": "\"ann@example.org\"@other.example", "email_verified": true }), false),
            (json!({ "hd": "example.org" }), false),
        ] {
            assert_eq!(read(rules, &claims).is_ok(), expected, "{claims}");
        }
        let google = format!("issuer = '{GOOGLE}'\n{rules}");
        assert!(read(&google, &json!({ "email": "ann@example.org", "email_verified": true })).is_err());
        assert!(read(&google, &json!({ "hd": "example.org" })).is_ok());
    }

    #[test]
    fn groups_are_found_where_the_configuration_says() {
        for (claim, claims, expected) in [
            ("groups", json!({ "groups": ["all", "staff"] }), true),
            ("groups", json!({ "groups": "staff" }), true),
            ("groups", json!({ "groups": ["former staff"], "roles": ["staff"] }), false),
            ("realm_access.roles", json!({ "realm_access": { "roles": ["staff"] } }), true),
            ("https://shop.example/roles", json!({ "https://shop.example/roles": ["staff"] }), true),
        ] {
            let read = read(&format!("allowed_groups = ['staff']\ngroups_claim = '{claim}'"), &claims);
            assert_eq!(read.is_ok(), expected, "{claims}");
        }
        let both = "allowed_groups = 'staff'\nallowed_domains = 'example.org'";
        assert!(read(both, &json!({ "groups": ["staff"] })).is_err(), "both rules apply");
    }
}
