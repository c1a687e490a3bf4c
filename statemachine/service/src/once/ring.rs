//! A FIFO queue of stored responses, with a hash index by idempotency key.
//!
//! The node copies and hashes each memory page that a call dirties, so a call should dirty few pages that the preceding
//! calls haven't. An insertion only appends to two queues, and changes one word of a small table.
//!
//! The table holds the newest slot of each bucket, and each slot links to the previous slot of its bucket. A link to an
//! evicted slot ends the chain, so eviction needn't touch the index.

use std::{
    borrow::Cow,
    collections::VecDeque,
    hash::{DefaultHasher, Hasher as _},
};

/// Size of the blocks in which keys and responses are stored.
const BLOCK_BYTES: usize = 16 << 10;
/// Up to this many responses, growing the hash table also reseeds it. Rehashing more keys would cost too much fuel.
const RESEEDED_MAX: usize = 1 << 10;

/// A stored response, with its idempotency key.
#[derive(Debug, Clone)]
pub(super) struct Record<'a> {
    /// Log time of the call.
    pub(super) since_us: i64,
    pub(super) key: Cow<'a, [u8]>,
    /// Hash of the request.
    pub(super) request: [u8; 16],
    pub(super) answer: Cow<'a, [u8]>,
    /// False for responses stored by an earlier release, in which all callers shared one key namespace.
    pub(super) has_owner: bool,
}

/// The part of a [`Record`] that has a fixed size.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) since_us: i64,
    request: [u8; 16],
    /// Offset of the key in [`Text`]. The response follows the key.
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
    /// Sequence number of the oldest slot. Sequence numbers wrap around.
    first: u32,
    text: Text,
    /// Sequence number of each bucket's newest slot. The length is a power of two, or 0 while there is no index.
    buckets: Vec<u32>,
    /// Secret hash seed. Prevents hash flooding by callers, who choose their own keys.
    seed: [u8; 16],
    bytes: usize,
}

impl Ring {
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Returns the size that counts towards the limit: each response, and each key twice, as in the saved state.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn oldest(&self) -> Option<&Slot> {
        self.slots.front()
    }

    pub(super) fn key(&self, slot: &Slot) -> Cow<'_, [u8]> {
        self.text.read(slot.start, slot.key_bytes)
    }

    /// Returns the secret seed of the index.
    pub(super) fn seed(&self) -> [u8; 16] {
        self.seed
    }

    pub(super) fn is_indexed(&self) -> bool {
        !self.buckets.is_empty()
    }

    /// Returns all records, oldest first.
    pub(super) fn records(&self) -> impl ExactSizeIterator<Item = Record<'_>> + DoubleEndedIterator {
        self.slots.iter().map(|slot| self.record(slot))
    }

    pub(super) fn find(&self, key: &[u8]) -> Option<Record<'_>> {
        let key_hash = hash_key(self.seed, key);
        let newest = self.buckets.get(key_hash as usize & self.buckets.len().wrapping_sub(1))?;
        let mut position = newest.wrapping_sub(self.first);
        loop {
            let slot = self.slots.get(position as usize)?;
            if slot.key_hash == key_hash && self.key(slot) == key {
                return Some(self.record(slot));
            }
            position = position.checked_sub(slot.back).filter(|_| slot.back > 0)?;
        }
    }

    /// Appends and indexes a record, which hides older records with the same key. `seed` must be unknown to callers.
    pub(super) fn insert(&mut self, record: &Record<'_>, seed: [u8; 16]) {
        self.append(record);
        let position = self.len() - 1;
        self.slots[position].key_hash = hash_key(self.seed, &record.key);
        if self.len() <= 2 * self.buckets.len() {
            self.link(position);
        } else if self.len() <= RESEEDED_MAX {
            self.index_with(seed);
        } else {
            self.link_all();
        }
    }

    /// Appends a record without indexing it. It can't be found until [`Ring::index`] is called.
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

    /// Indexes a restored queue. No randomness is available during a restore, so the seed is a hash of all timestamps
    /// and requests. A request contains its key, so choosing other keys also changes the seed.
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

    /// Rebuilds the hash table with at most two slots per bucket on average.
    fn link_all(&mut self) {
        let buckets = self.len().div_ceil(2).next_power_of_two();
        self.buckets = if self.slots.is_empty() { Vec::new() } else { vec![self.first.wrapping_sub(1); buckets] };
        (0..self.len()).for_each(|position| self.link(position));
    }

    /// Makes the slot at `position` the head of its bucket's chain.
    fn link(&mut self, position: usize) {
        let (slot, mask) = (&mut self.slots[position], self.buckets.len() - 1);
        let number = self.first.wrapping_add(position as u32);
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

/// A byte queue in equal-sized blocks, so that the allocator can reuse freed blocks without fragmentation.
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

    /// Returns the `length` bytes at `offset`. They are copied only if they span several blocks.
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
