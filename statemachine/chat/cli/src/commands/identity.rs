//! The commands that create and delete accounts, and that log in and out.

use std::time::Duration;

use anyhow::{Result, bail};
use replicator_client::Error;
use replicator_proto::chat::v1::{self as chat, chat_request};
use serde_json::json;

use super::settings;
use crate::{
    account::{self, Account, Reply, Urgency, unexpected},
    args::Global,
    device::Device,
    failure::{Refused, explain, is_refused, needs_login, refused, usage},
    forms,
    keys::AccountKey,
    login::log_in,
    output::{note, print, visible},
    password,
    state::Store,
};

/// TTL of the temporary session for `register` and `recover`. It matters only if the command is killed.
pub(super) const REGISTER_TTL: Duration = Duration::from_secs(60);

pub(super) fn named(global: &Global, name: Option<String>, command: &str) -> Result<String> {
    name.or_else(|| global.user.clone())
        .filter(|name| !name.is_empty())
        .ok_or_else(|| usage(format!("no account was named; run `chat {command} NAME`")))
}

pub(super) async fn register(global: &Global, name: Option<String>, invitation: Option<String>) -> Result<()> {
    let typed = named(global, name, "register")?;
    let name = forms::name(&typed);
    let client = account::client_of_last(global, &Store::open(global.state_dir.as_deref())?)?;
    if account::find(global, &client, None, &typed).await?.is_some() {
        let message = "the name is taken".to_owned();
        return Err(refused(chat::ChatError { code: chat::ChatErrorCode::AccountExists.into(), message }, &name));
    }
    let password = password::new(&name, global.password_file.as_deref())?;
    let public_key = AccountKey::derive(&name, &password)?.public_key().to_vec();
    let session = client.open_session(Some(REGISTER_TTL)).await.map_err(|error| explain(error, &name))?;
    let register = chat::Register { account: name.clone(), public_key };
    let action = match invitation.clone() {
        Some(code) => {
            chat_request::Action::RegisterInvited(chat::RegisterInvited { register: Some(register.clone()), code })
        }
        None => chat_request::Action::Register(register.clone()),
    };
    let registered = account::execute(global, &session, action, &name).await;
    let _ = session.close().await; // If this fails, the session expires.
    let needs_invitation = |error: &anyhow::Error| is_refused(error, chat::ChatErrorCode::InvitationNeeded);
    let reply = match registered {
        // The user may be an operator of the cluster: without TLS, the client finds the nodes' secret by itself.
        Err(first) if invitation.is_none() && needs_invitation(&first) => {
            // Another refusal, such as of an invalid name, would come with an invitation too.
            let is_about_account = |error: &anyhow::Error| error.is::<Refused>() && !needs_invitation(error);
            settings::register(global, register)
                .await
                .map_err(|error| if is_about_account(&error) { error } else { first })?
        }
        registered => registered?.0,
    };
    match reply {
        Reply::Registered(_) => print(global, json!({ "account": name }), || {
            let advice = "\nThen `chat recovery-code` makes a code, without which a forgotten password can't be reset.";
            format!("registered {0}; next: chat login {0}{advice}", visible(&name))
        }),
        _ => Err(unexpected()),
    }
}

pub(super) async fn login(global: &Global, name: Option<String>, ttl: Duration) -> Result<()> {
    let name = named(global, name, "login")?;
    let store = Store::open(global.state_dir.as_deref())?;
    let client = account::client_of_last(global, &store)?;
    let by_device = match Device::load(&store, &name) {
        Some(_) => Some(log_in(global, &client, &store, store.lock(&name).await?, &name, &[], ttl).await),
        None => None,
    };
    let account = match by_device {
        Some(Ok(logged_in)) => logged_in,
        Some(Err(error)) if !needs_login(&error) => return Err(error),
        _ => {
            // Resolve the name first, because the key derivation uses the exact name as its salt.
            let name = account::find(global, &client, None, &name).await?.unwrap_or(name);
            let password = password::existing(&name, global.password_file.as_deref())?;
            let keys = AccountKey::all(&name, &password)?;
            log_in(global, &client, &store, store.lock(&name).await?, &name, &keys, ttl).await?
        }
    };
    let (name, unread) = (account.name.clone(), account.unread().await?);
    let granted = account.session.ttl();
    if granted < ttl {
        note(
            global.output,
            &format!("the servers grant at most {granted:?} without a request; log in again after that"),
        );
    }
    let ttl_ms = u64::try_from(granted.as_millis()).unwrap_or(u64::MAX);
    drop(account); // Releases the lock, because the login is saved.
    let json = json!({ "account": name, "unread": unread, "ttl_ms": ttl_ms });
    print(global, json, || format!("logged in as {}; {unread} unread", visible(&name)))
}

