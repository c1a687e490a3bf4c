//! Retains the latest pushes (messages from the module to subscribers), so that a subscriber can resume after a
//! disconnect (safety rule 23).
//!
//! Retention depends only on the log, so a cursor is valid at any replica. At the size limit the oldest pushes are
//! evicted, and cursors before an evicted push expire.
//!
//! The pushes are stored in copy-on-write chunks, so a snapshot for an image costs one pointer per chunk. While a
//! snapshot exists, only the last chunk is ever copied, and only once.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use replicator_module::{outcome::Push, parts::StatePart, rules::Rules};
use replicator_runtime::PUSH_OVERHEAD_BYTES;
use replicator_types::LogIndex;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3Default;

mod encoding;

/// Maximum number of pushes in a chunk.
const CHUNK_PUSHES: usize = 512;
/// Size at which a chunk is full. Each push counts with its payload and [`PUSH_OVERHEAD_BYTES`].
const CHUNK_BYTES: u64 = 64 << 10;

/// The position of a push: its log entry, and its ordinal within that entry.
///
/// A subscriber passes the cursor of its last received push to [`crate::Machine::pushes_after`]. The default cursor
/// precedes all pushes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct PushCursor {
    /// Log index of the entry that caused the push.
    pub index: LogIndex,
    /// Index of the push within the entry, starting from 0.
    pub ordinal: u32,
}

impl PushCursor {
    /// Returns the cursor after all pushes of the entry at `index`, which is where a new subscriber starts.
    #[must_use]
    pub const fn end_of(index: LogIndex) -> Self {
        Self { index, ordinal: u32::MAX }
    }
}

/// A push with its position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetainedPush {
    pub cursor: PushCursor,
    pub push: Push,
}

/// Error: some pushes after a subscriber's cursor were evicted. The subscriber must re-read the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("pushes after the cursor are no longer kept, up to entry {} push {}; read the state anew", trimmed.index, trimmed.ordinal)]
pub struct CursorExpired {
    /// The last evicted push. Cursors at or after it are valid.
    pub trimmed: PushCursor,
}

/// The retained pushes, oldest first. Invariant: `bytes` is their total size, and at most `bytes_max`.
///
/// A clone is a snapshot for another thread.
#[derive(Debug, Clone)]
pub(crate) struct RetainedPushes {
    /// The pushes in chunks, oldest first. Invariant: no chunk is empty.
    chunks: VecDeque<Arc<Vec<RetainedPush>>>,
    /// Total size of the pushes in the last chunk.
    newest_bytes: u64,
    /// Number of evicted pushes at the front of the first chunk. Their payloads may already be freed. Invariant: less
    /// than that chunk's length, or 0 if there are no chunks.
    dropped: usize,
    len: usize,
    bytes: u64,
    bytes_max: u64,
    /// Cursor of the last evicted push, if any.
    pub(crate) trimmed: Option<PushCursor>,
}

impl RetainedPushes {
    pub(crate) const fn new(bytes_max: u64) -> Self {
        Self { chunks: VecDeque::new(), newest_bytes: 0, dropped: 0, len: 0, bytes: 0, bytes_max, trimmed: None }
    }

    /// Appends the pushes of the entry at `index`, then evicts down to the size limit. Skips [`StatePart`] reports if
    /// the feature `level` supports them.
    #[inline]
    pub(crate) fn keep(&mut self, index: LogIndex, pushes: &[Push], level: u8) {
        let is_retained = |push| !Rules::at(level).knows_parts || StatePart::named_by(push).is_none();
        for (ordinal, push) in (0u32..).zip(pushes).filter(|(_, push)| is_retained(*push)) {
            self.add(RetainedPush { cursor: PushCursor { index, ordinal }, push: push.clone() });
        }
        self.limit_to(self.bytes_max);
    }

    /// Sets the size limit, and evicts the oldest pushes until the rest fit.
    pub(crate) fn limit_to(&mut self, bytes_max: u64) {
        self.bytes_max = bytes_max;
        while self.bytes > self.bytes_max {
            self.drop_oldest();
        }
    }

