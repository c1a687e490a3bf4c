//! A workload's writer, which sends requests one by one, pipelined, or duplicated to several nodes.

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

/// Per-node timeout for a request that is duplicated to several nodes.
const COPY_TIMEOUT: Duration = Duration::from_secs(1);
/// After the first successful response to a duplicated request, how long to wait for the other nodes' responses.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(50);
/// Backoff before a retry, so that a node that rejects requests isn't flooded.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Sends requests 0, 1, 2, … until the load is stopped, and records their outcomes.
#[derive(Clone)]
pub struct Writer {
    pub load: Load,
    /// Index of the writer in the ledger.
    pub index: usize,
    /// Name under which the module stores the writer's requests.
    pub name: String,
    /// Pause between requests, which keeps the nodes' logs short.
    pub pace: Duration,
    /// Time to live of the writer's sessions. None means the cluster's default.
    pub session_ttl: Option<Duration>,
    /// If true, the writer fails on any error that outlasts the client's retries. Otherwise it records rejections and
    /// session expiry in the ledger, and continues.
    pub is_strict: bool,
}

impl fmt::Debug for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "writer {} ({})", self.index, self.name)
    }
}

impl Writer {
    /// Allocates the writer's next request number, records it as sent, and returns it with the request body.
    pub fn next_request(&self) -> (u64, Bytes) {
        let number = self.load.ledger().send(self.index);
        (number, self.load.application.request(&self.name, number).into())
    }

    /// Records a request's outcome in the ledger. Returns true if the session is still usable. Fails on an invalid
    /// response or an error that the writer doesn't tolerate.
    pub fn record(&self, number: u64, outcome: Result<Executed, Error>) -> Result<bool> {
        match outcome {
            Ok(done) => {
                self.acknowledge(number, &done.response, done.log_index.0, done.state_digest.0)?;
                Ok(true)
            }
            Err(error) if self.is_strict => Err(anyhow!(error).context(format!("request {number} of {}", self.name))),
            // The request was not executed. The session stays usable, unless its pipeline broke.
            Err(error @ (Error::Unavailable { .. } | Error::SessionBusy { .. } | Error::PipelineBroken)) => {
                self.load.ledger().refuse(self.index, number);
                Ok(!matches!(error, Error::PipelineBroken))
            }
            // Once the session has expired, this request's outcome can never be determined.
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

    /// Sends requests sequentially, one in flight at a time, until the workload is stopped.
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
                        return Ok(()); // The recording future has failed, and reports the error.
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
            // Skip a zero pause, because even a zero-length tokio sleep takes a millisecond.
            if !self.pace.is_zero() {
                sleep(self.pace).await;
            }
        }
        Ok(())
    }

    /// Tests deduplication: sends each request to all `endpoints` concurrently, with the same session and sequence
    /// number. The request must execute once, and all responses must match. Stragglers aren't awaited, so stale copies
    /// can arrive after newer requests.
    ///
    /// A request is retried until a node acknowledges it, for at most `deadline`. `on_refusal` is called with each
    /// failed RPC's status, and returns an error to abort.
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

    /// Sends `message` to all `endpoints`, retrying until a node acknowledges it. The ledger checks that all
    /// acknowledgements match. Returns false if the session has expired.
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
                        () = sleep_until(at + STRAGGLER_TIMEOUT) => None,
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

/// Executes a request. If the outcome is indeterminate, resolves it with the cluster.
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

/// Extracts the [`ErrorReason`] from the details of a gRPC status, if present.
pub fn reason(status: &Status) -> Option<ErrorReason> {
    pb::Error::of(status).map(|error| error.reason())
}

/// Returns true if an RPC that failed with `status` may succeed on retry. A broken connection can surface as any of
/// several gRPC codes.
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
