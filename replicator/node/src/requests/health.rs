//! Determines whether this node can serve clients, by periodically requesting a read index from the primary.
//!
//! Linearizable reads get their read indexes here too, because each confirmed index extends the [`Contact`].

mod contact;

use std::{
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::{Duration, Instant},
};

use replicator_replication::{ReplicaRole, steward::Lag};
use replicator_types::LogIndex;
use tokio::{
    runtime::Handle,
    sync::{mpsc, watch},
};

pub(super) use self::contact::Contact;
use super::{
    ASK_MAX,
    read_indexes::{ReadGatherer, ReadIndexes},
};
use crate::{
    addresses::Addresses,
    apply::ApplyHandle,
    error::NodeError,
    replica::{Replica, RunningReplica},
};

/// Capacity, in batches of reads, of the channel to the task that requests read indexes.
const READERS_MAX: usize = 1_024;
/// Health check interval on a healthy node or a witness.
const HEALTH_PERIOD: Duration = Duration::from_secs(1);
/// Health check interval on an unhealthy node that has caught up at least once.
const UNHEALTHY_PERIOD: Duration = Duration::from_millis(250);
/// Health check interval until this node has caught up for the first time.
const STARTING_PERIOD: Duration = Duration::from_millis(20);
/// Minimum timeout after which a pending health check marks the node unhealthy. Twice the measured read latency is
/// added. A later response still makes the node healthy again.
const HEALTH_TIMEOUT: Duration = Duration::from_millis(750);

/// Whether this node can serve clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Health {
    /// True if the last health check got a read index, the genesis entry is applied, and the state machine is running.
    pub confirmed: bool,
    /// True once the state machine has reached a confirmed read index and the level floor since this node started.
    pub started: bool,
    /// True if the node is a learner: it serves clients, but can't stand in for a voter that restarts.
    pub is_learner: bool,
    /// Why the node lags behind the others, according to its steward (the planner of membership changes).
    pub lag: Option<Lag>,
}

impl Health {
    /// Whether this node serves clients as a full member, so that a rolling restart may go on to the next node.
    #[must_use]
    pub const fn serves(self) -> bool {
        self.confirmed && self.started && !self.is_learner && self.lag.is_none()
    }

    /// Returns the health after a check. `must_see` is the read index, or `None` if the check failed.
    fn next(self, must_see: Option<LogIndex>, applied: Option<LogIndex>, role: Option<ReplicaRole>) -> Self {
        let caught_up = must_see.is_some_and(|index| applied >= Some(index));
        let is_learner = role == Some(ReplicaRole::Learner);
        Self { confirmed: must_see.is_some(), started: self.started || caught_up, is_learner, ..self }
    }
}

/// Tracks this node's [`Health`] and its contact with the primary.
pub struct HealthMonitor {
    is_witness: bool,
    replica: Replica,
    applier: ApplyHandle,
    health: watch::Sender<Health>,
    /// The round-trip time that the setting `heartbeat_ms` implies.
    configured_round_trip: Duration,
    /// The lowest feature level at which this node serves clients.
    pub(crate) level_floor: u8,
    contact: Mutex<Contact>,
    /// Batches reads for the task that requests read indexes. Set when this node becomes a member.
    readers: OnceLock<Arc<ReadGatherer>>,
}

impl HealthMonitor {
    pub(crate) fn new(
        is_witness: bool,
        replica: Replica,
        applier: ApplyHandle,
        configured_round_trip: Duration,
        level_floor: u8,
    ) -> Arc<Self> {
        Arc::new(Self {
            is_witness,
            replica,
            applier,
            health: watch::Sender::new(Health::default()),
            configured_round_trip,
            level_floor,
            contact: Mutex::default(),
            readers: OnceLock::new(),
        })
    }

    /// Starts the task that asks the primary for read indexes, on the replication runtime.
    pub(crate) fn start_read_indexes(&self, group: &Handle, running: &Arc<RunningReplica>, addresses: &Addresses) {
        let (readers, incoming) = mpsc::channel(READERS_MAX);
        let _ = self.readers.set(ReadGatherer::new(readers)); // This happens only once per node.
        let indexes = ReadIndexes {
            replica: self.replica.clone(),
            running: running.clone(),
            addresses: addresses.clone(),
            waiters: self.applier.waiters.clone(),
            applied: self.applier.state.clone(),
            configured_round_trip: self.configured_round_trip,
        };
        group.spawn(indexes.run(incoming));
    }

