//! The user who makes a call.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::{Context, Service};

/// A user whom the node has identified. The log, the state and clients use the same name for a user:
///
/// | source | name |
/// |---|---|
/// | the certificate of a client, or a token made from it | `certificate:CLUSTER#NAME` |
/// | an OpenID Connect provider | `openid:ISSUER#SUBJECT` |
/// | the application's own accounts | `account:#NUMBER`, or `account:NAME` |
/// | the signature of a webhook | `webhook:SCHEME#METHOD` |
/// | a login secret, which makes only a [visitor](Context::visitor) | `login:HASH` |
///
/// Serde encodes a user as this name, so users can be the keys of a map.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct User(String);

/// The authentication method that identified a user. Equal subjects from different sources are different users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Source<'a> {
    /// A client's certificate, from the certificate authority of the cluster with this name.
    Certificate(&'a str),
    /// The OpenID Connect provider with this issuer.
    OpenId(&'a str),
    /// A browser's login secret, which no authority vouches for. Only a [visitor](Context::visitor) has this source.
    Login,
    /// An account that the application manages itself.
    Account,
    /// A webhook signature that the node has verified with this scheme, such as `stripe`.
    Webhook(&'a str),
    /// Another way to identify users, which this version of the SDK doesn't know.
    Other(&'a str),
}

impl User {
    /// Returns the user with this account of the application.
    #[must_use]
    pub fn account(name: &str) -> Self {
        Self(format!("account:{name}"))
    }

    /// Returns how the user was authenticated, such as by an OpenID Connect provider.
    #[must_use]
    pub fn source(&self) -> Source<'_> {
        self.parts().0
    }

    /// Returns the user's name without its source: `ann` for `certificate:shop#ann`. For OpenID Connect, that is the
    /// claim `sub`, which never changes.
    #[must_use]
    pub fn subject(&self) -> &str {
        self.parts().1
    }

    /// Returns the user's full name, which includes its source, such as `certificate:shop#ann`.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    fn parts(&self) -> (Source<'_>, &str) {
        let (source, name) = self.0.split_once(':').unwrap_or(("", &self.0));
        let (authority, subject) = name.split_once('#').unwrap_or(("", name));
        match source {
            "certificate" => (Source::Certificate(authority), subject),
            "openid" => (Source::OpenId(authority), subject),
            "login" => (Source::Login, name),
            "account" => (Source::Account, name),
            "webhook" => (Source::Webhook(authority), subject),
            other => (Source::Other(other), name),
        }
    }
}

impl From<&str> for User {
    fn from(name: &str) -> Self {
        Self(name.to_owned())
    }
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// What an OpenID Connect provider says about a user. A method marked `#[logged_in]` gets it at each login, and for
/// bearer tokens. The node's configuration decides what the provider is asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Profile {
    /// The name to show. Most providers let people choose any.
    pub name: Option<String>,
    /// The e-mail address.
    pub email: Option<String>,
    /// Whether the provider has checked that the address belongs to the user.
    pub is_email_verified: bool,
    /// The user's groups at the provider.
    pub groups: Vec<String>,
    /// The user's values of the claims that the node's configuration lists in `claims`.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub claims: Map<String, Value>,
    /// The scopes of the token that the caller has sent. None if a person has come from the provider's login page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scopes: Option<Vec<String>>,
}

/// What a login or token may do, as the result of the `#[logged_in]` method. Any other result gives full access.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Access {
    /// All calls.
    Full,
    /// Only queries, subscriptions, and a route's GET and HEAD. Nodes reject all other calls.
    ReadOnly,
}

/// Puts a mark into the module, which the linker drops unless a caller of this function is linked. By the missing mark,
/// the commands recognise a source that still expects its visitors in [`Context::user`].
pub(crate) fn mark_use_of_visitors() {
    static MARK: [u8; 17] = *b"rsm-uses-visitors";
    std::hint::black_box(&MARK);
}

impl Context<'_> {
    /// Returns the name `login:HASH` of a caller with a login secret, which recognises the same browser again. Anybody
    /// can make any number of secrets, so this is no proof that the caller is welcome: [`Context::user`] is.
    #[must_use]
    pub fn visitor(&self) -> Option<User> {
        mark_use_of_visitors();
        self.knows_caller.set(true);
        self.visitor.clone()
    }

    /// Derives the call's user and visitor from the `caller` whom the node has identified.
    pub(crate) fn identify(&mut self, state: &impl Service, caller: Option<User>) {
        self.visitor = caller.as_ref().filter(|caller| caller.0.starts_with("login:")).cloned();
        self.user = caller.and_then(|caller| state.user_of(caller));
    }

    /// Returns the profile for the `#[logged_in]` method, and makes the profile's owner the call's user. If the caller
    /// isn't a node, responds with an error and returns None.
    #[doc(hidden)]
    pub fn admit_profile(&mut self, state: &impl Service, profile: Profile) -> Option<Profile> {
        let owner = self.login().and_then(|caller| Some(User(format!("openid:{}", caller.0.strip_prefix("claims:")?))));
        let Some(owner) = owner else {
            self.fail("only nodes call this method, when a user logs in");
            return None;
        };
        self.identify(state, Some(owner));
        Some(profile)
    }
}

#[cfg(not(target_arch = "wasm32"))]
impl<S: Service> crate::testing::Harness<S> {
    /// Calls the method `#[logged_in]` as a node does.
    #[doc(hidden)]
    pub fn call_logged_in<T>(&mut self, method: &str, user: &User, profile: &Profile, returns_result: bool) -> T
    where
        T: serde::de::DeserializeOwned,
    {
        let name =
            user.0.strip_prefix("openid:").expect("only users such as openid:https://id.example#7 have a profile");
        let arguments = &[("profile", crate::context::json(profile))];
        let call = crate::testing::TypedCall { method, is_request: true, arguments, returns_result };
        self.call_typed((&User(format!("claims:{name}"))).into(), call)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_has_source_authority_and_subject() {
        for (name, source, subject) in [
            ("certificate:shop#ann", Source::Certificate("shop"), "ann"),
            ("openid:https://id.example:8443/a#auth0|7#b", Source::OpenId("https://id.example:8443/a"), "auth0|7#b"),
            ("login:0a1b", Source::Login, "0a1b"),
            ("account:ann#1:2", Source::Account, "ann#1:2"),
            ("later:x", Source::Other("later"), "x"),
        ] {
            let user = User::from(name);
            assert_eq!((user.source(), user.subject()), (source, subject));
        }
        assert_eq!(User::account("ann").source(), Source::Account);
    }
}
