//! Exchanges accounts with module versions that keep them in a field of the state ([`Maps`]): those without tables, and
//! those built with 0.7 or earlier.
//!
//! A snapshot has the tables, and also the field, marked as a copy. A module built with 0.7 reads the field, and drops
//! the mark. So in a restored snapshot:
//!
//! | the field | the tables' rows |
//! |---|---|
//! | has the mark, or is missing | stay |
//! | lacks the mark | get the field's accounts, logins and deletions |

use std::{cell::RefCell, fmt, marker::PhantomData};

use serde::{
    Deserializer, Serialize, Serializer,
    de::{DeserializeOwned, IgnoredAny, MapAccess, Visitor},
    ser::{Error as _, SerializeMap as _},
};

use super::{
    super::{Error, ErrorKind, Result, query},
    AccountTables, DELETE, END_LOGIN, insert_login,
    schema::record_stem,
};
use crate::{
    User,
    accounts::{
        maps::{Entry, Maps},
        names::{folded, split_user},
        store::{Account, Store as _},
    },
};

/// The first key of a copy. Its value is nil, so that dropping it counts as no data loss. The command `export` knows this
/// key too.
const MARK: &str = "is_copy_of_tables";

thread_local! {
    /// `Some` during [`intercept`]. Holds the field once it has been read without the mark.
    static INTERCEPTED: RefCell<Option<Option<Maps>>> = const { RefCell::new(None) };
}

/// Runs `decode`, which deserialises a service's state. Also returns the state's accounts, unless they are only a copy.
pub(super) fn intercept<T>(decode: impl FnOnce() -> T) -> (T, Option<Maps>) {
    INTERCEPTED.set(Some(None));
    (decode(), INTERCEPTED.take().flatten())
}

pub(crate) fn is_intercepted() -> bool {
    INTERCEPTED.with_borrow(Option::is_some)
}

/// Deserialises the field for [`intercept`]. Skips a copy without allocating memory for it.
pub(crate) fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<(), D::Error> {
    deserializer.deserialize_map(FieldVisitor).map(|maps| INTERCEPTED.set(Some(maps)))
}

struct FieldVisitor;

impl<'de> Visitor<'de> for FieldVisitor {
    type Value = Option<Maps>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("accounts")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut field = Some(Maps::default());
        while let Some(key) = map.next_key::<String>()? {
            field = field.filter(|_| key != MARK);
            match (key.as_str(), &mut field) {
                ("accounts", Some(maps)) => maps.accounts = map.next_value()?,
                ("logins", Some(maps)) => maps.logins = map.next_value()?,
                ("freed", Some(maps)) => maps.freed = map.next_value()?,
                _ => _ = map.next_value::<IgnoredAny>()?,
            }
        }
        Ok(field)
    }
}

/// Applies `maps` to the tables. Writes only the rows that differ, so that the author's triggers fire once for each
/// real change. Must run before our own triggers exist, as `maps` includes their effects.
pub(super) fn adopt(maps: &Maps) -> Result<()> {
    remove_ended(maps)?;
    for (folded, entry) in maps.accounts.iter().filter_map(|(folded, entry)| Some((folded, entry.as_ref()?))) {
        adopt_account(folded, entry).map_err(|error| error.at(format_args!("can't take over {}", entry.user())))?;
    }
    let deleted = maps.accounts.iter().filter(|(_, entry)| entry.is_none()).map(|(folded, _)| folded);
    for folded in deleted.chain(maps.freed.keys()) {
        let freed = i64::from(maps.freed.get(folded).copied().unwrap_or_default());
        let (ordinal, status) = match maps.accounts.get(folded) {
            Some(None) => (freed + 1, "deleted"),
            Some(Some(entry)) if entry.namesakes > 0 => (freed + 1, "held"),
            _ => (freed, "free"),
        };
        // A copy shows the old name of a renamed account as deleted, so a held stem stays held.
        let upsert = "insert into rsm_names (hash, ordinal, status, folded) values (rsm_hash(?1), ?2, ?3, ?1)
            on conflict do update set ordinal = max(ordinal, ?2), status = ?3, folded = ?1 where status != 'held'";
        query(upsert).bind(folded).bind(&ordinal).bind(status).execute()?;
    }
    Ok(())
}

/// Deletes the logins that have ended in `maps`, and the accounts whose deletion it records. An account that `maps` merely
/// lacks stays, because the field starts empty after a version without accounts.
fn remove_ended(maps: &Maps) -> Result<()> {
    let (mut ended, mut deleted) = (Vec::new(), Vec::new());
    let logins = "select login, since_ms, user, ifnull(folded, '') from rsm_logins join rsm_accounts using (user)";
    query(logins).for_each(|(login, since_ms, user, folded): (User, i64, User, String)| {
        let has_ended = match maps.entry(&folded).filter(|entry| entry.user() == user) {
            Some(entry) => !entry.logins.iter().any(|other| other.user == login && other.since_ms == since_ms),
            None => maps.logins.contains_key(&login), // The browser has logged in to another account.
        };
        ended.extend(has_ended.then_some(login));
    })?;
    query("select user, ifnull(folded, '') from rsm_accounts").for_each(|(user, name): (User, String)| {
        let (stem, ordinal) = split_user(&user);
        let freed = maps.freed.get(&name).copied().unwrap_or_default();
        let deletions = i64::from(freed) + i64::from(matches!(maps.accounts.get(&name), Some(None)));
        // An import can bring an account back whose deletion is still counted.
        let is_alive = maps.entry(&name).is_some_and(|entry| entry.user() == user);
        deleted.extend((!is_alive && ordinal <= deletions && folded(stem) == name).then_some(user));
    })?;
    ended.iter().try_for_each(|login| query(END_LOGIN).bind(login).execute().map(drop))?;
    for user in deleted {
        query(DELETE).bind(&user).execute().map_err(|error| error.at(format_args!("can't delete {user}")))?;
        query(&record_stem("?1", "deleted", "1")).bind(&user).execute()?;
    }
    Ok(())
}

