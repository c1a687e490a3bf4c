//! Emulates the feed for modules before version 4.2.
//!
//! New messages are read from the mailbox and from the histories, so none is missing. Other changes are known
//! only from events, and can be missed.

use anyhow::Result;
use replicator_proto::chat::v1::{
    self as chat, Change, ChangeCursor, ChangeKind, GroupChange, ListChanges, chat_push::Event,
    chat_query::Action as Query,
};

use super::change;
use crate::{account::Account, inbox};

/// Returns what `ListChanges` would, with cursors that have only message ids.
pub(super) async fn page(account: &Account, list: ListChanges, pushed: &[Event]) -> Result<chat::Changes> {
    let ListChanges { after, page_size, unread_only } = list;
    let after_id = after.unwrap_or_default().message_id;
    let listed = inbox::conversations(account, chat::ListConversations::default(), after_id).await?;
    // The queries below aren't atomic, so the page ends at the message that is the newest one now.
    let newest = match &listed {
        Some(listed) => listed.first().and_then(|first| first.last.clone()),
        None => account.messages(inbox::last_received(1)).await?.messages.pop(),
    };
    let (mut end, mut more) = (newest.map_or(0, |message| message.id).max(after_id), false);
    let mut conversations = listed.unwrap_or_default();

    let mut queries = vec![Query::ListMessages(chat::ListMessages { unread_only, page_size, after_id, last: false })];
    // The history of a direct conversation adds the messages that the account has sent.
    for one in conversations.iter().filter(|one| one.is_group || !unread_only) {
        // 0 would ask for the newest messages. No group has message 1.
        let after_id = after_id.max(if unread_only { one.read_up_to } else { 0 }).max(1);
        if one.last.as_ref().is_some_and(|last| last.id > after_id) {
            let list = chat::ListHistory { conversation: one.id, after_id, page_size, ..Default::default() };
            queries.push(Query::ListHistory(list));
        }
    }
    let mut messages = Vec::new();
    for query in queries {
        let found = account.messages(query).await?;
        if let Some(last) = found.messages.last().filter(|_| found.more) {
            (end, more) = (end.min(last.id), true);
        }
        // A group's history begins before the account was added.
        let joined_at = found.messages.iter().rposition(|message| is_addition(message, &account.name));
        messages.extend(found.messages.into_iter().skip(joined_at.unwrap_or(0)));
    }
    messages.retain(|message| message.id <= end);
    messages.sort_by_key(|message| message.id);
    messages.dedup_by_key(|message| message.id);

    let mut changes: Vec<Change> = messages.into_iter().map(|message| change(ChangeKind::New, message)).collect();
    for event in pushed {
        let Some(mut change) = of_event(account, event).await? else { continue };
        if change.conversation != 0 && conversations.iter().all(|known| known.id != change.conversation) {
            let list = chat::ListConversations { conversation: change.conversation, ..Default::default() };
            let found = inbox::conversations(account, list, 0).await?.unwrap_or_default();
            if found.is_empty() && change.kind() == ChangeKind::Conversation {
                change.set_kind(ChangeKind::Left);
            } else if found.is_empty() && change.message.is_some() {
                continue; // The account has left the group since the event.
            }
            conversations.extend(found);
        }
        changes.push(change);
    }
    let next = Some(ChangeCursor { message_id: end, ..ChangeCursor::default() });
    Ok(chat::Changes { changes, conversations, next, more, has_gap: false })
}

/// Whether `message` is the notice that the account `name` was added to a group.
fn is_addition(message: &chat::Message, name: &String) -> bool {
    message
        .notice
        .as_ref()
        .is_some_and(|notice| notice.change() == GroupChange::Added && notice.accounts.contains(name))
}

/// Returns the change that `event` describes, unless that is a new message.
async fn of_event(account: &Account, event: &Event) -> Result<Option<Change>> {
    let without_message = |kind: ChangeKind, conversation, message_id| {
        Some(Change { kind: kind.into(), conversation, message_id, ..Change::default() })
    };
    Ok(match event.clone() {
        Event::Edited(message) => Some(change(ChangeKind::Edited, message)),
        // `Updated` doesn't say what has changed. A change without an account is applied, but not reported.
        Event::Updated(message) if message.edited_us != 0 => Some(change(ChangeKind::Edited, message)),
        Event::Updated(message) => Some(Change { account: String::new(), ..change(ChangeKind::Reacted, message) }),
        Event::Reaction(chat::ReactionNotice { message_id, from, reaction }) => {
            let message = inbox::message(account, message_id).await?;
            let reacted = message.map(|message| change(ChangeKind::Reacted, message));
            let reacted = reacted.or_else(|| without_message(ChangeKind::Reacted, 0, message_id));
            reacted.map(|reacted| Change { account: from, reaction, ..reacted })
        }
        Event::Unsent(unsent) => without_message(ChangeKind::Deleted, unsent.conversation, unsent.message_id),
        Event::ConversationChanged(changed) => without_message(ChangeKind::Conversation, changed.conversation, 0),
        _ => None,
    })
}
