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
//! | group | `18; u64 id; [u8; 16] topic's secret; name to the end` |
//! | seat | `19; u64 account id; u64 conversation; u64 joined_id; u64 read_id; name of the other account to the end`, before schema 5 with `answered_id` for `joined_id` |
//! | file's content | `24; u64 message id; content to the end` |
//! | upload | `25; [u8; 16] session; content to the end` |
//! | recovery key | `26; u64 account id; [u8; 32] public key; u64 issuer's id`, before schema 5 without the issuer |
//! | device | `27; u64 account id; u64 login id; [u8; 32] public key; i64 since_us; i64 used_us; name to the end`, in schema 3 with a `u64` before the name |
//! | login's details | `29; [u8; 16] session; u64 login id; i64 since_us; u64 device's login id, or 0` |
//! | cleaning | `30; u64 next_id; u64 end_id; u8 is_again_due; u64 last login id` |
//! | erased account | `31; u64 account id; u8 is_again_due` |
//! | muted conversation | `34; u64 account id; u64 conversation` |
//! | reserved name | `35; [u8; 32] public key; i64 until_us; name to the end`, in the order of the deletions |
//! | group's admin | `36; u64 group; u64 account id` |
//! | changed setting | `37; key; value to the end` |
//! | key for Web Push | `38; [u8; 32] secret key` |
//! | subscription | `39; u64 account id; u64 device's login id; u8 failures; [u8; 65] public key; [u8; 16] secret; endpoint to the end` |
//! | notification | `40; i64 due_us; u64 account id; u64 conversation; u64 login id of the last device that got it`, in the order of the queue |
//! | invitation | `41; u64 uses left; i64 until_us; code to the end` |
//! | blocked account | `42; u64 account id` |
//! | segment | `43; u64 number; `[`Segment`](crate::messages::Segment)` to the end`, in ascending order |
//! | id set | `44; u64 account or group; u64 conversation of the account, or 0; u8 set; u64 message id`, which is repeated |
//! | size of the messages | `45; u64 bytes`, as `max_stored_bytes` counts them |
//! | lineage | `46; u32 lineage; u64 first group with a topic of an earlier lineage, or 0` |
//!
//! This module writes schema 5, and reads schemas 1 to 5. [`schemas`] says which have a kind, and [`crate::migration`]
//! has the layouts of the kinds that schema 5 lacks.

use std::{iter, ops::RangeInclusive};

use crate::{
    Chat,
    accounts::{Account, Identity},
    conversations::Seat,
    groups::Group,
    ids::IdSet,
    notifications::Subscription,
    records::{record, short},
};

/// Maximum number of ids in a record. A larger set has several records.
pub(crate) const RECORD_IDS_MAX: usize = 4_096;

pub(crate) const COUNTERS: u8 = 0;
pub(crate) const ACCOUNT: u8 = 1;
pub(crate) const LOGIN: u8 = 2;
pub(crate) const RECEIVED: u8 = 3;
pub(crate) const OWNERS_REACTION: u8 = 16;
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
pub(crate) const SEGMENT: u8 = 43;
pub(crate) const ID_SET: u8 = 44;
pub(crate) const STORED_BYTES: u8 = 45;
pub(crate) const LINEAGE: u8 = 46;