    /// Evicts the pushes of entries before `index`.
    pub(crate) fn drop_before(&mut self, index: LogIndex) {
        while self.iter().next().is_some_and(|oldest| oldest.cursor.index < index) {
            self.drop_oldest();
        }
    }

    /// Returns the total size of the retained pushes, including [`PUSH_OVERHEAD_BYTES`] for each.
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the size of the longest payload.
    pub(crate) fn longest(&self) -> u64 {
        self.iter().map(|kept| kept.push.payload.len() as u64).max().unwrap_or(0)
    }

    pub(crate) fn add(&mut self, push: RetainedPush) {
        let cost = cost(&push.push.payload);
        self.len += 1;
        self.bytes += cost;
        match self.chunks.back_mut() {
            Some(newest) if newest.len() < CHUNK_PUSHES && self.newest_bytes < CHUNK_BYTES => {
                Arc::make_mut(newest).push(push);
                self.newest_bytes += cost;
            }
            full => {
                // Preallocate for as many pushes as the previous chunk holds.
                let mut next = Vec::with_capacity(full.map_or(1, |full| full.len()));
                next.push(push);
                self.chunks.push_back(Arc::new(next));
                self.newest_bytes = cost;
            }
        }
    }

    fn drop_oldest(&mut self) {
        let oldest = self.chunks.front_mut().expect("what has bytes has a chunk");
        // Free the payload now unless a snapshot shares the chunk. Allocators are fastest when allocations and frees
        // alternate.
        let payload = Arc::get_mut(oldest).map(|own| std::mem::take(&mut own[self.dropped].push.payload));
        let RetainedPush { cursor, push } = &oldest[self.dropped];
        self.bytes -= cost(payload.as_ref().unwrap_or(&push.payload));
        self.trimmed = Some(*cursor);
        self.len -= 1;
        self.dropped += 1;
        if self.dropped == oldest.len() {
            self.dropped = 0;
            self.chunks.pop_front();
        }
    }

    fn iter(&self) -> impl Iterator<Item = &RetainedPush> {
        self.chunks.iter().flat_map(|chunk| chunk.iter()).skip(self.dropped)
    }

    pub(crate) fn after(&self, after: PushCursor, max: usize) -> Result<Vec<RetainedPush>, CursorExpired> {
        if let Some(trimmed) = self.trimmed.filter(|&trimmed| after < trimmed) {
            return Err(CursorExpired { trimmed });
        }
        // Binary search for the first chunk that ends after the cursor. Evicted pushes in the first chunk are at or
        // before any valid cursor, so they are skipped too.
        let is_past = |push: &RetainedPush| push.cursor <= after;
        let first = self.chunks.partition_point(|chunk| chunk.last().is_none_or(is_past));
        let pushes = self.chunks.range(first..).flat_map(|chunk| chunk.iter());
        Ok(pushes.skip_while(|push| is_past(push)).take(max).cloned().collect())
    }

    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// Returns a cheap summary of which pushes are retained, for checkpoints. The running digest already covers their
    /// contents.
    pub(crate) fn fingerprint(&self) -> [u64; 4] {
        let trimmed = self.trimmed.unwrap_or_default();
        [self.len as u64, self.bytes, trimmed.index.0, trimmed.ordinal.into()]
    }

    pub(crate) fn hash(&self) -> u64 {
        let mut hasher = Xxh3Default::new();
        let trimmed = self.trimmed.unwrap_or_default();
        for number in
            [self.len as u64, self.bytes, u64::from(self.trimmed.is_some()), trimmed.index.0, trimmed.ordinal.into()]
        {
            hasher.update(&number.to_le_bytes());
        }
        for RetainedPush { cursor, push } in self.iter() {
            hasher.update(&cursor.index.0.to_le_bytes());
            hasher.update(&cursor.ordinal.to_le_bytes());
            hasher.update(&push.to);
            hasher.update(&(push.payload.len() as u64).to_le_bytes());
            hasher.update(&push.payload);
        }
        hasher.digest()
    }
}

