//! Identifies conversations, and resolves the names that users type for them.

use anyhow::Result;
use replicator_proto::chat::v1 as chat;
use replicator_terminal::date_time;

use crate::{
    account::{self, Account},
    failure::{refused, usage},
    forms, inbox,
    output::{count, visible},
};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Conversation {
    /// The conversation's id. 0 if it has no messages yet.
    pub(crate) id: u64,
    /// The other account's name, or the group's.
    pub(crate) name: String,
    pub(crate) is_group: bool,
}

impl Conversation {
    /// Returns the conversation with the account of this name, without the conversation's id.
    pub(crate) fn with(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    /// Returns the conversation `id` from `listed`. If it isn't there, the conversation with `account` has no
    /// messages any more.
    pub(crate) fn among(listed: &[chat::Conversation], id: u64, account: &str) -> Self {
        listed.iter().find(|one| one.id == id).map_or_else(|| Self { id, ..Self::with(account) }, Self::from)
    }

    pub(crate) fn is(&self, other: &Self) -> bool {
        match self.id == 0 || other.id == 0 {
            // Without ids, only accounts are compared by name. Groups always have ids, and their names aren't unique.
            true => !self.is_group && !other.is_group && self.name == other.name,
            false => self.id == other.id,
        }
    }

    /// Finds the group or account that `typed` names, ignoring case. All commands that take a conversation use this function.
    ///
    /// `account:NAME`, `group:NAME` and `id:NUMBER` narrow the choice. Neither a group nor an account takes precedence,
    /// as anybody could then divert messages by creating one.
    ///
    /// # Errors
    /// If the name is ambiguous.
    pub(crate) async fn resolve(account: &Account, typed: &str, only_groups: bool) -> Result<Option<Self>> {
        let (kind, name) = split_kind(typed).unwrap_or((if only_groups { "group" } else { "" }, typed));
        let list = match (kind, name.parse()) {
            ("id", Ok(conversation @ 1..)) => chat::ListConversations { conversation, ..Default::default() },
            ("id", _) => return Ok(None),
            _ => chat::ListConversations { name: name.to_owned(), ..Default::default() },
        };
        let reader = account.reader();
        let find_account = async {
            let is_wanted = matches!(kind, "" | "account");
            let Account { global, session, .. } = &reader;
            if is_wanted { account::find(global, session.client(), Some(&reader), name).await } else { Ok(None) }
        };
        let (mut listed, peer) = tokio::try_join!(inbox::conversations(&reader, list, 0), find_account)?;
        listed.retain(|one| match kind {
            "id" => true,
            "" => forms::is_same_name(&one.name, name),
            _ => forms::is_same_name(&one.name, name) && one.is_group == (kind == "group"),
        });
        let mut found: Vec<Self> = listed.iter().filter(|one| one.is_group).map(Self::from).collect();
        found.extend(peer.map(|peer| {
            let open = listed.iter().find(|one| !one.is_group && !one.is_deleted && one.name == peer);
            open.map_or_else(|| Self::with(&peer), Self::from)
        }));
        if found.is_empty() {
            found = listed.iter().map(Self::from).collect(); // Chosen by id, or with a deleted account.
        }
        if found.len() > 1 {
            let choices: Vec<String> = found.iter().map(|one| one.choice(&listed)).collect();
            return Err(usage(format!("{} has several meanings; write {}", visible(typed), choices.join(", or "))));
        }
        Ok(found.pop())
    }

    /// Resolves the name to which a message is sent. Its conversation has an id only if the name doesn't suffice, so that
    /// the request is the same when an interrupted command is repeated. Without `must_exist`, the module gets to refuse an
    /// unknown account.
    pub(crate) async fn recipient(account: &Account, typed: &str, must_exist: bool) -> Result<Self> {
        match (Self::resolve(account, typed, false).await?, split_kind(typed)) {
            (Some(found), Some(("id", _))) => Ok(found),
            (Some(found), _) => Ok(if found.is_group { found } else { Self::with(&found.name) }),
            // The module refuses the request, unless it repeats one that was executed before the account was deleted.
            (None, None) if !must_exist => Ok(Self::with(typed)),
            (None, _) => {
                let message = format!("there is no account or group called {}", visible(typed));
                Err(refused(
                    chat::ChatError { code: chat::ChatErrorCode::NoSuchAccount.into(), message },
                    &account.name,
                ))
            }
        }
    }

    /// Says how to choose this conversation, and describes it.
    fn choice(&self, listed: &[chat::Conversation]) -> String {
        let name = visible(&self.name);
        match listed.iter().find(|one| one.id == self.id) {
            Some(one) if one.is_group => {
                let members = count(one.members as usize, "member");
                let last = one.last.as_ref().map(|last| format!(" (last active {} UTC)", date_time(last.time_us)));
                format!("id:{} for the group {name} with {members}{}", one.id, last.unwrap_or_default())
            }
            Some(one) if one.is_deleted => format!("id:{} for the deleted account {name}", one.id),
            _ => format!("account:{name} for the account"),
        }
    }
}

/// Splits a name such as `group:ops` into its kind and the rest.
fn split_kind(typed: &str) -> Option<(&str, &str)> {
    typed.split_once(':').filter(|(kind, _)| ["account", "group", "id"].contains(kind))
}

impl From<&chat::Conversation> for Conversation {
    fn from(listed: &chat::Conversation) -> Self {
        Self { id: listed.id, name: listed.name.clone(), is_group: listed.is_group }
    }
}
