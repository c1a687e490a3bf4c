//! The logical snapshot: the whole state, as a sequence of records. It includes only the settings that operators have
//! changed, not the genesis configuration, and omits the [journal](crate::journal).
//!
//! Numbers are little-endian, and a name has a one-byte length prefix unless it runs to the end. The first byte is the
//! record's kind:
//!
//! | record | layout |
//! |---|---|
//! | counters | `0; u64 next account or group id; u64 next message id` |
//! | account | `1; u64 id; [u8; 32] public key; account's name to the end` |
//! | login | `2; [u8; 16] session; u64 account id`, by last use; a reader takes any order |
//! | received message | `3; u64 owner's id; u64 id; u8 unread; i64 time_us; u64 sender's id; sender's name; text to the end` |
//! | reaction of the owner | `16; u64 owner's id; u64 message id; reaction to the end`: schema 2 only |
//! | edit | `17; u64 id of the recipient or group; u64 message id; i64 edited_us` |
//! | group | `18; u64 id; [u8; 16] topic's secret; name to the end` |
//! | seat | `19; u64 account id; u64 conversation; u64 answered_id; u64 read_id; name of the other account to the end` |
//! | other message | `20; u64 id of the recipient or group; u64 id; u8 the sender has it; i64 time_us; u64 sender's id; sender's name; text to the end` |
//! | reply | `21; u64 message id; u64 answered message's id` |
//! | reaction | `22; u64 message id; u64 account id; account's name; reaction to the end` |
//! | file | `23; u64 message id; u64 bytes; name; media type to the end` |
//! | file's content | `24; u64 message id; content to the end` |
//! | upload | `25; [u8; 16] session; content to the end` |
//! | recovery key | `26; u64 account id; [u8; 32] public key` |
//! | device | `27; u64 account id; u64 login id; [u8; 32] public key; i64 since_us; i64 used_us; name to the end`, in schema 3 with a `u64` before the name |
//! | read on a device | `28`: schema 3 only, and ignored, as the seat knows what was read on any device |
//! | login's details | `29; [u8; 16] session; u64 login id; i64 since_us; u64 device's login id, or 0` |
//! | cleaning | `30; u64 next_id; u64 end_id; u8 is_again_due; u64 last login id` |
//! | erased account | `31; u64 account id; u8 is_again_due` |
//! | mentions | `32; u64 message id; u64 account id`, which is repeated |
//! | notice | `33; u64 message id; GroupNotice to the end` |
//! | muted conversation | `34; u64 account id; u64 conversation` |
//! | reserved name | `35; [u8; 32] public key; i64 until_us; name to the end`, in the order of the deletions |
//! | group's admin | `36; u64 group; u64 account id` |
//! | changed setting | `37; key; value to the end` |
//! | key for Web Push | `38; [u8; 32] secret key` |
//! | subscription | `39; u64 account id; u64 device's login id; u8 failures; [u8; 65] public key; [u8; 16] secret; endpoint to the end` |
//! | notification | `40; i64 due_us; u64 account id; u64 conversation; u64 login id of the last device that got it`, in the order of the queue |
//! | invitation | `41; u64 uses left; i64 until_us; code to the end` |
//! | blocked account | `42; u64 account id` |
//!
//! In a group, the messages up to `answered_id` are read too. This module writes `read_id` there, but a stored seat may
//! have a greater id.
//!
//! Schema 1 has kinds 0 to 3. Schema 2 adds 16 and 17. Schema 3 has all kinds up to 31 except 16, and schema 4 all
//! kinds except 16 and 28. This module writes schema 4, and reads all four. It rejects a kind that the schema lacks.

use std::iter;

use p256::{PublicKey as WebPushKey, ecdsa::SigningKey};
use prost::Message as _;
use replicator_proto::chat::v1::{GroupChange, GroupNotice};
use statemachine::SessionId;

use crate::{
    Chat,
    accounts::{Account, Identity},
    changes::check_reaction,
    conversations::Seat,
    credentials::PublicKey,
    devices::Device,
    groups::{Group, Topic},
    messages::{FileInfo, StoredMessage},
    names::{check_group_name, check_name},
    notifications::{Notification, Subscription},
    records::{Fields, record, short},
    web_push::Recipient,
};