fn cost(payload: &Bytes) -> u64 {
    payload.len() as u64 + PUSH_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARTS_LEVEL: u8 = 5;

    fn push(text: &'static str) -> Push {
        Push { to: [7; 16], payload: Bytes::from_static(text.as_bytes()) }
    }

    fn cursor(index: u64, ordinal: u32) -> PushCursor {
        PushCursor { index: LogIndex(index), ordinal }
    }

    #[test]
    fn cursor_resumes_within_an_entry() {
        let mut kept = RetainedPushes::new(1 << 20);
        kept.keep(LogIndex(3), &[push("a"), push("b")], PARTS_LEVEL);
        kept.keep(LogIndex(5), &[push("c")], PARTS_LEVEL);
        let texts = |after, max| -> Vec<Bytes> {
            kept.after(after, max).unwrap().into_iter().map(|kept| kept.push.payload).collect()
        };
        assert_eq!(texts(PushCursor::default(), 9), ["a", "b", "c"]);
        assert_eq!(texts(cursor(3, 0), 9), ["b", "c"]);
        assert_eq!(texts(cursor(3, 0), 1), ["b"]);
        assert_eq!(texts(PushCursor::end_of(LogIndex(3)), 9), ["c"]);
        assert!(texts(cursor(5, 0), 9).is_empty());
    }

    #[test]
    fn names_of_parts_are_retained_only_while_older_programs_retain_them() {
        let pushes = [Push { to: *b"rsm-part12345678", payload: Bytes::new() }, push("a")];
        let cursors = |level| -> Vec<PushCursor> {
            let mut kept = RetainedPushes::new(1 << 20);
            kept.keep(LogIndex(3), &pushes, level);
            kept.iter().map(|kept| kept.cursor).collect()
        };
        assert_eq!(cursors(PARTS_LEVEL - 1), [cursor(3, 0), cursor(3, 1)]);
        assert_eq!(cursors(PARTS_LEVEL), [cursor(3, 1)]);
    }

    #[test]
    fn chunk_size_does_not_affect_results() {
        let (mut kept, mut plain) = (RetainedPushes::new(1_000 * (PUSH_OVERHEAD_BYTES + 133)), VecDeque::new());
        for index in 1..3_000 {
            let payload = vec![index as u8; [500, 0, 30, 0][index as usize % 4]];
            let pushes = vec![Push { to: [7; 16], payload: payload.into() }; 1 + index as usize % 3];
            kept.keep(LogIndex(index), &pushes, PARTS_LEVEL);
            plain.extend(
                (0u32..).zip(pushes).map(|(ordinal, push)| RetainedPush { cursor: cursor(index, ordinal), push }),
            );
            while plain.len() > kept.len {
                let trimmed = plain.pop_front().map(|oldest| oldest.cursor);
                assert_eq!(
                    kept.trimmed.filter(|_| plain.len() == kept.len),
                    trimmed.filter(|_| plain.len() == kept.len)
                );
            }
            assert_eq!(kept.bytes, plain.iter().map(|kept| cost(&kept.push.payload)).sum::<u64>());
            assert!(kept.bytes <= kept.bytes_max && kept.iter().eq(&plain));
            let at = (index as usize * 31) % plain.len();
            let expected: Vec<_> = plain.iter().skip(at + 1).take(7).cloned().collect();
            assert_eq!(kept.after(plain[at].cursor, 7).unwrap(), expected);
        }
        assert!(kept.chunks.len() > 1, "there were some");
    }

    #[test]
    fn cursor_before_the_trimmed_pushes_has_expired() {
        let mut kept = RetainedPushes::new(2 * (PUSH_OVERHEAD_BYTES + 1));
        kept.keep(LogIndex(1), &[push("a"), push("b"), push("c")], PARTS_LEVEL);
        assert_eq!(kept.after(PushCursor::default(), 9), Err(CursorExpired { trimmed: cursor(1, 0) }));
        assert_eq!(kept.after(cursor(1, 0), 9).unwrap().len(), 2);
        kept.keep(LogIndex(2), &[push("too long to be kept at all: dropped at once, with all before it, and then some more, so that it is more than two")], PARTS_LEVEL);
        assert_eq!(kept.after(cursor(1, 2), 9), Err(CursorExpired { trimmed: cursor(2, 0) }));
        assert!(kept.after(cursor(2, 0), 9).unwrap().is_empty());
    }
}
