//! The commands for the account's password, recovery code and logins.

use std::io::{self, IsTerminal as _, Write as _};

use anyhow::{Context as _, Result, bail};
use replicator_client::Client;
use replicator_proto::chat::v1::{self as chat, ChatErrorCode, chat_query, chat_request::Action};
use replicator_terminal::Format;
use serde_json::json;

use super::identity::{REGISTER_TTL, named};
use crate::{
    account::{self, Account, Reply, unexpected},
    args::Global,
    failure::{explain, is_refused, usage},
    keys::{AccountKey, new_recovery_code},
    output::{self, note, print, visible},
    password,
    state::Store,
};

/// Sets a new password. That ends the recovery code, so a new one is offered.
pub(super) async fn change_password(global: &Global) -> Result<()> {
    let mut account = Account::open(global).await?;
    let name = account.name.clone();
    let old = AccountKey::all(&name, &password::existing(&name, global.password_file.as_deref())?)?;
    let new_key = AccountKey::derive(&name, &password::ask_new(&name)?)?;
    let (new, session) = (new_key.public_key(), account.session.id());
    let request = |key: &AccountKey| {
        let (public_key, signature) = (new.to_vec(), key.sign_password(session, &new));
        Action::ChangePassword(chat::ChangePassword { account: name.clone(), public_key, signature })
    };
    let mut refused = None;
    for key in old.iter() {
        match account.execute(request(key)).await {
            Ok((Reply::Done(_), _)) => {
                print(global, json!({ "account": name }), || {
                    format!("{} has a new password; all other logins have ended", visible(&name))
                })?;
                let ended = "A new password ends the recovery code.";
                return offer_code(global, account.session.client(), &new_key, ended, "").await;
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
        Some(typed) => account::find(global, account.session.client(), Some(&account), typed)
            .await?
            .or_else(|| Some(typed.clone())),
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
                    Some(code) => own_code_text(code, name),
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

/// Formats a recovery code for the owner of the account `name`.
fn own_code_text(code: &str, name: &str) -> String {
    format!(
        "{code}\nWrite this code down, and keep it where only you find it. If you forget your password, `chat recover {}` asks for it.",
        visible(name)
    )
}

/// Resets the password of an account with its recovery code. That uses the code up, so a new one is offered.
pub(super) async fn recover(global: &Global, name: Option<String>) -> Result<()> {
    let typed = named(global, name, "recover")?;
    let client = account::client_of_last(global, &Store::open(global.state_dir.as_deref())?)?;
    let name = account::find(global, &client, None, &typed).await?.unwrap_or(typed);
    let code = password::ask(&format!("Recovery code of {}: ", visible(&name)))?;
    let key = AccountKey::of_recovery_code(&name, &code)
        .ok_or_else(|| usage("a recovery code has 25 letters and digits, in five groups"))?;
    let new = AccountKey::derive(&name, &password::ask_new(&name)?)?;
    let public_key = new.public_key();
    let session = client.open_session(Some(REGISTER_TTL)).await.map_err(|error| explain(error, &name))?;
    let request = chat::ChangePassword {
        account: name.clone(),
        public_key: public_key.to_vec(),
        signature: key.sign_password(session.id(), &public_key),
    };
    let changed = account::execute(global, &session, Action::ChangePassword(request), &name).await;
    let _ = session.close().await; // If this fails, the session expires.
    if changed.as_ref().is_err_and(|error| is_refused(error, ChatErrorCode::WrongPassword)) {
        bail!(
            "the name or the recovery code is wrong, or the code has ended; ask an operator of the chat for a new one"
        );
    }
    let Reply::Done(_) = changed?.0 else { return Err(unexpected()) };
    let shown = visible(&name);
    print(global, json!({ "account": name, "has_recovery_code": false }), || {
        format!("{shown} has a new password; next: chat login {shown}")
    })?;
    offer_code(global, &client, &new, "The recovery code is used up.", "after the login, ").await
}

/// Offers a person at the terminal a new recovery code for the account of `password_key`. Otherwise says how to get a
/// code later. `ended` is a sentence about the old code, and `when` begins the advice.
async fn offer_code(
    global: &Global,
    client: &Client,
    password_key: &AccountKey,
    ended: &str,
    when: &str,
) -> Result<()> {
    let (name, advice) = (password_key.account(), format!("{when}`chat recovery-code` makes a new one"));
    if !(is_attended(global) && confirm(&format!("{ended} Make a new one now?"))?) {
        note(global.output, &format!("{} has no recovery code any more; {advice}", visible(name)));
        return Ok(());
    }
    let code = replace_code(global, client, password_key).await;
    output::write(&own_code_text(&code.with_context(|| format!("no recovery code was made; {advice}"))?, name))
}

/// Whether a person is at the terminal, who can answer a question.
fn is_attended(global: &Global) -> bool {
    global.output == Format::Table
        && io::stdin().is_terminal()
        && io::stdout().is_terminal()
        && !password::is_new_given()
}

/// Asks a question at the terminal. An empty line means yes, and the end of the input means no.
fn confirm(question: &str) -> Result<bool> {
    const ANSWER_BYTES_MAX: usize = 100;
    let mut out = io::stdout().lock();
    write!(out, "{question} [Y/n]: ")?;
    out.flush()?;
    let mut lines = replicator_terminal::Lines::new(io::stdin().lock(), ANSWER_BYTES_MAX);
    let answer = lines.next_text().context("cannot read the answer")?;
    Ok(answer
        .and_then(Result::ok)
        .is_some_and(|answer| ["", "y", "yes"].contains(&answer.trim().to_lowercase().as_str())))
}

/// Gives the account of `password_key` a new recovery code in a temporary login, and returns the code.
async fn replace_code(global: &Global, client: &Client, password_key: &AccountKey) -> Result<String> {
    let (name, code) = (password_key.account(), new_recovery_code()?);
    let key = AccountKey::of_recovery_code(name, &code).expect("a new code is well-formed");
    let public_key = key.public_key().to_vec();
    let session = client.open_session(Some(REGISTER_TTL)).await.map_err(|error| explain(error, name))?;
    let login = chat::Login { account: name.to_owned(), signature: password_key.sign_login(session.id()) };
    let signature = password_key.sign_recovery(session.id(), &public_key, name);
    let set = chat::SetRecoveryKey { public_key, signature, account: String::new() };
    let done = async {
        account::execute(global, &session, Action::Login(login), name).await?;
        account::execute(global, &session, Action::SetRecoveryKey(set), name).await
    };
    let done = done.await;
    let _ = session.close().await; // If this fails, the session expires.
    done.map(|_| code)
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
