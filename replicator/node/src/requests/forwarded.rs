//! The primary's handlers for entries that followers forward from their clients.
//!
//! A high-latency follower pipelines its batches, and their RPCs may be reordered. The primary proposes the batches in
//! the follower's order, so that no session sees a gap in its sequence numbers.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use replicator_machine::Entry;
use replicator_replication::{
    ProposalOutcome,
    transport::{BatchOrder, Envelope, ForwardResult},
};
use replicator_types::{DiskId, Incarnation, LogIndex, codec};
use tokio::sync::watch;

use super::{ENTRY_BYTES_MAX, Requests, proposer::propose};
use crate::{error::EnvelopeError, replica::RunningReplica};

/// How long the primary waits for a forwarded batch's outcome before it acknowledges the mere proposal. The wait paces
/// a low-latency follower, which fills its next batch meanwhile.
const OUTCOME_WAIT_MAX: Duration = Duration::from_millis(20);

impl Requests {
    /// Proposes entries that a follower has forwarded without an order, as only release 0.8 does.
    ///
    /// # Errors
    /// If an entry is undecodable or too large: once logged, it would halt every replica's state machine or log. Also
    /// if a leadership change leaves the outcome unknown.
    pub async fn on_propose(
        &self,
        running: &RunningReplica,
        entries: Vec<Bytes>,
    ) -> Result<ForwardResult, EnvelopeError> {
        await_outcome(self.check_and_propose(running, entries).await?).await
    }

    /// Proposes a forwarded batch in the follower's `order`. Also returns the log's last index, which lets the follower
    /// tell slow entries from lost entries.
    ///
    /// # Errors
    /// As [`Self::on_propose`].
    pub async fn on_propose_in_order(
        &self,
        running: &RunningReplica,
        sender: &Envelope,
        order: BatchOrder,
        entries: Vec<Bytes>,
    ) -> Result<(ForwardResult, LogIndex), EnvelopeError> {
        let last = self.forwarders.last_batch(running, sender.from);
        let result =
            propose_in_sequence(&last, sender.incarnation, order, self.check_and_propose(running, entries)).await?;
        Ok((result, self.log.ends().last.unwrap_or_default().index))
    }

    async fn check_and_propose(&self, running: &RunningReplica, mut entries: Vec<Bytes>) -> Proposed {
        for entry in &mut entries {
            if entry.len() > ENTRY_BYTES_MAX {
                let (bytes, max) = (entry.len(), ENTRY_BYTES_MAX);
                return Err(EnvelopeError::Refused(format!("an entry of {bytes} bytes; at most {max} are taken")));
            }
            let decoded = codec::in_parts(entry, || codec::decode(entry));
            let decoded: Entry = decoded.map_err(|error| EnvelopeError::Refused(error.to_string()))?;
            // A follower's fast clock must not advance the log's time (safety rule 15).
            let time_us = self.clocks.clamp_future_time(decoded.time_us);
            if time_us != decoded.time_us {
                *entry = codec::encode(&Entry { time_us, ..decoded }).into();
            }
        }
        running.strategy.announce_commits_soon();
        Ok(propose(running, &*self.log, &self.clocks, entries).await)
    }
}

/// A future for the outcome of proposed entries, or the reason why they are invalid.
type Proposed = Result<BoxFuture<'static, ProposalOutcome>, EnvelopeError>;

async fn await_outcome(outcome: BoxFuture<'static, ProposalOutcome>) -> Result<ForwardResult, EnvelopeError> {
    match tokio::time::timeout(OUTCOME_WAIT_MAX, outcome).await {
        // The follower learns the outcome by applying the entries, and retries if they never arrive.
        Ok(ProposalOutcome::Applied) | Err(_) => Ok(ForwardResult::Taken),
        Ok(ProposalOutcome::Refused) => Ok(ForwardResult::NotPrimary),
        Ok(ProposalOutcome::DiskFull) => Ok(ForwardResult::DiskFull),
        Ok(ProposalOutcome::Unknown) => {
            Err(EnvelopeError::NotReady("the primary has changed; propose them again".into()))
        }
    }
}

