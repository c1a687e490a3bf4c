//! Detects commit stalls: the primary appends entries, but commits none, for example because a majority's disks are
//! full. The primary still looks healthy, because its peers acknowledge heartbeats, but no write completes.

use std::{
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::Duration,
};

use replicator_storage::Log;
use replicator_types::LogIndex;
use tokio::time::Instant;

use crate::replica::RunningReplica;

/// Interval for sampling the commit index.
const PERIOD: Duration = Duration::from_millis(500);
/// A stall is reported after this long without a commit, plus the usual commit latency.
const STALLED_AFTER: Duration = Duration::from_secs(5);
/// Round trips needed to commit an entry in a chain of five. Gives a lower bound for the usual commit latency.
const COMMIT_ROUND_TRIPS: u32 = 4;

/// Samples the commit index, to detect that this node is a primary whose entries don't commit.
#[derive(Default)]
pub(crate) struct CommitWatch {
    /// When this process became a running member.
    member_since: OnceLock<Instant>,
    waits: Mutex<CommitWaits>,
}

#[derive(Default)]
struct CommitWaits {
    /// `None` unless this node is the primary and has uncommitted entries.
    current: Option<CommitWait>,
    /// The commit index at the last sample.
    committed: LogIndex,
    /// The last two waits for the commit index to advance. The minimum is the usual latency, which a single outage thus
    /// can't inflate.
    took: [Duration; 2],
}

/// A period in which the primary has uncommitted entries, and the commit index doesn't advance.
#[derive(Clone, Copy)]
struct CommitWait {
    since: Instant,
    /// Index of the last proposed entry when the wait began.
    last: LogIndex,
}

/// An unusually long period without a commit.
pub(crate) struct Stall {
    waited: Duration,
    /// Index of an entry that every healthy member has had time to persist.
    awaited: LogIndex,
}

impl Stall {
    /// Describes the stall, and names the lagging members. `durable` yields the name and last durable index of each
    /// member that counts towards a commit.
    pub(crate) fn describe<'a>(&self, durable: impl Iterator<Item = (&'a str, LogIndex)>, is_chain: bool) -> String {
        let mut lacking: Vec<&str> = durable.filter(|(_, index)| *index < self.awaited).map(|(name, _)| name).collect();
        lacking.sort_unstable();
        let by = match lacking.len() {
            0 => "",
            // A chain's primary gets one acknowledgement for all its successors, so it can't tell which one lags.
            2.. if is_chain => " by at least one of ",
            _ => " by ",
        };
        let (seconds, lacking) = (self.waited.as_secs(), lacking.join(", "));
        format!("no entry has been committed for {seconds} s: new ones aren't stored{by}{lacking}")
    }
}

impl CommitWatch {
    /// Samples the commit index and the end of the log forever.
    pub(crate) async fn run(self: Arc<Self>, running: Arc<RunningReplica>, log: Arc<dyn Log>) {
        let _ = self.member_since.set(Instant::now()); // `run` is called only once.
        loop {
            let last = log.ends().last.map_or(LogIndex(0), |last| last.index);
            // A chain's primary may append an entry to its own log only after its successors, so count sent entries
            // too.
            let link = running.strategy.chain().and_then(|chain| chain.link);
            let last = link.map_or(last, |link| last.max(link.sent));
            let committed = running.strategy.progress().committed.unwrap_or_default();
            self.observe(committed, last, running.is_primary(), Instant::now());
            tokio::time::sleep(PERIOD).await;
        }
    }

    /// Returns how long this node has been a running member.
    pub(crate) fn member_for(&self) -> Duration {
        self.member_since.get().map_or(Duration::ZERO, Instant::elapsed)
    }

    fn observe(&self, committed: LogIndex, last: LogIndex, is_primary: bool, now: Instant) {
        let mut waits = self.waits.lock().unwrap_or_else(PoisonError::into_inner);
        if std::mem::replace(&mut waits.committed, committed) != committed {
            let took = waits.current.take().map_or(Duration::ZERO, |wait| now.saturating_duration_since(wait.since));
            waits.took = [took, waits.took[0]];
        }
        let wait = waits.current.unwrap_or(CommitWait { since: now, last });
        waits.current = (is_primary && committed < last).then_some(wait);
    }

    /// Returns the stall if nothing was committed for `STALLED_AFTER + max(recent commit latency, COMMIT_ROUND_TRIPS *
    /// round_trip)`.
    pub(crate) fn stalled(&self, now: Instant, round_trip: Duration) -> Option<Stall> {
        let waits = self.waits.lock().unwrap_or_else(PoisonError::into_inner);
        let CommitWait { since, last } = waits.current?;
        let usual = waits.took[0].min(waits.took[1]).max(COMMIT_ROUND_TRIPS * round_trip);
        let waited = now.saturating_duration_since(since);
        (waited >= STALLED_AFTER + usual).then_some(Stall { waited, awaited: last })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn primary_is_stalled_while_entries_wait_and_none_is_committed() {
        let (watch, began) = (CommitWatch::default(), Instant::now());
        let at = |seconds| began + Duration::from_secs(seconds);
        let observe = |committed, last, is_primary, seconds| {
            watch.observe(LogIndex(committed), LogIndex(last), is_primary, at(seconds));
            watch.stalled(at(seconds), Duration::ZERO).map(|stall| (stall.awaited.0, stall.waited.as_secs()))
        };
        assert_eq!(observe(7, 7, true, 0), None);
        assert_eq!(observe(7, 9, true, 60), None, "the entries have just arrived");
        assert_eq!(observe(8, 20, true, 64), None);
        assert_eq!(observe(8, 30, true, 68), None, "the last commit was four seconds ago");
        assert_eq!(observe(8, 30, true, 70), Some((20, 6)));
        assert_eq!(observe(30, 30, true, 71), None, "it goes on");
        assert_eq!(observe(30, 31, true, 80), None);
        assert_eq!(observe(30, 31, false, 90), None, "another node is the primary");
        assert_eq!(observe(30, 31, true, 91), None);
    }

    #[test]
    fn commits_that_are_always_slow_or_far_are_no_stall() {
        let (watch, began) = (CommitWatch::default(), Instant::now());
        let at = |seconds| began + Duration::from_secs(seconds);
        let is_stalled = |seconds, ms| watch.stalled(at(seconds), Duration::from_millis(ms)).is_some();
        watch.observe(LogIndex(1), LogIndex(9), true, at(0));
        assert_eq!([is_stalled(7, 0), is_stalled(7, 800)], [true, false]);
        watch.observe(LogIndex(2), LogIndex(9), true, at(8));
        assert!(is_stalled(15, 0), "one slow commit may have been an outage");
        watch.observe(LogIndex(3), LogIndex(9), true, at(16));
        assert_eq!([is_stalled(24, 0), is_stalled(30, 0)], [false, true]);
    }

    #[test]
    fn stall_names_every_member_that_lacks_an_awaited_entry() {
        let stall = Stall { waited: STALLED_AFTER, awaited: LogIndex(9) };
        let told = |durable: [u64; 3], is_chain| {
            stall.describe(["n3", "n1", "n2"].into_iter().zip(durable.map(LogIndex)), is_chain)
        };
        assert!(told([8, 7, 7], false).ends_with("stored by n1, n2, n3"));
        assert!(told([7, 9, 7], false).ends_with("stored by n2, n3"));
        assert!(told([7, 9, 7], true).ends_with("stored by at least one of n2, n3"));
    }
}
