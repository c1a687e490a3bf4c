//! A set of *spent keys*: idempotency keys whose responses were evicted, and whose calls must still not run again.
//!
//! The set stores a 64-bit hash for each key, in a queue of fixed-size hash tables. Only the newest table takes
//! insertions, and a table expires as a whole. So no request pays for rehashing, or for removing keys one by one.

use std::{collections::VecDeque, fmt, hash::Hasher as _};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Visitor};

/// Number of slots in a table, which then takes 512 KiB. Snapshots depend on it.
const SLOTS: usize = 1 << 16;
/// Maximum number of keys in a table. Linear probing gets slow at a higher load.
pub(super) const TABLE_KEYS_MAX: usize = SLOTS / 4 * 3;
/// Number of unexpired tables at which the set is full: about 6 million keys in 64 MiB.
pub(super) const TABLES_MAX: usize = if cfg!(test) { 2 } else { 128 };
/// Maximum difference between the expiry times of a table's keys. A key can outlive its expiry by this much.
const SPAN_US: i64 = 3_600 * 1_000_000;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct SpentKeys {
    /// Secret key of the hash function, so that callers can't choose colliding keys.
    seed: (u64, u64),
    /// In order of expiry.
    tables: VecDeque<Table>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Table {
    /// The expiry times of the first and the last key, in log time.
    first_until_us: i64,
    until_us: i64,
    len: usize,
    /// `SLOTS` little-endian hashes. 0 marks a free slot.
    #[serde(serialize_with = "write_slots", deserialize_with = "read_slots")]
    slots: Vec<u8>,
}

impl SpentKeys {
    pub(super) fn is_empty(&self) -> bool {
        self.tables.is_empty()
    }

    /// Whether new keys of this set's kind must be rejected. [`Self::insert`] still takes the keys that were admitted.
    pub(super) fn is_full(&self, now_us: i64) -> bool {
        self.tables.len() >= TABLES_MAX && self.unexpired(now_us).count() >= TABLES_MAX
    }

    pub(super) fn contains(&self, key: &[u8], now_us: i64) -> bool {
        if self.is_empty() {
            return false;
        }
        let hash = self.hash(key);
        self.unexpired(now_us).any(|table| table.probe(hash).is_ok())
    }

    /// Remembers `key` at least until `until_us`. `seed` must be unknown to callers.
    pub(super) fn insert(&mut self, key: &[u8], until_us: i64, seed: [u8; 16]) {
        if self.is_empty() {
            let seed = u128::from_le_bytes(seed);
            self.seed = (seed as u64, (seed >> 64) as u64);
        }
        let hash = self.hash(key);
        if self.tables.back().is_none_or(|last| last.len >= TABLE_KEYS_MAX || until_us - last.first_until_us > SPAN_US)
        {
            self.tables.push_back(Table { first_until_us: until_us, until_us, len: 0, slots: vec![0; 8 * SLOTS] });
        }
        let table = self.tables.back_mut().expect("the queue has a table with free slots");
        table.until_us = table.until_us.max(until_us);
        if let Err(free) = table.probe(hash) {
            table.slots.as_chunks_mut().0[free] = hash.to_le_bytes();
            table.len += 1;
        }
    }

    pub(super) fn remove_expired(&mut self, now_us: i64) {
        while self.tables.pop_front_if(|oldest| now_us > oldest.until_us).is_some() {}
    }

    fn unexpired(&self, now_us: i64) -> impl Iterator<Item = &Table> {
        self.tables.iter().filter(move |table| now_us <= table.until_us)
    }

    /// Returns a hash that isn't 0. Hashes are part of the state, so this function must never change.
    #[expect(deprecated, reason = "the replacement takes no key, and may change with the compiler")]
    fn hash(&self, key: &[u8]) -> u64 {
        let mut hasher = std::hash::SipHasher::new_with_keys(self.seed.0, self.seed.1);
        hasher.write(key);
        hasher.finish().max(1)
    }
}

impl Table {
    /// Returns `Ok` with the slot that has `hash`, or `Err` with the free slot where it belongs.
    fn probe(&self, hash: u64) -> Result<usize, usize> {
        let (slots, mut at) = (self.slots.as_chunks().0, hash as usize % SLOTS);
        loop {
            match u64::from_le_bytes(slots[at]) {
                0 => return Err(at),
                stored if stored == hash => return Ok(at),
                _ => at = (at + 1) % SLOTS,
            }
        }
    }
}

/// Writes the slots as one byte string, which costs a swap far less fuel than a list of numbers.
fn write_slots<S: Serializer>(slots: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(slots)
}

fn read_slots<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    struct SlotsVisitor;

    impl Visitor<'_> for SlotsVisitor {
        type Value = Vec<u8>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("the slots of a table of keys")
        }

        fn visit_bytes<E: serde::de::Error>(self, slots: &[u8]) -> Result<Vec<u8>, E> {
            if slots.len() == 8 * SLOTS { Ok(slots.to_vec()) } else { Err(E::invalid_length(slots.len(), &self)) }
        }
    }

    deserializer.deserialize_bytes(SlotsVisitor)
}