pub(super) async fn logout(global: &Global) -> Result<()> {
    let store = Store::open(global.state_dir.as_deref())?;
    let name = account::account(global, &store)?;
    let mut account = match Account::open(global).await {
        Ok(account) => account,
        Err(error) => {
            // Delete a corrupt login file too, since the user wants to log out.
            let lock = store.lock(&name).await?;
            if store.load(&name).is_err() {
                store.forget(&name)?;
            }
            drop(lock);
            return Err(error);
        }
    };
    // A listener may have deferred read marks. If they can't be sent, the user must still be able to log out.
    let _ = account.mark(account.session.lineage(), Vec::new(), None, Urgency::Now).await;
    let log_out = chat_request::Action::Logout(chat::Logout {});
    let action = match Device::load(&account.store, &account.name) {
        Some(device) => chat_request::Action::EndLogin(chat::EndLogin { login_id: device.login_id }),
        None => log_out.clone(),
    };
    let done = match account.execute(action).await {
        // The module has removed the device's key, but the session is still logged in.
        Err(error) if is_refused(&error, chat::ChatErrorCode::NoSuchLogin) => account.execute(log_out).await,
        done => done,
    };
    match done {
        Ok((Reply::LoggedOut(_) | Reply::Done(_), _)) => {
            let _ = account.session.close().await; // If this fails, the session expires.
        }
        Ok(_) => return Err(unexpected()),
        // If the session no longer exists, or the account was deleted, the user is logged out already.
        Err(_) if is_gone(&account).await => {}
        Err(error) => return Err(error),
    }
    Device::forget(&account.store, &account.name)?;
    account.store.forget(&account.name)?;
    let name = &account.name;
    print(global, json!({ "account": name }), || format!("logged out {}", visible(name)))
}

async fn is_gone(account: &Account) -> bool {
    match account.session.keep_alive().await {
        Err(Error::SessionExpired { .. } | Error::LineageMismatch { .. }) => true,
        Err(_) => false,
        Ok(_) => account.unread().await.is_err_and(|error| is_refused(&error, chat::ChatErrorCode::NotLoggedIn)),
    }
}

pub(super) async fn whoami(global: &Global) -> Result<()> {
    let account = Account::open(global).await?;
    let (name, unread) = (&account.name, account.unread().await?);
    print(global, json!({ "account": name, "unread": unread }), || format!("{}; {unread} unread", visible(name)))
}

/// Deletes the account. `with_sent` also deletes all messages that it has sent, for everybody.
pub(super) async fn delete_account(global: &Global, yes: bool, with_sent: bool) -> Result<()> {
    let mut account = Account::open(global).await?;
    if !yes {
        let name = visible(&account.name);
        return Err(usage(format!(
            "this deletes {name} and all its messages; to go ahead, run `chat delete-account --yes`"
        )));
    }
    let action = match with_sent {
        true => chat_request::Action::EraseAccount(chat::EraseAccount {}),
        false => chat_request::Action::DeleteAccount(chat::DeleteAccount {}),
    };
    let (reply, _) = account.execute(action).await?;
    let Reply::AccountDeleted(deleted) = reply else { bail!(unexpected()) };
    let _ = account.session.close().await; // If this fails, the session expires.
    Device::forget(&account.store, &account.name)?;
    account.store.forget(&account.name)?;
    let json = json!({ "account": account.name, "messages": deleted.messages, "unread": deleted.unread });
    print(global, json, || {
        let (name, messages, unread) = (visible(&account.name), deleted.messages, deleted.unread);
        format!("deleted {name} with {messages} messages, {unread} of them unread")
    })
}
