//! Names of the users who make requests.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Maximum length of a user's name, in bytes. Modules rely on it (docs/reference/guest-abi.md, "Users").
pub const USER_BYTES_MAX: usize = 512;

/// The name of an authenticated user, usually `SOURCE:AUTHORITY#SUBJECT`, such as `certificate:shop#ann`. The same
/// subject at two authorities is two different users.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct User(String);

/// The error for a user name longer than [`USER_BYTES_MAX`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the user's name has {0} bytes; it can have {USER_BYTES_MAX}")]
pub struct UserTooLong(usize);

impl User {
    /// Returns the user for a certificate that `cluster` has issued to `name`.
    ///
    /// # Errors
    /// If the name is too long.
    pub fn of_certificate(cluster: &str, name: &str) -> Result<Self, UserTooLong> {
        format!("certificate:{cluster}#{name}").try_into()
    }

    /// Returns the user for an OpenID Connect `issuer` and `sub` claim. An issuer URL contains no `#`, so the name is
    /// unambiguous.
    ///
    /// # Errors
    /// If the name is too long.
    pub fn of_openid(issuer: &str, subject: &str) -> Result<Self, UserTooLong> {
        format!("openid:{issuer}#{subject}").try_into()
    }

    /// Returns the user `login:HEX` for the login secret whose SHA-256 is `hash`.
    #[must_use]
    pub fn of_login(hash: &[u8; 32]) -> Self {
        let digits = hash.iter().flat_map(|byte| [byte >> 4, byte & 15]);
        Self("login:".chars().chain(digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)]))).collect())
    }

    /// Returns the user for a webhook to `method` whose signature a node has verified.
    ///
    /// # Errors
    /// If the name is too long.
    pub fn of_webhook(scheme: &str, method: &str) -> Result<Self, UserTooLong> {
        format!("webhook:{scheme}#{method}").try_into()
    }

    /// Replaces an `openid:` prefix with `claims:`, giving the name under which a node passes the user's OpenID Connect
    /// profile to the module. Both prefixes have the same length, so the length limit still holds.
    #[must_use]
    pub fn as_claims(&self) -> Self {
        self.0.strip_prefix("openid:").map_or_else(|| self.clone(), |name| Self(format!("claims:{name}")))
    }

    /// Returns true for the names under which operators' tools call a module, such as `operator:timers`. No
    /// authentication method yields such a name, so only operators, who may act as any user, can have one.
    #[must_use]
    pub fn is_operator(&self) -> bool {
        self.0.starts_with("operator:")
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for User {
    type Error = UserTooLong;

    fn try_from(name: String) -> Result<Self, UserTooLong> {
        if name.len() > USER_BYTES_MAX { Err(UserTooLong(name.len())) } else { Ok(Self(name)) }
    }
}

impl From<User> for String {
    fn from(user: User) -> Self {
        user.0
    }
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_subjects_of_two_sources_are_two_users() {
        let ann = [
            User::of_certificate("shop", "ann").unwrap(),
            User::of_openid("https://id.example", "ann").unwrap(),
            User::of_openid("https://id.example/b", "ann").unwrap(),
            User::of_login(&[0xa5; 32]),
        ];
        let names: Vec<&str> = ann.iter().map(User::as_str).collect();
        let login = format!("login:{}", "a5".repeat(32));
        let expected =
            ["certificate:shop#ann", "openid:https://id.example#ann", "openid:https://id.example/b#ann", &login];
        assert_eq!(names, expected);
        assert_eq!(User::of_certificate("shop", &"a".repeat(600)), Err(UserTooLong(617)));
    }
}