pub(crate) const COUNTERS: u8 = 0;
pub(crate) const ACCOUNT: u8 = 1;
pub(crate) const LOGIN: u8 = 2;
pub(crate) const RECEIVED: u8 = 3;
const OWNERS_REACTION: u8 = 16;
pub(crate) const EDIT: u8 = 17;
pub(crate) const GROUP: u8 = 18;
pub(crate) const SEAT: u8 = 19;
pub(crate) const OTHER_MESSAGE: u8 = 20;
pub(crate) const REPLY: u8 = 21;
pub(crate) const REACTION: u8 = 22;
pub(crate) const FILE: u8 = 23;
pub(crate) const FILE_CONTENT: u8 = 24;
pub(crate) const UPLOAD: u8 = 25;
pub(crate) const RECOVERY_KEY: u8 = 26;
pub(crate) const DEVICE: u8 = 27;
const READ: u8 = 28;
pub(crate) const LOGIN_DETAILS: u8 = 29;
pub(crate) const CLEANING: u8 = 30;
pub(crate) const ERASED: u8 = 31;
pub(crate) const MENTIONS: u8 = 32;
pub(crate) const NOTICE: u8 = 33;
pub(crate) const MUTED: u8 = 34;
pub(crate) const RESERVED: u8 = 35;
pub(crate) const ADMIN: u8 = 36;
pub(crate) const SETTING: u8 = 37;
pub(crate) const WEB_PUSH_KEY: u8 = 38;
pub(crate) const SUBSCRIPTION: u8 = 39;
pub(crate) const NOTIFICATION: u8 = 40;
pub(crate) const INVITATION: u8 = 41;
pub(crate) const BLOCKED: u8 = 42;

impl Chat {
    pub(crate) fn records(&self) -> impl Iterator<Item = Vec<u8>> {
        let ids = [self.accounts.next_id, self.messages.next_id].map(u64::to_le_bytes);
        let counters = record(COUNTERS, &[&ids[0], &ids[1]]);
        let accounts = self.accounts.by_name().map(|account| {
            let Identity { id, name } = &account.identity;
            record(ACCOUNT, &[&id.to_le_bytes(), &account.key.0, name.as_bytes()])
        });
        let logins = self.logins.by_use();
        let logins = logins.map(|(session, login)| record(LOGIN, &[&session.0, &login.identity.id.to_le_bytes()]));
        // The settings come first, because the limits decide which files are kept.
        let settings = self.changed_settings.iter();
        let settings = settings.map(|(key, value)| record(SETTING, &[&short(key), value.as_bytes()]));
        iter::once(counters)
            .chain(accounts)
            .chain(logins)
            .chain(settings)
            .chain(self.groups_and_seats())
            .chain(self.accounts.by_name().flat_map(|account| self.received(account)))
            .chain(self.additions())
    }

    fn received(&self, account: &Account) -> impl Iterator<Item = Vec<u8>> {
        let owner = account.identity.id.to_le_bytes();
        account.mailbox.after(0, false, false).filter_map(move |(id, unread)| {
            let message = self.messages.get(id)?;
            Some(record(
                RECEIVED,
                &[&owner, &id.to_le_bytes(), &[unread.into()], &message_header(message), message.text.as_bytes()],
            ))
        })
    }

    fn groups_and_seats(&self) -> impl Iterator<Item = Vec<u8>> {
        let groups = self.groups.iter();
        let groups =
            groups.map(|(id, group)| record(GROUP, &[&id.to_le_bytes(), &group.topic.secret, group.name.as_bytes()]));
        let seats = self.accounts.by_name().flat_map(|account| {
            let owner = account.identity.id;
            account.seats.iter().map(move |(id, seat)| {
                let ids = [owner, *id, seat.read_id, seat.read_id].map(u64::to_le_bytes);
                record(SEAT, &[ids.as_flattened(), seat.peer.as_deref().unwrap_or_default().as_bytes()])
            })
        });
        let admins = self.groups.iter().flat_map(|(id, group)| {
            group.admins.iter().map(|admin| record(ADMIN, &[&id.to_le_bytes(), &admin.to_le_bytes()]))
        });
        groups.chain(seats).chain(admins)
    }