/// A follower's highest-numbered batch that was proposed or rejected.
#[derive(Clone, Copy, Default)]
struct LastBatch {
    /// The follower's incarnation, and the batch's number.
    id: (u64, u64),
    is_accepted: bool,
}

/// The [`LastBatch`] of each member that forwards entries.
#[derive(Default)]
pub(super) struct Forwarders(Mutex<BTreeMap<DiskId, watch::Sender<LastBatch>>>);

impl Forwarders {
    fn last_batch(&self, running: &RunningReplica, sender: DiskId) -> watch::Sender<LastBatch> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !all.contains_key(&sender) {
            let members = running.members();
            all.retain(|disk, _| members.iter().any(|member| member.disk == *disk));
        }
        all.entry(sender).or_default().clone()
    }
}

/// Runs `proposing` in batch order. A pipelined batch (`order.follows`) waits for its predecessor, and is rejected if
/// the predecessor was. If the predecessor is lost, the follower cancels this RPC too, or its retry ends the wait.
async fn propose_in_sequence(
    last: &watch::Sender<LastBatch>,
    incarnation: Incarnation,
    order: BatchOrder,
    proposing: impl Future<Output = Proposed>,
) -> Result<ForwardResult, EnvelopeError> {
    let [previous, id] = [order.number.saturating_sub(1), order.number].map(|number| (incarnation.0, number));
    if order.follows {
        let _ = last.subscribe().wait_for(|last| last.id >= previous).await; // Fails only without a sender.
    }
    let before = *last.borrow();
    if before.id >= id {
        return Ok(ForwardResult::NotPrimary); // Stale RPC: the follower has since sent later batches.
    }
    let end_turn = |is_accepted| last.send_modify(|last| *last = LastBatch { id: id.max(last.id), is_accepted });
    if order.follows && !before.is_accepted {
        end_turn(false);
        return Ok(ForwardResult::NotPrimary);
    }
    let outcome = proposing.await.inspect_err(|_| end_turn(false))?;
    // Release the next batch optimistically. Peer RPCs share one thread, so an immediate rejection is recorded below
    // before that batch runs.
    end_turn(true);
    let result = await_outcome(outcome).await;
    if !matches!(result, Ok(ForwardResult::Taken)) {
        end_turn(false);
    }
    result
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, future::join_all};

    use super::*;

    /// Delivers batches, each with its number and whether it follows. Returns those that reach the group, in order.
    async fn deliver(batches: &[(u64, bool)], refused: u64) -> Vec<u64> {
        let (last, proposed) = (watch::Sender::default(), &Mutex::new(Vec::new()));
        let calls = batches.iter().map(|&(number, follows)| {
            propose_in_sequence(&last, Incarnation(1), BatchOrder { number, follows }, async move {
                proposed.lock().unwrap().push(number);
                let outcome = if number == refused { ProposalOutcome::Refused } else { ProposalOutcome::Applied };
                Ok(std::future::ready(outcome).boxed())
            })
        });
        let results = join_all(calls).await;
        let proposed = proposed.lock().unwrap().clone();
        for ((number, _), result) in batches.iter().zip(results) {
            assert_eq!(result.unwrap() == ForwardResult::Taken, proposed.contains(number) && *number != refused);
        }
        proposed
    }

    #[tokio::test(start_paused = true)]
    async fn batches_are_proposed_in_order_and_never_behind_a_gap() {
        assert_eq!(deliver(&[(3, true), (2, true), (1, false)], 0).await, [1, 2, 3]);
        assert_eq!(deliver(&[(4, true), (3, true), (2, true), (1, false)], 2).await, [1, 2]);
        assert_eq!(deliver(&[(1, false), (2, true), (3, false), (4, true)], 1).await, [1, 3, 4]);
        assert_eq!(deliver(&[(2, true), (3, false), (1, false), (4, true)], 0).await, [3, 4], "1 and 2 were given up");
    }
}
