//! Raises the cluster's feature level, which determines the log entries, image formats and rules in use
//! (docs/operations/upgrading.md, "Feature levels").
//!
//! The primary polls the level that each member's binary supports. Once all members, including witnesses and learners,
//! report more than the cluster's level, the primary logs an entry that raises it. A new replica whose binary doesn't
//! support the cluster's level can't join ([`crate::identity`]).
//!
//! An operator can *hold* the level, so that a downgrade stays possible. A member persists the hold, and then reports
//! [`HELD`] instead of its level. So a hold on one member suffices, whichever node and binary is the primary.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::future::join_all;
use replicator_machine::Command;
use replicator_replication::Member;
use replicator_storage::StorageError;
use replicator_types::{FEATURE_LEVEL, is_planted};

use super::Modules;
use crate::{folder::blocking, replica::RunningReplica};

/// Interval at which the primary polls all members, while the cluster's level is below this binary's level.
const PERIOD: Duration = Duration::from_secs(1);
/// Base timeout of the RPC for a member's level.
const RPC_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the entry that raises the level. The measured write latency is added.
const SUBMIT_MAX: Duration = Duration::from_secs(10);

/// The level that a member reports during a hold. Lower than every real level.
const HELD: u8 = 0;

/// A member and its reported feature level, or `None` if it didn't respond.
type MemberLevel = (Member, Option<u8>);

impl Modules {
    /// While this node is the primary, raises the cluster's feature level to the highest level that all members
    /// support. Returns once the cluster has reached this binary's level.
    pub(super) async fn keep_level(self: Arc<Self>) {
        let mut applied = self.applier.state.clone();
        loop {
            let Ok(level) = applied.wait_for(|state| state.level > 0).await.map(|state| state.level) else { return };
            if level >= FEATURE_LEVEL {
                return;
            }
            if let Ok(running) = self.replica.running()
                && running.is_primary()
            {
                self.raise_level(&running, level).await;
            }
            let raised = applied.wait_for(|state| state.level > level);
            let _ = tokio::time::timeout(PERIOD, raised).await;
        }
    }

    /// Returns the feature level that this node reports to the primary.
    #[must_use]
    pub fn reported_level(&self) -> u8 {
        if self.holds_upgrade() && !is_planted("ignored-hold") { HELD } else { FEATURE_LEVEL }
    }

    /// Returns true if an operator's hold on this node keeps the cluster's feature level from rising.
    pub(crate) fn holds_upgrade(&self) -> bool {
        self.holds_upgrade.load(Ordering::Relaxed)
    }

    /// Sets or clears this node's hold, which keeps the cluster's feature level from rising. Durable on return.
    ///
    /// # Errors
    /// If the hold can't be persisted.
    pub async fn hold_upgrade(&self, hold: bool) -> Result<(), StorageError> {
        let dir = self.folder.dir.clone();
        let stored = blocking(move || dir.set_upgrade_hold(hold)).await;
        stored.map_err(|error| self.folder.stop_on_failed_fsync(error))?;
        self.holds_upgrade.store(hold, Ordering::Relaxed);
        Ok(())
    }

    async fn raise_level(&self, running: &RunningReplica, from: u8) {
        let levels = self.member_levels(running).await;
        let common = levels.iter().map(|(_, level)| level.unwrap_or(from)).min().unwrap_or(from);
        let asked: Vec<&Member> = levels.iter().map(|(member, _)| member).collect();
        // A member may have joined during the poll, and its level is unknown.
        let is_current = running.members().iter().all(|member| asked.iter().any(|asked| asked.disk == member.disk));
        if common <= from || !is_current {
            return;
        }
        let deadline = self.requests.deadline(SUBMIT_MAX);
        match self.requests.submit(Command::RaiseLevel { level: common }, deadline).await {
            Ok(done) => tracing::info!(level = common, index = done.position.index.0, "raised the feature level"),
            Err(error) => tracing::debug!(%error, "the feature level isn't raised yet"),
        }
    }

    async fn member_levels(&self, running: &RunningReplica) -> Vec<MemberLevel> {
        let members = running.members();
        let asked = members.iter().map(async |member| {
            if member.disk == running.envelope.from {
                return (member.clone(), Some(self.reported_level()));
            }
            let level = async {
                let channel = self.addresses.member(member).ok()?;
                channel.feature_level(Some(running.envelope_to(member.disk)), RPC_TIMEOUT).await.ok()
            };
            (member.clone(), level.await)
        });
        join_all(asked).await
    }

    /// Returns a suffix for an error message that names the members blocking `level`, such as
    /// `, and n2 runs an older program`. Empty if no member blocks it, in which case the primary is about to raise the
    /// level.
    pub(super) async fn lacking_level(&self, running: &RunningReplica, level: u8) -> String {
        let levels = self.member_levels(running).await;
        let lacking = levels.iter().filter(|(_, known)| known.is_none_or(|known| known < level));
        let lacking = lacking.map(|(Member { node, .. }, known)| match known {
            Some(HELD) => format!(", and {node} holds the upgrade until `replicator upgrade --finish`"),
            Some(_) => format!(", and {node} runs an older program"),
            None => format!(", and {node} doesn't answer"),
        });
        lacking.collect()
    }
}
