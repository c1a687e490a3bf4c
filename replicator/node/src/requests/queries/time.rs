//! Keeps the time of queries recent, although an idle cluster writes no entries.
//!
//! A query runs at the log's time, so all replicas give the same answer, and no later request has an earlier time. If
//! that time is old, the apply loop also evaluates the query at the present time. Mostly the answers are equal, and
//! nothing is written. Otherwise this node logs an entry that only advances the time, and evaluates the query again.
//! That works for every module, and at every feature level.
//!
//! Without a quorum, or with a full disk, the entry isn't applied. Queries then get the time from this node alone.

use std::{
    sync::atomic::{AtomicI64, Ordering},
    time::{Duration, Instant},
};

use replicator_machine::Command;
use replicator_types::SessionId;
use tokio::{sync::Mutex, time::timeout_at};

use crate::{
    apply::{EntryKind, QueryTime},
    error::NodeError,
    requests::Reads,
};

/// A time is old beyond this age. It is above the default period of ticks, so that these need no further entries.
const AGE_MAX_US: i64 = 1_200_000;
/// The time advances to a multiple of this, so that the replicas of a vote mostly choose the same one.
const STEP_US: i64 = 250_000;
/// How long a query waits for the entry that advances the time. While a primary is confirmed, the measured time of two
/// writes is added, because the entry under way may be too old already.
const ADVANCE_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct QueryClock {
    /// Locked while an entry that advances the time is under way, so that concurrent queries share it.
    advancing: Mutex<()>,
    /// The time to which this node has last advanced its queries, with an entry or without one.
    advanced_us: AtomicI64,
}

const fn round_down(time_us: i64) -> i64 {
    time_us - time_us % STEP_US
}

const fn is_old(time_us: i64, now_us: i64) -> bool {
    now_us.saturating_sub(time_us) > AGE_MAX_US
}

impl Reads {
    /// Returns the time for queries that have arrived at `now_us`.
    pub(super) fn query_time(&self, now_us: i64) -> QueryTime {
        let advanced_us = self.query_clock.advanced_us.load(Ordering::Relaxed);
        // A time in the future came from a wrong clock, which was corrected since.
        let earliest_us = if is_old(self.requests.clocks.estimate(), advanced_us) { 0 } else { advanced_us };
        let is_outdated = self.is_log_time_old(now_us) && is_old(earliest_us, now_us);
        QueryTime { earliest_us, compare_at_us: is_outdated.then_some(now_us) }
    }

    pub(in crate::requests) fn is_log_time_old(&self, now_us: i64) -> bool {
        self.requests.applier.state.borrow().time.is_some_and(|log| is_old(log.now_us, now_us))
    }

    /// Makes the time of queries recent, if it is old. Leaves half of the time until `deadline` to the query.
    pub(super) async fn advance_query_time(&self, deadline: Instant) -> QueryTime {
        let (began, began_us) = (Instant::now(), self.requests.clocks.estimate());
        // The estimate may be corrected while this waits.
        let time = || self.query_time(began_us.min(self.requests.clocks.estimate()));
        if time().compare_at_us.is_some() {
            let writes = if self.requests.health.get().confirmed { 2 } else { 0 };
            let advance_max = ADVANCE_MAX + writes * self.requests.replica.delays().write;
            let end = began + advance_max.min(deadline.saturating_duration_since(began) / 2);
            let _advancing = timeout_at(end.into(), self.query_clock.advancing.lock()).await;
            if time().compare_at_us.is_some() {
                let advanced_us = self.log_present_time(end).await.unwrap_or_else(|error| {
                    tracing::debug!(%error, "the log's time can't be advanced for a query");
                    round_down(self.requests.clocks.estimate())
                });
                self.query_clock.advanced_us.store(advanced_us, Ordering::Relaxed);
            }
        }
        QueryTime { compare_at_us: None, ..time() }
    }

    /// Logs an entry with the present time, and returns that time. The entry is a keep-alive of a session that doesn't
    /// exist: unlike a tick, it doesn't call the module, and all releases know it.
    async fn log_present_time(&self, deadline: Instant) -> Result<i64, NodeError> {
        const PREFIX: usize = SessionId::LINEAGE_BYTES;
        let mut session = SessionId::default();
        session.0[..PREFIX].copy_from_slice(&self.requests.lineage()?.0.to_le_bytes()[..PREFIX]);
        self.requests.replica.check_primary()?;
        let time_us = round_down(self.requests.cluster_time(deadline).await?);
        let entry = self.requests.encode(time_us, Command::KeepAlive { session })?;
        self.requests.propose_and_wait(EntryKind::Node, entry, deadline).await.map(|_| time_us)
    }
}

#[cfg(test)]
#[path = "time_tests.rs"]
mod tests;
