//! The tables of accounts, and the triggers that keep them consistent whoever changes them.
//!
//! The triggers are temporary, so that the stored schema stays usable for programs without their SQL functions, such as
//! `sqlite3`.
//!
//! No two accounts may ever get the same user. A user consists of a *stem* and an ordinal
//! ([`join_user`](crate::accounts::names::join_user)), and `rsm_names` has the highest ordinal of each stem. Only a stem
//! that has always been the name of a single, existing account with ordinal 1 needs no row. The column `status` is
//!
//! - `held` while an existing account's user has the stem. No other account may have that name.
//! - `deleted` after that account's deletion. Nobody can sign up for a user with this stem.
//! - `free` after `free_name`.
//!
//! An import of older rows can't lower an ordinal or remove a row, as that would give a former user to a stranger.

use rusqlite::{
    Connection, Error,
    functions::{Context, FunctionFlags},
    params_from_iter,
    types::Value,
};
use sha2::{Digest as _, Sha256};

use super::{
    super::{Result, database::Database, query},
    next_numbered_user,
};
use crate::{
    User,
    accounts::names::{checked_name, folded, split_user},
    context::hex,
};

/// `rsm_names.folded` is null in new rows. A module built with 0.8 writes the stem there, so a rollback needs the column.
const TABLES: &str = "
create table if not exists rsm_accounts (
  user text primary key default (rsm_next_user()) check (user glob 'account:?*'),
  name text not null,
  folded text unique,
  salt text,
  key text,
  ended integer not null default 0 check (ended >= 0),
  codes text
) strict, without rowid;
create table if not exists rsm_logins (
  login text primary key,
  user text not null references rsm_accounts on delete cascade,
  device text not null,
  since_ms integer not null
) strict, without rowid;
create index if not exists rsm_logins_by_user on rsm_logins (user);
create table if not exists rsm_names (
  hash text primary key on conflict replace,
  ordinal integer not null,
  status text not null,
  folded text
) strict, without rowid;";

/// Creates the tables unless they exist, and the SQL functions.
pub(super) fn create_tables(database: &Database) -> Result<()> {
    register_functions(&database.connection)?;
    database.execute_own(TABLES)
}

/// Creates the triggers and the SQL functions for this connection. The tables must exist.
pub(super) fn create_triggers(database: &Database) -> Result<()> {
    register_functions(&database.connection)?;
    let needs_row = "stem != rsm_fold(new.name) or known.hash not null or rsm_ordinal(new.user) > 1";
    let hold = record_stem("new.user", "held", needs_row);
    let take_name = format!(
        "select raise(abort, 'the name ' || new.name || ' is taken')
         where exists (select 1 from rsm_accounts where folded = rsm_fold(new.name) and user != new.user)
            or rsm_stem(new.user) != rsm_fold(new.name)
               and exists (select 1 from rsm_names where hash = rsm_hash(rsm_fold(new.name)) and status = 'held');
         update rsm_accounts set folded = rsm_fold(new.name) where user = new.user and folded is not rsm_fold(new.name);
         {hold};"
    );
    let reserve = record_stem("old.user", "deleted", "1");
    database.execute_own(&format!(
        "create temp trigger rsm_account_inserted after insert on main.rsm_accounts begin {take_name} end;
         create temp trigger rsm_account_renamed after update of user, name, folded on main.rsm_accounts begin
           select raise(abort, 'the user of an account never changes') where new.user != old.user;
           update rsm_accounts set codes = null where user = new.user and new.name != old.name;
           {take_name}
         end;
         create temp trigger rsm_account_deleted after delete on main.rsm_accounts begin {reserve}; end;
         create temp trigger rsm_stem_inserted before insert on main.rsm_names
           when new.ordinal < (select ordinal from rsm_names where hash = new.hash) begin select raise(ignore); end;
         create temp trigger rsm_stem_deleted before delete on main.rsm_names begin select raise(ignore); end;
         create temp trigger rsm_login_ended after delete on main.rsm_logins begin
           update rsm_accounts set ended = ended + 1 where user = old.user;
         end;"
    ))
}