    fn additions(&self) -> impl Iterator<Item = Vec<u8>> {
        let messages = self.messages.since(0).flat_map(|(id, message)| self.additions_of(id, message));
        let contents = self.files.sent().map(|(id, data)| record(FILE_CONTENT, &[&id.to_le_bytes(), data]));
        let uploads = self.files.uploads().map(|(session, data)| record(UPLOAD, &[&session.0, data]));
        let accounts = self.accounts.by_name().flat_map(account_additions);
        let logins = self.logins.by_use().map(|(session, login)| {
            let device = login.device.unwrap_or(0).to_le_bytes();
            record(LOGIN_DETAILS, &[&session.0, &login.id.to_le_bytes(), &login.since_us.to_le_bytes(), &device])
        });
        let cleaner = &self.cleaner;
        let ids = [cleaner.next_id, cleaner.end_id, self.logins.last_id].map(u64::to_le_bytes);
        let cleaning = record(CLEANING, &[&ids[0], &ids[1], &[cleaner.is_again_due.into()], &ids[2]]);
        let erased = cleaner.erased.iter();
        let erased = erased.map(|(id, is_again_due)| record(ERASED, &[&id.to_le_bytes(), &[(*is_again_due).into()]]));
        let reserved = self.accounts.reserved.iter();
        let reserved = reserved.map(|reserved| {
            record(RESERVED, &[&reserved.key.0, &reserved.until_us.to_le_bytes(), reserved.name.as_bytes()])
        });
        let web_push_key = self.notifications.key.iter().map(|key| record(WEB_PUSH_KEY, &[&key.to_bytes()]));
        let queue = self.notifications.queue().map(|waiting| {
            let ids = [waiting.account, waiting.conversation, waiting.sent_to].map(u64::to_le_bytes);
            record(NOTIFICATION, &[&waiting.due_us.to_le_bytes(), ids.as_flattened()])
        });
        let rest = uploads.chain(iter::once(cleaning)).chain(erased).chain(reserved).chain(web_push_key).chain(queue);
        messages.chain(contents).chain(accounts).chain(logins).chain(rest).chain(self.admission.records())
    }

    /// Encodes the records for the optional parts of a message, such as edits and reactions.
    /// Includes the message itself if it isn't in a mailbox.
    fn additions_of(&self, id: u64, message: &StoredMessage) -> Vec<Vec<u8>> {
        let (id_bytes, to) = (id.to_le_bytes(), message.to.to_le_bytes());
        let mut records = Vec::new();
        if self.accounts.get(message.to).is_none_or(|account| !account.mailbox.contains(id)) {
            let held = self.holds(message.from.id, message.to, id);
            records.push(record(
                OTHER_MESSAGE,
                &[&to, &id_bytes, &[held.into()], &message_header(message), message.text.as_bytes()],
            ));
        }
        if message.edited_us != 0 {
            records.push(record(EDIT, &[&to, &id_bytes, &message.edited_us.to_le_bytes()]));
        }
        if message.reply_to != 0 {
            records.push(record(REPLY, &[&id_bytes, &message.reply_to.to_le_bytes()]));
        }
        for (from, reaction) in &message.reactions {
            let fields: [&[u8]; 4] = [&id_bytes, &from.id.to_le_bytes(), &short(&from.name), reaction.as_bytes()];
            records.push(record(REACTION, &fields));
        }
        if let Some(file) = &message.file {
            let fields: [&[u8]; 4] =
                [&id_bytes, &file.bytes.to_le_bytes(), &short(&file.name), file.media_type.as_bytes()];
            records.push(record(FILE, &fields));
        }
        if !message.mentions.is_empty() {
            let mentions: Vec<[u8; 8]> = message.mentions.iter().map(|id| id.to_le_bytes()).collect();
            records.push(record(MENTIONS, &[&id_bytes, mentions.as_flattened()]));
        }
        if let Some(notice) = &message.notice {
            records.push(record(NOTICE, &[&id_bytes, &notice.encode_to_vec()]));
        }
        records
    }

