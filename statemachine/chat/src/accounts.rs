//! The accounts, by id and by name.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque, btree_map::Entry},
    ops::Bound::{Excluded, Included, Unbounded},
    rc::Rc,
};

use statemachine::SessionId;

use crate::{
    conversations::Seat,
    credentials::{PublicKey, Recovery},
    devices::Device,
    mailbox::Mailbox,
    message::ConversationId,
    names::looks,
    wildcard::Pattern,
};

/// Maximum number of pattern-matching steps per page of an account listing, about 1 ms of work. Bounded because a
/// running query blocks the application of log entries.
const LISTING_STEPS_MAX: usize = 200_000;

/// How long the name of a deleted account is reserved: 30 days.
const RESERVED_US: i64 = 30 * 24 * 3_600 * 1_000_000;
/// Maximum number of reserved names. At the limit, the oldest reservation is evicted.
const RESERVED_MAX: usize = 10_000;

/// An account's permanent id. Ids are never reused, even if a deleted account's name is registered again.
pub(crate) type AccountId = u64;

/// An account's id and name, as stored in logins. The name is shared, so that a clone is cheap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) id: AccountId,
    pub(crate) name: Rc<str>,
}

#[derive(Debug)]
pub(crate) struct Account {
    pub(crate) identity: Identity,
    pub(crate) key: PublicKey,
    pub(crate) recovery: Option<Recovery>,
    /// Sessions that are logged in to this account, ascending. *Invariant:* they agree with
    /// [`Logins`](crate::logins::Logins).
    pub(crate) sessions: Vec<SessionId>,
    /// Devices with their own login key, in the order in which they were added.
    pub(crate) devices: Vec<Device>,
    pub(crate) mailbox: Mailbox,
    /// The account's per-conversation state, such as its read position, for each conversation that it is a member of.
    pub(crate) seats: BTreeMap<ConversationId, Seat>,
}

impl Account {
    /// Iterates over the groups of which the account is a member.
    pub(crate) fn group_ids(&self) -> impl Iterator<Item = ConversationId> {
        self.seats.iter().filter(|(_, seat)| seat.peer.is_none()).map(|(id, _)| *id)
    }
}

/// An account name as a sort key, ordered so that names that differ only in case are adjacent.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct NameKey {
    lower_case: Rc<str>,
    name: Rc<str>,
}

impl NameKey {
    fn new(name: &str) -> Self {
        let lower_case: Rc<str> = name.to_lowercase().into();
        Self { name: if *lower_case == *name { Rc::clone(&lower_case) } else { name.into() }, lower_case }
    }

    /// Returns a lower bound for all names that start with `lower_case`.
    fn before(lower_case: &str) -> Self {
        Self { lower_case: lower_case.into(), name: "".into() }
    }
}

/// The name of a deleted account. Until `until_us`, it can be registered again only with `key`, the deleted account's
/// password-derived public key.
#[derive(Debug)]
pub(crate) struct ReservedName {
    pub(crate) name: Box<str>,
    pub(crate) key: PublicKey,
    pub(crate) until_us: i64,
    looks: [u64; 2],
}

/// All accounts. *Invariant:* `by_id`, `ids` and `looks` have the same accounts, and all ids are below `next_id`.
#[derive(Debug)]
pub(crate) struct Accounts {
    /// Boxed, because an insertion moves other values within the B-tree's nodes.
    by_id: BTreeMap<AccountId, Box<Account>>,
    ids: BTreeMap<NameKey, AccountId>,
    /// Index for detecting visually confusable names, by the hashes from [`looks`]. Accounts that earlier versions
    /// created may share a hash.
    looks: BTreeSet<(u64, AccountId)>,
    /// Names of deleted accounts, in the order of their deletion.
    pub(crate) reserved: VecDeque<ReservedName>,
    /// The next free id. Accounts and groups share one id space.
    pub(crate) next_id: AccountId,
}

impl Default for Accounts {
    fn default() -> Self {
        Self {
            by_id: BTreeMap::new(),
            ids: BTreeMap::new(),
            looks: BTreeSet::new(),
            reserved: VecDeque::new(),
            next_id: 1,
        }
    }
}

impl Accounts {
    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn get(&self, id: AccountId) -> Option<&Account> {
        self.by_id.get(&id).map(|account| &**account)
    }

