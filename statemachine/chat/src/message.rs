//! A stored message, and its encoding.
//!
//! ```text
//! varint sender's id; varint recipient's or group's id; i64 time_us; u8 length; sender's name;
//! varint length; Extras as protobuf; text to the end
//! ```
//!
//! Snapshots contain these bytes unchanged, so a change of the encoding needs a new schema.

use std::borrow::Cow;

use prost::{
    Message as _,
    encoding::{decode_varint, encode_varint},
};
use replicator_proto::chat::v1::{File, GroupChange, GroupNotice};

use crate::{
    accounts::{AccountId, Identity},
    records::Fields,
};

/// Bytes that `max_stored_bytes` counts for a message, in addition to its text.
const MESSAGE_OVERHEAD_BYTES: u64 = 128;
/// Bytes that `max_stored_bytes` counts for each reaction to a message except the first.
const REACTION_BYTES: u64 = 64;
/// Upper bound of the encoded size of a message without its name, extras and text.
const HEADER_BYTES_MAX: usize = 40;

/// Identifies a conversation from one member's perspective: the other account's id, or the group's id. Accounts and
/// groups share one id space.
pub(crate) type ConversationId = u64;

/// A message without its id. Borrows from its encoding.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct StoredMessage<'a> {
    pub(crate) from: AccountId,
    /// The sender's name, which outlasts the sender's account.
    pub(crate) from_name: &'a str,
    /// The recipient's account, or the group.
    pub(crate) to: ConversationId,
    pub(crate) time_us: i64,
    pub(crate) text: Cow<'a, str>,
    pub(crate) extras: Extras,
}

/// The parts that most messages lack.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Extras {
    /// Time of the last edit, or 0 if the text was never changed.
    #[prost(int64, tag = "1")]
    pub(crate) edited_us: i64,
    /// Id of the message that this message replies to, or 0.
    #[prost(uint64, tag = "2")]
    pub(crate) reply_to: u64,
    /// Reactions, at most one per account. In a direct conversation, only the recipient can react.
    #[prost(message, repeated, tag = "3")]
    pub(crate) reactions: Vec<StoredReaction>,
    /// Describes the message's file, whose content is in [`Files`](crate::files::Files).
    #[prost(message, optional, tag = "4")]
    pub(crate) file: Option<File>,
    /// Accounts that the text mentions, or [`EVERYONE`](crate::mentions::EVERYONE). Only in groups.
    #[prost(uint64, repeated, tag = "5")]
    pub(crate) mentions: Vec<AccountId>,
    /// Set if this is a system message about a change that the sender made to the group.
    #[prost(message, optional, tag = "6")]
    pub(crate) notice: Option<GroupNotice>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct StoredReaction {
    #[prost(uint64, tag = "1")]
    pub(crate) from: AccountId,
    #[prost(string, tag = "2")]
    pub(crate) from_name: String,
    #[prost(string, tag = "3")]
    pub(crate) reaction: String,
}

impl<'a> StoredMessage<'a> {
    pub(crate) fn new(from: &'a Identity, to: ConversationId, text: impl Into<Cow<'a, str>>, time_us: i64) -> Self {
        Self { from: from.id, from_name: &from.name, to, time_us, text: text.into(), extras: Extras::default() }
    }

    /// Returns `None` if `bytes` aren't the result of [`Self::encode`].
    pub(crate) fn decode(mut bytes: &'a [u8]) -> Option<Self> {
        let (from, to) = (decode_varint(&mut bytes).ok()?, decode_varint(&mut bytes).ok()?);
        let mut fields = Fields(bytes);
        let (time_us, from_name) = (fields.time().ok()?, fields.short().ok()?);
        let extras = match usize::try_from(decode_varint(&mut fields.0).ok()?).ok()? {
            0 => Extras::default(),
            len => Extras::decode(fields.bytes(len).ok()?).ok()?,
        };
        Some(Self { from, from_name, to, time_us, text: fields.rest().ok()?.into(), extras })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let name_len = u8::try_from(self.from_name.len()).expect("names have at most 255 bytes");
        let len = HEADER_BYTES_MAX + self.from_name.len() + self.extras.encoded_len() + self.text.len();
        let mut bytes = Vec::with_capacity(len);
        encode_varint(self.from, &mut bytes);
        encode_varint(self.to, &mut bytes);
        bytes.extend_from_slice(&self.time_us.to_le_bytes());
        bytes.push(name_len);
        bytes.extend_from_slice(self.from_name.as_bytes());
        self.extras.encode_length_delimited(&mut bytes).expect("a Vec grows as needed");
        bytes.extend_from_slice(self.text.as_bytes());
        bytes
    }

    /// The conversation that the message belongs to, for one of its members.
    pub(crate) fn conversation(&self, member: AccountId) -> ConversationId {
        if self.to == member { self.from } else { self.to }
    }

    /// Returns the size that is counted for the message against `max_stored_bytes`.
    pub(crate) fn stored_bytes(&self) -> u64 {
        let Extras { file, notice, reactions, mentions, .. } = &self.extras;
        let file = file.as_ref().map_or(0, |file| file.name.len() + file.media_type.len());
        let notice = notice.as_ref().map_or(0, |notice| notice.encoded_len());
        let bytes = self.text.len() + file + notice + size_of_val(&mentions[..]);
        MESSAGE_OVERHEAD_BYTES + bytes as u64 + reactions.len().saturating_sub(1) as u64 * REACTION_BYTES
    }

    /// Returns the names of the accounts that this notice adds to its group. A notice is unread only for these accounts.
    pub(crate) fn added_names(&self) -> &[String] {
        let adds = |notice: &&GroupNotice| matches!(notice.change(), GroupChange::Created | GroupChange::Added);
        self.extras.notice.as_ref().filter(adds).map_or(&[], |notice| &notice.accounts)
    }
}
