//! A queue of answers in order of arrival, with a hash index by key.
//!
//! The node copies and hashes each page of memory that a call has written, so a call should write few pages that the
//! calls before it haven't. Here it only appends to two queues, and changes one word of a small table.
//!
//! The table has the newest slot of each bucket, and each slot links to the previous one of its bucket. A link to a
//! slot that has left the queue ends the chain, so removing the oldest answer needn't touch the index.

use std::{
    borrow::Cow,
    collections::VecDeque,
    hash::{DefaultHasher, Hasher as _},
};

/// Size of the blocks in which keys and answers are stored.
const BLOCK_BYTES: usize = 16 << 10;
/// Up to this many answers, a larger table also gets a new seed. Hashing more keys would take too much of a call's fuel.
const RESEEDED_MAX: usize = 1 << 10;

/// A stored answer.
#[derive(Debug, Clone)]
pub(super) struct Record<'a> {
    /// Log time of the call.
    pub(super) since_us: i64,
    pub(super) key: Cow<'a, [u8]>,
    /// Hash of the request.
    pub(super) request: [u8; 16],
    pub(super) answer: Cow<'a, [u8]>,
    /// False for answers stored by an earlier version, in which all callers shared one set of keys.
    pub(super) has_owner: bool,
}

/// The part of a [`Record`] that has a fixed size.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) since_us: i64,
    request: [u8; 16],
    /// Offset of the key in [`Text`]. The answer follows the key.
    start: u32,
    key_bytes: u32,
    answer_bytes: u32,
    key_hash: u32,
    /// Distance to the previous slot of the same bucket. 0 if there is none.
    back: u32,
    pub(super) has_owner: bool,
}

#[derive(Debug, Default)]
pub(super) struct Ring {
    slots: VecDeque<Slot>,
    /// Number of the oldest slot. Numbers wrap around.
    first: u32,
    text: Text,
    /// Number of the newest slot of each bucket. The length is a power of two, or 0 before the first index.
    buckets: Vec<u32>,
    /// Callers choose their keys. If they knew this seed, they could put all of them into one bucket.
    seed: [u8; 16],
    bytes: usize,
}

impl Ring {
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Returns the size that counts towards the limit: the answers, and twice the keys, as in the saved state.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn oldest(&self) -> Option<&Slot> {
        self.slots.front()
    }

    pub(super) fn is_indexed(&self) -> bool {
        !self.buckets.is_empty()
    }

    /// Returns all answers, oldest first.
    pub(super) fn records(&self) -> impl ExactSizeIterator<Item = Record<'_>> {
        self.slots.iter().map(|slot| self.record(slot))
    }

    pub(super) fn find(&self, key: &[u8]) -> Option<Record<'_>> {
        let key_hash = hash_key(self.seed, key);
        let newest = self.buckets.get(key_hash as usize & self.buckets.len().wrapping_sub(1))?;
        let mut place = newest.wrapping_sub(self.first);
        loop {
            let slot = self.slots.get(place as usize)?;
            if slot.key_hash == key_hash && self.text.read(slot.start, slot.key_bytes) == key {
                return Some(self.record(slot));
            }
            place = place.checked_sub(slot.back).filter(|_| slot.back > 0)?;
        }
    }

    /// Adds an answer whose key is new. `seed` must be unknown to callers.
    pub(super) fn insert(&mut self, record: &Record<'_>, seed: [u8; 16]) {
        self.append(record);
        let place = self.len() - 1;
        self.slots[place].key_hash = hash_key(self.seed, &record.key);
        if self.len() <= 2 * self.buckets.len() {
            self.link(place);
        } else if self.len() <= RESEEDED_MAX {
            self.index_with(seed);
        } else {
            self.link_all();
        }
    }

    /// Adds an answer that can't be found until [`Ring::index`] is called.
    pub(super) fn append(&mut self, record: &Record<'_>) {
        let Record { since_us, request, has_owner, .. } = *record;
        let (start, key_bytes, answer_bytes) = (self.text.end(), record.key.len() as u32, record.answer.len() as u32);
        self.text.append(&record.key);
        self.text.append(&record.answer);
        self.bytes += 2 * record.key.len() + record.answer.len();
        let slot = Slot { since_us, request, start, key_bytes, answer_bytes, key_hash: 0, back: 0, has_owner };
        self.slots.push_back(slot);
    }

    pub(super) fn remove_oldest(&mut self) {
        let Some(removed) = self.slots.pop_front() else { return };
        self.first = self.first.wrapping_add(1);
        self.bytes -= (2 * removed.key_bytes + removed.answer_bytes) as usize;
        match self.slots.front() {
            Some(oldest) => self.text.release_before(oldest.start),
            None => *self = Self::default(),
        }
    }

    /// Indexes a restored queue. A restore has no random bytes, so the seed is a hash of all times and requests. A
    /// request contains its key, so nobody can choose keys to fit this seed.
    pub(super) fn index(&mut self) {
        let mut hasher = DefaultHasher::new();
        for slot in &self.slots {
            hasher.write_i64(slot.since_us);
            hasher.write(&slot.request);
        }
        self.index_with(u128::from(hasher.finish()).to_le_bytes());
    }

    fn index_with(&mut self, seed: [u8; 16]) {
        self.seed = seed;
        for slot in &mut self.slots {
            slot.key_hash = hash_key(seed, &self.text.read(slot.start, slot.key_bytes));
        }
        self.link_all();
    }

    /// Builds a table with one bucket for one or two slots.
    fn link_all(&mut self) {
        let buckets = self.len().div_ceil(2).next_power_of_two();
        self.buckets = if self.slots.is_empty() { Vec::new() } else { vec![self.first.wrapping_sub(1); buckets] };
        (0..self.len()).for_each(|place| self.link(place));
    }

    /// Makes the slot at `place` the newest of its bucket.
    fn link(&mut self, place: usize) {
        let (slot, mask) = (&mut self.slots[place], self.buckets.len() - 1);
        let number = self.first.wrapping_add(place as u32);
        let previous = std::mem::replace(&mut self.buckets[slot.key_hash as usize & mask], number);
        slot.back = number.wrapping_sub(previous);
    }

    fn record(&self, slot: &Slot) -> Record<'_> {
        let Slot { since_us, request, start, key_bytes, answer_bytes, has_owner, .. } = *slot;
        let (key, answer) =
            (self.text.read(start, key_bytes), self.text.read(start.wrapping_add(key_bytes), answer_bytes));
        Record { since_us, key, request, answer, has_owner }
    }
}