    /// Restores the next record of a snapshot with this schema.
    ///
    /// # Errors
    /// The record is malformed, or contradicts an earlier record.
    pub(crate) fn restore_record(&mut self, schema: u32, record: &[u8]) -> Result<(), String> {
        let Some((kind, fields)) = record.split_first() else { return Err("a record is empty".to_owned()) };
        let mut fields = Fields(fields);
        match *kind {
            COUNTERS => self.restore_counters(fields),
            ACCOUNT => self.restore_account(fields),
            LOGIN => self.restore_login(fields, schema),
            RECEIVED => self.restore_message(fields, schema, true),
            OWNERS_REACTION if schema == 2 => self.restore_owners_reaction(fields),
            EDIT if schema >= 2 => self.restore_edit(fields),
            READ if schema == 3 => Ok(()),
            MENTIONS..=BLOCKED if schema >= 4 => match *kind {
                MENTIONS => self.restore_mentions(fields),
                NOTICE => self.restore_notice(fields),
                MUTED => self.restore_muted(fields),
                ADMIN => self.restore_admin(fields),
                SETTING => self.restore_setting(fields.short()?, fields.rest()?),
                WEB_PUSH_KEY => self.restore_web_push_key(fields),
                SUBSCRIPTION => self.restore_subscription(fields),
                NOTIFICATION => self.restore_notification(fields),
                INVITATION => self.admission.restore_invitation(fields),
                BLOCKED => self.restore_blocked(fields),
                _ => {
                    self.accounts.reserve_until(PublicKey(fields.array()?), fields.time()?, fields.rest()?);
                    Ok(())
                }
            },
            GROUP..=ERASED if schema >= 3 && *kind != READ => match *kind {
                GROUP => self.restore_group(fields),
                SEAT => self.restore_seat(fields),
                OTHER_MESSAGE => self.restore_message(fields, schema, false),
                REPLY => self.restore_reply(fields),
                REACTION => self.restore_reaction(fields),
                FILE => self.restore_file(fields),
                FILE_CONTENT => self.restore_content(fields),
                UPLOAD => self.restore_upload(fields),
                RECOVERY_KEY => {
                    // Reads the account before the key. An assignment would evaluate its right side first.
                    let account = self.restored_account(&mut fields)?;
                    account.recovery_key = Some(PublicKey(fields.array()?));
                    fields.end()
                }
                DEVICE => self.restore_device(fields, schema),
                LOGIN_DETAILS => self.restore_login_details(fields),
                CLEANING => self.restore_cleaning(fields),
                _ => {
                    self.cleaner.erased.insert(fields.number()?, fields.flag()?);
                    fields.end()
                }
            },
            kind => Err(format!("schema {schema} has no record of kind {kind}")),
        }
    }

    fn restore_counters(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        self.accounts.next_id = fields.number()?;
        self.messages.next_id = fields.number()?;
        fields.end()
    }

    fn restore_account(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let (id, key, name) = (fields.number()?, PublicKey(fields.array()?), fields.rest()?);
        check_name(name).map_err(|refusal| format!("account {id}: {refusal}"))?;
        if id >= self.accounts.next_id || !self.accounts.insert(id, name, key) {
            return Err(format!("account {id} ({name:?}) contradicts an earlier record"));
        }
        Ok(())
    }

    fn restore_login(&mut self, mut fields: Fields<'_>, schema: u32) -> Result<(), String> {
        let session = SessionId(fields.array()?);
        let identity = self.restored_account(&mut fields)?.identity.clone();
        fields.end()?;
        let id = identity.id;
        if self.logins.get(session).is_ok() || !self.log_in(session, identity, 0) {
            return Err(format!("a session is logged in twice, as account {id} too"));
        }
        if schema >= 3 {
            // The record `LOGIN_DETAILS`, which comes later, has the login's id.
            self.logins.login_mut(session).expect("the session is logged in").id = 0;
        }
        Ok(())
    }

