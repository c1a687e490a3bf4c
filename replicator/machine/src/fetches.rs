//! The pending fetches: HTTP requests that the cluster makes for the module, and whose answers haven't arrived yet.
//!
//! They are replicated state: they survive failovers, restarts and swaps of the module, and are undone with the call
//! that began them. The primary's node makes the HTTP requests, and proposes each answer as a log entry
//! ([`Command::AnswerFetch`](crate::Command)). So every replica sees the same answer, and a replay of the log needs no
//! network. The machine never looks inside requests and answers.

use bytes::Bytes;
use replicator_runtime::{Context, NewFetch, fetch_cost};
use replicator_types::{FetchId, LogIndex, Seed};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use xxhash_rust::xxh3::xxh3_64;

use crate::shared_map::SharedMap;

mod encoding;

/// Says whether a fetch may have been sent. The primary logs that only for fetches that must not be sent twice.
///
/// The lowest bit is the answer. The others are random, so that a late copy of a
/// [`Command::MarkFetch`](crate::Command) never finds the mark that it was meant to replace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchMark(u64);

impl FetchMark {
    /// The mark of a fetch that was pending at a recovery or restore.
    const RECOVERED: Self = Self::new(true, 0);
    /// The mark of a fetch that has begun while fetches were held. It is logged when they are released.
    pub const HELD: Self = Self::new(false, 1);

    /// Whether the fetch was pending at a recovery or restore, or has begun during the hold after it.
    #[must_use]
    pub fn is_restored(self) -> bool {
        self == Self::RECOVERED || self == Self::HELD
    }

    #[must_use]
    pub const fn new(is_sent: bool, random: u64) -> Self {
        Self((random << 1) | is_sent as u64)
    }

    #[must_use]
    pub const fn is_sent(self) -> bool {
        self.0 & 1 == 1
    }
}

/// A fetch without an answer so far.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingFetch {
    /// Log index of the entry that began the fetch.
    pub index: LogIndex,
    /// Number of the fetch within its entry, from 0.
    pub ordinal: u32,
    /// Log time at which the fetch began, in microseconds since 1970.
    pub began_us: i64,
    /// The HTTP request, in the format of `docs/reference/guest-abi.md`. The machine hasn't checked it.
    pub request: Bytes,
    pub mark: FetchMark,
    pub(crate) token: [u8; 16],
}

impl PendingFetch {
    /// Returns the first half of the module's id of the fetch. In a service, this is the timer that gets the answer.
    #[must_use]
    pub const fn timer_id(&self) -> u64 {
        u128::from_le_bytes(self.token) as u64
    }

    fn cost(&self) -> u64 {
        fetch_cost(&self.request)
    }

    /// Returns a hash of the fetch, as a part of the table's fingerprint.
    fn fingerprint(&self, id: &FetchId) -> u64 {
        let mut bytes = Vec::with_capacity(64 + self.request.len());
        self.encode(id, &mut bytes);
        xxh3_64(&bytes)
    }
}

/// All pending fetches, ordered by id. A clone is a snapshot for another thread, and costs only a pointer.
#[derive(Debug, Clone, Default)]
pub struct PendingFetches {
    table: SharedMap<FetchId, PendingFetch>,
    len: usize,
    /// Total size of the fetches, as it counts towards the limit.
    bytes: u64,
    /// The sum of the fingerprints of all fetches.
    fingerprint: u64,
}

impl PartialEq for PendingFetches {
    fn eq(&self, other: &Self) -> bool {
        (self.len, self.fingerprint) == (other.len, other.fingerprint)
    }
}

impl Eq for PendingFetches {}

impl PendingFetches {
    #[must_use]
    pub fn get(&self, id: &FetchId) -> Option<&PendingFetch> {
        self.table.get(id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&FetchId, &PendingFetch)> {
        self.table.iter()
    }

    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the size of the longest request.
    pub(crate) fn longest(&self) -> u64 {
        self.iter().map(|(_, fetch)| fetch.request.len() as u64).max().unwrap_or(0)
    }

    /// Adds a fetch, the one with number `ordinal` of the entry in `context`. Returns its id.
    pub(crate) fn begin(&mut self, context: &Context, ordinal: usize, fetch: NewFetch) -> FetchId {
        let (index, ordinal) = (context.position.index, u32::try_from(ordinal).expect("an output has fewer records"));
        let id = fetch_id(context.seed, index, ordinal);
        let NewFetch { token, request } = fetch;
        let (began_us, mark) = (context.time_us, FetchMark::default());
        self.insert(id, PendingFetch { index, ordinal, began_us, request, mark, token });
        id
    }

    /// Removes a fetch, and returns it if it was pending.
    pub(crate) fn end(&mut self, id: &FetchId) -> Option<PendingFetch> {
        let fetch = self.table.remove(id)?;
        self.len -= 1;
        self.bytes -= fetch.cost();
        self.fingerprint = self.fingerprint.wrapping_sub(fetch.fingerprint(id));
        Some(fetch)
    }

    pub(crate) fn insert(&mut self, id: FetchId, fetch: PendingFetch) {
        self.len += 1;
        self.bytes += fetch.cost();
        self.fingerprint = self.fingerprint.wrapping_add(fetch.fingerprint(&id));
        let before = self.table.insert(id, fetch);
        assert!(before.is_none(), "fetch {id} was added twice");
    }

    /// Changes the mark of a fetch if it is `from`. Returns whether the fetch has the mark `to` now.
    pub(crate) fn mark(&mut self, id: &FetchId, from: FetchMark, to: FetchMark) -> bool {
        let Some(fetch) = self.end(id) else { return false };
        let mark = if fetch.mark == from { to } else { fetch.mark };
        self.insert(*id, PendingFetch { mark, ..fetch });
        mark == to
    }

    /// Marks all fetches as sent, after a recovery: their marks may be in the part of the log that was lost.
    pub(crate) fn mark_all_sent(&mut self) {
        for (id, fetch) in std::mem::take(self).iter() {
            self.insert(*id, PendingFetch { mark: FetchMark::RECOVERED, ..fetch.clone() });
        }
    }

    /// Moves the beginning of each fetch back by as much as log time was set back, so that its age stays the same.
    pub(crate) fn set_back(&mut self, by_us: u64) {
        for (id, fetch) in std::mem::take(self).iter() {
            self.insert(*id, PendingFetch { began_us: fetch.began_us.saturating_sub_unsigned(by_us), ..fetch.clone() });
        }
    }

    /// Returns a number that identifies the content of the table, without reading it. None if the table is empty.
    pub(crate) fn fingerprint(&self) -> Option<u64> {
        (self.len > 0).then_some(self.fingerprint)
    }

    /// Returns the same number as [`Self::fingerprint`], but reads the whole table.
    pub(crate) fn hash(&self) -> Option<u64> {
        self.iter().map(|(id, fetch)| fetch.fingerprint(id)).reduce(u64::wrapping_add)
    }
}

/// Derives a fetch's id from its place in the log, and from the entry's random seed. Other servers get the id, so it
/// mustn't reveal the seed, from which the module's random numbers are made.
fn fetch_id(seed: Seed, index: LogIndex, ordinal: u32) -> FetchId {
    let hash = Sha256::new().chain_update(seed.0).chain_update(index.0.to_le_bytes());
    let hash = hash.chain_update(ordinal.to_le_bytes()).finalize();
    FetchId(std::array::from_fn(|i| hash[i]))
}

#[cfg(test)]
#[path = "fetches_tests.rs"]
mod tests;
