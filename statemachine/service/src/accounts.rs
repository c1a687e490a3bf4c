//! The application's own accounts, for users who have no OpenID Connect provider.
//!
//! The state has a public key for each account. The browser derives the key pair from the password
//! (`replicator/tools/codegen/libraries/typescript/accounts.js`), so the password never leaves it.
//!
//! A browser first gets a login secret from its node, and so becomes the user `login:HASH`. The browser then signs this
//! user name with the account's key, which binds the login to the account. The log, images and backups contain only
//! hashes, public keys and such signatures, none of which lets anybody else log in.

mod codes;
mod names;

use std::{collections::BTreeMap, time::Duration};

use ed25519_dalek::{Signature, VerifyingKey};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use statemachine::parts::{also_depends_on, changed};

use self::{
    codes::Code,
    names::{checked_name, folded},
};
use crate::{Context, Source, User};

/// Maximum number of accounts, including deleted ones.
const ACCOUNTS_MAX: usize = 500_000;
/// Maximum number of concurrent logins per account. A further login evicts the oldest.
const LOGINS_MAX: usize = 20;
/// Maximum length in bytes of an account name, a salt, or a device description.
const TEXT_BYTES_MAX: usize = 64;
/// The dependency key (see `statemachine::parts`) of live queries that read which accounts exist. Each login has a key
/// too: its user name.
const ACCOUNTS_PART: &str = "$accounts";

/// The application's own accounts, as a part of its state. `#[service(accounts = FIELD)]` names the field. Then
/// [`Context::user`] is the [account](User::account) to which the caller has logged in.
///
/// Names are compared ignoring case and Unicode normalisation form. The name of a deleted account stays taken until
/// [`free_name`](Self::free_name).
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Accounts {
    /// The accounts by case-folded name. A deleted account leaves `None`, which reserves its name.
    accounts: BTreeMap<String, Option<Account>>,
    /// Maps each login to its account's case-folded name. *Invariant:* the keys are exactly the logins in `accounts`.
    logins: BTreeMap<User, String>,
    /// For each case-folded name that `free_name` has released, the number of deleted accounts that had this name.
    #[serde(default)]
    freed: BTreeMap<String, u32>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Account {
    /// The name in its owner's spelling, not case-folded.
    name: String,
    password: Password,
    /// The logins, oldest first.
    logins: Vec<Login>,
    /// Number of logins that have ended. Part of the signed challenge, so that an old signature can't be replayed after
    /// a logout.
    ended: u64,
    /// Number of deleted accounts that had the same name. Distinguishes this account's [`User`] from theirs.
    #[serde(default)]
    namesakes: u32,
    /// The one-time codes with which the owner can set a new password.
    #[serde(default)]
    codes: Vec<Code>,
}

/// A password verifier: the public key that the browser has derived from the password, and the salt.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Password {
    /// The salt that the browser uses to derive the key pair.
    salt: String,
    /// The Ed25519 public key, in hexadecimal digits.
    key: String,
}

#[derive(Debug, Serialize, Deserialize)]
struct Login {
    /// The `login:HASH` user that the node derives from the browser's login secret.
    user: User,
    /// A description of the browser, such as `Firefox on Linux`.
    device: String,
    since_ms: i64,
}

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
}

/// A query of `accounts.js`, or of `replicator log requests`.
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
}

