//! The application's own accounts, for users who have no OpenID Connect provider.
//!
//! The state has a public key for each account. The browser derives the key pair from the password
//! (`replicator/tools/codegen/libraries/typescript/accounts.js`), so the password never leaves it.
//!
//! A browser first gets a login secret from its node, and so becomes the user `login:HASH`. The browser then signs this
//! user name with the account's key, which binds the login to the account. The log, images and backups contain only
//! hashes, public keys and such signatures, none of which lets anybody else log in.
//!
//! This file has the protocol. The accounts are in a [`Store`]: SQL tables if the service has any, or else [`Maps`].

mod codes;
pub(crate) mod maps;
pub(crate) mod names;
mod signatures;
pub(crate) mod store;

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

use self::{
    maps::Maps,
    names::{checked_name, folded},
    signatures::Password,
    store::{Account, Login, Store},
};
#[cfg(feature = "sql")]
use crate::sql::accounts::{self as tables, AccountTables};
use crate::{Context, Source, User};

/// Maximum number of concurrent logins per account. A further login evicts the oldest.
const LOGINS_MAX: usize = 20;
/// Maximum length in bytes of an account name, a salt, or a device description.
const TEXT_BYTES_MAX: usize = 64;
/// The reserved user of `replicator logout`.
const OPERATOR: &str = "operator:accounts";
/// The reserved user of a restore or a recovery. The host gives it fuel in proportion to the state's size.
const RESTORE_OPERATOR: &str = "operator:long:accounts";

const LOG_IN_FIRST: &str = "log in first";
const NO_LOGIN: &str = "this browser has no login secret: POST /v1/login makes one";
/// `accounts.js` compares refusals with this text.
const WOULD_SUCCEED: &str = "the request would succeed";

/// The application's own accounts, as a part of its state. `#[service(accounts = FIELD)]` names the field. Then
/// [`Context::user`] is the [account](User::account) to which the caller has logged in.
///
/// In a service with tables, the accounts are the rows of `rsm_accounts` and `rsm_logins`, which SQL can change too.
///
/// Names are compared ignoring case and Unicode normalisation form. The name of a deleted account stays taken until
/// [`free_name`](Self::free_name), unless the service has `numbered_users`.
#[derive(Debug, Default)]
pub struct Accounts(Maps);

/// A request of `accounts.js`. The signatures are made with the key that is derived from the account's password.
#[doc(hidden)]
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum AccountRequest {
    SignUp {
        name: String,
        password: Password,
        device: String,
    },
    LogIn {
        name: String,
        signature: String,
        device: String,
    },
    /// Ends the account's login `login`, by default the caller's.
    LogOut {
        login: Option<User>,
    },
    /// Changes the password, and ends all other logins of the account.
    ChangePassword {
        password: Password,
        signature: String,
    },
    /// Sets a new password, ends all logins of the account, and logs in. The signature is made with the key that is
    /// derived from a one-time code.
    SetPassword {
        name: String,
        password: Password,
        signature: String,
        device: String,
    },
    Delete {
        signature: String,
    },
    /// Tries a request, and always refuses: with its error, or with `WOULD_SUCCEED`. A browser does so before it gives up
    /// its current login for a new one.
    Try(Box<Self>),
    /// Ends all logins of an account, and returns their number. Only for `replicator logout`.
    EndLogins {
        /// The account's user, or `account:` and its name.
        user: User,
    },
    /// Revokes all one-time codes, and skips the ordinals that lost users may have had. Only for a restore or a
    /// recovery, and only for accounts in a field: the host resets tables with SQL.
    Reset {
        /// Entropy that decides how far the `N` of new users, as in `account:#N`, jumps ahead.
        random: u64,
    },
}

/// A query of `accounts.js`, or of the commands of `replicator`.
#[doc(hidden)]
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum AccountQuery {
    /// The name of the caller's account, or null.
    Name {},
    /// The user of the caller's account, or null.
    User {},
    /// The text to sign for an action on an account, and the password's salt. Without `name`, for the caller's account.
    Challenge { name: Option<String> },
    /// The logins of the caller's account.
    Logins {},
    /// Whether [`AccountRequest::Reset`] is available.
    CanReset {},
}

