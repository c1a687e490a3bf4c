//! The session table, which deduplicates client requests: each request executes at most once, and every retry gets the
//! same outcome (safety rules 13 and 14).
//!
//! ```text
//!   sequence   1 ... floor-1 | floor ............ last | last+1      | last+2 ...
//!   result     STALE         | the stored outcome,     | executes,   | GAP
//!                            | or REUSED               | WINDOW_FULL |
//! ```
//!
//! An executed or duplicate request raises `floor` to `min(acked_below, last + 1)`, and restarts the session's time to
//! live. A rejected request changes nothing, except with `RepliesFull`, which is detected only after admission.
//!
//! A session's window is full at `session_window` stored outcomes, or at `output_bytes` of stored replies. So one
//! session can't exhaust the memory of all replicas.
//!
//! The table is split into copy-on-write shards, which makes snapshots for images cheap.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    hash::{BuildHasherDefault, Hasher},
    ops::{Add, Sub},
    sync::Arc,
};

use bytes::Bytes;
use replicator_module::{
    limits::Limits,
    outcome::{Outcome, RequestRefusal, RequestResult},
    rules::Rules,
};
use replicator_types::{Digest, LogIndex, Position, Sequence, SessionId, is_planted};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64, xxh3_128};

mod encoding;

/// Bytes counted per stored outcome on top of its reply: its queue slot, the queue's spare capacity, and the reply's
/// allocations.
const OUTCOME_OVERHEAD_BYTES: u64 = 256;

/// Per-session allowance of reply bytes, available even when the budget for all sessions is exhausted. It keeps a
/// client that doesn't acknowledge long replies from locking out other clients.
pub(crate) const OWN_REPLY_BYTES: u64 = 4 << 10;

/// Sentinel `request_hash` of a stored outcome whose result was erased.
const ERASED: u128 = 0;

/// Size of the stored outcomes of one session, or the sum over several sessions.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct StoredSize {
    /// Total size of the replies and trap messages.
    result_bytes: u64,
    outcomes: u64,
}

impl StoredSize {
    /// Returns the bytes that count against the `kept_reply_bytes` limit at feature `level`.
    #[inline]
    pub(crate) const fn counted_bytes(self, level: u8) -> u64 {
        self.result_bytes + if Rules::at(level).counts_overhead { self.outcomes * OUTCOME_OVERHEAD_BYTES } else { 0 }
    }
}

impl Add for StoredSize {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { result_bytes: self.result_bytes + other.result_bytes, outcomes: self.outcomes + other.outcomes }
    }
}

impl Sub for StoredSize {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { result_bytes: self.result_bytes - other.result_bytes, outcomes: self.outcomes - other.outcomes }
    }
}

/// The outcome of an executed request. `request_hash` tells a retry from a different request with the same sequence
/// number.
#[derive(Debug, Clone)]
struct StoredOutcome {
    request_hash: u128,
    result: RequestResult,
    position: Position,
    digest: Digest,
}

#[derive(Debug, Clone)]
pub(crate) struct Session {
    ttl_us: u64,
    /// Expiry time, on the session clock.
    deadline_us: u64,
    /// Sequence number of the first element of `outcomes`. All lower numbers are acknowledged. At least 1.
    floor: u64,
    /// The outcomes from `floor` to the last executed request, without gaps. Invariant: at most `session_window`.
    outcomes: VecDeque<StoredOutcome>,
    /// Total size of the replies and trap messages in `outcomes`.
    result_bytes: u64,
    /// True if a node reuses this session for many callers. The module sees their requests as sessionless.
    pub(crate) is_shared: bool,
}

/// Flag bit for a shared session, stored in the outcome count in hashes and images.
const SHARED: u32 = 1 << 31;

impl Session {
    /// Returns the number of stored outcomes, plus [`SHARED`] if the session is shared.
    fn count(&self) -> u32 {
        let count = u32::try_from(self.outcomes.len()).expect("a window has 2^16 outcomes at most");
        if self.is_shared { SHARED + count } else { count }
    }

    #[inline]
    pub(crate) fn stored(&self) -> StoredSize {
        StoredSize { result_bytes: self.result_bytes, outcomes: self.outcomes.len() as u64 }
    }

    /// Returns the last executed sequence number. 0 if there is none.
    fn last(&self) -> u64 {
        self.floor - 1 + self.outcomes.len() as u64
    }

