//! Executes each line of standard input as a request (`--stdin`). Many requests are in flight, and results are printed
//! in the order of the lines.

use std::collections::VecDeque;

use bytes::Bytes;
use futures::FutureExt as _;
use replicator_client::{Error, Executed, Outcome, Pipeline, Sequence};
use tokio::sync::mpsc;

use super::{
    caller::{Caller, refused_without_effect},
    explain,
    input::Line,
    is_outcome,
};
use crate::Failure;

/// A line whose request is in flight.
struct InFlightRequest {
    line: u64,
    request: Bytes,
    outcome: Outcome,
}

/// Executes each line as a request. A trap is reported and doesn't stop later lines. Any other error ends the command.
pub(super) async fn execute(
    caller: &mut Caller,
    mut input: mpsc::Receiver<Line>,
    window: usize,
) -> Result<(), Failure> {
    let Some(first) = handle_repeats(caller, &mut input).await? else { return Ok(()) };
    let pipeline = caller.session.pipeline(window).await?;
    let next = caller.session.next_sequence();
    Lines { caller, pipeline, next, in_flight: VecDeque::new() }.run(first, input).await
}

/// Prints the outcomes of the leading lines that repeat requests of an interrupted call. Returns the first new line.
async fn handle_repeats(
    caller: &mut Caller,
    input: &mut mpsc::Receiver<Line>,
) -> Result<Option<(u64, Bytes)>, Failure> {
    let other = loop {
        let Some(line) = input.recv().await else { break None };
        let (line, request) = line?;
        match caller.take_repeat(&request) {
            None => break Some((line, request)),
            Some((_, Err(error))) if refused_without_effect(&error) => {
                return Err(caller.printer.error_at_line(line, explain(error, true)));
            }
            Some((_, outcome)) => caller.print_line_outcome(line, outcome, true)?,
        }
        caller.save_unanswered([])?;
    };
    caller.print_interrupted()?;
    Ok(other)
}

/// Requests that were pipelined behind a rejected request, from the first unknown outcome on. The session file keeps
/// them for the next call.
#[derive(Default)]
struct UnknownOutcomes {
    /// Sequence number of the first of `requests`, if an error has named it. None: the session's next sequence number.
    first: Option<Sequence>,
    /// Includes later requests whose outcome is known, because the sequence numbers must be contiguous.
    requests: Vec<Bytes>,
}

impl UnknownOutcomes {
    /// Records a request that followed the rejected request, if its own outcome or an earlier outcome is unknown.
    fn add(&mut self, request: Bytes, outcome: &Result<Executed, Error>) {
        match outcome {
            // The request wasn't executed, and the next request reuses its sequence number.
            Err(error) if refused_without_effect(error) || matches!(error, Error::PipelineBroken) => return,
            // The client reports a gap only if no other request is in flight, so all earlier outcomes are known.
            Err(Error::SequenceGap { .. }) => return *self = Self::default(),
            outcome if self.requests.is_empty() && outcome.as_ref().err().is_none_or(is_outcome) => return,
            Err(Error::OutcomeUnknown { sequence, .. }) if self.requests.is_empty() => self.first = Some(*sequence),
            _ => {}
        }
        self.requests.push(request);
    }

    /// Returns the requests whose sequence number is >= `next`.
    fn requests_from(&self, next: Sequence) -> &[Bytes] {
        let known = self.first.map_or(0, |first| next.0.saturating_sub(first.0));
        self.requests.get(usize::try_from(known).unwrap_or(usize::MAX)..).unwrap_or_default()
    }
}

struct Lines<'a> {
    caller: &'a mut Caller,
    pipeline: Pipeline,
    /// Sequence number of the first request in flight.
    next: Sequence,
    in_flight: VecDeque<InFlightRequest>,
}

