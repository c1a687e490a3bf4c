//! The commands that change existing messages: reactions, edits and deletion.

use anyhow::Result;
use replicator_proto::chat::v1::{self as chat, chat_request};
use serde_json::json;

use crate::{
    account::{Account, Reply, unexpected},
    args::Global,
    conversation::Conversation,
    failure::usage,
    inbox,
    output::{self, print, visible},
};

/// Sets the user's reaction to a message. An empty `reaction` removes it.
pub(super) async fn react(global: &Global, message_id: u64, reaction: String) -> Result<()> {
    let mut account = Account::open(global).await?;
    let action = chat_request::Action::React(chat::React { message_id, reaction: reaction.clone() });
    let (Reply::Reacted(done), executed) = account.execute(action).await? else { return Err(unexpected()) };
    let json = json!({
        "message_id": message_id,
        "reaction": output::some(&reaction),
        "pushed_to": done.pushed_to,
        "log_index": executed.log_index.0,
        "node": executed.node_id,
    });
    print(global, json, || output::reacted(message_id, &reaction))
}

pub(super) async fn edit(global: &Global, to: String, message_id: u64, text: String) -> Result<()> {
    if text.is_empty() {
        return Err(usage("the new text is empty; to delete messages of your own mailbox, run `chat delete-messages`"));
    }
    let mut account = Account::open(global).await?;
    let place = Conversation::recipient(&account, &to, false).await?;
    // The module checks that an account has the message, but takes no group's name.
    if place.is_group && inbox::message(&account, message_id).await?.is_none_or(|found| found.conversation != place.id)
    {
        return Err(usage(format!("the group {} has no message {message_id}", visible(&place.name))));
    }
    let (recipient, to) = (if place.is_group { String::new() } else { place.name.clone() }, place.name);
    let action = chat_request::Action::Edit(chat::Edit { to: recipient, message_id, text });
    let (Reply::Edited(done), executed) = account.execute(action).await? else { return Err(unexpected()) };
    let json = json!({
        "message_id": message_id,
        "to": to,
        "pushed_to": done.pushed_to,
        "log_index": executed.log_index.0,
        "node": executed.node_id,
    });
    print(global, json, || format!("edited {message_id} to {}", visible(&to)))
}

/// Deletes a message for everybody.
pub(super) async fn unsend(global: &Global, message_id: u64) -> Result<()> {
    let mut account = Account::open(global).await?;
    match account.execute(chat_request::Action::Unsend(chat::Unsend { message_id })).await?.0 {
        Reply::Done(_) => {
            print(global, json!({ "message_id": message_id }), || format!("deleted {message_id} for everybody"))
        }
        _ => Err(unexpected()),
    }
}
