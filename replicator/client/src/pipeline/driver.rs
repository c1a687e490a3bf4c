//! The task that sends a pipeline's requests.

use std::sync::{Arc, OnceLock};

use futures::future::{BoxFuture, OptionFuture};
use replicator_types::Sequence;
use tokio::{
    sync::{OwnedMutexGuard, mpsc},
    time::{Duration, Instant, sleep_until},
};

use super::{
    Submission,
    streams::{Arrival, CallResult, Stream, Streams},
};
use crate::{
    attempts::{Attempts, Target, after},
    error::{Error, Result},
    link::LinkKind,
    probe::delay_copy,
    race::HOLD_PERIOD,
    retry,
    sequencer::{Reply, Sequencer, Step},
    session::{Executed, Session},
};

/// Limit on the submissions that are taken from the queue at once.
const SUBMISSIONS_MAX: usize = 64;

pub(super) struct Driver {
    pub(super) session: Session,
    pub(super) sequencer: OwnedMutexGuard<Sequencer>,
    pub(super) queue: mpsc::Receiver<Submission>,
    /// Whether the pipeline still accepts requests.
    pub(super) open: bool,
    /// Requests with a lower sequence number were sent on a failed or timed-out stream, which may still execute them.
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

    /// The event loop: sends requests, and fails over to new streams, until the pipeline is closed and no caller is
    /// waiting. Requests that still have no outcome remain pending in the session.
    async fn serve(&mut self) -> Result<()> {
        let client = self.session.client().clone();
        let mut attempts = Attempts::new(client.pool());
        let (mut streams, mut due, never) = (Streams::default(), Instant::now(), after(Duration::MAX));
        let (mut probe, mut probed_due) = (None::<BoxFuture<'_, ()>>, due);
        loop {
            streams.overdue.retain(|stream| stream.unsent > self.sequencer.floor());
            if let Some(stream) = &mut streams.current {
                self.send_unsent(stream);
            }
            let expiry = self.sequencer.next_deadline();
            if !self.open && expiry.is_none() {
                return Ok(());
            }
            let (is_waiting, has_stream) = (!self.sequencer.is_settled(), streams.current.is_some());
            let kind = streams.current.as_ref().map_or_else(|| self.link_kind(), |stream| stream.target.link.kind);
            if has_stream && std::mem::replace(&mut probed_due, due) != due {
                let (node, bytes) = (streams.current.as_ref().map(|stream| stream.target.node), self.next_bytes());
                probe = node.and_then(|node| delay_copy(client.pool(), node, bytes, due, expiry.unwrap_or(never)));
            }
            let may_time_out = is_waiting && has_stream && probe.is_none();
            let mut batch = Vec::new();
            tokio::select! {
                arrival = streams.next_arrival() => {
                    self.handle_arrival(&mut attempts, &mut streams, arrival)?;
                    due = self.next_answer(&attempts);
                }
                count = self.queue.recv_many(&mut batch, SUBMISSIONS_MAX), if self.open => {
                    self.open = count > 0;
                    self.accept(batch);
                    if !is_waiting {
                        if has_stream && kind == LinkKind::General && self.link_kind() == LinkKind::Uploads {
                            (attempts, streams) = (Attempts::new(client.pool()), Streams::default());
                        }
                        due = self.next_answer(&attempts);
                    }
                }
                target = attempts.connect_next(kind, never), if is_waiting && !has_stream => {
                    streams.current = target.map(|target| Stream::open(target, self.sequencer.floor()));
                    due = self.next_answer(&attempts);
                }
                Some(()) = OptionFuture::from(probe.as_mut()) => probe = None,
                () = sleep_until(due), if may_time_out => {
                    if streams.is_receiving(client.pool().attempt_timeout) {
                        due = after(HOLD_PERIOD);
                    } else if let Some(stream) = &streams.current {
                        attempts.timed_out(&stream.target, true);
                        self.in_doubt_below = self.sequencer.next();
                        streams.retire_current();
                    }
                }
                () = sleep_until(expiry.unwrap_or(due)), if expiry.is_some() => self.expire(&attempts),
            }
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

    /// Chooses the class of connection by the total size of the pending requests.
    fn link_kind(&self) -> LinkKind {
        LinkKind::of(self.sequencer.to_send().map(|(_, request)| request.len()).sum())
    }

    /// Sends the pending requests that haven't been sent on `stream` yet.
    fn send_unsent(&self, stream: &mut Stream) {
        let unsent = std::mem::replace(&mut stream.unsent, self.sequencer.next());
        for (sequence, request) in self.sequencer.to_send().filter(|&(sequence, _)| sequence >= unsent) {
            stream.send(self.session.message(&self.sequencer, sequence, request.clone()));
        }
    }

    /// Handles all responses that are ready on a stream, and puts the stream back into `streams` if it is still usable.
    fn handle_arrival(&mut self, attempts: &mut Attempts<'_>, streams: &mut Streams, arrival: Arrival) -> Result<()> {
        let Arrival { mut stream, was_current, answered } = arrival;
        if !was_current {
            self.in_doubt_below = self.sequencer.next();
        }
        let (mut answered, mut is_usable, mut has_won) = (Some(answered), true, false);
        while let Some((sequence, answer)) = answered {
            if self.sequencer.awaits(sequence) {
                let next = self.sequencer.next();
                is_usable &= self.settle(attempts, &stream.target, sequence, answer, sequence == stream.first)?;
                has_won = true;
                // A rejection has freed a sequence number. Drop all streams, so that the number's next request can't
                // get the response to a duplicate of the rejected request.
                if self.sequencer.next() < next {
                    *streams = Streams::default();
                }
            }
            answered = stream.take_answer();
        }
        if std::mem::take(&mut attempts.unknown) {
            self.in_doubt_below = self.sequencer.next();
        }
        match (is_usable, was_current, has_won) {
            (false, ..) => attempts.pause(),
            (true, true, _) => streams.current = Some(stream),
            (true, false, true) => streams.return_to(stream),
            (true, false, false) => streams.overdue.push(stream),
        }
        Ok(())
    }

    /// Returns the time at which the current stream times out, unless a response arrives first.
    fn next_answer(&self, attempts: &Attempts<'_>) -> Instant {
        attempts.due(self.next_bytes())
    }

    /// The size of the oldest pending request.
    fn next_bytes(&self) -> usize {
        self.sequencer.to_send().next().map_or(0, |(_, request)| request.len())
    }

    /// Handles a node's response to request `sequence`. Returns whether the stream is still usable. An error ends the
    /// pipeline.
    fn settle(
        &mut self,
        attempts: &mut Attempts<'_>,
        target: &Target,
        sequence: u64,
        answer: CallResult,
        first: bool,
    ) -> Result<bool> {
        let outcome = match answer.map_err(|failure| retry::of_call_failure(failure, sequence)) {
            Ok(response) => Ok(Executed::new(sequence, response)),
            Err(Err(error)) => Err(error),
            // Retryable failure: the request stays pending, and its successors can't execute on this stream.
            Err(retry) => return attempts.handle_failure(target, retry).map(|()| false),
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
                attempts.succeeded(target);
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
    use replicator_proto::replicator::v1 as pb;
    use tokio::sync::oneshot;

    use super::*;
    use crate::{attempts::tests::target, error::ErrorReason, lane::CallFailure, session::tests::unreachable};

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
        let (mut attempts, node) = (Attempts::new(pool), &target(pool));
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
            let (mut attempts, node) = (Attempts::new(pool), &target(pool));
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
        assert!(attempts.connect_next(LinkKind::General, Instant::now()).await.is_none());
        let node = &target(session.client().pool());
        let not_ready = pb::Error { reason: ErrorReason::NotReady.into(), code: 14, ..Default::default() };
        let answer = Err(CallFailure::Refused(Box::new(not_ready)));
        assert!(!driver.settle(&mut attempts, node, 1, answer, true).unwrap());
        let error = attempts.exhausted(None);
        assert!(matches!(error, Error::Unavailable { attempts: 1, .. }), "its attempts are still counted: {error:?}");
    }
}
