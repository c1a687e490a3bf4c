//! Returns the primary role to a node with `prefer_primary = true`.
//!
//! Elections ignore the preference, so it never delays a failover. Instead, a preferred node *claims* the role when it
//! has been healthy for a while under the same ordinary primary, which then transfers it as for an operator. Nobody
//! claims the role of a preferred primary, so it doesn't move back and forth between two of them.
//!
//! Each change of the primary pauses writes. So the wait doubles with each claim that fails, and each further time that
//! the node has become the primary within an hour. The latter is read from the record of elections, which survives the
//! restarts of a node that crashes whenever it leads.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use replicator_replication::{Member, Placement, SLOW_LATENCY};
use replicator_storage::Log as _;
use replicator_types::DiskId;
use tokio::{
    sync::{Mutex, watch},
    time::{Instant, sleep, timeout},
};

use crate::{
    changes::Changes,
    identity::{NodeIdentity, explain_low_level},
    replica::RunningReplica,
};

/// The period at which a preferred node checks its health.
const PERIOD: Duration = Duration::from_millis(500);
/// The shortest pause before a claim, during which the node must be healthy.
const WAIT_MIN: Duration = Duration::from_secs(30);
const DOUBLINGS_MAX: usize = 5;
/// The period in which a node's elections count as flapping.
const FLAPPING_PERIOD: Duration = Duration::from_secs(60 * 60);
/// How long the primary may work on a claim. The transport adds the measured round trips.
const CLAIM_MAX: Duration = Duration::from_secs(60);
/// How long the election after a granted claim may take, besides its measured round trips and flushes.
const TAKEOVER_MAX: Duration = Duration::from_secs(5);

/// Claims the primary role for this node if it is preferred, and grants the claims of other nodes.
pub struct PrimaryPreference {
    identity: Arc<NodeIdentity>,
    changes: Arc<Changes>,
    /// Held while the role moves to or from this node because of a claim.
    moving: Mutex<()>,
    is_stopping: AtomicBool,
    /// Why the last claim to the current primary has failed.
    failure: watch::Sender<Option<String>>,
}

impl PrimaryPreference {
    pub(crate) fn new(identity: Arc<NodeIdentity>, changes: Arc<Changes>) -> Self {
        Self {
            identity,
            changes,
            moving: Mutex::default(),
            is_stopping: false.into(),
            failure: watch::Sender::new(None),
        }
    }

    /// Claims the role whenever that is due, until the node stops.
    pub(crate) async fn run(self: Arc<Self>, running: Arc<RunningReplica>) {
        if self.identity.config.placement != Placement::Preferred {
            return;
        }
        let mut failures = 0;
        loop {
            sleep(PERIOD).await;
            if running.strategy.view().borrow().primary().is_some_and(Member::is_preferred) {
                failures = 0;
                self.failure.send_replace(None);
            }
            let Some(primary) = self.find_claimable_primary(&running) else { continue };
            let elections = self.changes.count_own_elections(FLAPPING_PERIOD).await;
            if !self.stays_claimable(&running, &primary, wait_before_claim(elections, failures)).await {
                continue;
            }
            let moving = self.moving.lock().await;
            if self.is_stopping.load(Ordering::Relaxed) {
                return;
            }
            let claimed = self.claim(&running, &primary).await;
            drop(moving);
            match claimed {
                Ok(()) => {
                    tracing::info!(from = primary.node, "this preferred node has taken the primary role");
                    let what = format!("make {} the primary", self.identity.config.name);
                    self.changes.record_automatic("prefer_primary", what).await;
                }
                Err(why) => {
                    tracing::info!(primary = primary.node, why, "this preferred node didn't get the primary role");
                    failures += 1;
                    self.failure.send_replace(Some(why));
                }
            }
        }
    }

    /// Returns the primary if it isn't preferred, and this node is fit to replace it.
    fn find_claimable_primary(&self, running: &RunningReplica) -> Option<Member> {
        let NodeIdentity { disk, requests, logs, .. } = &*self.identity;
        let view = running.strategy.view().borrow().clone();
        let voters = || view.members.iter().filter(|member| member.voter);
        let answering = running.strategy.group().round_trips();
        let reached = 1 + voters().filter(|voter| answering.contains_key(&voter.disk)).count();
        let serves = requests.health().borrow().serves();
        let is_fit = serves
            && !running.strategy.leaves_out(*disk)
            && voters().any(|voter| voter.disk == *disk && voter.is_preferred())
            && 2 * reached > voters().count()
            && requests.running_replica().is_ok()
            && logs.application.room().open;
        view.primary().filter(|primary| is_fit && !primary.is_preferred()).cloned()
    }