impl Accounts {
    /// Returns the user of the account with this name, whatever the name's case and Unicode form.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<User> {
        also_depends_on(ACCOUNTS_PART);
        self.accounts.get(&folded(name))?.as_ref().map(Account::user)
    }

    /// Deletes an account, and ends its logins. Returns false if `user` has no account. Owners can also delete their
    /// own accounts through `accounts.js`.
    pub fn delete(&mut self, user: &User) -> bool {
        let deleted = self.entry(user).and_then(Option::take);
        for login in deleted.iter().flat_map(|account| &account.logins) {
            self.logins.remove(&login.user);
            changed(login.user.as_str());
        }
        changed(ACCOUNTS_PART);
        deleted.is_some()
    }

    /// Releases the name of a deleted account for reuse. The new account is another [`User`], such as `account:Ann#2`.
    /// Returns false if there is no deleted account with this name.
    pub fn free_name(&mut self, name: &str) -> bool {
        let folded = folded(name);
        let is_deleted = matches!(self.accounts.get(&folded), Some(None));
        if is_deleted {
            self.accounts.remove(&folded);
            *self.freed.entry(folded).or_default() += 1;
        }
        is_deleted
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
        let account =
            self.entry(user).and_then(Option::as_mut).ok_or_else(|| format!("there is no account of {user}"))?;
        codes::add(&mut account.codes, cx, valid)
    }

    /// Returns the entry in `accounts` for the user's account, or None if the account doesn't exist or was deleted.
    fn entry(&mut self, user: &User) -> Option<&mut Option<Account>> {
        let name = Some(user).filter(|user| user.source() == Source::Account)?.subject();
        let (name, number) = name.split_once('#').unwrap_or((name, "1"));
        let entry = self.accounts.get_mut(&folded(name))?;
        Some(entry).filter(|entry| entry.as_ref().is_some_and(|account| account.number().to_string() == number))
    }

    /// Returns the account to which `caller` is logged in. Otherwise returns `caller` itself, or None if `caller` is
    /// only a `login:HASH` user.
    #[doc(hidden)]
    #[must_use]
    pub fn user_of(&self, caller: User) -> Option<User> {
        match self.account_of(&caller) {
            Some(account) => Some(account.user()),
            None => Some(caller).filter(|caller| caller.source() != Source::Login),
        }
    }

    #[doc(hidden)]
    pub fn answer(&self, cx: &Context<'_>, query: AccountQuery) -> Result<Value, String> {
        let caller = cx.login();
        let own = caller.as_ref().and_then(|caller| self.account_of(caller));
        match query {
            AccountQuery::Name {} => Ok(json!(own.map(|account| &account.name))),
            AccountQuery::User {} => Ok(json!(own.map(Account::user))),
            AccountQuery::Challenge { name } => {
                let account = match name {
                    Some(name) => self.named(&name)?,
                    None => own.ok_or(LOG_IN_FIRST)?,
                };
                let challenge = account.challenge(&caller.ok_or(NO_LOGIN)?);
                Ok(json!({ "challenge": challenge, "salt": account.password.salt }))
            }
            AccountQuery::Logins {} => {
                let logins = own.ok_or(LOG_IN_FIRST)?.logins.iter().map(|Login { user, device, since_ms }| {
                    json!({ "login": user, "device": device, "since": since_ms, "isThis": Some(user) == caller.as_ref() })
                });
                Ok(logins.collect())
            }
        }
    }

    #[doc(hidden)]
    pub fn execute(&mut self, cx: &Context<'_>, request: AccountRequest) -> Result<(), String> {
        let caller = cx.login().filter(|caller| caller.source() == Source::Login).ok_or(NO_LOGIN)?;
        let login = |device: String| Login { user: caller.clone(), device, since_ms: cx.now_ms() };
        match request {
            AccountRequest::SignUp { name, password, device } => {
                password.check()?;
                let name = checked_name(&name)?;
                let folded = folded(&name);
                if self.accounts.contains_key(&folded) {
                    return Err(format!("the name {name} is taken"));
                }
                if self.accounts.len() + self.freed.len() >= ACCOUNTS_MAX {
                    return Err(format!("there are {ACCOUNTS_MAX} accounts already, and there can't be more"));
                }
                let namesakes = self.freed.get(&folded).copied().unwrap_or_default();
                let account = Account { name, password, logins: Vec::new(), ended: 0, namesakes, codes: Vec::new() };
                self.accounts.insert(folded.clone(), Some(account));
                changed(ACCOUNTS_PART);
                self.log_in(folded, login(checked_text(device)?));
            }
            AccountRequest::LogIn { name, signature, device } => {
                self.named(&name)?.verify("log in", &caller, &signature)?;
                self.log_in(folded(&name), login(checked_text(device)?));
            }
            AccountRequest::LogOut { login } => {
                let own = self.account_of(&caller).ok_or(LOG_IN_FIRST)?;
                let login = login.unwrap_or_else(|| caller.clone());
                if !own.logins.iter().any(|other| other.user == login) {
                    return Err("your account has no such login: it has ended already".to_owned());
                }
                self.log_out(&login);
            }
            AccountRequest::ChangePassword { password, signature } => {
                password.check()?;
                let account = self.account_of(&caller).ok_or(LOG_IN_FIRST)?;
                account.verify(&format!("change password to {}", password.key), &caller, &signature)?;
                let name = folded(&account.name);
                self.replace_password(&name, password, Some(&caller));
            }
            AccountRequest::SetPassword { name, password, signature, device } => {
                password.check()?;
                let (device, account) = (checked_text(device)?, self.named(&name)?);
                let signed = account.signed(&format!("set password to {}", password.key), &caller);
                codes::check(&account.codes, &signed, &signature, cx.now_ms())?;
                let name = folded(&name);
                self.replace_password(&name, password, None);
                self.log_in(name, login(device));
            }
            AccountRequest::Delete { signature } => {
                let account = self.account_of(&caller).ok_or(LOG_IN_FIRST)?;
                account.verify("delete", &caller, &signature)?;
                let user = account.user();
                self.delete(&user);
            }
        }
        Ok(())
    }

    fn account_of(&self, login: &User) -> Option<&Account> {
        also_depends_on(login.as_str());
        self.accounts.get(self.logins.get(login)?)?.as_ref()
    }

    fn named(&self, name: &str) -> Result<&Account, String> {
        let account = self.accounts.get(&folded(name)).and_then(Option::as_ref);
        account.ok_or_else(|| format!("there is no account {name:?}"))
    }

    /// Adds `login` to the account `name`, ending any previous login of that browser. Evicts the account's oldest login
    /// if it has `LOGINS_MAX` already.
    fn log_in(&mut self, name: String, login: Login) {
        self.log_out(&login.user);
        let account = self.accounts.get_mut(&name).and_then(Option::as_mut).expect("the account was found");
        let oldest = account.logins.first().filter(|_| account.logins.len() >= LOGINS_MAX);
        if let Some(oldest) = oldest.map(|oldest| oldest.user.clone()) {
            self.log_out(&oldest);
        }
        self.logins.insert(login.user.clone(), name.clone());
        let account = self.accounts.get_mut(&name).and_then(Option::as_mut).expect("the account was found");
        account.logins.push(login);
    }

    /// Sets a new password, revokes the one-time codes, and ends all logins of the account except `kept`.
    fn replace_password(&mut self, name: &str, password: Password, kept: Option<&User>) {
        let account = self.accounts.get_mut(name).and_then(Option::as_mut).expect("the account was found");
        account.password = password;
        account.codes.clear();
        let logins: Vec<User> = account.logins.iter().map(|login| login.user.clone()).collect();
        logins.iter().filter(|login| Some(*login) != kept).for_each(|login| self.log_out(login));
    }

    fn log_out(&mut self, login: &User) {
        changed(login.as_str()); // Each login begins with this call too.
        let name = self.logins.remove(login);
        if let Some(account) = name.and_then(|name| self.accounts.get_mut(&name)?.as_mut()) {
            account.logins.retain(|other| other.user != *login);
            account.ended += 1;
        }
    }
}

