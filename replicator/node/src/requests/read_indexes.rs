//! Gets read indexes from the primary, which may be this node. A replica must apply its log up to the read index before
//! it serves a linearizable read.
//!
//! [`rounds`] schedules the requests and detects the loss of the primary. This file sends the RPCs.

mod gathering;
mod rounds;

use std::{sync::Arc, time::Duration};

use futures::{
    FutureExt as _, TryFutureExt as _,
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

/// Timeout of one read index request. It only cleans up lost requests: later rounds don't wait for earlier rounds.
const ROUND_TIMEOUT: Duration = Duration::from_secs(30);

/// Delivers the read index to a waiting read. Dropping the sender fails the read.
pub(super) type ReadWaiter = oneshot::Sender<LogIndex>;

/// The task that gets this node's read indexes.
pub(super) struct ReadIndexes {
    pub(super) replica: Replica,
    pub(super) running: Arc<RunningReplica>,
    pub(super) addresses: Addresses,
    pub(super) waiters: Arc<Waiters>,
    pub(super) applied: watch::Receiver<AppliedState>,
    /// The round-trip time that `heartbeat_ms` implies.
    pub(super) configured_round_trip: Duration,
}

impl ReadIndexes {
    /// Serves `incoming` until the channel closes. Periodic health checks request read indexes too, so even an idle
    /// node detects the loss of the primary.
    pub(super) async fn run(self, incoming: mpsc::Receiver<ReadWaiter>) {
        rounds::run(&self, incoming).await;
    }
}

impl Cluster for ReadIndexes {
    fn ask_primary(&self) -> BoxFuture<'_, Result<LogIndex, NoReadIndex>> {
        async move {
            let (began, applied) = (Instant::now(), self.applied.borrow().index());
            let index = round(&self.running, &self.addresses).await?;
            // `applied` was committed before the round began, so the read index must cover it (invariant 9).
            assert!(Some(index) >= applied, "reads from {index}, below the applied entry {applied:?} (9)");
            self.running.meter.record_read(began);
            Ok(index)
        }
        .boxed()
    }

    fn ask_members(&self) -> BoxFuture<'_, Option<Exclusion>> {
        excluded_by_members(&self.running, &self.addresses, self.limits().stall_timeout).boxed()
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

/// Why a read index request failed.
enum NoReadIndex {
    /// The peer rejects this node, for example because this node was removed from the cluster.
    Excluded(Exclusion),
    /// No primary is known, the RPC failed, or the target didn't confirm its leadership.
    Unconfirmed,
}

/// Requests one read index from the current primary. Fails early if this node's view of the primary changes.
async fn round(running: &RunningReplica, addresses: &Addresses) -> Result<LogIndex, NoReadIndex> {
    let primary = running.primary().ok_or(NoReadIndex::Unconfirmed)?;
    let asked = async {
        if primary.disk == running.envelope.from {
            let confirmed = timeout(ROUND_TIMEOUT, running.strategy.read_index()).await;
            return confirmed.ok().flatten().ok_or(NoReadIndex::Unconfirmed);
        }
        request_read_index(running, addresses, &primary).await?.ok_or(NoReadIndex::Unconfirmed)
    };
    let mut view = running.strategy.view();
    let deposed = async { drop(view.wait_for(|view| view.primary != Some(primary.disk)).await) };
    tokio::select! {
        index = asked => index,
        () = deposed => Err(NoReadIndex::Unconfirmed),
    }
}

/// Sends a read index RPC to `member`. Returns `Ok(None)` if `member` isn't confirmed as the primary.
async fn request_read_index(
    running: &RunningReplica,
    addresses: &Addresses,
    member: &Member,
) -> Result<Option<LogIndex>, NoReadIndex> {
    let channel = addresses.member(member).map_err(|_| NoReadIndex::Unconfirmed)?;
    channel.read_index(running.envelope_to(member.disk), ROUND_TIMEOUT).await.map_err(|error| match error {
        TransportError::Refused(why) => NoReadIndex::Excluded(Exclusion { by: member.clone(), why }),
        _ => NoReadIndex::Unconfirmed,
    })
}

/// Polls the other members, with timeout `bound`, to learn whether this node was removed. A node that was removed
/// during an election never hears of the new primary, so it can't ask there.
///
/// One accepting member outweighs all rejections: the other members may not know yet that this node was added. But
/// nodes that were removed together accept each other, so only current members count, if a peer can list them.
async fn excluded_by_members(running: &RunningReplica, addresses: &Addresses, bound: Duration) -> Option<Exclusion> {
    let members = running.members();
    let others = members.iter().filter(|member| member.disk != running.envelope.from);
    let poll =
        |member| timeout(bound, request_read_index(running, addresses, member)).map_ok(move |answer| (member, answer));
    let answers: Vec<_> = join_all(others.map(poll)).await.into_iter().flatten().collect();
    let mut current = None;
    if answers.iter().any(|(_, answer)| answer.is_ok()) {
        let rejecting = answers.iter().filter(|(_, answer)| matches!(answer, Err(NoReadIndex::Excluded(_))));
        let lists = join_all(rejecting.map(|(member, _)| request_members(running, addresses, member, bound))).await;
        current = lists.into_iter().flatten().next();
    }
    let is_current = |member: &Member| current.as_ref().is_none_or(|list| list.iter().any(|it| it.disk == member.disk));
    find_exclusion(answers.into_iter().filter(|(member, _)| is_current(member)).map(|(_, answer)| answer).collect())
}

/// Requests the membership from `member`, which returns it only while it is caught up and in contact with a primary.
async fn request_members(
    running: &RunningReplica,
    addresses: &Addresses,
    member: &Member,
    bound: Duration,
) -> Option<Vec<Member>> {
    addresses.member(member).ok()?.members(running.envelope.history(), bound).await.ok()?
}

/// Returns a rejection, unless some member accepts this node. Prefers a replica's rejection to a witness's, because
/// clients are redirected to the rejecting member.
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
            by(vec![Err(NoReadIndex::Unconfirmed), refused("w1", true), refused("n2", false)]).as_deref(),
            Some("n2")
        );
        assert_eq!(by(vec![refused("n2", false), Ok(None)]), None);
        assert_eq!(by(vec![Err(NoReadIndex::Unconfirmed)]), None);
    }

    #[test]
    fn read_timeouts_grow_with_the_heartbeat() {
        let bounds_ms = |heartbeat_ms| {
            let configured = RaftTiming { heartbeat_ms, ..RaftTiming::default() }.round_trip_max();
            let Limits { stall_timeout, primary_timeout } = Limits::new(configured, Default::default());
            (stall_timeout.as_millis(), primary_timeout.as_millis())
        };
        assert_eq!(bounds_ms(50), (500, 2_000));
        assert_eq!(bounds_ms(300), (2_700, 5_400));
    }
}
