//! The commands for the account's password, recovery code and logins.

use anyhow::Result;
use replicator_proto::chat::v1::{self as chat, ChatErrorCode, chat_query, chat_request::Action};
use serde_json::json;

use super::identity::{REGISTER_TTL, named};
use crate::{
    account::{self, Account, Reply, unexpected},
    args::Global,
    failure::{explain, is_refused, usage},
    keys::{AccountKey, new_recovery_code},
    output::{self, print, visible},
    password,
    state::Store,
};

pub(super) async fn change_password(global: &Global, end_other_logins: bool) -> Result<()> {
    let mut account = Account::open(global).await?;
    let name = account.name.clone();
    let old = AccountKey::all(&name, &password::existing(&name, global.password_file.as_deref())?)?;
    let new = AccountKey::derive(&name, &password::ask_new(&name)?)?.public_key();
    let session = account.session.id();
    let request = |key: &AccountKey| {
        let (public_key, signature) = (new.to_vec(), key.sign_password(session, &new));
        Action::ChangePassword(chat::ChangePassword { account: name.clone(), public_key, signature, end_other_logins })
    };
    let mut refused = None;
    for key in old.iter() {
        match account.execute(request(key)).await {
            Ok((Reply::Done(_), _)) => {
                return print(global, json!({ "account": name }), || format!("{} has a new password", visible(&name)));
            }
            Ok(_) => return Err(unexpected()),
            Err(error) if is_refused(&error, ChatErrorCode::WrongPassword) => refused = Some(error),
            Err(error) => return Err(error),
        }
    }
    Err(refused.unwrap_or_else(unexpected))
}

/// Creates or removes a recovery code: for the user, or as an operator for the account `typed`.
pub(super) async fn set_recovery_code(global: &Global, remove: bool, typed: Option<String>) -> Result<()> {
    let mut account = Account::open(global).await?;
    let own = account.name.clone();
    let other = match &typed {
        Some(typed) => {
            account::find(global, account.session.client(), None, typed).await?.or_else(|| Some(typed.clone()))
        }
        None => None,
    };
    let name = other.as_ref().unwrap_or(&own);
    let keys = AccountKey::all(&own, &password::existing(&own, global.password_file.as_deref())?)?;
    let code = if remove { None } else { Some(new_recovery_code()?) };
    let key = code.as_deref().and_then(|code| AccountKey::of_recovery_code(name, code));
    let public_key = key.map(|key| key.public_key().to_vec()).unwrap_or_default();
    let mut refused = None;
    for key in keys.iter() {
        let signature = key.sign_recovery(account.session.id(), &public_key, name);
        let request = chat::SetRecoveryKey {
            public_key: public_key.clone(),
            signature,
            account: other.clone().unwrap_or_default(),
        };
        match account.execute(Action::SetRecoveryKey(request)).await {
            Ok((Reply::Done(_), _)) => {
                let json = json!({ "account": name, "recovery_code": code });
                return print(global, json, || match &code {
                    Some(code) if other.is_some() => {
                        let name = visible(name);
                        format!(
                            "{code}\nGive this code to {name}. `chat recover {name}` asks for it, and for a new password."
                        )
                    }
                    Some(code) => format!(
                        "{code}\nWrite this code down, and keep it where only you find it. If you forget your password, `chat recover {}` asks for it.",
                        visible(name)
                    ),
                    None => "there is no recovery code any more".to_owned(),
                });
            }
            Ok(_) => return Err(unexpected()),
            Err(error) if is_refused(&error, ChatErrorCode::WrongPassword) => refused = Some(error),
            Err(error) => return Err(error),
        }
    }
    Err(refused.unwrap_or_else(unexpected))
}

/// Resets the password of an account with its recovery code.
pub(super) async fn recover(global: &Global, name: Option<String>) -> Result<()> {
    let typed = named(global, name, "recover")?;
    let client = account::client_of_last(global, &Store::open(global.state_dir.as_deref())?)?;
    let name = account::find(global, &client, None, &typed).await?.unwrap_or(typed);
    let code = password::ask(&format!("Recovery code of {}: ", visible(&name)))?;
    let key = AccountKey::of_recovery_code(&name, &code)
        .ok_or_else(|| usage("a recovery code has 25 letters and digits, in five groups"))?;
    let public_key = AccountKey::derive(&name, &password::ask_new(&name)?)?.public_key();
    let session = client.open_session(Some(REGISTER_TTL)).await.map_err(|error| explain(error, &name))?;
    let request = chat::ChangePassword {
        account: name.clone(),
        public_key: public_key.to_vec(),
        signature: key.sign_password(session.id(), &public_key),
        // Ends all logins that were made with the forgotten password.
        end_other_logins: true,
    };
    let changed = account::execute(global, &session, Action::ChangePassword(request), &name).await;
    let _ = session.close().await; // If this fails, the session expires.
    match changed?.0 {
        Reply::Done(_) => print(global, json!({ "account": name }), || {
            let name = visible(&name);
            format!("{name} has a new password; next: chat login {name}")
        }),
        _ => Err(unexpected()),
    }
}

pub(super) async fn list_logins(global: &Global) -> Result<()> {
    let account = Account::open(global).await?;
    let query = chat_query::Action::GetAccount(chat::GetAccount {});
    let Reply::AccountDetails(details) = account.query(query).await? else { return Err(unexpected()) };
    let logins = details.logins.iter().map(|login| {
        json!({
            "id": login.id,
            "device": output::some(&login.device),
            "since_us": login.since_us,
            "last_login_us": login.last_login_us,
            "sessions": login.sessions,
            "is_this": login.is_this,
        })
    });
    let json = json!({
        "account": details.account,
        "has_recovery_code": details.has_recovery_key,
        "logins": logins.collect::<Vec<_>>(),
    });
    print(global, json, || output::logins(&details))
}

pub(super) async fn end_login(global: &Global, login_id: u64) -> Result<()> {
    let mut account = Account::open(global).await?;
    match account.execute(Action::EndLogin(chat::EndLogin { login_id })).await?.0 {
        Reply::Done(_) => print(global, json!({ "ended": login_id }), || format!("ended login {login_id}")),
        _ => Err(unexpected()),
    }
}