    /// Restores a message. `is_received` says whether it is in its recipient's mailbox. Otherwise it was sent to a
    /// group, or the recipient has deleted it.
    fn restore_message(&mut self, mut fields: Fields<'_>, schema: u32, is_received: bool) -> Result<(), String> {
        let (to, id, flag) = (fields.number()?, fields.number()?, fields.flag()?);
        let (time_us, from_id, from_name) = (fields.time()?, fields.number()?, fields.short()?);
        let text = fields.rest()?.to_owned();

        let from = self.accounts.get(from_id).map(|account| account.identity.clone());
        let from = from.unwrap_or_else(|| Identity { id: from_id, name: from_name.into() });
        if *from.name != *from_name {
            return Err(format!("message {id} is from {from_name:?}, and account {from_id} is {:?}", from.name));
        }
        if is_received && self.accounts.get(to).is_none() {
            return Err(format!("message {id} belongs to account {to}"));
        }
        // From schema 3 on, the records of conversation members (`SEAT`) precede those of messages.
        let has_seat = |member, id| self.accounts.get(member).is_none_or(|account| account.seats.contains_key(&id));
        let is_held = is_received || flag;
        if is_held && schema >= 3 && !(has_seat(from_id, to) && (!is_received || has_seat(to, from_id))) {
            return Err(format!("message {id} is in no conversation of {from_id} and {to}"));
        }
        let is_held = is_held || self.groups.contains_key(&to);
        let message = StoredMessage::new(from, to, text, time_us);
        let is_valid = id != 0 && id < self.messages.next_id;
        let is_new = match is_held {
            true => is_valid && self.insert_message(id, message, is_received.then_some(flag)),
            // No account references the message any more, so the cleaner will delete it soon.
            false => is_valid && self.messages.insert(id, message),
        };
        if is_new { Ok(()) } else { Err(format!("message {id} of account {to} contradicts an earlier record")) }
    }

    fn restore_owners_reaction(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let owner = self.restored_account(&mut fields)?.identity.clone();
        let id = fields.number()?;
        self.check_owner(owner.id, id)?;
        self.add_reaction(id, owner, fields.rest()?)
    }

    fn restore_reaction(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let (id, from, name) = (fields.number()?, fields.number()?, fields.short()?);
        self.add_reaction(id, Identity { id: from, name: name.into() }, fields.rest()?)
    }