    /// Checks a request against the session's sequence numbers and window. Unless the request is rejected, drops the
    /// acknowledged outcomes and restarts the time to live.
    ///
    /// Returns `Ok` with the request's hash if the caller must execute the request and then call [`Session::store`].
    /// Returns `Err` with a duplicate's stored outcome, or with a rejection.
    #[inline]
    pub(crate) fn admit(
        &mut self,
        sequence: Sequence,
        acked_below: Sequence,
        request: &[u8],
        clock_us: u64,
        limits: &Limits,
    ) -> Result<u128, Outcome> {
        let last = self.last();
        let floor = acked_below.0.min(last + 1).max(self.floor);
        if sequence.0 > last + 1 {
            return Err(Outcome::Refused(RequestRefusal::Gap { last: Sequence(last) }));
        }
        if sequence.0 < floor {
            return Err(Outcome::Refused(RequestRefusal::Stale { last: Sequence(last) }));
        }
        let hash = xxh3_128(request);
        if sequence.0 <= last && !is_planted("repeated-request") {
            let stored = &self.outcomes[(sequence.0 - self.floor) as usize];
            // The request was executed, but its result was erased. `SessionExpired` tells the client that the outcome
            // is unknown. After any other rejection, it might resend the request under a new sequence number.
            if stored.request_hash == ERASED {
                return Err(Outcome::Refused(RequestRefusal::SessionExpired));
            }
            if stored.request_hash != hash {
                return Err(Outcome::Refused(RequestRefusal::Reused { last: Sequence(last) }));
            }
            let StoredOutcome { result, position, digest, .. } = stored;
            let outcome = Outcome::Executed { result: result.clone(), position: *position, digest: *digest };
            self.acknowledge_up_to(floor, clock_us);
            return Err(outcome);
        }
        if request.len() as u64 > limits.request_bytes.into() {
            let (bytes, max) = (request.len() as u64, limits.request_bytes.into());
            return Err(Outcome::Refused(RequestRefusal::TooLarge { bytes, max }));
        }
        let dropped = (floor - self.floor) as usize;
        let dropped_bytes: u64 = self.outcomes.iter().take(dropped).map(|stored| stored.result.bytes() as u64).sum();
        let full = self.outcomes.len() - dropped >= limits.session_window as usize
            || self.result_bytes - dropped_bytes >= limits.output_bytes.into();
        if full {
            return Err(Outcome::Refused(RequestRefusal::WindowFull { last: Sequence(last) }));
        }
        self.acknowledge_up_to(floor, clock_us);
        Ok(hash)
    }

    fn acknowledge_up_to(&mut self, floor: u64, clock_us: u64) {
        while self.floor < floor {
            let dropped = self.outcomes.pop_front().expect("the floor rises to last + 1 at most");
            self.result_bytes -= dropped.result.bytes() as u64;
            self.floor += 1;
        }
        // Release spare capacity, which no limit would count after a full window has drained.
        let needed = self.outcomes.len() + 1;
        if self.outcomes.capacity() > 3 * needed {
            self.outcomes.shrink_to(2 * needed);
        }
        self.extend_deadline(clock_us);
    }

    /// Stores the outcome of the request just admitted, under sequence number `last + 1`.
    #[inline]
    pub(crate) fn store(&mut self, request_hash: u128, result: RequestResult, position: Position, digest: Digest) {
        self.result_bytes += result.bytes() as u64;
        if self.outcomes.is_empty() {
            self.outcomes.reserve_exact(1); // `push_back` would reserve four, and most clients need only one.
        }
        self.outcomes.push_back(StoredOutcome { request_hash, result, position, digest });
    }

    pub(crate) fn extend_deadline(&mut self, clock_us: u64) {
        self.deadline_us = clock_us.saturating_add(self.ttl_us);
    }
}

/// Idle time (30 minutes) after which a session counts as abandoned, even if its time to live is longer. Active clients
/// send a keep-alive at least every ten minutes.
const ABANDONED_AFTER_US: u64 = 1_800_000_000;

type Table = HashMap<SessionId, Session, BuildHasherDefault<IdHasher>>;

/// Number of copy-on-write shards in the session table. More shards shorten the pause for copying one while a snapshot
/// exists. But with about one session per shard, the shards would use more CPU cache than the sessions.
const TABLE_PARTS: usize = 1 << 8;

/// All open sessions. A clone is a copy-on-write snapshot, and costs one pointer per shard.
///
/// Hash table order is arbitrary, so order-dependent code must sort by id to stay deterministic.
#[derive(Debug, Clone)]
pub(crate) struct Sessions {
    parts: Vec<Arc<Table>>,
    len: usize,
    /// Sum of [`Session::stored`] over all sessions. Code that changes a session's outcomes must update it.
    pub(crate) stored: StoredSize,
}

