//! Executes requests in a session, which may be saved in a file between calls.

use std::{collections::VecDeque, path::Path, time::Duration};

use anyhow::Context as _;
use bytes::Bytes;
use replicator_client::{Client, Error, Executed, SavedSession, Sequence, Session};

use super::{
    explain, is_outcome,
    print::{self, Printer},
    session_file::{SessionContent, SessionFile},
};
use crate::{Failure, output};

/// Timeout for closing a session. A session that isn't closed expires on its own.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A request of an interrupted earlier call, and its outcome.
struct InterruptedRequest {
    sequence: Sequence,
    request: Bytes,
    outcome: Result<Executed, Error>,
}

/// Executes requests in one session.
pub(super) struct Caller {
    pub(super) session: Session,
    pub(super) printer: Printer,
    file: Option<SessionFile>,
    /// Requests of an interrupted earlier call whose outcomes haven't been printed yet, in the order of their sequence
    /// numbers.
    interrupted: VecDeque<InterruptedRequest>,
}

impl Caller {
    /// Opens a session, or resumes the session saved at `path`. Resends the requests of an interrupted earlier call,
    /// and waits for their outcomes.
    pub(super) async fn open(
        client: &Client,
        path: Option<&Path>,
        ttl: Option<Duration>,
        mut printer: Printer,
    ) -> anyhow::Result<Self> {
        let (mut file, mut kept) = (None, None);
        if let Some(path) = path {
            let (opened, found) = SessionFile::open(path, client.deadline()).await?;
            printer.session = Some(opened.path.display().to_string());
            (file, kept) = (Some(opened), found);
        }
        let (session, unanswered) = match kept {
            Some(SessionContent { session, unanswered }) => (Session::resume(client, session), Some(unanswered)),
            None => (client.open_session(ttl).await?, None),
        };
        let mut caller = Self { session, printer, file, interrupted: VecDeque::new() };
        match unanswered {
            Some(unanswered) => caller.resend_unanswered(unanswered).await?,
            None => caller.save_unanswered([])?,
        }
        Ok(caller)
    }

    /// Sends requests without an outcome again, each with its original sequence number.
    async fn resend_unanswered(&mut self, unanswered: Vec<Bytes>) -> anyhow::Result<()> {
        let count = unanswered.len();
        for (request, number) in unanswered.into_iter().zip(self.session.next_sequence().0..) {
            let sequence = Sequence(number);
            // Use a copy of the session: an error that resynchronises the sequence number must not renumber the next
            // request.
            let session = self.session_at(sequence);
            let outcome = session.execute(request.clone()).await;
            let left = count - self.interrupted.len();
            match outcome {
                Err(error @ (Error::SessionExpired { .. } | Error::LineageMismatch { .. })) => {
                    return Err(anyhow::Error::new(error).context(format!(
                        "the outcome of {}, interrupted earlier, can't be found out; {}",
                        output::count(left, "request"),
                        self.new_session_hint()
                    )));
                }
                // The request was never executed. Later requests can't skip its sequence number, so they weren't
                // either.
                Err(error) if refused_without_effect(&error) && left > 1 => {
                    return Err(anyhow::Error::new(error).context(format!(
                        "request {sequence}, interrupted earlier, is rejected, so the {} after it will never be executed; {}",
                        output::count(left - 1, "request"),
                        self.new_session_hint()
                    )));
                }
                Err(error) if !is_outcome(&error) && !refused_without_effect(&error) => {
                    return Err(anyhow::Error::new(error)
                        .context(format!("request {sequence}, interrupted earlier, has to be finished first")));
                }
                outcome => self.interrupted.push_back(InterruptedRequest { sequence, request, outcome }),
            }
            self.session = session;
        }
        Ok(())
    }

    fn new_session_hint(&self) -> String {
        self.file
            .as_ref()
            .map_or_else(String::new, |file| format!("remove {} to begin a new session", file.path.display()))
    }

    /// Whether the session is saved for later calls.
    pub(super) fn is_kept(&self) -> bool {
        self.file.is_some()
    }

    /// If `request` repeats an interrupted request, returns that request's outcome and prints the outcomes before it. A
    /// call may be killed between printing an outcome and saving the file, so the user may repeat only the later
    /// requests.
    pub(super) fn take_repeat(&mut self, request: &Bytes) -> Option<(Sequence, Result<Executed, Error>)> {
        let (passed, InterruptedRequest { sequence, outcome, .. }) =
            take_first(&mut self.interrupted, |one| one.request == *request)?;
        passed.into_iter().for_each(|one| self.print_interrupted_outcome(one));
        self.print_note(&format!(
            "this is request {sequence}, which was interrupted earlier; it is not executed twice"
        ));
        Some((sequence, outcome))
    }

    /// Returns the outcome if `request` repeats an interrupted request. Otherwise records `request` as the only pending
    /// request in the session file, and returns None.
    pub(super) fn begin(&mut self, request: &Bytes) -> anyhow::Result<Option<(Sequence, Result<Executed, Error>)>> {
        let repeat = self.take_repeat(request);
        if repeat.is_none() {
            self.print_interrupted()?;
            self.save_unanswered([request])?;
        }
        Ok(repeat)
    }

    /// Returns a copy of the session whose next sequence number is `sequence`.
    pub(super) fn session_at(&self, sequence: Sequence) -> Session {
        Session::resume(self.session.client(), SavedSession { next_sequence: sequence, ..self.session.saved() })
    }

