//! Stores a service's accounts in tables, which authors and operators may change with SQL. [`schema`] defines the tables
//! and keeps them consistent. [`field`] takes over the accounts of modules that keep them in a field.

pub(crate) mod field;
mod schema;

use std::rc::Rc;

use super::{Query, Result, RowUse, StatementText, UserIds, call, database::Database, query, schema::is_ordinary};
use crate::{
    User,
    accounts::{
        maps::Maps,
        names::{FLOOR_STEM, folded, join_user},
        store::{Account, Login, Password, Store, name_is_taken},
    },
};

/// Defines a constant for each statement, and lists all in `STATEMENTS`.
macro_rules! statements {
    ($($name:ident = $sql:expr;)*) => {
        $(const $name: &str = $sql;)*
        const STATEMENTS: &[&str] = &[$($name),*];
    };
}

/// Selects an [`AccountRow`]. Without a password, the key matches no signature, and the salt asks for 1 round of PBKDF2.
macro_rules! select_accounts {
    ($condition:literal) => {
        concat!("select user, name, ifnull(salt, '1'), ifnull(key, ''), ended, codes from rsm_accounts ", $condition)
    };
}

statements! {
    OWNER = "select user from rsm_logins where login = ?";
    BY_USER = select_accounts!("where user = ?");
    BY_NAME = select_accounts!("where folded = ?");
    LOGINS = "select login as user, device, since_ms from rsm_logins where user = ? order by since_ms, login";
    STEM = "select ordinal, status = 'free' from rsm_names where hash = rsm_hash(?)";
    CREATE = "insert into rsm_accounts (user, name, folded, salt, key) values (?, ?, ?, ?, ?)";
    SET_CREDENTIALS =
        "update rsm_accounts set salt = iif(?2 = '', null, ?1), key = nullif(?2, ''), codes = ?3 where user = ?4";
    DELETE = "delete from rsm_accounts where user = ?";
    FREE_NAME = "update rsm_names set status = 'free' where hash = rsm_hash(?1) and status = 'deleted' and ?1 != ''";
    ADD_LOGIN = "insert into rsm_logins (login, user, device, since_ms) values (?, ?, ?, ?)";
    END_LOGIN = "delete from rsm_logins where login = ?";
}

type AccountRow = (User, String, String, String, u64, Option<String>);

/// Where the accounts of a new database come from, besides its own file.
pub(super) enum AccountSource {
    /// The field of a snapshot.
    Field(Maps),
    /// The database that an import replaces. Its accounts stay if the imported file has no table for them.
    Previous(Rc<Database>),
}

/// Runs `decode`, which deserialises a service's state. Also returns the state's accounts, unless they are in tables.
pub(super) fn intercept<T>(user_ids: Option<UserIds>, decode: impl FnOnce() -> T) -> (T, Option<AccountSource>) {
    let (state, maps) = if user_ids.is_some() { field::intercept(decode) } else { (decode(), None) };
    (state, maps.map(AccountSource::Field))
}

/// Returns `current` as the source for an import, if it stores accounts.
pub(super) fn previous(current: &Rc<Database>) -> Option<AccountSource> {
    current.user_ids.get().map(|_| AccountSource::Previous(current.clone()))
}

/// Creates the tables unless they exist, fills them from `source`, and calls [`attach`]. Does nothing if `user_ids` is
/// `None`, which means that the service has no accounts.
pub(super) fn install(database: &Database, user_ids: Option<UserIds>, source: Option<AccountSource>) -> Result<()> {
    if user_ids.is_none() {
        return Ok(());
    }
    let is_new = !is_ordinary(&database.connection, "rsm_accounts")?;
    schema::create_tables(database)?;
    match &source {
        Some(AccountSource::Field(maps)) => field::adopt(maps)?,
        Some(AccountSource::Previous(previous)) => {
            if is_new {
                schema::copy_accounts(previous, database)?;
            }
            schema::merge_stems(previous, database, is_new)?;
        }
        None => {}
    }
    database.commit()?;
    attach(database, user_ids)?;
    schema::repair(database, !is_new && matches!(source, Some(AccountSource::Previous(_))))
}