/// Hashes a key by SipHash. The hashes aren't saved, so another version of the module may use another function.
fn hash_key(seed: [u8; 16], key: &[u8]) -> u32 {
    let mut hasher = DefaultHasher::new();
    hasher.write(&seed);
    hasher.write(key);
    hasher.finish() as u32
}

/// A queue of bytes. All its blocks have the same size, so a new block fits where an old one was.
#[derive(Debug, Default)]
struct Text {
    /// Invariant: all blocks but the last are full.
    blocks: VecDeque<Vec<u8>>,
    /// Offset of the first block. Offsets wrap around.
    start: u32,
}

impl Text {
    fn end(&self) -> u32 {
        let bytes = self.blocks.back().map_or(0, |last| (self.blocks.len() - 1) * BLOCK_BYTES + last.len());
        self.start.wrapping_add(bytes as u32)
    }

    fn append(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let Some(last) = self.blocks.back_mut().filter(|last| last.len() < BLOCK_BYTES) else {
                self.blocks.push_back(Vec::with_capacity(BLOCK_BYTES));
                continue;
            };
            let (now, later) = bytes.split_at(bytes.len().min(BLOCK_BYTES - last.len()));
            last.extend_from_slice(now);
            bytes = later;
        }
    }

    /// Returns `length` bytes from `offset` on. They are copied only if they are in several blocks.
    fn read(&self, offset: u32, length: u32) -> Cow<'_, [u8]> {
        let (from, length) = (offset.wrapping_sub(self.start) as usize, length as usize);
        let mut bytes = Cow::Borrowed(&[][..]);
        while bytes.len() < length {
            let at = from + bytes.len();
            let rest = &self.blocks[at / BLOCK_BYTES][at % BLOCK_BYTES..];
            let part = &rest[..rest.len().min(length - bytes.len())];
            match bytes.is_empty() {
                true => bytes = Cow::Borrowed(part),
                false => bytes.to_mut().extend_from_slice(part),
            }
        }
        bytes
    }

    /// Frees the blocks that end at or before `offset`.
    fn release_before(&mut self, offset: u32) {
        while offset.wrapping_sub(self.start) as usize >= BLOCK_BYTES {
            self.blocks.pop_front();
            self.start = self.start.wrapping_add(BLOCK_BYTES as u32);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(number: usize) -> Record<'static> {
        // Some answers are empty, and some take several blocks.
        let answer = vec![number as u8; if number.is_multiple_of(97) { number * 7 } else { number % 50 }];
        let key = number.to_string().into_bytes();
        Record { since_us: 0, key: key.into(), request: [0; 16], answer: answer.into(), has_owner: true }
    }

    fn longest_chain(ring: &Ring) -> usize {
        let mut lengths = vec![0; ring.buckets.len()];
        ring.slots.iter().for_each(|slot| lengths[slot.key_hash as usize % ring.buckets.len()] += 1);
        lengths.into_iter().max().unwrap()
    }

    #[test]
    fn newest_answers_are_found_while_numbers_and_offsets_wrap_around() {
        const KEPT: usize = 1_500;
        let text = Text { start: u32::MAX - 100_000, ..Text::default() };
        let mut ring = Ring { first: u32::MAX - 2_000, text, ..Ring::default() };
        for number in 0..6_000 {
            ring.insert(&record(number), [number as u8; 16]);
            if number >= KEPT {
                ring.remove_oldest();
            }
            for age in [0, 1, 700, KEPT - 1, KEPT, KEPT + 9] {
                let Some(sought) = number.checked_sub(age).map(record) else { continue };
                let found = ring.find(&sought.key).map(|found| found.answer);
                assert_eq!(found, (age < KEPT).then_some(sought.answer), "{number}, {age}");
            }
        }
        assert!(ring.text.blocks.len() <= ring.bytes() / BLOCK_BYTES + 2, "old blocks are freed");
        (0..KEPT).for_each(|_| ring.remove_oldest());
        assert_eq!((ring.bytes(), ring.text.blocks.len(), ring.slots.capacity()), (0, 0, 0));
    }

    #[test]
    fn keys_that_collide_with_the_initial_seed_are_spread() {
        let collides = |record: &Record<'_>| hash_key([0; 16], &record.key).is_multiple_of(128);
        let (mut inserted, mut restored) = (Ring::default(), Ring::default());
        for record in (1..).step_by(97).map(record).filter(collides).take(200) {
            inserted.insert(&record, [7; 16]);
            restored.append(&record);
        }
        restored.index();
        assert!(longest_chain(&inserted) < 12 && longest_chain(&restored) < 12);
    }
}