    /// Prints the outcomes of the remaining interrupted requests, and removes these requests from the session file.
    pub(super) fn print_interrupted(&mut self) -> anyhow::Result<()> {
        if self.interrupted.is_empty() {
            return Ok(());
        }
        std::mem::take(&mut self.interrupted).into_iter().for_each(|one| self.print_interrupted_outcome(one));
        self.save_unanswered([])
    }

    fn print_interrupted_outcome(&self, InterruptedRequest { sequence, outcome, .. }: InterruptedRequest) {
        let what = match outcome {
            Ok(done) => {
                let response = print::readable(&done.response, true);
                format!("was executed at log index {}, and answered: {response}", done.log_index)
            }
            Err(Error::SequenceStale { .. }) => "was executed; its answer is no longer kept".to_owned(),
            Err(Error::SequenceReused { .. }) => "was not executed: its number was used for another".to_owned(),
            Err(error) => format!("came to this: {:#}", explain(error, true)),
        };
        self.print_note(&format!("request {sequence}, interrupted earlier, {what}"));
    }

    fn print_note(&self, text: &str) {
        output::print_remark(self.printer.format, text);
    }

    /// Records `requests`, which are about to be sent, as the pending requests in the session file.
    pub(super) fn save_unanswered<'a>(&mut self, requests: impl IntoIterator<Item = &'a Bytes>) -> anyhow::Result<()> {
        self.save(self.session.next_sequence(), requests)
    }

    /// Saves the session and its pending requests. `next` is the sequence number of the first of `unanswered`.
    pub(super) fn save<'a>(
        &mut self,
        next: Sequence,
        unanswered: impl IntoIterator<Item = &'a Bytes>,
    ) -> anyhow::Result<()> {
        let Some(file) = &mut self.file else { return Ok(()) };
        // Interrupted requests stay in the file until their outcomes are printed. They come before all others.
        let told = self.interrupted.front().map_or(next, |first| first.sequence);
        let mut all: Vec<&Bytes> = self.interrupted.iter().map(|one| &one.request).collect();
        for request in unanswered {
            all.push(request);
        }
        file.save(&self.session.saved(), told, &all)
    }

    /// Prints the outcome of a call with a single request, and then removes the request from the session file.
    pub(super) async fn print_outcome(
        &mut self,
        outcome: Result<Executed, Error>,
        repeated: bool,
    ) -> Result<(), Failure> {
        match outcome {
            Ok(done) => {
                let refused = self.printer.find_method_error(&done.response);
                if refused.is_none() {
                    self.print(None, &done, repeated)?;
                }
                self.save_unanswered([])?;
                self.close().await;
                refused.map_or(Ok(()), Err)
            }
            Err(error @ (Error::SessionExpired { .. } | Error::LineageMismatch { .. })) if self.is_kept() => {
                let told = self.new_session_hint();
                Err(anyhow::Error::new(error).context(told).into())
            }
            Err(error) => {
                // The next call resends all requests in the file, so keep this request only if its outcome is unknown.
                if is_outcome(&error) || !error.is_outcome_unknown() {
                    self.save_unanswered([])?;
                }
                if is_outcome(&error) {
                    self.close().await;
                }
                Err(explain(error, self.is_kept()).into())
            }
        }
    }

    fn print(&mut self, line: Option<u64>, done: &Executed, repeated: bool) -> anyhow::Result<()> {
        let mut json = print::execution_json(done);
        if repeated {
            json["repeated"] = true.into();
        }
        self.printer.print_answer(line, &done.response, json)
    }

    /// Prints the outcome of the request in one line of standard input.
    pub(super) fn print_line_outcome(
        &mut self,
        line: u64,
        outcome: Result<Executed, Error>,
        repeated: bool,
    ) -> anyhow::Result<()> {
        match outcome {
            Ok(done) => self.print(Some(line), &done, repeated),
            Err(error) => self.printer.print_failure(line, &explain(error, self.is_kept())),
        }
    }

    /// Closes the session unless it is saved for later calls.
    pub(super) async fn close(&self) {
        if !self.is_kept() {
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.session.close()).await; // Otherwise the session expires.
        }
    }

    /// Closes a session that can't execute any more requests, because its sequence numbers have a gap, and removes its
    /// file.
    pub(super) async fn give_up(&mut self) -> anyhow::Result<()> {
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.session.close()).await; // Otherwise the session expires.
        let Some(file) = self.file.take() else { return Ok(()) };
        let path = file.path.clone();
        file.remove().with_context(|| format!("the session in {} can't continue", path.display()))
    }
}

/// Removes the elements up to the first match. Returns the skipped elements and the match, or None if nothing matches.
fn take_first<T>(from: &mut VecDeque<T>, wanted: impl Fn(&T) -> bool) -> Option<(Vec<T>, T)> {
    let at = from.iter().position(wanted)?;
    let passed = from.drain(..at).collect();
    Some((passed, from.pop_front()?))
}

/// Whether the request was rejected without being executed, so that its sequence number is still unused.
pub(super) fn refused_without_effect(error: &Error) -> bool {
    matches!(error, Error::InvalidRequest { .. } | Error::RequestTooLarge { .. } | Error::WindowFull { .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_request_is_found_after_printed_ones() {
        let mut left: VecDeque<u32> = [1, 2, 3, 2].into();
        assert_eq!(take_first(&mut left, |&one| one == 9), None);
        assert_eq!(left, [1, 2, 3, 2], "one that isn't there passes over nothing");
        assert_eq!(take_first(&mut left, |&one| one == 2), Some((vec![1], 2)));
        assert_eq!(take_first(&mut left, |&one| one == 3), Some((vec![], 3)));
        assert_eq!(left, [2]);
    }
}
