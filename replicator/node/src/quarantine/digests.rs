//! Retains digests for comparison with other replicas: the running digests of the last half million entries, the
//! running digests and state hashes of recent checkpoints, and a few pinned digests, such as those at images' indexes.
//!
//! At 150,000 entries per second, the per-entry digests cover 3.5 seconds (seven comparison rounds), and the
//! checkpoints cover 7 minutes.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Mutex, MutexGuard, PoisonError},
};

use replicator_replication::transport::DigestAt;
use replicator_types::{Digest, LogIndex};

/// Number of entries whose running digests are retained (4 MiB).
const ENTRIES: usize = 512 << 10;
/// Number of retained checkpoints (0.6 MiB).
const CHECKPOINTS: usize = 16 << 10;
/// Maximum number of pinned digests. The lowest index is evicted first.
const NOTED: usize = 128;
/// Approximate number of entries, and of checkpoints, that one step of the search for a divergence samples.
const PICKED: usize = 24;

/// The digests kept for comparison. The apply loop adds them batch by batch.
#[derive(Debug, Default)]
pub(crate) struct Digests(Mutex<KeptDigests>);

#[derive(Debug, Default)]
struct KeptDigests {
    /// Generation of the state machine that the digests belong to. Incremented at each replacement.
    machine: u64,
    /// The log index of the first element of `entries`.
    first: LogIndex,
    /// The running digests after the newest entries, without gaps.
    entries: VecDeque<Digest>,
    /// The digests and state hashes of checkpoints, sorted by index.
    checkpoints: VecDeque<DigestAt>,
    noted: BTreeMap<LogIndex, DigestAt>,
}

impl KeptDigests {
    fn last(&self) -> Option<LogIndex> {
        let count = self.entries.len() as u64;
        (count > 0).then(|| LogIndex(self.first.0 + count - 1))
    }

    fn at(&self, index: LogIndex) -> Option<DigestAt> {
        let checkpoint = self.checkpoints.binary_search_by_key(&index, |at| at.index).ok();
        if let Some(at) = checkpoint.map(|place| self.checkpoints[place]) {
            return Some(at);
        }
        let place = index.0.checked_sub(self.first.0).and_then(|place| usize::try_from(place).ok());
        let digest = place.and_then(|place| self.entries.get(place));
        let entry = digest.map(|digest| DigestAt { index, digest: *digest, state: None });
        entry.or_else(|| self.noted.get(&index).copied())
    }
}

impl Digests {
    fn lock(&self) -> MutexGuard<'_, KeptDigests> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the digests of a batch, and of the checkpoints in it.
    pub(crate) fn add(&self, entries: &[(LogIndex, Digest)], checkpoints: &[DigestAt]) {
        let mut kept = self.lock();
        if kept.entries.capacity() < ENTRIES {
            // Allocate once, because each reallocation would copy all digests. The OS commits the pages only when they
            // are used.
            let missing = ENTRIES - kept.entries.len();
            kept.entries.reserve_exact(missing);
        }
        for (index, digest) in entries {
            if kept.last().is_some_and(|last| last.next() != *index) {
                kept.entries.clear();
            }
            if kept.entries.is_empty() {
                kept.first = *index;
            } else if kept.entries.len() >= ENTRIES {
                kept.entries.pop_front();
                kept.first = kept.first.next();
            }
            kept.entries.push_back(*digest);
        }
        let excess = (kept.checkpoints.len() + checkpoints.len()).saturating_sub(CHECKPOINTS);
        let excess = excess.min(kept.checkpoints.len());
        kept.checkpoints.drain(..excess);
        kept.checkpoints.extend(checkpoints);
    }

    /// Discards all digests, because the state machine was replaced. `at` is the new applied index and running digest.
    pub(crate) fn begin(&self, at: Option<(LogIndex, Digest)>) {
        let mut kept = self.lock();
        *kept = KeptDigests { machine: kept.machine + 1, ..KeptDigests::default() };
        if let Some((index, digest)) = at {
            kept.first = index;
            kept.entries.push_back(digest);
        }
    }

    pub(crate) fn machine(&self) -> u64 {
        self.lock().machine
    }

    pub(crate) fn last(&self) -> Option<LogIndex> {
        self.lock().last()
    }

    pub(crate) fn at(&self, index: LogIndex) -> Option<DigestAt> {
        self.lock().at(index)
    }

    /// Returns the known digests at `indexes`. Also pins the digests at `noted`, so that they outlive the normal
    /// retention.
    pub(crate) fn answer(&self, indexes: &[LogIndex], noted: &[LogIndex]) -> Vec<DigestAt> {
        let mut kept = self.lock();
        for index in noted {
            if let Some(at) = kept.at(*index) {
                kept.noted.insert(*index, at);
            }
        }
        while kept.noted.len() > NOTED {
            kept.noted.pop_first();
        }
        indexes.iter().filter_map(|index| kept.at(*index)).collect()
    }

    /// Returns the known digests of the checkpoints from `first` to `last`, and of the entry `last`.
    pub(crate) fn within(&self, first: LogIndex, last: LogIndex) -> Vec<DigestAt> {
        let kept = self.lock();
        let checkpoints = kept.checkpoints.range(kept.checkpoints.partition_point(|at| at.index < first)..);
        checkpoints.take_while(|at| at.index < last).copied().chain(kept.at(last)).collect()
    }

