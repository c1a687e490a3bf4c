//! Names of the users who make requests.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Maximum length of a user's name, in bytes. Modules rely on it (docs/reference/guest-abi.md, "Users").
pub const USER_BYTES_MAX: usize = 512;

/// The name of a user whom a node has identified: `SOURCE:AUTHORITY#SUBJECT`. The same subject at two authorities means
/// two users.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct User(String);

/// The name of a user is too long.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the user's name has {0} bytes; it can have {USER_BYTES_MAX}")]
pub struct UserTooLong(usize);

impl User {
    /// The user with this name in a certificate of the cluster.
    ///
    /// # Errors
    /// If the name is too long.
    pub fn of_certificate(cluster: &str, name: &str) -> Result<Self, UserTooLong> {
        format!("certificate:{cluster}#{name}").try_into()
    }

    /// The user of an OpenID Connect provider with this `sub` claim. An issuer's URL contains no `#`, so the first `#`
    /// in the name ends it.
    ///
    /// # Errors
    /// If the name is too long.
    pub fn of_openid(issuer: &str, subject: &str) -> Result<Self, UserTooLong> {
        format!("openid:{issuer}#{subject}").try_into()
    }

    /// The user who has the login secret with this SHA-256.
    #[must_use]
    pub fn of_login(hash: &[u8; 32]) -> Self {
        let digits = hash.iter().flat_map(|byte| [byte >> 4, byte & 15]);
        Self("login:".chars().chain(digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)]))).collect())
    }

    /// The sender of a webhook for `method`, whose signature a node has checked.
    ///
    /// # Errors
    /// If the name is too long.
    pub fn of_webhook(scheme: &str, method: &str) -> Result<Self, UserTooLong> {
        format!("webhook:{scheme}#{method}").try_into()
    }

    /// Returns the name under which a node reports what an OpenID Connect provider says about this user. Both prefixes
    /// have the same length.
    #[must_use]
    pub fn as_claims(&self) -> Self {
        self.0.strip_prefix("openid:").map_or_else(|| self.clone(), |name| Self(format!("claims:{name}")))
    }

    /// Whether this is a name under which an operator's tool calls a module, such as `operator:timers`. No source of
    /// users gives such a name, so only operators can have it: they may act as any user.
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
