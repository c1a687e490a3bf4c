//! The logins of browsers: which user each belongs to, and when it ends.
//!
//! A browser proves its login with a secret. The log, images and this table have only the secret's SHA-256. A login
//! ends when its time is over, when the user logs out, or when it is evicted: the number of logins is limited, and at
//! the limit each new login evicts the one that would end first.

use std::{collections::BTreeSet, sync::Arc};

use replicator_types::{LoginHash, User};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::shared_map::SharedMap;

mod encoding;

/// Maximum number of logins of a user.
pub const USER_LOGINS_MAX: usize = 20;
/// Maximum number of logins of all users together. They take about 30 MB of memory, and 10 MB of each image.
pub const LOGINS_MAX: usize = 100_000;

/// How long the tombstone of a login is kept after the log-out. Until then, a late copy of the log entry that began the
/// login can't begin it again.
const ENDED_KEPT_US: i64 = 60_000_000;

/// The logins that a log-out ends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogOut {
    /// Ends one login.
    Login(LoginHash),
    /// Ends all logins of a user.
    AllOf(User),
}

/// A login, or the tombstone of one that was ended by a log-out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Login {
    /// The user who has logged in. None in a tombstone.
    user: Option<Arc<User>>,
    /// Log time at which the login ends, or the tombstone is removed.
    ends_us: i64,
}

impl Login {
    /// Returns the user if the login is valid at `now_us`.
    #[must_use]
    pub fn user_at(&self, now_us: i64) -> Option<&User> {
        self.user.as_deref().filter(|_| now_us < self.ends_us)
    }

    /// Returns a hash of the login, as a part of the table's fingerprint.
    fn fingerprint(&self, hash: &LoginHash) -> u64 {
        let mut bytes = Vec::with_capacity(128);
        self.encode(hash, &mut bytes);
        xxh3_64(&bytes)
    }
}

/// All logins, ordered by hash. A clone is a snapshot for another thread, and costs only a pointer.
#[derive(Debug, Clone, Default)]
pub struct LoginTable(SharedMap<LoginHash, Login>);

impl LoginTable {
    /// Returns the login with this hash, which may be over.
    #[must_use]
    pub fn get(&self, hash: &LoginHash) -> Option<&Login> {
        self.0.get(hash)
    }

    fn iter(&self) -> impl Iterator<Item = (&LoginHash, &Login)> {
        self.0.iter()
    }
}

/// The table of a machine, with the indexes that find the logins to end.
#[derive(Debug, Default)]
pub(crate) struct Logins {
    pub(crate) table: LoginTable,
    by_end: BTreeSet<(i64, LoginHash)>,
    by_user: BTreeSet<(Arc<User>, i64, LoginHash)>,
    /// The sum of the fingerprints of all logins.
    fingerprint: u64,
}

impl Logins {
    pub(crate) fn len(&self) -> usize {
        self.by_end.len()
    }

    /// Adds a login. A repeated copy of the same log entry has no effect.
    pub(crate) fn log_in(&mut self, hash: LoginHash, user: &User, ends_us: i64) {
        if self.table.get(&hash).is_some() {
            return;
        }
        let user = Arc::new(user.clone());
        let own = self.of_user(&user);
        let dropped = match own.first() {
            Some(first) if own.len() >= USER_LOGINS_MAX => Some(*first),
            _ if self.len() >= LOGINS_MAX => self.by_end.first().map(|(_, first)| *first),
            _ => None,
        };
        if let Some(dropped) = dropped {
            self.remove(&dropped);
        }
        self.insert(hash, Login { user: Some(user), ends_us });
    }

    /// Ends logins, and returns their number.
    pub(crate) fn log_out(&mut self, which: &LogOut, now_us: i64) -> u32 {
        let ended = match which {
            LogOut::Login(hash) => vec![*hash],
            LogOut::AllOf(user) => self.of_user(&Arc::new(user.clone())),
        };
        let mut count = 0;
        for hash in ended {
            if self.table.get(&hash).is_some_and(|login| login.user.is_some()) {
                self.remove(&hash);
                self.insert(hash, Login { user: None, ends_us: now_us.saturating_add(ENDED_KEPT_US) });
                count += 1;
            }
        }
        count
    }

    /// Removes all logins whose time is over.
    pub(crate) fn expire(&mut self, now_us: i64) {
        while let Some((ends_us, hash)) = self.by_end.first().copied()
            && ends_us <= now_us
        {
            self.remove(&hash);
        }
    }

    /// Moves the end of each login back by as much as log time was set back, so that none lasts longer.
    pub(crate) fn set_back(&mut self, by_us: u64) {
        let earlier = std::mem::take(self);
        for (hash, Login { user, ends_us }) in earlier.table.iter() {
            self.insert(*hash, Login { user: user.clone(), ends_us: ends_us.saturating_sub_unsigned(by_us) });
        }
    }

    /// Returns a number that identifies the content of the table, without reading it. None if the table is empty.
    pub(crate) fn fingerprint(&self) -> Option<u64> {
        (self.len() > 0).then_some(self.fingerprint)
    }

    /// Returns the same number as [`Self::fingerprint`], but reads the whole table.
    pub(crate) fn hash(&self) -> Option<u64> {
        self.table.iter().map(|(hash, login)| login.fingerprint(hash)).reduce(u64::wrapping_add)
    }

    /// Returns the logins of a user. The one that ends first is the first.
    fn of_user(&self, user: &Arc<User>) -> Vec<LoginHash> {
        let from = (user.clone(), i64::MIN, LoginHash::default());
        self.by_user.range(from..).take_while(|(other, ..)| other == user).map(|(.., hash)| *hash).collect()
    }

    pub(crate) fn insert(&mut self, hash: LoginHash, login: Login) {
        self.fingerprint = self.fingerprint.wrapping_add(login.fingerprint(&hash));
        self.by_end.insert((login.ends_us, hash));
        self.by_user.extend(login.user.clone().map(|user| (user, login.ends_us, hash)));
        let before = self.table.0.insert(hash, login);
        assert!(before.is_none(), "login {hash} was added twice");
    }

    fn remove(&mut self, hash: &LoginHash) {
        let Some(login) = self.table.0.remove(hash) else { return };
        self.fingerprint = self.fingerprint.wrapping_sub(login.fingerprint(hash));
        self.by_end.remove(&(login.ends_us, *hash));
        if let Some(user) = login.user {
            self.by_user.remove(&(user, login.ends_us, *hash));
        }
    }
}

#[cfg(test)]
#[path = "logins_tests.rs"]
mod tests;
