//! Connects this node to its *steward*, which decides planned membership changes and leadership transfers
//! ([`replicator_replication::steward`]).
//!
//! The node reports the condition of its state machine and disk, and records the steward's automatic changes in the
//! audit log. The steward reports whether the node is caught up, which readiness requires.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use replicator_replication::{
    Placement,
    steward::{self, Change, ChangeResult, Condition, Host},
};
use replicator_storage::Log as _;
use replicator_types::{LogIndex, is_planted};

use crate::{
    apply::ApplyHandle, changes::Changes, fetches::FetchQueue, identity::NodeIdentity, replica::RunningReplica,
};

/// The window in which this node's election wins are counted, to detect flapping leadership.
const FLAPPING_PERIOD: Duration = Duration::from_secs(60 * 60);
/// Hard timeout for the handover at shutdown, even if it makes progress: the service definitions in `package/` kill the
/// process after a minute.
pub(crate) const STOP_MAX: Duration = Duration::from_secs(50);

/// The steward's interface to this node.
pub(crate) struct StewardHost {
    pub(crate) identity: Arc<NodeIdentity>,
    pub(crate) applier: ApplyHandle,
    pub(crate) changes: Arc<Changes>,
    pub(crate) fetches: Arc<FetchQueue>,
}

impl StewardHost {
    /// Starts the steward, and forwards its assessment of this node's lag to the health monitor.
    pub(crate) fn start(self, running: &RunningReplica) {
        let (health, mut standing) =
            (self.identity.requests.health.clone(), running.strategy.group().steward().standing());
        steward::start(running.strategy.clone(), Arc::new(self));
        tokio::spawn(async move {
            while standing.changed().await.is_ok() {
                let lag = standing.borrow_and_update().lag.filter(|_| !is_planted("ready-once-started"));
                health.set_lag(lag);
            }
        });
    }
}

impl Host for StewardHost {
    fn condition(&self) -> Condition {
        let NodeIdentity { requests, logs, .. } = &*self.identity;
        let (applied, goes_on) = {
            let state = self.applier.state.borrow();
            (state.index().unwrap_or_default(), state.halted.is_none() && state.awaited_module.is_none())
        };
        let has_started = requests.health.get().started;
        Condition {
            applied,
            is_sound: goes_on && !self.applier.quarantine.is_silent(),
            has_started,
            has_room: logs.application.capacity().open,
            flush: logs.flush_latency(),
            completed_flush: logs.completed_flush_latency(),
            recent_elections: self.changes.count_own_elections(FLAPPING_PERIOD),
        }
    }

    fn durable(&self) -> LogIndex {
        self.identity.logs.application.ends().durable.map_or(LogIndex(0), |at| at.index)
    }

    fn record(&self, cause: String, what: String) {
        let changes = self.changes.clone();
        tokio::spawn(async move { changes.record_automatic(cause, what).await });
    }

    fn drain(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.fetches.gate.drain())
    }
}

/// Hands over this node's roles before shutdown, so that writes don't stall until the other members detect its absence.
/// If the handover fails, they fail over as after a crash.
pub(crate) async fn stop(identity: &NodeIdentity, running: &RunningReplica, deadline: tokio::time::Instant) {
    let (steward, was_primary) = (running.strategy.group().steward(), running.is_primary());
    let give_up_duties = async {
        loop {
            match steward.ask_here(Change::Stop).await {
                ChangeResult::Waiting(why) => tracing::info!(why, "this node waits for a successor"),
                ChangeResult::Refused(why) | ChangeResult::Unknown(why) => {
                    return tracing::info!(why, "this node stops without a handover");
                }
                _ if was_primary && !running.is_primary() => {
                    return tracing::info!("this node has handed the primary role over");
                }
                _ => return,
            }
        }
    };
    tokio::select! {
        biased;
        () = give_up_duties => {}
        _ = identity.folder.failed() => {}
        () = tokio::time::sleep_until(deadline) => tracing::warn!("this node stops before its handover has ended"),
    }
}

/// Explains why the configured placement (`votes` or `prefer_primary`) isn't in effect. `None` if it is, or soon will
/// be.
pub(crate) fn explain_placement(identity: &NodeIdentity) -> Option<String> {
    let running = identity.replica.running().ok()?;
    let own = running.members().iter().find(|member| member.disk == identity.disk)?.clone();
    match identity.config.placement {
        Placement::Ordinary => None,
        Placement::NeverVotes => {
            own.voter.then(|| "it has a vote, and keeps it: take `votes = false` out of its configuration".into())
        }
        Placement::Preferred => {
            let why = running.strategy.group().steward().standing().borrow().passed_over.clone()?;
            Some(format!("it is preferred, but doesn't become the primary while {why}"))
        }
    }
}
