//! Keeps the time that queries observe fresh, although an idle cluster logs no entries.
//!
//! A query runs at the log's time, so that all replicas return the same result, and no later request sees an earlier
//! time. If the log's time is stale, the apply loop also evaluates the query at the current time. Usually the results
//! are equal, and nothing is logged. Otherwise this node logs an entry that only advances the time, and evaluates the
//! query again. This works with every module.
//!
//! If the entry can't be committed (no quorum, or a full disk), queries use this node's estimate of the time.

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

/// Age beyond which a query time is stale. Exceeds the default tick interval, so a ticking cluster needs no extra
/// entries.
const AGE_MAX_US: i64 = 1_200_000;
/// Query times advance to multiples of this, so that replicas whose results a client compares usually pick the same
/// time.
const STEP_US: i64 = 250_000;
/// Base timeout for advancing the time. While a primary is confirmed, twice the write latency is added: an entry that
/// is already in flight may carry a stale time, so a second entry may be needed.
const ADVANCE_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct QueryClock {
    /// Held while an entry that advances the time is in flight, so that concurrent queries share that entry.
    advancing: Mutex<()>,
    /// The time to which this node last advanced its queries, whether or not the entry was committed.
    advanced_us: AtomicI64,
}

const fn round_down(time_us: i64) -> i64 {
    time_us - time_us % STEP_US
}

const fn is_old(time_us: i64, now_us: i64) -> bool {
    now_us.saturating_sub(time_us) > AGE_MAX_US
}

impl Reads {
    /// Returns the query time for queries that arrived at `now_us`.
    pub(super) fn query_time(&self, now_us: i64) -> QueryTime {
        let advanced_us = self.query_clock.advanced_us.load(Ordering::Relaxed);
        // Ignore an `advanced_us` that is far in the future: it came from a wrong clock that has since been corrected.
        let earliest_us = if is_old(self.requests.clocks.estimate(), advanced_us) { 0 } else { advanced_us };
        let is_outdated = self.is_log_time_old(now_us) && is_old(earliest_us, now_us);
        QueryTime { earliest_us, compare_at_us: is_outdated.then_some(now_us) }
    }

    pub(in crate::requests) fn is_log_time_old(&self, now_us: i64) -> bool {
        self.requests.applier.state.borrow().time.is_some_and(|log| is_old(log.now_us, now_us))
    }

    /// Returns a fresh query time, logging an entry if necessary. Uses at most half of the time until `deadline`.
    pub(super) async fn advance_query_time(&self, deadline: Instant) -> QueryTime {
        let (began, began_us) = (Instant::now(), self.requests.clocks.estimate());
        // The clock estimate may be corrected backwards during the waits below.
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

    /// Logs an entry with the current time, and returns that time. The entry is a keep-alive for a nonexistent session:
    /// unlike a tick it doesn't call the module, and all releases can apply it.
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