impl Accounts {
    /// Returns the user of the account with this name, whatever the name's case and Unicode form.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<User> {
        or_panic(self.store().named(&folded(name))).map(|account| account.user)
    }

    /// Deletes an account, and ends its logins. Returns false if `user` has no account. Owners can also delete their
    /// own accounts through `accounts.js`.
    ///
    /// # Panics
    /// If a foreign key or a trigger rejects the deletion. To handle that, delete the row of `rsm_accounts` with SQL.
    pub fn delete(&mut self, user: &User) -> bool {
        let store = self.store_mut();
        or_panic(store.resolve(user)).is_some_and(|account| or_panic(store.delete(&account).map(|()| true)))
    }

    /// Releases the name of a deleted account for reuse. The new account is another [`User`], such as `account:Ann#2`.
    /// Returns false if there is no deleted account with this name.
    pub fn free_name(&mut self, name: &str) -> bool {
        or_panic(self.store_mut().free_name(&folded(name)))
    }

    /// Creates a one-time code with which the owner of an account can set a new password, by `setPassword` of
    /// `accounts.js`. Send it to an address that the owner has given before, or let an administrator hand it over.
    ///
    /// The code expires after `valid`, or when a new password is set. The state contains only a public key derived from
    /// the code. But the log contains the random seed that generates the code, so anyone who can read the log can use
    /// the code until it expires.
    ///
    /// # Errors
    /// If the user has no account here, or already has 3 valid codes. Valid codes aren't evicted, so that an attacker
    /// can't invalidate them by requesting more.
    pub fn password_code(&mut self, cx: &mut Context<'_>, user: &User, valid: Duration) -> Result<String, String> {
        let mut account = self.store().resolve(user)?.ok_or_else(|| no_account(user))?;
        let code = codes::add(&mut account.codes, cx, valid)?;
        self.store_mut().set_credentials(&account).map(|()| code)
    }

    /// Invalidates the one-time codes of the user's account, if any. Call this when the user's address changes.
    pub fn revoke_codes(&mut self, user: &User) {
        if let Some(account) = or_panic(self.store().resolve(user)) {
            or_panic(self.store_mut().set_credentials(&Account { codes: Vec::new(), ..account }));
        }
    }

    /// Returns the account to which `caller` is logged in, if `caller` is a `login:HASH` user. Otherwise returns
    /// `caller` itself.
    #[doc(hidden)]
    #[must_use]
    pub fn user_of(&self, caller: User) -> Option<User> {
        crate::user::mark_use_of_visitors();
        if caller.source() == Source::Login { or_panic(self.store().owner(&caller)) } else { Some(caller) }
    }

    #[doc(hidden)]
    pub fn answer(&self, cx: &Context<'_>, query: AccountQuery) -> Result<Value, String> {
        #[cfg(feature = "sql")]
        if tables::are_selected() {
            crate::sql::follow_tables();
        }
        let caller = cx.login();
        let own = caller.as_ref().map(|caller| self.account_of(caller)).transpose()?.flatten();
        match query {
            AccountQuery::Name {} => Ok(json!(own.map(|account| account.name))),
            AccountQuery::User {} => Ok(json!(own.map(|account| account.user))),
            AccountQuery::Challenge { name } => {
                let account = match name {
                    Some(name) => self.named(&name)?,
                    None => own.ok_or(LOG_IN_FIRST)?,
                };
                let challenge = account.challenge(&caller.ok_or(NO_LOGIN)?);
                Ok(json!({ "challenge": challenge, "salt": account.password.salt }))
            }
            AccountQuery::Logins {} => {
                let logins = self.store().logins(&own.ok_or(LOG_IN_FIRST)?.user)?;
                let logins = logins.iter().map(|Login { user, device, since_ms }| {
                    json!({ "login": user, "device": device, "since": since_ms, "isThis": Some(user) == caller.as_ref() })
                });
                Ok(logins.collect())
            }
            AccountQuery::CanReset {} => Ok(json!(is_in_field())),
        }
    }

    /// Executes a request. After an error, the call must be rolled back.
    #[doc(hidden)]
    pub fn execute(&mut self, cx: &Context<'_>, request: AccountRequest) -> Result<Value, String> {
        let caller = cx.login().ok_or(NO_LOGIN)?;
        let login = |device: String| Login { user: caller.clone(), device, since_ms: cx.now_ms() };
        match request {
            AccountRequest::EndLogins { user } if caller.as_str() == OPERATOR => {
                let account = self.store().resolve(&user)?.or(self.store().named(&folded(user.subject()))?);
                return self.end_logins(&account.ok_or_else(|| no_account(&user))?.user, None).map(Value::from);
            }
            AccountRequest::EndLogins { .. } => return Err("only `replicator logout` can do that".to_owned()),
            AccountRequest::Reset { random } if caller.as_str() == RESTORE_OPERATOR && is_in_field() => {
                self.0.reset(random)?;
            }
            AccountRequest::Reset { .. } => return Err("only a restore of accounts in a field can do that".to_owned()),
            _ if caller.source() != Source::Login => return Err(NO_LOGIN.to_owned()),
            AccountRequest::Try(request) => return self.execute(cx, *request).and(Err(WOULD_SUCCEED.to_owned())),
            AccountRequest::SignUp { name, password, device } => {
                password.check()?;
                let user = self.store_mut().create(checked_name(&name)?, password)?;
                self.log_in(&user, login(device))?;
            }
            AccountRequest::LogIn { name, signature, device } => {
                let account = self.named(&name)?;
                account.verify("log in", &caller, &signature)?;
                self.log_in(&account.user, login(device))?;
            }
            AccountRequest::LogOut { login } => {
                let own = self.store().owner(&caller)?.ok_or(LOG_IN_FIRST)?;
                let login = login.unwrap_or_else(|| caller.clone());
                if self.store().owner(&login)? != Some(own) {
                    return Err("your account has no such login: it has ended already".to_owned());
                }
                self.store_mut().end_login(&login)?;
            }
            AccountRequest::ChangePassword { password, signature } => {
                password.check()?;
                let account = self.account_of(&caller)?.ok_or(LOG_IN_FIRST)?;
                account.verify(&format!("change password to {}", password.key), &caller, &signature)?;
                self.replace_password(account, password, Some(&caller))?;
            }
            AccountRequest::SetPassword { name, password, signature, device } => {
                password.check()?;
                let account = self.named(&name)?;
                let signed = account.signed(&format!("set password to {}", password.key), &caller);
                codes::check(&account.codes, &signed, &signature, cx.now_ms())?;
                let user = account.user.clone();
                self.replace_password(account, password, None)?;
                self.log_in(&user, login(device))?;
            }
            AccountRequest::Delete { signature } => {
                let account = self.account_of(&caller)?.ok_or(LOG_IN_FIRST)?;
                account.verify("delete", &caller, &signature)?;
                self.store_mut().delete(&account)?;
            }
        }
        Ok(Value::Null)
    }

    fn store(&self) -> &dyn Store {
        #[cfg(feature = "sql")]
        if tables::are_selected() {
            return &AccountTables;
        }
        &self.0
    }

    fn store_mut(&mut self) -> &mut dyn Store {
        #[cfg(feature = "sql")]
        if tables::are_selected() {
            return Box::leak(Box::new(AccountTables)); // The type has no size, so nothing is allocated.
        }
        &mut self.0
    }

    fn account_of(&self, login: &User) -> Result<Option<Account>, String> {
        self.store().owner(login)?.map_or(Ok(None), |user| self.store().get(&user))
    }

    fn named(&self, name: &str) -> Result<Account, String> {
        self.store().named(&folded(name))?.ok_or_else(|| format!("there is no account {name:?}"))
    }

    /// Adds `login` to the account of `user`, ending any previous login of that browser. Evicts the account's oldest
    /// login if it has `LOGINS_MAX` already.
    fn log_in(&mut self, user: &User, mut login: Login) -> Result<(), String> {
        if login.device.len() > TEXT_BYTES_MAX {
            return Err(format!("a text of {} bytes, where at most {TEXT_BYTES_MAX} fit", login.device.len()));
        }
        let store = self.store_mut();
        store.end_login(&login.user)?;
        let logins = store.logins(user)?;
        logins.iter().rev().skip(LOGINS_MAX - 1).try_for_each(|evicted| store.end_login(&evicted.user))?;
        // The tables order an account's logins by `since_ms`, so it must be unique.
        login.since_ms =
            logins.last().map_or(login.since_ms, |last| login.since_ms.max(last.since_ms.saturating_add(1)));
        store.add_login(user, login)
    }

    /// Sets a new password, revokes the one-time codes, and ends all logins of the account except `kept`.
    fn replace_password(&mut self, account: Account, password: Password, kept: Option<&User>) -> Result<(), String> {
        self.end_logins(&account.user, kept)?;
        self.store_mut().set_credentials(&Account { password, codes: Vec::new(), ..account })
    }

    /// Ends all logins of the account of `user` except `kept`, and returns their number.
    fn end_logins(&mut self, user: &User, kept: Option<&User>) -> Result<usize, String> {
        let mut logins = self.store().logins(user)?;
        logins.retain(|login| Some(&login.user) != kept);
        logins.iter().try_for_each(|login| self.store_mut().end_login(&login.user)).map(|()| logins.len())
    }
}

/// Whether the accounts are in [`Maps`], and not in tables.
fn is_in_field() -> bool {
    cfg_select! {
        feature = "sql" => !tables::are_selected(),
        _ => true,
    }
}

fn no_account(user: &User) -> String {
    format!("there is no account of {user}")
}

/// Turns a failed SQL statement into a fault of the call, for functions whose signatures have no error.
fn or_panic<T>(result: Result<T, String>) -> T {
    result.unwrap_or_else(|error| panic!("a statement on the accounts failed: {error}"))
}

impl Serialize for Accounts {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[cfg(feature = "sql")]
        if tables::are_selected() {
            return tables::field::write_mark(serializer);
        }
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Accounts {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[cfg(feature = "sql")]
        if tables::field::is_intercepted() {
            return tables::field::read(deserializer).map(|()| Self::default());
        }
        Maps::deserialize(deserializer).map(Self)
    }
}
