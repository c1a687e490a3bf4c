//! A session numbers its requests, so that each is executed exactly once and in order.

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use replicator_proto::replicator::v1 as pb;
use replicator_types::{Digest, Epoch, Lineage, LogIndex, Sequence, SessionId};
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    task::JoinHandle,
    time::{Instant, sleep_until, timeout_at},
};

use crate::{
    attempts::{after, after_longest_pause, unknown_despite},
    call::{call, call_in, send},
    client::{Client, service},
    error::{Error, Result},
    lane::Executions,
    pipeline::Pipeline,
    race::{CallOptions, Retries},
    saved::SavedSession,
    sequencer::{Sequencer, Step},
};

/// The outcome of a request's only execution. Retries of the request return the same outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Executed {
    /// The request's sequence number in its session.
    pub sequence: Sequence,
    /// The module's reply.
    pub response: Bytes,
    /// Log index of the request.
    pub log_index: LogIndex,
    /// Epoch of the request's log entry: the term, in Raft.
    pub epoch: Epoch,
    /// Name of the node that answered.
    pub node_id: String,
    /// The replica's running digest of all outcomes up to this request. It is equal on every replica.
    pub state_digest: Digest,
}

impl Executed {
    pub(crate) fn new(sequence: u64, response: pb::ExecuteResponse) -> Self {
        Self {
            sequence: Sequence(sequence),
            response: response.response,
            log_index: LogIndex(response.log_index),
            epoch: Epoch(response.epoch),
            node_id: response.node_id,
            state_digest: Digest(response.state_digest),
        }
    }
}

/// A session with the cluster. Each request is executed exactly once, in the order of sending.
///
/// Dropping it doesn't close it: it expires after its time to live, unless another process continues it from
/// [`Session::saved`]. Clones are the same session.
///
/// ```no_run
/// # async fn example(client: replicator_client::Client) -> replicator_client::Result<()> {
/// use replicator_client::{Error, Session};
///
/// let session = client.open_session(None).await?;
/// match session.execute("transfer 10 from a to b").await {
///     Ok(done) => println!("done at log index {}", done.log_index),
///     // It may have happened. Ask again under the same number, as long as it takes:
///     Err(Error::OutcomeUnknown { .. }) => println!("{:?}", session.resolve().await?),
///     Err(error) => return Err(error),
/// }
/// let saved = session.saved(); // to a file, then in another process:
/// let session = Session::resume(&client, saved);
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Session {
    client: Client,
    id_bytes: Bytes,
    /// The session's state when it was opened or resumed. `next_sequence` and `log_index` are outdated.
    opened: SavedSession,
    sequencer: Arc<Mutex<Sequencer>>,
    settled_below: Arc<AtomicU64>,
}

impl Session {
    /// Continues a saved session. Sends nothing.
    ///
    /// If the previous process died between a request and the next save, the next request reuses a sequence number. A
    /// different request then gets [`Error::SequenceReused`]. An identical request gets the stored outcome.
    #[must_use]
    pub fn resume(client: &Client, saved: SavedSession) -> Self {
        client.saw(saved.lineage, saved.log_index, false);
        let settled_below = Arc::new(AtomicU64::new(0));
        let sequencer = Sequencer::new(saved.next_sequence, saved.window, Arc::clone(&settled_below));
        Self {
            client: client.clone(),
            id_bytes: Bytes::copy_from_slice(&saved.id.0),
            opened: saved,
            sequencer: Arc::new(Mutex::new(sequencer)),
            settled_below,
        }
    }

    /// Returns the state that another process needs to resume the session. Save it after each outcome.
    #[must_use]
    pub fn saved(&self) -> SavedSession {
        let log_index = self.client.seen_of(self.opened.lineage).unwrap_or(self.opened.log_index);
        SavedSession { next_sequence: self.next_sequence(), log_index, ..self.opened.clone() }
    }