const LOG_IN_FIRST: &str = "log in first";
const NO_LOGIN: &str = "this browser has no login secret: POST /v1/login makes one";

impl Account {
    fn user(&self) -> User {
        match self.namesakes {
            0 => User::account(&self.name),
            // Account names can't contain `#`, so this is unambiguous.
            _ => User::account(&format!("{}#{}", self.name, self.number())),
        }
    }

    /// Returns this account's 1-based ordinal among all accounts that have had its name.
    fn number(&self) -> u32 {
        self.namesakes + 1
    }

    /// Returns the challenge that the browser signs. It binds the signature to this account, `login` and the `ended`
    /// counter.
    fn challenge(&self, login: &User) -> String {
        format!("{}\n{}\n{login}", self.name, self.ended)
    }

    /// Checks that the caller knows the password.
    fn verify(&self, action: &str, login: &User, signature: &str) -> Result<(), String> {
        let signed = self.signed(action, login);
        if is_signed(&self.password.key, &signed, signature) { Ok(()) } else { Err("the password is wrong".to_owned()) }
    }

    /// Returns the text that a browser signs to authorise `action`: the action, a newline, and the challenge.
    fn signed(&self, action: &str, login: &User) -> String {
        format!("{action}\n{}", self.challenge(login))
    }
}

impl Password {
    fn check(&self) -> Result<(), String> {
        // With a weak key, some signatures are valid for every text.
        if self.salt.len() > TEXT_BYTES_MAX || public_key(&self.key).is_none_or(|key| key.is_weak()) {
            return Err("the password's public key can't be used".to_owned());
        }
        Ok(())
    }
}

fn public_key(digits: &str) -> Option<VerifyingKey> {
    VerifyingKey::from_bytes(&bytes_of(digits)?).ok()
}

/// Whether `signature` is a valid Ed25519 signature of `text` under the public `key`. Key and signature are in hex.
fn is_signed(key: &str, text: &str, signature: &str) -> bool {
    let signature = bytes_of(signature).map(|bytes| Signature::from_bytes(&bytes));
    let parts = public_key(key).zip(signature);
    parts.is_some_and(|(key, signature)| key.verify_strict(text.as_bytes(), &signature).is_ok())
}

fn checked_text(text: String) -> Result<String, String> {
    if text.len() <= TEXT_BYTES_MAX {
        Ok(text)
    } else {
        Err(format!("a text of {} bytes, where at most {TEXT_BYTES_MAX} fit", text.len()))
    }
}

/// Decodes exactly `N` bytes from hex. None if `digits` has another length or invalid characters.
fn bytes_of<const N: usize>(digits: &str) -> Option<[u8; N]> {
    let (pairs, []) = digits.as_bytes().as_chunks::<2>() else { return None };
    let value = |digit: u8| char::from(digit).to_digit(16);
    let bytes: Option<Vec<u8>> =
        pairs.iter().map(|[high, low]| Some(((value(*high)? << 4) | value(*low)?) as u8)).collect();
    bytes?.try_into().ok()
}
