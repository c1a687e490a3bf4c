//! Logs in, with the key of this device or with a password.

use std::time::Duration;

use anyhow::Result;
use replicator_client::{Client, Cursor, Executed, Session};
use replicator_proto::chat::v1::{self as chat, chat_request};

use crate::{
    account::{self, Account, Reply, unexpected},
    args::Global,
    device::Device,
    failure::{Refused, explain, is_refused, not_logged_in},
    keys::AccountKey,
    password,
    state::{Lock, Login, Store},
};

/// Logs a session in with the key of this device, if it has one.
async fn sign_in_by_device(
    global: &Global,
    session: &Session,
    store: &Store,
    account: &str,
) -> Result<Option<(String, Executed)>> {
    let Some(action) = Device::load(store, account).and_then(|device| device.login(session)) else { return Ok(None) };
    match account::execute(global, session, action, account).await {
        Ok((Reply::LoggedIn(_), executed)) => Ok(Some((account.to_owned(), executed))),
        Ok(_) => Err(unexpected()),
        // The module has removed the key. `UnknownAction` says nothing about the key, so it is kept then.
        Err(error) if error.is::<Refused>() && !is_refused(&error, chat::ChatErrorCode::UnknownAction) => {
            Device::forget(store, account)?;
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Logs a session in with the first key that the chat module accepts.
async fn sign_in(
    global: &Global,
    session: &Session,
    store: &Store,
    typed: &str,
    keys: &[AccountKey],
) -> Result<(String, Executed)> {
    let mut wrong = None;
    for key in keys {
        let name = key.account();
        let signature = key.sign_login(session.id());
        let action = chat_request::Action::Login(chat::Login { account: name.to_owned(), signature });
        match account::execute(global, session, action, name).await {
            Ok((Reply::LoggedIn(_), executed)) => {
                // Scripts have the password and need no device key. Registering one per login would evict the keys of
                // real devices.
                if !password::is_given(global.password_file.as_deref()) {
                    Device::add(global, store, session, name).await?;
                }
                return Ok((name.to_owned(), executed));
            }
            Ok(_) => return Err(unexpected()),
            Err(error) if is_refused(&error, chat::ChatErrorCode::WrongPassword) => wrong = Some(error),
            Err(error) => return Err(error),
        }
    }
    Err(wrong.unwrap_or_else(|| {
        not_logged_in(format!("the login of {typed} has ended; run `chat login {typed}`, which asks for the password"))
    }))
}

/// Logs in with a new session, and replaces the saved login. Without `keys`, only the key of this device can log in.
/// `lock` is the lock of the account called `typed`.
pub(crate) async fn log_in(
    global: &Global,
    client: &Client,
    store: &Store,
    lock: Lock,
    typed: &str,
    keys: &[AccountKey],
    ttl: Duration,
) -> Result<Account> {
    let session = client.open_session(Some(ttl)).await.map_err(|error| explain(error, typed))?;
    let signed_in = match sign_in_by_device(global, &session, store, typed).await {
        Ok(Some(done)) => Ok(done),
        Ok(None) => sign_in(global, &session, store, typed, keys).await,
        Err(error) => Err(error),
    };
    let (name, executed) = match signed_in {
        Ok(done) => done,
        Err(error) => {
            let _ = session.close().await; // If this fails, the session expires.
            return Err(error);
        }
    };
    let name = &name[..];
    let lock = if name == typed {
        lock
    } else {
        drop(lock);
        store.lock(name).await?
    };

    // `listen` shows the edits, reactions and deletions after this login, or continues where it was in the replaced login.
    let cursor = Cursor { lineage: session.lineage(), log_index: executed.log_index, ordinal: 0 };
    let mut login = Login::new(name, client.endpoints(), session.saved());
    login.set_cursor(Some(cursor));
    login.tls = account::certificate(global, account::last_login(global, store).as_ref());
    // Ignore load errors, so that a corrupt login file is replaced too.
    let earlier = store.load(name).ok().flatten();
    if let Some(earlier) = earlier.as_ref().filter(|earlier| earlier.session.lineage == session.lineage()) {
        login.unmarked.clone_from(&earlier.unmarked);
        login.set_cursor(earlier.cursor().or(Some(cursor)));
    }
    store.save(&login, true)?;
    store.set_current(name)?;
    if let Some(earlier) = earlier {
        // Closes the session of the replaced login. If this fails, it expires.
        let _ = Session::resume(&client.with_deadline(Duration::from_secs(1)), earlier.session).close().await;
    }
    Ok(Account::logged_in(global, store.clone(), lock, login, session))
}
