//! A writer of a load, and the ways in which it sends requests.

use std::{fmt, time::Duration};

use anyhow::{Context as _, Result, anyhow, bail};
use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt as _};
use replicator_client::{Client, Error, ErrorReason, Executed, Outcome, Pipeline, Session, proto as pb};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until, timeout},
};
use tonic::{Code, Status};

use super::{Ack, Load};

/// How long a node may take to answer a request that is sent to several nodes at once.
const COPY_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for the other nodes' answers to such a request after the first answer.
const OTHER_ANSWERS_MAX: Duration = Duration::from_millis(50);
/// Pause before a request is sent again, so that a node that refuses requests isn't flooded with them.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Sends requests 0, 1, 2, … until the load is stopped, and records their outcomes.
#[derive(Clone)]
pub struct Writer {
    pub load: Load,
    /// Index of the writer in the ledger.
    pub index: usize,
    /// Name under which the module stores the writer's requests.
    pub name: String,
    /// Pause between two requests, so that the logs stay short.
    pub pace: Duration,
    /// Time to live of the writer's sessions. None means the cluster's default.
    pub session_ttl: Option<Duration>,
    /// Whether the writer fails as soon as a request has no answer after all of the client's retries. Otherwise it goes
    /// on with the next request.
    pub is_strict: bool,
}

impl fmt::Debug for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "writer {} ({})", self.index, self.name)
    }
}

impl Writer {
    /// Returns the number and the content of the writer's next request, which counts as sent from now on.
    pub fn next_request(&self) -> (u64, Bytes) {
        let number = self.load.ledger().send(self.index);
        (number, self.load.application.request(&self.name, number).into())
    }

    /// Records the outcome of a request. Returns whether its session can go on, or an error that must not occur in any
    /// load.
    pub fn record(&self, number: u64, outcome: Result<Executed, Error>) -> Result<bool> {
        match outcome {
            Ok(done) => {
                self.acknowledge(number, &done.response, done.log_index.0, done.state_digest.0)?;
                Ok(true)
            }
            Err(error) if self.is_strict => Err(anyhow!(error).context(format!("request {number} of {}", self.name))),
            // Nothing was executed. The session goes on, except after a broken pipeline.
            Err(error @ (Error::Unavailable { .. } | Error::SessionBusy { .. } | Error::PipelineBroken)) => {
                self.load.ledger().refuse(self.index, number);
                Ok(!matches!(error, Error::PipelineBroken))
            }
            // The outcome of the session's last request stays unknown for ever.
            Err(Error::SessionExpired { .. }) => {
                self.load.ledger().expire(self.index, number);
                Ok(false)
            }
            Err(error) => Err(anyhow!(error).context(format!("request {number} of {}", self.name))),
        }
    }

    fn acknowledge(&self, number: u64, response: &[u8], log_index: u64, digest: u64) -> Result<()> {
        let execution = self.load.application.check_answer(number, response);
        let execution = execution.with_context(|| format!("{} at log index {log_index}", self.name))?;
        self.load.ledger().acknowledge(self.index, number, Ack { log_index, execution, digest });
        Ok(())
    }

    /// Sends one request at a time, each in a call of its own.
    pub async fn send_one_by_one(&self, client: &Client) -> Result<()> {
        let mut session = client.open_session(self.session_ttl).await?;
        while !self.load.is_stopped() {
            let (number, request) = self.next_request();
            let outcome = if self.is_strict {
                session.execute(request).await
            } else {
                execute_until_known(&session, request).await?
            };
            if !self.record(number, outcome)? {
                session = client.open_session(self.session_ttl).await?;
            }
            sleep(self.pace).await;
        }
        session.close().await?;
        Ok(())
    }

    /// Keeps up to `window` requests in flight.
    pub async fn send_pipelined(&self, client: &Client, window: usize) -> Result<()> {
        while !self.load.is_stopped() {
            let session = client.open_session(self.session_ttl).await?;
            let pipeline = session.pipeline(window).await?;
            let (outcomes, mut pending) = mpsc::channel::<(u64, Outcome)>(window);
            let recording = async {
                let mut session_goes_on = true;
                while let Some((number, outcome)) = pending.recv().await {
                    session_goes_on &= self.record(number, outcome.await)?;
                }
                anyhow::Ok(session_goes_on)
            };
            let ((), session_goes_on) = tokio::try_join!(self.submit(&pipeline, outcomes), recording)?;
            match pipeline.close().await {
                Ok(()) => drop(session.close().await?),
                Err(error) if session_goes_on => {
                    return Err(error).context("a pipeline failed without failing a request");
                }
                Err(_) => {}
            }
        }
        Ok(())
    }

    /// Submits requests until the load is stopped or the pipeline accepts no more.
    async fn submit(&self, pipeline: &Pipeline, outcomes: mpsc::Sender<(u64, Outcome)>) -> Result<()> {
        while !self.load.is_stopped() {
            let (number, request) = self.next_request();
            match pipeline.submit(request).await {
                Ok(outcome) => {
                    if outcomes.send((number, outcome)).await.is_err() {
                        return Ok(()); // Recording has failed, and returns the reason.
                    }
                }
                Err(Error::SessionBusy { waited }) => bail!("the pipeline had no room for {waited:.0?}"),
                Err(error) if self.is_strict => return Err(error.into()),
                Err(_) => {
                    // The request was not sent, and the pipeline has ended.
                    self.load.ledger().refuse(self.index, number);
                    return Ok(());
                }
            }
            // Even a sleep of no time at all takes a millisecond.
            if !self.pace.is_zero() {
                sleep(self.pace).await;
            }
        }
        Ok(())
    }

