//! The task that sends a pipeline's requests.

use std::sync::{Arc, OnceLock};

use futures::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use replicator_proto::replicator::v1 as pb;
use replicator_types::{Sequence, crossing_time};
use tokio::{
    sync::{OwnedMutexGuard, mpsc},
    time::{Duration, Instant, sleep_until},
};

use super::Submission;
use crate::{
    call::{Attempts, after},
    error::{Error, Result},
    lane::{CallFailure, Executions, Lane},
    pool::NodeRef,
    retry,
    sequencer::{Reply, Sequencer, Step},
    session::{Executed, Session},
};

/// Limit on the submissions that are taken from the queue at once.
const SUBMISSIONS_MAX: usize = 64;
/// Practically unlimited timeout for attempts, because the driver itself handles the deadlines of callers.
const FAR: Duration = Duration::from_secs(3600);

pub(super) struct Driver {
    pub(super) session: Session,
    pub(super) sequencer: OwnedMutexGuard<Sequencer>,
    pub(super) queue: mpsc::Receiver<Submission>,
    /// Whether the pipeline still accepts requests.
    pub(super) open: bool,
    /// Requests below this number were sent on a stream that has failed, so an earlier attempt may still execute them.
    pub(super) in_doubt_below: u64,
    pub(super) failure: Arc<OnceLock<Error>>,
}

impl Driver {
    pub(super) async fn run(mut self) {
        if let Err(error) = self.serve().await {
            self.sequencer.abandon(&error);
            let _ = self.failure.set(error); // Only the first error is kept.
        }
        if let Err(error) = self.sequencer.check() {
            let _ = self.failure.set(error); // Only the first error is kept.
        }
    }

    /// Opens one stream after the other until all requests have their outcomes or no caller waits. Unsettled requests
    /// then stay with the session.
    async fn serve(&mut self) -> Result<()> {
        let client = self.session.client().clone();
        let mut attempts = Attempts::new(client.pool());
        loop {
            if self.sequencer.is_settled() {
                let mut batch = Vec::new();
                self.open = self.queue.recv_many(&mut batch, SUBMISSIONS_MAX).await > 0;
                self.accept(batch);
            }
            let patience = self.sequencer.next_deadline();
            if !self.open && patience.is_none() {
                return Ok(());
            }
            let patience = patience.unwrap_or_else(|| after(FAR));
            if let Some((node, link)) = attempts.connect_next(patience.min(after(attempts.limit))).await {
                self.stream(&mut attempts, node, &Lane::open(link.channel(), Duration::MAX)).await?;
            }
            self.expire(&attempts);
            attempts.pause(self.sequencer.next_deadline().unwrap_or_else(|| after(FAR))).await;
            self.expire(&attempts);
        }
    }

    /// Gives submissions their sequence numbers.
    fn accept(&mut self, batch: Vec<Submission>) {
        for Submission { request, reply, permit } in batch {
            match self.sequencer.check().and_then(|()| self.session.check_length(&request)) {
                Ok(()) => {
                    self.sequencer.push(request, Some(reply), Some(permit));
                }
                Err(error) => {
                    let _ = reply.sender.send(Err(error)); // fails only if nobody waits
                }
            }
        }
    }

    /// Sends all unsettled and new requests, until the stream can't be used any more or nothing is left to do.
    async fn stream(&mut self, attempts: &mut Attempts<'_>, node: NodeRef, lane: &Lane<Executions>) -> Result<()> {
        let mut in_flight = FuturesUnordered::new();
        // All requests before `first` have their outcomes. So if the node reports that a number before `first` is
        // missing, it really is, and doesn't belong to a request that failed on this stream.
        let first = self.sequencer.floor();
        // Requests from this number on haven't been sent on this stream.
        let mut unsent = first;
        if std::mem::take(&mut attempts.unknown) {
            self.in_doubt_below = self.sequencer.next();
        }
        let mut stalled = self.next_answer(attempts);
        loop {
            for (sequence, request) in self.sequencer.to_send().filter(|&(sequence, _)| sequence >= unsent) {
                let message = self.session.message(&self.sequencer, sequence, request.clone());
                let submitted = lane.call(message, after(FAR));
                in_flight.push(async move {
                    let answer = match submitted {
                        Ok(waiting) => waiting.await,
                        Err(failure) => Err(failure),
                    };
                    (sequence, answer)
                });
            }
            unsent = self.sequencer.next();
            let expiry = self.sequencer.next_deadline();
            if !self.open && expiry.is_none() {
                return Ok(());
            }
            let mut batch = Vec::new();
            tokio::select! {
                Some(answered) = in_flight.next() => {
                    let (mut answered, mut usable) = (Some(answered), true);
                    while let Some((sequence, answer)) = answered {
                        usable &= self.settle(attempts, node, sequence, answer, sequence == first)?;
                        answered = in_flight.next().now_or_never().flatten();
                    }
                    if !usable {
                        return Ok(());
                    }
                    stalled = self.next_answer(attempts);
                }
                count = self.queue.recv_many(&mut batch, SUBMISSIONS_MAX), if self.open => {
                    self.open = count > 0;
                    self.accept(batch);
                    if in_flight.is_empty() {
                        stalled = self.next_answer(attempts);
                    }
                }
                () = sleep_until(stalled), if !in_flight.is_empty() => {
                    attempts.timed_out(node, true, true);
                    return Ok(());
                }
                () = sleep_until(expiry.unwrap_or(stalled)), if expiry.is_some() => self.expire(attempts),
            }
        }
    }

