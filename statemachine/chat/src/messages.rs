//! All messages, by their ids. Mailboxes and conversations refer to them.
//!
//! Messages are stored [encoded](crate::message), in *segments* of consecutive ids. A snapshot copies each segment as
//! one record, so a swap neither decodes nor allocates single messages. Segments aren't per conversation, because
//! requests address a message by its id alone.

use std::{collections::BTreeMap, ops::Range};

use crate::message::StoredMessage;

/// Number of consecutive ids in a segment. An edit or a deletion moves the later messages of its segment.
const SLOTS: usize = 32;
/// Size of the offset table at the start of a segment.
const TABLE_BYTES: usize = 4 * SLOTS;

/// The encoded messages with the ids `n * SLOTS..(n + 1) * SLOTS`, where `n` is the segment's number.
///
/// Layout: `SLOTS` little-endian `u32` with the end offset of each message, and then the messages without gaps. The
/// offsets count from the end of the table. An id without a message has no bytes.
#[derive(Debug)]
pub(crate) struct Segment(Vec<u8>);

impl Segment {
    /// Checks the offset table of a segment from a snapshot.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<Self, String> {
        let segment = Self(bytes.to_vec());
        let is_valid = bytes.len() > TABLE_BYTES
            && (0..SLOTS).map(|slot| segment.end(slot)).is_sorted()
            && segment.end(SLOTS - 1) == bytes.len() - TABLE_BYTES;
        if is_valid { Ok(segment) } else { Err("the offsets of a segment don't fit its messages".to_owned()) }
    }

    /// Iterates over the messages from id `first` on. `number` is the number of this segment.
    pub(crate) fn messages(&self, number: u64, first: u64) -> impl Iterator<Item = (u64, StoredMessage<'_>)> {
        let ids = (0..SLOTS).map(move |slot| (number * SLOTS as u64 + slot as u64, slot));
        ids.filter(move |(id, _)| *id >= first).filter_map(|(id, slot)| Some((id, self.get(slot)?)))
    }

    fn get(&self, slot: usize) -> Option<StoredMessage<'_>> {
        let bytes = Some(&self.0[self.range(slot)]).filter(|bytes| !bytes.is_empty())?;
        Some(StoredMessage::decode(bytes).expect("a segment contains encoded messages"))
    }

    fn end(&self, slot: usize) -> usize {
        u32::from_le_bytes(self.0.as_chunks().0[slot]) as usize
    }

    fn range(&self, slot: usize) -> Range<usize> {
        TABLE_BYTES + slot.checked_sub(1).map_or(0, |previous| self.end(previous))..TABLE_BYTES + self.end(slot)
    }

    /// Replaces the bytes of a slot, and returns their former length.
    fn replace(&mut self, slot: usize, bytes: &[u8]) -> usize {
        let (old, len) = (self.range(slot), self.0.len());
        let new_len = len - old.len() + bytes.len();
        self.0.resize(len.max(new_len), 0);
        self.0.copy_within(old.end..len, old.start + bytes.len());
        self.0[old.start..][..bytes.len()].copy_from_slice(bytes);
        self.0.truncate(new_len);
        for end in &mut self.0.as_chunks_mut().0[slot..SLOTS] {
            *end = (u32::from_le_bytes(*end) - old.len() as u32 + bytes.len() as u32).to_le_bytes();
        }
        old.len()
    }
}

/// All messages. *Invariant:* no segment is empty, and all ids are below `next_id`.
#[derive(Debug)]
pub(crate) struct Messages {
    segments: BTreeMap<u64, Segment>,
    /// Sum of [`StoredMessage::stored_bytes`], which `max_stored_bytes` limits.
    pub(crate) stored_bytes: u64,
    /// Total size of the encoded messages.
    encoded_bytes: usize,
    /// Message ids start at 1, ascend, and are never used twice.
    pub(crate) next_id: u64,
    /// Total of the bytes by which segments have ever shrunk, in this instance of the module.
    pub(crate) freed_bytes: u64,
}

impl Default for Messages {
    fn default() -> Self {
        Self { segments: BTreeMap::new(), stored_bytes: 0, encoded_bytes: 0, next_id: 1, freed_bytes: 0 }
    }
}

/// Returns the segment's number and the slot of a message.
fn locate(id: u64) -> (u64, usize) {
    (id / SLOTS as u64, (id % SLOTS as u64) as usize)
}

impl Messages {
    pub(crate) fn encoded_bytes(&self) -> usize {
        self.encoded_bytes
    }