    /// Returns whether this node can serve clients now.
    #[must_use]
    pub fn get(&self) -> Health {
        *self.health.borrow()
    }

    /// Watches whether this node can serve clients.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<Health> {
        self.health.subscribe()
    }
    /// Records why this node lags behind the others, or `None` if it is caught up.
    pub(crate) fn set_lag(&self, lag: Option<Lag>) {
        self.health.send_if_modified(|health| std::mem::replace(&mut health.lag, lag) != lag);
    }

    /// Runs health checks forever: periodically, and whenever the view of the replication group changes.
    pub(crate) async fn check_periodically(self: Arc<Self>) {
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
        // A witness, or a node that waits for a module, can't serve clients. It requests a read index anyway, because
        // the response shows whether it is still a member.
        if !self.is_witness && self.applier.check_halted().is_err() {
            return self.publish_health(None);
        }
        let mut read = pin!(self.read_index(Instant::now() + ASK_MAX + self.replica.delays().write));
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
            // Wait for the apply loop. Under load, a node with a slow disk or link never has a read index applied by
            // the time that it receives the index.
            let (mut applied, deadline) = (self.applier.state.clone(), Instant::now() + self.replica.delays().write);
            let reached = applied.wait_for(|state| state.index() >= must_see);
            if tokio::time::timeout_at(deadline.into(), reached).await.is_ok() {
                self.publish_health(must_see);
            }
        }
    }

    fn publish_health(&self, must_see: Option<LogIndex>) {
        let (applied, goes_on) = {
            let state = self.applier.state.borrow();
            let applied = state.index().filter(|_| state.level >= self.level_floor);
            (applied, state.genesis.is_some() && state.awaited_module.is_none())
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

    /// Returns the longest time from the start of one successful health check to the end of the next.
    fn gap_max(&self) -> Duration {
        HEALTH_PERIOD + self.health_timeout() + 2 * self.replica.delays().read
    }

    /// Returns the read index: the log index that a linearizable read starting now must see. Fails if no primary
    /// confirms its leadership before `deadline`, or none has for several seconds.
    pub(super) async fn read_index(&self, deadline: Instant) -> Result<LogIndex, NodeError> {
        self.replica.running()?;
        let asked_at = Instant::now();
        let asked = async { self.readers.get()?.read_index().await };
        let index = tokio::time::timeout_at(deadline.into(), asked).await;
        let index = index.ok().flatten().ok_or_else(|| NodeError::NotReady(self.replica.why_no_primary()))?;
        self.record_confirmation(index, asked_at);
        Ok(index)
    }

    /// Records the read index that a primary has confirmed for a read that began at `asked_at`.
    fn record_confirmation(&self, index: LogIndex, asked_at: Instant) {
        let replacements = self.applier.state.borrow().replacements;
        // Measure from the request, not from the response, which may have been delayed throughout a network partition.
        let ends_at = asked_at + self.gap_max();
        self.contact().confirm(index, replacements, ends_at, Instant::now());
    }

    /// Returns true if a primary has confirmed this node's last health check. Unlike [`Health::confirmed`], this also
    /// holds on a witness.
    pub(crate) fn has_primary(&self) -> bool {
        let replacements = self.applier.state.borrow().replacements;
        self.get().confirmed || self.is_witness && self.contact().lasts(replacements, Instant::now())
    }

    /// Lock order: borrow the applied state first, and never while holding the returned guard.
    pub(super) fn contact(&self) -> MutexGuard<'_, Contact> {
        self.contact.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Completes once [`Health::confirmed`] has been continuously false for `timeout`, plus the estimated duration of
    /// an election if an election is possible.
    pub async fn wait_until_cut_off(&self, timeout: Duration) {
        let mut health = self.subscribe();
        loop {
            let _ = health.wait_for(|health| !health.confirmed).await;
            tokio::select! {
                biased;
                _ = health.wait_for(|health| health.confirmed) => {}
                () = self.replica.outlast_election(timeout) => return,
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
