//! Answers queries, alone or in groups, after making sure that this replica's state is recent enough for them.

mod long;
mod pool;
mod time;

use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, PoisonError},
    time::{Duration, Instant},
};

use futures::{TryFutureExt as _, future::join_all};
use replicator_environment::contain_panics;
use replicator_machine::RequestRefusal;
use replicator_scheduler::CallerId;
use replicator_types::LogIndex;
use tokio::sync::oneshot;

pub(super) use self::{pool::QueryPool, time::QueryClock};
use super::Requests;
use crate::{
    apply::{EvaluatedQuery, QueryAnswer, QueryRequest, Turn},
    error::NodeError,
};

/// How recent this replica's state must be before it answers a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadConsistency {
    /// The state must include every write that was acknowledged before the read, so the read is linearizable.
    Acknowledged,
    /// The state must include the entry at this log index.
    Index(LogIndex),
    /// Any state will do, however old.
    Anything,
}

/// How much later than its own deadline a read may be answered, because a group of reads shares the latest deadline.
const GRACE: Duration = Duration::from_millis(50);

/// A read that arrived alone, and the channel for its answer.
pub(super) struct SingleRead {
    caller: CallerId,
    read: QueryRequest,
    deadline: Instant,
    answer: oneshot::Sender<QueryAnswer>,
}

impl Requests {
    /// Answers one linearizable read. Reads that arrive at the same time share one request to the primary, since
    /// otherwise each read would wake every thread on the way.
    ///
    /// # Errors
    /// If this replica can't answer in time, or the module fails.
    pub async fn query_one(self: &Arc<Self>, caller: CallerId, read: QueryRequest, deadline: Instant) -> QueryAnswer {
        let (answer, answered) = oneshot::channel();
        let is_first = {
            let mut waiting = self.singles.lock().unwrap_or_else(PoisonError::into_inner);
            waiting.push(SingleRead { caller, read, deadline, answer });
            waiting.len() == 1
        };
        if is_first {
            tokio::spawn(contain_panics(self.clone().ask_singles()));
        }
        let answered = tokio::time::timeout_at((deadline + GRACE).into(), answered).await;
        let late = || NodeError::NotReady("no answer came in time; try again, or another node".into());
        answered.ok().and_then(Result::ok).unwrap_or_else(|| Err(late()))
    }

    async fn ask_singles(self: Arc<Self>) {
        tokio::task::yield_now().await; // Other reads may be about to arrive.
        let singles = mem::take(&mut *self.singles.lock().unwrap_or_else(PoisonError::into_inner));
        let deadline = singles.iter().map(|single| single.deadline).max().unwrap_or_else(Instant::now);
        if let Err(error) = self.wait_for_consistency(ReadConsistency::Acknowledged, deadline).await {
            return singles.into_iter().for_each(|single| drop(single.answer.send(Err(error.clone()))));
        }
        let mut groups: BTreeMap<CallerId, Vec<SingleRead>> = BTreeMap::new();
        for single in singles.into_iter().filter(|single| !single.answer.is_closed()) {
            groups.entry(single.caller).or_default().push(single);
        }
        join_all(groups.into_iter().map(|(caller, group)| self.answer_singles(caller, group, deadline))).await;
    }

    /// Answers the reads of one connection. They go to the machine as one group. The long reads, and the reads for
    /// which the group's turn was too short, are then answered separately.
    async fn answer_singles(&self, caller: CallerId, singles: Vec<SingleRead>, deadline: Instant) {
        let reads = || singles.iter().map(|single| single.read.clone()).collect();
        let answers = if singles.len() > 1 { self.answer_first(caller, reads(), deadline).await } else { Vec::new() };
        let mut answers = answers.into_iter();
        let mut rest = Vec::new();
        for single in singles {
            match answers.next() {
                Some(Some(answered)) => drop(single.answer.send(answered)), // Fails only if the client has left.
                attempt => rest.push((single, attempt.is_some())),
            }
        }
        join_all(rest.into_iter().map(|(single, is_long)| self.answer_single(single, is_long))).await;
    }

    /// Answers a read, unless its client gives up first.
    async fn answer_single(&self, SingleRead { caller, read, deadline, mut answer }: SingleRead, is_long: bool) {
        let answered = async {
            if !is_long
                && let Some(Some(answered)) = self.answer_first(caller, vec![read.clone()], deadline).await.pop()
            {
                return answered;
            }
            Box::pin(self.answer_long(caller, &read, true, deadline)).await.result
        };
        tokio::select! {
            biased;
            () = answer.closed() => {}
            answered = answered => drop(answer.send(answered)),
        }
    }

