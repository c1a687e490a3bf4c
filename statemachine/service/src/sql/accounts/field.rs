//! Takes over the accounts of a snapshot that has them in a field of the state ([`Maps`]). Modules without tables write
//! such snapshots, and so do those built with 0.7 or earlier.
//!
//! A module whose accounts are in tables writes only [`MARK`] into the field. One built with 0.8 adds a copy of the tables,
//! which a module built with 0.7 takes over without the mark. So in a restored snapshot:
//!
//! | the field | the tables' rows |
//! |---|---|
//! | has the mark, or is missing | stay |
//! | lacks the mark | get the field's accounts, logins and deletions |

use std::{cell::RefCell, fmt};

use serde::{
    Deserializer, Serializer,
    de::{IgnoredAny, MapAccess, Visitor},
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
        store::Store as _,
    },
};

/// The first key of a field whose accounts are in the tables. Its value is nil, so that dropping it counts as no data
/// loss. The command `export` knows this key too.
const MARK: &str = "is_copy_of_tables";

thread_local! {
    /// `Some` during [`intercept`]. Holds the field once it has been read without the mark.
    static INTERCEPTED: RefCell<Option<Option<Maps>>> = const { RefCell::new(None) };
}

/// Runs `decode`, which deserialises a service's state. Also returns the state's accounts, unless they have the mark.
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
        let upsert = "insert into rsm_names (hash, ordinal, status) values (rsm_hash(?1), ?2, ?3)
            on conflict do update set ordinal = max(ordinal, ?2), status = ?3 where status != 'held'";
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

/// Serialises the field of a service whose accounts are in tables. A module that expects [`Maps`] rejects the result. If
/// the field were left out, that module might start without accounts.
pub(crate) fn write_mark<S: Serializer>(serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map([(MARK, ())])
}
