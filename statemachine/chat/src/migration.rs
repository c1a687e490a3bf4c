//! Restores the messages of snapshots of schemas 1 to 4, which have a record for each message and for each of its parts.
//!
//! | record | layout | schemas |
//! |---|---|---|
//! | received message | `3; u64 owner's id; u64 id; u8 unread; i64 time_us; u64 sender's id; sender's name; text to the end` | 1 to 4 |
//! | reaction of the owner | `16; u64 owner's id; u64 message id; reaction to the end` | 2 |
//! | edit | `17; u64 id of the recipient or group; u64 message id; i64 edited_us` | 2 to 4 |
//! | other message | `20; u64 id of the recipient or group; u64 id; u8 the sender has it; i64 time_us; u64 sender's id; sender's name; text to the end` | 3, 4 |
//! | reply | `21; u64 message id; u64 answered message's id` | 3, 4 |
//! | reaction | `22; u64 message id; u64 account id; account's name; reaction to the end` | 3, 4 |
//! | file | `23; u64 message id; u64 bytes; name; media type to the end` | 3, 4 |
//! | read on a device | `28`: ignored, as the seat knows what was read on any device | 3 |
//! | mentions | `32; u64 message id; u64 account id`, which is repeated | 4 |
//! | notice | `33; u64 message id; GroupNotice to the end` | 4 |

use prost::Message as _;
use replicator_proto::chat::v1::{File, GroupChange, GroupNotice};

use crate::{
    Chat,
    changes::check_reaction,
    ids::IdSet,
    indexing::visit_group_sets,
    message::{Extras, StoredMessage, StoredReaction},
    records::Fields,
    snapshot as kind,
};

impl Chat {
    /// Restores a record of a kind that only schemas 1 to 4 have.
    pub(crate) fn migrate_record(&mut self, schema: u32, kind: u8, fields: Fields<'_>) -> Result<(), String> {
        match kind {
            kind::RECEIVED => self.restore_message(fields, schema, true),
            kind::OTHER_MESSAGE => self.restore_message(fields, schema, false),
            kind::OWNERS_REACTION => self.restore_owners_reaction(fields),
            kind::EDIT => self.restore_edit(fields),
            kind::REPLY => self.restore_reply(fields),
            kind::REACTION => self.restore_reaction(fields),
            kind::FILE => self.restore_file(fields),
            kind::MENTIONS => self.restore_mentions(fields),
            kind::NOTICE => self.restore_notice(fields),
            _ => Ok(()),
        }
    }