/// Makes a new connection the store of the service's accounts, if the service has any. The statements are prepared in
/// advance, so a change of the schema that invalidates one is rejected.
pub(super) fn attach(database: &Database, user_ids: Option<UserIds>) -> Result<()> {
    if user_ids.is_some() {
        schema::create_triggers(database)?;
        let text = |sql: &&str| StatementText { sql: (*sql).into(), at: "accounts".into(), rows: RowUse::Unknown };
        database.statements.prepare_known(&Vec::from_iter(STATEMENTS.iter().map(text)));
        database.user_ids.set(user_ids);
    }
    Ok(())
}

/// Whether the current call has a database that stores the service's accounts.
pub(crate) fn are_selected() -> bool {
    call::user_ids().is_some()
}

/// The [`Store`] in the database of the current call.
pub(crate) struct AccountTables;

fn fetch_account(select: Query<'_>) -> Result<Option<Account>, String> {
    let account = |(user, name, salt, key, ended, codes): AccountRow| Account {
        user,
        name,
        password: Password { salt, key },
        ended,
        // Whatever SQL has put there instead of a list, such as an empty text, stands for no codes.
        codes: codes.and_then(|codes| serde_json::from_str(&codes).ok()).unwrap_or_default(),
    };
    Ok(select.fetch_optional()?.map(account))
}

/// Runs a statement, and returns whether it has changed a row.
fn change(statement: Query<'_>) -> Result<bool, String> {
    Ok(statement.execute()? > 0)
}

/// Returns the highest ordinal that a user with the case-folded `stem` has had, and whether the stem is free for the
/// next user. An account whose name equals its stem may be missing from this result (see [`schema`]).
fn stem_history(stem: &str) -> Result<(i64, bool)> {
    Ok(query(STEM).bind(stem).fetch_optional()?.unwrap_or((0, true)))
}

/// Returns the user for the next numbered account. Inserting that account advances the number.
fn next_numbered_user() -> Result<User> {
    Ok(join_user("", stem_history("")?.0.saturating_add(1)))
}

impl Store for AccountTables {
    fn owner(&self, login: &User) -> Result<Option<User>, String> {
        Ok(query(OWNER).bind(login).fetch_optional()?)
    }

    fn get(&self, user: &User) -> Result<Option<Account>, String> {
        fetch_account(query(BY_USER).bind(user))
    }

    fn named(&self, folded: &str) -> Result<Option<Account>, String> {
        fetch_account(query(BY_NAME).bind(folded))
    }

    fn logins(&self, user: &User) -> Result<Vec<Login>, String> {
        Ok(query(LOGINS).bind(user).fetch_all()?)
    }

    fn create(&mut self, name: String, Password { salt, key }: Password) -> Result<User, String> {
        let folded = folded(&name);
        let user = match (call::user_ids(), stem_history(&folded)?) {
            _ if self.named(&folded)?.is_some() => return Err(name_is_taken(&name)),
            (Some(UserIds::Numbered), _) => next_numbered_user()?,
            (_, (ordinal, true)) => join_user(&name, ordinal.max(stem_history(FLOOR_STEM)?.0).saturating_add(1)),
            (_, (_, false)) => return Err(name_is_taken(&name)),
        };
        change(query(CREATE).bind(&user).bind(&name).bind(&folded).bind(&salt).bind(&key)).map(|_| user)
    }

    fn set_credentials(&mut self, Account { user, password, codes, .. }: &Account) -> Result<(), String> {
        let codes = Some(codes).filter(|codes| !codes.is_empty());
        change(query(SET_CREDENTIALS).bind(&password.salt).bind(&password.key).bind(&codes).bind(user)).map(drop)
    }

    fn delete(&mut self, account: &Account) -> Result<(), String> {
        change(query(DELETE).bind(&account.user)).map(drop)
    }

    fn free_name(&mut self, folded: &str) -> Result<bool, String> {
        change(query(FREE_NAME).bind(folded))
    }

    fn add_login(&mut self, user: &User, login: Login) -> Result<(), String> {
        change(insert_login(user, &login)).map(drop)
    }

    fn end_login(&mut self, login: &User) -> Result<(), String> {
        change(query(END_LOGIN).bind(login)).map(drop)
    }
}

fn insert_login(user: &User, login: &Login) -> Query<'static> {
    query(ADD_LOGIN).bind(&login.user).bind(user).bind(&login.device).bind(&login.since_ms)
}
