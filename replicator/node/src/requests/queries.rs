//! Serves queries: read-only calls of the module, which one replica evaluates without a log entry.
//!
//! Each query first runs on the apply loop with a small fuel budget. A *brief* query finishes there. A *long* query is
//! aborted, and restarts on a thread pool ([`long`]).

#[cfg(test)]
mod batch_tests;
mod long;
mod pool;
mod time;

use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use futures::future::join_all;
use replicator_environment::contain_panics;
use replicator_machine::RequestRefusal;
use replicator_scheduler::CallerId;
use replicator_types::Seed;
use tokio::sync::oneshot;

use self::{pool::QueryPool, time::QueryClock};
use super::{ReadConsistency, Requests, live::LiveQueries};
use crate::{
    apply::{EvaluatedQuery, QueryAnswer, QueryRequest, Turn},
    error::NodeError,
};

/// Live queries may use `1 / LIVE_SHARE` of the memory budget for clients.
const LIVE_SHARE: usize = 4;
/// How long [`Reads::query_one`] waits past a read's deadline. Each read needs its own timeout, because a batch runs
/// until the latest deadline of its reads.
const DEADLINE_GRACE: Duration = Duration::from_millis(50);

/// A read submitted through [`Reads::query_one`], with its response channel.
struct SingleRead {
    caller: CallerId,
    read: QueryRequest,
    deadline: Instant,
    answer: oneshot::Sender<QueryAnswer>,
}

/// Answers the queries and live queries of this node's clients.
pub struct Reads {
    pub(super) requests: Arc<Requests>,
    /// Linearizable reads queued for the next batch. Whoever queues the first read spawns [`Self::ask_singles`].
    singles: Mutex<Vec<SingleRead>>,
    query_pool: Arc<QueryPool>,
    query_clock: QueryClock,
    pub(super) live: Arc<LiveQueries>,
}

impl Reads {
    pub(crate) fn new(requests: Arc<Requests>) -> Arc<Self> {
        let live = Arc::new(LiveQueries::new(requests.client_memory().max() / LIVE_SHARE));
        Arc::new(Self {
            requests,
            singles: Mutex::default(),
            query_pool: Arc::default(),
            query_clock: QueryClock::default(),
            live,
        })
    }

