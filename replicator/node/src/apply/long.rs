//! Reports slow module calls on the apply loop, which block all other entries and queries on this node.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use replicator_types::{LogIndex, User};

/// Module calls on the apply loop that take longer than this are reported.
pub const LONG_EXECUTION: Duration = Duration::from_millis(100);

/// A call of the module that took longer than [`LONG_EXECUTION`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LongExecution {
    pub is_query: bool,
    /// The payload of the request or query. `None` for a tick, or for opening or closing a session.
    pub request: Option<Bytes>,
    /// The calling user. `None` for an anonymous caller, or if the module doesn't use user identities.
    pub user: Option<User>,
    /// The entry's log index or, for a query, the index of the state that it read.
    pub index: LogIndex,
    pub took: Duration,
}

type Report = Box<dyn Fn(LongExecution) + Send + Sync>;

/// Passes slow calls to a callback of the server layer, which can decode method names. Clones share the callback.
#[derive(Clone, Default)]
pub(crate) struct LongExecutions(Arc<OnceLock<Report>>);

impl LongExecutions {
    /// Registers the callback `report`, which must return quickly. Only the first registration has an effect.
    pub(crate) fn report_to(&self, report: Report) {
        let _ = self.0.set(report);
    }

    #[inline]
    pub(super) fn report(&self, took: Duration, execution: impl FnOnce() -> LongExecution) {
        if took > LONG_EXECUTION
            && let Some(report) = self.0.get()
        {
            report(execution());
        }
    }
}

/// The log index up to which entries count as replayed: they were already executed by an earlier process, by a replaced
/// state machine, or by the other nodes while this node was down. Their log output and reports are suppressed. Clones
/// share the index.
#[derive(Clone, Default)]
pub(crate) struct ReportedEntries(Arc<AtomicU64>);

impl ReportedEntries {
    pub(crate) fn extend_to(&self, index: LogIndex) {
        self.0.fetch_max(index.0, Ordering::Relaxed);
    }

    #[inline]
    pub(super) fn includes(&self, index: LogIndex) -> bool {
        index.0 <= self.0.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[test]
    fn only_long_executions_are_reported() {
        let (executions, reported) = (LongExecutions::default(), Arc::new(Mutex::new(Vec::new())));
        let execution = |took| LongExecution { is_query: true, request: None, user: None, index: LogIndex(3), took };
        let report = |took| executions.report(took, || execution(took));
        report(2 * LONG_EXECUTION); // Nobody listens yet.
        let receiver = reported.clone();
        executions.report_to(Box::new(move |execution| receiver.lock().expect("no panic").push(execution)));
        report(LONG_EXECUTION);
        report(2 * LONG_EXECUTION);
        assert_eq!(*reported.lock().expect("no panic"), [execution(2 * LONG_EXECUTION)]);
    }
}