/// Returns the schemas that have records of this kind.
pub(crate) fn schemas(kind: u8) -> RangeInclusive<u32> {
    match kind {
        COUNTERS..=LOGIN => 1..=5,
        RECEIVED => 1..=4,
        OWNERS_REACTION => 2..=2,
        EDIT => 2..=4,
        OTHER_MESSAGE..=FILE => 3..=4,
        READ => 3..=3,
        GROUP | SEAT | FILE_CONTENT..=DEVICE | LOGIN_DETAILS..=ERASED => 3..=5,
        MENTIONS | NOTICE => 4..=4,
        MUTED..=BLOCKED => 4..=5,
        SEGMENT..=LINEAGE => 5..=5,
        _ => 0..=0, // No schema has the number 0.
    }
}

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
        let settings = self.changed_settings.iter();
        let settings = settings.map(|(key, value)| record(SETTING, &[&short(key), value.as_bytes()]));
        let segments = self.messages.segments().map(|(number, bytes)| record(SEGMENT, &[&number.to_le_bytes(), bytes]));
        iter::once(counters)
            .chain(accounts)
            .chain(logins)
            .chain(settings)
            .chain(self.groups_and_seats())
            .chain(segments)
            .chain(iter::once(record(STORED_BYTES, &[&self.messages.stored_bytes.to_le_bytes()])))
            .chain(self.id_sets())
            .chain(self.additions())
    }

    /// Encodes all sets of message ids. A record names its set by its position in the lists here.
    fn id_sets(&self) -> impl Iterator<Item = Vec<u8>> {
        let groups = self.groups.iter().flat_map(|(id, Group { messages, notices, to_everyone, .. })| {
            id_set_records(*id, 0, [messages, notices, to_everyone])
        });
        let accounts = self.accounts.by_name().flat_map(|Account { identity, mailbox, seats, .. }| {
            let seats = seats.iter().flat_map(|(id, Seat { held, unread, own, own_to_everyone, mentioning, .. })| {
                id_set_records(identity.id, *id, [held, unread, own, own_to_everyone, mentioning])
            });
            id_set_records(identity.id, 0, [&mailbox.received, &mailbox.unread]).chain(seats)
        });
        groups.chain(accounts)
    }

    fn groups_and_seats(&self) -> impl Iterator<Item = Vec<u8>> {
        let groups = self.groups.iter();
        let groups =
            groups.map(|(id, group)| record(GROUP, &[&id.to_le_bytes(), &group.topic.secret, group.name.as_bytes()]));
        let seats = self.accounts.by_name().flat_map(|account| {
            let owner = account.identity.id;
            account.seats.iter().map(move |(id, seat)| {
                let ids = [owner, *id, seat.joined_id, seat.read_id].map(u64::to_le_bytes);
                record(SEAT, &[ids.as_flattened(), seat.peer.as_deref().unwrap_or_default().as_bytes()])
            })
        });
        let admins = self.groups.iter().flat_map(|(id, group)| {
            group.admins.iter().map(|admin| record(ADMIN, &[&id.to_le_bytes(), &admin.to_le_bytes()]))
        });
        groups.chain(seats).chain(admins)
    }

    fn additions(&self) -> impl Iterator<Item = Vec<u8>> {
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
        let stale_from = self.lineage.stale_from.to_le_bytes();
        let lineage = self.lineage.id.map(|id| record(LINEAGE, &[&id.to_le_bytes(), &stale_from]));
        contents.chain(accounts).chain(logins).chain(rest).chain(self.admission.records()).chain(lineage)
    }
}

/// Encodes the non-empty `sets` of `owner`, in records of at most `RECORD_IDS_MAX` ids.
fn id_set_records<const N: usize>(owner: u64, conversation: u64, sets: [&IdSet; N]) -> impl Iterator<Item = Vec<u8>> {
    (0u8..).zip(sets).filter(|(_, set)| !set.is_empty()).flat_map(move |(number, set)| {
        let mut ids = set.after(0);
        (0..set.len()).step_by(RECORD_IDS_MAX).map(move |written| {
            let mut record = record(ID_SET, &[&owner.to_le_bytes(), &conversation.to_le_bytes(), &[number]]);
            record.reserve_exact(size_of::<u64>() * RECORD_IDS_MAX.min(set.len() - written));
            ids.by_ref().take(RECORD_IDS_MAX).for_each(|id| record.extend_from_slice(&id.to_le_bytes()));
            record
        })
    })
}

fn account_additions(account: &Account) -> impl Iterator<Item = Vec<u8>> {
    let owner = account.identity.id.to_le_bytes();
    let recovery_key = account.recovery.map(|it| record(RECOVERY_KEY, &[&owner, &it.key.0, &it.issuer.to_le_bytes()]));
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
