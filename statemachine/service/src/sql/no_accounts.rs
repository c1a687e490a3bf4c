//! No-op stand-in for the tables of accounts when the feature `accounts` is off. It adds no code to a module.

use rusqlite::Connection;

use super::{Result, UserIds, database::Database};

pub(super) enum AccountSource {}

pub(super) fn intercept<T>(_: Option<UserIds>, decode: impl FnOnce() -> T) -> (T, Option<AccountSource>) {
    (decode(), None)
}

pub(super) fn keep_if_missing(_: &std::rc::Rc<Database>, _: &Connection) -> Result<Option<AccountSource>> {
    Ok(None)
}

pub(super) fn install(_: &Database, _: Option<UserIds>, _: Option<AccountSource>) -> Result<()> {
    Ok(())
}

pub(super) fn attach(_: &Database, _: Option<UserIds>) -> Result<()> {
    Ok(())
}
