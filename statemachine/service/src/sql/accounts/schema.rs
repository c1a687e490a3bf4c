//! The tables of accounts, and the triggers that keep them consistent whoever changes them.
//!
//! The triggers are temporary, so that the stored schema stays usable for programs without their SQL functions: `sqlite3`,
//! and modules built with 0.7.
//!
//! No two accounts may ever get the same user. A user consists of a *stem* and an ordinal
//! ([`join_user`](crate::accounts::names::join_user)), and `rsm_names` has the highest ordinal of each stem. Only a stem
//! that has always been the name of a single, existing account needs no row. The column `status` is
//!
//! - `held` while an existing account's user has the stem. No other account may have that name.
//! - `deleted` after that account's deletion. Nobody can sign up for a user with this stem.
//! - `free` after `free_name`.

use rusqlite::{
    Connection, Error,
    functions::{Context, FunctionFlags},
    params_from_iter,
    types::Value,
};
use sha2::{Digest as _, Sha256};

use super::{
    super::{Result, database::Database},
    next_numbered_user,
};
use crate::{
    User,
    accounts::names::{checked_name, folded, split_user},
    context::hex,
};

/// `rsm_names.folded` is the stem in plain text, which only modules built with 0.7 need. An erasure clears it.
const TABLES: &str = "
create table if not exists rsm_accounts (
  user text primary key default (rsm_next_user()) check (user glob 'account:?*'),
  name text not null,
  folded text unique,
  salt text,
  key text,
  ended integer not null default 0,
  codes text
) strict, without rowid;
create table if not exists rsm_logins (
  login text primary key,
  user text not null references rsm_accounts,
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

/// The tables of [`TABLES`] with their columns, parents first.
const COLUMNS: [(&str, &str); 3] = [
    ("rsm_accounts", "user, name, folded, salt, key, ended, codes"),
    ("rsm_logins", "login, user, device, since_ms"),
    ("rsm_names", "hash, ordinal, status, folded"),
];

/// Creates the tables unless they exist, and the SQL functions.
pub(super) fn create_tables(database: &Database) -> Result<()> {
    register_functions(&database.connection)?;
    database.execute_own(TABLES)
}

/// Creates the triggers and the SQL functions for this connection. The tables must exist.
pub(super) fn create_triggers(database: &Database) -> Result<()> {
    register_functions(&database.connection)?;
    let hold = record_stem(
        "new.user",
        "held",
        "stem != rsm_fold(new.name) or exists (select 1 from rsm_names where hash = rsm_hash(stem))",
    );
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
         create temp trigger rsm_account_deleted after delete on main.rsm_accounts begin
           delete from rsm_logins where user = old.user;
           {reserve};
         end;
         create temp trigger rsm_login_ended after delete on main.rsm_logins begin
           update rsm_accounts set ended = ended + 1 where user = old.user;
         end;"
    ))
}

/// Returns a statement that gives the stem of the SQL expression `user` this `status`, if `condition` holds for `stem`.
pub(super) fn record_stem(user: &str, status: &str, condition: &str) -> String {
    format!(
        "insert into rsm_names (hash, ordinal, status, folded)
         select rsm_hash(stem), rsm_ordinal({user}), '{status}', stem from (select rsm_stem({user}) as stem)
         where {condition}
         on conflict do update set ordinal = max(ordinal, excluded.ordinal), status = '{status}', folded = excluded.folded"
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
        let name = checked_name(&arguments.get::<String>(0)?);
        name.map(|name| folded(&name)).map_err(|why| Error::UserFunctionError(why.into()))
    })?;
    connection.create_scalar_function(c"rsm_stem", 1, flags, move |it| Ok(folded(split_user(&user(it)?).0)))?;
    connection.create_scalar_function(c"rsm_ordinal", 1, flags, move |it| Ok(split_user(&user(it)?).1))?;
    Ok(connection.create_scalar_function(c"rsm_hash", 1, flags, |it| Ok(hex(&Sha256::digest(it.get::<String>(0)?))))?)
}

/// Copies all rows of the tables in `source` to the empty tables in `target`.
pub(super) fn copy_rows(source: &Database, target: &Database) -> Result<()> {
    target.begin()?;
    for (table, columns) in COLUMNS {
        let mut select = source.connection.prepare(&format!("select {columns} from {table}"))?;
        let count = select.column_count();
        let placeholders = vec!["?"; count].join(", ");
        let mut insert =
            target.connection.prepare(&format!("insert into {table} ({columns}) values ({placeholders})"))?;
        for values in select.query_map([], |row| (0..count).map(|at| row.get(at)).collect::<Result<Vec<Value>, _>>())? {
            insert.execute(params_from_iter(values?))?;
        }
    }
    Ok(())
}
