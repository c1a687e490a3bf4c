//! Restores the records of a [snapshot](crate::snapshot). [`crate::migration`] restores those of earlier schemas.

use p256::{PublicKey as WebPushKey, ecdsa::SigningKey};
use statemachine::SessionId;

use crate::{
    Chat,
    accounts::Account,
    conversations::Seat,
    credentials::{PublicKey, Recovery},
    devices::Device,
    groups::{Group, Topic},
    ids::IdSet,
    messages::Segment,
    names::{check_group_name, check_name},
    notifications::{Notification, Subscription},
    records::Fields,
    snapshot as kind,
    web_push::Recipient,
};

impl Chat {
    /// Restores the next record of a snapshot with this schema.
    ///
    /// # Errors
    /// The record is malformed, or contradicts an earlier record.
    pub(crate) fn restore_record(&mut self, schema: u32, record: &[u8]) -> Result<(), String> {
        let Some((&kind, fields)) = record.split_first() else { return Err("a record is empty".to_owned()) };
        if !kind::schemas(kind).contains(&schema) {
            return Err(format!("schema {schema} has no record of kind {kind}"));
        }
        let mut fields = Fields(fields);
        match kind {
            kind::COUNTERS => self.restore_counters(fields),
            kind::ACCOUNT => self.restore_account(fields),
            kind::LOGIN => self.restore_login(fields, schema),
            kind::GROUP => self.restore_group(fields),
            kind::SEAT => self.restore_seat(fields, schema),
            kind::FILE_CONTENT => self.restore_content(fields),
            kind::UPLOAD => self.restore_upload(fields),
            kind::RECOVERY_KEY => {
                let account = self.restored_account(&mut fields)?;
                let (key, issuer) = (PublicKey(fields.array()?), if schema < 5 { 0 } else { fields.number()? });
                account.recovery = Some(Recovery { key, issuer });
                fields.end()
            }
            kind::DEVICE => self.restore_device(fields, schema),
            kind::LOGIN_DETAILS => self.restore_login_details(fields),
            kind::CLEANING => self.restore_cleaning(fields),
            kind::ERASED => {
                self.cleaner.erased.insert(fields.number()?, fields.flag()?);
                fields.end()
            }
            kind::MUTED => self.restore_muted(fields),
            kind::RESERVED => {
                self.accounts.reserve_until(PublicKey(fields.array()?), fields.time()?, fields.rest()?);
                Ok(())
            }
            kind::ADMIN => self.restore_admin(fields),
            kind::SETTING => self.restore_setting(schema, fields.short()?, fields.rest()?),
            kind::WEB_PUSH_KEY => self.restore_web_push_key(fields),
            kind::SUBSCRIPTION => self.restore_subscription(fields),
            kind::NOTIFICATION => self.restore_notification(fields),
            kind::INVITATION => self.admission.restore_invitation(fields),
            kind::BLOCKED => self.restore_blocked(fields),
            kind::SEGMENT => self.messages.append_segment(fields.number()?, Segment::from_bytes(fields.0)?),
            kind::ID_SET => self.restore_id_set(fields),
            kind::STORED_BYTES => {
                self.messages.stored_bytes = fields.number()?;
                fields.end()
            }
            kind::LINEAGE => {
                (self.lineage.id, self.lineage.stale_from) =
                    (Some(u32::from_le_bytes(fields.array()?)), fields.number()?);
                fields.end()
            }
            _ => self.migrate_record(schema, kind, fields),
        }
    }

    fn restore_id_set(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let (owner, conversation, [number]) = (fields.number()?, fields.number()?, fields.array()?);
        let (ids, []) = fields.0.as_chunks() else { return Err("a record is truncated".to_owned()) };
        let ids: Vec<u64> = ids.iter().copied().map(u64::from_le_bytes).collect();
        let are_assigned = ids.first() > Some(&0) && ids.last() < Some(&self.messages.next_id);
        // Only the last record of a set has fewer ids than the maximum.
        let is_open = |set: &IdSet| set.len().is_multiple_of(kind::RECORD_IDS_MAX);
        match self
            .id_set(owner, conversation, number)
            .is_some_and(|set| are_assigned && is_open(set) && set.append(&ids))
        {
            true => Ok(()),
            false => {
                Err(format!("id set {number} of {owner} in conversation {conversation} contradicts an earlier record"))
            }
        }
    }

    /// Returns the set that a record `ID_SET` names. The numbers agree with [`Chat::id_sets`].
    fn id_set(&mut self, owner: u64, conversation: u64, number: u8) -> Option<&mut IdSet> {
        let number = usize::from(number);
        let Some(account) = self.accounts.get_mut(owner) else {
            let Group { messages, notices, to_everyone, .. } = self.groups.get_mut(&owner)?;
            return [messages, notices, to_everyone].into_iter().nth(number).filter(|_| conversation == 0);
        };
        if conversation == 0 {
            return [&mut account.mailbox.received, &mut account.mailbox.unread].into_iter().nth(number);
        }
        let Seat { held, unread, own, own_to_everyone, mentioning, .. } = account.seats.get_mut(&conversation)?;
        [held, unread, own, own_to_everyone, mentioning].into_iter().nth(number)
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
        self.lineage.id.get_or_insert(session.lineage());
        if schema >= 3 {
            // The record `LOGIN_DETAILS`, which comes later, has the login's id.
            self.logins.login_mut(session).expect("the session is logged in").id = 0;
        }
        Ok(())
    }

    fn restore_content(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let id = fields.number()?;
        if !self.messages.has_file(id) || !self.files.insert(id, fields.0.to_vec()) {
            return Err(format!("message {id} has no file, or two"));
        }
        Ok(())
    }

    fn restore_upload(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let session = SessionId(fields.array()?);
        let has_login = self.logins.login(session).is_some_and(|login| login.id != 0);
        if fields.0.is_empty() || !has_login || self.files.uploaded(session).is_some() {
            return Err("an upload is empty, or of no session that is logged in, or its second one".to_owned());
        }
        self.files.begin_upload(session, fields.0);
        Ok(())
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

    fn restore_seat(&mut self, mut fields: Fields<'_>, schema: u32) -> Result<(), String> {
        let account = self.restored_account(&mut fields)?.identity.id;
        let (id, mut joined_id, mut read_id, name) =
            (fields.number()?, fields.number()?, fields.number()?, fields.rest()?);
        let group = self.groups.get_mut(&id);
        let peer = group.is_none().then(|| name.into());
        if schema < 5 {
            // That field was `answered_id`: in a group, the messages up to it are read too.
            let answered_id = std::mem::take(&mut joined_id);
            read_id = if group.is_some() { read_id.max(answered_id) } else { read_id };
        }
        if let Some(group) = group {
            group.members.insert(account);
        }
        let seat = Seat { peer, joined_id, read_id, ..Seat::default() };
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
    pub(crate) fn restored_account(&mut self, fields: &mut Fields<'_>) -> Result<&mut Account, String> {
        let id = fields.number()?;
        self.accounts.get_mut(id).ok_or_else(|| format!("a record belongs to account {id}"))
    }
}
