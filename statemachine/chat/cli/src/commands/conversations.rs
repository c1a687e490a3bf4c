//! The commands for conversations and groups.

use anyhow::Result;
use replicator_proto::chat::v1::{self as chat, chat_query::Action as Query, chat_request::Action};
use serde_json::json;

use super::mailbox::show;
use crate::{
    account::{Account, Reply, unexpected},
    args::{Global, GroupCommand},
    conversation::Conversation,
    failure::usage,
    inbox,
    output::{self, print, visible},
};

/// Finds an existing conversation by its typed name.
pub(super) async fn find(account: &Account, typed: &str, only_groups: bool) -> Result<chat::Conversation> {
    let conversation = Conversation::resolve(account, typed, only_groups).await?.map_or(0, |found| found.id);
    let list = chat::ListConversations { conversation, name: typed.to_owned(), ..Default::default() };
    let found = inbox::conversations(account, list, 0).await?;
    let none = || usage(format!("there is no conversation called {}; `chat chats` lists yours", visible(typed)));
    found.into_iter().find(|one| one.id == conversation).ok_or_else(none)
}

pub(super) async fn list(global: &Global) -> Result<()> {
    let account = Account::open(global).await?;
    let listed = inbox::conversations(&account, chat::ListConversations::default(), 0).await?;
    let json = listed.iter().map(output::conversation_json).collect::<Vec<_>>();
    print(global, json!({ "conversations": json }), || output::conversations(&listed))
}

pub(super) async fn history(global: &Global, name: &str, last: u32, before_id: u64, search: String) -> Result<()> {
    let account = Account::open(global).await?;
    let conversation = find(&account, name, false).await?.id;
    let query = chat::ListHistory { conversation, before_id, page_size: last, search, ..Default::default() };
    show(global, &inbox::history(&account, query).await?.messages, &[], 0)
}

/// Mutes or unmutes a conversation.
pub(super) async fn mute(global: &Global, name: &str, is_muted: bool) -> Result<()> {
    let mut account = Account::open(global).await?;
    let conversation = find(&account, name, false).await?.id;
    let (reply, _) = account.execute(Action::Mute(chat::Mute { conversation, is_muted })).await?;
    let Reply::Conversation(now) = reply else { return Err(unexpected()) };
    print(global, output::conversation_json(&now), || output::muted(&now))
}

pub(super) async fn group(global: &Global, command: GroupCommand) -> Result<()> {
    let mut account = Account::open(global).await?;
    let action = match command {
        GroupCommand::New { group, members } => Action::CreateGroup(chat::CreateGroup { name: group, members }),
        GroupCommand::Invite { group, members } => {
            let conversation = find(&account, &group, true).await?.id;
            Action::Invite(chat::Invite { conversation, accounts: members })
        }
        GroupCommand::Rename { group, name } => {
            let conversation = find(&account, &group, true).await?.id;
            Action::RenameGroup(chat::RenameGroup { conversation, name })
        }
        GroupCommand::Remove { group, member } => {
            let conversation = find(&account, &group, true).await?.id;
            Action::RemoveMember(chat::RemoveMember { conversation, account: member })
        }
        GroupCommand::Promote { group, member } => {
            let conversation = find(&account, &group, true).await?.id;
            Action::SetAdmin(chat::SetAdmin { conversation, account: member, is_admin: true })
        }
        GroupCommand::Demote { group, member } => {
            let conversation = find(&account, &group, true).await?.id;
            Action::SetAdmin(chat::SetAdmin { conversation, account: member, is_admin: false })
        }
        GroupCommand::Leave { group } => {
            let conversation = find(&account, &group, true).await?.id;
            Action::LeaveGroup(chat::LeaveGroup { conversation })
        }
        GroupCommand::Members { group } => {
            let conversation = find(&account, &group, true).await?.id;
            let query = Query::ListMembers(chat::ListMembers { conversation });
            let Reply::Accounts(members) = account.query(query).await? else { return Err(unexpected()) };
            let json = json!({ "members": members.accounts, "admins": members.admins });
            return print(global, json, || output::members(&members));
        }
    };
    match account.execute(action).await?.0 {
        Reply::Conversation(now) => print(global, output::conversation_json(&now), || {
            format!("{}: {}", visible(&now.name), output::count(now.members as usize, "member"))
        }),
        Reply::Done(_) => print(global, json!({ "left": true }), || "you have left the group".to_owned()),
        _ => Err(unexpected()),
    }
}