    /// Executes `request`, and retries until the client's deadline.
    ///
    /// Concurrent calls run one after the other. To have many in flight, use [`Session::pipeline`]. If a call is
    /// dropped before it returns, its outcome is unknown, and the next call resolves it first.
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`] at the deadline if the request may have been executed; the next call then first
    /// resends it with the same sequence number. [`Error::Unavailable`] if it certainly wasn't executed.
    /// [`Error::ModuleTrapped`], [`Error::SessionExpired`], [`Error::RequestTooLarge`] and other rejections.
    pub async fn execute(&self, request: impl Into<Bytes>) -> Result<Executed> {
        self.execute_within(request, self.client.deadline()).await
    }

    /// [`Session::execute`] with a deadline of its own.
    ///
    /// # Errors
    /// As [`Session::execute`].
    pub async fn execute_within(&self, request: impl Into<Bytes>, limit: Duration) -> Result<Executed> {
        self.execute_boxed(request.into(), limit).await
    }

    /// Boxed, because a future is compiled in the crate where it is first polled or boxed. Otherwise each caller would
    /// compile its own copy, perhaps without optimisation, and move kilobytes for each call.
    fn execute_boxed(&self, request: Bytes, limit: Duration) -> BoxFuture<'_, Result<Executed>> {
        Box::pin(async move {
            let (mut sequencer, deadline, message) = self.begin(request, limit).await?;
            let answer = send::<Executions>(&self.client, deadline, Some(message.sequence), &message).await;
            let outcome = self.settle(&mut sequencer, message.sequence, answer);
            if matches!(outcome, Err(Error::Unavailable { .. })) {
                sequencer.withdraw(message.sequence);
            }
            outcome
        })
    }

    /// Resolves requests with unknown outcomes, by resending them with their original sequence numbers.
    ///
    /// Also returns outcomes that arrived after their callers had given up. At most `window` such outcomes, of about 8
    /// MiB in total, are kept.
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`] if an outcome is still unknown at the deadline; the next call returns the outcomes
    /// resolved so far. [`Error::SessionExpired`] or [`Error::LineageMismatch`] if the remaining outcomes can never be
    /// resolved; resolved outcomes are returned first, and this error by the next call.
    pub async fn resolve(&self) -> Result<Vec<(Sequence, Result<Executed>)>> {
        let deadline = after(self.client.deadline());
        let mut sequencer = self.lock(deadline).await?;
        let resolved = self.resolve_all(&mut sequencer, deadline).await;
        // An ended session fails every call, which would hide the resolved outcomes. So return those first.
        let is_over = matches!(resolved, Err(Error::SessionExpired { .. } | Error::LineageMismatch { .. }));
        if !(is_over && sequencer.has_found()) {
            resolved?;
        }
        Ok(sequencer.take_found())
    }

    /// Starts a pipeline with up to `window` requests in flight, or as many as the cluster allows. Other requests of
    /// the session wait until the pipeline is closed.
    ///
    /// # Errors
    /// [`Error::SessionBusy`] if the session is in use until the deadline.
    pub async fn pipeline(&self, window: usize) -> Result<Pipeline> {
        let sequencer = self.lock(after(self.client.deadline())).await?;
        sequencer.check()?;
        Ok(Pipeline::start(self, sequencer, window.clamp(1, self.opened.window.max(1) as usize)))
    }

    /// Extends the session's life by its time to live.
    ///
    /// # Errors
    /// [`Error::SessionExpired`]; [`Error::Unavailable`] at the deadline.
    pub async fn keep_alive(&self) -> Result<LogIndex> {
        self.send_keep_alive(Retries::UntilDeadline).await
    }

    async fn send_keep_alive(&self, retries: Retries<'_>) -> Result<LogIndex> {
        let ask = |channel| {
            let request = pb::KeepAliveRequest { session_id: self.id_bytes() };
            async move { service(channel).keep_alive(request).await }
        };
        let options = CallOptions { retries, ..CallOptions::new(after(self.client.deadline()), None) };
        let response = call_in(self.client.pool(), options, ask).await?;
        self.client.pool().learn_all(&response.node_addresses);
        Ok(self.saw(response.log_index))
    }

    /// Keeps the session alive in the background, until the returned guard is dropped or the session ends. Sends a
    /// keep-alive every `ttl / 3`, and at least every ten minutes. Retries a failed keep-alive after at most 5 s.
    #[must_use = "the session is kept alive only while this is held"]
    pub fn keep_alive_in_background(&self) -> KeepAlive {
        let period = (self.opened.ttl / 3).clamp(Duration::from_millis(100), KEEP_ALIVE_PERIOD_MAX);
        let session = self.clone();
        KeepAlive(tokio::spawn(async move {
            let mut failed = false;
            loop {
                // An outage may outlast the deadline, and the session may expire soon afterwards. So retry a failed
                // keep-alive soon, but with a single attempt, as there may be many sessions.
                let (pause, retries) = if failed {
                    (period.min(KEEP_ALIVE_RETRY), Retries::Never)
                } else {
                    (period, Retries::UntilDeadline)
                };
                tokio::time::sleep(pause).await;
                let kept = session.send_keep_alive(retries).await;
                failed = kept.is_err();
                match kept {
                    Err(error @ (Error::SessionExpired { .. } | Error::LineageMismatch { .. })) => {
                        tracing::warn!(%error, "the session can't be kept alive");
                        return;
                    }
                    Err(error) => tracing::debug!(%error, "a keep-alive failed; the next one may succeed"),
                    Ok(_) => {}
                }
            }
        }))
    }

    /// Closes the session. The cluster deletes its stored outcomes.
    ///
    /// # Errors
    /// [`Error::Unavailable`] at the deadline, or [`Error::OutcomeUnknown`] with sequence 0 if the session may have
    /// been closed. If it wasn't, it expires by itself.
    pub async fn close(&self) -> Result<LogIndex> {
        let ask = |channel| {
            let request = pb::CloseSessionRequest { session_id: self.id_bytes() };
            async move { service(channel).close_session(request).await }
        };
        let response = call(&self.client, Some(0), ask).await?;
        Ok(self.saw(response.log_index))
    }

    /// The session's id, which is a secret.
    #[must_use]
    pub fn id(&self) -> SessionId {
        self.opened.id
    }

    /// The id of the cluster history that the session belongs to. A restore or recovery changes it.
    #[must_use]
    pub fn lineage(&self) -> Lineage {
        self.opened.lineage
    }

    /// The granted time to live.
    #[must_use]
    pub fn ttl(&self) -> Duration {
        self.opened.ttl
    }

    /// How many requests may be in flight.
    #[must_use]
    pub fn window(&self) -> u32 {
        self.opened.window
    }

    /// Size limit of a request in bytes, or 0 if the session was resumed from a [`SavedSession`] without this limit.
    #[must_use]
    pub fn request_bytes_max(&self) -> u64 {
        self.opened.request_bytes_max
    }

    /// The lowest sequence number without an outcome. Doesn't block while requests are in flight.
    #[must_use]
    pub fn next_sequence(&self) -> Sequence {
        Sequence(self.settled_below.load(Ordering::Acquire))
    }

    /// The client that the session uses.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn id_bytes(&self) -> Bytes {
        self.id_bytes.clone()
    }

    fn saw(&self, log_index: u64) -> LogIndex {
        self.client.saw(self.opened.lineage, LogIndex(log_index), true);
        LogIndex(log_index)
    }

    /// Locks the session's sequencer. Returns an error if another call or pipeline uses it until `deadline`.
    async fn lock(&self, deadline: Instant) -> Result<OwnedMutexGuard<Sequencer>> {
        if let Ok(sequencer) = Arc::clone(&self.sequencer).try_lock_owned() {
            return Ok(sequencer); // The usual case needs neither the clock nor a timer.
        }
        let began = Instant::now();
        let lock = Arc::clone(&self.sequencer).lock_owned();
        timeout_at(deadline, lock).await.map_err(|_| Error::SessionBusy { waited: began.elapsed() })
    }

    /// Locks the session, resolves earlier requests with unknown outcomes, and assigns `request` its sequence number.
    pub(crate) async fn begin(
        &self,
        request: Bytes,
        limit: Duration,
    ) -> Result<(OwnedMutexGuard<Sequencer>, Instant, pb::ExecuteRequest)> {
        self.check_length(&request)?;
        let deadline = after(limit);
        let mut sequencer = self.lock(deadline).await?;
        if !sequencer.is_settled() {
            // Boxed, because this rarely needed future is large and would inflate every call's future.
            Box::pin(self.resolve_all(&mut sequencer, deadline)).await.map_err(|error| match error {
                Error::OutcomeUnknown { waited, cause, .. } => {
                    Error::Unavailable { waited, attempts: 1, endpoints: self.client.endpoints().join(","), cause }
                }
                other => other,
            })?;
        }
        sequencer.check()?;
        let sequence = sequencer.push(request.clone(), None, None);
        let message = self.message(&sequencer, sequence, request);
        Ok((sequencer, deadline, message))
    }

    /// Resolves requests with unknown outcomes, one after the other. The sequencer keeps the outcomes.
    async fn resolve_all(&self, sequencer: &mut Sequencer, deadline: Instant) -> Result<()> {
        while let Some((sequence, request)) = sequencer.take_over() {
            let message = self.message(sequencer, sequence, request);
            let sequence = Sequence(sequence);
            let outcome = self.settle(sequencer, sequence.0, self.resend(deadline, &message).await);
            if sequencer.take_over().is_some_and(|(unsettled, _)| unsettled == sequence.0) {
                return Err(match outcome {
                    // A node may have executed the request, because it was sent before this call.
                    Err(Error::Unavailable { waited, cause, .. }) => Error::OutcomeUnknown { sequence, waited, cause },
                    Err(error) => error,
                    Ok(_) => unreachable!("request {sequence} has its outcome, so it is settled"),
                });
            }
            if let Err(error @ (Error::SessionExpired { .. } | Error::LineageMismatch { .. })) = outcome {
                return Err(error);
            }
            tracing::debug!(%sequence, ok = outcome.is_ok(), "learned the outcome of an earlier request");
            sequencer.keep(sequence.0, outcome);
        }
        match sequencer.check() {
            Err(Error::PipelineBroken) => Ok(()), // All requests that were sent have their outcomes.
            checked => checked,
        }
    }

    /// Rejects requests that exceed the cluster's size limit.
    pub(crate) fn check_length(&self, request: &Bytes) -> Result<()> {
        let (bytes, max) = (request.len() as u64, self.opened.request_bytes_max);
        if bytes > max && max > 0 {
            return Err(Error::RequestTooLarge { message: format!("{bytes} bytes, at most {max} are taken") });
        }
        Ok(())
    }

    pub(crate) fn message(&self, sequencer: &Sequencer, sequence: u64, request: Bytes) -> pb::ExecuteRequest {
        pb::ExecuteRequest { session_id: self.id_bytes(), sequence, acked_below: sequencer.floor(), request }
    }

    /// Resends a request whose outcome is unknown.
    async fn resend(&self, deadline: Instant, message: &pb::ExecuteRequest) -> Result<pb::ExecuteResponse> {
        let began = Instant::now();
        loop {
            let answer = send::<Executions>(&self.client, deadline, Some(message.sequence), message).await;
            // `WindowFull` doesn't resolve the outcome, because the earlier attempt may still execute. Retry, but
            // slowly, as each attempt adds a log entry.
            let Err(full @ Error::WindowFull { .. }) = answer else { return answer };
            sleep_until(deadline.min(after_longest_pause())).await;
            if Instant::now() >= deadline {
                return Err(unknown_despite(&full, message.sequence, began));
            }
        }
    }

    /// Records the response to the oldest pending request. After a timeout or unavailability, the request stays
    /// pending.
    fn settle(
        &self,
        sequencer: &mut Sequencer,
        sequence: u64,
        answer: Result<pb::ExecuteResponse>,
    ) -> Result<Executed> {
        match answer {
            Err(error @ (Error::Unavailable { .. } | Error::OutcomeUnknown { .. })) => Err(error),
            answer => {
                self.record_outcome(sequencer, sequence, answer.map(|response| Executed::new(sequence, response)))
            }
        }
    }

    /// Records the outcome of the only request in flight, and returns it.
    pub(crate) fn record_outcome(
        &self,
        sequencer: &mut Sequencer,
        sequence: u64,
        outcome: Result<Executed>,
    ) -> Result<Executed> {
        self.saw_outcome(&outcome);
        match sequencer.settle(sequence, outcome, true) {
            Step::Settled(Some(outcome)) => outcome,
            Step::Failed(error) => Err(error),
            Step::Settled(None) | Step::Resend => {
                unreachable!("request {sequence} was sent alone, and nobody else waits for it")
            }
        }
    }

    /// Records the log index of an outcome, so that later reads with session consistency reflect the write.
    pub(crate) fn saw_outcome(&self, outcome: &Result<Executed>) {
        if let Ok(Executed { log_index, .. }) | Err(Error::ModuleTrapped { log_index, .. }) = outcome {
            self.client.saw(self.opened.lineage, *log_index, true);
        }
    }
}