    fn add_reaction(&mut self, id: u64, from: Identity, reaction: &str) -> Result<(), String> {
        check_reaction(reaction).map_err(|refusal| refusal.to_string())?;
        let is_new = self.message_of(id, |message| {
            let is_new = message.reactions.iter().all(|(known, _)| known.id != from.id);
            message.reactions.push((from, reaction.into()));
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
        if edited_us == 0 || self.message_of(id, |message| std::mem::replace(&mut message.edited_us, edited_us))? != 0 {
            return Err(format!("{edited_us} is no time, or not the only one at which its message was edited"));
        }
        fields.end()
    }

    fn restore_reply(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let (id, reply_to) = (fields.number()?, fields.number()?);
        self.message_of(id, |message| message.reply_to = reply_to)?;
        fields.end()
    }

    fn restore_file(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let (id, bytes, name) = (fields.number()?, fields.number()?, fields.short()?);
        let file = FileInfo { name: name.to_owned(), media_type: fields.rest()?.to_owned(), bytes };
        self.message_of(id, |message| message.file = Some(Box::new(file)))
    }

    fn restore_content(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let id = fields.number()?;
        let has_file = self.message_of(id, |message| message.file.is_some())?;
        if !has_file || !self.files.insert(id, fields.0.to_vec()) {
            return Err(format!("message {id} has no file, or two"));
        }
        self.files.fit(self.file_capacity());
        Ok(())
    }

    fn restore_upload(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let session = SessionId(fields.array()?);
        let has_login = self.logins.login(session).is_some_and(|login| login.id != 0);
        if fields.0.is_empty() || !has_login || self.files.uploaded(session).is_some() {
            return Err("an upload is empty, or of no session that is logged in, or its second one".to_owned());
        }
        self.files.insert_upload(session, fields.0);
        self.files.fit(self.file_capacity());
        Ok(())
    }

    fn restore_mentions(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let id = fields.number()?;
        let mut mentions = Vec::new();
        while !fields.0.is_empty() {
            mentions.push(fields.number()?);
        }
        let before = self.message_of(id, |message| std::mem::replace(&mut message.mentions, mentions))?;
        self.index_mentions(id);
        if before.is_empty() { Ok(()) } else { Err(format!("message {id} has two records of mentions")) }
    }

    fn restore_notice(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let id = fields.number()?;
        let notice = GroupNotice::decode(fields.0).map_err(|error| format!("the notice of message {id}: {error}"))?;
        let is_whole = notice.encode_to_vec() == fields.0;
        if notice.change() == GroupChange::Added {
            let group = self.message_of(id, |message| message.to)?;
            for name in &notice.accounts {
                let member = self.accounts.find(name).map(|account| account.identity.id);
                let seat = member.and_then(|member| self.accounts.get_mut(member)?.seats.get_mut(&group));
                // `admit` has reserved the id before the notice's.
                seat.into_iter().for_each(|seat| seat.joined_id = seat.joined_id.max(id - 1));
            }
        }
        let before = self.message_of(id, |message| message.notice.replace(Box::new(notice)))?;
        if is_whole && before.is_none() { Ok(()) } else { Err(format!("message {id} has an unknown notice, or two")) }
    }

    fn restore_muted(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let account = self.restored_account(&mut fields)?;
        let id = fields.number()?;
        let seat = account.seats.get_mut(&id);
        seat.ok_or_else(|| format!("a muted conversation, {id}, has no such member"))?.is_muted = true;
        fields.end()
    }

    fn restore_group(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let (id, secret, name) = (fields.number()?, fields.array()?, fields.rest()?);
        check_group_name(name).map_err(|refusal| format!("group {id}: {refusal}"))?;
        let is_free = id < self.accounts.next_id && self.accounts.get(id).is_none();
        if !is_free || self.groups.insert(id, Group::new(name, Topic::new(secret))).is_some() {
            return Err(format!("group {id} contradicts an earlier record"));
        }
        Ok(())
    }

    fn restore_admin(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let (id, admin) = (fields.number()?, fields.number()?);
        let group = self.groups.get_mut(&id).filter(|group| group.members.contains(&admin));
        if group.is_some_and(|group| group.admins.insert(admin)) {
            return fields.end();
        }
        Err(format!("account {admin} isn't a member of group {id}, or twice its admin"))
    }

    fn restore_seat(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let account = self.restored_account(&mut fields)?.identity.id;
        let (id, answered_id, read_id, name) = (fields.number()?, fields.number()?, fields.number()?, fields.rest()?);
        let group = self.groups.get_mut(&id);
        let peer = group.is_none().then(|| name.into());
        let read_id = group.map_or(read_id, |group| {
            group.members.insert(account);
            read_id.max(answered_id)
        });
        let seat = Seat { peer, read_id, ..Seat::default() };
        let account = self.accounts.get_mut(account).expect("the account was found");
        match account.seats.insert(id, seat) {
            None => Ok(()),
            Some(_) => Err(format!("account {} is twice in conversation {id}", account.identity.id)),
        }
    }

    fn restore_device(&mut self, mut fields: Fields<'_>, schema: u32) -> Result<(), String> {
        let account = self.restored_account(&mut fields)?;
        let (id, key) = (fields.number()?, PublicKey(fields.array()?));
        let (since_us, used_us) = (fields.time()?, fields.time()?);
        if schema == 3 {
            fields.number()?; // Up to which message unread messages were counted for all devices together.
        }
        let name = fields.rest()?.into();
        account.devices.push(Device { id, key, name, since_us, used_us, web_push: None });
        Ok(())
    }

    fn restore_web_push_key(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let key = SigningKey::from_slice(&fields.array::<32>()?).map_err(|_| "the key for Web Push is invalid")?;
        match self.notifications.key.replace(key) {
            None => fields.end(),
            Some(_) => Err("there are two keys for Web Push".to_owned()),
        }
    }

    fn restore_subscription(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let (account, device, [failures]) = (fields.number()?, fields.number()?, fields.array()?);
        let public_key = WebPushKey::from_sec1_bytes(&fields.array::<65>()?);
        let public_key = public_key.map_err(|_| format!("the subscription of device {device} has an invalid key"))?;
        let recipient = Recipient { public_key, secret: fields.array()?, endpoint: fields.rest()?.into() };
        let subscription = Subscription { recipient, failures };
        match self.subscribe(account, device, Some(Box::new(subscription))) {
            true => Ok(()),
            false => Err(format!("a subscription belongs to device {device} of account {account}")),
        }
    }

    fn restore_notification(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let (due_us, account) = (fields.time()?, fields.number()?);
        let (conversation, sent_to) = (fields.number()?, fields.number()?);
        match self.notifications.push(Notification { due_us, account, conversation, sent_to }) {
            true => fields.end(),
            false => Err(format!("account {account} has two notifications of conversation {conversation}")),
        }
    }

    fn restore_login_details(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let (session, id) = (SessionId(fields.array()?), fields.number()?);
        let (since_us, device) = (fields.time()?, Some(fields.number()?).filter(|device| *device != 0));
        let login = self.logins.login_mut(session).ok_or("a session has details and no login")?;
        (login.id, login.since_us, login.device) = (id, since_us, device);
        fields.end()
    }

    fn restore_cleaning(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        (self.cleaner.next_id, self.cleaner.end_id) = (fields.number()?, fields.number()?);
        self.cleaner.is_again_due = fields.flag()?;
        self.logins.last_id = fields.number()?;
        fields.end()
    }

    /// Reads an account's id, and returns the account.
    fn restored_account(&mut self, fields: &mut Fields<'_>) -> Result<&mut Account, String> {
        let id = fields.number()?;
        self.accounts.get_mut(id).ok_or_else(|| format!("a record belongs to account {id}"))
    }

    /// Changes the message that a record adds something to, such as a reaction.
    fn message_of<T>(&mut self, id: u64, change: impl FnOnce(&mut StoredMessage) -> T) -> Result<T, String> {
        self.messages.change(id, change).ok_or_else(|| format!("an addition belongs to message {id}"))
    }

    fn check_owner(&self, owner: u64, id: u64) -> Result<(), String> {
        match self.messages.get(id) {
            Some(message) if message.to == owner => Ok(()),
            _ => Err(format!("an addition belongs to message {id} of {owner}")),
        }
    }
}

/// Encodes the fields of a message that precede its text.
fn message_header(message: &StoredMessage) -> Vec<u8> {
    let Identity { id, name } = &message.from;
    [&message.time_us.to_le_bytes()[..], &id.to_le_bytes(), &short(name)].concat()
}

fn account_additions(account: &Account) -> impl Iterator<Item = Vec<u8>> {
    let owner = account.identity.id.to_le_bytes();
    let recovery_key = account.recovery_key.map(|key| record(RECOVERY_KEY, &[&owner, &key.0]));
    let devices = account.devices.iter().map(move |device| {
        let id = device.id.to_le_bytes();
        let times = [device.since_us, device.used_us].map(i64::to_le_bytes);
        record(DEVICE, &[&owner, &id, &device.key.0, times.as_flattened(), device.name.as_bytes()])
    });
    let muted = account.seats.iter().filter(|(_, seat)| seat.is_muted);
    let muted = muted.map(move |(id, _)| record(MUTED, &[&owner, &id.to_le_bytes()]));
    let subscriptions = account.devices.iter().filter_map(move |device| {
        let Subscription { recipient, failures } = &**device.web_push.as_ref()?;
        let (id, key) = (device.id.to_le_bytes(), recipient.public_key.to_sec1_bytes());
        let fields: [&[u8]; 6] = [&owner, &id, &[*failures], &key, &recipient.secret, recipient.endpoint.as_bytes()];
        Some(record(SUBSCRIPTION, &fields))
    });
    recovery_key.into_iter().chain(devices).chain(subscriptions).chain(muted)
}