    /// Sends each request to all of these nodes at once, under one session and number. It must be executed once, and
    /// all answers must be those of that execution. Late answers aren't waited for, so old copies reach the nodes after
    /// newer requests.
    ///
    /// A request is sent again until a node answers, for at most `deadline`. `on_refusal` gets each node's refusal, and
    /// returns an error if it isn't allowed.
    pub async fn send_copies(
        &self,
        client: &Client,
        endpoints: &[String],
        deadline: Duration,
        on_refusal: impl Fn(&str, &Status) -> Result<()>,
    ) -> Result<()> {
        while !self.load.is_stopped() {
            let session = client.open_session(self.session_ttl).await?;
            let session_id = Bytes::copy_from_slice(&session.id().0);
            let mut sequence = 0;
            let has_expired = loop {
                if self.load.is_stopped() {
                    break false;
                }
                sequence += 1;
                let (number, request) = self.next_request();
                let message =
                    pb::ExecuteRequest { session_id: session_id.clone(), sequence, acked_below: sequence, request };
                let sending = self.send_to_all(client, endpoints, number, &message, &on_refusal);
                let sent = timeout(deadline, sending).await;
                let is_open = sent.with_context(|| {
                    format!("no node answered request {number} of {} within {} s", self.name, deadline.as_secs())
                })?;
                if !is_open? {
                    break true;
                }
                sleep(self.pace).await;
            };
            if !has_expired {
                session.close().await?;
            }
        }
        Ok(())
    }

    /// Sends copies of a request to all nodes until one has answered, and compares the other answers with the first.
    /// Returns whether the session is still open.
    async fn send_to_all(
        &self,
        client: &Client,
        endpoints: &[String],
        number: u64,
        message: &pb::ExecuteRequest,
        on_refusal: &impl Fn(&str, &Status) -> Result<()>,
    ) -> Result<bool> {
        loop {
            let copies =
                endpoints.iter().map(async |endpoint| (endpoint, send_copy(client, endpoint, message.clone()).await));
            let mut copies: FuturesUnordered<_> = copies.collect();
            let mut first_answer: Option<Instant> = None;
            loop {
                let answer = match first_answer {
                    None => copies.next().await,
                    Some(at) => tokio::select! {
                        answer = copies.next() => answer,
                        () = sleep_until(at + OTHER_ANSWERS_MAX) => None,
                    },
                };
                let Some((endpoint, answer)) = answer else { break };
                match answer {
                    Ok(done) => {
                        self.acknowledge(number, &done.response, done.log_index, done.state_digest)?;
                        first_answer.get_or_insert_with(Instant::now);
                    }
                    Err(status) if reason(&status) == Some(ErrorReason::SessionExpired) => {
                        self.load.ledger().expire(self.index, number);
                        return Ok(false);
                    }
                    Err(status) => {
                        on_refusal(endpoint, &status).with_context(|| format!("request {number} of {}", self.name))?;
                    }
                }
            }
            if first_answer.is_some() {
                return Ok(true);
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Executes a request. If its outcome is unknown, asks for it until the cluster answers.
async fn execute_until_known(session: &Session, request: Bytes) -> Result<Result<Executed, Error>> {
    match session.execute(request).await {
        Err(Error::OutcomeUnknown { .. }) => {}
        known => return Ok(known),
    }
    let mut resolved = session.resolve().await.context("an outcome stays unknown")?;
    match (resolved.pop(), resolved.pop()) {
        (Some((_, outcome)), None) => Ok(outcome),
        other => bail!("one outcome was unknown, and these were resolved: {other:?}"),
    }
}

async fn send_copy(
    client: &Client,
    endpoint: &str,
    message: pb::ExecuteRequest,
) -> Result<pb::ExecuteResponse, Status> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(COPY_TIMEOUT);
    let executing = async {
        let node = client.node(endpoint).await;
        node.map_err(|error| Status::unavailable(error.to_string()))?.execute(request).await
    };
    let executed = timeout(COPY_TIMEOUT, executing).await;
    Ok(executed.map_err(|_| Status::deadline_exceeded("the node did not answer"))??.into_inner())
}

/// Returns the reason why a node refused a call. None if the status doesn't contain an [`ErrorReason`].
pub fn reason(status: &Status) -> Option<ErrorReason> {
    pb::Error::of(status).map(|error| error.reason())
}

/// Whether a call that failed with this status may succeed when it is repeated. Connections break with various codes.
pub fn is_transient(status: &Status) -> bool {
    let passing = [Code::Unavailable, Code::DeadlineExceeded, Code::Cancelled, Code::Unknown];
    let reason = reason(status);
    passing.contains(&status.code())
        || reason == Some(ErrorReason::DiskFull)
        || (status.code() == Code::Internal && reason.is_none())
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use tonic_types::{ErrorDetails, StatusExt as _};

    use super::*;

    #[test]
    fn error_reasons_decide_whether_to_retry() {
        let status = |code, reason: &str| {
            let details = ErrorDetails::with_error_info(reason, "replicator", HashMap::new());
            Status::with_error_details(code, "why", details)
        };
        let expired = status(Code::NotFound, "SESSION_EXPIRED");
        assert_eq!((reason(&expired), is_transient(&expired)), (Some(ErrorReason::SessionExpired), false));
        assert_eq!(reason(&Status::not_found("no details")), None);
        assert!(is_transient(&status(Code::ResourceExhausted, "DISK_FULL")));
        assert!(!is_transient(&status(Code::ResourceExhausted, "OVERLOADED")), "no load saturates the module");
        assert!(!is_transient(&status(Code::ResourceExhausted, "WINDOW_FULL")), "no writer comes near the limit");
    }
}
