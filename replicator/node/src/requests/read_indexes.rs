//! Asks the primary, which may be this node, for the log index that a linearizable read must see.
//!
//! [`rounds`] decides when to ask, and when this node has lost its primary. This file makes the calls.

mod gathering;
mod rounds;

use std::{sync::Arc, time::Duration};

use futures::{
    FutureExt as _,
    future::{BoxFuture, join_all},
};
use replicator_replication::{Member, transport::TransportError};
use replicator_types::LogIndex;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, timeout},
};

pub(super) use self::gathering::ReadGatherer;
use self::rounds::{Cluster, Limits};
use crate::{
    addresses::Addresses,
    apply::{AppliedState, Waiters},
    replica::{Exclusion, Replica, RunningReplica},
};

/// How long the primary may work on a round. This only clears away lost rounds: later ones don't wait for them.
const ROUND_MAX: Duration = Duration::from_secs(30);

/// The channel for a read's log index.
pub(super) type ReadWaiter = oneshot::Sender<LogIndex>;

pub(super) struct ReadIndexes {
    pub(super) replica: Replica,
    pub(super) running: Arc<RunningReplica>,
    pub(super) addresses: Addresses,
    pub(super) waiters: Arc<Waiters>,
    pub(super) applied: watch::Receiver<AppliedState>,
    /// The round trip that `heartbeat_ms` implies.
    pub(super) configured_round_trip: Duration,
}

impl ReadIndexes {
    /// Requests log indexes for reads while the node runs. Health checks are reads too. They never stop, so this
    /// task always notices when there is no primary.
    pub(super) async fn run(self, incoming: mpsc::Receiver<ReadWaiter>) {
        rounds::run(&self, incoming).await;
    }
}

impl Cluster for ReadIndexes {
    fn ask_primary(&self) -> BoxFuture<'_, Result<LogIndex, NoReadIndex>> {
        async move {
            let (began, applied) = (Instant::now(), self.applied.borrow().index());
            let index = round(&self.running, &self.addresses).await?;
            // What is applied here was committed before the round began.
            assert!(Some(index) >= applied, "reads from {index}, below the applied entry {applied:?} (9)");
            self.running.meter.record_read(began);
            Ok(index)
        }
        .boxed()
    }

    fn ask_members(&self) -> BoxFuture<'_, Option<Exclusion>> {
        excluded_by_members(&self.running, &self.addresses, self.limits().stall).boxed()
    }

    fn limits(&self) -> Limits {
        Limits::new(self.configured_round_trip, self.running.delays())
    }

    fn report(&self, has_lost_primary: bool, excluded: Option<Exclusion>) {
        if excluded.is_some() {
            self.waiters.clear(); // A removed node never applies the entries that its clients wait for.
        }
        self.replica.set_lost_primary(has_lost_primary, excluded);
    }
}

/// Why this node got no log index from the primary for its reads.
enum NoReadIndex {
    /// The primary refuses this node.
    Excluded(Exclusion),
    /// No node confirms that it is the primary.
    Silent,
}

/// Asks the primary for the log index that a read must see now. Ends early if another primary appears.
async fn round(running: &RunningReplica, addresses: &Addresses) -> Result<LogIndex, NoReadIndex> {
    let primary = running.primary().ok_or(NoReadIndex::Silent)?;
    let asked = async {
        if primary.disk == running.envelope.from {
            let confirmed = timeout(ROUND_MAX, running.strategy.read_index()).await;
            return confirmed.ok().flatten().ok_or(NoReadIndex::Silent);
        }
        ask(running, addresses, &primary).await?.ok_or(NoReadIndex::Silent)
    };
    let mut view = running.strategy.view();
    let deposed = async { drop(view.wait_for(|view| view.primary != Some(primary.disk)).await) };
    tokio::select! {
        index = asked => index,
        () = deposed => Err(NoReadIndex::Silent),
    }
}

/// Asks another member for the log index that a read must see now. None if that member isn't the primary.
async fn ask(
    running: &RunningReplica,
    addresses: &Addresses,
    member: &Member,
) -> Result<Option<LogIndex>, NoReadIndex> {
    let channel = addresses.member(member).map_err(|_| NoReadIndex::Silent)?;
    channel.read_index(running.envelope_to(member.disk), ROUND_MAX).await.map_err(|error| match error {
        TransportError::Refused(why) => NoReadIndex::Excluded(Exclusion { by: member.clone(), why }),
        _ => NoReadIndex::Silent,
    })
}

/// Asks all members whether the cluster refuses this node. A node that was removed during an election never hears of
/// the new primary.
///
/// If a single member still accepts this node, it isn't removed: the others may not have heard yet that it was added.
async fn excluded_by_members(running: &RunningReplica, addresses: &Addresses, bound: Duration) -> Option<Exclusion> {
    let members = running.members();
    let others = members.iter().filter(|member| member.disk != running.envelope.from);
    let answers = join_all(others.map(|member| timeout(bound, ask(running, addresses, member)))).await;
    find_exclusion(answers.into_iter().flatten().collect())
}

/// Returns the reason if all members that answer refuse this node. Names a replica if possible, because clients are
/// redirected there.
fn find_exclusion(answers: Vec<Result<Option<LogIndex>, NoReadIndex>>) -> Option<Exclusion> {
    if answers.iter().any(Result::is_ok) {
        return None;
    }
    let excluded = answers.into_iter().filter_map(|answer| match answer {
        Err(NoReadIndex::Excluded(excluded)) => Some(excluded),
        _ => None,
    });
    excluded.min_by_key(|excluded| excluded.by.witness)
}

#[cfg(test)]
mod tests {
    use replicator_replication::majority::RaftTiming;
    use replicator_types::DiskId;

    use super::*;

    #[test]
    fn node_is_excluded_if_no_member_lists_it() {
        let refused = |node: &str, witness| {
            let by = Member {
                node: node.into(),
                disk: DiskId(1),
                client_address: String::new(),
                peer_address: String::new(),
                voter: true,
                witness,
                placement: replicator_replication::Placement::Ordinary,
            };
            Err(NoReadIndex::Excluded(Exclusion { by, why: "is no member".into() }))
        };
        let by = |answers| find_exclusion(answers).map(|excluded| excluded.by.node);
        assert_eq!(
            by(vec![Err(NoReadIndex::Silent), refused("w1", true), refused("n2", false)]).as_deref(),
            Some("n2")
        );
        assert_eq!(by(vec![refused("n2", false), Ok(None)]), None);
        assert_eq!(by(vec![Err(NoReadIndex::Silent)]), None);
    }

    #[test]
    fn read_timeouts_grow_with_the_heartbeat() {
        let bounds_ms = |heartbeat_ms| {
            let configured = RaftTiming { heartbeat_ms, ..RaftTiming::default() }.round_trip_max();
            let Limits { stall, patience } = Limits::new(configured, Default::default());
            (stall.as_millis(), patience.as_millis())
        };
        assert_eq!(bounds_ms(50), (500, 2_000));
        assert_eq!(bounds_ms(300), (2_700, 5_400));
    }
}
