//! Finds or creates the login for the interactive mode.

use std::{
    io::{self, BufRead as _, Write as _},
    time::Duration,
};

use anyhow::{Context as _, Result};
use replicator_terminal::Format;

use super::terminal;
use crate::{
    account::{self, Account},
    args::Global,
    device::Device,
    failure::{needs_login, usage},
    keys::{AccountKey, Keys},
    login::log_in,
    output::visible,
    password,
    state::Store,
};

/// Time to live of a login that the interactive mode creates, as for `chat login`.
const TTL: Duration = Duration::from_secs(3_600);

/// Uses the saved login, or logs in with the key of this device or a password. Also returns the number of unread
/// messages, and the keys that can log in again without asking for the password.
pub(super) async fn login(global: &Global) -> Result<(Account, u64, Option<Keys>)> {
    let store = Store::open(global.state_dir.as_deref())?;
    let person = global.output == Format::Table && terminal::is_available();
    let name = match account::account(global, &store) {
        Ok(name) => name,
        Err(_) if person => ask_name()?,
        Err(error) => return Err(error),
    };
    let global = &Global { user: Some(name.clone()), ..global.clone() };
    let keys = match password::given(global.password_file.as_deref())? {
        Some(password) => Some(AccountKey::all(&name, &password)?),
        None => None,
    };
    let missing = match async { with_unread(Account::open(global).await?, keys.clone()).await }.await {
        Ok(resumed) => return Ok(resumed),
        Err(error) if needs_login(&error) => error,
        Err(error) => return Err(error),
    };
    let client = account::client_of_last(global, &store)?;
    if Device::load(&store, &name).is_some() {
        let lock = store.lock(&name).await?;
        match log_in(global, &client, &store, lock, &name, &[], TTL).await {
            Ok(account) => return with_unread(account, keys).await,
            Err(error) if !needs_login(&error) => return Err(error),
            Err(_) => {} // The password is needed.
        }
    }
    let keys = match keys {
        Some(keys) => keys,
        None if person => ask_keys(&name)?,
        None => return Err(missing),
    };
    let lock = store.lock(&name).await?;
    with_unread(log_in(global, &client, &store, lock, &name, &keys, TTL).await?, Some(keys)).await
}

async fn with_unread(account: Account, keys: Option<Keys>) -> Result<(Account, u64, Option<Keys>)> {
    let unread = account.unread().await?;
    Ok((account, unread, keys))
}

/// Asks for the password of an account before the interactive mode starts, and derives the keys.
fn ask_keys(name: &str) -> Result<Keys> {
    keys_of(name, &password::existing(name, None)?)
}

/// Derives the keys that log in to an account with a password.
pub(super) fn keys_of(name: &str, password: &str) -> Result<Keys> {
    AccountKey::all(name, password)
}

fn ask_name() -> Result<String> {
    let mut out = io::stdout().lock();
    write!(out, "Nobody is logged in here. New? Run `chat register NAME` first.\nName: ")?;
    out.flush()?;
    let mut name = String::new();
    io::stdin().lock().read_line(&mut name).context("cannot read a name")?;
    match name.trim() {
        "" => Err(usage("no name was given; run `chat login NAME`")),
        name => Ok(visible(name)),
    }
}