    /// Returns the indexes of the newest `count` checkpoints, newest first.
    pub(crate) fn checkpoints(&self, count: usize) -> Vec<LogIndex> {
        self.lock().checkpoints.iter().rev().take(count).map(|at| at.index).collect()
    }

    /// Returns true if the newest checkpoint has a state hash.
    pub(crate) fn has_states(&self) -> bool {
        self.lock().checkpoints.back().is_some_and(|at| at.state.is_some())
    }

    /// Samples evenly spaced indexes with known digests, strictly between `after` and `before`, in ascending order.
    /// With `states`, samples only checkpoints that have a state hash.
    pub(crate) fn between(&self, after: Option<LogIndex>, before: LogIndex, states: bool) -> Vec<LogIndex> {
        let kept = self.lock();
        let least = after.map_or(0, |after| after.0 + 1);
        let mut picked = Vec::new();
        if !states && let Some(last) = kept.last() {
            let range = least.max(kept.first.0)..before.0.min(last.0 + 1);
            let count = range.end.saturating_sub(range.start);
            let step = count.div_ceil(PICKED as u64).max(1);
            picked.extend(range.clone().step_by(usize::try_from(step).unwrap_or(usize::MAX)).map(LogIndex));
            picked.extend(range.last().map(LogIndex));
        }
        let within = |at: &&DigestAt| at.index.0 >= least && at.index < before && (!states || at.state.is_some());
        let checkpoints: Vec<LogIndex> = kept.checkpoints.iter().filter(within).map(|at| at.index).collect();
        let step = checkpoints.len().div_ceil(PICKED).max(1);
        picked.extend(checkpoints.iter().step_by(step).chain(checkpoints.last()));
        picked.sort_unstable();
        picked.dedup();
        picked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(range: std::ops::Range<u64>) -> Vec<(LogIndex, Digest)> {
        range.map(|index| (LogIndex(index), Digest(1_000 + index))).collect()
    }

    #[test]
    fn newest_digests_are_kept() {
        let digests = Digests::default();
        assert_eq!((digests.last(), digests.at(LogIndex(0))), (None, None));
        digests.add(&run(5..10), &[]);
        assert_eq!(digests.last(), Some(LogIndex(9)));
        assert_eq!(digests.at(LogIndex(4)), None);
        assert_eq!(digests.at(LogIndex(7)).expect("it is kept").digest, Digest(1_007));
        let count = ENTRIES as u64;
        digests.add(&run(10..10 + count), &[]);
        assert_eq!(digests.at(LogIndex(9)), None);
        assert_eq!(digests.at(LogIndex(10)).expect("it is kept").digest, Digest(1_010));
        // After a gap in the entries, earlier digests can't be indexed any more.
        digests.add(&run(2 * count..2 * count + 3), &[]);
        assert_eq!(digests.at(LogIndex(count)), None);
        assert_eq!(digests.at(LogIndex(2 * count + 1)).expect("it is kept").digest, Digest(1_001 + 2 * count));
    }

    #[test]
    fn pinned_digests_are_kept_until_the_machine_is_replaced() {
        let digests = Digests::default();
        digests.add(&run(0..10), &[]);
        assert_eq!(digests.answer(&[LogIndex(3)], &[LogIndex(3), LogIndex(99)]).len(), 1);
        digests.add(&run(10..20 + ENTRIES as u64), &[]);
        assert_eq!(digests.answer(&[LogIndex(2), LogIndex(3)], &[]).len(), 1);
        let machine = digests.machine();
        digests.begin(Some((LogIndex(7), Digest(4))));
        assert_ne!(digests.machine(), machine);
        assert_eq!(digests.answer(&[LogIndex(3), LogIndex(7)], &[]).len(), 1);
        digests.add(&[(LogIndex(8), Digest(5))], &[]);
        assert_eq!(digests.at(LogIndex(7)).expect("where it began").digest, Digest(4));
    }

    #[test]
    fn bisection_reaches_every_index() {
        let digests = Digests::default();
        let checkpoint = |index| DigestAt { index: LogIndex(index), digest: Digest(0), state: Some(Digest(1)) };
        digests.add(&run(100..200_000), &[checkpoint(40), checkpoint(90), checkpoint(150_000)]);
        for wanted in [101, 4_711, 149_999, 150_000, 199_999] {
            let (mut low, mut high) = (None, LogIndex(200_000));
            let mut rounds = 0;
            while low != Some(LogIndex(wanted - 1)) || high != LogIndex(wanted) {
                let picked = digests.between(low, high, false);
                assert!(!picked.is_empty(), "stuck between {low:?} and {high}");
                low = picked.iter().copied().filter(|at| at.0 < wanted).max().or(low);
                high = picked.iter().copied().filter(|at| at.0 >= wanted).min().unwrap_or(high);
                rounds += 1;
                assert!(rounds < 8);
            }
        }
        assert_eq!(digests.between(None, LogIndex(200_000), true), [40, 90, 150_000].map(LogIndex));
    }
}
