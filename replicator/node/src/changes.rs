//! Records who has changed the cluster, and which primaries it had, for `replicator log changes`.
//!
//! Each node records the changes that it carries out for operators, and all primaries that it sees. The command merges
//! the records of all nodes.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
};

use replicator_environment::Clock;
use replicator_replication::{GroupView, Strategy};
use replicator_storage::{ChangeList, NodeDir, RecordedChange, StorageError};
use tokio::task::JoinHandle;

use crate::folder::{NodeFolder, blocking};

/// An operator's queries as the same user are recorded once in each period of this length, because `query --watch` and
/// the console repeat them all the time.
const QUERY_PERIOD_US: i64 = 10 * 60 * 1_000_000;
/// How many recorded queries are remembered. Beyond that, repetitions are recorded again.
const QUERIES_MAX: usize = 1_000;

/// This node's records.
pub struct Changes {
    dir: NodeDir,
    node: String,
    clock: Arc<dyn Clock>,
    /// The period, the operator and the user of queries that are recorded.
    queries: Mutex<BTreeSet<(i64, String, String)>>,
}

impl Changes {
    pub(crate) fn new(folder: &NodeFolder, node: &str, clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self { dir: folder.dir.clone(), node: node.to_owned(), clock, queries: Mutex::default() })
    }

    /// Logs and records a change that this node has carried out for the operator `user`. The returned task ends when
    /// the record is durable, and needn't be awaited.
    pub fn record_change(&self, list: ChangeList, user: &str, change: String) -> JoinHandle<()> {
        match list {
            ChangeList::Cluster => tracing::info!(user, change, "an operator has changed the cluster"),
            ChangeList::Requests | ChangeList::Queries => {
                tracing::info!(user, change, "an operator has acted as a user")
            }
        }
        let time_us = self.clock.now_us();
        self.store(
            list,
            RecordedChange { time_us, epoch: 0, node: self.node.clone(), user: user.to_owned(), what: change },
        )
    }

    /// Records durably that `operator` sends a query as `user`, unless this period has such a record already.
    pub async fn record_query(&self, operator: &str, user: &str) {
        let is_new = {
            let mut queries = self.queries.lock().unwrap_or_else(PoisonError::into_inner);
            if queries.len() >= QUERIES_MAX {
                queries.pop_first();
            }
            queries.insert((self.clock.now_us() / QUERY_PERIOD_US, operator.to_owned(), user.to_owned()))
        };
        if is_new {
            // Fails only when the node ends.
            let _ = self.record_change(ChangeList::Queries, operator, format!("send queries as {user}")).await;
        }
    }

    fn store(&self, list: ChangeList, change: RecordedChange) -> JoinHandle<()> {
        let dir = self.dir.clone();
        tokio::task::spawn_blocking(move || {
            if let Err(error) = dir.record_change(list, &change) {
                tracing::warn!(%error, "can't record a change of the cluster");
            }
        })
    }

    /// Returns the records, oldest first.
    ///
    /// # Errors
    /// If the file can't be read.
    pub async fn list(&self) -> Result<Vec<RecordedChange>, StorageError> {
        let dir = self.dir.clone();
        blocking(move || dir.changes()).await
    }

    /// Records each new primary that this node sees. [`replicator_replication`] logs the elections.
    pub(crate) async fn record_primaries(self: Arc<Self>, strategy: Arc<dyn Strategy>) {
        let mut view = strategy.view();
        // After a restart, the current primary may have been recorded already.
        let mut last = self.list().await.unwrap_or_default().into_iter().rfind(|change| change.epoch > 0);
        loop {
            let now = election(&view.borrow_and_update());
            if let Some((epoch, node)) = now
                && last.as_ref().is_none_or(|last| (last.epoch, &last.node) != (epoch, &node))
            {
                // A chain begins a new epoch with each change of its members.
                let is_same_primary = last.as_ref().is_some_and(|last| last.node == node);
                let what = match is_same_primary && strategy.chain().is_some() {
                    true => "leads a changed chain",
                    false => "became the primary",
                };
                let (time_us, what) = (self.clock.now_us(), what.to_owned());
                let change = RecordedChange { time_us, epoch, node, user: String::new(), what };
                last = Some(change.clone());
                let _ = self.store(ChangeList::Cluster, change).await; // Fails only when the node ends.
            }
            if view.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Returns the current epoch and the name of its primary. None if no primary is known.
fn election(view: &GroupView) -> Option<(u64, String)> {
    view.primary().map(|primary| (view.epoch.0, primary.node.clone()))
}
