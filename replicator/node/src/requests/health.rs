//! Checks whether this node can serve clients, by asking for a read index all the time.

use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use replicator_replication::{ReplicaRole, steward::Lag};
use replicator_types::LogIndex;
use tokio::sync::watch;

use super::{ASK_MAX, Requests};

/// The interval between health checks while this node serves clients, or if it is a witness.
const HEALTH_PERIOD: Duration = Duration::from_secs(1);
/// The interval between health checks while this node can't serve clients, although it has served some before.
const UNHEALTHY_PERIOD: Duration = Duration::from_millis(250);
/// The interval between health checks until this node can serve clients for the first time.
const STARTING_PERIOD: Duration = Duration::from_millis(20);
/// How long a health check may take until the node is unhealthy. The measured time of two reads is added, and a later
/// answer still counts.
const HEALTH_TIMEOUT: Duration = Duration::from_millis(750);

/// Whether this node can serve clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Health {
    /// The cluster has a history, the machine is running, and a primary has confirmed its role.
    pub confirmed: bool,
    /// Since this node's start, the machine has reached the log index that the first read had to see. Before that it
    /// can't answer clients.
    pub started: bool,
    /// The node is a learner: it answers clients, but can't replace another node that is restarted.
    pub is_learner: bool,
    /// Why the node doesn't keep up with the others, as its steward has found.
    pub lag: Option<Lag>,
}

impl Health {
    /// Whether this node serves clients as a full member, so that a rolling restart may go on to the next node.
    #[must_use]
    pub const fn serves(self) -> bool {
        self.confirmed && self.started && !self.is_learner && self.lag.is_none()
    }

    /// Computes the next state from the results of a health check: the log index that a read must see now, if a primary
    /// confirmed one, the applied index, and the node's role.
    fn next(self, must_see: Option<LogIndex>, applied: Option<LogIndex>, role: Option<ReplicaRole>) -> Self {
        let caught_up = must_see.is_some_and(|index| applied >= Some(index));
        let is_learner = role == Some(ReplicaRole::Learner);
        Self { confirmed: must_see.is_some(), started: self.started || caught_up, is_learner, ..self }
    }
}

impl Requests {
    /// Watches whether this node can serve clients.
    #[must_use]
    pub fn health(&self) -> watch::Receiver<Health> {
        self.health.subscribe()
    }

    /// Records whether this node keeps up with the others.
    pub(crate) fn set_lag(&self, lag: Option<Lag>) {
        self.health.send_if_modified(|health| std::mem::replace(&mut health.lag, lag) != lag);
    }

    /// Checks periodically whether this node can serve clients.
    pub(crate) async fn watch_health(self: Arc<Self>) {
        loop {
            let mut view = self.replica.running().ok().map(|running| running.strategy.view());
            view.iter_mut().for_each(watch::Receiver::mark_unchanged);
            self.check_health().await;
            let period = match *self.health.borrow() {
                _ if self.is_witness => HEALTH_PERIOD,
                Health { started: false, .. } => STARTING_PERIOD,
                health if health.serves() => HEALTH_PERIOD,
                _ => UNHEALTHY_PERIOD,
            };
            let another_primary = async {
                if let Some(view) = &mut view
                    && view.changed().await.is_ok()
                {
                    return;
                }
                std::future::pending().await
            };
            let _ = tokio::time::timeout(period, another_primary).await;
        }
    }

    async fn check_health(&self) {
        // A witness, or a node that waits for a module, can't serve clients. It asks the primary anyway, because the
        // answer shows whether the cluster still counts it as a member.
        if !self.is_witness && self.check_halted().is_err() {
            return self.publish_health(None);
        }
        let mut read = pin!(self.read_index(self.deadline(ASK_MAX)));
        let must_see = tokio::select! {
            biased;
            index = &mut read => index.ok(),
            () = self.replica.sleep(self.health_timeout(), |delays| 2 * delays.read) => {
                self.publish_health(None);
                read.await.ok()
            }
        };
        self.publish_health(must_see);
        let health = *self.health.borrow();
        if health.confirmed && !health.started {
            // Under load, a node with a slow disk or link never has an index at the moment at which it learns of it.
            let (mut applied, deadline) = (self.applied(), Instant::now() + self.replica.delays().write);
            let reached = applied.wait_for(|state| state.index() >= must_see);
            if tokio::time::timeout_at(deadline.into(), reached).await.is_ok() {
                self.publish_health(must_see);
            }
        }
    }

    fn publish_health(&self, must_see: Option<LogIndex>) {
        let (applied, goes_on) = {
            let state = self.applier.state.borrow();
            (state.index(), state.genesis.is_some() && state.awaited_module.is_none())
        };
        let role = self.replica.running().ok().map(|running| running.strategy.view().borrow().role);
        self.health.send_if_modified(|health| {
            let next = health.next(must_see.filter(|_| goes_on), applied, role);
            std::mem::replace(health, next) != next
        });
    }

    fn health_timeout(&self) -> Duration {
        HEALTH_TIMEOUT.max(8 * self.configured_round_trip)
    }

    /// Returns the longest time from the beginning of one good health check to the end of the next one.
    pub(super) fn health_gap_max(&self) -> Duration {
        HEALTH_PERIOD + self.health_timeout() + 2 * self.replica.delays().read
    }

    /// Completes when this node has had no primary or no running machine for `patience`, and for the measured time of
    /// an election if it reaches a majority.
    pub async fn wait_until_cut_off(&self, patience: Duration) {
        let mut health = self.health();
        loop {
            let _ = health.wait_for(|health| !health.confirmed).await;
            tokio::select! {
                biased;
                _ = health.wait_for(|health| health.confirmed) => {}
                () = self.replica.outlast_election(patience) => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_ready_once_its_machine_reached_the_read_index() {
        let at = |index| Some(LogIndex(index));
        let role = Some(ReplicaRole::Follower);
        let health = Health::default().next(None, at(9), role).next(at(30), at(29), role);
        assert_eq!((health.confirmed, health.serves()), (true, false));
        let health = health.next(at(40), at(40), role);
        assert!(health.serves());
        assert!(health.next(at(90), at(41), role).serves(), "only the steward judges a later lag");
        assert!(!Health { lag: Some(Lag::Log), ..health }.next(at(41), at(41), role).serves());
        assert!(!health.next(None, at(41), role).serves(), "without a primary nobody is served");
        assert!(!health.next(at(41), at(41), Some(ReplicaRole::Learner)).serves(), "a chain may be short without it");
    }
}
