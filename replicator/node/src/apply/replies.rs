//! Passes the apply thread's replies to the runtime that serves clients, as one message per batch.
//!
//! Waking a task on another thread costs a system call. Replying directly to 64 connections would cost 64 system calls,
//! and the receiving thread would wake up for a few replies at a time.

use tokio::sync::{mpsc, oneshot};

use super::{EntryOutcome, EntryResult, EvaluatedQuery, OutcomesSender};

/// The results for a prefix of a query group. `None` marks a long query, which must restart on another thread.
pub(crate) type GroupAnswers = Vec<Option<EvaluatedQuery>>;

/// A reply, with the channel to its caller.
pub(crate) enum Reply {
    Outcome(oneshot::Sender<EntryResult>, EntryOutcome),
    /// Outcomes for one pipeline, each tagged with the pipeline's number for the entry.
    Pipelined(OutcomesSender, Vec<(u64, EntryResult)>),
    Queries(oneshot::Sender<GroupAnswers>, GroupAnswers),
}

impl Reply {
    /// Sends the reply, unless its caller no longer waits.
    pub(super) fn send(self) {
        match self {
            Self::Outcome(caller, outcome) => drop(caller.send(Ok(outcome))),
            Self::Pipelined(caller, outcomes) => drop(caller.send(outcomes)),
            Self::Queries(caller, answers) => drop(caller.send(answers)),
        }
    }
}

/// Queues replies for the task that sends them. Unbounded, because the number of waiting entries and queries is
/// limited.
pub(super) struct ReplyQueue(mpsc::UnboundedSender<Vec<Reply>>);

impl ReplyQueue {
    /// Starts the task that sends the replies, on the current runtime.
    pub(super) fn start() -> Self {
        let (queue, mut batches) = mpsc::unbounded_channel::<Vec<Reply>>();
        tokio::spawn(async move {
            while let Some(batch) = batches.recv().await {
                batch.into_iter().for_each(Reply::send);
            }
        });
        Self(queue)
    }

    pub(super) fn push(&self, batch: Vec<Reply>) {
        if !batch.is_empty() {
            let _ = self.0.send(batch); // Fails only when the node ends.
        }
    }
}
