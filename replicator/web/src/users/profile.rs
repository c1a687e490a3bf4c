//! Extracts a user's profile from a provider's claims, and applies the configuration's admission rules.

use replicator_node::config::LoginConfig;
use serde::Serialize;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

const GOOGLE: &str = "https://accounts.google.com";

/// The claims of a token, or of a provider's endpoint `userinfo`.
pub(super) type Claims = Map<String, Value>;

/// What the module learns about a user.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Profile {
    name: Option<String>,
    email: Option<String>,
    is_email_verified: bool,
    groups: Vec<String>,
    /// The claims that the configuration lists, if the user has them.
    claims: Claims,
    /// None for a browser that has returned from the provider.
    scopes: Option<Vec<String>>,
}

impl Profile {
    /// Like [`Self::of_admitted`], for the claims of a token that a caller has sent. Adds the token's scopes.
    pub(super) fn of_token(claims: &Claims, config: &LoginConfig) -> Result<Self, String> {
        // RFC 9068 has `scope`. Microsoft and Okta use `scp`.
        let lists = ["scope", "scp"].into_iter().flat_map(|name| texts(claims, name));
        let scopes = lists.flat_map(|list| list.split_whitespace()).map(str::to_owned).collect();
        Ok(Self { scopes: Some(scopes), ..Self::of_admitted(claims, config)? })
    }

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
            groups: texts(claims, groups_claim).map(str::to_owned).collect(),
            claims: config.claims.iter().filter_map(|name| Some((name.clone(), find(claims, name)?.clone()))).collect(),
            scopes: None,
        };
        // For Google, trust only `hd`, the hosted domain: a private account can have a verified company address, and
        // keeps it after its owner leaves the company.
        let domain = match is_google(config) {
            true => text("hd"),
            false => {
                text("email").filter(|_| profile.is_email_verified).and_then(|email| Some(email.rsplit_once('@')?.1))
            }
        };
        let domains = config.required_domains();
        let is_allowed = |domain: &str| domains.iter().any(|allowed| allowed.eq_ignore_ascii_case(domain));
        if !domains.is_empty() && !domain.is_some_and(is_allowed) {
            let domains = domains.join(" or ");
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

/// Returns the claim `name`, which is tried as a literal key, and then as a path such as `realm_access.roles`.
fn find<'a>(claims: &'a Claims, name: &str) -> Option<&'a Value> {
    claims.get(name).or_else(|| {
        let (first, rest) = name.split_once('.')?;
        rest.split('.').try_fold(claims.get(first)?, |object, key| object.get(key))
    })
}

/// Returns the texts in the claim `name`, which is a list or a single text.
fn texts<'a>(claims: &'a Claims, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let items = |claim: &'a Value| claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice);
    find(claims, name).into_iter().flat_map(items).filter_map(Value::as_str)
}

pub(super) fn is_google(config: &LoginConfig) -> bool {
    config.issuer == GOOGLE
}

/// Returns the scopes to ask a provider for, besides `openid`.
pub(super) fn extra_scopes(config: &LoginConfig) -> Vec<&str> {
    let mut scopes: Vec<&str> = config.scopes.iter().map(String::as_str).filter(|scope| *scope != "openid").collect();
    if !config.required_domains().is_empty() && !scopes.contains(&"email") {
        scopes.push("email");
    }
    scopes
}

/// Returns a hash of the admission rules, which is appended to the secrets of stored logins. Empty if the rules admit
/// everybody. Stored logins keep no claims to recheck, so changed rules invalidate them through this suffix.
pub(super) fn rules_suffix(config: &LoginConfig) -> String {
    if config.required_domains().is_empty() && config.allowed_groups.is_empty() {
        return String::new();
    }
    let rules = json!([config.required_domains(), config.allowed_groups, config.groups_claim]).to_string();
    format!(".{}", base16ct::lower::encode_string(&Sha256::digest(rules)[..8]))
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
    fn any_domain_admits_users_without_an_address_and_keeps_their_logins() {
        assert!(read("allowed_domains = '*'", &json!({})).is_ok());
        let config = LoginConfig { allowed_domains: vec!["*".to_owned()], ..LoginConfig::default() };
        assert_eq!((rules_suffix(&config), extra_scopes(&config)), (String::new(), Vec::new()));
    }

    #[test]
    fn profile_has_only_the_listed_claims() {
        let claims = json!({ "tenant": "a", "address": { "country": "DE", "street": "B" }, "birthdate": "2000" });
        let profile = read("claims = ['tenant', 'address.country', 'locale']", &claims).unwrap();
        assert_eq!(json!(profile.claims), json!({ "tenant": "a", "address.country": "DE" }));
    }

    #[test]
    fn token_always_has_a_list_of_scopes() {
        for (claims, expected) in [
            (json!({ "scope": "read write" }), json!(["read", "write"])),
            (json!({ "scp": ["read", "write"] }), json!(["read", "write"])),
            (json!({}), json!([])),
        ] {
            let profile = Profile::of_token(claims.as_object().unwrap(), &LoginConfig::default()).unwrap();
            assert_eq!(json!(profile.scopes), expected);
        }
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
