//! No-op stand-in for the tables of accounts when the feature `accounts` is off. It adds no code to a module.

use std::rc::Rc;

use super::{Result, UserIds, database::Database};

pub(super) enum AccountSource {}

pub(super) fn intercept<T>(_: Option<UserIds>, decode: impl FnOnce() -> T) -> (T, Option<AccountSource>) {
    (decode(), None)
}

pub(super) fn previous(_: &Rc<Database>) -> Option<AccountSource> {
    None
}

pub(super) fn install(_: &Database, _: Option<UserIds>, _: Option<AccountSource>) -> Result<()> {
    Ok(())
}

pub(super) fn attach(_: &Database, _: Option<UserIds>) -> Result<()> {
    Ok(())
}
