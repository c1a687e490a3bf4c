//! Executes the commands of the command line.

mod changes;
mod conversations;
mod export;
pub(crate) mod identity;
mod listen;
mod mailbox;
mod security;
mod send;
mod settings;

use std::io::{self, Write as _};

use anyhow::Result;

use crate::args::{Command, Global};

const LICENSES: &[u8] = include_bytes!("../../../../../replicator/package/licenses/generated/chat.txt");

pub(crate) async fn run(global: &Global, command: Command) -> Result<()> {
    match command {
        Command::Register { name, invitation } => identity::register(global, name, invitation).await,
        Command::Login { name, ttl } => identity::login(global, name, ttl).await,
        Command::Logout => identity::logout(global).await,
        Command::Whoami => identity::whoami(global).await,
        Command::DeleteAccount { yes, with_sent_messages } => {
            identity::delete_account(global, yes, with_sent_messages).await
        }
        Command::Password => security::change_password(global).await,
        Command::RecoveryCode { remove, account } => security::set_recovery_code(global, remove, account).await,
        Command::Recover { name } => security::recover(global, name).await,
        Command::Logins { end: None } => security::list_logins(global).await,
        Command::Logins { end: Some(login_id) } => security::end_login(global, login_id).await,
        Command::Chats => conversations::list(global).await,
        Command::History { name, last, before, search } => {
            conversations::history(global, &name, last, before, search).await
        }
        Command::Export { name, folder } => export::export(global, &name, folder).await,
        Command::Mute { name, off } => conversations::mute(global, &name, !off).await,
        Command::Group(command) => conversations::group(global, command).await,
        Command::Unsend { id } => changes::unsend(global, id).await,
        Command::List { pattern } => mailbox::list(global, pattern).await,
        Command::Read { count } => mailbox::read(global, count).await,
        Command::MarkRead => mailbox::mark_read(global).await,
        Command::Messages { unread, after, last } => mailbox::messages(global, unread, after, last).await,
        Command::React { id, reaction, remove: _ } => changes::react(global, id, reaction.unwrap_or_default()).await,
        Command::Edit { to, id, text } => changes::edit(global, to, id, text.join(" ")).await,
        Command::Save { id, path, overwrite } => mailbox::save(global, id, path.as_deref(), overwrite).await,
        Command::DeleteMessages { ids } => mailbox::delete_messages(global, ids).await,
        Command::Send(send) => send::send(global, send).await,
        Command::Settings { changes } => settings::settings(global, changes).await,
        Command::Invitation { withdraw: Some(code), .. } => settings::withdraw_invitation(global, code).await,
        Command::Invitation { uses, valid, withdraw: None } => settings::invite(global, uses, valid).await,
        Command::Block { name: Some(name), off } => settings::block(global, &name, !off).await,
        Command::Block { name: None, .. } => settings::list_blocked(global).await,
        Command::Listen { count, timeout } => listen::listen(global, count, timeout).await,
        Command::Licenses => Ok(io::stdout().write_all(LICENSES)?),
    }
}