    /// Answers each of the reads from this replica's current state. [`Self::wait_for_consistency`] makes sure in
    /// advance that the state is recent enough. Reads that can't be answered in time get an error.
    pub async fn query(&self, caller: CallerId, reads: &[QueryRequest], deadline: Instant) -> Vec<QueryAnswer> {
        if let Err(error) = self.wait_for_replay(deadline).await {
            return vec![Err(error); reads.len()];
        }
        let mut answers = self.answer(caller, reads, deadline).await;
        // Maybe this replica just doesn't know a new session yet. So repeat these reads after it has caught up.
        let is_unknown =
            |answer: &QueryAnswer| matches!(answer, Err(NodeError::Refused(RequestRefusal::SessionExpired)));
        let unknown: Vec<usize> = (0..answers.len()).filter(|&read| is_unknown(&answers[read])).collect();
        if !unknown.is_empty() {
            let again: Vec<QueryRequest> = unknown.iter().map(|&read| reads[read].clone()).collect();
            let answered = match self.wait_for_consistency(ReadConsistency::Acknowledged, deadline).await {
                Ok(()) => self.answer(caller, &again, deadline).await,
                Err(error) => vec![Err(error); again.len()],
            };
            for (read, answer) in unknown.into_iter().zip(answered) {
                answers[read] = answer;
            }
        }
        answers
    }

    /// Waits until this replica's state is recent enough for a read.
    ///
    /// # Errors
    /// If that takes longer than `deadline`, the machine has halted, or a required confirmation by the primary is
    /// missing.
    pub async fn wait_for_consistency(&self, must_see: ReadConsistency, deadline: Instant) -> Result<(), NodeError> {
        if self.is_witness {
            self.running_replica()?; // A witness applies nothing, so it redirects the client instead of waiting.
        }
        let index = match must_see {
            ReadConsistency::Acknowledged => self.health.read_index(deadline).await?,
            ReadConsistency::Index(index) => index,
            ReadConsistency::Anything => return Ok(()),
        };
        let mut state = self.applied();
        // Drop the state that this returns, because it holds a lock. `check_halted` takes this lock again, and would
        // wait for ever if the apply loop is already waiting for it.
        let reached = state.wait_for(|state| state.halted.is_some() || state.index() >= Some(index)).map_ok(drop);
        // If the apply loop has ended, nothing more is reached.
        let in_time = tokio::time::timeout_at(deadline.into(), reached).await.is_ok_and(|reached| reached.is_ok());
        self.check_halted()?;
        if in_time {
            return Ok(());
        }
        let applied = self.applier.state.borrow().index().unwrap_or_default();
        Err(NodeError::NotReady(format!("this replica is behind: it has applied {applied}, not {index}")))
    }

    async fn answer(&self, caller: CallerId, reads: &[QueryRequest], deadline: Instant) -> Vec<QueryAnswer> {
        let answers = self.answer_brief(caller, reads, deadline).await;
        let long = reads.iter().zip(&answers).filter(|(_, answer)| answer.is_none());
        let long: Vec<_> = long.map(|(read, _)| self.answer_long(caller, read, true, deadline)).collect();
        let mut long = join_all(long).await.into_iter().map(|evaluated| evaluated.result);
        answers.into_iter().filter_map(|answer| answer.or_else(|| long.next())).collect()
    }

    /// Answers each of the reads, except for the long ones.
    async fn answer_brief(
        &self,
        caller: CallerId,
        reads: &[QueryRequest],
        deadline: Instant,
    ) -> Vec<Option<QueryAnswer>> {
        let mut answers = self.answer_first(caller, reads.to_vec(), deadline).await;
        if answers.len() < reads.len() {
            // The remaining reads are sent to the machine in groups as large as the one that it has just answered.
            let groups = reads[answers.len()..].chunks(answers.len());
            let answered = join_all(groups.map(|group| Box::pin(self.answer_brief(caller, group, deadline)))).await;
            answers.extend(answered.into_iter().flatten());
        }
        answers
    }

    /// Answers the first of these reads: at least one, and as many as the machine manages in one turn of their caller.
    /// None stands for a long one. An error applies to all of them.
    async fn answer_first(
        &self,
        caller: CallerId,
        reads: Vec<QueryRequest>,
        deadline: Instant,
    ) -> Vec<Option<QueryAnswer>> {
        let count = reads.len();
        match self.send_to_machine(Turn::Awaited(caller), reads, deadline).await {
            Ok(answered) => answered.into_iter().map(|answered| Some(answered?.result)).collect(),
            Err(error) => vec![Some(Err(error)); count],
        }
    }

    /// Like [`Self::answer_first`], but returns details, such as how long each query took.
    pub(super) async fn send_to_machine(
        &self,
        turn: Turn,
        reads: Vec<QueryRequest>,
        deadline: Instant,
    ) -> Result<Vec<Option<EvaluatedQuery>>, NodeError> {
        self.running_replica()?;
        let counted = &self.count_queries(&reads);
        let send = |reads, time| async move {
            let answered =
                tokio::time::timeout_at(deadline.into(), self.applier.answer_brief_queries(turn, reads, time)).await;
            answered.ok().flatten().inspect(|answers| counted.add_times(answers)).ok_or_else(|| self.why_no_answer())
        };
        let mut time = self.query_time(self.clocks.estimate());
        if time.compare_at_us.is_some() {
            let answers = send(reads.clone(), time).await?;
            if !answers.is_empty() || reads.is_empty() {
                return Ok(answers);
            }
            time = Box::pin(self.advance_query_time(deadline)).await;
        }
        send(reads, time).await
    }
}
