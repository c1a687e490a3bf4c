//! Raises the cluster's feature level, which determines the log entries, image formats and rules in use
//! (docs/operations/upgrading.md, "Feature levels").
//!
//! The primary polls the level that each member's binary supports. Once all members, including witnesses and learners,
//! report more than the cluster's level, the primary logs an entry that raises it. A new replica whose binary doesn't
//! support the cluster's level can't join ([`crate::identity`]).
//!
//! Below the *floor* ([`replicator_types::LEVEL_FLOOR`]), a node serves no clients, and raises the level to the floor
//! whatever the poll gives, and despite a hold. A program that doesn't know the floor halts at that entry, and so never
//! applies other rules than its peers.
//!
//! An operator can *hold* the level, so that a downgrade stays possible. A member persists the hold, and then reports
//! [`HELD`] instead of its level. So a hold on one member suffices, whichever node and binary is the primary.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::future::join_all;
use replicator_machine::Command;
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

impl Modules {
    /// Raises the cluster's feature level to the floor and then, while this node is the primary, to the highest level
    /// that all members support. Returns once the cluster has reached this binary's level.
    pub(super) async fn keep_level(self: Arc<Self>) {
        let (mut applied, floor) = (self.applier.state.clone(), self.requests.health.level_floor);
        loop {
            let Ok(level) = applied.wait_for(|state| state.level > 0).await.map(|state| state.level) else { return };
            if level >= FEATURE_LEVEL {
                return;
            }
            if let Ok(running) = self.replica.running()
                && running.is_primary()
            {
                let next = self.poll_common_level(&running).await.unwrap_or(floor).max(floor);
                if next > level {
                    self.raise_level(next).await;
                }
            }
            // A follower leaves the raise to the primary for one period, which avoids duplicate entries. It must not
            // wait longer: a primary with another program may have a lower floor.
            let raised = applied.wait_for(|state| state.level > level);
            let is_late = tokio::time::timeout(PERIOD, raised).await.is_err();
            if is_late && self.requests.why_below_floor().is_some() {
                self.raise_level(floor).await;
            }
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

    async fn raise_level(&self, level: u8) {
        match self.requests.submit(Command::RaiseLevel { level }, self.requests.deadline(SUBMIT_MAX)).await {
            Ok(done) => tracing::info!(level, index = done.position.index.0, "raised the feature level"),
            Err(error) => tracing::debug!(%error, "the feature level isn't raised yet"),
        }
    }

    /// Returns the lowest level that any member reports. `None` if a member doesn't respond, or has joined during the
    /// poll.
    async fn poll_common_level(&self, running: &RunningReplica) -> Option<u8> {
        let asked = running.members();
        let levels = join_all(asked.iter().map(async |member| {
            if member.disk == running.envelope.from {
                return Some(self.reported_level());
            }
            let channel = self.addresses.member(member).ok()?;
            channel.feature_level(Some(running.envelope_to(member.disk)), RPC_TIMEOUT).await.ok()
        }));
        let lowest = levels.await.into_iter().min()?; // `None` is less than every level.
        lowest.filter(|_| running.members().iter().all(|member| asked.iter().any(|it| it.disk == member.disk)))
    }
}
