//! Keeps clients waiting while the cluster's feature level is below the *floor* ([`replicator_types::LEVEL_FLOOR`]), so
//! that no other code of the node or its servers has to check the level.
//!
//! Each log begins below the floor, and a stored cluster may still be there. The nodes then raise the level at once
//! ([`crate::modules`]). A node proposes other entries only after it has applied that raise, so they follow it in the
//! log.

use std::time::Instant;

use super::Requests;
use crate::error::NodeError;

impl Requests {
    /// Returns true if this replica's state machine has reached the floor.
    pub(super) fn has_reached_floor(&self) -> bool {
        self.applier.state.borrow().level >= self.health.level_floor
    }

    /// Waits while the state machine is below the floor. Returns at once if there is no genesis entry to raise.
    pub(super) async fn wait_for_floor(&self, deadline: Instant) -> Result<(), NodeError> {
        let (mut applied, below_floor) = (self.applied(), 1..self.health.level_floor);
        let raised = applied.wait_for(|state| state.halted.is_some() || !below_floor.contains(&state.level));
        let is_late = tokio::time::timeout_at(deadline.into(), raised).await.is_err();
        self.check_halted()?;
        if is_late { Err(NodeError::NotReady(self.describe_low_level())) } else { Ok(()) }
    }

    /// Explains that the cluster's level is below the floor. `None` if it isn't, or if this replica hasn't replayed
    /// enough of the log to know.
    pub(crate) fn why_below_floor(&self) -> Option<String> {
        let is_below = (1..self.health.level_floor).contains(&self.applier.state.borrow().level);
        (is_below && self.has_replayed()).then(|| self.describe_low_level())
    }

    fn describe_low_level(&self) -> String {
        let (level, floor) = (self.applier.state.borrow().level, self.health.level_floor);
        format!(
            "the cluster has feature level {level}, and this node serves clients from level {floor} on. If the level \
             doesn't rise within seconds, upgrade the primary's program"
        )
    }
}

#[cfg(test)]
#[path = "floor_tests.rs"]
mod tests;