    /// Derives what schemas 1 to 4 don't store: the id sets of groups, when members joined, and schema 3's admins.
    pub(crate) fn finish_migration(&mut self) {
        for (id, message) in self.messages.since(0) {
            visit_group_sets(&mut self.groups, &mut self.accounts, (id, &message), IdSet::insert);
            let added = message.extras.notice.iter().filter(|notice| notice.change() == GroupChange::Added);
            for name in added.flat_map(|notice| &notice.accounts) {
                let member = self.accounts.find(name).map(|account| account.identity.id);
                if let Some(seat) = member.and_then(|member| self.accounts.get_mut(member)?.seats.get_mut(&message.to))
                {
                    seat.joined_id = id - 1; // `admit` has reserved the id before the notice's.
                }
            }
        }
        let without_admins = self.groups.iter().filter(|(_, group)| group.admins.is_empty());
        for id in without_admins.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.appoint_successor(id);
        }
    }

    /// Restores a message. `is_received` says whether it is in its recipient's mailbox. Otherwise it was sent to a
    /// group, or the recipient has deleted it.
    fn restore_message(&mut self, mut fields: Fields<'_>, schema: u32, is_received: bool) -> Result<(), String> {
        let (to, id, flag) = (fields.number()?, fields.number()?, fields.flag()?);
        let (time_us, from, from_name) = (fields.time()?, fields.number()?, fields.short()?);
        let text = fields.rest()?.into();
        if let Some(account) = self.accounts.get(from).filter(|account| *account.identity.name != *from_name) {
            return Err(format!(
                "message {id} is from {from_name:?}, and account {from} is {:?}",
                account.identity.name
            ));
        }
        if is_received && self.accounts.get(to).is_none() {
            return Err(format!("message {id} belongs to account {to}"));
        }
        // From schema 3 on, the records of conversation members (`SEAT`) precede those of messages.
        let has_seat = |member, id| self.accounts.get(member).is_none_or(|account| account.seats.contains_key(&id));
        let is_held = is_received || flag;
        if is_held && schema >= 3 && !(has_seat(from, to) && (!is_received || has_seat(to, from))) {
            return Err(format!("message {id} is in no conversation of {from} and {to}"));
        }
        let message = StoredMessage { from, from_name, to, time_us, text, extras: Extras::default() };
        if id == 0 || id >= self.messages.next_id || !self.messages.insert(id, &message) {
            return Err(format!("message {id} of account {to} contradicts an earlier record"));
        }
        // Any other message is to a group, or no account references it any more, so that the cleaner will delete it.
        if is_held && !self.groups.contains_key(&to) {
            self.hold_direct(id, &message, is_received.then_some(flag));
        }
        Ok(())
    }

    fn restore_owners_reaction(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let owner = self.restored_account(&mut fields)?.identity.clone();
        let id = fields.number()?;
        self.check_owner(owner.id, id)?;
        self.add_reaction(id, owner.id, &owner.name, fields.rest()?)
    }

    fn restore_reaction(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let (id, from, name) = (fields.number()?, fields.number()?, fields.short()?);
        self.add_reaction(id, from, name, fields.rest()?)
    }

    fn add_reaction(&mut self, id: u64, from: u64, from_name: &str, reaction: &str) -> Result<(), String> {
        check_reaction(reaction).map_err(|refusal| refusal.to_string())?;
        let is_new = self.change_extras(id, |extras| {
            let is_new = extras.reactions.iter().all(|known| known.from != from);
            extras.reactions.push(StoredReaction { from, from_name: from_name.into(), reaction: reaction.into() });
            is_new
        })?;
        if reaction.is_empty() || !is_new {
            return Err(format!("{reaction:?} is no reaction, or not the only one of its account"));
        }
        Ok(())
    }

    fn restore_edit(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let (owner, id, edited_us) = (fields.number()?, fields.number()?, fields.time()?);
        self.check_owner(owner, id)?;
        if edited_us == 0 || self.change_extras(id, |extras| std::mem::replace(&mut extras.edited_us, edited_us))? != 0
        {
            return Err(format!("{edited_us} is no time, or not the only one at which its message was edited"));
        }
        fields.end()
    }

    fn restore_reply(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let (id, reply_to) = (fields.number()?, fields.number()?);
        self.change_extras(id, |extras| extras.reply_to = reply_to)?;
        fields.end()
    }

    fn restore_file(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let (id, bytes, name) = (fields.number()?, fields.number()?, fields.short()?);
        let file = File { name: name.to_owned(), media_type: fields.rest()?.to_owned(), bytes };
        self.change_extras(id, |extras| extras.file = Some(file))
    }

    fn restore_mentions(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let id = fields.number()?;
        let mut mentions = Vec::new();
        while !fields.0.is_empty() {
            mentions.push(fields.number()?);
        }
        let before = self.change_extras(id, |extras| std::mem::replace(&mut extras.mentions, mentions))?;
        if before.is_empty() { Ok(()) } else { Err(format!("message {id} has two records of mentions")) }
    }

    fn restore_notice(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let id = fields.number()?;
        let notice = GroupNotice::decode(fields.0).map_err(|error| format!("the notice of message {id}: {error}"))?;
        let is_whole = notice.encode_to_vec() == fields.0;
        let before = self.change_extras(id, |extras| extras.notice.replace(notice))?;
        if is_whole && before.is_none() { Ok(()) } else { Err(format!("message {id} has an unknown notice, or two")) }
    }

    /// Changes the extras of the message that a record adds something to, such as a reaction.
    fn change_extras<T>(&mut self, id: u64, change: impl FnOnce(&mut Extras) -> T) -> Result<T, String> {
        self.messages
            .change(id, |message| change(&mut message.extras))
            .ok_or_else(|| format!("an addition belongs to message {id}"))
    }

    fn check_owner(&self, owner: u64, id: u64) -> Result<(), String> {
        match self.messages.get(id) {
            Some(message) if message.to == owner => Ok(()),
            _ => Err(format!("an addition belongs to message {id} of {owner}")),
        }
    }
}