fn adopt_account(folded: &str, entry: &Entry) -> Result<()> {
    let (user, Entry { name, password, ended, codes, .. }) = (entry.user(), entry);
    let stored = AccountTables.get(&user).map_err(Error::new)?;
    let write = match &stored {
        Some(row) if (&row.password, &row.ended, &row.codes) == (password, ended, codes) => None,
        // A module with a field can't rename accounts, and its `name` may be only the user's stem.
        Some(_) => Some(query("update rsm_accounts set salt = ?2, key = ?3, ended = ?4, codes = ?5 where user = ?1")),
        None => Some(query(
            "insert into rsm_accounts (user, salt, key, ended, codes, name, folded) values (?, ?, ?, ?, ?, ?, ?)",
        )),
    };
    if let Some(write) = write {
        let password = Some(password).filter(|password| !password.key.is_empty());
        let write = write.bind(&user).bind(&password.map(|it| &it.salt)).bind(&password.map(|it| &it.key));
        let write = write.bind(ended).bind(&Some(codes).filter(|codes| !codes.is_empty()));
        if stored.is_some() { write } else { write.bind(name).bind(folded) }.execute()?;
    }
    for login in &entry.logins {
        if stored.is_none() || AccountTables.owner(&login.user).map_err(Error::new)?.is_none() {
            match insert_login(&user, login).execute() {
                // The author's trigger rejects the login, as for a banned member. That mustn't block the swap.
                Err(error) if error.kind() == ErrorKind::Raised => {}
                result => _ = result?,
            }
        }
    }
    Ok(())
}

/// Serialises the tables as a marked copy of [`Maps`], row by row.
pub(crate) fn write_copy<S: Serializer>(serializer: S) -> Result<S::Ok, S::Error> {
    // Only this module reads the snapshot of an erasure, during which the connection is unusable.
    if statemachine::setup::erasure().is_some() {
        return serializer.collect_map([(MARK, ())]);
    }
    let accounts = "select folded, user from rsm_accounts union all select folded, null from rsm_names
        where folded != '' and status != 'free' and folded not in (select folded from rsm_accounts)";
    let logins = "select login, folded from rsm_logins join rsm_accounts using (user)";
    let freed = "select folded, ordinal - (status != 'free') as count from rsm_names where folded != '' and count > 0";
    let mut map = serializer.serialize_map(Some(4))?;
    map.serialize_entry(MARK, &())?;
    map.serialize_entry("accounts", &SelectedMap::new(accounts, |user: Option<User>| user.map(entry_of).transpose()))?;
    map.serialize_entry("logins", &SelectedMap::new(logins, |folded: String| Ok(folded)))?;
    map.serialize_entry(
        "freed",
        &SelectedMap::new(freed, |count: i64| Ok(u32::try_from(count).unwrap_or(u32::MAX - 1))),
    )?;
    map.end()
}

/// Returns the entry for the account of `user`. An entry derives its user from its name, so that name isn't the real one
/// if the account is numbered or was renamed.
fn entry_of(user: User) -> Result<Entry, String> {
    let Account { password, ended, codes, .. } = AccountTables.get(&user)?.ok_or("an account has disappeared")?;
    let (stem, ordinal) = split_user(&user);
    let (name, namesakes) = match u32::try_from(ordinal - 1) {
        Ok(namesakes) if (1..u32::MAX).contains(&namesakes) && !stem.is_empty() => (stem, namesakes),
        _ => (user.subject(), 0),
    };
    Ok(Entry { name: name.to_owned(), password, logins: AccountTables.logins(&user)?, ended, namesakes, codes })
}

/// Serialises as a map with an entry for each row of `select`: the first column, and the converted second column.
struct SelectedMap<T, F> {
    select: &'static str,
    convert: F,
    column: PhantomData<T>,
}

impl<T, F> SelectedMap<T, F> {
    const fn new(select: &'static str, convert: F) -> Self {
        Self { select, convert, column: PhantomData }
    }
}

impl<T: DeserializeOwned, V: Serialize, F: Fn(T) -> Result<V, String>> Serialize for SelectedMap<T, F> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let count = query(&format!("select count(*) from ({})", self.select)).fetch_one().map_err(S::Error::custom)?;
        let (mut map, mut written) = (serializer.serialize_map(Some(count))?, Ok(()));
        let write = |(key, column): (String, T)| {
            if written.is_ok() {
                let value = (self.convert)(column).map_err(S::Error::custom);
                written = value.and_then(|value| map.serialize_entry(&key, &value));
            }
        };
        query(self.select).for_each(write).map_err(S::Error::custom)?;
        written.and_then(|()| map.end())
    }
}
