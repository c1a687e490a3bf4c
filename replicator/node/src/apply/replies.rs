//! Passes the apply thread's replies to the runtime that serves clients, a whole batch in one message.
//!
//! Waking a task on another thread takes a system call. With 64 connections, a batch would make 64 of them, and the
//! clients' thread would wake up for a few replies at a time.

use tokio::sync::{mpsc, oneshot};

use super::{EntryOutcome, EntryResult, EvaluatedQuery, OutcomesSender};

/// The answers to the first queries of a group. None stands for a long query.
pub(crate) type GroupAnswers = Vec<Option<EvaluatedQuery>>;

/// A reply, with the channel of the caller who waits for it.
pub(crate) enum Reply {
    Outcome(oneshot::Sender<EntryResult>, EntryOutcome),
    /// The outcomes of one pipeline's entries, each with its number.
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

/// The queue of replies. It needs no limit, because the number of waiting entries and queries is limited.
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
