//! Pending fetches: HTTP requests that the cluster makes for the module, and whose responses aren't logged yet.
//!
//! They are replicated state: they survive failovers, restarts and module swaps, and are rolled back with the call that
//! started them. The primary sends the requests, and proposes each response as a log entry
//! ([`Command::AnswerFetch`](crate::Command)). So every replica sees the same response, and replaying the log needs no
//! network. Requests and responses are opaque to the state machine.

use bytes::Bytes;
use replicator_runtime::{Context, NewFetch, fetch_cost};
use replicator_types::{FetchId, LogIndex, Seed};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use xxhash_rust::xxh3::xxh3_64;

use crate::shared_map::SharedMap;

mod encoding;

/// Records whether a fetch may have been sent. The primary logs a send only for at-most-once fetches.
///
/// Bit 0 is the "sent" flag. The other bits are a random nonce, so that a delayed duplicate of a
/// [`Command::MarkFetch`](crate::Command) fails its compare-and-swap.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchMark(u64);

impl FetchMark {
    /// Mark of a fetch that was pending at a recovery or restore. It counts as sent.
    const RECOVERED: Self = Self::new(true, 0);
    /// Mark of a fetch that started while sending was suspended. It is logged just before sending resumes.
    pub const HELD: Self = Self::new(false, 1);

    /// True if the fetch was pending at a recovery or restore, or started while sending was suspended afterwards.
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

/// An HTTP request of the module whose response isn't logged yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingFetch {
    /// Log index of the entry that started the fetch.
    pub index: LogIndex,
    /// Zero-based position among the fetches of that entry.
    pub ordinal: u32,
    /// Log time at which the fetch started, in microseconds since 1970.
    pub began_us: i64,
    /// The HTTP request, in the format of `docs/reference/guest-abi.md`. Not validated by the state machine.
    pub request: Bytes,
    pub mark: FetchMark,
    /// The module's own id for the fetch, which is passed back with the response.
    pub(crate) token: [u8; 16],
}

impl PendingFetch {
    /// Returns the first 8 bytes of the module's token. In a typed service, this is the id of the timer that receives
    /// the response.
    #[must_use]
    pub const fn timer_id(&self) -> u64 {
        u128::from_le_bytes(self.token) as u64
    }

    fn cost(&self) -> u64 {
        fetch_cost(&self.request)
    }

    /// Returns this fetch's term in the table's fingerprint sum.
    fn fingerprint(&self, id: &FetchId) -> u64 {
        let mut bytes = Vec::with_capacity(64 + self.request.len());
        self.encode(id, &mut bytes);
        xxh3_64(&bytes)
    }
}

/// All pending fetches, ordered by id. A clone is an O(1) copy-on-write snapshot.
#[derive(Debug, Clone, Default)]
pub struct PendingFetches {
    table: SharedMap<FetchId, PendingFetch>,
    len: usize,
    /// Sum of [`fetch_cost`] over all fetches, which counts against the `kept_reply_bytes` limit.
    bytes: u64,
    /// Wrapping sum of the fingerprints of all fetches, maintained incrementally.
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

    /// Registers `fetch` as fetch number `ordinal` of the log entry in `context`, and returns its id.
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

    /// Compare-and-swap on a fetch's mark. Returns true if the fetch is pending and now has the mark `to`.
    pub(crate) fn mark(&mut self, id: &FetchId, from: FetchMark, to: FetchMark) -> bool {
        let Some(fetch) = self.end(id) else { return false };
        let mark = if fetch.mark == from { to } else { fetch.mark };
        self.insert(*id, PendingFetch { mark, ..fetch });
        mark == to
    }

    /// Marks all fetches as possibly sent. Called at a recovery, which may have lost the entries that marked them.
    pub(crate) fn mark_all_sent(&mut self) {
        for (id, fetch) in std::mem::take(self).iter() {
            self.insert(*id, PendingFetch { mark: FetchMark::RECOVERED, ..fetch.clone() });
        }
    }

    /// Moves every start time back by `by_us`, so that rewinding log time doesn't change any fetch's age.
    pub(crate) fn set_back(&mut self, by_us: u64) {
        for (id, fetch) in std::mem::take(self).iter() {
            self.insert(*id, PendingFetch { began_us: fetch.began_us.saturating_sub_unsigned(by_us), ..fetch.clone() });
        }
    }

    /// Returns a hash of the table in O(1), or `None` if the table is empty.
    pub(crate) fn fingerprint(&self) -> Option<u64> {
        (self.len > 0).then_some(self.fingerprint)
    }

    /// Recomputes [`Self::fingerprint`] by scanning the table.
    pub(crate) fn hash(&self) -> Option<u64> {
        self.iter().map(|(id, fetch)| fetch.fingerprint(id)).reduce(u64::wrapping_add)
    }
}

/// Derives a fetch id from the entry's seed, its log index and `ordinal`. Uses a cryptographic hash, because external
/// servers see the id and must not learn the seed of the module's random numbers.
fn fetch_id(seed: Seed, index: LogIndex, ordinal: u32) -> FetchId {
    let hash = Sha256::new().chain_update(seed.0).chain_update(index.0.to_le_bytes());
    let hash = hash.chain_update(ordinal.to_le_bytes()).finalize();
    FetchId(std::array::from_fn(|i| hash[i]))
}

#[cfg(test)]
#[path = "fetches_tests.rs"]
mod tests;
