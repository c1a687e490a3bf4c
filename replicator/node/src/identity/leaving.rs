//! Hands this node's duties over before its process ends, so that writes don't wait until the others miss it.
//!
//! The strategy's steps last as long as they make progress, so none is cut short here. The node only stops repeating
//! refused steps, and stops at once if no majority is left that could take over.

use std::{pin::pin, time::Duration};

use futures::FutureExt as _;
use replicator_types::DiskId;
use tokio::time::sleep;

use super::{HandoverResult, NodeIdentity};
use crate::replica::RunningReplica;

/// How long a stopping node repeats a refused handover, and waits for its successor. The measured time of an election
/// is added. Also how long it hopes for voters that don't answer.
const PATIENCE: Duration = Duration::from_secs(2);
/// The pause between two attempts.
const RETRY: Duration = Duration::from_millis(200);
/// Ends even a handover that makes progress, because service managers in `package/` kill the process after a minute.
const STOP_MAX: Duration = Duration::from_secs(50);

impl NodeIdentity {
    /// Waits until a move of the role has `settled`, leaves the chain, and hands over the primary role. If that
    /// fails, the others go on as after a crash.
    pub(crate) async fn leave(&self, running: &RunningReplica, settled: impl Future<Output = ()>) {
        let has_no_majority = async {
            sleep(PATIENCE).await;
            while running.delays().election.is_some() {
                sleep(RETRY).await;
            }
        };
        tokio::select! {
            biased;
            () = settled.then(|()| self.give_up_duties(running)) => {}
            _ = self.folder.failed() => {}
            () = has_no_majority => tracing::info!("this node stops without a handover: no majority answers"),
            () = sleep(STOP_MAX) => tracing::warn!("this node stops before its handover has ended"),
        }
    }

    async fn give_up_duties(&self, running: &RunningReplica) {
        if let Err(error) = running.strategy.leave_group().await {
            tracing::info!(%error, "this node stops without leaving the chain first");
        }
        let mut patience = pin!(self.replica.outlast_election(PATIENCE));
        while running.is_primary() {
            match self.hand_over(running, "this node stops").await {
                HandoverResult::Taken => match self.wait_for_next_primary(running, PATIENCE).await {
                    Some(primary) if primary == self.disk => {}
                    _ => return,
                },
                HandoverResult::NotYet => {}
                HandoverResult::Nobody => return,
            }
            tokio::select! {
                biased;
                () = &mut patience => return,
                () = sleep(RETRY) => {}
            }
        }
    }

    /// Returns the primary that follows this node's transfer of the role, which may be this node again. None if there
    /// is none after `patience` and the measured time of an election.
    pub async fn wait_for_next_primary(&self, running: &RunningReplica, patience: Duration) -> Option<DiskId> {
        let mut view = running.strategy.view();
        let epoch = view.borrow().epoch;
        let elected = async {
            let next = view.wait_for(|view| view.primary.is_some_and(|disk| disk != self.disk || view.epoch > epoch));
            next.await.ok()?.primary
        };
        tokio::select! {
            biased;
            primary = elected => primary,
            () = self.replica.outlast_election(patience) => None,
        }
    }
}