    pub(crate) fn get_mut(&mut self, id: AccountId) -> Option<&mut Account> {
        self.by_id.get_mut(&id).map(|account| &mut **account)
    }

    /// The account with exactly this name.
    pub(crate) fn find(&self, name: &str) -> Option<&Account> {
        self.get(*self.ids.get(&NameKey::new(name))?)
    }

    /// Looks up a name that a user has typed. Prefers an exact match, and falls back to a case-insensitive match if
    /// that is unique.
    pub(crate) fn find_typed(&self, name: &str) -> Option<&Account> {
        let typed = NameKey::new(name);
        let same = self.ids.range(NameKey::before(&typed.lower_case)..);
        let mut same = same.take_while(|(known, _)| known.lower_case == typed.lower_case);
        let id = match (self.ids.get(&typed), same.next(), same.next()) {
            (Some(id), ..) | (None, Some((_, id)), None) => id,
            _ => return None,
        };
        self.get(*id)
    }

    /// Whether `name` can be registered: it must not be confusable with an existing or reserved name. Reservations for
    /// the new account's own `key` don't count.
    pub(crate) fn is_free(&self, name: &str, key: &PublicKey, time_us: i64) -> bool {
        let wanted = looks(name);
        let is_taken = |look: u64| self.looks.range((look, 0)..=(look, AccountId::MAX)).next().is_some();
        let mut reserved = self.reserved.iter().filter(|reserved| reserved.until_us > time_us && reserved.key != *key);
        !wanted.into_iter().any(is_taken)
            && !reserved.any(|reserved| reserved.looks.iter().any(|look| wanted.contains(look)))
    }

    /// Reserves the name of an account that was deleted at `time_us`.
    pub(crate) fn reserve(&mut self, account: &Account, time_us: i64) {
        let is_over = |reserved: &ReservedName| reserved.until_us <= time_us;
        while self.reserved.len() >= RESERVED_MAX || self.reserved.front().is_some_and(is_over) {
            self.reserved.pop_front();
        }
        self.reserve_until(account.key, time_us + RESERVED_US, &account.identity.name);
    }

    pub(crate) fn reserve_until(&mut self, key: PublicKey, until_us: i64, name: &str) {
        self.reserved.push_back(ReservedName { name: name.into(), key, until_us, looks: looks(name) });
    }

