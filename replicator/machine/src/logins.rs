//! The replicated table of browser logins, each with its user and expiry time.
//!
//! A browser authenticates with a secret, of which the log, images and this table store only the SHA-256. A login ends
//! by expiry, logout or eviction. At the per-user or global limit, a new login evicts the record that would expire
//! first.

use std::{collections::BTreeSet, sync::Arc};

use replicator_types::{LoginHash, User};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::shared_map::SharedMap;

mod encoding;

/// Maximum number of logins per user.
pub const USER_LOGINS_MAX: usize = 20;
/// Maximum total number of logins, including tombstones. A full table takes about 30 MB of memory, and 10 MB per image.
pub const LOGINS_MAX: usize = 100_000;

/// Lifetime of the tombstone that a logout leaves. The tombstone keeps a delayed duplicate of the `LogIn` entry from
/// reviving the login.
const ENDED_KEPT_US: i64 = 60_000_000;

/// Selects the logins that a logout ends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogOut {
    /// Ends one login.
    Login(LoginHash),
    /// Ends all logins of a user.
    AllOf(User),
}

/// A browser login, or the tombstone left by its logout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Login {
    /// `None` in a tombstone.
    user: Option<Arc<User>>,
    /// Log time at which the login or tombstone expires.
    ends_us: i64,
}

impl Login {
    /// Returns the user if the login is valid at `now_us`.
    #[must_use]
    pub fn user_at(&self, now_us: i64) -> Option<&User> {
        self.user.as_deref().filter(|_| now_us < self.ends_us)
    }

    /// Returns this login's term in the table's fingerprint sum.
    fn fingerprint(&self, hash: &LoginHash) -> u64 {
        let mut bytes = Vec::with_capacity(128);
        self.encode(hash, &mut bytes);
        xxh3_64(&bytes)
    }
}

/// All logins, ordered by the hash of their secret. A clone is an O(1) copy-on-write snapshot.
#[derive(Debug, Clone, Default)]
pub struct LoginTable(SharedMap<LoginHash, Login>);

impl LoginTable {
    /// Looks up a login by the hash of its secret. It may be expired or a tombstone: check with [`Login::user_at`].
    #[must_use]
    pub fn get(&self, hash: &LoginHash) -> Option<&Login> {
        self.0.get(hash)
    }

    fn iter(&self) -> impl Iterator<Item = (&LoginHash, &Login)> {
        self.0.iter()
    }
}

/// The state machine's login table, with secondary indexes for expiry, eviction and logout.
#[derive(Debug, Default)]
pub(crate) struct Logins {
    pub(crate) table: LoginTable,
    by_end: BTreeSet<(i64, LoginHash)>,
    by_user: BTreeSet<(Arc<User>, i64, LoginHash)>,
    /// Wrapping sum of the fingerprints of all records, maintained incrementally.
    fingerprint: u64,
}

impl Logins {
    pub(crate) fn len(&self) -> usize {
        self.by_end.len()
    }

    /// Adds a login, evicting another if a limit is reached. A no-op if `hash` already has a login or a tombstone.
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

    /// Replaces the selected logins by tombstones, and returns how many it replaced.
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

    /// Removes the logins and tombstones that have expired at `now_us`.
    pub(crate) fn expire(&mut self, now_us: i64) {
        while let Some((ends_us, hash)) = self.by_end.first().copied()
            && ends_us <= now_us
        {
            self.remove(&hash);
        }
    }

    /// Moves every expiry time back by `by_us`, so that rewinding log time doesn't prolong any login.
    pub(crate) fn set_back(&mut self, by_us: u64) {
        let earlier = std::mem::take(self);
        for (hash, Login { user, ends_us }) in earlier.table.iter() {
            self.insert(*hash, Login { user: user.clone(), ends_us: ends_us.saturating_sub_unsigned(by_us) });
        }
    }

    /// Returns a hash of the table in O(1), or `None` if the table is empty.
    pub(crate) fn fingerprint(&self) -> Option<u64> {
        (self.len() > 0).then_some(self.fingerprint)
    }

    /// Recomputes [`Self::fingerprint`] by scanning the table.
    pub(crate) fn hash(&self) -> Option<u64> {
        self.table.iter().map(|(hash, login)| login.fingerprint(hash)).reduce(u64::wrapping_add)
    }

    /// Returns the logins of `user`, earliest expiry first.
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
