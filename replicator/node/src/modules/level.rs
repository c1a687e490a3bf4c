//! The cluster's feature level: which log entries, images and rules its machines use (docs/operations/upgrading.md, "Feature
//! levels").
//!
//! Each message begins with its sender's level. When every member has reported a higher level than the cluster's,
//! witnesses and learners included, the primary raises the cluster's level by a log entry. A new disk whose program
//! doesn't know the cluster's level isn't accepted as a member ([`crate::identity`]).
//!
//! An operator can hold the level, so that an older program can return to the nodes' folders. Each member stores that
//! in its folder, and then reports [`HELD`] instead of its level. So one member that holds it is enough, whichever node
//! is the primary, and whatever program that runs.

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

/// How often the primary asks the members whose programs don't know the next feature level yet.
const PERIOD: Duration = Duration::from_secs(1);
/// How long a member may work on its answer.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// How long one attempt to raise the level may take. The measured time of a write is added.
const SUBMIT_MAX: Duration = Duration::from_secs(10);

/// The level that a member reports while it holds the cluster's level. It is lower than any that there is.
const HELD: u8 = 0;

/// A member, and the feature level that it reports, or None if it doesn't answer.
type MemberLevel = (Member, Option<u8>);

impl Modules {
    /// Raises the cluster's feature level when this node is the primary and all members know the next one. Ends when
    /// the cluster has this program's level.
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

    /// Whether this node holds the cluster's feature level.
    pub(crate) fn holds_upgrade(&self) -> bool {
        self.holds_upgrade.load(Ordering::Relaxed)
    }

    /// Holds the cluster's feature level, or lets it rise again. Durable on return.
    ///
    /// # Errors
    /// If this can't be stored.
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
        // A new member may have joined while the others answered.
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
                channel.feature_level(Some(running.envelope_to(member.disk)), ANSWER_MAX).await.ok()
            };
            (member.clone(), level.await)
        });
        join_all(asked).await
    }

    /// Describes the members whose programs don't know `level`, that hold the upgrade, or that don't answer, for the
    /// end of an error message: the text begins with a comma. Empty if there are none, since the primary then raises
    /// the level in a moment.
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