    /// Returns true after `wait`, or false as soon as this node is unfit or the primary changes.
    async fn stays_claimable(&self, running: &RunningReplica, primary: &Member, wait: Duration) -> bool {
        let began = Instant::now();
        while began.elapsed() < wait {
            sleep(PERIOD).await;
            if self.find_claimable_primary(running).as_ref() != Some(primary) {
                return false;
            }
        }
        true
    }

    async fn claim(&self, running: &RunningReplica, primary: &Member) -> Result<(), String> {
        let (envelope, flush_latency) = (running.envelope_to(primary.disk), self.identity.logs.flush_latency());
        let answer =
            async { self.identity.addresses.member(primary)?.claim_primary(envelope, flush_latency, CLAIM_MAX).await };
        answer.await.map_err(|error| error.to_string())??;
        match self.wait_for_takeover(running, self.identity.disk).await {
            true => Ok(()),
            false => Err("the voters didn't elect it".to_owned()),
        }
    }

    /// Returns whether `successor` becomes the primary in time.
    async fn wait_for_takeover(&self, running: &RunningReplica, successor: DiskId) -> bool {
        let step = running.strategy.group().round_trip_max() + self.identity.logs.flush_latency();
        let mut view = running.strategy.view();
        let taken = async { view.wait_for(|view| view.primary == Some(successor)).await.is_ok() };
        timeout(TAKEOVER_MAX + 4 * step, taken).await.unwrap_or(false)
    }

    /// Transfers the primary role to the preferred member `claimant`, whose disk has this `flush_latency`.
    ///
    /// # Errors
    /// With the reason why the role stays here.
    pub async fn on_claim(
        &self,
        running: &RunningReplica,
        claimant: DiskId,
        flush_latency: Duration,
    ) -> Result<(), String> {
        let name = &self.identity.config.name;
        let _moving = self.moving.try_lock().map_err(|_| "another preferred node is taking over")?;
        if !running.is_primary() {
            return Err(format!("{name} is no longer the primary"));
        }
        if self.identity.config.placement == Placement::Preferred {
            return Err(format!("{name} is preferred too"));
        }
        if flush_latency >= SLOW_LATENCY.max(2 * self.identity.logs.flush_latency()) {
            return Err(format!("its disk is much slower than that of {name}"));
        }
        running.strategy.transfer(claimant).await.map_err(|error| error.to_string())?;
        // Until then, this node would grant another claim too.
        self.wait_for_takeover(running, claimant).await;
        Ok(())
    }

    /// Ends this node's claims, because it stops. Waits for one in progress, so that the role can be handed on.
    pub(crate) async fn renounce(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        drop(self.moving.lock().await);
    }

    /// Explains why this node doesn't have the placement in its configuration. None if it has, or soon will.
    #[must_use]
    pub fn advice(&self) -> Option<String> {
        let members = self.identity.replica.running().ok()?.members();
        let own = members.iter().find(|member| member.disk == self.identity.disk)?;
        let level = self.identity.requests.applied().borrow().level;
        match self.identity.config.placement {
            Placement::Ordinary => None,
            Placement::NeverVotes => {
                own.voter.then(|| "it has a vote, and keeps it: take `votes = false` out of its configuration".into())
            }
            Placement::Preferred if !own.is_preferred() && (1..Placement::LEVEL).contains(&level) => {
                Some(explain_low_level("prefer_primary"))
            }
            Placement::Preferred => {
                let failure = self.failure.borrow().clone();
                failure.map(|why| format!("it is preferred, and will ask for the primary role again: {why}"))
            }
        }
    }
}

/// Returns how long a node must be healthy before a claim, after its recent `elections` and failed claims.
fn wait_before_claim(elections: usize, failures: usize) -> Duration {
    WAIT_MIN * (1_u32 << (elections.saturating_sub(1) + failures).min(DOUBLINGS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_doubles_with_flapping_and_failures_up_to_a_limit() {
        let cases = [(0, 0), (1, 0), (2, 0), (0, 1), (3, 1), (500, 500)];
        let waits = cases.map(|(elections, failures)| wait_before_claim(elections, failures).as_secs());
        assert_eq!(waits, [30, 30, 60, 60, 240, 960]);
    }
}
