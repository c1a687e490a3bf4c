//! Pipelines the requests of one client.
//!
//! Works like [`Requests::execute`], but a whole batch shares one acquisition of the waiters' lock, one message to the
//! proposer, one timer and one message with the outcomes.

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use replicator_types::Seed;
use tokio::sync::mpsc;

use super::{ASK_MAX, ExecutedRequest, Request, Requests, writes::outcome_of};
use crate::{
    apply::{EntryResult, OutcomesSender, ReplyTo},
    error::NodeError,
};

/// Maximum number of outcome messages received in one call.
const MESSAGES_MAX: usize = 1_024;
/// Extends the deadline of a request whose waiter is already gone, because its outcome is in transit to the pipeline.
const ARRIVAL_TIME: Duration = Duration::from_millis(10);

/// A request in flight.
struct PendingRequest<T> {
    seed: Seed,
    deadline: Instant,
    /// The caller's tag.
    tag: T,
}

/// One client's requests in flight. Dropping the pipeline abandons them, but they may still be executed.
pub struct Pipeline<T> {
    requests: Arc<Requests>,
    finished: OutcomesSender,
    outcomes: mpsc::UnboundedReceiver<Vec<(u64, EntryResult)>>,
    /// The requests in submission order, starting at the oldest request in flight. `None` marks a finished request.
    pending: VecDeque<Option<PendingRequest<T>>>,
    /// The number of `pending[0]`. `pending[i]` has the number `first + i`, which tags its outcome.
    first: u64,
    len: usize,
}

/// The result of a request, with the tag that its caller gave it.
pub type PipelineResult<T> = (T, Result<ExecutedRequest, NodeError>);

impl Requests {
    #[must_use]
    pub fn pipeline<T>(self: &Arc<Self>) -> Pipeline<T> {
        let (finished, outcomes) = mpsc::unbounded_channel(); // The queue never holds more than the requests in flight.
        let (finished, pending) = (Arc::new(finished), VecDeque::new());
        Pipeline { requests: self.clone(), finished, outcomes, pending, first: 0, len: 0 }
    }
}

impl<T> Pipeline<T> {
    /// The number of requests in flight.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Queues `requests` for the proposer, in order. Returns the errors of the requests that couldn't be queued.
    ///
    /// `deadline` must not decrease from call to call, because only the oldest request's deadline is monitored.
    pub async fn begin(&mut self, requests: Vec<(T, Request)>, deadline: Instant) -> Vec<PipelineResult<T>> {
        if let Err(error) = self.requests.running_replica().and_then(|_| self.requests.replica.check_primary()) {
            return refuse_all(requests, &error);
        }
        let (mut failed, mut proposals) = (Vec::new(), Vec::with_capacity(requests.len()));
        let from = self.first + self.pending.len() as u64;
        {
            let bytes = requests.iter().map(|(_, request)| request.request.len()).max().unwrap_or(0);
            let batch = match self.requests.begin_batch(bytes, deadline).await {
                Ok(batch) => batch,
                Err(error) => return refuse_all(requests, &error),
            };
            for (tag, request) in requests {
                match self.requests.entry_of(request, &batch) {
                    Ok(proposal) => {
                        self.pending.push_back(Some(PendingRequest { seed: proposal.seed, deadline, tag }));
                        proposals.push(proposal);
                    }
                    Err(error) => failed.push((tag, Err(error))),
                }
            }
        }
        self.len += proposals.len();
        let entries = proposals.iter().zip(from..).map(|(proposal, number)| {
            (proposal.seed, proposal.encoded.len(), proposal.kind(), ReplyTo::Many(self.finished.clone(), number))
        });
        let added = self.requests.applier.waiters.add_all(entries, Instant::now());
        let (added_end, end) = (from + added.count as u64, from + proposals.len() as u64);
        if added_end < end {
            let error = self.requests.why_queue_full();
            failed.extend((added_end..end).filter_map(|number| Some((self.remove(number)?.tag, Err(error.clone())))));
        }
        proposals.truncate(added.count);
        proposals[..added.admitted].iter_mut().for_each(|proposal| proposal.ticket = None);
        if let Err(error) = self.requests.queue_proposals(proposals, deadline).await {
            for number in from..added_end {
                let Some(PendingRequest { seed, tag, .. }) = self.remove(number) else { continue };
                self.requests.applier.waiters.give_up(seed);
                failed.push((tag, Err(error.clone())));
            }
        }
        failed
    }

    /// Waits until at least one request finishes or times out. Never completes if no request is in flight.
    pub async fn next_results(&mut self) -> Vec<PipelineResult<T>> {
        let mut messages = Vec::new();
        loop {
            let oldest = self.pending.front().and_then(Option::as_ref);
            let deadline = oldest.map_or_else(|| Instant::now() + ASK_MAX, |oldest| oldest.deadline);
            let taken = self.outcomes.recv_many(&mut messages, MESSAGES_MAX);
            let finished = match tokio::time::timeout_at(deadline.into(), taken).await {
                Ok(_) => self.take(std::mem::take(&mut messages)),
                Err(_) => self.expire(),
            };
            if !finished.is_empty() {
                return finished;
            }
        }
    }

    fn take(&mut self, messages: Vec<Vec<(u64, EntryResult)>>) -> Vec<PipelineResult<T>> {
        let mut finished = Vec::with_capacity(messages.iter().map(Vec::len).sum());
        for (number, done) in messages.into_iter().flatten() {
            finished.extend(self.remove(number).map(|request| (request.tag, done.and_then(outcome_of))));
        }
        finished
    }

    fn expire(&mut self) -> Vec<PipelineResult<T>> {
        let now = Instant::now();
        let mut expired = Vec::new();
        while let Some(Some(oldest)) = self.pending.front_mut()
            && oldest.deadline <= now
        {
            match self.requests.stop_waiting(oldest.seed) {
                Some(error) => expired.extend(self.remove(self.first).map(|request| (request.tag, Err(error)))),
                None => oldest.deadline = now + ARRIVAL_TIME,
            }
        }
        expired
    }

    /// Removes the request `number` from `pending`. Returns `None` if it has already finished.
    fn remove(&mut self, number: u64) -> Option<PendingRequest<T>> {
        let request = self.pending.get_mut(usize::try_from(number.checked_sub(self.first)?).ok()?)?.take()?;
        self.len -= 1;
        while self.pending.pop_front_if(|request| request.is_none()).is_some() {
            self.first += 1;
        }
        let (in_flight, slots) = (self.len, self.pending.len());
        assert!(in_flight <= slots, "{in_flight} requests are in flight in {slots} slots");
        assert_eq!(in_flight == 0, slots == 0, "{slots} slots remain for {in_flight} requests in flight");
        Some(request)
    }
}

fn refuse_all<T>(requests: Vec<(T, Request)>, error: &NodeError) -> Vec<PipelineResult<T>> {
    requests.into_iter().map(|(tag, _)| (tag, Err(error.clone()))).collect()
}

impl<T> Drop for Pipeline<T> {
    fn drop(&mut self) {
        self.requests.applier.waiters.give_up_all(self.pending.iter().flatten().map(|request| request.seed));
    }
}