/// Catches up with accounts that were written without the triggers, as by `sqlite3`. Only with `is_thorough` does this
/// find renamed accounts, and new ones that have `folded`. That reads all rows.
pub(super) fn repair(database: &Database, is_thorough: bool) -> Result<()> {
    let is_stale = if is_thorough { "folded is not rsm_fold(name)" } else { "folded is null" };
    query(&format!("update rsm_accounts set name = name where {is_stale}")).execute()?;
    let highest = "select user from rsm_accounts where user glob 'account:#*' and rsm_stem(user) = ''
                   order by rsm_ordinal(user) desc limit 1";
    if is_thorough && let Some(user) = query(highest).fetch_optional::<User>()? {
        query(&record_stem("?1", "held", "1")).bind(&user).execute()?;
    }
    database.commit()
}

/// Returns a statement that gives the stem of the SQL expression `user` this `status`, if `condition` holds for `stem`.
pub(super) fn record_stem(user: &str, status: &str, condition: &str) -> String {
    format!(
        "insert into rsm_names (hash, ordinal, status)
         select rsm_hash(stem), max(rsm_ordinal({user}), ifnull(known.ordinal, 0)), '{status}'
         from (select rsm_stem({user}) as stem) left join rsm_names as known on known.hash = rsm_hash(stem)
         where {condition}
         on conflict do update set ordinal = excluded.ordinal, status = '{status}'"
    )
}

fn register_functions(connection: &Connection) -> Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
    let user = |arguments: &Context<'_>| arguments.get::<String>(0).map(|user| User::from(&*user));
    connection.create_scalar_function(c"rsm_next_user", 0, flags, |_| {
        next_numbered_user().map(|user| user.to_string()).map_err(|error| Error::UserFunctionError(error.into()))
    })?;
    let flags = flags | FunctionFlags::SQLITE_DETERMINISTIC;
    connection.create_scalar_function(c"rsm_fold", 1, flags, |arguments| {
        let name: String = arguments.get(0)?;
        let invalid = |why| Error::UserFunctionError(format!("the account `{name:.100}`: {why}").into());
        checked_name(&name).map(|name| folded(&name)).map_err(invalid)
    })?;
    connection.create_scalar_function(c"rsm_stem", 1, flags, move |it| Ok(folded(split_user(&user(it)?).0)))?;
    connection.create_scalar_function(c"rsm_ordinal", 1, flags, move |it| Ok(split_user(&user(it)?).1))?;
    Ok(connection.create_scalar_function(c"rsm_hash", 1, flags, |it| Ok(hex(&Sha256::digest(it.get::<String>(0)?))))?)
}

/// Copies the accounts and logins of `source` to the empty tables of `target`.
pub(super) fn copy_accounts(source: &Database, target: &Database) -> Result<()> {
    let (account, login) = ("user, name, folded, salt, key, ended, codes", "login, user, device, since_ms");
    let insert = format!("insert into rsm_accounts ({account}) values (?, ?, ?, ?, ?, ?, ?)");
    copy_rows((source, &format!("select {account} from rsm_accounts")), (target, &insert))?;
    let insert = format!("insert into rsm_logins ({login}) values (?, ?, ?, ?)");
    copy_rows((source, &format!("select {login} from rsm_logins")), (target, &insert))
}

/// Adds the stems of `source` to those of `target`. Without `keeps_accounts`, the accounts of `source` count as deleted.
pub(super) fn merge_stems(source: &Database, target: &Database, keeps_accounts: bool) -> Result<()> {
    let select =
        format!("select hash, ordinal, iif({keeps_accounts} or status = 'free', status, 'deleted') from rsm_names");
    let insert = "insert into rsm_names (hash, ordinal, status) values (?1, ?2, ?3)
                  on conflict do update set ordinal = max(ordinal, ?2)";
    copy_rows((source, &select), (target, insert))?;
    // A stem that has had only one account has no row, and needs one if `target` lacks that account.
    let is_gone = "known.hash is null and not exists (select 1 from rsm_accounts where user = ?1)";
    copy_rows(
        (source, "select user from rsm_accounts where user not glob 'account:#*'"),
        (target, &record_stem("?1", "deleted", is_gone)),
    )
}

fn copy_rows((source, select): (&Database, &str), (target, insert): (&Database, &str)) -> Result<()> {
    target.begin()?;
    let (mut select, mut insert) = (source.connection.prepare(select)?, target.connection.prepare(insert)?);
    let count = select.column_count();
    for values in select.query_map([], |row| (0..count).map(|at| row.get(at)).collect::<Result<Vec<Value>, _>>())? {
        insert.execute(params_from_iter(values?))?;
    }
    Ok(())
}