impl Default for Sessions {
    fn default() -> Self {
        Self { parts: vec![Arc::default(); TABLE_PARTS], len: 0, stored: StoredSize::default() }
    }
}

impl Sessions {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn contains(&self, id: &SessionId) -> bool {
        self.parts[part_of(id)].contains_key(id)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, id: &SessionId) -> Option<&mut Session> {
        self.part_mut(id).get_mut(id)
    }

    /// Returns a session together with the table's `stored` total, which the caller must update if it changes the
    /// session's outcomes.
    #[inline]
    pub(crate) fn get_mut_with_sum(&mut self, id: &SessionId) -> Option<(&mut Session, &mut StoredSize)> {
        let part = Arc::make_mut(&mut self.parts[part_of(id)]);
        Some((part.get_mut(id)?, &mut self.stored))
    }

    #[inline]
    fn part_mut(&mut self, id: &SessionId) -> &mut Table {
        Arc::make_mut(&mut self.parts[part_of(id)])
    }

    /// Opens a session. The caller has checked that the id is unused.
    pub(crate) fn open(&mut self, id: SessionId, ttl_us: u64, clock_us: u64) {
        let deadline_us = clock_us.saturating_add(ttl_us);
        let session =
            Session { ttl_us, deadline_us, floor: 1, outcomes: VecDeque::new(), result_bytes: 0, is_shared: false };
        self.insert(id, session);
    }

    pub(crate) fn insert(&mut self, id: SessionId, session: Session) {
        self.stored = self.stored + session.stored();
        let before = self.part_mut(&id).insert(id, session);
        assert!(before.is_none(), "session {id} was opened twice");
        self.len += 1;
    }

    pub(crate) fn close(&mut self, id: &SessionId) -> Option<Session> {
        let closed = self.part_mut(id).remove(id)?;
        self.len -= 1;
        self.stored = self.stored - closed.stored();
        Some(closed)
    }

    /// Raises every session's time to live to at least `ttl_us`, and its deadline to at least `clock_us + ttl_us`.
    pub(crate) fn extend_deadlines(&mut self, ttl_us: u64, clock_us: u64) {
        let deadline_us = clock_us.saturating_add(ttl_us);
        for session in self.parts.iter_mut().flat_map(|part| Arc::make_mut(part).values_mut()) {
            session.ttl_us = session.ttl_us.max(ttl_us);
            session.deadline_us = session.deadline_us.max(deadline_us);
        }
    }

    /// Erases the stored results of entries before `index`. The slots stay, so a retry isn't executed again.
    pub(crate) fn erase_results(&mut self, index: LogIndex) {
        for session in self.parts.iter_mut().flat_map(|part| Arc::make_mut(part).values_mut()) {
            for stored in session.outcomes.iter_mut().take_while(|stored| stored.position.index < index) {
                let bytes = std::mem::replace(&mut stored.result, RequestResult::Reply(Bytes::new())).bytes() as u64;
                stored.request_hash = ERASED;
                session.result_bytes -= bytes;
                self.stored.result_bytes -= bytes;
            }
        }
    }

    /// Returns the largest outcome count of any session, and the largest total of reply bytes of any session.
    pub(crate) fn fullest(&self) -> (u64, u64) {
        let held = self.iter().map(|(_, session)| (session.outcomes.len() as u64, session.result_bytes));
        held.fold((0, 0), |most, held| (most.0.max(held.0), most.1.max(held.1)))
    }

    fn iter(&self) -> impl Iterator<Item = (&SessionId, &Session)> {
        self.parts.iter().flat_map(|part| part.iter())
    }

    fn sorted(&self) -> Vec<(&SessionId, &Session)> {
        let mut sorted: Vec<_> = self.iter().collect();
        sorted.sort_unstable_by_key(|(id, _)| **id);
        sorted
    }

    /// Returns the expired sessions, ordered by id.
    pub(crate) fn expired(&self, clock_us: u64) -> Vec<SessionId> {
        self.find_ids(|session| session.deadline_us <= clock_us)
    }