impl Lines<'_> {
    /// Sends the lines and prints their outcomes. After an error, the requests in flight stay in the session file.
    async fn run(mut self, first: (u64, Bytes), mut input: mpsc::Receiver<Line>) -> Result<(), Failure> {
        let (mut open, mut lines) = (true, Vec::new());
        self.submit(vec![first]).await?;
        while open || !self.in_flight.is_empty() {
            let free_slots = self.pipeline.window() - self.in_flight.len();
            tokio::select! {
                // Print outcomes before more lines are sent.
                biased;
                outcome = async { (&mut self.in_flight[0].outcome).await }, if !self.in_flight.is_empty() => {
                    if let Some((line, error)) = self.print_outcomes(outcome)? {
                        return self.stop_after_refusal(line, error).await;
                    }
                }
                count = input.recv_many(&mut lines, free_slots), if open && free_slots > 0 => {
                    open = count > 0;
                    let mut batch = Vec::new();
                    for line in lines.drain(..) {
                        match line {
                            Ok(line) => batch.push(line),
                            // An error ends the input. The lines before it are still executed.
                            Err(error) => {
                                self.caller.printer.print_input_error(&error);
                                open = false;
                            }
                        }
                    }
                    self.submit(batch).await?;
                }
            }
        }
        self.pipeline.close().await?;
        Ok(self.caller.save_unanswered([])?)
    }

    /// Saves the lines in the session file, and sends them.
    async fn submit(&mut self, batch: Vec<(u64, Bytes)>) -> Result<(), Failure> {
        let earlier = self.in_flight.iter().map(|one| &one.request);
        self.caller.save(self.next, earlier.chain(batch.iter().map(|(_, request)| request)))?;
        for (line, request) in batch {
            let submitted = self.pipeline.submit(request.clone()).await;
            let outcome = submitted.map_err(|error| self.caller.printer.error_at_line(line, explain(error, true)))?;
            self.in_flight.push_back(InFlightRequest { line, request, outcome });
        }
        Ok(())
    }

    /// Prints `first` and the following outcomes that are ready, and removes their requests from the session file.
    /// Stops at a rejected request, and returns its line number and error.
    fn print_outcomes(&mut self, first: Result<Executed, Error>) -> Result<Option<(u64, Error)>, Failure> {
        let mut next = Some(first);
        while let Some(outcome) = next {
            let line = self.in_flight[0].line;
            match outcome {
                Err(error) if refused_without_effect(&error) || error.is_resynchronised() => {
                    return Ok(Some((line, error)));
                }
                Err(error) if !matches!(error, Error::ModuleTrapped { .. }) => {
                    return Err(self.caller.printer.error_at_line(line, explain(error, self.caller.is_kept())));
                }
                outcome => {
                    self.caller.print_line_outcome(line, outcome, false)?;
                    self.in_flight.pop_front();
                    self.next = Sequence(self.next.0 + 1);
                }
            }
            next = self.in_flight.front_mut().and_then(|one| (&mut one.outcome).now_or_never());
        }
        self.caller.save(self.next, self.in_flight.iter().map(|one| &one.request))?;
        Ok(None)
    }

    /// Ends the command after the request in `line` was rejected. Prints the outcomes of the requests pipelined behind
    /// it, which can only have been executed if one of them reused its sequence number.
    async fn stop_after_refusal(mut self, line: u64, error: Error) -> Result<(), Failure> {
        let failure = self.caller.printer.error_at_line(line, explain(error, self.caller.is_kept()));
        self.in_flight.pop_front();
        let mut unknown = UnknownOutcomes::default();
        while let Some(InFlightRequest { line, request, outcome }) = self.in_flight.pop_front() {
            let outcome = outcome.await;
            unknown.add(request, &outcome);
            match outcome {
                outcome @ (Ok(_) | Err(Error::ModuleTrapped { .. })) => {
                    self.caller.print_line_outcome(line, outcome, false)?
                }
                Err(error) => self.caller.printer.print_failure(line, &error.into())?,
            }
        }
        // The session can continue if the rejected request was the last. Otherwise its sequence numbers have a gap.
        match self.pipeline.close().await {
            Err(Error::PipelineBroken) => self.caller.give_up().await?,
            _ => self.caller.save_unanswered(unknown.requests_from(self.caller.session.next_sequence()))?,
        }
        Err(failure)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use replicator_client::{Digest, LogIndex};
    use tonic::Status;

    use super::*;

    fn unknown(sequence: u64) -> Result<Executed, Error> {
        let cause = Box::new(Status::deadline_exceeded("late"));
        Err(Error::OutcomeUnknown { sequence: Sequence(sequence), waited: Duration::ZERO, cause })
    }

    fn done() -> Result<Executed, Error> {
        Err(Error::ModuleTrapped { message: String::new(), log_index: LogIndex(1), state_digest: Digest(1) })
    }

    fn left(outcomes: &[Result<Executed, Error>], next: u64) -> String {
        let mut unknown = UnknownOutcomes::default();
        for (name, outcome) in ('a'..).zip(outcomes) {
            unknown.add(name.to_string().into(), outcome);
        }
        unknown.requests_from(Sequence(next)).iter().map(|request| String::from_utf8_lossy(request)).collect()
    }

    #[test]
    fn requests_without_an_outcome_after_a_refusal_keep_their_numbers() {
        let refused = || Err(Error::InvalidRequest { message: String::new() });
        let gap = || Err(Error::SequenceGap { sequence: Sequence(6), last_sequence: Sequence(3) });
        let lost = || Err(Error::Rpc(Box::new(Status::internal("bug"))));
        for (outcomes, next, expected) in [
            (vec![done(), done()], 7, ""),
            (vec![done(), unknown(6), unknown(7)], 6, "bc"),
            (vec![unknown(5), done(), unknown(7)], 5, "abc"),
            // Sequence numbers 5 and 6 got their outcomes late, so only 7 is still unknown.
            (vec![unknown(5), done(), unknown(7)], 7, "c"),
            (vec![unknown(5), done(), unknown(7)], 8, ""),
            (vec![unknown(5), refused(), unknown(6)], 5, "ac"),
            (vec![unknown(5), gap(), unknown(4)], 4, "c"),
            (vec![done(), lost(), lost()], 6, "bc"),
        ] {
            assert_eq!(left(&outcomes, next), expected, "{outcomes:?} and then {next}");
        }
    }
}