    /// Returns the time at which the stream is given up, unless an answer arrives before.
    fn next_answer(&self, attempts: &Attempts<'_>) -> Instant {
        let bytes = self.sequencer.to_send().next().map_or(0, |(_, request)| request.len());
        after(attempts.limit.saturating_add(crossing_time(bytes)))
    }

    /// Handles a node's answer to a request. Returns whether the stream can still be used. An error ends the pipeline.
    fn settle(
        &mut self,
        attempts: &mut Attempts<'_>,
        node: NodeRef,
        sequence: u64,
        answer: Result<pb::ExecuteResponse, CallFailure>,
        first: bool,
    ) -> Result<bool> {
        let outcome = match answer.map_err(|failure| retry::of_call_failure(failure, sequence)) {
            Ok(response) => Ok(Executed::new(sequence, response)),
            Err(Err(error)) => Err(error),
            // The request stays unsettled, and later ones can't be executed on this stream.
            Err(retry) => return attempts.handle_failure(node, retry).map(|()| false),
        };
        self.session.saw_outcome(&outcome);
        if let Err(refusal) = &outcome
            && refusal.may_pass()
            && sequence < self.in_doubt_below
            && let Some(Reply { sender, .. }) = self.sequencer.take_caller(sequence)
        {
            let _ = sender.send(Err(attempts.unknown_despite(refusal, sequence))); // fails only if nobody waits
        }
        match self.sequencer.settle(sequence, outcome, first) {
            Step::Settled(unclaimed) => {
                attempts.succeeded(node);
                if let Some(outcome) = unclaimed {
                    self.sequencer.keep(sequence, outcome);
                }
                Ok(true)
            }
            Step::Resend => Ok(false),
            Step::Failed(error) => Err(error),
        }
    }

    /// Tells callers whose deadline has passed that their outcome is unknown. Their requests stay in flight, and still
    /// count towards the pipeline's window.
    fn expire(&mut self, attempts: &Attempts<'_>) {
        let now = Instant::now();
        for (sequence, Reply { sender, began, .. }) in self.sequencer.expired(now) {
            let unknown =
                Error::OutcomeUnknown { sequence: Sequence(sequence), waited: now - began, cause: attempts.cause() };
            let _ = sender.send(Err(unknown)); // fails only if nobody waits
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;
    use crate::{error::ErrorReason, pool::Route, session::tests::unreachable};

    /// The driver of a pipeline with one request, whose caller has gone.
    async fn driver(session: &Session) -> Driver {
        let (sequencer, ..) = session.begin("x".into(), Duration::ZERO).await.unwrap();
        let (queue, failure) = (mpsc::channel(1).1, Arc::default());
        Driver { session: session.clone(), sequencer, queue, open: false, in_doubt_below: 0, failure }
    }

    #[tokio::test]
    async fn resolve_returns_outcomes_received_after_the_deadline() {
        let session = unreachable();
        let mut driver = driver(&session).await;
        let pool = session.client().pool();
        let (mut attempts, node) = (Attempts::new(pool), Route::new(pool).next(pool));
        let ((sender, told), now) = (oneshot::channel(), Instant::now());
        driver.sequencer.push("y".into(), Some(Reply { sender, began: now, deadline: now }), None);
        driver.expire(&attempts);
        assert!(matches!(told.await, Ok(Err(Error::OutcomeUnknown { sequence: Sequence(2), .. }))));
        for sequence in [2, 1] {
            let answer = Ok(pb::ExecuteResponse::default());
            assert!(driver.settle(&mut attempts, node, sequence, answer, false).unwrap());
        }
        drop(driver);
        let found = session.resolve().await;
        assert!(matches!(found.as_deref(), Ok([(Sequence(1), Ok(_)), (Sequence(2), Ok(_))])), "{found:?}");
    }

    #[tokio::test]
    async fn refusal_by_a_limit_is_an_unknown_outcome_after_an_attempt_without_an_answer() {
        let full = pb::Error { reason: ErrorReason::WindowFull.into(), code: 8, ..Default::default() };
        for in_doubt_below in [0, 3] {
            let session = unreachable();
            let mut driver = Driver { in_doubt_below, ..driver(&session).await };
            let pool = session.client().pool();
            let (mut attempts, node) = (Attempts::new(pool), Route::new(pool).next(pool));
            let ((sender, told), now) = (oneshot::channel(), Instant::now());
            driver.sequencer.push("y".into(), Some(Reply { sender, began: now, deadline: now }), None);
            driver.settle(&mut attempts, node, 2, Err(CallFailure::Refused(Box::new(full.clone()))), true).unwrap();
            assert_eq!(told.await.unwrap().unwrap_err().is_outcome_unknown(), in_doubt_below > 2);
        }
    }

    #[tokio::test]
    async fn refusing_node_counts_as_a_failed_attempt() {
        let session = unreachable();
        let mut driver = driver(&session).await;
        let mut attempts = Attempts::new(session.client().pool());
        assert!(attempts.connect_next(Instant::now()).await.is_none());
        let node = Route::new(session.client().pool()).next(session.client().pool());
        let not_ready = pb::Error { reason: ErrorReason::NotReady.into(), code: 14, ..Default::default() };
        let answer = Err(CallFailure::Refused(Box::new(not_ready)));
        assert!(!driver.settle(&mut attempts, node, 1, answer, true).unwrap());
        let error = attempts.exhausted(None);
        assert!(matches!(error, Error::Unavailable { attempts: 1, .. }), "its attempts are still counted: {error:?}");
    }
}