    /// Returns up to `max` sessions that have been idle for `min(ABANDONED_AFTER_US, 2/3 * ttl)`, least recently used
    /// first. An active client sends at least three keep-alives per time to live.
    pub(crate) fn find_abandoned(&self, clock_us: u64, max: usize) -> Vec<SessionId> {
        let used = |(id, session): (&SessionId, &Session)| {
            let used_us = session.deadline_us.saturating_sub(session.ttl_us);
            let idle_us = clock_us.saturating_sub(used_us);
            (idle_us >= ABANDONED_AFTER_US.min(session.ttl_us / 3 * 2)).then_some((used_us, *id))
        };
        let mut abandoned: Vec<(u64, SessionId)> = self.iter().filter_map(used).collect();
        abandoned.sort_unstable();
        abandoned.into_iter().take(max).map(|(_, id)| id).collect()
    }

    /// Returns the shared sessions that store more than [`OWN_REPLY_BYTES`], ordered by id.
    pub(crate) fn find_shared_with_long_replies(&self) -> Vec<SessionId> {
        self.find_ids(|session| session.is_shared && session.result_bytes > OWN_REPLY_BYTES)
    }

    fn find_ids(&self, is_wanted: impl Fn(&Session) -> bool) -> Vec<SessionId> {
        let mut ids: Vec<SessionId> =
            self.iter().filter(|(_, session)| is_wanted(session)).map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids
    }

    pub(crate) fn ids(&self) -> Vec<SessionId> {
        self.sorted().into_iter().map(|(id, _)| *id).collect()
    }

    /// Returns a cheap, order-independent hash of the table for checkpoints. Covers each session's counters and its
    /// last outcome, whose running digest depends on all earlier results. Takes 30 ns per session.
    pub(crate) fn fingerprint(&self) -> u64 {
        let each = self.iter().map(|(id, session)| {
            let last = session.outcomes.back().map(|last| (last.request_hash, last.position.index.0, last.digest.0));
            let (request_hash, index, digest) = last.unwrap_or_default();
            let mut bytes = [0; 88];
            bytes[..16].copy_from_slice(&id.0);
            bytes[16..32].copy_from_slice(&request_hash.to_le_bytes());
            let Session { ttl_us, deadline_us, floor, result_bytes, .. } = session;
            let numbers = [*ttl_us, *deadline_us, *floor, session.count().into(), *result_bytes, index, digest];
            for (place, number) in bytes[32..].as_chunks_mut::<8>().0.iter_mut().zip(numbers) {
                place.copy_from_slice(&number.to_le_bytes());
            }
            xxh3_64(&bytes)
        });
        each.fold(0, u64::wrapping_add)
    }

    /// Hashes all sessions and all their stored outcomes, in id order.
    pub(crate) fn hash(&self) -> u64 {
        let mut hasher = Xxh3Default::new();
        for (id, session) in self.sorted() {
            hasher.update(&id.0);
            session.hash_into(&mut hasher);
        }
        hasher.digest()
    }

    pub(crate) fn hashes(&self) -> BTreeMap<SessionId, u64> {
        let hash = |(id, session): (&SessionId, &Session)| {
            let mut hasher = Xxh3Default::new();
            session.hash_into(&mut hasher);
            (*id, hasher.digest())
        };
        self.iter().map(hash).collect()
    }
}

impl Session {
    fn hash_into(&self, hasher: &mut Xxh3Default) {
        let Self { ttl_us, deadline_us, floor, outcomes, result_bytes, is_shared: _ } = self;
        for number in [*ttl_us, *deadline_us, *floor, self.count().into(), *result_bytes] {
            hasher.update(&number.to_le_bytes());
        }
        for StoredOutcome { request_hash, result, position, digest } in outcomes {
            hasher.update(&request_hash.to_le_bytes());
            let (tag, bytes) = match result {
                RequestResult::Reply(reply) => (0, &reply[..]),
                RequestResult::Trap(trap) => (1 + trap.kind as u64, trap.message.as_bytes()),
            };
            for number in [tag, bytes.len() as u64, position.epoch.0, position.index.0, digest.0] {
                hasher.update(&number.to_le_bytes());
            }
            hasher.update(bytes);
        }
    }
}

/// Returns the shard index for `id`, taken from the id's pseudorandom bytes.
#[inline]
fn part_of(id: &SessionId) -> usize {
    usize::from(u16::from_le_bytes([id.0[12], id.0[13]])) % TABLE_PARTS
}

/// Uses the last 8 bytes of a session id as its hash. They derive from the proposer's random seed, so clients can't
/// choose colliding ids.
#[derive(Debug, Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        if let Some(last) = bytes.last_chunk() {
            self.0 = u64::from_le_bytes(*last);
        }
    }

    /// Hashing a `[u8; 16]` also writes its length, which is constant, so ignore it.
    #[inline]
    fn write_usize(&mut self, _: usize) {}

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
#[path = "sessions_tests.rs"]
mod tests;