    pub(crate) fn take_id(&mut self) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    pub(crate) fn get(&self, id: u64) -> Option<StoredMessage<'_>> {
        let (number, slot) = locate(id);
        self.segments.get(&number)?.get(slot)
    }

    /// Whether message `id` has a file. Unlike [`Self::get`], accepts a restored segment with a malformed message.
    pub(crate) fn has_file(&self, id: u64) -> bool {
        let (number, slot) = locate(id);
        let message =
            self.segments.get(&number).and_then(|segment| StoredMessage::decode(&segment.0[segment.range(slot)]));
        message.is_some_and(|message| message.extras.file.is_some())
    }

    /// All messages from this id on.
    pub(crate) fn since(&self, id: u64) -> impl Iterator<Item = (u64, StoredMessage<'_>)> {
        self.segments.range(locate(id).0..).flat_map(move |(number, segment)| segment.messages(*number, id))
    }

    /// Returns the size of the segment of message `id`, which bounds the bytes that its removal moves.
    pub(crate) fn segment_bytes(&self, id: u64) -> usize {
        self.segments.get(&locate(id).0).map_or(0, |segment| segment.0.len())
    }

    /// Estimates the size of the next segments, by the larger of the last two.
    pub(crate) fn segment_bytes_max(&self) -> usize {
        self.segments.values().rev().take(2).map(|segment| segment.0.len()).max().unwrap_or(0)
    }

    /// Inserts a message. Returns false, and changes nothing, if `id` is in use.
    pub(crate) fn insert(&mut self, id: u64, message: &StoredMessage<'_>) -> bool {
        let is_free = self.get(id).is_none();
        if is_free {
            self.replace(id, &message.encode(), 0, message.stored_bytes());
        }
        is_free
    }

    pub(crate) fn remove(&mut self, id: u64) {
        if let Some(stored_bytes) = self.get(id).map(|message| message.stored_bytes()) {
            self.replace(id, &[], stored_bytes, 0);
        }
    }

    /// Changes a message. Returns `None` if there is no such message.
    pub(crate) fn change<T>(&mut self, id: u64, change: impl FnOnce(&mut StoredMessage<'_>) -> T) -> Option<T> {
        let mut message = self.get(id)?;
        let before = message.stored_bytes();
        let result = change(&mut message);
        let (bytes, after) = (message.encode(), message.stored_bytes());
        self.replace(id, &bytes, before, after);
        Some(result)
    }

    /// Sets the encoding of message `id`, whose [`StoredMessage::stored_bytes`] go from `before` to `after`.
    fn replace(&mut self, id: u64, bytes: &[u8], before: u64, after: u64) {
        let (number, slot) = locate(id);
        // Only the newest segment has spare capacity. It passes its buffer on, and keeps a copy of the exact size. Shrinking
        // the buffer would leave a gap after each segment, and small allocations there would keep freed segments apart.
        let (mut is_newest, mut buffer) = (true, Vec::new());
        if let Some(mut newest) = self.segments.last_entry() {
            is_newest = *newest.key() <= number;
            if *newest.key() < number {
                buffer = newest.get().0.clone();
                std::mem::swap(&mut buffer, &mut newest.get_mut().0);
            }
        }
        let segment = self.segments.entry(number).or_insert_with(|| {
            buffer.clear();
            buffer.resize(TABLE_BYTES, 0);
            Segment(buffer)
        });
        if !is_newest {
            segment.0.reserve_exact(bytes.len().saturating_sub(segment.range(slot).len()));
        }
        let old_len = segment.replace(slot, bytes);
        self.encoded_bytes = self.encoded_bytes + bytes.len() - old_len;
        self.freed_bytes += old_len.saturating_sub(bytes.len()) as u64;
        self.stored_bytes = self.stored_bytes - before + after;
        if segment.0.len() == TABLE_BYTES {
            self.segments.remove(&number);
        } else if !is_newest {
            segment.0.shrink_to_fit();
        }
    }

    /// Iterates over the buffers of all segments, for a [compaction](crate::compaction).
    pub(crate) fn buffers(&mut self) -> impl Iterator<Item = &mut Vec<u8>> {
        self.segments.values_mut().map(|segment| &mut segment.0)
    }

    /// Iterates over the numbers and the bytes of all segments, for a snapshot.
    pub(crate) fn segments(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.segments.iter().map(|(number, segment)| (*number, &segment.0[..]))
    }

    /// Adds a segment of a snapshot, after all others. Leaves `stored_bytes` to the caller.
    pub(crate) fn append_segment(&mut self, number: u64, segment: Segment) -> Result<(), String> {
        if number > locate(self.next_id).0 || self.segments.last_key_value().is_some_and(|(last, _)| *last >= number) {
            return Err(format!("segment {number} contradicts an earlier record"));
        }
        self.encoded_bytes += segment.0.len() - TABLE_BYTES;
        self.segments.insert(number, segment);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{accounts::Identity, message::StoredReaction};

    #[test]
    fn change_of_a_message_keeps_its_neighbours_and_the_size() {
        let from = Identity { id: 1, name: "a".into() };
        let mut messages = Messages::default();
        for id in [33, 31, 35, 34] {
            assert!(messages.insert(id, &StoredMessage::new(&from, 2, format!("text{id}"), 0)));
        }
        assert!(!messages.insert(34, &StoredMessage::new(&from, 2, "twice", 0)));
        assert_eq!(messages.stored_bytes, 4 * 134);
        messages.change(33, |message| message.text = "short".into());
        for expected in [4 * 134 - 1, 4 * 134 + 63] {
            messages.change(34, |message| message.extras.reactions.push(StoredReaction::default()));
            assert_eq!(messages.stored_bytes, expected);
        }
        let texts: Vec<_> = messages.since(32).map(|(id, message)| format!("{id} {}", message.text)).collect();
        assert_eq!(texts, ["33 short", "34 text34", "35 text35"]);
        (30..40).for_each(|id| messages.remove(id));
        assert_eq!((messages.stored_bytes, messages.encoded_bytes(), messages.segments().count()), (0, 0, 0));
    }
}