    /// Serves one linearizable read. Concurrent reads are batched and share one read index request, because otherwise
    /// each read would wake every thread on its path.
    ///
    /// # Errors
    /// If this replica can't respond in time, or the module fails.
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
        let answered = tokio::time::timeout_at((deadline + DEADLINE_GRACE).into(), answered).await;
        let late = || NodeError::NotReady("no answer came in time; try again, or another node".into());
        answered.ok().and_then(Result::ok).unwrap_or_else(|| Err(late()))
    }

    /// Drains `singles`, waits until this replica has applied a read index, and evaluates the reads per connection.
    async fn ask_singles(self: Arc<Self>) {
        tokio::task::yield_now().await; // Let concurrent reads join the batch.
        // Close the batch first: the read index must be requested after its reads arrived (safety rule 11).
        let singles = mem::take(&mut *self.singles.lock().unwrap_or_else(PoisonError::into_inner));
        let deadline = singles.iter().map(|single| single.deadline).max().unwrap_or_else(Instant::now);
        if let Err(error) = self.requests.wait_for_consistency(ReadConsistency::Acknowledged, deadline).await {
            return singles.into_iter().for_each(|single| drop(single.answer.send(Err(error.clone()))));
        }
        let mut groups: BTreeMap<CallerId, Vec<SingleRead>> = BTreeMap::new();
        for single in singles.into_iter().filter(|single| !single.answer.is_closed()) {
            groups.entry(single.caller).or_default().push(single);
        }
        join_all(groups.into_iter().map(|(caller, group)| self.answer_singles(caller, group, deadline))).await;
    }

    /// Evaluates one connection's reads as a group. Long queries, and reads that didn't fit into the group's time
    /// slice, are then evaluated individually.
    async fn answer_singles(&self, caller: CallerId, singles: Vec<SingleRead>, deadline: Instant) {
        let reads = || singles.iter().map(|single| single.read.clone()).collect();
        let answers =
            if singles.len() > 1 { self.answer_first(caller, reads(), None, deadline).await } else { Vec::new() };
        let mut answers = answers.into_iter();
        let mut rest = Vec::new();
        for single in singles {
            match answers.next() {
                Some(Some(answered)) => drop(single.answer.send(answered)), // Fails only if the client is gone.
                attempt => rest.push((single, attempt.is_some())),
            }
        }
        join_all(rest.into_iter().map(|(single, is_long)| self.answer_single(single, is_long))).await;
    }

    /// Evaluates one read, and cancels it if the client stops waiting. `is_long` skips the attempt on the apply loop.
    async fn answer_single(&self, SingleRead { caller, read, deadline, mut answer }: SingleRead, is_long: bool) {
        let answered = async {
            if !is_long
                && let Some(Some(answered)) = self.answer_first(caller, vec![read.clone()], None, deadline).await.pop()
            {
                return answered;
            }
            Box::pin(self.answer_long(caller, &read, self.draw_seed(), true, deadline)).await.result
        };
        tokio::select! {
            biased;
            () = answer.closed() => {}
            answered = answered => drop(answer.send(answered)),
        }
    }

    /// Evaluates `reads` on this replica's applied state, which may be stale: call [`Requests::wait_for_consistency`]
    /// first. Returns one result per read, in order. Reads that miss `deadline` get an error.
    pub async fn query(&self, caller: CallerId, reads: &[QueryRequest], deadline: Instant) -> Vec<QueryAnswer> {
        self.query_with_seed(caller, reads, None, deadline).await
    }

    /// Like [`Self::query`], but all reads get `seed` for their random numbers. Without a `seed`, each read gets a
    /// new seed.
    pub async fn query_with_seed(
        &self,
        caller: CallerId,
        reads: &[QueryRequest],
        seed: Option<Seed>,
        deadline: Instant,
    ) -> Vec<QueryAnswer> {
        if let Err(error) = self.requests.wait_for_replay(deadline).await {
            return vec![Err(error); reads.len()];
        }
        let mut answers = self.answer(caller, reads, seed, deadline).await;
        // A lagging replica can't distinguish a new session from an expired session. Catch up, and retry those reads.
        let is_unknown =
            |answer: &QueryAnswer| matches!(answer, Err(NodeError::Refused(RequestRefusal::SessionExpired)));
        let unknown: Vec<usize> = (0..answers.len()).filter(|&read| is_unknown(&answers[read])).collect();
        if !unknown.is_empty() {
            let again: Vec<QueryRequest> = unknown.iter().map(|&read| reads[read].clone()).collect();
            let answered = match self.requests.wait_for_consistency(ReadConsistency::Acknowledged, deadline).await {
                Ok(()) => self.answer(caller, &again, seed, deadline).await,
                Err(error) => vec![Err(error); again.len()],
            };
            for (read, answer) in unknown.into_iter().zip(answered) {
                answers[read] = answer;
            }
        }
        answers
    }

    async fn answer(
        &self,
        caller: CallerId,
        reads: &[QueryRequest],
        seed: Option<Seed>,
        deadline: Instant,
    ) -> Vec<QueryAnswer> {
        let answers = self.answer_brief(caller, reads, seed, deadline).await;
        let long = reads.iter().zip(&answers).filter(|(_, answer)| answer.is_none());
        let next_seed = || seed.unwrap_or_else(|| self.draw_seed());
        let long: Vec<_> = long.map(|(read, _)| self.answer_long(caller, read, next_seed(), true, deadline)).collect();
        let mut long = join_all(long).await.into_iter().map(|evaluated| evaluated.result);
        answers.into_iter().filter_map(|answer| answer.or_else(|| long.next())).collect()
    }

    /// Evaluates all `reads` on the apply loop. Returns one element per read, with `None` for a long query.
    async fn answer_brief(
        &self,
        caller: CallerId,
        reads: &[QueryRequest],
        seed: Option<Seed>,
        deadline: Instant,
    ) -> Vec<Option<QueryAnswer>> {
        let mut answers = self.answer_first(caller, reads.to_vec(), seed, deadline).await;
        if answers.len() < reads.len() {
            // Split the remaining reads into groups of the size that just fit into one time slice.
            let groups = reads[answers.len()..].chunks(answers.len());
            let answered =
                join_all(groups.map(|group| Box::pin(self.answer_brief(caller, group, seed, deadline)))).await;
            answers.extend(answered.into_iter().flatten());
        }
        answers
    }

    /// Evaluates the prefix of `reads` that fits into one time slice of `caller`, and at least one read. `None` marks a
    /// long query. If the whole group fails, every read gets the error.
    async fn answer_first(
        &self,
        caller: CallerId,
        reads: Vec<QueryRequest>,
        seed: Option<Seed>,
        deadline: Instant,
    ) -> Vec<Option<QueryAnswer>> {
        let (count, seeds) = (reads.len(), reads.iter().map(|_| seed.unwrap_or_else(|| self.draw_seed())).collect());
        match self.send_to_machine(Turn::Awaited(caller), reads, seeds, deadline).await {
            Ok(answered) => answered.into_iter().map(|answered| Some(answered?.result)).collect(),
            Err(error) => vec![Some(Err(error)); count],
        }
    }

    /// Returns a new seed for a query's random numbers.
    pub(super) fn draw_seed(&self) -> Seed {
        Seed(self.requests.environment.random())
    }

    /// Like [`Self::answer_first`], but returns each query's metadata too, such as its duration.
    pub(super) async fn send_to_machine(
        &self,
        turn: Turn,
        reads: Vec<QueryRequest>,
        seeds: Vec<Seed>,
        deadline: Instant,
    ) -> Result<Vec<Option<EvaluatedQuery>>, NodeError> {
        self.requests.running_replica()?;
        let counted = &self.requests.count_queries(&reads);
        let send = |reads, seeds, time| async move {
            let answered = tokio::time::timeout_at(
                deadline.into(),
                self.requests.applier.answer_brief_queries(turn, reads, seeds, time),
            )
            .await;
            answered
                .ok()
                .flatten()
                .inspect(|answers| counted.add_times(answers))
                .ok_or_else(|| self.requests.why_no_answer())
        };
        let mut time = self.query_time(self.requests.clocks.estimate());
        if time.compare_at_us.is_some() {
            let answers = send(reads.clone(), seeds.clone(), time).await?;
            if !answers.is_empty() || reads.is_empty() {
                return Ok(answers);
            }
            // The first query's result depends on the log's time, which is stale. Advance the time, and retry.
            time = Box::pin(self.advance_query_time(deadline)).await;
        }
        send(reads, seeds, time).await
    }
}