    /// All accounts, in the order of their names.
    pub(crate) fn by_name(&self) -> impl Iterator<Item = &Account> {
        self.ids.values().map(|id| &*self.by_id[id])
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Account> {
        self.by_id.values_mut().map(|account| &mut **account)
    }

    pub(crate) fn take_id(&mut self) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    /// Adds an account with the next id. The name must not be in use.
    pub(crate) fn add(&mut self, name: &str, key: PublicKey) {
        let id = self.take_id();
        let added = self.insert(id, name, key);
        assert!(added, "account {id} is new");
    }

    /// Inserts an account with the given `id`. Returns false, and changes nothing, if `name` or `id` is in use.
    pub(crate) fn insert(&mut self, id: AccountId, name: &str, key: PublicKey) -> bool {
        let Entry::Vacant(free) = self.ids.entry(NameKey::new(name)) else { return false };
        if self.by_id.contains_key(&id) {
            return false;
        }
        let identity = Identity { id, name: Rc::clone(&free.key().name) };
        free.insert(id);
        self.looks.extend(looks(name).map(|look| (look, id)));
        let account = Account {
            identity,
            key,
            recovery: None,
            sessions: Vec::new(),
            devices: Vec::new(),
            mailbox: Mailbox::default(),
            seats: BTreeMap::new(),
        };
        self.by_id.insert(id, Box::new(account));
        true
    }

    pub(crate) fn remove(&mut self, id: AccountId) -> Option<Account> {
        let account = self.by_id.remove(&id)?;
        self.ids.remove(&NameKey::new(&account.identity.name));
        for look in looks(&account.identity.name) {
            self.looks.remove(&(look, id));
        }
        Some(*account)
    }

    pub(crate) fn is_deleted(&self, id: AccountId) -> bool {
        !self.by_id.contains_key(&id)
    }

    /// Lists up to `limit` account names after `after` that match `pattern`, which must be in lower case. Also returns
    /// the cursor for the next page, which is empty on the last page.
    ///
    /// A page ends after `LISTING_STEPS_MAX` steps, so a short or empty page isn't always the last one.
    pub(crate) fn list(&self, pattern: &Pattern<'_>, after: &str, limit: usize) -> (Vec<String>, String) {
        let prefix = pattern.prefix();
        let (first, last_examined) = (NameKey::before(prefix), NameKey::new(after));
        // Names aren't empty, so an empty `after` skips none.
        let start = if last_examined >= first { Excluded(last_examined) } else { Included(first) };
        let names = self.ids.range((start, Unbounded)).map(|(name, _)| name);
        let (mut found, mut steps, mut examined) = (Vec::new(), 0, after);
        for NameKey { lower_case, name } in names.take_while(|known| known.lower_case.starts_with(prefix)) {
            // Checked only when another name follows, because a full page may also be the last one.
            if found.len() == limit || steps >= LISTING_STEPS_MAX {
                return (found, examined.to_owned());
            }
            if pattern.matches(lower_case, &mut steps) {
                found.push(name.to_string());
            }
            examined = name;
        }
        (found, String::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accounts(names: impl IntoIterator<Item = String>) -> Accounts {
        let mut accounts = Accounts::default();
        names.into_iter().for_each(|name| accounts.add(&name, PublicKey([0; 32])));
        accounts
    }

    #[test]
    fn reused_name_gets_a_new_id() {
        let mut accounts = accounts(["a".to_owned()]);
        let first = accounts.find("a").unwrap().identity.id;
        accounts.remove(first);
        assert!(accounts.is_deleted(first));
        accounts.add("a", PublicKey([0; 32]));
        assert_ne!(accounts.find("a").unwrap().identity.id, first);
        assert!(accounts.is_deleted(first));
    }

    #[test]
    fn typed_name_finds_the_only_account_that_differs_in_case() {
        let accounts = accounts(["bob", "Ann", "ann", "annabel"].map(str::to_owned));
        let found = |name: &str| accounts.find_typed(name).map(|account| account.identity.name.to_string());
        let expected = [("Bob", "bob"), ("bob", "bob"), ("Ann", "Ann"), ("ann", "ann"), ("AnnaBel", "annabel")];
        for (typed, name) in expected {
            assert_eq!(found(typed).as_deref(), Some(name));
        }
        assert_eq!((found("ANN"), found("bo"), accounts.find("Bob").is_none()), (None, None, true));
    }

    #[test]
    fn reserved_name_is_free_for_its_former_owner_and_after_a_month() {
        let mut accounts = accounts(["bob".to_owned()]);
        let (own, other) = (PublicKey([0; 32]), PublicKey([1; 32]));
        assert!(!accounts.is_free("bob", &own, 0) && accounts.is_free("bo", &own, 0));
        let deleted = accounts.remove(accounts.find("bob").unwrap().identity.id).unwrap();
        accounts.reserve(&deleted, 0);
        assert!(accounts.is_free("bob", &own, 1) && !accounts.is_free("bob", &other, RESERVED_US - 1));
        assert!(accounts.is_free("bob", &other, RESERVED_US));
        for _ in 0..=RESERVED_MAX {
            accounts.reserve(&deleted, RESERVED_US);
        }
        assert_eq!(accounts.reserved.len(), RESERVED_MAX);
    }

    #[test]
    fn expensive_listing_continues_on_the_next_page() {
        let accounts = accounts((0..50_000).map(|i| format!("{i:05}aaaaaaaaaaaaaaaaaaaaaa")));
        let pattern = Pattern::new("*a*a*a*b").unwrap();
        let (mut after, mut pages) = (String::new(), 0);
        loop {
            let (found, next) = accounts.list(&pattern, &after, 10);
            assert!(found.is_empty());
            pages += 1;
            assert!(next.is_empty() || next > after);
            after = next;
            if after.is_empty() {
                break;
            }
        }
        assert!((2..100).contains(&pages), "{pages} pages");
    }

    #[test]
    fn prefix_listing_visits_only_matching_names() {
        let accounts = accounts((0..LISTING_STEPS_MAX).map(|i| format!("{i:06}")));
        let (found, next) = accounts.list(&Pattern::new("1999*").unwrap(), "", 1_000);
        assert_eq!((found.len(), next.as_str()), (100, ""));
    }
}
