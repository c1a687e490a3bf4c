//! The accounts of a service without tables.

use std::{collections::BTreeMap, ops::Range};

use serde::{Deserialize, Serialize};
use statemachine::parts::{also_depends_on, changed};

use super::{
    names::{FLOOR_STEM, folded, join_user, split_user},
    store::{Account, Code, Login, Password, Store, name_is_taken},
};
use crate::User;

/// Maximum number of accounts, including deleted ones, and of the names in [`Maps::freed`].
const ACCOUNTS_MAX: usize = 500_000;
/// Bounds of the random number of ordinals that a restore skips. Ordinals are stored in 32 bits, which suffice for
/// about 800 restores in a row. Two restores of one snapshot skip equally many with a probability of 1 in 10 million.
const GAPS: Range<u32> = 100_000..10_100_000;
/// Restores raise the first `N` of new users such as `account:Ann#N` at most to this value. The rest of the 32 bits is
/// for `free_name`, which counts on from there.
const FLOOR_MAX: u32 = 4_000_000_000;
/// The dependency key (see `statemachine::parts`) of live queries that read which accounts exist. Each login has a key
/// too: its user name.
const ACCOUNTS_PART: &str = "$accounts";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Maps {
    /// The accounts by case-folded name. A deleted account leaves `None`, which reserves its name.
    pub(crate) accounts: BTreeMap<String, Option<Entry>>,
    /// Maps each login to its account's case-folded name. *Invariant:* the keys are exactly the logins in `accounts`.
    pub(crate) logins: BTreeMap<User, String>,
    /// For each case-folded name, the highest ordinal that `free_name` has released or a restore has skipped. Also has
    /// [`FLOOR_STEM`], which modules that don't know it preserve here.
    #[serde(default)]
    pub(crate) freed: BTreeMap<String, u32>,
}

/// A stored [`Account`] with its logins, oldest first.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) name: String,
    pub(crate) password: Password,
    pub(crate) logins: Vec<Login>,
    pub(crate) ended: u64,
    /// The ordinal of the account's [`User`], minus 1. *Invariant:* equals the name's value in [`Maps::freed`], or 0.
    #[serde(default)]
    pub(crate) namesakes: u32,
    #[serde(default)]
    pub(crate) codes: Vec<Code>,
}

impl Entry {
    pub(crate) fn user(&self) -> User {
        join_user(&self.name, i64::from(self.namesakes) + 1)
    }

    fn to_account(&self) -> Account {
        let Self { name, password, ended, codes, .. } = self;
        Account {
            user: self.user(),
            name: name.clone(),
            password: password.clone(),
            ended: *ended,
            codes: codes.clone(),
        }
    }
}

/// Returns the key of the account of `user` in [`Maps::accounts`].
fn key_of(user: &User) -> String {
    folded(split_user(user).0)
}

impl Maps {
    pub(crate) fn entry(&self, folded: &str) -> Option<&Entry> {
        self.accounts.get(folded)?.as_ref()
    }

    /// Revokes all one-time codes, and raises the floor of ordinals by a gap that `random` selects.
    pub(super) fn reset(&mut self, random: u64) -> Result<(), String> {
        let gap = u64::from(GAPS.start) + random % u64::from(GAPS.end - GAPS.start);
        let highest = self.freed.values().copied().max().unwrap_or_default();
        let floor = u32::try_from(u64::from(highest) + gap).ok().filter(|floor| *floor <= FLOOR_MAX);
        self.freed.insert(FLOOR_STEM.to_owned(), floor.ok_or("earlier restores have used up the numbers of users")?);
        for entry in self.accounts.values_mut().flatten().filter(|entry| !entry.codes.is_empty()) {
            entry.codes = Vec::new();
        }
        Ok(())
    }

    fn existing(&mut self, folded: &str) -> &mut Entry {
        self.accounts.get_mut(folded).and_then(Option::as_mut).expect("the caller has found the account")
    }
}

impl Store for Maps {
    fn owner(&self, login: &User) -> Result<Option<User>, String> {
        also_depends_on(login.as_str());
        Ok(self.logins.get(login).and_then(|name| self.entry(name)).map(Entry::user))
    }

    fn get(&self, user: &User) -> Result<Option<Account>, String> {
        Ok(self.entry(&key_of(user)).map(Entry::to_account).filter(|account| account.user == *user))
    }

    fn named(&self, folded: &str) -> Result<Option<Account>, String> {
        also_depends_on(ACCOUNTS_PART);
        Ok(self.entry(folded).map(Entry::to_account))
    }

    fn logins(&self, user: &User) -> Result<Vec<Login>, String> {
        Ok(self.entry(&key_of(user)).map(|entry| entry.logins.clone()).unwrap_or_default())
    }

    fn create(&mut self, name: String, password: Password) -> Result<User, String> {
        let folded = folded(&name);
        if self.accounts.contains_key(&folded) {
            return Err(name_is_taken(&name));
        }
        if self.accounts.len().max(self.freed.len()) >= ACCOUNTS_MAX {
            return Err(format!("there are {ACCOUNTS_MAX} accounts already, and there can't be more"));
        }
        let namesakes = self.freed.get(&folded).max(self.freed.get(FLOOR_STEM)).copied().unwrap_or_default();
        if namesakes > 0 {
            self.freed.insert(folded.clone(), namesakes);
        }
        let entry = Entry { name, password, logins: Vec::new(), ended: 0, namesakes, codes: Vec::new() };
        changed(ACCOUNTS_PART);
        Ok(self.accounts.entry(folded).or_default().insert(entry).user())
    }

    fn set_credentials(&mut self, account: &Account) -> Result<(), String> {
        let entry = self.existing(&key_of(&account.user));
        (entry.password, entry.codes) = (account.password.clone(), account.codes.clone());
        Ok(())
    }

    fn delete(&mut self, account: &Account) -> Result<(), String> {
        self.logins(&account.user)?.iter().try_for_each(|login| self.end_login(&login.user))?;
        self.accounts.insert(key_of(&account.user), None);
        changed(ACCOUNTS_PART);
        Ok(())
    }

    fn free_name(&mut self, folded: &str) -> Result<bool, String> {
        let is_deleted = matches!(self.accounts.get(folded), Some(None));
        if is_deleted {
            self.accounts.remove(folded);
            *self.freed.entry(folded.to_owned()).or_default() += 1;
        }
        Ok(is_deleted)
    }

    fn add_login(&mut self, user: &User, login: Login) -> Result<(), String> {
        let key = key_of(user);
        changed(login.user.as_str());
        self.logins.insert(login.user.clone(), key.clone());
        self.existing(&key).logins.push(login);
        Ok(())
    }

    fn end_login(&mut self, login: &User) -> Result<(), String> {
        if let Some(key) = self.logins.remove(login) {
            changed(login.as_str());
            let entry = self.existing(&key);
            entry.logins.retain(|other| other.user != *login);
            entry.ended += 1;
        }
        Ok(())
    }
}