/// Maximum keep-alive interval. A cluster at its session limit evicts sessions that have been idle for half an hour.
const KEEP_ALIVE_PERIOD_MAX: Duration = Duration::from_secs(600);
/// Delay before a failed keep-alive is retried.
const KEEP_ALIVE_RETRY: Duration = Duration::from_secs(5);

/// Keeps a session alive until it is dropped. Made by [`Session::keep_alive_in_background`].
#[derive(Debug)]
pub struct KeepAlive(JoinHandle<()>);

impl Drop for KeepAlive {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Checks that the future of [`Session::execute`] is `Send`, so that spawned tasks can use it.
#[expect(dead_code, reason = "checked by the compiler, never called")]
fn calls_are_send(session: &Session) -> impl Future<Output = Result<Executed>> + Send {
    session.execute(Bytes::new())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) const SAVED: SavedSession = SavedSession {
        id: SessionId([1; 16]),
        lineage: Lineage(7),
        next_sequence: Sequence(1),
        ttl: Duration::ZERO,
        window: 16,
        log_index: LogIndex(5),
        request_bytes_max: 0,
    };

    /// A session whose client never gets a connection, and gives up at once.
    pub(crate) fn unreachable() -> Session {
        let client = Client::builder().endpoints(["a:1"]).connect_with(|_| std::future::pending());
        Session::resume(&client.deadline(Duration::ZERO).build().unwrap(), SAVED)
    }

    #[tokio::test]
    async fn keep_alive_without_retries_makes_one_attempt() {
        let client = Client::builder().endpoints(["a:1"]).attempt_timeout(Duration::from_millis(1));
        let client = client.connect_with(|_| std::future::pending()).build().unwrap();
        let asked = Session::resume(&client, SAVED).send_keep_alive(Retries::Never).await;
        assert!(matches!(asked, Err(Error::Unavailable { attempts: 1, .. })), "{asked:?}");
    }
}
