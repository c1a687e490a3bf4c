//! Asks the primary, which may be this node, for the log index that a linearizable read must see.
//!
//! Reads that arrive during one round trip share the next one, which begins after all of them arrived (safety rule 11).

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use replicator_replication::{Member, transport::TransportError};
use replicator_types::LogIndex;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::Instant,
};

use crate::{
    addresses::Addresses,
    apply::{AppliedState, Waiters},
    replica::{Exclusion, Replica, RunningReplica},
};

/// The most reads that share one request to the primary.
const GROUP_MAX: usize = 4_096;
const BACKOFF: Duration = Duration::from_millis(10);
/// How long the primary may take to confirm a log index, if the nodes are close to each other.
const ROUND_MAX: Duration = Duration::from_millis(500);
/// How many round trips between distant nodes it may take to get a log index: one from this node to the primary, and
/// four for the primary's check along a chain of five nodes.
const ROUND_TRIPS: u32 = 5;
/// After this long, and at least two requests, without a confirmed primary, clients' requests that need one are
/// refused. This is longer than an election, so that clients don't leave during one.
const PATIENCE: Duration = Duration::from_secs(2);

/// The channel for a read's log index.
pub(super) type ReadWaiter = oneshot::Sender<LogIndex>;

/// Returns how long one request to the primary may take, and how long this node waits for a confirmed primary before it
/// refuses clients' requests.
fn bounds(round_trip_max: Duration) -> (Duration, Duration) {
    let round = ROUND_MAX.max(ROUND_TRIPS * round_trip_max);
    (round, PATIENCE.max(2 * round))
}

/// Requests log indexes for waiting reads while the node runs. Health checks are reads too. They never stop, so this
/// task always notices when there is no primary.
pub(super) async fn run(
    replica: Replica,
    running: Arc<RunningReplica>,
    addresses: Addresses,
    waiters: Arc<Waiters>,
    applied: watch::Receiver<AppliedState>,
    mut incoming: mpsc::Receiver<ReadWaiter>,
) {
    let mut group = Vec::new();
    let (round_max, patience) = bounds(running.strategy.group().round_trip_max());
    let (mut in_vain_since, mut has_asked_members) = (None, false);
    while incoming.recv_many(&mut group, GROUP_MAX).await > 0 {
        let index = loop {
            group.retain(|reader: &ReadWaiter| !reader.is_closed());
            if group.is_empty() {
                break None;
            }
            let (began, applied_before) = (Instant::now(), applied.borrow().index());
            let (index, mut excluded) = match round(&running, &addresses, round_max).await {
                Ok(index) => {
                    // What is applied here was committed before the round began.
                    assert!(
                        Some(index) >= applied_before,
                        "reads from {index}, below the applied entry {applied_before:?} (9)"
                    );
                    (Some(index), None)
                }
                Err(NoReadIndex::Excluded(excluded)) => (None, Some(excluded)),
                Err(NoReadIndex::Silent) => (None, None),
            };
            in_vain_since = if index.is_some() { None } else { in_vain_since.or(Some(began)) };
            let in_vain = in_vain_since.is_some_and(|since| since.elapsed() >= patience);
            if index.is_none() && excluded.is_none() {
                if in_vain {
                    excluded = excluded_by_members(&running, &addresses, round_max).await;
                } else if !std::mem::replace(&mut has_asked_members, true) {
                    // A node that was removed before it started never hears from a primary. So ask the members early.
                    // Otherwise this node's clients would have to wait until `patience` is over.
                    excluded = tokio::select! {
                        excluded = excluded_by_members(&running, &addresses, round_max) => excluded,
                        () = another_primary(&running) => None,
                    };
                }
            }
            let has_lost_primary = excluded.is_some() || in_vain;
            if excluded.is_some() {
                // This node has been removed from the cluster, so it will never apply the entries that its clients wait
                // for.
                waiters.clear();
            }
            replica.set_lost_primary(has_lost_primary, excluded);
            if index.is_some() || has_lost_primary {
                break index;
            }
            tokio::time::sleep(BACKOFF).await;
        };
        for reader in group.drain(..) {
            let _ = index.map(|index| reader.send(index));
        }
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
async fn round(running: &RunningReplica, addresses: &Addresses, bound: Duration) -> Result<LogIndex, NoReadIndex> {
    let primary = running.primary().ok_or(NoReadIndex::Silent)?;
    let asked = async {
        if primary.disk == running.envelope.from {
            let confirmed = tokio::time::timeout(bound, running.strategy.read_index()).await;
            return confirmed.ok().flatten().ok_or(NoReadIndex::Silent);
        }
        ask(running, addresses, &primary, bound).await?.ok_or(NoReadIndex::Silent)
    };
    let mut view = running.strategy.view();
    let deposed = async { drop(view.wait_for(|view| view.primary != Some(primary.disk)).await) };
    tokio::select! {
        index = asked => index,
        () = deposed => Err(NoReadIndex::Silent),
    }
}

/// Completes when this node learns of a new primary.
async fn another_primary(running: &RunningReplica) {
    let mut view = running.strategy.view();
    let known = view.borrow().primary;
    let _ = view.wait_for(|view| view.primary.is_some() && view.primary != known).await;
}

/// Asks another member for the log index that a read must see now. None if that member isn't the primary.
async fn ask(
    running: &RunningReplica,
    addresses: &Addresses,
    member: &Member,
    bound: Duration,
) -> Result<Option<LogIndex>, NoReadIndex> {
    let channel = addresses.member(member).map_err(|_| NoReadIndex::Silent)?;
    channel.read_index(running.envelope_to(member.disk), bound).await.map_err(|error| match error {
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
    let answers = join_all(others.map(|member| ask(running, addresses, member, bound))).await;
    find_exclusion(answers)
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
            let (round, patience) = bounds(RaftTiming { heartbeat_ms, ..RaftTiming::default() }.round_trip_max());
            (round.as_millis(), patience.as_millis())
        };
        assert_eq!(bounds_ms(50), (500, 2_000));
        assert_eq!(bounds_ms(300), (2_700, 5_400));
    }
}
