//! The interface between the protocol of accounts and their storage.

use serde::{Deserialize, Serialize};

use super::names::{folded, split_user};
pub(crate) use super::{codes::Code, signatures::Password};
use crate::{Source, User};

#[derive(Debug)]
pub(crate) struct Account {
    pub(crate) user: User,
    /// The name in its owner's spelling, not case-folded.
    pub(crate) name: String,
    pub(crate) password: Password,
    /// Number of logins that have ended. Part of the signed challenge, so that an old signature can't be replayed after
    /// a logout.
    pub(crate) ended: u64,
    /// The one-time codes with which the owner can set a new password.
    pub(crate) codes: Vec<Code>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Login {
    /// The `login:HASH` user that the node derives from the browser's login secret.
    pub(crate) user: User,
    /// A description of the browser, such as `Firefox on Linux`.
    pub(crate) device: String,
    pub(crate) since_ms: i64,
}

/// Stores accounts and their logins, and declares the dependencies of live queries. An error's text is for the caller,
/// and may come from an author's trigger.
pub(crate) trait Store {
    /// Returns the user of the account to which the `login:HASH` user `login` is logged in.
    fn owner(&self, login: &User) -> Result<Option<User>, String>;

    /// Returns the account whose user is exactly `user`.
    fn get(&self, user: &User) -> Result<Option<Account>, String>;

    /// Returns the account with the case-folded name `folded`.
    fn named(&self, folded: &str) -> Result<Option<Account>, String>;

    /// Returns the logins of the account of `user`, oldest first.
    fn logins(&self, user: &User) -> Result<Vec<Login>, String>;

    /// Creates an account with a valid `name`, and returns its user, which no earlier account has had. Fails if the name
    /// is taken.
    fn create(&mut self, name: String, password: Password) -> Result<User, String>;

    /// Stores the password and the codes of the existing `account`.
    fn set_credentials(&mut self, account: &Account) -> Result<(), String>;

    /// Deletes `account` with its logins.
    fn delete(&mut self, account: &Account) -> Result<(), String>;

    /// Releases the case-folded name of a deleted account. Returns false if no deleted account reserves it.
    fn free_name(&mut self, folded: &str) -> Result<bool, String>;

    /// Adds `login`, which no account has, to the existing account of `user`.
    fn add_login(&mut self, user: &User, login: Login) -> Result<(), String>;

    /// Removes `login` if it exists, and increments [`Account::ended`].
    fn end_login(&mut self, login: &User) -> Result<(), String>;

    /// Like [`Self::get`], but also accepts another spelling of the name in `user`.
    fn resolve(&self, user: &User) -> Result<Option<Account>, String> {
        let key = |user| (folded(split_user(user).0), split_user(user).1);
        if let exact @ Some(_) = self.get(user)? {
            return Ok(exact);
        }
        let namesake = self.named(&key(user).0)?;
        let is_same = namesake.as_ref().is_some_and(|account| key(&account.user) == key(user));
        Ok(namesake.filter(|_| is_same && user.source() == Source::Account))
    }
}

pub(crate) fn name_is_taken(name: &str) -> String {
    format!("the name {name} is taken")
}
